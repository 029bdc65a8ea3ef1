package sim

import (
	"cmp"
	"fmt"
	"reflect"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster"
	"github.com/limpet-dev/limpet/faults/check"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/taskevent"
	"github.com/limpet-dev/limpet/internal/testtools/memvalues"
)

// hashInterval is a number of log entries. Each time a node has applied this many entries, the hash of its state is
// recorded, so that checkers can compare the nodes.
const hashInterval = 64

// observer records which node wrote each log entry, and which changes each entry made to the state. All nodes apply the
// same entries, so it records the changes only when the first node applies an entry.
type observer struct {
	leaseHistory

	rec *history.Recorder

	mu         sync.Mutex
	clocks     map[string]clockError
	wallReads  map[wallKey]time.Duration  // time at which a node read its wall clock
	proposers  map[[2]uint64]string       // {index, term} -> node that created the entry
	writes     map[[2]uint64]*entryWrites // by {index, term}
	lastStored map[string][2]uint64       // node -> {index, term} of the entry that it stored last
	termStarts map[uint64]time.Duration   // term -> time of its first entry
	// dutiesStart is the time at which a leader last wrote a barrier, the log entry with which it begins its duties,
	// such as ending leases.
	dutiesStart time.Duration
	lastChange  leaderChange
	// leaseChanges contains the time at which each worker's lease last changed before it was lost.
	leaseChanges map[string]time.Duration
	// lossCauses contains why each worker has last lost its lease.
	lossCauses     map[state.WorkerID]cause.Lease
	slowUntil      time.Duration // the latest time at which any disk was slow
	lastIndex      uint64
	indexes        map[string]uint64 // node -> index of its newest entry
	timesByInstant map[state.Instant]time.Duration
	drainsAtGrace  map[state.KeyID]state.Instant // see noteGraceStart
	lastSeen       lastSeen
	newest         latestState
	parkedRows     memvalues.Store // the rows of the parked keys in newest
	parkedLog      []parkedWrites  // the changes of parkedRows
	restore        *plannedRestore // nil unless the restore of a backup is ahead
	lease          cluster.LeaseConfig
	// unchecked contains the nodes that restored a snapshot which was not checked yet. fail reports errors in a state.
	unchecked map[string]bool
	fail      func(format string, args ...any)
	onApplied func(*fsm.Entry, state.View) // called once for each entry; may be nil
	// resources contains the resource of each worker by its name. It is nil unless the classes declare one.
	resources map[string]*ResourcePlan
	// commands counts the commands in the log by kind.
	commands map[string]int
}

type wallKey struct {
	node string
	wall int64
}

func newObserver(rec *history.Recorder, lease cluster.LeaseConfig, fail func(format string, args ...any)) *observer {
	return &observer{
		rec: rec, clocks: map[string]clockError{}, wallReads: map[wallKey]time.Duration{}, proposers: map[[2]uint64]string{},
		termStarts: map[uint64]time.Duration{}, indexes: map[string]uint64{}, leaseHistory: newLeaseHistory(), leaseChanges: map[string]time.Duration{}, timesByInstant: map[state.Instant]time.Duration{},
		lossCauses: map[state.WorkerID]cause.Lease{}, lastSeen: newLastSeen(), commands: map[string]int{}, unchecked: map[string]bool{}, fail: fail, lease: lease,
		drainsAtGrace: map[state.KeyID]state.Instant{}, writes: map[[2]uint64]*entryWrites{}, lastStored: map[string][2]uint64{},
	}
}

// markSlowDisks records that a disk is slow now. For some time after that, the observer doesn't check whether leases
// ended too early, because heartbeats may be late.
func (t *observer) markSlowDisks() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.slowUntil = t.rec.Since(time.Now())
}

