package rpc

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/runfilter"
	"github.com/limpet-dev/limpet/transport/session"
)

const (
	// runsBeforeFirstCleanup is the number of runs whose progress a stream stores before it removes runs for the first time: see
	// removeOldRuns.
	runsBeforeFirstCleanup = 10_000
)

// ErrMissedChanges ends a stream that follows runs by metadata if the node can't tell which of the runs have changed.
var ErrMissedChanges = errors.New("this stream missed changes of runs, because it was read too slowly or this node had fallen behind; " +
	"subscribe again, read faster, or subscribe to single runs")

type eventStream = grpc.ServerStreamingServer[compat.WorkflowEvent]

// SubscribeToWorkflowEvents reports the progress of one run, or of all runs with a given metadata entry: starts and
// ends of tasks, and the chunks that the tasks stream. The chunks of a task arrive in the order of their indexes. An
// index that doesn't grow means that the task streams its text again. The first events of a run include everything that
// has already happened in it. The stream of a single run ends when the run ends.
func (d *dispatcherService) SubscribeToWorkflowEvents(r *compat.SubscribeToWorkflowEventsRequest, stream eventStream) error {
	ctx := stream.Context()
	t, err := call.Tenant(ctx)
	if err != nil {
		return err
	}
	gate, err := d.cfg.Hub.EndSignal()
	if err != nil {
		return err
	}
	ctx, stop := gate.Context(ctx)
	defer stop()
	f := &eventSubscription{
		Services: d.Services, tenant: t, ctx: ctx, stream: stream, request: r,
		runs: map[state.RunID]*runProgress{}, runsWithMissingChunks: map[state.RunID]bool{}, runsAtNextCleanup: runsBeforeFirstCleanup,
	}
	switch {
	case r.GetWorkflowRunId() != "":
		id, err := input.ID("workflow_run_id", r.GetWorkflowRunId())
		if err != nil {
			return err
		}
		if _, _, err := d.cluster.Run(ctx, t, "external_id", state.RunID(id)); err != nil {
			return gate.Reason(err)
		}
		f.runID = state.RunID(id)
		f.watcher = d.cfg.Hub.WatchChanges()
		f.watcher.Add(f.runID)
	case r.GetAdditionalMetaKey() != "" && r.AdditionalMetaValue != nil:
		f.watcher = d.cfg.Hub.Follow(t, runfilter.Pair{Key: r.GetAdditionalMetaKey(), Value: r.GetAdditionalMetaValue()})
	default:
		return input.Invalid("workflow_run_id", "", "either workflow run id or additional meta key-value must be provided", "")
	}
	defer f.watcher.Close()
	ticker := time.NewTicker(call.MissingChunkCheckInterval)
	defer ticker.Stop()
	if f.runID != "" {
		err = f.sendChanges(f.runID)
	} else {
		err = stream.SendHeader(nil) // the client gets this header when the subscription is active, and will see all later changes
	}
	for err == nil && !f.done {
		select {
		case <-ctx.Done():
			err = ctx.Err()
		case <-f.watcher.C():
			if err = f.sendChanges(f.watcher.Changed()...); err == nil && f.watcher.MissedChanges() {
				err = apierror.Unavailable("%w", ErrMissedChanges)
			}
		case <-ticker.C:
			err = f.sendChanges(slices.Collect(maps.Keys(f.runsWithMissingChunks))...)
		}
	}
	return gate.Reason(err)
}

// eventSubscription is the state of one stream for SubscribeToWorkflowEvents. Only the goroutine of the stream uses it.
type eventSubscription struct {
	*Services
	tenant                state.TenantID
	ctx                   context.Context //nolint:containedctx // cancelled when the stream must end
	stream                eventStream
	request               *compat.SubscribeToWorkflowEventsRequest
	watcher               *session.Watcher
	runID                 state.RunID // empty if the stream follows all runs with the metadata entry
	runs                  map[state.RunID]*runProgress
	runsWithMissingChunks map[state.RunID]bool // runs in which a chunk waits for a missing chunk before it
	// runsAtNextCleanup is the number of stored runs at which the stream calls removeOldRuns again.
	runsAtNextCleanup int
	done              bool
}

// runProgress stores which events of a run the stream has already sent.
type runProgress struct {
	// endReported is the time of the last end of the run that the stream has sent, or 0. A replayed run ends again.
	endReported state.Instant
	tasks       []taskProgress
}

// taskProgress stores which events of a task run the stream has already sent.
type taskProgress struct {
	startedAttempt, endedAttempt int32 // number of the last reported attempt, plus one; 0 if there is none
	output                       call.OutputCursor
}

// sendChanges sends those events of the given runs that the stream has not sent yet.
func (f *eventSubscription) sendChanges(ids ...state.RunID) error {
	for _, id := range ids {
		view, run, err := f.findRun(id)
		if err != nil {
			return err
		}
		if run == nil {
			delete(f.runs, id)
			delete(f.runsWithMissingChunks, id)
			continue
		}
		progress := f.runs[id]
		if progress == nil {
			if len(f.runs) >= f.runsAtNextCleanup {
				f.removeOldRuns(view)
			}
			progress = &runProgress{tasks: make([]taskProgress, len(run.Tasks))}
			f.runs[id] = progress
		}
		if run.Status.Final() && progress.endReported == run.FinishedAt {
			continue
		}
		if err := f.sendRunChanges(view, run, progress); err != nil {
			return err
		}
	}
	return nil
}

