// Package timeline records what a node has recently seen of its cluster: figures of the last 15 minutes, and events of
// nodes, leases, pins and sticky keys. The records are in memory, so they are lost when the process ends.
package timeline

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/text/input"
)

const (
	// PointInterval is the time that one point of the statistics covers. There are enough points for 15 minutes.
	PointInterval = 5 * time.Second
	maxPoints     = 180
	// observeInterval is how often the timeline reads the state of the node.
	observeInterval = time.Second
	// maxEvents is the number of events of each type that are always kept. Older events are deleted when there are
	// twice as many.
	maxEvents = 1000
	// maxSamples limits how many wait times of task runs are stored for a point. If there are more, only every second
	// one is stored, then every fourth, and so on.
	maxSamples = 1 << 13
	// maxEntryAge is the age at which log entries no longer count for the statistics. Entries from before the start of
	// the process do not count either, because a node applies them again when it starts.
	maxEntryAge = time.Minute
)

// Node is the node whose view of the cluster the timeline records.
type Node interface {
	View() state.View
	Standing() clusterapi.Standing
	// Wall returns the time of the leader's clock.
	Wall() time.Time
}

// Point contains the figures of a few seconds. It is one point in the statistics of the last 15 minutes.
type Point struct {
	At                 time.Time     // end of the step
	Enqueued, Assigned float64       // task runs per second
	AssignP99          time.Duration // 99th percentile of the time from queueing a task run until this node knew of its assignment
	OldestWait         time.Duration
	Pins               int
	Term               uint64
}

// Timeline stores the figures and events that the node has recorded. It is safe for concurrent use.
type Timeline struct {
	now   func() time.Time
	began time.Time
	log   hclog.Logger

	mu               sync.Mutex
	points           []Point
	events           map[Type][]Event
	assignDelays     []time.Duration
	sampleStride     int // the wait times of every stride-th task run are stored
	skipBeforeSample int // number of task runs to skip until the next wait time is stored
	assignedCount    int
	lastWaiting      int   // task runs that were waiting at the latest point
	lastEra          int64 // era of the state at the latest point; 0 if that state was from before the start of the process
	lastStanding     clusterapi.Standing
	hasObserved      bool
	firstTerm        uint64 // the Raft term at the first observation
	oldestWait       time.Duration
}

// New returns an empty timeline. now returns the wall-clock time of this node.
func New(now func() time.Time) *Timeline {
	return &Timeline{now: now, began: now(), log: hclog.NewNullLogger(), events: map[Type][]Event{}, sampleStride: 1}
}

// SetLogger sets the logger for warnings about sticky keys that were not saved. Call it before the first entry.
func (t *Timeline) SetLogger(log hclog.Logger) { t.log = log }

// RecordEntry records the effects of a log entry that was written at the time at. waited contains how long each task
// run that the entry assigned had waited. The caller holds the lock of the state.
func (t *Timeline) RecordEntry(at state.Stamp, waited []time.Duration, news []fsm.News) {
	took := max(0, t.now().Sub(time.Unix(0, at.Wall))) // the entry's time is from the leader's clock, so the difference may be negative
	old := took > maxEntryAge || time.Unix(0, at.Wall).Before(t.began)
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := range news {
		n := &news[i]
		if (n.Kind == fsm.KeyTaskAssigned || n.Kind == fsm.KeyFreed || n.Kind == fsm.KeyStillStuck) && !n.FreeFailed {
			continue // such news comes with each task or attempt that has a key, and would displace the rare events
		}
		if n.Kind == fsm.FolderKept || n.Kind == fsm.FolderCreated || n.Kind == fsm.FolderMoved || n.Kind == fsm.FolderMissing {
			continue // a lost disk can cause thousands, so only the metrics count them
		}
		t.addEvent(eventFromNews(n))
		switch {
		case old:
		case n.Kind == fsm.KeyStuck:
			t.log.Warn("a sticky key can't leave its worker, because its free run keeps failing",
				"key", input.Line(n.Key.Name()), "worker", input.Line(workerNameOrID(n.Name, n.Worker)), "run", n.Run, "tenant", n.Tenant)
		case n.FreeFailed:
			t.log.Warn("a sticky key left its worker without a completed free run",
				"key", input.Line(n.Key.Name()), "worker", input.Line(workerNameOrID(n.Name, n.Worker)), "reason", describeKeyEnd(n.KeyEnd), "tenant", n.Tenant)
		}
	}
	if old {
		return
	}
	t.assignedCount += len(waited)
	for ; t.skipBeforeSample < len(waited); t.skipBeforeSample += t.sampleStride {
		if len(t.assignDelays) == maxSamples {
			t.halveAssignDelays()
		}
		t.assignDelays = append(t.assignDelays, waited[t.skipBeforeSample]+took)
	}
	t.skipBeforeSample -= len(waited)
}