// recordWrite records that a node begins to write an entry to its disk. The first node that writes an entry is usually the
// leader that proposed it.
func (t *observer) recordWrite(node string, l *raft.Log) {
	t.mu.Lock()
	defer t.mu.Unlock()
	key := [2]uint64{l.Index, l.Term}
	if t.proposers[key] == "" {
		proposer := node
		// A follower is first if a command was sent ahead while the leader's disk was busy. Time has then passed since AppendedAt.
		if previous := t.proposers[[2]uint64{l.Index - 1, l.Term}]; previous != "" && l.Type == raft.LogCommand && time.Since(l.AppendedAt) > 0 {
			proposer = previous
		}
		t.proposers[key], t.writes[key] = proposer, &entryWrites{}
		t.recordProposal(proposer, l)
	}
	if writes := t.writes[key]; node != t.proposers[key] && len(writes.storedBy) == 0 {
		writes.isSentAhead = true
	}
}

// recordProposal records that a leader has created an entry. The caller must hold mu.
func (t *observer) recordProposal(node string, l *raft.Log) {
	if l.Type == raft.LogBarrier {
		t.dutiesStart = t.rec.Since(time.Now())
		t.ledAt = t.dutiesStart
	}
	if _, ok := t.termStarts[l.Term]; !ok {
		t.termStarts[l.Term] = t.rec.Since(time.Now())
		if t.listeningSince <= t.outageAt {
			t.listeningSince = t.termStarts[l.Term]
		}
		before := t.wallTime(t.lastChange.node, time.Now())
		if before.Before(t.lastChange.wallBefore) { // a command can wait through several elections
			before = t.lastChange.wallBefore
		}
		t.lastChange = leaderChange{node, time.Now(), before}
		if l.Type == raft.LogNoop {
			t.rec.Add(history.Event{Kind: history.Leader, Node: node, Term: l.Term})
		}
	}
	t.rec.Add(history.Event{Kind: history.Proposed, Node: node, Term: l.Term, Index: l.Index})
}

// recordStart records that a node has started a new process. This process begins with an older state, so the observer
// forgets which log entry the node has applied last.
func (t *observer) recordStart(node string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.indexes, node)
	t.startedAt[node] = t.rec.Since(time.Now())
}

// recordRestore records that a node has restored its state from a snapshot.
func (t *observer) recordRestore(node string, v state.View) {
	t.mu.Lock()
	t.followRestore(v)
	t.unchecked[node] = true
	t.mu.Unlock()
	t.rec.Add(history.Event{Kind: history.Restored, Node: node})
}

// checkInterval is a number of log entries. Each time a node has applied this many entries, its state is checked for
// consistency. It is also checked after each restored snapshot.
const checkInterval = 64

// checkState checks the state of a node for consistency, if checkInterval entries have passed or the node has restored
// a snapshot. The caller must hold mu.
func (t *observer) checkState(node string, index uint64, v state.View) {
	if !t.unchecked[node] && index%checkInterval != 0 {
		return
	}
	delete(t.unchecked, node)
	for _, text := range v.Check() {
		t.fail("the state of %s at entry %d: %s", node, index, text)
	}
}

// recordApplied records the changes that a log entry made to the state. Each node calls it after it has applied an
// entry.
func (t *observer) recordApplied(node string, index, term uint64, e *fsm.Entry, v state.View) {
	t.mu.Lock()
	defer t.mu.Unlock()
	defer t.failOnPanic()
	t.indexes[node] = index
	t.checkState(node, index, v)
	if index%hashInterval == 0 {
		t.rec.Add(history.Event{Kind: history.Hash, Node: node, Index: index, Hash: fmt.Sprintf("%016x", v.Hash())})
	}
	if index <= t.lastIndex {
		return
	}
	t.lastIndex = index
	if t.onApplied != nil {
		t.onApplied(e, v)
	}
	t.countCommands(e)
	if text := runLimitError(v); text != "" {
		t.fail("entry %d: %s", index, text)
	}
	proposer := t.proposers[[2]uint64{index, term}]
	at, ok := t.wallReads[wallKey{proposer, e.Stamp.Wall}]
	if !ok {
		at = t.rec.Since(time.Now())
	}
	t.timesByInstant[e.Stamp.Instant] = at
	before := t.newest
	t.newest = latestState{view: v, recordedAt: at, instant: e.Stamp.Instant}
	d := &entryDiff{observer: t, entry: e, previous: &t.lastSeen, view: v, before: v, proposer: proposer, term: term, index: index, at: at, instant: e.Stamp.Instant}
	if before.view != (state.View{}) {
		d.before = before.view
		t.newest.parked = d.followParkedKeys(before)
		d.checkParkedKeys(t.newest.parked)
		d.recordStoredKeys(before.view)
		d.checkStoredLimit(before, t.newest)
		d.recordResources()
		d.checkTurns()
	}
	d.recordChanges()
}

