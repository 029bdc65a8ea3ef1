package metrics

import (
	"fmt"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/expfmt"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/classstats"
)

// Tenant returns the metrics of a tenant in the text format of Prometheus: its runs, workers, slots, pins, keys, queue and limits.
// They have the same names as in /metrics. now is the time from which the age of queued task runs is computed.
// due comes from [DueTimerReader.Find], for the same tenant and time.
func Tenant(v state.View, t state.TenantID, now time.Time, due ...*classstats.DueTimers) (string, error) {
	r := prometheus.NewRegistry()
	if err := r.Register(&tenantCollector{v.AtWall(now), t, now, due}); err != nil {
		return "", fmt.Errorf("register the metrics of the tenant: %w", err)
	}
	families, err := r.Gather()
	if err != nil {
		return "", fmt.Errorf("collect the metrics of the tenant: %w", err)
	}
	var text strings.Builder
	for _, f := range families {
		if _, err := expfmt.MetricFamilyToText(&text, f); err != nil {
			return "", fmt.Errorf("write the metrics of the tenant: %w", err)
		}
	}
	return text.String(), nil
}

// tenantCollector implements [prometheus.Collector].
type tenantCollector struct {
	view state.View
	id   state.TenantID
	now  time.Time
	due  []*classstats.DueTimers
}

// Describe implements [prometheus.Collector].
func (t *tenantCollector) Describe(to chan<- *prometheus.Desc) { prometheus.DescribeByCollect(t, to) }

// Collect implements [prometheus.Collector].
func (t *tenantCollector) Collect(to chan<- prometheus.Metric) {
	p, used := metricSink(to), t.view.UsageOf(t.id)
	p.addGauge("limpet_live_runs", "Unfinished runs.", float64(used.Live))
	p.addGauge("limpet_runs", "Runs in memory, including finished runs.", float64(used.Runs))
	workers := newWorkerCounts()
	for _, w := range t.view.WorkersOf(t.id) {
		workers.add(w)
	}
	p.addWorkers(workers)
	if tenant, ok := t.view.Tenant(t.id); ok {
		p.addLimits(fsm.OwnLimits(t.view, t.now.UnixNano(), tenant))
	}
	var names []string
	for w := range t.view.Workflows(t.id) {
		if names = append(names, w.Name); len(names) == maxNames {
			break
		}
	}
	c := collectWorkloadStats(t.view, t.id, t.due)
	p.addQueue(c, names, t.now)
	p.addSlotsAndPins(c)
	p.addKeys(c)
	p.addRooms(c)
	p.addLateness(c)
}
