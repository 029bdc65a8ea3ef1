package rpc_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func triggerWithMetadata(text string) *compatv1.TriggerWorkflowRequest {
	return &compatv1.TriggerWorkflowRequest{Name: "w", AdditionalMetadata: &text}
}

func TestRequestIDInMetadataStartsOneRun(t *testing.T) {
	type trigger func(ctx context.Context, c *transporttest.Client, r *compatv1.TriggerWorkflowRequest, parent *compat.AssignedAction) (string, error)
	single := func(ctx context.Context, c *transporttest.Client, r *compatv1.TriggerWorkflowRequest, _ *compat.AssignedAction) (string, error) {
		res, err := c.Workflows.TriggerWorkflow(ctx, r)
		return res.GetWorkflowRunId(), err
	}
	for name, call := range map[string]trigger{
		"one run": single,
		"a child": func(ctx context.Context, c *transporttest.Client, r *compatv1.TriggerWorkflowRequest, parent *compat.AssignedAction) (string, error) {
			r.ParentId, r.ParentTaskRunExternalId = new(parent.GetWorkflowRunId()), new(parent.GetTaskRunExternalId())
			return single(ctx, c, r, nil)
		},
		"in bulk": func(ctx context.Context, c *transporttest.Client, r *compatv1.TriggerWorkflowRequest, _ *compat.AssignedAction) (string, error) {
			res, err := c.Workflows.BulkTriggerWorkflow(ctx, &compat.BulkTriggerWorkflowRequest{Workflows: []*compatv1.TriggerWorkflowRequest{r, {Name: "w"}}})
			return strings.Join(res.GetWorkflowRunIds(), " "), err
		},
		"the newer service": func(ctx context.Context, c *transporttest.Client, r *compatv1.TriggerWorkflowRequest, _ *compat.AssignedAction) (string, error) {
			res, err := compatv1.NewAdminServiceClient(c.Conn).TriggerWorkflowRun(ctx, &compatv1.TriggerWorkflowRunRequest{
				WorkflowName: "w", AdditionalMetadata: []byte(r.GetAdditionalMetadata()),
			})
			return res.GetExternalId(), err
		},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				cluster := transporttest.New(t, transporttest.Config{Nodes: 2})
				here, there := cluster.Nodes[0].Client(t), cluster.Nodes[1].Client(t)
				here.PutWorkflow(t, oneTaskWorkflow("w"))
				stream := here.Listen(t, here.Register(t, workerRequest("w:w")))
				here.Trigger(t, triggerWithMetadata(""))
				parent, calls := stream.Next(t), 0
				start := func(c *transporttest.Client, text string) string {
					t.Helper()
					calls++ // an agent gives each call of its program another header
					ctx := metadata.AppendToOutgoingContext(t.Context(), limpetv1.HeaderRequestID, fmt.Sprint(calls))
					id, err := call(ctx, c, triggerWithMetadata(text), parent)
					if err != nil {
						t.Fatal(err)
					}
					return id
				}
				first := start(here, `{"own":"1","limpet.request_id":"a"}`)
				if got := metadataOf(t, stream.Next(t).GetAdditionalMetadata()); got["own"] != "1" || got[limpetv1.MetadataRequestID] != "" {
					t.Errorf("the task got the metadata %v", got)
				}
				if again := start(there, `{"own":"1","limpet\u002erequest_id":"a"}`); again != first {
					t.Errorf("the repeated call started %s, want %s", again, first)
				}
				if start(there, `{"limpet.request_id":"b"}`) == first {
					t.Error("another ID got the same run")
				}
			})
		})
	}
}

// A program may use one ID, such as the ID of an order, for several runs.
func TestRequestIDFindsOnlyTheSameRun(t *testing.T) {
	for name, entry := range map[string]string{"metadata": `"limpet.request_id":"a",`, "header": ""} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				client := newFixture(t, oneTaskWorkflow("pay"), oneTaskWorkflow("ship")).client
				ctx := metadata.AppendToOutgoingContext(t.Context(), limpetv1.HeaderRequestID, "a")
				runs := map[string]bool{}
				for _, trace := range []string{"1", "2"} {
					for _, c := range [][3]string{{"pay", "1", "c/1"}, {"ship", "1", "c/1"}, {"pay", "2", "c/1"}, {"pay", "1", "c/2"}} {
						res, err := client.Workflows.TriggerWorkflow(ctx, &compatv1.TriggerWorkflowRequest{
							Name: c[0], Input: `{"n":` + c[1] + `}`, AdditionalMetadata: new(fmt.Sprintf(`{%s"limpet.key":%q,"trace":%q}`, entry, c[2], trace)),
						})
						if isRepeat := trace == "2"; err != nil || runs[res.GetWorkflowRunId()] != isRepeat {
							t.Fatalf("%v: got %v, %v; want an earlier run: %t", c, res, err, isRepeat)
						}
						runs[res.GetWorkflowRunId()] = true
					}
				}
			})
		})
	}
}

// During an upgrade, an SDK can repeat a trigger at a node of the previous release, which must compute the same ID.
func TestRequestIDStaysTheSameDuringAnUpgrade(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		client := newFixtureWith(t, transporttest.Config{Level: 10}, oneTaskWorkflow("w")).client
		r := triggerWithMetadata(`{"limpet.request_id":"a"}`)
		first := client.Trigger(t, r)
		if r.Input = `{"n":2}`; client.Trigger(t, r) != first {
			t.Error("the ID depends on the input below level 11")
		}
	})
}

func TestRequestIDInMetadataIsRefused(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		client := newFixture(t, oneTaskWorkflow("w")).client
		want := transporttest.Invalid("additional_metadata.limpet.request_id")
		for _, value := range []string{`7`, `null`, `""`, `"` + strings.Repeat("x", 257) + `"`} {
			_, err := client.Workflows.TriggerWorkflow(t.Context(), triggerWithMetadata(`{"limpet.request_id":`+value+`}`))
			transporttest.WantError(t, err, want)
		}
		entry := `{"limpet.request_id":"a"}`
		_, err := client.Events.Push(t.Context(), &compat.PushEventRequest{Key: "k", Payload: "{}", AdditionalMetadata: &entry})
		transporttest.WantError(t, err, want)
		_, err = client.Workflows.ScheduleWorkflow(t.Context(), &compat.ScheduleWorkflowRequest{
			Name: "w", Schedules: []*timestamppb.Timestamp{timestamppb.Now()}, AdditionalMetadata: &entry,
		})
		transporttest.WantError(t, err, want)
	})
}
