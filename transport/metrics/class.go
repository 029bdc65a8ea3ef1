package metrics

import (
	"math"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/classstats"
)

// maxMethodsOfTenant limits the methods of a tenant that have series of their own, and maxMethods is the limit for all tenants. Like a
// space, a method keeps its series until the node stops.
const (
	maxMethodsOfTenant = 50
	maxMethods         = 3 * maxMethodsOfTenant
)

// methodSeries contains the counters and the times of calls, by method and by class. It is safe for concurrent use.
type methodSeries struct {
	calls, unusedSteps   *prometheus.CounterVec
	methodTime, stepTime *prometheus.HistogramVec

	mu              sync.Mutex
	methods         map[tenantMethod]*methodCounters
	methodsOfTenant map[state.TenantID]int
	other           *methodCounters
}

// tenantMethod identifies a method. The runs that free the keys of a class have the empty method.
type tenantMethod struct {
	tenant        state.TenantID
	class, method string
}

// methodCounters contains the series that the calls of one method change. Runs that free a key change only save.
type methodCounters struct {
	completed, failed, cancelled prometheus.Counter
	unusedSteps                  prometheus.Counter
	wait, load, method, save     prometheus.Observer
}

func (m *Metrics) newMethodSeries() *methodSeries {
	// These histograms have no native buckets, because the page for callers without a token must be able to merge them.
	histograms := func(name, help string, labels ...string) *prometheus.HistogramVec {
		buckets := []float64{.001, .005, .025, .1, .25, .5, 1, 2.5, 10, 30, 120, 600}
		return m.factory.NewHistogramVec(prometheus.HistogramOpts{Name: name, Help: help, Buckets: buckets}, labels)
	}
	s := &methodSeries{
		calls:           m.newCounterVec("limpet_method_calls_total", "Finished calls of classes, by method and status.", "method", "status"),
		unusedSteps:     m.newCounterVec("limpet_unused_steps_total", "Stored steps of earlier attempts that a method has returned without asking for.", "method"),
		methodTime:      histograms("limpet_method_duration_seconds", "Time that the last attempt of a call has spent in its method.", "method"),
		stepTime:        histograms("limpet_class_step_duration_seconds", "Time that calls have spent outside their method, by class and step: wait, load or save.", "class", "step"),
		methods:         map[tenantMethod]*methodCounters{},
		methodsOfTenant: map[state.TenantID]int{},
	}
	s.other = s.newCounters(otherLabel, otherLabel)
	return s
}

// newCounters returns the series for two values of labels. method is empty for the runs that free keys.
func (s *methodSeries) newCounters(class, method string) *methodCounters {
	c := &methodCounters{
		wait: s.stepTime.WithLabelValues(class, "wait"), load: s.stepTime.WithLabelValues(class, "load"), save: s.stepTime.WithLabelValues(class, "save"),
	}
	if method != "" {
		c.completed = s.calls.WithLabelValues(method, "completed")
		c.failed = s.calls.WithLabelValues(method, "failed")
		c.cancelled = s.calls.WithLabelValues(method, "cancelled")
		c.unusedSteps = s.unusedSteps.WithLabelValues(method)
		c.method = s.methodTime.WithLabelValues(method)
	}
	return c
}

// countersOf returns the counters of a method. A new method gets its own series if the limits allow it.
func (s *methodSeries) countersOf(id tenantMethod) *methodCounters {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c, ok := s.methods[id]; ok {
		return c
	}
	if len(s.methods) == maxMethods || s.methodsOfTenant[id.tenant] == maxMethodsOfTenant {
		return s.other
	}
	class, method := strings.ToValidUTF8(id.class, "?"), ""
	if id.method != "" {
		method = class + "." + strings.ToValidUTF8(id.method, "?")
	}
	s.methodsOfTenant[id.tenant]++
	s.methods[id] = s.newCounters(class, method)
	return s.methods[id]
}

// addServedMethods creates the series of the classes that have a worker. Prometheus must see a series at 0, or it would miss
// its first increase.
func (s *methodSeries) addServedMethods(v state.View) {
	for _, t := range v.Tenants() {
		for _, class := range v.Classes(t.ID) {
			if !hasWorker(v, t.ID, class.Name) {
				continue
			}
			s.countersOf(tenantMethod{t.ID, class.Name, ""})
			for _, m := range class.Methods {
				s.countersOf(tenantMethod{t.ID, class.Name, m.Name})
			}
		}
	}
}

func hasWorker(v state.View, tenant state.TenantID, class string) bool {
	for w := range v.WorkersOfClass(tenant, class) {
		if w.Lease.State != state.LeaseLost {
			return true
		}
	}
	return false
}