// halveAssignDelays drops every second sample.
func (t *Timeline) halveAssignDelays() {
	for i := range maxSamples / 2 {
		t.assignDelays[i] = t.assignDelays[2*i]
	}
	t.assignDelays, t.sampleStride = t.assignDelays[:maxSamples/2], 2*t.sampleStride
}

// addEvent stores an event. The caller must hold mu.
func (t *Timeline) addEvent(e Event) {
	list := append(t.events[e.Type], e)
	if len(list) >= 2*maxEvents {
		list = slices.Clone(list[len(list)-maxEvents:])
	}
	t.events[e.Type] = list
}

// Run observes the node until ctx ends.
func (t *Timeline) Run(ctx context.Context, node Node) {
	tick := time.NewTicker(observeInterval)
	defer tick.Stop()
	for n := 1; ; n++ {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			t.observe(node, n%int(PointInterval/observeInterval) == 0)
		}
	}
}

// observe records what has changed since the last observation of the nodes. If completesPoint is true, it also
// completes the current point of the statistics.
func (t *Timeline) observe(node Node, completesPoint bool) {
	view, standing := node.View(), node.Standing()
	counts, oldest := view.Counts(), time.Duration(0)
	if since, waits := view.OldestWait(); waits { // view.Now is the time of the latest entry, which can be old on a quiet cluster
		oldest = max(0, view.Now().Sub(since)+node.Wall().Sub(time.Unix(0, view.Wall())))
	}
	waiting := counts.Queued + counts.Parked
	t.mu.Lock()
	defer t.mu.Unlock()
	t.oldestWait = oldest
	if !t.hasObserved {
		t.hasObserved, t.firstTerm = true, standing.Term
	}
	for _, e := range eventsBetweenStandings(&t.lastStanding, &standing) {
		if e.Code == leaderElected && standing.Term == t.firstTerm && standing.Behind > 0 { // this node has just started and has not caught up yet, so the leader was probably elected before
			e.Code, e.Text = leaderFound, e.Text+"; this node has just started and does not know since when"
		}
		e.Seq, e.Wall = view.Seq(), t.now().UnixNano()
		t.addEvent(e)
	}
	t.lastStanding = standing
	if !completesPoint {
		return
	}
	if view.Era() != t.lastEra && (t.lastEra != 0 || oldest > t.now().Sub(t.began)) {
		t.lastWaiting = waiting // the task runs in a snapshot, a backup or the replayed log were queued earlier
	}
	if t.lastEra = view.Era(); time.Unix(0, view.Wall()).Before(t.began) {
		t.lastEra = 0
	}
	p := Point{
		At: t.now(), Assigned: float64(t.assignedCount) / PointInterval.Seconds(), Enqueued: float64(max(0, t.assignedCount+waiting-t.lastWaiting)) / PointInterval.Seconds(),
		OldestWait: oldest, Pins: counts.Pins, Term: standing.Term,
	}
	if n := len(t.assignDelays); n > 0 {
		const of = 100
		slices.Sort(t.assignDelays)
		p.AssignP99 = t.assignDelays[min(n-1, n*(of-1)/of)]
	}
	t.assignDelays, t.sampleStride, t.skipBeforeSample, t.assignedCount, t.lastWaiting = t.assignDelays[:0], 1, 0, 0, waiting
	t.points = append(t.points, p)
	if len(t.points) >= 2*maxPoints {
		t.points = slices.Clone(t.points[len(t.points)-maxPoints:])
	}
}

// Points returns the points of the last 15 minutes, oldest first.
func (t *Timeline) Points() []Point {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.points[max(0, len(t.points)-maxPoints):])
}

// OldestWait returns how long the oldest waiting task run had been waiting at the latest observation, for a worker, a
// limit or a batch.
func (t *Timeline) OldestWait() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.oldestWait
}

// Events returns up to limit events of one type for which wanted returns true, newest first. If after is not 0, it
// returns only events after that position in the log.
func (t *Timeline) Events(kind Type, after state.Seq, limit int, wanted func(*Event) bool) (out []Event) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, e := range slices.Backward(t.events[kind]) {
		if isAlreadySeen := after > 0 && e.Seq <= after; isAlreadySeen || len(out) == limit {
			break
		}
		if wanted(&e) {
			out = append(out, e)
		}
	}
	return out
}
