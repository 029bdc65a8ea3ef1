package agent

import (
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// observedStream is a call of the program under `limpet dev`. It calls onAttempt for each message that starts or ends an attempt.
type observedStream struct {
	grpc.ServerStream

	method    string
	onAttempt func(taskRun string, isRunning bool)
}

func decodeRaw(message any, into proto.Message) bool {
	raw, isRaw := message.(*rawMessage)
	return isRaw && proto.Unmarshal(raw.data, into) == nil
}

// SendMsg observes assignments and cancellations.
func (s observedStream) SendMsg(message any) error {
	isAssignment := s.method == methodListen || s.method == methodListenV2
	if a := new(compat.AssignedAction); isAssignment && decodeRaw(message, a) {
		isDurable := a.GetDurableTaskInvocationCount() > 0 // such a task mostly waits, and its eviction has no report
		s.onAttempt(a.GetTaskRunExternalId(), a.GetActionType() == compat.ActionType_START_STEP_RUN && !isDurable)
	}
	return s.ServerStream.SendMsg(message)
}

// RecvMsg observes reports and commits.
func (s observedStream) RecvMsg(message any) error {
	if err := s.ServerStream.RecvMsg(message); err != nil {
		return err
	}
	var report compat.StepActionEvent
	var commit limpetv1.CommitCallRequest
	switch {
	case s.method == limpetv1.Member_CommitCall_FullMethodName && decodeRaw(message, &commit):
		s.onAttempt(commit.GetTaskRunId(), false)
	case s.method == compat.Dispatcher_SendStepActionEvent_FullMethodName && decodeRaw(message, &report):
		if kind := report.GetEventType(); kind == compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED || kind == compat.StepActionEventType_STEP_EVENT_TYPE_FAILED {
			s.onAttempt(report.GetTaskRunExternalId(), false)
		}
	}
	return nil
}