// failOnPanic turns a panic into a failure of the scenario. Functions that inspect a state defer it, because a bug can break
// their assumptions about the state. An unrecovered panic would end all scenarios, and would name no seed.
func (t *observer) failOnPanic() {
	if p := recover(); p != nil {
		t.fail("panic while inspecting a state: %v\n%s", p, debug.Stack())
	}
}

func (t *observer) latest() latestState {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.newest
}

// lastSeen contains the objects of the state after the previous log entry. By comparing them with the current state,
// the observer finds the changes of an entry.
type lastSeen struct {
	workers     map[state.WorkerID]*state.Worker
	runs        map[state.RunID]*state.Run
	tasks       map[state.TaskRunID]*state.TaskRun
	pins        map[state.RunID]*state.Pin
	bindings    map[state.KeyID]*state.Binding
	schedules   map[state.ScheduleID]*state.Schedule
	filterState filterState
	events      map[string]bool // ids of the events that had to pass filters
	durableLogs map[state.TaskRunID]*state.DurableLog
	steps       map[string]seenStep               // steps of durable tasks, by task run and position
	rateUnitsAt map[state.TaskRunID]state.Instant // times at which task runs used units of rate limits that they have not returned

	replacements map[string]state.Seq          // when imports and deletions of stored keys have succeeded, by call
	diskWaits    map[state.KeyID]state.Instant // since when keys without a worker have waited for their disk
	traffic      map[state.KeyID]*seenTraffic
	failedLoads  map[state.KeyID]state.Instant // the start of the latest binding with a failed load
}

func newLastSeen() lastSeen {
	return lastSeen{
		workers: map[state.WorkerID]*state.Worker{}, runs: map[state.RunID]*state.Run{},
		tasks: map[state.TaskRunID]*state.TaskRun{}, pins: map[state.RunID]*state.Pin{}, schedules: map[state.ScheduleID]*state.Schedule{}, events: map[string]bool{},
		rateUnitsAt: map[state.TaskRunID]state.Instant{}, durableLogs: map[state.TaskRunID]*state.DurableLog{}, steps: map[string]seenStep{},
		bindings: map[state.KeyID]*state.Binding{}, replacements: map[string]state.Seq{}, diskWaits: map[state.KeyID]state.Instant{},
		failedLoads: map[state.KeyID]state.Instant{},
	}
}

// entryDiff finds and records the changes that one log entry made to the state.
type entryDiff struct {
	observer *observer
	entry    *fsm.Entry
	previous *lastSeen
	view     state.View
	before   state.View // the state before the entry; for the first entry, it is view
	proposer string
	term     uint64
	index    uint64
	at       time.Duration // true time at which the leader created the entry
	instant  state.Instant

	// refusedKeys contains the keys whose claim the entry has refused, and evictedIdleKeys the idle keys that it has evicted for an
	// amount. endModes contains the Mode for the attempts that a refused claim or a failed load has ended.
	refusedKeys, evictedIdleKeys map[state.KeyID]bool
	endModes                     map[attempt]string
	// declinedKeys contains the keys that a worker has declined for its full disk.
	declinedKeys map[state.KeyID]bool

	// Events about the changes of the entry. They are recorded in the order of these fields. Otherwise, the checkers
	// might see, for example, a new assignment before the end of the assignment that released its slots.
	stored, losses, ends, bindings, pins, leases, assigns, finals, begins []history.Event
}

