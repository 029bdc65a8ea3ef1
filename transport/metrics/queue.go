package metrics

import (
	"cmp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/classstats"
)

const (
	// workloadStatsAge is how long the figures of the queue, the slots and the pins are reused, so that several
	// requests at the same time do not cost more than one.
	workloadStatsAge = 4 * time.Second
	// maxObjectReads limits how many queued task runs, and how many pins, are read one by one for the metrics. The others are
	// only counted by their keys, which takes a tenth of a microsecond each.
	maxObjectReads = 40_000
	// minReadsPerLine is the number of task runs that are read from each line of the queue, even if this exceeds maxObjectReads.
	// A line contains task runs that can run on the same workers.
	minReadsPerLine = 4
	// maxReasonSearches limits how often one collection of the metrics searches all workers to find out why task runs
	// wait. The limit applies separately to task runs that any worker can run, and to task runs of SOFT runs whose own
	// worker is unavailable.
	maxReasonSearches = 50
	// maxNames limits how many names that users choose become values of a label. The names with the largest figures
	// have series of their own.
	maxNames = 20
	// otherLabel is the label for everything without a series of its own.
	otherLabel = "other"
	// defaultSlotType is the slot type of workers that do not name one.
	defaultSlotType = "default"
)

// queueKey identifies a series of the queue's metrics.
type queueKey struct{ workflow, reason string }

// queuedTasks describes the queued task runs of one series.
type queuedTasks struct {
	count          int
	oldestQueuedAt int64 // when the first of them was queued, in Unix nanoseconds; 0 if there are none
}

func (w *queuedTasks) add(o queuedTasks) {
	w.count += o.count
	if o.oldestQueuedAt != 0 && (w.oldestQueuedAt == 0 || o.oldestQueuedAt < w.oldestQueuedAt) {
		w.oldestQueuedAt = o.oldestQueuedAt
	}
}

// pinKey identifies a series of the pins' metrics.
type pinKey struct{ strategy, workerState string }

type slotCounts struct{ total, used int }

// slotKey identifies the slots that a task could use.
type slotKey struct {
	tenant   state.TenantID
	slotType string
}

// workloadStats contains the figures of the queue, the workers and the pins at one moment. Their metrics are computed
// from it.
type workloadStats struct {
	onlyTenant state.TenantID // empty for all tenants
	countedAt  time.Time
	queued     map[queueKey]*queuedTasks
	slots      map[string]*slotCounts
	pins       map[pinKey]int
	keys       map[string]int             // bound sticky keys by the label of their space
	rooms      map[string]classstats.Room // by the label of their class
	resources  map[string]resourceUse     // by the same labels
	lateness   map[string]time.Duration   // of timers, by the label of their class
	// hardKeysOnLostDisks is the number of keys whose calls can't run until a worker starts with their disk.
	hardKeysOnLostDisks int
	// fullDisks is the number of workers' disks without room for new folders.
	fullDisks int
	// idleSlots is the number of free slots on active workers. waitingForPin is the number of task runs that wait for a slot
	// on the worker to which their run is pinned HARD.
	idleSlots, waitingForPin map[slotKey]int
}

// workloadStatsCache caches the latest figures of the queue, the workers and the pins.
type workloadStatsCache struct {
	mu     sync.Mutex
	latest *workloadStats
}

func (c *workloadStatsCache) get(collect func() *workloadStats) *workloadStats {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.latest == nil || time.Since(c.latest.countedAt) > workloadStatsAge {
		c.latest = collect()
	}
	return c.latest
}