// findRun returns a run and the view that contains it, or nil if the run is not in the state. If the stream is for a
// single run, findRun also searches the history, because the run may have moved there while the client was slow.
func (f *eventSubscription) findRun(id state.RunID) (state.View, *state.Run, error) {
	view := f.cfg.Backend.View()
	if run, ok := view.Run(id); ok && run.Tenant == f.tenant {
		return view, run, nil
	}
	if f.runID == "" {
		return view, nil, nil
	}
	return f.cluster.Run(f.ctx, f.tenant, "external_id", id)
}

// removeOldRuns removes the progress of runs that have left the state, because they can't change any more. It keeps all
// runs in the state, even if they have ended: such a run can change again, for example by a replay, and without its
// progress the stream would repeat all its events.
func (f *eventSubscription) removeOldRuns(view state.View) {
	for id := range f.runs {
		if _, ok := view.Run(id); !ok {
			delete(f.runs, id)
			delete(f.runsWithMissingChunks, id)
		}
	}
	f.runsAtNextCleanup = max(runsBeforeFirstCleanup, 2*len(f.runs))
}

func (f *eventSubscription) sendRunChanges(view state.View, run *state.Run, progress *runProgress) error {
	delete(f.runsWithMissingChunks, run.ID)
	for i, id := range run.Tasks {
		t, ok := view.TaskRun(id)
		if !ok || i >= len(progress.tasks) {
			continue
		}
		if err := f.sendTaskChanges(view, run, t, &progress.tasks[i]); err != nil {
			return err
		}
		if progress.tasks[i].output.IsWaiting() && !run.Status.Final() {
			f.runsWithMissingChunks[run.ID] = true
		}
	}
	if !run.Status.Final() {
		return nil
	}
	progress.endReported = run.FinishedAt
	f.done = f.runID != ""
	return f.stream.Send(&compat.WorkflowEvent{
		WorkflowRunId: string(run.ID), ResourceType: compat.ResourceType_RESOURCE_TYPE_WORKFLOW_RUN, ResourceId: string(run.ID),
		EventType: endEventType(run.Status, cause.EndNone), EventTimestamp: timestamppb.New(time.Unix(0, run.FinishedWall)), Hangup: true,
	})
}

func (f *eventSubscription) sendTaskChanges(view state.View, run *state.Run, t *state.TaskRun, progress *taskProgress) error {
	send := func(kind compat.ResourceEventType, wall int64, payload string, chunk *state.Chunk) error {
		event := &compat.WorkflowEvent{
			WorkflowRunId: string(run.ID), ResourceType: compat.ResourceType_RESOURCE_TYPE_STEP_RUN, ResourceId: string(t.ID),
			EventType: kind, EventTimestamp: timestamppb.New(time.Unix(0, wall)), EventPayload: payload,
			TaskRetries: new(view.Task(t).Retries), RetryCount: new(t.Attempt),
		}
		if chunk != nil {
			event.EventIndex, event.LimpetIsJson = new(chunk.Index), chunk.IsJSON
			event.LimpetIsDropped, event.LimpetTextAttempt = chunk.IsDropped, new(chunk.Attempt)
		}
		return f.stream.Send(event)
	}
	if t.StartedWall != 0 && progress.startedAttempt <= t.Attempt {
		progress.startedAttempt = t.Attempt + 1
		if err := send(compat.ResourceEventType_RESOURCE_EVENT_TYPE_STARTED, t.StartedWall, "", nil); err != nil {
			return err
		}
	}
	if f.request.GetLimpetLatestAttempt() {
		progress.output.SkipEarlierAttempts(view, t)
	}
	for c := range progress.output.Read(view, run, t.ID) {
		if c.Hidden || c.IsDropped && !f.request.GetLimpetWithDrops() { // other readers would take the mark for an empty chunk
			continue
		}
		if err := cpubudget.YieldIfLarge(f.ctx, len(c.Message)); err != nil {
			return err
		}
		if err := send(compat.ResourceEventType_RESOURCE_EVENT_TYPE_STREAM, c.Wall, string(c.Message), c); err != nil {
			return err
		}
	}
	if !t.Status.Final() || progress.endedAttempt > t.Attempt {
		return nil
	}
	progress.endedAttempt = t.Attempt + 1
	if err := cpubudget.YieldIfLarge(f.ctx, len(t.Output)+len(t.Error)); err != nil {
		return err
	}
	payload := call.ErrorText(t)
	if payload == "" {
		payload = string(taskOutput(t))
	}
	if t.Status == state.Completed && t.LacksContents() { // SDKs would take the text for the output
		return send(compat.ResourceEventType_RESOURCE_EVENT_TYPE_FAILED, t.FinishedWall, payload, nil)
	}
	return send(endEventType(t.Status, t.Cause), t.FinishedWall, payload, nil)
}

func endEventType(status state.Status, why cause.End) compat.ResourceEventType {
	switch {
	case why.IsTimeout():
		return compat.ResourceEventType_RESOURCE_EVENT_TYPE_TIMED_OUT
	case status == state.Failed:
		return compat.ResourceEventType_RESOURCE_EVENT_TYPE_FAILED
	case status == state.Cancelled:
		return compat.ResourceEventType_RESOURCE_EVENT_TYPE_CANCELLED
	}
	return compat.ResourceEventType_RESOURCE_EVENT_TYPE_COMPLETED
}