// CountUnusedSteps counts the steps that a call of a method has left unused.
func (m *Metrics) CountUnusedSteps(tenant state.TenantID, class, method string, steps int) {
	m.methods.countersOf(tenantMethod{tenant, class, method}).unusedSteps.Add(float64(steps))
}

// CountCall counts a finished call, or a run that has freed a key of a class. It ignores runs that the node learns of late.
func (m *Metrics) CountCall(r *state.Run, call classstats.Call) {
	if time.Since(time.Unix(0, r.FinishedWall)) > maxChangeAge {
		return
	}
	c := m.methods.countersOf(tenantMethod{r.Tenant, r.Sticky.ID.Space(), call.Method})
	if call.Times.Save > 0 {
		c.save.Observe(call.Times.Save.Seconds())
	}
	if call.Method == "" {
		return
	}
	c.wait.Observe(call.Wait.Seconds())
	if call.Times.Load > 0 {
		c.load.Observe(call.Times.Load.Seconds())
	}
	if call.HasMethodTime() {
		c.method.Observe(call.Times.Method.Seconds())
	}
	switch r.Status { //nolint:exhaustive // these are the final statuses of runs
	case state.Completed:
		c.completed.Inc()
	case state.Failed:
		c.failed.Inc()
	default:
		c.cancelled.Inc()
	}
}

// countRooms adds up the room for keys by class. The classes with the most keys have labels of their own. A key with due timers
// and without a worker counts as waiting.
func (c *workloadStats) countRooms(v state.View, due []*classstats.DueTimers) {
	rooms, sizes := map[string]classstats.Room{}, map[string]int{}
	resources, dueKeys := map[string][]classstats.Room{}, map[state.KeyID]int{}
	for _, d := range due {
		dueKeys[d.Class] = d.UnboundKeys
		sum := rooms[d.Class.Space()]
		sum.Add(classstats.Room{Waiting: d.UnboundKeys, Needed: d.UnboundKeys})
		rooms[d.Class.Space()], sizes[d.Class.Space()] = sum, sum.Waiting
	}
	for _, t := range v.Tenants() {
		if !c.includesTenant(t.ID) {
			continue
		}
		for _, class := range v.Classes(t.ID) {
			sum, room := rooms[class.Name], classstats.RoomOf(v, t.ID, class.Name)
			sum.Add(room)
			if room.Resource.Name != "" {
				room.Waiting += dueKeys[state.NewKeyID(t.ID, class.Name, "").Class()]
				resources[class.Name] = append(resources[class.Name], room)
			}
			rooms[class.Name], sizes[class.Name] = sum, sum.Keys+sum.Waiting+sum.Workers
		}
	}
	label := keepLargestNames(sizes)
	c.rooms, c.resources = map[string]classstats.Room{otherLabel: {}}, map[string]resourceUse{otherLabel: {}}
	for class, room := range rooms {
		name := strings.ToValidUTF8(label(class), "?")
		sum := c.rooms[name]
		sum.Add(room)
		c.rooms[name] = sum
		for i := range resources[class] {
			c.resources[name] = c.resources[name].plus(&resources[class][i])
		}
	}
}

func (p metricSink) addRooms(c *workloadStats) {
	keys := prometheus.NewDesc("limpet_class_keys", "Keys of a class by state: busy or idle in the memory of a worker, or waiting for a worker.", []string{"class", "state"}, nil)
	var needed, limits, workers []labeledValue
	for class, r := range c.rooms {
		p <- prometheus.MustNewConstMetric(keys, prometheus.GaugeValue, float64(r.Keys-r.Idle), class, "busy")
		p <- prometheus.MustNewConstMetric(keys, prometheus.GaugeValue, float64(r.Idle), class, "idle")
		p <- prometheus.MustNewConstMetric(keys, prometheus.GaugeValue, float64(r.Waiting), class, "waiting")
		limit := float64(r.Max)
		if r.IsUnlimited {
			limit = math.Inf(1)
		}
		limits = append(limits, labeledValue{class, limit})
		needed = append(needed, labeledValue{class, float64(r.Needed)})
		workers = append(workers, labeledValue{class, float64(r.Workers)})
	}
	p.addLabeledValues(prometheus.GaugeValue, "limpet_class_key_room", "Sum of max_keys of the workers that can get new keys; +Inf if one has no limit.", "class", limits...)
	p.addLabeledValues(prometheus.GaugeValue, "limpet_class_keys_needed", "Keys that wait for a worker, and keys in memory that can't make room for them.", "class", needed...)
	p.addLabeledValues(prometheus.GaugeValue, "limpet_class_workers", "Workers that can get new keys of a class.", "class", workers...)
	p.addResources(c)
}
