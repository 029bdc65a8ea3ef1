package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file closes bindings, and starts the free runs that save their state. key_binding.go has the overview.

// releaseStickyKey closes the binding of a key for an operator.
func (m *Machine) releaseStickyKey(c *limpetv1.ReleaseStickyKey) (Result, *Refusal) {
	if why := definition.CheckKeySpace(c.GetSpace()); why != nil {
		return Result{}, refuseWithReason(CodeInvalid, "space", c.GetSpace(), *why)
	}
	id := state.NewKeyID(state.TenantID(c.GetTenantId()), c.GetSpace(), c.GetKey())
	b, isBound := m.st.Binding(id)
	if !isBound {
		return Result{}, refuse(CodeNotFound, "key", id.Name(), cause.StickyKeyUnbound)
	}
	res := Result{IDs: []string{string(b.Worker)}, Ignored: !m.closeBinding(b, state.KeyReleased)}
	if !res.Ignored {
		m.addAuditRecord(&state.Audit{
			Tenant: id.Tenant(), Actor: c.GetActor(), Action: "key release", Target: id.Name(), From: string(b.Worker), Reason: c.GetReason(),
		})
	}
	return res, nil
}

// NewEviction returns the command that frees a key, so that the queued task run t can start.
func NewEviction(t *state.TaskRun, key state.KeyID) Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_EvictStickyKey{EvictStickyKey: &limpetv1.EvictStickyKey{
		TaskRunId: string(t.ID), Key: key.Key(),
	}}}
}

// evictStickyKey closes an idle key because the key of a queued task run needs its room, or a busy key if [MayDisplace] is true.
// It closes the key of the task run itself if [MustMoveKey] is true. The scheduler chooses the key. For a key with an amount, see reserveRoom.
func (m *Machine) evictStickyKey(c *limpetv1.EvictStickyKey) (Result, *Refusal) {
	s := m.st
	t, ok := s.TaskRun(state.TaskRunID(c.GetTaskRunId()))
	if !ok || !t.WantsWorker() || !s.MustRun(t.Run).UsesKey() {
		return Result{}, refuse(CodeStale, "task_run_id", c.GetTaskRunId(), cause.TaskRunNotQueued)
	}
	if c.GetWorkerId() != "" && s.Has(feature.Resources) {
		return m.reserveRoom(t, c)
	}
	own := s.MustRun(t.Run).Sticky.ID
	b, isBound := s.Binding(state.NewKeyID(t.Tenant, own.Space(), c.GetKey()))
	_, hasWorker := s.Binding(own)
	switch {
	case !isBound:
		return Result{}, refuse(CodeStale, "key", c.GetKey(), cause.StickyKeyUnbound)
	case b.ID == own && MustMoveKey(s.View, t):
		m.closeBinding(b, state.KeyMoved)
	case !hasWorker && b.Phase == state.BindingIdle && !neverEvicts(s.View, b):
		m.closeBinding(b, state.KeyEvicted)
	case !hasWorker && MayDisplace(s.View, t, b):
		m.displace(b)
	default:
		return Result{}, refuse(CodeStale, "key", c.GetKey(), cause.StickyKeyInUse)
	}
	return Result{IDs: []string{string(b.Worker)}}, nil
}

// neverEvicts reports whether the worker of a binding keeps it, even if another key needs the room.
func neverEvicts(s state.View, b *state.Binding) bool {
	w, known := s.Worker(b.Worker)
	return known && w.Class(b.ID.Space()).NeverEvicts
}

// MustMoveKey reports whether a task run belongs to the next HARD run of a key whose worker can't run it, and no started
// run keeps the key there. Other shared calls don't count.
func MustMoveKey(v state.View, t *state.TaskRun) bool {
	r := v.MustRun(t.Run)
	if r.Sticky == nil || r.Sticky.Stage != state.KeyReady || r.Sticky.Strategy != definition.StrategyHard {
		return false
	}
	b, isBound := v.Binding(r.Sticky.ID)
	if !isBound || v.AdmitsRunsInGrace(b) { // such a key is already leaving
		return false
	}
	// The worker is checked first, because the searches for a run can read a thousand shared calls.
	if w, known := v.Worker(b.Worker); !known || CanRunAll(v, w, t) || v.OldestOrdinaryRun(b.ID, state.KeyStaying) != nil {
		return false
	}
	for next := range v.KeyRuns(b.ID, state.KeyReady) {
		first := v.MustTaskRun(next.Tasks[0])
		letsOthersPass := !first.WantsWorker() && mustYieldTurn(v, first)
		if !v.IsSharedCall(next) && !letsOthersPass {
			return next.Seq >= r.Seq
		}
	}
	return true
}