// collectWorkloadStats computes the figures of one tenant, or of all tenants if tenant is empty. due contains their due
// timers at the time of v.
func collectWorkloadStats(v state.View, tenant state.TenantID, due []*classstats.DueTimers) *workloadStats {
	c := &workloadStats{onlyTenant: tenant, countedAt: time.Now(), queued: map[queueKey]*queuedTasks{}, slots: map[string]*slotCounts{defaultSlotType: {}}, pins: map[pinKey]int{}}
	c.idleSlots, c.waitingForPin = map[slotKey]int{}, map[slotKey]int{}
	c.countQueue(v)
	c.countDeferred(v)
	c.queueDueTimers(due, v.Wall())
	c.countSlots(v)
	c.countKeys(v)
	c.countDisks(v)
	c.countRooms(v, due)
	c.countLateness(due)
	few := max(minReadsPerLine, maxObjectReads/max(1, v.Counts().Workers))
	for p := range v.PinsByWorker(few) {
		at := "unknown"
		w, ok := v.Worker(p.Worker)
		if tenant != "" && (!ok || w.Tenant != tenant) {
			continue
		}
		if ok {
			at = workerState(w)
		}
		c.pins[pinKey{"soft", at}] += p.Soft
		c.pins[pinKey{"hard", at}] += p.Hard
	}
	return c
}

// workerStates lists the possible states of a worker that runs are pinned to.
var workerStates = []string{"active", "draining", "lost", "paused", "suspect", "unknown"} //nolint:gochecknoglobals // a table that is never changed

func workerState(w *state.Worker) string {
	if w.Lease.State == state.LeaseLive {
		return w.Mode.String()
	}
	return w.Lease.State.String()
}

// countQueue counts the queued task runs by workflow and reason.
func (c *workloadStats) countQueue(v state.View) {
	few := max(minReadsPerLine, maxObjectReads/max(1, v.MaxQueueSummaries()))
	for l := range v.LimitSummaries(few) {
		if !c.includesTenant(l.First[0].Tenant) {
			continue
		}
		seen := map[queueKey]*queuedTasks{}
		for _, t := range l.First {
			addQueued(seen, queueKey{workflowName(v, t), fsm.WaitReason(v, t).Code.Name()}, queuedTasks{1, t.QueuedWall})
		}
		c.addQueueLine(state.QueueSummary{Count: l.Count, First: l.First}, seen)
	}
	for _, l := range v.PausedSummaries(few) {
		if !c.includesTenant(l.First[0].Tenant) {
			continue
		}
		// A task run of an old run comes first, but may have been queued after the others.
		oldest := slices.MinFunc(l.First, func(a, b *state.TaskRun) int { return cmp.Compare(a.QueuedWall, b.QueuedWall) })
		addQueued(c.queued, queueKey{l.Workflow.Name, string(cause.WorkflowPaused)}, queuedTasks{l.Count, oldest.QueuedWall})
	}
	reasons := map[bool]int{} // how many task runs have needed a search of all workers so far: those of pinned runs (true), and others (false)
	for l := range v.QueueSummaries(few) {
		if len(l.First) > 0 && !c.includesTenant(l.First[0].Tenant) {
			continue
		}
		seen := map[queueKey]*queuedTasks{}
		known := map[string]string{} // the reason for which the first task run of each workflow waits; all other task runs of the workflow in this line wait for the same reason
		for _, t := range l.First {
			name := workflowName(v, t)
			if _, ok := known[name]; !ok {
				pinned := l.Worker != ""
				w, ok := v.Worker(l.Worker)
				mayUseOtherWorkers := !l.Hard && (!ok || w.Unavailable() || t.Overflow)
				costly := !pinned || mayUseOtherWorkers
				if costly {
					reasons[pinned]++
				}
				if known[name] = otherLabel; !costly || reasons[pinned] <= maxReasonSearches {
					known[name] = fsm.WaitReason(v, t).Code.Name()
				}
			}
			addQueued(seen, queueKey{name, known[name]}, queuedTasks{1, t.QueuedWall})
		}
		if waiting := c.addQueueLine(l, seen); waiting > 0 {
			first := l.First[0] // it stands for the line, and its first type for all its slots
			c.waitingForPin[slotKey{first.Tenant, v.Task(first).Slots[0].Type}] += waiting
		}
	}
}

// strandedSlots returns the number of idle slots that task runs of HARD runs could use if they weren't pinned.
func (c *workloadStats) strandedSlots() (n int) {
	for k, waiting := range c.waitingForPin {
		n += min(waiting, c.idleSlots[k])
	}
	return n
}

