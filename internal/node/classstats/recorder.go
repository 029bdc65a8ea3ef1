package classstats

import (
	"context"
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/runindex"
	"github.com/limpet-dev/limpet/internal/text/taskerror"
)

const (
	// The window of the statistics consists of the current period and the two before it.
	period        = 5 * time.Minute
	windowPeriods = 3
	// readInterval is far shorter than the 15 seconds for which a finished run stays in the state.
	readInterval = time.Second
	// readBatch limits the runs that are read while the lock is held.
	readBatch = 2048
	// A tenant has statistics for up to maxClasses classes with maxMethods methods, and all tenants together for tenantShares
	// times as many. A class needs up to about 2 MB, and a method about 10 kB.
	maxClasses, maxMethods = 100, 500
	tenantShares           = 4
)

// Recorder keeps statistics of the calls that have ended in the last 10 to 15 minutes. It is safe for concurrent use.
//
// Every node applies the whole log, so every node's recorder sees all calls of the cluster, and needs no messages. It adds no
// work to the application of an entry: once a second, and before each answer, it reads the newly finished runs
// from the state. The statistics are in memory, so they begin anew with the process, and after the restore of a backup.
//
// Its memory doesn't depend on the number of calls or keys. Durations are in histograms, and each list of notable keys has a
// fixed size; see keyCounter. Each of these exists once for each period, so that old calls can leave the window. Plain counts
// also exist for each minute and, within the last minute, for each second.
type Recorder struct {
	node    interface{ View() state.View }
	now     func() time.Time
	observe func(*state.Run, Call)

	mu      sync.Mutex
	began   time.Time    // earlier runs don't count
	era     int64        // of the state that was read last
	last    state.RunEnd // position of the last run that was read
	tenants map[state.TenantID]*tenantRecord
	used    usage     // of all tenants
	sweptTo time.Time // the start of the window when old records were last deleted
}

type usage struct{ classes, methods int }

type tenantRecord struct {
	classes   map[string]*classRecord
	used      usage
	droppedAt time.Time // end of the latest call that a limit kept out of the statistics
}

type classRecord struct {
	methods map[string]*methodRecord // the runs that free keys have the empty name
	keys    ring[keyLists]
	minutes ring[Counts]
}

type keyLists struct {
	busiest, failing, failingWithoutRefused keyCounter
	refusals                                RefusalCounts
	slowest                                 TopKeys
}

type methodRecord struct {
	periods ring[Summary]
	seconds ring[Counts]
	latest  time.Time
}

// NewRecorder returns a recorder for the calls that end after began. now returns the time of the leader's clock. Unless observe
// is nil, it is called once for each of these calls.
func NewRecorder(node interface{ View() state.View }, began time.Time, now func() time.Time, observe func(*state.Run, Call)) *Recorder {
	return &Recorder{node: node, began: began, now: now, observe: observe, tenants: map[state.TenantID]*tenantRecord{}}
}

// Run reads the finished runs regularly, until ctx ends.
func (r *Recorder) Run(ctx context.Context) {
	tick := time.NewTicker(readInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			r.catchUp()
		}
	}
}

func (r *Recorder) catchUp() {
	for r.readRuns() == readBatch { // the condition does the work
	}
}

// readRuns records the next finished runs, and returns their number.
func (r *Recorder) readRuns() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	v, now := r.node.View(), r.now()
	if v.Era() != r.era {
		// The runs of a restored backup have other positions, and some of them may have been counted already.
		if r.last != (state.RunEnd{}) && now.After(r.began) {
			r.began, r.tenants, r.used = now, map[state.TenantID]*tenantRecord{}, usage{}
		}
		r.era, r.last = v.Era(), state.RunEnd{}
	}
	start := r.windowStart(now)
	r.deleteOldRecords(start)
	runs := v.EndedAfter(r.last, readBatch)
	for _, run := range runs {
		r.last = state.EndOf(run)
		if run.Sticky == nil || run.FinishedWall < start.UnixNano() {
			continue
		}
		if c, isCall := CallOf(v, run); isCall {
			r.record(v, run, c)
		}
	}
	return len(runs)
}

func (r *Recorder) windowStart(now time.Time) time.Time {
	start := now.Truncate(period).Add(-(windowPeriods - 1) * period)
	if r.began.After(start) {
		return r.began
	}
	return start
}

func (r *Recorder) record(v state.View, run *state.Run, c Call) {
	if r.observe != nil {
		r.observe(run, c)
	}
	key, at := run.Sticky.ID, time.Unix(0, run.FinishedWall)
	class, method := r.recordsFor(run.Tenant, key.Space(), c.Method, at)
	if method == nil {
		return
	}
	counts, refusal := countsOf(run), v.Refusal(run)
	if refusal != "" {
		counts.Refused = 1
		if run.Unrecorded {
			refusal = taskerror.NotRecorded
		}
	}
	method.latest = at
	method.periods.at(at).add(c, counts)
	method.seconds.at(at).merge(counts)
	class.minutes.at(at).merge(counts)

	lists := class.keys.at(at)
	if counts.Calls > 0 {
		lists.busiest.add(key, nil)
	}
	if _, total := c.LongestPart(); total > 0 {
		lists.slowest.Offer(RankedKey{Key: key, Score: int64(total), Run: run.ID, Call: c})
	}
	if run.Status != state.Failed {
		return
	}
	latest := &RankedKey{Key: key, Run: run.ID, Call: c, Error: errorToKeep(v, run)}
	lists.failing.add(key, latest)
	if refusal == "" {
		lists.failingWithoutRefused.add(key, latest)
	} else {
		lists.refusals.Add(Refusal{Workflow: key.Space() + "." + c.Method, Code: refusal}, 1)
	}
}

