package state

import (
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// Mode is the operating mode of a worker. An operator sets it, or the worker itself when it shuts down.
type Mode uint8

// The modes of a worker.
const (
	ModeActive Mode = iota
	// ModePaused means that the worker gets no new tasks. It keeps its pins.
	ModePaused
	// ModeDraining means that the worker gets only new tasks of runs that are pinned HARD to it. SOFT pins move to
	// other workers.
	ModeDraining
)

// Modes returns all modes of workers.
func Modes() []Mode { return []Mode{ModeActive, ModePaused, ModeDraining} }

// String returns "active", "paused" or "draining".
func (m Mode) String() string {
	switch m {
	case ModePaused:
		return "paused"
	case ModeDraining:
		return "draining"
	case ModeActive:
	}
	return "active"
}

// Verb returns the name of the `limpet worker` command that sets the mode.
func (m Mode) Verb() string {
	switch m {
	case ModePaused:
		return "pause"
	case ModeDraining:
		return "drain"
	case ModeActive:
	}
	return "resume"
}

// Worker is a long-lived process that executes tasks.
type Worker struct {
	ID      WorkerID
	Tenant  TenantID
	Name    string
	Actions []string           // lower case, sorted
	Slots   []definition.Slots // capacity, sorted by type
	Used    []definition.Slots // in use; same types as Slots, in the same order
	Labels  []Label            // sorted by key
	Classes []WorkerClass      // sorted by space
	Mode    Mode
	Lease   Lease
	Steps   StepStream

	SDK             string
	SDKVersion      string
	LanguageVersion string
	OS              string

	RegisteredAt   Instant
	RegisteredWall int64
	// LastAssigned is the number of the command that last assigned a task run to the worker. The scheduler uses it to
	// choose between equally loaded workers.
	LastAssigned Seq

	// Identity is a permanent name for the worker, or empty. A process that registers later with the same Identity and
	// Generation continues as this worker.
	Identity string
	// Incarnation is a secret that the worker's current process chose when it started. It is empty if the process did
	// not send one.
	Incarnation string
	// Token is the ID of the token that the process registered with.
	Token string
	// Generation identifies the local state of the worker. It changes when that state is lost.
	Generation string
	// Member is the name of the process in gossip, or empty if it does not take part.
	Member string
	// HasCompanion is true if Member is another process than the worker's, so that it can die alone.
	HasCompanion bool
	// Disk is the ID of the directory in which the worker keeps folders, or empty. Since level 10.
	Disk string
	// DiskSpace is the latest report of the worker's process about its disk, or nil. Since level 11.
	DiskSpace *DiskSpace

	// DrainBy is the time at which a draining worker loses its lease even if it still holds task runs. It is 0 if the
	// drain has no deadline.
	DrainBy Instant
	// DrainSince is the time at which the latest drain has begun. It is 0 below level 8.
	DrainSince Instant
	// Drained is true if the drain has ended, because nothing was left or because DrainBy has passed.
	Drained bool
	// DrainKeys is what the drain does with the sticky keys of the worker.
	DrainKeys limpetv1.DrainKeys
	// UnsavedKeys counts the keys that have left the worker during its drain without a completed free run.
	UnsavedKeys int32
	// KeepsKeys is true while a drain leaves the keys of classes with KeepsUntilIdle on the worker. That ends at HandOverAt,
	// unless it is 0.
	KeepsKeys  bool
	HandOverAt Instant
	// Process counts how often a new process has continued as this worker. It stays 0 below level 7.
	Process int32
	// OwnMode is true if the worker's process set the mode itself. Such a mode ends with the process.
	OwnMode bool
	// Paused is true if an operator had paused the worker before its process set the mode. When that mode ends, the
	// worker is paused again.
	Paused bool
	// LeaseLosses is the number of leases that the worker has recently lost unexpectedly, and LastLeaseLoss is the time
	// of the last loss. Until QuietUntil, the scheduler chooses the worker only if no other worker can run a task.
	// QuietUntil is 0 if this doesn't apply.
	LeaseLosses   int32
	LastLeaseLoss Instant
	QuietUntil    Instant
	// LoadFailures has an entry for each class whose latest load in the current process has failed.
	LoadFailures []LoadFailures
	// Past contains the latest changes of the worker's lease and mode, oldest first. They explain why task runs had to
	// wait.
	Past []WorkerChange

	profile      profileKey // key of the group of equal workers that contains this worker; computed from other fields
	unsharedMark *unsharedMark
}

// StepStream describes the latest stream through which a worker has sent the steps of its durable tasks. It is zero if
// the process has opened none yet, or if it repeats its steps after a break. fsm/durable_stream.go has the rules.
type StepStream struct {
	Node    NodeID
	Session SessionID
	Closed  bool
	// ClosedAt is when the stream ended. At EvictAt, the durable tasks leave the worker. EvictAt is 0 if the stream is
	// open, or if that has happened.
	ClosedAt, EvictAt Instant
}

// IsOpenAt reports whether the stream is open at a node.
func (s *StepStream) IsOpenAt(node NodeID) bool {
	return s.Session != "" && !s.Closed && s.Node == node
}

// Fields implements codec.Object.
func (w *Worker) Fields(c *codec.Codec) {
	codec.Str(c, 1, &w.ID)
	codec.Str(c, 2, &w.Tenant)
	codec.Str(c, 3, &w.Name)
	codec.Strs(c, 4, &w.Actions)
	codec.Subs(c, 5, &w.Slots)
	codec.Subs(c, 6, &w.Used)
	codec.Subs(c, 7, &w.Labels)
	codec.Num(c, 8, &w.Mode)
	codec.Sub(c, 9, &w.Lease)
	codec.Str(c, 10, &w.SDK)
	codec.Str(c, 11, &w.SDKVersion)
	codec.Str(c, 12, &w.LanguageVersion)
	codec.Str(c, 13, &w.OS)
	codec.Num(c, 14, &w.RegisteredAt)
	codec.Num(c, 15, &w.RegisteredWall)
	codec.Num(c, 16, &w.LastAssigned)
	codec.Str(c, 17, &w.Identity)
	codec.Str(c, 18, &w.Incarnation)
	codec.Str(c, 19, &w.Generation)
	codec.Str(c, 20, &w.Member)
	codec.Num(c, 21, &w.DrainBy)
	codec.Flag(c, 22, &w.Drained)
	codec.Num(c, 23, &w.LeaseLosses)
	codec.Num(c, 24, &w.LastLeaseLoss)
	codec.Num(c, 25, &w.QuietUntil)
	codec.Flag(c, 26, &w.OwnMode)
	codec.Flag(c, 27, &w.Paused)
	codec.Str(c, 28, &w.Token)
	codec.Subs(c, 29, &w.Past)
	codec.Str(c, 30, &w.Steps.Node)
	codec.Str(c, 31, &w.Steps.Session)
	codec.Flag(c, 32, &w.Steps.Closed)
	codec.Num(c, 33, &w.Steps.ClosedAt)
	codec.Num(c, 34, &w.Steps.EvictAt)
	codec.Num(c, 35, &w.DrainKeys)
	codec.Num(c, 36, &w.Process)
	codec.Num(c, 37, &w.UnsavedKeys)
	codec.Num(c, 38, &w.DrainSince)
	codec.Subs(c, 39, &w.Classes)
	codec.Flag(c, 40, &w.KeepsKeys)
	codec.Num(c, 41, &w.HandOverAt)
	codec.Flag(c, 42, &w.HasCompanion)
	codec.Str(c, 43, &w.Disk)
	codec.Opt(c, 44, &w.DiskSpace)
	codec.Subs(c, 45, &w.LoadFailures)
}

// EndOwnMode ends a mode that the worker's process has set itself, or a drain that is over. If an operator had paused
// the worker before its process set the mode, the worker is paused again.
func (w *Worker) EndOwnMode() {
	w.Mode, w.DrainBy, w.Drained, w.OwnMode, w.DrainKeys = ModeActive, 0, false, false, 0
	w.KeepsKeys, w.HandOverAt = false, 0
	if w.Paused {
		w.Mode, w.Paused = ModePaused, false
	}
}

// HasAction reports whether the worker has registered the action.
func (w *Worker) HasAction(action string) bool {
	lo, hi := 0, len(w.Actions)
	for lo < hi {
		mid := (lo + hi) / 2
		if w.Actions[mid] < action {
			lo = mid + 1
		} else {
			hi = mid
		}
	}
	return lo < len(w.Actions) && w.Actions[lo] == action
}

// Fits reports whether the worker has enough free slots for a request.
func (w *Worker) Fits(request []definition.Slots) bool {
	for i := range request {
		j := w.SlotIndex(request[i].Type)
		if j < 0 || w.Slots[j].Units-w.Used[j].Units < request[i].Units {
			return false
		}
	}
	return true
}

// CouldFit reports whether the worker would have enough slots for a request if it were idle.
func (w *Worker) CouldFit(request []definition.Slots) bool {
	for i := range request {
		j := w.SlotIndex(request[i].Type)
		if j < 0 || w.Slots[j].Units < request[i].Units {
			return false
		}
	}
	return true
}

// Unavailable reports whether task runs of SOFT runs should use other workers at once instead of waiting for this one.
// This is the case if the lease is lost, or if the worker is paused or draining. A worker with a suspect lease is still
// available, because it will most likely return (docs/reference/rules.md, leases).
func (w *Worker) Unavailable() bool {
	return w.Lease.State == LeaseLost || w.Mode != ModeActive
}

// acceptsUnpinned reports whether the worker can now get task runs of runs that are not pinned.
func (w *Worker) acceptsUnpinned() bool { return w.IsServing() && w.HasFree() }

// IsServing reports whether the worker has a live lease, and is neither paused nor draining.
func (w *Worker) IsServing() bool { return w.Lease.State == LeaseLive && w.Mode == ModeActive }

// IsLostOrDraining reports whether the worker has left or is about to leave. A suspect or paused worker is expected back.
func (w *Worker) IsLostOrDraining() bool { return w.Lease.State == LeaseLost || w.Mode == ModeDraining }

// HasFree reports whether any slot of the worker is free.
func (w *Worker) HasFree() bool {
	for j := range w.Slots {
		if w.Used[j].Units < w.Slots[j].Units {
			return true
		}
	}
	return false
}

// SlotIndex returns the position of the slots that serve requests of a type, or -1. A worker without shared methods can get
// shared calls in a deploy, and after a rollback.
func (w *Worker) SlotIndex(t string) int {
	for j := range w.Slots {
		if w.Slots[j].Type == t {
			return j
		}
	}
	if t == limpetv1.SharedSlotType {
		return w.SlotIndex(definition.DefaultSlotType)
	}
	return -1
}

// WithSlots returns a copy of the worker that counts the requested slots as used if sign is 1, or as free again if sign
// is -1.
func (w *Worker) WithSlots(request []definition.Slots, sign int32) *Worker {
	n := *w
	n.Used = slices.Clone(w.Used)
	n.CountSlots(request, sign)
	return &n
}

// CountSlots counts the requested slots as used if sign is 1, or as free again if sign is -1. The caller must own w.
func (w *Worker) CountSlots(request []definition.Slots, sign int32) {
	for i := range request {
		if j := w.SlotIndex(request[i].Type); j >= 0 {
			w.Used[j].Units = max(0, w.Used[j].Units+sign*request[i].Units)
		}
	}
}

// Cost returns the approximate size of the worker in memory, in bytes.
func (w *Worker) Cost() int {
	n := recordOverhead + len(w.Name) + len(w.Identity) + len(w.Incarnation) + len(w.Generation) + len(w.Member) +
		len(w.SDK) + len(w.SDKVersion) + len(w.LanguageVersion) + len(w.OS) + len(w.Disk)
	for _, a := range w.Actions {
		n += len(a)
	}
	for i := range w.Slots {
		n += len(w.Slots[i].Type)
	}
	for i := range w.Labels {
		n += len(w.Labels[i].Key) + len(w.Labels[i].Text)
	}
	for i := range w.Classes {
		n += w.Classes[i].cost()
	}
	return n
}

// tenantCost returns the size that the worker adds to the usage of its tenant, in bytes. Lost workers add nothing.
// Otherwise, a tenant that restarts all its workers would seem to use twice the memory for a while.
func (w *Worker) tenantCost() int {
	if w.Lease.State == LeaseLost {
		return 0
	}
	return w.Cost()
}

// HoldsAny reports whether the worker holds any task run.
func (v View) HoldsAny(id WorkerID) bool {
	held := false
	v.eachAssignment(id, func(*TaskRun) bool { held = true; return false })
	return held
}

// nextTimer returns the time of the worker's next timer, or 0.
func (w *Worker) nextTimer() Instant {
	at := w.QuietUntil
	if w.Mode == ModeDraining && !w.Drained && w.DrainBy != 0 && (at == 0 || w.DrainBy < at) {
		at = w.DrainBy
	}
	if w.Steps.EvictAt != 0 && (at == 0 || w.Steps.EvictAt < at) {
		at = w.Steps.EvictAt
	}
	if w.HandOverAt != 0 && (at == 0 || w.HandOverAt < at) {
		at = w.HandOverAt
	}
	for i := range w.LoadFailures {
		if until := w.LoadFailures[i].AvoidedUntil; until != 0 && (at == 0 || until < at) {
			at = until
		}
	}
	return at
}

// WithLabels returns a copy of the worker to which it has added the labels more. They replace labels with the same
// keys.
func (w *Worker) WithLabels(more []Label) *Worker {
	n := *w
	n.Labels, n.profile = slices.Clone(w.Labels), ""
	for _, l := range more {
		if i := slices.IndexFunc(n.Labels, func(o Label) bool { return o.Key == l.Key }); i >= 0 {
			n.Labels[i] = l
		} else {
			n.Labels = append(n.Labels, l)
		}
	}
	slices.SortFunc(n.Labels, func(a, b Label) int { return strings.Compare(a.Key, b.Key) })
	return &n
}

// AcceptsHardPins reports whether the worker accepts tasks of runs that are pinned HARD to it, once it has free slots.
func (w *Worker) AcceptsHardPins() bool {
	return w.Lease.State == LeaseLive && w.Mode != ModePaused && !w.Drained
}

// SetWorker stores a worker. The caller must not change it afterwards.
func (s *State) SetWorker(w *Worker) {
	old, had := tablesOf(s.View).workers.Get(w.ID)
	if had {
		s.unindexWorker(old)
		tablesOf(s.View).workerBytes -= old.Cost()
		if more := w.tenantCost() - old.tenantCost(); more != 0 {
			s.addUsage(w.Tenant, Usage{WorkerBytes: more})
		}
	}
	tablesOf(s.View).workerBytes += w.Cost()
	if w.profile == "" || !had {
		w.profile = profileOf(w)
	}
	if s.Has(feature.WorkerHistory) {
		w.recordChange(old, tablesOf(s.View).stamp.Wall)
	}
	tablesOf(s.View).workers.Set(w.ID, w)
	if had && old.AcceptsHardPins() != w.AcceptsHardPins() && tablesOf(s.View).claims.Len() > 0 {
		s.addPendingChange(MarkWorker + string(w.ID))
	}
	if had && tablesOf(s.View).batches != nil && (old.Mode != w.Mode || old.Lease.State != w.Lease.State) {
		s.addPendingChange(MarkBatchWorker + string(w.ID))
	}
	if !had {
		s.addWorkerToTenant(w)
	} else if old.Name != w.Name { // a new process with the same identity
		tablesOf(s.View).workersByName.Delete(old.nameKey())
		tablesOf(s.View).workersByName.Set(w.nameKey())
	}
	if !had || old.profile != w.profile || old.IsServing() != w.IsServing() {
		s.joinProfile(w) // must come before leaveProfile, which would delete the profile of a single worker
		if had {
			s.leaveProfile(old)
		}
	}
	s.indexWorker(w)
	s.setWorkerOfIdentity(w)
}

// UpdateUsedSlots counts the requested slots as used on a worker if sign is 1, or as free again if sign is -1. It
// returns the updated worker. at is the number of the command if a task run is being assigned, and otherwise 0. Every
// task run changes its worker twice. To save memory, UpdateUsedSlots changes the stored object in place, unless a copy
// of the state shares it.
func (s *State) UpdateUsedSlots(w *Worker, request []definition.Slots, sign int32, at Seq) *Worker {
	before := w.freeKey()
	if tablesOf(s.View).unsharedMark == nil {
		tablesOf(s.View).unsharedMark = new(unsharedMark)
	}
	if w.unsharedMark != tablesOf(s.View).unsharedMark {
		n := *w
		n.Used, n.unsharedMark = slices.Clone(w.Used), tablesOf(s.View).unsharedMark
		w = &n
		tablesOf(s.View).workers.Set(w.ID, w)
	}
	w.CountSlots(request, sign)
	if at != 0 {
		w.LastAssigned = at
	}
	// Adding comes first, because an index that becomes empty frees its memory.
	after, isFree := w.freeKey(), w.acceptsUnpinned()
	if isFree {
		tablesOf(s.View).freeWorkers.Set(after)
	}
	if !isFree || after != before {
		tablesOf(s.View).freeWorkers.Delete(before)
	}
	s.updateSchedulerAttention(w)
	return w
}

// unsharedMark marks the objects that a state has created since it was last copied. No copy shares them, so the state
// may change them in place.
type unsharedMark struct{ _ byte }

// DeleteWorker deletes a worker.
func (s *State) DeleteWorker(w *Worker) {
	s.unindexWorker(w)
	s.leaveProfile(w)
	tablesOf(s.View).workers.Delete(w.ID)
	s.removeWorkerFromTenant(w)
	tablesOf(s.View).workerBytes -= w.Cost()
	tablesOf(s.View).workersToVisit.Delete(w.ID)
	if id, _ := tablesOf(s.View).workersByIdentity.Get(identityKey(w.Tenant, w.Identity)); id == w.ID {
		tablesOf(s.View).workersByIdentity.Delete(identityKey(w.Tenant, w.Identity))
	}
}

func (w *Worker) freeKey() freeWorkerKey {
	return freeWorkerKey{w.profile, w.Load(), w.LastAssigned, w.ID}
}

func (s *State) indexWorker(w *Worker) {
	if w.acceptsUnpinned() {
		tablesOf(s.View).freeWorkers.Set(w.freeKey())
	}
	if w.Lease.State == LeaseLost && !s.HasPins(w.ID, definition.StrategySoft) {
		tablesOf(s.View).lostWorkers.Set(timedObjectKey{w.deleteAt(), string(w.ID)})
	}
	for _, k := range w.freeWorkflowKeys() {
		tablesOf(s.View).workersByFreeWorkflow.Set(k)
	}
	for _, k := range w.classVersionKeys() {
		tablesOf(s.View).classVersions.Set(k)
	}
	for _, k := range w.classKeepKeys() {
		tablesOf(s.View).classKeeps.Set(k)
	}
	if w.Disk != "" {
		tablesOf(s.View).workersByDisk.Set(w.diskKey())
	}
	s.setTimer(WorkerTimer, w.nextTimer(), string(w.ID))
	s.updateSchedulerAttention(w)
}

func (s *State) unindexWorker(w *Worker) {
	tablesOf(s.View).freeWorkers.Delete(w.freeKey())
	if w.Lease.State == LeaseLost {
		tablesOf(s.View).lostWorkers.Delete(timedObjectKey{w.deleteAt(), string(w.ID)})
	}
	for _, k := range w.freeWorkflowKeys() {
		tablesOf(s.View).workersByFreeWorkflow.Delete(k)
	}
	for _, k := range w.classVersionKeys() {
		tablesOf(s.View).classVersions.Delete(k)
	}
	for _, k := range w.classKeepKeys() {
		tablesOf(s.View).classKeeps.Delete(k)
	}
	if w.Disk != "" {
		tablesOf(s.View).workersByDisk.Delete(w.diskKey())
	}
	s.stopTimer(WorkerTimer, w.nextTimer(), string(w.ID))
}

// updateSchedulerAttention decides whether [View.NextWorkerToVisit] returns the worker, after a change of the worker or
// of its queues. The scheduler looks only at the task runs that are pinned to the returned workers.
func (s *State) updateSchedulerAttention(w *Worker) {
	if s.needsSchedulerAttention(w) {
		tablesOf(s.View).workersToVisit.Set(w.ID, struct{}{})
	} else {
		tablesOf(s.View).workersToVisit.Delete(w.ID)
	}
}

func (v View) needsSchedulerAttention(w *Worker) bool {
	if w.Mode == ModeDraining && w.Lease.State == LeaseLive && !w.Drained {
		return true // its tasks may start children that only this worker can run
	}
	if tablesOf(v).parkedCounts.Len()+tablesOf(v).slotBorrowers.Len() == 0 {
		return false
	}
	n, _ := tablesOf(v).parkedCounts.Get(w.ID)
	look := false
	lends := false
	k, ok := tablesOf(v).lenders.First(heldTaskKey{worker: w.ID})
	if hasLender := ok && k.worker == w.ID; hasLender || v.HasKeyBorrowers(w.ID) {
		lends = w.Lease.State == LeaseLive && w.Mode != ModePaused
	}
	switch soft := n.byQueue[parkSoft] + n.byQueue[parkOverflow]; {
	case n.total() == 0:
	case w.Unavailable():
		look = soft > 0
	case w.Lease.State == LeaseLive:
		look = w.mayFitParked(n) || n.byQueue[parkOverflow] > 0
	}
	return look || lends
}

// mayFitParked reports whether the free slots of the worker may be enough for one of the task runs that wait for it.
// A worker whose default slots are all in use often has free slots for durable tasks. These must not make the scheduler
// try the waiting task runs in each log entry.
func (w *Worker) mayFitParked(n parkedTaskCounts) bool {
	if n.needingDefaultSlot < n.total() {
		return w.HasFree()
	}
	return w.Fits([]definition.Slots{{Type: definition.DefaultSlotType, Units: 1}})
}
