package grpcserver_test

import (
	"strings"
	"testing"

	"github.com/google/uuid"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/grpcserver"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// Older releases accepted input that is not valid UTF-8. Such an input ended the stream of its worker whenever the
// worker reconnected, and made it impossible to list the runs.
func TestInvalidUTF8EndsOnlyItsOwnTask(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := transporttest.New(t, transporttest.Config{})
		client := c.Nodes[0].Client(t)
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "w", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "t", Action: "w:t"}}})
		stream := client.Listen(t, client.Register(t, &compat.WorkerRegisterRequest{WorkerName: "a", Actions: []string{"w:t"}}))
		for _, spec := range []*limpetv1.RunSpec{
			{Input: []byte("{\"n\":\"J\xfcrg\"}")}, {Input: []byte("{}"), Metadata: []byte("{\"n\":\"J\xfcrg\"}")},
		} {
			spec.RunId, spec.Workflow = uuid.NewString(), "w"
			c.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{
				TriggerRuns: &limpetv1.TriggerRuns{TenantId: string(c.Tenant), Runs: []*limpetv1.RunSpec{spec}},
			}})
			good := string(client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "w", Input: "{}"}))
			if got := stream.Next(t).GetTaskRunExternalId(); got != good {
				t.Errorf("the worker got task run %s, want %s", got, good)
			}
			ended, err := client.Dispatcher.SubscribeToWorkflowRuns(transporttest.Context(t))
			if err == nil {
				err = ended.Send(&compat.SubscribeToWorkflowRunsRequest{WorkflowRunId: spec.GetRunId()})
			}
			if err == nil {
				_, err = ended.Recv()
			}
			if err != nil {
				t.Fatalf("the run did not end: %v", err)
			}
			run, err := client.Admin.GetRunDetails(transporttest.Context(t), &compatv1.GetRunDetailsRequest{ExternalId: spec.GetRunId()})
			if err != nil {
				t.Fatalf("the run could not be decoded: %v", err)
			}
			if task := run.GetTaskRuns()["t"]; run.GetStatus() != compatv1.RunStatus_FAILED || !strings.Contains(task.GetError(), "UTF-8") {
				t.Errorf("got run %v, want a failure because of invalid UTF-8", run)
			}
		}
	})
}

func TestInvalidUTF8IsReplacedAtEveryDepth(t *testing.T) {
	request := func(text string) proto.Message {
		return &compat.WorkerRegisterRequest{
			WorkerName: text, Actions: []string{"good", text}, SlotConfig: map[string]int32{text: 2},
			Labels: map[string]*compat.WorkerLabels{"a": {StrValue: &text}, "b": {StrValue: &text}},
		}
	}
	original := request("J\xfcrg")
	if got, want := grpcserver.ReplaceInvalidUTF8(original), request("J?rg"); !proto.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	if !proto.Equal(original, request("J\xfcrg")) {
		t.Errorf("the original has changed to %v", original)
	}
}