// closeBinding starts to close a binding. It returns false if nothing has changed, because the binding was already
// closing for a reason that no new run can undo.
func (m *Machine) closeBinding(b *state.Binding, why state.KeyEnd) bool {
	if b.End != 0 && b.End != state.KeyIdle && b.End != state.KeyEvicted {
		return false
	}
	closing := *b
	closing.End = why
	m.st.SetBinding(&closing)
	m.noteKey(b.ID)
	return true
}

// continueClosing sets the phase of a closing binding, which the caller owns. It returns false if it has deleted the
// binding.
func (m *Machine) continueClosing(b *state.Binding, options definition.KeyOptions) bool {
	s := m.st
	m.noteWorkerOfKeys(b.Worker)
	m.endSharedCalls(b)
	b.WakeAt = b.SharedUntil
	switch {
	case b.FreeRun != "":
		m.shortenSavePause(b)
		if b.SlowCloseAt > s.Now() {
			b.WakeAt = b.SlowCloseAt
		}
		free := s.MustRun(b.FreeRun)
		if free.Status.Final() {
			// Even after a failure, a part of the state may be gone, so the key can't stay warm.
			m.deleteBinding(b, free.Status != state.Completed)
			return false
		}
	case s.OldestKeyRun(b.ID, state.KeyStaying) != nil || b.Traffic != nil:
		b.Phase = state.BindingFinishing
	case options.Free == "" || b.ID == m.keyWithoutInstance:
		m.deleteBinding(b, false)
		return false
	case s.KeyHasRuns(b.ID):
		b.Phase = state.BindingDueWithRuns
	default:
		b.Phase = state.BindingDue
	}
	return true
}

// IsLastCall reports whether the worker may drop the instance of a stored key when it commits t, a task run of r. The key then leaves
// without a free run. That would be wrong if a shared call could load another instance before the commit is applied, or if the
// instance holds more than memory.
func IsLastCall(v state.View, r *state.Run, t *state.TaskRun) bool {
	if !t.Commits || !r.Sticky.Release || !v.Has(feature.LastCalls) {
		return false
	}
	w, isKnown := v.Worker(t.Worker)
	if !isKnown || v.IsSharedCall(r) {
		return false
	}
	c := w.Class(r.Sticky.ID.Space())
	return len(c.SharedMethods) == 0 && c.Folder == nil && c.Ports == nil && c.Resource == nil
}

// freeDueKeys frees the keys that wait for nothing but their turn on a worker.
func (m *Machine) freeDueKeys(id state.WorkerID) {
	w, _ := m.st.Worker(id)
	host := keyHostOf(w)
	for freed := 0; ; freed++ {
		stored := m.nextDueKey(id, w, host)
		if stored == nil {
			return
		}
		if freed == maxKeysPerStep {
			m.settleInNextEntry(stored)
			return
		}
		b := *stored
		if host.isGone {
			m.deleteLostBinding(&b)
			continue
		}
		if b.End == 0 {
			b.End = state.KeyDrained
		}
		m.startFreeRun(&b, w)
	}
}

// nextDueKey returns the binding that a worker must free next, or nil. Idle keys of a draining worker stay open until it
// is their turn, so that they stay warm if the drain is called off.
func (m *Machine) nextDueKey(id state.WorkerID, w *state.Worker, host keyHost) *state.Binding {
	s := m.st
	if host.isGone {
		return s.OldestBinding(id, state.BindingIdle, "")
	}
	if host.isLost {
		return nil
	}
	nextIn := func(space string) *state.Binding {
		b := cmp.Or(s.OldestBinding(id, state.BindingDueWithRuns, space), s.OldestBinding(id, state.BindingDue, space))
		if b == nil && host.handsOver {
			b = oldestKeyToHandOver(s.View, w, space)
		}
		return b
	}
	if b := nextIn(""); b == nil || s.CountInPhase(id, state.BindingFreeing, "") < maxFreeRuns(w) {
		return b
	}
	if !s.Has(feature.ChildrenInDrain) {
		return nil
	}
	// The other free runs may wait for calls that need room in another space.
	for _, space := range s.SpacesOn(id) {
		if b := nextIn(space.Space); b != nil && s.OldestBinding(id, state.BindingFreeing, space.Space) == nil {
			return b
		}
	}
	return nil
}

