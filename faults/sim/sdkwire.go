package sim

import (
	"context"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/transport/session"
)

// skippedOutput is the output of a skipped task in gRPC messages.
const skippedOutput = session.SkippedOutput

// callService makes the gRPC call with which an SDK sends this command to a node. If the command is about an assigned
// task, assignment is its assignment. Otherwise, it is nil.
func (s *sdk) callService(ctx context.Context, cmd *limpetv1.Command, assignment *compat.AssignedAction) error {
	var err error
	dispatcher, events := compat.NewDispatcherClient(s.channel()), compat.NewEventsServiceClient(s.channel())
	report := func(kind compat.StepActionEventType, payload string, final bool) {
		if assignment.GetBatchId() != "" {
			_, err = dispatcher.SendBatchActionEvent(ctx, &compat.BatchActionEvent{
				WorkerId: s.host, JobId: assignment.GetJobId(), ActionId: assignment.GetActionId(), BatchId: assignment.BatchId, EventType: kind,
				Items: []*compat.BatchActionEventItem{{TaskRunExternalId: assignment.GetTaskRunExternalId(), EventPayload: payload, ShouldNotRetry: &final}},
			})
			return
		}
		_, err = dispatcher.SendStepActionEvent(ctx, &compat.StepActionEvent{
			WorkerId: s.host, JobId: assignment.GetJobId(), JobRunId: assignment.GetJobRunId(), TaskId: assignment.GetTaskId(), TaskRunExternalId: assignment.GetTaskRunExternalId(),
			ActionId: assignment.GetActionId(), EventType: kind, EventPayload: payload, RetryCount: &assignment.RetryCount, ShouldNotRetry: &final,
		})
		if status.Code(err) == codes.PermissionDenied {
			s.world.fail("%s may not report on the attempt that it was given: %v", s.host, err)
		}
	}
	switch k := cmd.GetKind().(type) {
	case *limpetv1.Command_ReportStarted:
		report(compat.StepActionEventType_STEP_EVENT_TYPE_STARTED, "", false)
	case *limpetv1.Command_ReportCompleted:
		if commit := k.ReportCompleted.GetCommit(); commit != nil {
			_, err = limpetv1.NewMemberClient(s.channel()).CommitCall(ctx, &limpetv1.CommitCallRequest{
				TaskRunId: assignment.GetTaskRunExternalId(), Attempt: assignment.GetRetryCount(), Proof: assignment.GetJobRunId(),
				Output: string(k.ReportCompleted.GetOutput()), Commit: commit,
			})
			break
		}
		report(compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED, string(k.ReportCompleted.GetOutput()), false)
	case *limpetv1.Command_ReportFailed:
		if t := k.ReportFailed.GetTimes(); t != nil {
			ctx = metadata.AppendToOutgoingContext(ctx, limpetv1.HeaderCallTimes, fmt.Sprintf("%d,%d,%d", t.GetLoadUs(), t.GetMethodUs(), t.GetSaveUs()))
		}
		report(compat.StepActionEventType_STEP_EVENT_TYPE_FAILED, k.ReportFailed.GetError(), k.ReportFailed.GetNoRetry())
	case *limpetv1.Command_ReportCancelled:
		report(compat.StepActionEventType_STEP_EVENT_TYPE_CANCELLED, "", false)
	case *limpetv1.Command_RefreshTimeout:
		_, err = dispatcher.RefreshTimeout(ctx, &compat.RefreshTimeoutRequest{TaskRunExternalId: k.RefreshTimeout.GetTaskRunId(), IncrementTimeoutBy: timeoutExtension.String()})
	case *limpetv1.Command_ReleaseSlot:
		_, err = dispatcher.ReleaseSlot(ctx, &compat.ReleaseSlotRequest{TaskRunExternalId: k.ReleaseSlot.GetTaskRunId()})
	case *limpetv1.Command_PutLogs:
		l := k.PutLogs.GetLines()[0]
		_, err = events.PutLog(ctx, &compat.PutLogRequest{TaskRunExternalId: l.GetTaskRunId(), Message: l.GetMessage(), TaskRetryCount: &assignment.RetryCount})
	case *limpetv1.Command_PutChunks:
		c := k.PutChunks.GetChunks()[0]
		_, err = events.PutStreamEvent(ctx, &compat.PutStreamEventRequest{TaskRunExternalId: c.GetTaskRunId(), Message: c.GetMessage()})
	case *limpetv1.Command_RemoveWorker:
		if s.unsubscribes {
			_, err = dispatcher.Unsubscribe(ctx, &compat.WorkerUnsubscribeRequest{WorkerId: k.RemoveWorker.GetWorkerId()})
		}
	case *limpetv1.Command_PutWorkerLabels:
		_, err = dispatcher.UpsertWorkerLabels(ctx, &compat.UpsertWorkerLabelsRequest{WorkerId: k.PutWorkerLabels.GetWorkerId(), Labels: sdkLabels(k.PutWorkerLabels.GetLabels())})
	}
	return err
}

