package state

import (
	"cmp"
	"iter"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// Binding says which worker has the state of a sticky key. A key has at most one binding. fsm/key_binding.go explains
// the rules.
type Binding struct {
	ID     KeyID
	Worker WorkerID
	// Fence is the number that tasks of the key receive. It was given out in the era Era to the process Process of the
	// worker. If either has changed since, the next assignment gets a higher one.
	Fence   int64
	Era     int64
	Process int32
	Phase   BindingPhase
	// End is the reason why the binding is closing, or 0 if it is open.
	End KeyEnd
	// IsDisplaced is true if the binding closes as aged, because another key has waited long for room, or needs its amount.
	IsDisplaced bool
	// Warm is true if a task has completed under this binding; see [View.IsWarm].
	Warm bool
	// HasNewFence is true until a run has completed with the current fence. Shared calls don't count.
	HasNewFence bool
	// Interrupted is the first call that was cancelled or timed out on the worker since a method last returned, or empty.
	// SeemsBlocked is true if another call has then timed out too. Shared calls don't count.
	SeemsBlocked bool
	Interrupted  RunID
	// Since is the time at which the key was bound. IdleSince is the end of its last run or traffic, or 0 while it is busy.
	// LastUse is the number of the command that ended this use.
	Since, IdleSince Instant
	LastUse          Seq
	// ProtectedUntil is the time from which another key can displace this one. It is 0 until a call has ended on the worker.
	ProtectedUntil Instant
	// WakeAt is the time of the only timer that the binding has, or 0. It can be earlier than the next step is due.
	WakeAt Instant
	TTL    time.Duration // from the latest run that was assigned; see [KeyRule]
	// FreeRun is the run that frees the state of the key, in the phases [BindingFreeing] and [BindingStuck].
	FreeRun RunID
	// SharedUntil is the time at which a closing key stops waiting for its shared calls, or 0 if it doesn't wait only for them.
	SharedUntil Instant
	// FolderHolder describes the process whose lock on the key's folder delays the load, or is empty. No rule reads it.
	FolderHolder string
	// Traffic is nil unless a node has requests for the key's ports. LeavingSince is the time from which they get their grace, or 0.
	Traffic      *Traffic
	LeavingSince Instant
	// IsRetired is true if no further call may use the instance, even for an open request. Only classes with ports set it.
	IsRetired bool
	// Amount is what the key holds of its class's resource, or 0 if the cluster doesn't know its amount yet. IsClaimed is true if
	// the process Process has been granted a claim, and so may have an instance.
	Amount    Amount
	IsClaimed bool
	// HasFailedLoad is true if the key is closing after a failed load.
	HasFailedLoad bool
	// MakesRoomFor is the [KeyNeed.ReservedSeq] of the reservation for which the key closes, or 0.
	MakesRoomFor Seq
	// IsLoaded is true if a method has begun in the process Process since the last failed load. Until then, LateLoadSince is when a call
	// first timed out, or 0, and the key counts as in use until AwaitsCallUntil. See fsm/class_load.go.
	IsLoaded                       bool
	LateLoadSince, AwaitsCallUntil Instant
	// SlowCloseAt is the time from which other keys stop waiting for the end of FreeRun, or 0 if the worker hasn't got that run yet.
	SlowCloseAt Instant

	group *bindingGroup // derived from Worker and ID
}

// Fields implements codec.Object.
func (b *Binding) Fields(c *codec.Codec) {
	codec.Str(c, 1, &b.ID)
	codec.Name(c, 2, &b.Worker)
	codec.Num(c, 3, &b.Fence)
	codec.Num(c, 4, &b.Era)
	codec.Num(c, 5, &b.Process)
	codec.Num(c, 6, &b.Phase)
	codec.Num(c, 7, &b.End)
	codec.Flag(c, 8, &b.Warm)
	codec.Num(c, 9, &b.Since)
	codec.Num(c, 10, &b.IdleSince)
	codec.Num(c, 11, &b.LastUse)
	codec.Num(c, 12, &b.WakeAt)
	codec.Num(c, 13, &b.TTL)
	codec.Str(c, 14, &b.FreeRun)
	codec.Flag(c, 15, &b.HasNewFence)
	codec.Num(c, 16, &b.SharedUntil)
	codec.Str(c, 17, &b.Interrupted)
	codec.Flag(c, 18, &b.SeemsBlocked)
	codec.Flag(c, 19, &b.IsDisplaced)
	codec.Num(c, 20, &b.ProtectedUntil)
	codec.Str(c, 21, &b.FolderHolder)
	codec.Opt(c, 22, &b.Traffic)
	codec.Num(c, 23, &b.LeavingSince)
	codec.Num(c, 24, &b.Amount)
	codec.Flag(c, 25, &b.IsClaimed)
	codec.Flag(c, 26, &b.HasFailedLoad)
	codec.Num(c, 27, &b.MakesRoomFor)
	codec.Flag(c, 28, &b.IsLoaded)
	codec.Num(c, 29, &b.LateLoadSince)
	codec.Num(c, 30, &b.AwaitsCallUntil)
	codec.Num(c, 31, &b.SlowCloseAt)
	codec.Flag(c, 32, &b.IsRetired)
}

// IsSlowToClose reports whether a key's free run has taken so long that it may hang. It is false for a stuck key.
func (v View) IsSlowToClose(b *Binding) bool {
	return b.Phase == BindingFreeing && b.SlowCloseAt != 0 && v.Now() >= b.SlowCloseAt
}

// ReportedEnd returns End as users see it. A displaced key closes like an aged one, which no new run can open again. But it counts as
// evicted, because a lack of room is the cause.
func (b *Binding) ReportedEnd() KeyEnd {
	if b.IsDisplaced && b.End == KeyAged {
		return KeyEvicted
	}
	return b.End
}

// IdleTime returns how long the key stays without runs on a worker with the given options.
func (b *Binding) IdleTime(o definition.KeyOptions) time.Duration {
	return cmp.Or(o.Idle, b.TTL, definition.DefaultKeyIdle)
}

// IsPastIdleTime reports whether the key has had no run for its idle time.
func (b *Binding) IsPastIdleTime(o definition.KeyOptions, now Instant) bool {
	return b.Phase == BindingIdle && now >= b.IdleSince.Add(b.IdleTime(o))
}

// IsWarm reports whether the next task of a key is told that its worker has the state. After the restore of a backup, the
// key may have been on another worker meanwhile.
func (v View) IsWarm(b *Binding) bool { return b.Warm && b.Era == v.Era() }

// BindingPhase is what a binding waits for.
type BindingPhase uint8

// The phases of a binding. It is open in the first two, and closing in the others.
const (
	// BindingIdle means that the key has neither an unfinished run nor active traffic.
	BindingIdle BindingPhase = iota + 1
	// BindingBusy means that the key has unfinished runs or active traffic.
	BindingBusy
	// BindingFinishing means that the key waits for the end of its started runs, and of the requests at its ports.
	BindingFinishing
	// BindingDue and BindingDueWithRuns mean that the key waits until its worker has fewer free runs. Keys with runs
	// come first.
	BindingDue
	BindingDueWithRuns
	// BindingFreeing means that the key waits for the end of its free run.
	BindingFreeing
	// BindingStuck is like BindingFreeing, but the free run has failed so often that no other key should wait for its end.
	BindingStuck
)

// KeyEnd is the reason why a sticky key leaves its worker.
type KeyEnd uint8

// The reasons why a key leaves its worker.
const (
	// KeyIdle means that the key had no run for its idle time.
	KeyIdle KeyEnd = iota + 1
	// KeyEvicted means that another key needs the room.
	KeyEvicted
	// KeyAged means that the key was on the worker for the longest time that the worker allows, or was displaced.
	KeyAged
	// KeyDrained means that the worker is draining.
	KeyDrained
	// KeyReleased means that a run or an operator has asked for it.
	KeyReleased
	// KeyMoved means that only another worker can run the next run of the key, or that its load has failed.
	KeyMoved
	// KeyLost means that the worker was lost. It gets no free run.
	KeyLost
)

// KeyEnds returns all reasons why a key leaves its worker.
func KeyEnds() []KeyEnd {
	return []KeyEnd{KeyIdle, KeyEvicted, KeyAged, KeyDrained, KeyReleased, KeyMoved, KeyLost}
}

// String returns a word such as "idle", or an empty string for 0. The inputs of free runs contain it, so it must never
// change.
func (e KeyEnd) String() string {
	return [...]string{"", "idle", "evicted", "aged", "drained", "released", "moved", "lost"}[e&7]
}

// bindingGroup is a worker and a space. Its bindings usually share one such object.
type bindingGroup struct {
	worker WorkerID
	space  string
}

// bindingEntry is an entry of the index bindingsOfWorkers. Each run of an idle key moves its entry twice, and the other
// bindings are not in the processor's cache. So the entry has all that most comparisons need.
type bindingEntry struct {
	group   *bindingGroup
	order   uint64   // the phase in the highest byte, and the last use in the others
	binding *Binding // nil in the pivot of a search
}

const phaseShift = 56

func bindingEntryOf(b *Binding) bindingEntry {
	return bindingEntry{b.group, uint64(b.Phase)<<phaseShift | uint64(b.LastUse), b}
}

// firstInPhase returns a pivot that comes just before the bindings of a worker in a phase and a space.
func firstInPhase(w WorkerID, phase BindingPhase, space string) bindingEntry {
	return bindingEntry{group: &bindingGroup{w, space}, order: uint64(phase) << phaseShift}
}

// lessOnWorker orders bindings by worker, phase, space, last use and ID.
func lessOnWorker(a, b bindingEntry) bool {
	if a.group != b.group {
		if a.group.worker != b.group.worker {
			return a.group.worker < b.group.worker
		}
		if a.order>>phaseShift == b.order>>phaseShift && a.group.space != b.group.space {
			return a.group.space < b.group.space
		}
	}
	if a.order != b.order {
		return a.order < b.order
	}
	return b.binding != nil && (a.binding == nil || a.binding.ID < b.binding.ID)
}

// Binding returns the binding of a sticky key.
//
//go:noinline
func (v View) Binding(id KeyID) (*Binding, bool) { return tablesOf(v).bindings.Get(id) }

// CountBindings returns the number of bindings of all tenants.
//
//go:noinline
func (v View) CountBindings() int { return tablesOf(v).bindings.Len() }

// Bindings iterates over the bindings of a tenant in the order of their names. It begins at the first name that is not
// less than from, such as "chat/". The state must not change during the iteration.
func (v View) Bindings(t TenantID, from string) iter.Seq[*Binding] {
	return func(yield func(*Binding) bool) { v.eachBinding(t, from, yield) }
}

func (v View) eachBinding(t TenantID, from string, yield func(*Binding) bool) {
	tablesOf(v).bindings.Ascend(KeyID(string(t)+"/"+from), func(id KeyID, b *Binding) bool { return id.Tenant() == t && yield(b) })
}

// BindingsOn iterates over the bindings of a worker, ordered by phase, and beginning with the phase from. The state must
// not change during the iteration.
func (v View) BindingsOn(w WorkerID, from BindingPhase) iter.Seq[*Binding] {
	return func(yield func(*Binding) bool) { v.eachBindingOn(w, from, yield) }
}

func (v View) eachBindingOn(w WorkerID, from BindingPhase, yield func(*Binding) bool) {
	tablesOf(v).bindingsOfWorkers.Ascend(firstInPhase(w, from, ""), func(e bindingEntry) bool { return e.group.worker == w && yield(e.binding) })
}

// BindingsInPhase iterates over the bindings of a worker in one phase and space, the least recently used first. The
// state must not change during the iteration.
func (v View) BindingsInPhase(w WorkerID, phase BindingPhase, space string) iter.Seq[*Binding] {
	return func(yield func(*Binding) bool) { v.eachBindingInPhase(w, phase, space, yield) }
}

func (v View) eachBindingInPhase(w WorkerID, phase BindingPhase, space string, yield func(*Binding) bool) {
	tablesOf(v).bindingsOfWorkers.Ascend(firstInPhase(w, phase, space), func(e bindingEntry) bool {
		return *e.group == bindingGroup{w, space} && e.binding.Phase == phase && yield(e.binding)
	})
}

// HasBindings reports whether any sticky key is bound to a worker.
func (v View) HasBindings(w WorkerID) bool {
	if v.CountBindings() == 0 {
		return false
	}
	e, ok := tablesOf(v).bindingsOfWorkers.First(firstInPhase(w, 0, ""))
	return ok && e.group.worker == w
}

// OldestBinding returns the least recently used binding of a worker in a phase and a space, or nil. If space is empty,
// it takes the first space that has one.
//
//go:noinline
func (v View) OldestBinding(w WorkerID, phase BindingPhase, space string) *Binding {
	e, ok := tablesOf(v).bindingsOfWorkers.First(firstInPhase(w, phase, space))
	if !ok || e.group.worker != w || e.binding.Phase != phase || (space != "" && e.group.space != space) {
		return nil
	}
	return e.binding
}

// CountInPhase returns how many bindings of a worker are in a phase and a space. An empty space stands for all.
//
//go:noinline
func (v View) CountInPhase(w WorkerID, phase BindingPhase, space string) int {
	first := v.OldestBinding(w, phase, space)
	if first == nil {
		return 0
	}
	end := firstInPhase(w, phase+1, "")
	if space != "" {
		end = firstInPhase(w, phase, space+"\x00")
	}
	return tablesOf(v).bindingsOfWorkers.Rank(end) - tablesOf(v).bindingsOfWorkers.Rank(bindingEntryOf(first))
}

// CountKeysOn returns how many keys of a space are bound to a worker. Closing keys count too.
//
//go:noinline
func (v View) CountKeysOn(w WorkerID, space string) int {
	n, _ := tablesOf(v).bindingCounts.Get(workerCountPrefix(w) + space)
	return n
}

// CountKeysOf returns how many keys of a space are bound to the workers of a tenant.
//
//go:noinline
func (v View) CountKeysOf(t TenantID, space string) int {
	n, _ := tablesOf(v).bindingCounts.Get(tenantCountPrefix(t) + space)
	return n
}

// SpaceCount is a number of bound keys in one space.
type SpaceCount struct {
	Space string
	Keys  int
}

// SpacesOn returns the numbers of keys that are bound to a worker, ordered by space.
func (v View) SpacesOn(w WorkerID) []SpaceCount { return v.spaceCounts(workerCountPrefix(w)) }

// SpacesOf returns the numbers of bound keys of a tenant, ordered by space.
func (v View) SpacesOf(t TenantID) []SpaceCount { return v.spaceCounts(tenantCountPrefix(t)) }

func workerCountPrefix(w WorkerID) string { return "w" + string(w) + "/" }

func tenantCountPrefix(t TenantID) string { return "t" + string(t) + "/" }

func (v View) spaceCounts(prefix string) (out []SpaceCount) {
	tablesOf(v).bindingCounts.Ascend(prefix, func(key string, n int) bool {
		space, ok := strings.CutPrefix(key, prefix)
		if ok {
			out = append(out, SpaceCount{space, n})
		}
		return ok
	})
	return out
}

// HasRoomForKey reports whether a worker has fewer keys of a space than its max. [View.HasRoomFor] also considers resources.
func (v View) HasRoomForKey(w *Worker, space string) bool {
	limit := w.KeyOptions(space).Max
	return limit == 0 || v.CountKeysOn(w.ID, space) < limit
}

// NextFence returns a number that is higher than all fences so far. It is at least the wall time in microseconds, so that
// it also exceeds the fences that the restore of a backup has made the cluster forget.
//
//go:noinline
func (s *State) NextFence() int64 {
	t := tablesOf(s.View)
	t.lastFence = max(t.lastFence+1, s.Wall()/int64(time.Microsecond))
	return t.lastFence
}

// LastFence returns the latest result of [State.NextFence].
//
//go:noinline
func (v View) LastFence() int64 { return tablesOf(v).lastFence }

// SetBinding stores a binding. The caller must not change it afterwards. The worker of a stored binding never changes.
//
//go:noinline
func (s *State) SetBinding(b *Binding) {
	t := tablesOf(s.View)
	old, had := t.bindings.Set(b.ID, b)
	if !had {
		s.countBinding(b, 1)
		s.recountStickyKey(b.ID, s.KeyHasRuns(b.ID))
		s.indexBinding(b)
		return
	}
	if b.Amount != old.Amount {
		s.countAmount(old, -1)
		s.countAmount(b, 1)
	}
	b.group = old.group
	if _, hasReplaced := t.bindingsOfWorkers.Set(bindingEntryOf(b)); !hasReplaced {
		t.bindingsOfWorkers.Delete(bindingEntryOf(old))
	}
	if b.WakeAt != old.WakeAt {
		s.stopTimer(BindingTimer, old.WakeAt, string(b.ID))
		s.setTimer(BindingTimer, b.WakeAt, string(b.ID))
	}
}

// DeleteBinding deletes the binding of a key.
//
//go:noinline
func (s *State) DeleteBinding(id KeyID) {
	if old, had := tablesOf(s.View).bindings.Delete(id); had {
		s.unindexBinding(old)
		s.countBinding(old, -1)
		s.recountStickyKey(id, true)
	}
}

func (s *State) indexBinding(b *Binding) {
	space := b.ID.Space()
	if other := cmp.Or(s.OldestBinding(b.Worker, BindingIdle, space), s.OldestBinding(b.Worker, BindingBusy, space)); other != nil {
		b.group = other.group
	} else {
		b.group = &bindingGroup{b.Worker, space}
	}
	tablesOf(s.View).bindingsOfWorkers.Set(bindingEntryOf(b))
	s.setTimer(BindingTimer, b.WakeAt, string(b.ID))
}

func (s *State) unindexBinding(b *Binding) {
	tablesOf(s.View).bindingsOfWorkers.Delete(bindingEntryOf(b))
	s.stopTimer(BindingTimer, b.WakeAt, string(b.ID))
}

func (s *State) countBinding(b *Binding, by int) {
	s.countAmount(b, by)
	counts := &tablesOf(s.View).bindingCounts
	for _, key := range [...]string{workerCountPrefix(b.Worker) + b.ID.Space(), tenantCountPrefix(b.ID.Tenant()) + b.ID.Space()} {
		if n, _ := counts.Get(key); n+by == 0 {
			counts.Delete(key)
		} else {
			counts.Set(key, n+by)
		}
	}
}

// rebuildBindings builds the indexes of bindings. The runs must not be indexed yet.
func (s *State) rebuildBindings() {
	tablesOf(s.View).bindings.Scan(func(id KeyID, b *Binding) bool {
		s.indexBinding(b)
		s.countBinding(b, 1)
		s.recountStickyKey(id, false)
		return true
	})
}

// DeleteBindingsOf deletes up to limit bindings of a deleted tenant, and reports whether there were any.
func (s *State) DeleteBindingsOf(t TenantID, limit int) bool {
	var gone []KeyID
	s.eachBinding(t, "", func(b *Binding) bool {
		gone = append(gone, b.ID)
		return len(gone) < limit
	})
	return deleteUpTo(gone, limit, s.DeleteBinding)
}

// checkKeyHolder checks the worker that holds a task run with a sticky key: invariants I28 and I30.
func (v View) checkKeyHolder(t *TaskRun, say func(invariant, format string, args ...any)) {
	r, ok := v.Run(t.Run)
	if !ok || r.Sticky == nil || r.Sticky.Strategy != definition.StrategyHard {
		return
	}
	switch b, isBound := v.Binding(r.Sticky.ID); {
	case !isBound || b.Worker != t.Worker:
		say("I28", "task run %s is held by worker %s, which doesn't have its key", t.ID, t.Worker)
	case r.UsesKey() && b.FreeRun != "":
		say("I30", "task run %s is held by worker %s, while run %s frees its key", t.ID, t.Worker, b.FreeRun)
	}
}

// checkBindings checks the bindings and the runs with sticky keys, and adds their keys to the usage of tenants.
func (c *checker) checkBindings(used map[TenantID]Usage) {
	s, keys, counts := tablesOf(c.v), map[KeyID]bool{}, map[string]int{} // the maps are never iterated
	countKey := func(id KeyID) {
		if !keys[id] {
			keys[id], used[id.Tenant()] = true, used[id.Tenant()].plus(Usage{StickyKeys: 1})
		}
	}
	s.bindings.Scan(func(id KeyID, b *Binding) bool {
		countKey(id)
		counts[workerCountPrefix(b.Worker)+id.Space()]++
		counts[tenantCountPrefix(id.Tenant())+id.Space()]++
		c.checkBinding(b)
		return true
	})
	s.bindingCounts.Scan(func(key string, n int) bool {
		if counts[key] != n {
			c.addProblem("indexes: bindings of %q %d/%d (true/indexed)", key, counts[key], n)
		}
		return true
	})
	runs := 0
	s.runs().Scan(func(_ RunID, r *Run) bool {
		if k := keyRunEntryOf(r); k.run != "" {
			runs++
			countKey(k.key)
			c.checkKeyRun(r, k)
		}
		return true
	})
	if runs != s.runsOfKeys.Len() || len(keys) != s.stickyKeys || len(counts) != s.bindingCounts.Len() || s.bindings.Len() != s.bindingsOfWorkers.Len() {
		c.addProblem("indexes: runs with keys %d/%d, sticky keys %d/%d, counts of bindings %d/%d, bindings of workers %d/%d (true/indexed)",
			runs, s.runsOfKeys.Len(), len(keys), s.stickyKeys, len(counts), s.bindingCounts.Len(), s.bindings.Len(), s.bindingsOfWorkers.Len())
	}
}

func (c *checker) checkBinding(b *Binding) {
	s := tablesOf(c.v)
	if stored, _ := s.bindingsOfWorkers.Get(bindingEntryOf(b)); stored.binding != b {
		c.addProblem("indexes: key %q is not in \"bindingsOfWorkers\"", b.ID)
	}
	if b.WakeAt != 0 {
		c.timers++
		if _, ok := s.timers.Get(Timer{BindingTimer, b.WakeAt, string(b.ID)}); !ok {
			c.addProblem("indexes: key %q is not in \"timers\"", b.ID)
		}
	}
	free, hasFreeRun := c.v.Run(b.FreeRun)
	switch {
	case b.Phase == BindingIdle && (b.WakeAt == 0 || c.v.IsInUse(b)), b.Phase == BindingBusy && !c.v.IsInUse(b),
		b.Phase == BindingFinishing && c.v.OldestKeyRun(b.ID, KeyStaying) == nil && b.Traffic == nil,
		b.Traffic != nil && b.WakeAt == 0 && b.Phase < BindingFreeing,
		b.Phase >= BindingFreeing && (!hasFreeRun || free.Status.Final()):
		c.addProblem("I7: key %q is in phase %d, and waits for nothing", b.ID, b.Phase)
	}
}

func (c *checker) checkKeyRun(r *Run, k keyRunEntry) {
	if stored, _ := tablesOf(c.v).runsOfKeys.Get(k); stored != k {
		c.addProblem("indexes: run %s is not in \"runsOfKeys\"", r.ID)
	}
	if c.v.HasImpliedClaim(r) && c.v.OnlyKeyRun(k.key) == nil {
		c.addProblem("I15: run %s has no claim, although its key has other runs", r.ID)
	}
	var want, got WorkerID
	b, isBound := c.v.Binding(k.key)
	if isBound && k.stage != KeyDeferred {
		want = b.Worker
	}
	if p, ok := c.v.Pin(r.ID); ok {
		got = p.Worker
	}
	staysWithoutBinding := !isBound && k.stage == KeyStaying
	isReadyWhileClosing := isBound && b.End != 0 && k.stage == KeyReady && !c.v.AdmitsRunsInGrace(b)
	if got != want || staysWithoutBinding || isReadyWhileClosing {
		c.addBreach("I28", "run %s in stage %d is pinned to %q, but its key is bound to %q", r.ID, k.stage, got, want)
	}
	if !isBound && k.stage == KeyDeferred && c.v.OldestKeyRun(k.key, KeyReady) == nil && !c.v.MayBeParked(k.key) {
		c.addBreach("I7", "run %s is deferred, although its key is free", r.ID)
	}
	for _, id := range r.Tasks {
		if t, ok := c.v.TaskRun(id); ok && t.WaitsForKey != (t.Status == Queued && !t.Paused && k.stage == KeyDeferred) {
			c.addBreach("I7", "task run %s waits for its key: %t, but its run is in stage %d", id, t.WaitsForKey, k.stage)
		}
	}
}