// oldestKeyToHandOver returns an idle binding that a draining worker doesn't keep, or nil. An empty space stands for all.
func oldestKeyToHandOver(s state.View, w *state.Worker, space string) *state.Binding {
	if !w.KeepsKeys {
		return s.OldestBinding(w.ID, state.BindingIdle, space)
	}
	for _, c := range s.SpacesOn(w.ID) {
		if b := s.OldestBinding(w.ID, state.BindingIdle, c.Space); b != nil && (space == "" || space == c.Space) && !KeepsKeysUntilIdle(w, c.Space) {
			return b
		}
	}
	return nil
}

// maxFreeRuns returns how many unfinished free runs a worker may have, apart from the free runs of stuck keys.
func maxFreeRuns(w *state.Worker) int {
	if i := slices.IndexFunc(w.Slots, func(x definition.Slots) bool { return x.Type == definition.DefaultSlotType }); i >= 0 {
		return max(1, int(w.Slots[i].Units))
	}
	return 1
}

// startFreeRun starts the free run of a closing binding, which the caller owns. If the worker has no free workflow that
// it can run, it deletes the binding.
func (m *Machine) startFreeRun(b *state.Binding, w *state.Worker) {
	s := m.st
	name := w.KeyOptions(b.ID.Space()).Free
	v, refusal := freeVersion(s.View, w, name)
	if _, lives := s.LiveTenant(w.Tenant); name == "" || refusal != nil || !lives {
		m.deleteBinding(b, name != "" && lives)
		return
	}
	// A key that stays warm can close again with the same fence, so the ID also depends on the time.
	id := ids.DeriveAt(s.Wall(), "free/"+string(b.ID)+"/"+itoa(b.Fence)+"/"+itoa(s.NextRunSeq()))
	b.Phase, b.FreeRun, b.WakeAt = state.BindingFreeing, state.RunID(id), 0
	s.SetBinding(b)
	m.startRun(w.Tenant, &runPlan{
		version: v, desiredWorker: w, isCleanup: true,
		stickyKey: &state.RunKey{ID: b.ID, Strategy: definition.StrategyHard, Stage: state.KeyFreeing},
		spec:      &limpetv1.RunSpec{RunId: id, Input: freeRunInput(b), Priority: cleanupPriority, OnLost: limpetv1.OnLost_ON_LOST_FAIL},
	})
}

// CheckFreeWorkflow returns a refusal if a worker can't free its sticky keys with the workflow called name.
func CheckFreeWorkflow(v state.View, w *state.Worker, name string) *Refusal {
	_, refusal := freeVersion(v, w, name)
	return refusal
}

// freeVersion returns the newest version of a free workflow that a worker can run.
func freeVersion(s state.View, w *state.Worker, name string) (*state.Version, *Refusal) {
	flow, ok := s.Workflow(w.Tenant, name)
	if !ok {
		return nil, refuse(CodeNotFound, "free", name, cause.TriggerUnknown)
	}
	v := versionForWorker(s, flow, w, &state.Run{})
	refusal := checkFreeVersion(s, w, v, name)
	if refusal == nil {
		return v, nil
	}
	if s.Has(feature.GuardedFreeRuns) { // another program may have registered an unfit version since this worker has started
		for _, earlier := range newestVersionsFirst(s, flow) {
			if checkFreeVersion(s, w, earlier, name) == nil {
				return earlier, nil
			}
		}
	}
	return nil, refusal
}

// checkFreeVersion returns a refusal if a worker can't free keys with a version of the workflow called name.
func checkFreeVersion(s state.View, w *state.Worker, v *state.Version, name string) *Refusal {
	if gaps := runObjections(s, w, v, &state.Run{}, 1); len(gaps) > 0 {
		return refuseWithReason(CodeInvalid, "free", name, cause.Because(cause.FreeWorkflowNotRun).From(gaps[0].reason()))
	}
	// A key in the code is also a limit, at which the free run would wait. A key from an operator just doesn't apply to it.
	if v.KeyExpression != "" || batchTaskOf(v) != "" || len(s.Unserved(v)) > 0 {
		return refuse(CodeInvalid, "free", name, cause.FreeWorkflowUnfit)
	}
	return nil
}