func (d *entryDiff) recordChanges() {
	for w := range d.view.Workers() {
		if old := d.previous.workers[w.ID]; old != w {
			d.recordClass(old, w)
			d.recordWorker(old, w)
			d.previous.workers[w.ID] = w
		}
	}
	for r := range d.view.Runs(true) {
		for _, id := range r.Tasks {
			d.recordSteps(id)
			if t, ok := d.view.TaskRun(id); ok && d.previous.tasks[id] != t {
				d.recordTask(d.previous.tasks[id], t)
				d.recordRateUnits(d.previous.tasks[id], t)
				d.previous.tasks[id] = t
			}
		}
		p, _ := d.view.Pin(r.ID)
		if old := d.previous.pins[r.ID]; old != p {
			d.recordPin(old, p, r.ID)
			d.previous.pins[r.ID] = p
		}
		if old := d.previous.runs[r.ID]; old != r {
			if old == nil {
				d.recordKey(r)
				d.recordEventRun(r)
				d.recordNewRun(r)
				d.checkNamedWorker(r, p)
			} else if r.Restarts > old.Restarts {
				d.pins = append(d.pins, history.Event{Kind: history.Restarted, Run: string(r.ID)})
			}
			if old != nil && old.Status.Final() && !r.Status.Final() {
				d.ends = append(d.ends, history.Event{Kind: history.Replayed, Run: string(r.ID)})
			}
			if old != nil && !old.Status.Final() && r.ReplayedWall != old.ReplayedWall {
				d.ends = append(d.ends, history.Event{Kind: history.EndedAndReplayed, Run: string(r.ID)})
			}
			if r.Status.Final() && (old == nil || !old.Status.Final() || old.FinishedAt != r.FinishedAt) {
				d.finals = append(d.finals, history.Event{Kind: history.RunFinal, Run: string(r.ID), Status: r.Status.String(), Output: runOutcome(d.view, r), Since: d.at})
			}
			d.previous.runs[r.ID] = r
		}
	}
	d.checkTraffic()
	d.recordKeysLeavingDisks()
	d.recordBindings()
	d.recordFilters()
	for _, x := range d.view.Schedules("") {
		if old := d.previous.schedules[x.ID]; old != x {
			d.recordTick(old, x)
			d.previous.schedules[x.ID] = x
		}
	}
	for _, list := range [][]history.Event{d.stored, d.losses, d.ends, d.bindings, d.pins, d.leases, lendersFirst(d.assigns), d.finals, d.begins} {
		for _, e := range list {
			e.Term, e.Index, e.Seq, e.Node = d.term, d.index, uint64(d.view.Seq()), d.proposer
			d.observer.rec.Add(e)
		}
	}
}

// lendersFirst moves the assignment of each task run before the assignment that borrows its slots. Otherwise, the checker of
// I10 would count the slots of a chain of loans twice for a moment.
func lendersFirst(events []history.Event) []history.Event {
	for i := 0; i < len(events); {
		isLender := func(e history.Event) bool { return e.Kind == history.Assigned && e.TaskRun == events[i].Lender }
		if n := slices.IndexFunc(events[i:], isLender); n > 0 {
			lender := events[i+n]
			events = slices.Insert(slices.Delete(events, i+n, i+n+1), i, lender)
		} else {
			i++
		}
	}
	return events
}

// recordTick records that a schedule has started a run, or has skipped the time for which it was due.
func (d *entryDiff) recordTick(old, x *state.Schedule) {
	isTriedAgain := x.Cron == "" && x.Fired == 0
	if hasTicked := old != nil && (old.Run != x.Run || old.Missed != x.Missed); !hasTicked || isTriedAgain {
		return
	}
	e := history.Event{Kind: history.ScheduleFired, Call: string(x.ID), Detail: strconv.FormatInt(old.Due, 10)}
	for _, c := range d.entry.Commands {
		if f := c.GetFireSchedule(); f.GetScheduleId() == string(x.ID) && f.GetTick() != 0 && old.Run != x.Run {
			e.Run, e.Detail, e.Limit = string(x.Run), strconv.FormatInt(f.GetTick(), 10), d.observer.tickEarliness(f.GetTick(), d.proposer, d.entry.Stamp.Wall, d.at)
		}
	}
	d.finals = append(d.finals, e)
}