// addQueued adds task runs to a series, which it creates if necessary.
func addQueued(to map[queueKey]*queuedTasks, k queueKey, more queuedTasks) {
	if to[k] == nil {
		to[k] = &queuedTasks{}
	}
	to[k].add(more)
}

func (c *workloadStats) includesTenant(t state.TenantID) bool {
	return c.onlyTenant == "" || c.onlyTenant == t
}

// countDeferred counts the queued task runs that their sticky keys hold back. It reads up to maxObjectReads keys and
// runs. Each further run of a key that it has begun to read counts as one task run.
func (c *workloadStats) countDeferred(v state.View) {
	reads := 0
	for _, tenant := range v.Tenants() {
		if !c.includesTenant(tenant.ID) {
			continue
		}
		for id := range v.KeysWithRuns(tenant.ID, "") {
			if reads++; reads > maxObjectReads {
				return
			}
			line, seen := state.QueueSummary{Count: v.CountKeyRuns(id, state.KeyDeferred)}, map[queueKey]*queuedTasks{}
			for r := range v.KeyRuns(id, state.KeyDeferred) {
				if reads++; reads > maxObjectReads {
					break
				}
				line.Count--
				for _, task := range r.Tasks {
					if t := v.MustTaskRun(task); t.WaitsForKey {
						line.Count, line.First = line.Count+1, append(line.First, t)
						addQueued(seen, queueKey{workflowName(v, t), fsm.WaitReason(v, t).Code.Name()}, queuedTasks{1, t.QueuedWall})
					}
				}
			}
			c.addQueueLine(line, seen)
		}
	}
}

// addQueueLine counts all task runs of a line of the queue, which contains task runs that can run on the same workers. seen
// contains only the first task runs of the line, by series. addQueueLine assumes that the others are distributed among the
// series in the same way. It returns how many of them belong to HARD runs whose worker is full.
func (c *workloadStats) addQueueLine(l state.QueueSummary, seen map[queueKey]*queuedTasks) (waitingForPin int) {
	keys := make([]queueKey, 0, len(seen))
	for k := range seen {
		keys = append(keys, k)
	}
	slices.SortFunc(keys, func(a, b queueKey) int {
		return cmp.Or(cmp.Compare(seen[b].count, seen[a].count), cmp.Compare(a.workflow, b.workflow))
	})
	left := l.Count
	for i, k := range keys {
		w := *seen[k]
		if w.count = min(left, (l.Count*w.count+len(l.First)-1)/len(l.First)); i == len(keys)-1 {
			w.count = left
		}
		left -= w.count
		addQueued(c.queued, k, w)
		if l.Hard && k.reason == string(cause.PinWorkerFull) {
			waitingForPin += w.count
		}
	}
	return waitingForPin
}

func workflowName(v state.View, t *state.TaskRun) string {
	if version, ok := v.Version(t.Version); ok {
		if w, ok := v.WorkflowByID(version.Workflow); ok {
			return w.Name
		}
	}
	return otherLabel
}

// countSlots counts the slots of all workers, except for workers that have lost their lease.
func (c *workloadStats) countSlots(v state.View) {
	for w := range v.Workers() {
		if w.Lease.State == state.LeaseLost || !c.includesTenant(w.Tenant) {
			continue
		}
		for i, s := range w.Slots {
			n := c.slots[s.Type]
			if n == nil {
				n = &slotCounts{}
				c.slots[s.Type] = n
			}
			n.total, n.used = n.total+int(s.Units), n.used+int(w.Used[i].Units)
			if workerState(w) == "active" && s.Type != limpetv1.SharedSlotType {
				c.idleSlots[slotKey{w.Tenant, s.Type}] += int(s.Units - w.Used[i].Units)
			}
		}
	}
}