// errorToKeep returns the first line of the error of a failed run, unless its class records no errors.
func errorToKeep(v state.View, run *state.Run) string {
	if run.Unrecorded {
		return say.Reason(cause.Because(cause.ResultNotRecorded))
	}
	return strings.Clone(runindex.RowOf(run, v.TasksOf(run)).Error) // don't keep the whole error in memory
}

// recordsFor returns the records for a call that has ended at a time, and creates them if necessary. It returns nil at a limit.
func (r *Recorder) recordsFor(tenant state.TenantID, className, methodName string, at time.Time) (*classRecord, *methodRecord) {
	t := r.tenants[tenant]
	if t == nil {
		t = &tenantRecord{classes: map[string]*classRecord{}}
		r.tenants[tenant] = t
	}
	class := t.classes[className]
	if class != nil && class.methods[methodName] != nil {
		return class, class.methods[methodName]
	}
	hasNoRoomForClass := t.used.classes == maxClasses || r.used.classes == tenantShares*maxClasses
	if class == nil && hasNoRoomForClass || t.used.methods == maxMethods || r.used.methods == tenantShares*maxMethods {
		t.droppedAt = at
		return nil, nil
	}
	if class == nil {
		class = &classRecord{
			methods: map[string]*methodRecord{},
			keys:    newRing[keyLists](period, windowPeriods),
			minutes: newRing[Counts](time.Minute, int(windowPeriods*period/time.Minute)),
		}
		t.classes[strings.Clone(className)] = class
		t.used.classes++
		r.used.classes++
	}
	method := &methodRecord{periods: newRing[Summary](period, windowPeriods), seconds: newRing[Counts](time.Second, 60)}
	class.methods[methodName] = method
	t.used.methods++
	r.used.methods++
	return class, method
}

// deleteOldRecords deletes the records without a call in the window, whenever its start has moved.
func (r *Recorder) deleteOldRecords(windowStart time.Time) {
	if windowStart.Equal(r.sweptTo) {
		return
	}
	r.sweptTo, r.used = windowStart, usage{}
	maps.DeleteFunc(r.tenants, func(_ state.TenantID, t *tenantRecord) bool {
		t.used = usage{}
		maps.DeleteFunc(t.classes, func(_ string, c *classRecord) bool {
			maps.DeleteFunc(c.methods, func(_ string, m *methodRecord) bool { return m.latest.Before(windowStart) })
			t.used.methods += len(c.methods)
			return len(c.methods) == 0
		})
		t.used.classes = len(t.classes)
		r.used.classes += t.used.classes
		r.used.methods += t.used.methods
		return len(t.classes) == 0 && t.droppedAt.Before(windowStart)
	})
}

// Window describes the time that the statistics of a tenant cover.
type Window struct {
	Length time.Duration
	// LacksCalls is true if calls of this time weren't recorded, because too many classes or methods had calls.
	LacksCalls bool
}

// Window reads the runs that have ended so far, and returns the window of a tenant.
func (r *Recorder) Window(tenant state.TenantID) Window {
	r.catchUp()
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.now()
	start, t := r.windowStart(now), r.tenants[tenant]
	return Window{Length: max(0, now.Sub(start)), LacksCalls: t != nil && !t.droppedAt.Before(start)}
}

// Stats returns the statistics of a class, up to the last call of [Recorder.Window].
func (r *Recorder) Stats(tenant state.TenantID, className string, withDetails bool) *Stats {
	r.mu.Lock()
	defer r.mu.Unlock()
	now, out := r.now(), &Stats{ByMethod: map[string]*CallStats{}}
	class := &classRecord{}
	if t := r.tenants[tenant]; t != nil && t.classes[className] != nil {
		class = t.classes[className]
	}
	for name, m := range class.methods {
		own := &CallStats{}
		for _, s := range m.periods.until(now) {
			own.merge(s)
		}
		for _, c := range m.seconds.until(now) {
			own.LastMinute.merge(*c)
		}
		out.ByMethod[name] = own
		out.Total.merge(&own.Summary)
		out.Total.LastMinute.merge(own.LastMinute)
	}
	if withDetails {
		class.addDetails(out, r.windowStart(now), now)
	}
	return out
}

func (c *classRecord) addDetails(out *Stats, start, now time.Time) {
	var busiest, failing, withoutRefused []*keyCounter
	for _, lists := range c.keys.until(now) {
		busiest, failing = append(busiest, &lists.busiest), append(failing, &lists.failing)
		withoutRefused = append(withoutRefused, &lists.failingWithoutRefused)
		for refusal, calls := range lists.refusals {
			out.Refusals.Add(refusal, calls)
		}
		for _, k := range lists.slowest {
			out.Slowest.Offer(k)
		}
	}
	out.Busiest, out.Failing, out.FailingWithoutRefused = mostFrequent(busiest), mostFrequent(failing), mostFrequent(withoutRefused)
	for at := start.Truncate(time.Minute); !at.After(now); at = at.Add(time.Minute) {
		minute := Minute{End: at.Add(time.Minute)}
		if counts := c.minutes.find(at); counts != nil {
			minute.Counts = *counts
		}
		out.Minutes = append(out.Minutes, minute)
	}
}