func (d *entryDiff) recordWorker(old, w *state.Worker) {
	e := history.Event{
		Kind: history.Lease, Worker: string(w.ID), Tenant: string(w.Tenant), Epoch: w.Lease.Epoch, Status: w.Lease.State.String(), Mode: w.Mode.String(),
		Detail: say.Lease(w.Lease.Because()), Cause: w.Lease.Cause.String(),
	}
	if handsOverKeys(w) {
		e.Op = history.OpHandOver
	}
	if w.Lease.State != state.LeaseLost && (old == nil || !reflect.DeepEqual(old.Lease, w.Lease)) {
		d.observer.leaseChanges[e.Worker] = d.at
	}
	if w.Lease.State == state.LeaseLost {
		d.observer.lossCauses[w.ID] = w.Lease.Cause
	} else if old != nil && old.Lease.State != state.LeaseLost && old.Lease.Epoch < w.Lease.Epoch {
		delete(d.observer.lossCauses, w.ID) // the lease was lost and renewed in one entry, so the cause is unknown
	}
	if old == nil {
		d.leases = append(d.leases, e)
		return
	}
	if w.Steps.Closed && !old.Steps.Closed {
		d.losses = append(d.losses, history.Event{Kind: history.StepStreamClosed, Worker: e.Worker})
	}
	if old.Lease.State != state.LeaseLost && old.Lease.Epoch < w.Lease.Epoch { // the lease was lost and renewed in one entry
		lost := e
		lost.Epoch, lost.Status = old.Lease.Epoch, history.LeaseLost
		d.losses = append(d.losses, lost)
	}
	switch {
	case old.Lease.State != state.LeaseLost && w.Lease.State == state.LeaseLost:
		d.losses = append(d.losses, e)
		d.recordLossDeadlines(old, w)
	case w.Mode == state.ModeDraining:
		d.losses = append(d.losses, e)
	case !reflect.DeepEqual(old.Lease, w.Lease) || old.Mode != w.Mode:
		d.leases = append(d.leases, e)
	}
}

// recordDeadline records that a deadline has expired. The checkers report a violation if it expired too early.
func (d *entryDiff) recordDeadline(e history.Event) {
	e.Node, e.Term, e.Index = d.proposer, d.term, d.index
	d.observer.rec.AddAt(d.observer.rec.Start().Add(d.at), e)
}

// recordTimeout records that a timeout of a task run has expired. The timeout began with an earlier log entry, so its
// true start time is known.
func (d *entryDiff) recordTimeout(t *state.TaskRun, cause string, deadline state.Instant, limit time.Duration) {
	since, ok := d.observer.timesByInstant[deadline.Add(-limit)]
	if !ok {
		return
	}
	d.recordDeadline(history.Event{
		Kind: history.DeadlineExpired, TaskRun: string(t.ID), Run: string(t.Run), Attempt: t.Attempt, Worker: string(t.Worker), Cause: cause, Since: since, Limit: limit,
	})
}

