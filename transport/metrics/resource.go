package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/limpet-dev/limpet/internal/node/classstats"
)

// resourceUse contains the figures of the classes with a resource that have the same label. Amounts are in the user's unit.
type resourceUse struct {
	total, held, waiting float64
	workersNeeded        int
}

func (u resourceUse) plus(room *classstats.Room) resourceUse {
	r := room.Resource
	return resourceUse{u.total + r.Total.Units(), u.held + r.Held.Units(), u.waiting + r.Waiting.Units(), u.workersNeeded + room.WorkersNeeded()}
}

func (p metricSink) addResources(c *workloadStats) {
	var total, held, waiting, workers []labeledValue
	for class, u := range c.resources {
		total = append(total, labeledValue{class, u.total})
		held = append(held, labeledValue{class, u.held})
		waiting = append(waiting, labeledValue{class, u.waiting})
		workers = append(workers, labeledValue{class, float64(u.workersNeeded)})
	}
	p.addLabeledValues(prometheus.GaugeValue, "limpet_class_resource_capacity", "Sum of the totals of a class's resource at the workers that can get new keys.", "class", total...)
	p.addLabeledValues(prometheus.GaugeValue, "limpet_class_resource_held", "Amount of its resource that the keys of a class hold at these workers.", "class", held...)
	p.addLabeledValues(prometheus.GaugeValue, "limpet_class_resource_waiting", "Amount that the waiting keys of a class need, except for keys that fit no worker.", "class", waiting...)
	p.addLabeledValues(prometheus.GaugeValue, "limpet_class_workers_needed", "Workers that hold some of a class's resource, plus the further workers that waiting keys need.", "class", workers...)
}
