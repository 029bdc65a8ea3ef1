package transport_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/internal/testtools/badinput"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// exchange opens a stream as the process of the victim, sends encoded messages, and decodes the first response into answer.
func (d *tenantEnv) exchange(method string, answer proto.Message, messages ...[]byte) error {
	ctx, cancel := context.WithCancel(withVictimIncarnation(transporttest.Context(d.t)))
	defer cancel()
	s, err := d.rawConn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, method)
	if err != nil {
		return err
	}
	for _, m := range messages {
		_ = s.SendMsg(&m) // if the stream has ended, RecvMsg returns its error
	}
	var wire []byte
	if err := s.RecvMsg(&wire); err != nil {
		return err
	}
	return proto.Unmarshal(wire, answer)
}

// The stream of durable tasks reports errors in its responses, and only while the client keeps it open. So this test sends
// every bad value in every field of every kind of frame, for a task that the sender runs, and reads the response.
func TestEveryDurableFrameHandlesBadInput(t *testing.T) {
	testkit.SkipSlow(t)
	testkit.AtOnce(t, func(t *testing.T) {
		d := newClusterEnv(t)
		register, err := proto.Marshal(&compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_RegisterWorker{
			RegisterWorker: &compatv1.DurableTaskRequestRegisterWorker{},
		}})
		if err != nil {
			t.Fatal(err)
		}
		kinds := new(compatv1.DurableTaskRequest).ProtoReflect().Descriptor().Oneofs().Get(0).Fields()
		for k := range kinds.Len() {
			kind := kinds.Get(k)
			transporttest.Case(t, string(kind.Name()), func() {
				d.restoreVictimWorker()
				valid := new(compatv1.DurableTaskRequest)
				badinput.Fill(valid.ProtoReflect().Mutable(kind).Message(), d.validValue)
				for i, r := range badinput.Requests(valid) {
					messages, sent, answer := [][]byte{r.Wire}, new(compatv1.DurableTaskRequest), new(compatv1.DurableTaskResponse)
					if proto.Unmarshal(r.Wire, sent) == nil && (sent.GetMessage() == nil || sent.GetWorkerStatus() != nil) {
						messages = append(messages, register) // the first frame needs no response
					}
					var err error
					d.checkNotStored(r, func() { err = d.exchange(compatv1.V1Dispatcher_DurableTask_FullMethodName, answer, messages...) })
					if i == 0 && (err != nil || answer.GetError() != nil || answer.GetServerEvict() != nil) {
						t.Logf("the valid frame got %v, %v", answer, err)
					}
					if fault := findErrorFault(err); fault != "" {
						t.Errorf("%s: %s", r.Name, fault)
					}
					if no := answer.GetError(); no != nil && !fieldErrorPattern.MatchString(no.GetErrorMessage()) {
						t.Errorf("%s: the error doesn't begin with the field and its value: %.200v", r.Name, no)
					}
					if badinput.RepeatsLongText(fmt.Sprint(answer)) {
						t.Errorf("%s: the response repeats a long value: %.80s", r.Name, fmt.Sprint(answer))
					}
				}
				if err := d.checkClusterWorks(); err != nil {
					t.Fatalf("the cluster is broken after these frames: %v", err)
				}
			})
		}
	})
}

// The stream of results answers a bad ID with an event, because it also waits for other runs.
func TestStreamOfResultsHandlesBadInput(t *testing.T) {
	testkit.Within(t, 10*time.Millisecond, func(t *testing.T) { // the node waits this long for an unknown run
		d := newClusterEnv(t)
		for _, r := range badinput.Requests(&compat.SubscribeToWorkflowRunsRequest{WorkflowRunId: d.finishedRunID}) {
			answer := new(compat.WorkflowRunEvent)
			if fault := findErrorFault(d.exchange(compat.Dispatcher_SubscribeToWorkflowRuns_FullMethodName, answer, r.Wire)); fault != "" {
				t.Errorf("%s: %s", r.Name, fault)
			}
			if badinput.RepeatsLongText(fmt.Sprint(answer)) {
				t.Errorf("%s: the response repeats a long value", r.Name)
			}
		}
	})
}