func (d *entryDiff) recordTask(old, t *state.TaskRun) {
	d.recordReplayAtOldLevel(old, t)
	wasHeld := old != nil && old.Status.Held()
	if wasHeld && (!t.Status.Held() || t.Attempt != old.Attempt) {
		e := history.Event{
			Kind: history.Ended, Run: string(t.Run), TaskRun: string(t.ID), Attempt: old.Attempt, Worker: string(old.Worker),
			Status: t.Status.String(), Detail: say.End(t.Cause, t.Error, t.Why), Cause: t.Cause.String(), Since: d.at,
		}
		if t.Status == state.Completed {
			e.Output, e.Attempt = string(t.Output), t.Attempt
		}
		if hasKeyLeft(t, old.Attempt) {
			e.Cause, e.Limit = history.KeyLeft, d.timeLeftInDrain(t.Run)
		}
		d.ends = append(d.ends, d.withLoadOutcome(e, old))
	}
	if wasHeld && t.Released && !old.Released && t.Attempt == old.Attempt {
		d.ends = append(d.ends, history.Event{Kind: history.SlotsReleased, Run: string(t.Run), TaskRun: string(t.ID), Attempt: t.Attempt, Worker: string(t.Worker)})
	}
	if t.Status.Held() && (!wasHeld || t.Attempt != old.Attempt) {
		d.assigns = append(d.assigns, d.withKey(history.Event{
			Kind: history.Assigned, Tenant: string(t.Tenant), Run: string(t.Run), TaskRun: string(t.ID), Task: d.view.Task(t).Name, Attempt: t.Attempt, Worker: string(t.Worker),
			Epoch: t.Epoch, Cause: t.Reason, Lender: string(t.Lender), Strategy: d.strategy(t),
			Units: d.slotUnits(t), Limits: d.concurrencyLimits(t), Detail: d.unmetLabel(t), Since: d.at, Limit: requiredSoftWait(t),
		}, t))
		d.recordBatch(t)
	}
	if t.Status == state.Running && (old == nil || old.Status != state.Running || t.Attempt != old.Attempt) {
		d.assigns = append(d.assigns, history.Event{
			Kind: history.Running, Run: string(t.Run), TaskRun: string(t.ID), Attempt: t.Attempt, Worker: string(t.Worker),
			Since: d.at, Limit: cmp.Or(d.view.Task(t).ExecutionTimeout, executeTimeout),
		})
	}
	if old == nil || old.Status == t.Status {
		return
	}
	def := d.view.Task(t)
	switch {
	case old.Status == state.Queued && t.Cause == cause.ScheduleTimeout:
		d.recordTimeout(t, "the schedule timeout", old.ScheduleBy, cmp.Or(def.ScheduleTimeout, scheduleTimeout))
	case old.Status == state.Queued && t.Cause == cause.NoMethod:
		d.recordMissingMethod(old, t)
	case old.Status == state.Running && t.Cause == cause.ExecutionTimeout:
		d.recordTimeout(t, "the execution timeout", old.ExecuteBy, cmp.Or(def.ExecutionTimeout, executeTimeout))
	case old.Status == state.Assigned && t.Requeues > old.Requeues && d.instant >= old.Deadline:
		d.recordTimeout(old, check.CauseDelivery, old.Deadline, deliveryTimeout)
	}
}

// recordReplayAtOldLevel records that a run ended and was replayed in the same log entry, at the levels at which runs
// don't store the time of their replay. It assumes that a run has ended if the replayed task has ended in this entry.
// For a run with several tasks, that is a guess: the checker of I15 may miss a violation, or report a false one.
func (d *entryDiff) recordReplayAtOldLevel(old, t *state.TaskRun) {
	if d.view.Has(feature.RunRetries) || old == nil || old.Status.Final() {
		return
	}
	over := false
	for _, e := range t.Events() {
		if over && e.Kind == taskevent.Replayed && e.Cause == cause.EndNone {
			d.ends = append(d.ends, history.Event{Kind: history.EndedAndReplayed, Run: string(t.Run)})
			return
		}
		over = e.Attempt >= old.Attempt && e.Kind >= taskevent.Completed && e.Kind <= taskevent.Skipped
	}
}

// concurrencyLimits returns the concurrency limits of a task run by name, each with the number of runs or task runs
// that it allows at a time. Except for sticky keys, the key expressions of the simulated workflows are constant strings, so
// each limit has only one key.
func (d *entryDiff) concurrencyLimits(t *state.TaskRun) map[string]int {
	v, _ := d.view.Version(t.Version)
	def := d.view.Task(t)
	var out map[string]int
	if len(v.Limits)+len(def.Limits) > 0 {
		out = map[string]int{}
	}
	for _, l := range v.Limits {
		most := int(l.Max)
		if l.MaxExpression != "" {
			most = computedLimitMax
		}
		name := "runs of " + v.Name + " with " + l.Expression
		if l.Expression == stickyKeyExpression || strings.Contains(l.Expression, classKeyExpression) { // gRPC calls add a conversion
			name = keyLimitName(d.view, d.view.MustRun(t.Run))
			if name != "" && v.SharedMethod { // its calls have a limit of their own, and don't take turns with other calls
				name += " in " + v.Name
			}
		}
		if name != "" {
			out[name] = most
		}
	}
	for _, l := range def.Limits {
		if l.Rate != nil || l.Strategy == definition.BatchGroupKey {
			continue
		}
		name := "tasks " + v.Name + ":" + def.Name + " with " + l.Expression
		if l.Name != "" {
			name = "tasks that share " + l.Name
		}
		out[name] = int(l.Max)
	}
	return out
}