// keepLargestNames returns a function that returns the label for a name. This is the name itself for fixed names, and for
// the maxNames names with the largest sizes. For all other names it is "other".
func keepLargestNames(sizes map[string]int, fixed ...string) (label func(name string) string) {
	names := make([]string, 0, len(sizes))
	for name := range sizes {
		names = append(names, name)
	}
	slices.SortFunc(names, func(a, b string) int { return cmp.Or(cmp.Compare(sizes[b], sizes[a]), cmp.Compare(a, b)) })
	kept := map[string]bool{}
	for _, name := range append(fixed, names[:min(len(names), maxNames)]...) {
		kept[name] = true
	}
	return func(name string) string {
		if kept[name] {
			return name
		}
		return otherLabel
	}
}

// addQueue adds the metrics of the queue. Workflows in names have series even if they have no queued task runs.
func (p metricSink) addQueue(c *workloadStats, names []string, now time.Time) {
	sizes := map[string]int{}
	for _, name := range names {
		sizes[name] = 0
	}
	for k, w := range c.queued {
		sizes[k.workflow] += w.count
	}
	label := keepLargestNames(sizes)
	// Each workflow has a series for the most common reason. So a sum over all reasons is 0, and not missing, if
	// nothing is queued.
	series := map[queueKey]*queuedTasks{{otherLabel, string(cause.SlotsFull)}: {}}
	for name := range sizes {
		series[queueKey{label(name), string(cause.SlotsFull)}] = &queuedTasks{}
	}
	for k, w := range c.queued {
		k.workflow = label(k.workflow)
		if series[k] == nil {
			series[k] = &queuedTasks{}
		}
		series[k].add(*w)
	}
	depth := prometheus.NewDesc("limpet_queue_depth", "Queued task runs by workflow and by the reason why they wait.", []string{"reason", "workflow"}, nil)
	oldest := prometheus.NewDesc("limpet_queue_oldest_wait_seconds", "Time that the oldest queued task run has waited, by workflow and reason.", []string{"reason", "workflow"}, nil)
	for k, w := range series {
		age := 0.0
		if w.oldestQueuedAt != 0 {
			age = max(0, now.Sub(time.Unix(0, w.oldestQueuedAt)).Seconds())
		}
		name := strings.ToValidUTF8(k.workflow, "?")
		p <- prometheus.MustNewConstMetric(depth, prometheus.GaugeValue, float64(w.count), k.reason, name)
		p <- prometheus.MustNewConstMetric(oldest, prometheus.GaugeValue, age, k.reason, name)
	}
	p.addGauge("limpet_stranded_slots", "Idle slots that waiting task runs cannot use, because their runs are pinned to other workers that are full.", float64(c.strandedSlots()))
}

// addSlotsAndPins adds the metrics of the slots and the pins.
func (p metricSink) addSlotsAndPins(c *workloadStats) {
	sizes := map[string]int{}
	for name, s := range c.slots {
		sizes[name] = s.total
	}
	label := keepLargestNames(sizes, defaultSlotType)
	sums := map[string]slotCounts{}
	for name, s := range c.slots {
		sum := sums[label(name)]
		sums[label(name)] = slotCounts{sum.total + s.total, sum.used + s.used}
	}
	var total, used []labeledValue
	for name, s := range sums {
		total, used = append(total, labeledValue{name, float64(s.total)}), append(used, labeledValue{name, float64(s.used)})
	}
	p.addLabeledValues(prometheus.GaugeValue, "limpet_slots", "Slots of all workers except lost workers, by type.", "type", total...)
	p.addLabeledValues(prometheus.GaugeValue, "limpet_slots_used", "Slots in use, by type.", "type", used...)
	pins := prometheus.NewDesc("limpet_pinned_runs", "Unfinished runs that are pinned to a worker, by strategy and by the state of the worker.", []string{"strategy", "worker"}, nil)
	for _, strategy := range []string{"hard", "soft"} {
		for _, worker := range workerStates {
			p <- prometheus.MustNewConstMetric(pins, prometheus.GaugeValue, float64(c.pins[pinKey{strategy, worker}]), strategy, worker)
		}
	}
}