// checkNotFreeWorkflow refuses a new run if a worker would take it for a free run, and drop the state of a key that stays.
// Outside classes, a free workflow can also be written for other runs: if it declares triggers, or if these runs have a key.
func checkNotFreeWorkflow(s state.View, flow *state.Workflow, field string, mayHaveKey bool) *Refusal {
	w := s.FindWorkerFreeingWith(flow, func(w *state.Worker) bool {
		v := s.MustVersion(flow.Latest)
		mayServeOtherRuns := mayHaveKey || len(v.EventTriggers)+len(v.Crons) > 0
		return !mayServeOtherRuns || w.FreesClassWith(flow)
	})
	if w == nil || !s.Has(feature.GuardedFreeRuns) {
		return nil
	}
	return refuse(CodeInvalid, field, flow.Name, cause.FreeWorkflowStarted)
}

// checkFreeWorkflowUnused refuses the deletion of a workflow if a worker frees its keys with it, and has keys or can get some.
func checkFreeWorkflowUnused(s state.View, flow *state.Workflow) *Refusal {
	w := s.FindWorkerFreeingWith(flow, func(w *state.Worker) bool {
		host := keyHostOf(w)
		mayReturnWithKeys := !host.isGone && s.HasBindings(w.ID)
		return !host.isLost || mayReturnWithKeys
	})
	if w == nil || !s.Has(feature.GuardedFreeRuns) {
		return nil
	}
	return refuse(CodeConflict, "workflow", flow.Name, cause.FreeWorkflowNeeded, truncate(w.Name, maxQuotedValue))
}

// freeRunInput returns the input of a free run as JSON. The fence is a string, as in the metadata of tasks.
func freeRunInput(b *state.Binding) []byte {
	return []byte(`{"space":` + jsonString(b.ID.Space()) + `,"key":` + jsonString(b.ID.Key()) +
		`,"fence":"` + itoa(b.Fence) + `","reason":"` + b.ReportedEnd().String() + `"}`)
}

// jsonString returns valid UTF-8 as a JSON string. Package json isn't used, because all builds must create the same
// bytes.
func jsonString(text string) string {
	var out strings.Builder
	out.WriteByte('"')
	for _, r := range text {
		if r < ' ' || r == '"' || r == '\\' {
			fmt.Fprintf(&out, `\u%04x`, r)
		} else {
			out.WriteRune(r)
		}
	}
	out.WriteByte('"')
	return out.String()
}

// canWithdrawFreeRun reports whether the state of a key is untouched, because its worker can't have received a free run.
func canWithdrawFreeRun(s state.View, b *state.Binding) bool {
	return b.FreeRun == "" || !wasAssigned(s, s.MustRun(b.FreeRun))
}

// wasAssigned reports whether any task run of a run has had a worker.
func wasAssigned(s state.View, r *state.Run) bool {
	return slices.ContainsFunc(r.Tasks, func(id state.TaskRunID) bool { return s.MustTaskRun(id).Worker != "" })
}

// cancelFreeRun cancels the free run of a binding, unless it has ended.
func (m *Machine) cancelFreeRun(b *state.Binding, why cause.Reason) {
	var tasks []*state.TaskRun
	for _, id := range m.st.MustRun(b.FreeRun).Tasks {
		tasks = append(tasks, m.st.MustTaskRun(id))
	}
	m.cancelTaskRuns(tasks, false, m.newStoredEndReason(cause.CancelRequested, why))
}

// waitsForKeys reports whether the drain of a worker must wait for its sticky keys. A restart that keeps the keys waits
// only for keys that are closing or about to close, because they would leave a lost worker without a free run, and for open requests.
func waitsForKeys(v state.View, w *state.Worker) bool {
	if !keyHostOf(w).restarts {
		return v.HasBindings(w.ID)
	}
	return countLeavingKeys(v, w.ID) > 0
}

// countLeavingKeys returns how many keys of a worker are closing, will close at the end of a started run that releases them, or
// have open requests.
func countLeavingKeys(v state.View, id state.WorkerID) int {
	leaving := map[state.KeyID]bool{}
	for p := range v.PinsOf(id) {
		if r := v.MustRun(p.Run); v.Has(feature.SoftRunsInRestarts) && r.UsesKey() && r.Sticky.Release && r.Sticky.Stage == state.KeyStaying {
			if b, isBound := v.Binding(r.Sticky.ID); isBound && b.End == 0 {
				leaving[b.ID] = true
			}
		}
	}
	for _, b := range openKeysWithTraffic(v, v.MustWorker(id)) {
		leaving[b.ID] = true
	}
	return countClosingKeys(v, id) + len(leaving)
}

// countClosingKeys returns how many keys of a worker are closing.
func countClosingKeys(v state.View, id state.WorkerID) (n int) {
	for phase := state.BindingFinishing; phase <= state.BindingStuck; phase++ {
		n += v.CountInPhase(id, phase, "")
	}
	return n
}