func (d *entryDiff) strategy(t *state.TaskRun) string {
	if s := d.view.StrategyOf(d.view.MustRun(t.Run)); s != definition.StrategyNone {
		return s.String()
	}
	return ""
}

func (d *entryDiff) recordPin(old, p *state.Pin, run state.RunID) {
	isPinnedAnew := old != nil && p != nil && p.Worker != old.Worker && p.Cause != state.PinMoved && p.Cause != state.PinOperator
	if isRemoved := old != nil && p == nil; isRemoved || isPinnedAnew {
		d.pins = append(d.pins, d.withKeyOfPin(history.Event{
			Kind: history.Unpinned, Run: string(run), Worker: string(old.Worker), Cause: d.unpinCause(run), Detail: d.missingRequirement(old.Worker, run), Since: d.at,
		}))
	}
	if isUnchanged := old != nil && p != nil && old.Worker == p.Worker && old.Cause == p.Cause; p == nil || isUnchanged {
		return
	}
	d.pins = append(d.pins, d.withKeyOfPin(history.Event{
		Kind: history.Pinned, Run: string(run), Worker: string(p.Worker), From: string(p.From), Strategy: p.Strategy.String(), Cause: p.Cause.String(),
		Detail: d.missingAction(p.Worker, run), Since: d.at,
	}))
}

// checkNamedWorker checks that a new run which names a worker is pinned to a worker with this name. If this worker isn't
// available, the entry that starts the run can already move it.
func (d *entryDiff) checkNamedWorker(r *state.Run, p *state.Pin) {
	if r.NamedWorker == "" || r.Status.Final() {
		return
	}
	for w := range d.view.Workers() {
		isAbsent := w.Lease.State == state.LeaseLost && w.Identity != ""
		hasOrHadPin := p != nil && (p.Worker == w.ID || p.From == w.ID)
		if w.Name == r.NamedWorker && (isAbsent || hasOrHadPin) {
			return
		}
	}
	d.observer.fail("entry %d: the new run %s names the worker %s, but has the pin %+v", d.index, r.ID, r.NamedWorker, p)
}

// missingAction returns an action that the run still needs and that the worker has not registered, or "".
func (d *entryDiff) missingAction(worker state.WorkerID, run state.RunID) string {
	w, _ := d.view.Worker(worker)
	r, ok := d.view.Run(run)
	if w == nil || !ok {
		return ""
	}
	for _, id := range r.Tasks {
		if t, ok := d.view.TaskRun(id); ok && !t.Status.Final() && !slices.Contains(w.Actions, d.view.Task(t).Action) {
			return d.view.Task(t).Action
		}
	}
	return ""
}

// runOutcome returns a line with the status and the output of all tasks of a run.
func runOutcome(v state.View, r *state.Run) string {
	var b strings.Builder
	for _, id := range r.Tasks {
		if t, ok := v.TaskRun(id); ok {
			fmt.Fprintf(&b, "%s %s;", t.Status, t.Output)
		}
	}
	return b.String()
}

// recordHashes records the hash of each node's state at the end of the scenario, and checks these states for
// consistency.
func (t *observer) recordHashes(w *world) {
	for _, name := range w.otherNodes() {
		if p := w.runningProcess(name); p != nil {
			t.mu.Lock()
			index, ok := t.indexes[name]
			t.mu.Unlock()
			if !ok {
				continue // the node has applied nothing since its start, so it isn't up to date
			}
			v := p.node.View()
			t.rec.Add(history.Event{Kind: history.Hash, Node: name, Index: index, Hash: fmt.Sprintf("%016x", v.Hash())})
			for _, text := range v.Check() {
				w.fail("the state of %s at rest: %s", name, text)
			}
		}
	}
}
