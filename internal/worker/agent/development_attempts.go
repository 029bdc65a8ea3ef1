package agent

import (
	"encoding/json"
	"strconv"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// attemptObserver reports the starts and ends of attempts to `limpet dev`. It remembers their keys, because a refused claim of a resource ends
// the attempts of its key without a report or a cancellation.
type attemptObserver struct {
	onAttempt func(taskRun string, isRunning bool)

	mu      sync.Mutex
	running map[string]fencedKey // by task run
}

// fencedKey is the sticky key of an attempt, as the metadata of its assignment has it.
type fencedKey struct{ key, fence string }

// newAttemptObserver returns nil if onAttempt is nil.
func newAttemptObserver(onAttempt func(taskRun string, isRunning bool)) *attemptObserver {
	if onAttempt == nil {
		return nil
	}
	return &attemptObserver{onAttempt: onAttempt, running: map[string]fencedKey{}}
}

func (o *attemptObserver) start(a *compat.AssignedAction) {
	var metadata map[string]any
	_ = json.Unmarshal([]byte(a.GetAdditionalMetadata()), &metadata) // stays empty if there is none
	key, _ := metadata[limpetv1.MetadataPinKey].(string)
	fence, _ := metadata[limpetv1.MetadataPinFence].(string)
	o.mu.Lock()
	defer o.mu.Unlock()
	o.running[a.GetTaskRunExternalId()] = fencedKey{key, fence}
	o.onAttempt(a.GetTaskRunExternalId(), true)
}

func (o *attemptObserver) end(taskRun string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.running, taskRun)
	o.onAttempt(taskRun, false)
}

// endRefused ends the attempts with the key and the fence of a refused claim. The key may already be back with a higher fence.
func (o *attemptObserver) endRefused(refused *limpetv1.FencedKey) {
	ended := fencedKey{refused.GetKey(), strconv.FormatInt(refused.GetFence(), 10)}
	o.mu.Lock()
	defer o.mu.Unlock()
	for taskRun, key := range o.running {
		if key == ended {
			delete(o.running, taskRun)
			o.onAttempt(taskRun, false)
		}
	}
}

// observedStream is a call of the program under `limpet dev`. It reports each message that starts or ends an attempt to the observer.
type observedStream struct {
	grpc.ServerStream

	method   string
	attempts *attemptObserver
	// claimedKey is nil unless the call is a claim of a resource.
	claimedKey *limpetv1.FencedKey
}

func decodeRaw(message any, into proto.Message) bool {
	raw, isRaw := message.(*rawMessage)
	return isRaw && proto.Unmarshal(raw.data, into) == nil
}

// SendMsg observes assignments, cancellations and refused claims.
func (s *observedStream) SendMsg(message any) error {
	isAssignment := s.method == methodListen || s.method == methodListenV2
	if a := new(compat.AssignedAction); isAssignment && decodeRaw(message, a) {
		isDurable := a.GetDurableTaskInvocationCount() > 0 // such a task mostly waits, and its eviction has no report
		if a.GetActionType() == compat.ActionType_START_STEP_RUN && !isDurable {
			s.attempts.start(a)
		} else {
			s.attempts.end(a.GetTaskRunExternalId())
		}
	}
	if answer := new(limpetv1.ClaimResourceResponse); s.claimedKey != nil && decodeRaw(message, answer) && answer.GetIsStale() {
		s.attempts.endRefused(s.claimedKey)
	}
	return s.ServerStream.SendMsg(message)
}

// RecvMsg observes reports, commits and claims.
func (s *observedStream) RecvMsg(message any) error {
	if err := s.ServerStream.RecvMsg(message); err != nil {
		return err
	}
	var report compat.StepActionEvent
	var commit limpetv1.CommitCallRequest
	var claim limpetv1.ClaimResourceRequest
	switch {
	case s.method == limpetv1.Member_ClaimResource_FullMethodName && decodeRaw(message, &claim):
		s.claimedKey = claim.GetKey()
	case s.method == limpetv1.Member_CommitCall_FullMethodName && decodeRaw(message, &commit):
		s.attempts.end(commit.GetTaskRunId())
	case s.method == compat.Dispatcher_SendStepActionEvent_FullMethodName && decodeRaw(message, &report):
		if kind := report.GetEventType(); kind == compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED || kind == compat.StepActionEventType_STEP_EVENT_TYPE_FAILED {
			s.attempts.end(report.GetTaskRunExternalId())
		}
	}
	return nil
}
