package admin

import (
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/runindex"
	"github.com/limpet-dev/limpet/transport/request"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

func nanosToMillis(wall int64) int64 { return wall / int64(time.Millisecond) }

func (s *Service) workerInfo(v state.View, w *state.Worker, labels *labelChecker) *limpetv1.WorkerInfo {
	out := &limpetv1.WorkerInfo{
		Id: string(w.ID), Name: w.Name, Lease: w.Lease.State.String(), Mode: w.StatusMode().String(), Epoch: w.Lease.Epoch,
		Node: string(w.Lease.Node), Session: string(w.Lease.Session), LeaseSeconds: v.Now().Sub(w.Lease.Since).Seconds(),
		Reason: say.Lease(w.StatusReason()), Actions: w.Actions, Sdk: w.SDK, Identity: w.Identity, Generation: w.Generation, Member: w.Member, Drained: w.Drained,
		Status: string(w.Status()), Companion: w.HasCompanion, Disk: w.Disk,
	}
	if w.HasCompanion && w.Lease.State != state.LeaseLost && s.cfg.IsInGossip != nil {
		out.IsCompanionUnseen = !s.cfg.IsInGossip(w.Member)
	}
	if w.QuietUntil > v.Now() {
		out.QuietSeconds = w.QuietUntil.Sub(v.Now()).Seconds()
	}
	if w.SDKVersion != "" {
		out.Sdk += " " + w.SDKVersion
	}
	for i := range w.Slots {
		out.Slots = append(out.Slots, &limpetv1.SlotInfo{Type: w.Slots[i].Type, Used: w.Used[i].Units, Total: w.Slots[i].Units})
	}
	for i := range w.Labels {
		if k := w.Labels[i].Key; k != limpetv1.LabelIdentity && k != limpetv1.LabelGeneration {
			out.Labels = append(out.Labels, k+"="+w.Labels[i].Value())
		}
	}
	out.Running, out.Pins = int64(v.CountHeld(w.ID)), int64(v.CountPinned(w.ID))
	out.Keys, out.KeySpaces = int64(countKeysOn(v, w.ID)), keySpacesOn(v, w, "", maxKeySpacesOfWorker)
	out.Warnings = append(loadWarnings(w), labels.warnings(v, w)...)
	return out
}

func runInfo(v state.View, r *state.Run) *limpetv1.RunInfo {
	out := &limpetv1.RunInfo{
		Id: string(r.ID), Status: r.Status.String(), Tasks: int32(len(r.Tasks)), Open: r.Open,
		CreatedMs: nanosToMillis(r.CreatedWall), StartedMs: nanosToMillis(r.StartedWall), FinishedMs: nanosToMillis(r.FinishedWall),
		ParentTaskRun: string(r.ParentTaskRun), Restarts: r.Restarts, ReplayedMs: nanosToMillis(r.ReplayedWall),
		Workflow: runfilter.WorkflowName(v, r.Workflow, r.Version), Completed: int32(len(r.Tasks)),
	}
	if r.Status != state.Completed {
		tasks := v.TasksOf(r)
		if row := runindex.RowOf(r, tasks); r.Status == state.Failed {
			out.FailedTask, out.Error, out.Refusal = runfilter.FailedTaskName(v, &row), row.Error, row.Refusal
		}
		out.Completed = int32(len(slices.DeleteFunc(tasks, func(t *state.TaskRun) bool { return t.Status.Simple() != state.Completed })))
	}
	if r.RestartWhy != nil {
		out.RestartReason = say.Reason(*r.RestartWhy)
	}
	if _, ok := v.Version(r.Version); ok {
		out.Sticky = v.StrategyOf(r).String()
	}
	if r.Sticky != nil {
		out.StickyKey, out.FreesKey = r.Sticky.ID.Name(), !r.UsesKey()
		out.RefusesRetry = r.Unrecorded || r.IsTimerCall() || r.ContinuedBy() != ""
		out.Call = callInfo(v, r)
	}
	if p, ok := v.Pin(r.ID); ok {
		out.PinnedTo = string(p.Worker)
		if w, ok := v.Worker(p.Worker); ok {
			out.PinnedName = w.Name
		}
	}
	return out
}

func runDetails(v state.View, r *state.Run) *limpetv1.GetRunResponse {
	out := &limpetv1.GetRunResponse{Run: runInfo(v, r), Input: string(r.Input), Metadata: string(r.Metadata)}
	(&waitReasonCache{}).reasonFor(v, r).copyTo(out.GetRun())
	out.IdempotencyKey = r.Key
	out.Warnings = request.MetadataWarnings(r.Metadata, metadataUseOf(v, r))
	if x, ok := v.IdempotencyRecord(r.Tenant, r.Key); ok && x.Run == r.ID {
		out.KeyUntilMs = (v.Wall() + int64(x.Until.Sub(v.Now()))) / int64(time.Millisecond)
	}
	if p, ok := v.Pin(r.ID); ok {
		out.Pin = pinInfo(v, p)
	}
	for _, id := range r.Tasks {
		t, ok := v.TaskRun(id)
		if !ok {
			continue
		}
		info, def := taskInfo(v, t), v.Task(t)
		info.Retries = def.Retries
		for _, i := range def.Parents {
			info.Parents = append(info.Parents, string(r.Tasks[i]))
		}
		for _, child := range v.SpawnedRuns(id, maxChildren) {
			info.Children = append(info.Children, runInfo(v, child))
		}
		out.Tasks = append(out.Tasks, info)
	}
	return out
}

// metadataUseOf returns the facts about a run that decide which entries of its metadata have an effect.
func metadataUseOf(v state.View, r *state.Run) (use request.MetadataUse) {
	use.Version, _ = v.Version(r.Version)
	if !r.UsesKey() || use.Version == nil {
		return use
	}
	if w, ok := v.WorkflowByID(r.Workflow); ok {
		use.KeyRule = w.KeyRule(use.Version)
	}
	use.KeyRule.Strategy = r.Sticky.Strategy
	return use
}

// maxChildren limits how many child runs GetRun lists for each task run.
const maxChildren = 100

func taskInfo(v state.View, t *state.TaskRun) *limpetv1.TaskRunInfo {
	out := &limpetv1.TaskRunInfo{
		Id: string(t.ID), Name: v.Task(t).Name, Status: t.Status.String(), Attempt: t.Attempt, AssignedBecause: t.Reason,
		Output: string(t.Output), Error: say.End(t.Cause, t.Error, t.Why), QueuedMs: nanosToMillis(t.QueuedWall), AssignedMs: nanosToMillis(t.AssignedWall),
		StartedMs: nanosToMillis(t.StartedWall), FinishedMs: nanosToMillis(t.FinishedWall), KeyState: t.KeyState.String(), Fence: t.Fence,
	}
	if l, ok := v.StepLog(t.ID); ok {
		out.Steps, out.Evictions = l.Steps, l.Evictions
	}
	if t.Worker != "" {
		out.Worker = string(t.Worker)
		if w, ok := v.Worker(t.Worker); ok {
			out.WorkerName = w.Name
		}
	}
	if t.Status == state.Queued || t.Status == state.Backoff || t.Status == state.Blocked || t.Status == state.Evicted || fsm.IsStalled(v, t) {
		why := fsm.WaitReason(v, t)
		out.WhyCode, out.WhyDetail = why.Code.Name(), waitDetail(why)
		out.Why, out.WhyLabel = waitText(v, t, why)
	}
	if t.Status == state.Queued {
		out.FailsInSeconds = t.FailsIn(v.Now()).Seconds()
	}
	return out
}

func taskEvents(v state.View, id state.TaskRunID) []*limpetv1.TaskEventInfo {
	t, ok := v.TaskRun(id)
	if !ok {
		return nil
	}
	var out []*limpetv1.TaskEventInfo
	for _, e := range t.Events() {
		x := &limpetv1.TaskEventInfo{AtMs: nanosToMillis(e.Wall), Attempt: e.Attempt, Code: e.Name(), Text: say.TaskEvent(e), Worker: e.Worker}
		if e.Cause != 0 {
			x.Cause, x.Error = e.Cause.String(), say.End(e.Cause, e.Text, e.Why)
		}
		if w, ok := v.Worker(state.WorkerID(e.Worker)); ok {
			x.WorkerName = w.Name
		}
		out = append(out, x)
	}
	return out
}

func pinInfo(v state.View, p *state.Pin) *limpetv1.PinInfo {
	out := &limpetv1.PinInfo{
		RunId: string(p.Run), Strategy: p.Strategy.String(), Worker: string(p.Worker), Lease: "unknown", WorkerStatus: "unknown", Cause: p.Cause.String(),
		AgeSeconds: v.Now().Sub(p.Since).Seconds(), Moves: p.Moves, Overflows: p.Overflows,
	}
	if w, ok := v.Worker(p.Worker); ok {
		out.WorkerName, out.Lease, out.WorkerStatus = w.Name, w.Lease.State.String(), w.StatusText()
		if mode := w.StatusMode(); mode != state.ModeActive {
			out.Lease += ", " + mode.String()
		}
	}
	r, ok := v.Run(p.Run)
	if !ok {
		return out
	}
	if ver, ok := v.Version(r.Version); ok {
		out.Workflow = ver.Name
	}
	if r.Sticky != nil {
		out.StickyKey = r.Sticky.ID.Name()
	}
	for _, id := range r.Tasks {
		if t, ok := v.TaskRun(id); ok && t.Status == state.Queued {
			out.WaitingTask = v.Task(t).Name
			why := fsm.WaitReason(v, t)
			out.WhyCode = why.Code.Name()
			out.Why, out.WhyLabel = waitText(v, t, why)
			out.FailsInSeconds = t.FailsIn(v.Now()).Seconds()
			break
		}
	}
	return out
}