func sdkLabels(list []*limpetv1.Label) map[string]*compat.WorkerLabels {
	out := map[string]*compat.WorkerLabels{}
	for _, l := range list {
		if out[l.GetKey()] = (&compat.WorkerLabels{StrValue: &l.Text}); l.GetIsNumber() {
			out[l.GetKey()] = &compat.WorkerLabels{IntValue: new(int32(l.GetNumber()))}
		}
	}
	return out
}

// sdkWorkflow converts a workflow to the message with which SDKs register it. It only supports the options that the
// simulated SDKs use.
func sdkWorkflow(f workflow) *compatv1.CreateWorkflowVersionRequest {
	r := &compatv1.CreateWorkflowVersionRequest{Name: f.name, Sticky: new(compatv1.StickyStrategy_SOFT)}
	if f.sticky == hard {
		r.Sticky = new(compatv1.StickyStrategy_HARD)
	}
	for _, s := range f.tasks {
		r.Tasks = append(r.Tasks, &compatv1.CreateTaskOpts{ReadableId: s.name, Action: f.name + ":" + s.name, Parents: s.parents, Retries: s.retries})
	}
	return r
}

// sdkTrigger converts the request for a run to the message that SDKs send. It leaves out the OnLost policy, which SDKs
// would send in the metadata.
func sdkTrigger(spec *limpetv1.RunSpec) *compatv1.TriggerWorkflowRequest {
	r := &compatv1.TriggerWorkflowRequest{Name: spec.GetWorkflow()}
	if spec.GetPriority() > 0 {
		r.Priority = &spec.Priority
	}
	if len(spec.GetMetadata()) > 0 {
		r.AdditionalMetadata = new(string(spec.GetMetadata()))
	}
	if spec.GetParentTaskRunId() != "" {
		r.ParentId, r.ParentTaskRunExternalId, r.ChildIndex = &spec.ParentRunId, &spec.ParentTaskRunId, new(int32(0))
	}
	if spec.GetDesiredWorker() != "" {
		r.DesiredWorkerId = &spec.DesiredWorker
	}
	return r
}

// reportBySDK sends a report about the attempt with the calls and the retries of the SDK.
func (b *execution) reportBySDK(op string) {
	s, e := b.sdk, b.event(history.Report)
	rule := s.endReportRetries
	switch e.Op = op; op {
	case history.OpStarted:
		rule = s.startReportRetries
	case history.OpCompleted:
		e.Output = b.output()
	case history.OpExtend, history.OpReleaseSlots, history.OpLog, history.OpStream:
		rule = retryPolicy{tries: 1}
	}
	cmd := b.command(op, e.Output)
	err := s.retry(b.workerProcess.ctx, rule, func(ctx context.Context) error {
		if !b.waitThawed() {
			return errNodeDown
		}
		b.world.recorder.Add(e)
		err := s.callService(ctx, cmd, b.assignment)
		if b.workerProcess.ctx.Err() == nil {
			answer := b.event(history.Reported)
			answer.Op = op
			b.world.recorder.Add(answer)
		}
		return err
	})
	if err != nil && op == history.OpCompleted && s.reportsFailure && b.waitThawed() {
		b.reportBySDK(history.OpFailed)
	}
}
