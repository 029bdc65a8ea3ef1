package rpc_test

import (
	"strings"
	"testing"

	"github.com/google/uuid"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// A retried parent starts its children again, and must get the same runs. Children with the same key or index are the
// same run. Children without a key or an index are always different runs, even within one call.
func TestChildIsIdentifiedByKeyOrIndex(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("parent"), oneTaskWorkflow("child")).withWorker("parent:parent")
		in := triggerRequest("parent", "{}")
		in.AdditionalMetadata = new(`{"team":"red"}`)
		parent := f.client.Trigger(t, in)
		task := f.stream.Next(t)
		for _, c := range []struct {
			name  string
			key   *string
			index *int32
			same  bool
		}{
			{"a key", new("k"), nil, true}, {"an index", nil, new(int32(0)), true}, {"a key and an index", new("l"), new(int32(1)), true}, {"neither", nil, nil, false},
		} {
			transporttest.Case(t, c.name, func() {
				spawn := triggerRequest("child", "{}")
				spawn.ParentId, spawn.ParentTaskRunExternalId = new(string(parent)), new(task.GetTaskRunExternalId())
				spawn.ChildKey, spawn.ChildIndex = c.key, c.index
				got, err := f.client.Workflows.BulkTriggerWorkflow(transporttest.Context(t), &compat.BulkTriggerWorkflowRequest{Workflows: []*compatv1.TriggerWorkflowRequest{spawn, spawn}})
				if err != nil || len(got.GetWorkflowRunIds()) != 2 {
					t.Fatal(got, err)
				}
				ids := append(got.GetWorkflowRunIds(), string(f.client.Trigger(t, spawn)))
				if (ids[0] == ids[1]) != c.same || (ids[0] == ids[2]) != c.same || (ids[1] == ids[2]) != c.same {
					t.Errorf("starting the same child three times returned %q", ids)
				}
				for _, id := range ids { // all children of one call must inherit the metadata of the parent
					if r, _ := f.cluster.View().Run(state.RunID(id)); !strings.Contains(string(r.Metadata), `"team":"red"`) {
						t.Errorf("got child metadata %s", r.Metadata)
					}
				}
			})
		}
	})
}

// The number of runs in one command is limited, so the call needs several commands.
func TestCancelManyRunsByFilter(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w"))
		const number = 2001
		runs := make([]*limpetv1.RunSpec, number)
		for i := range runs {
			runs[i] = &limpetv1.RunSpec{RunId: uuid.NewString(), Workflow: "w", Input: []byte("{}")}
		}
		f.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: string(f.cluster.Tenant), Runs: runs}}})
		got, err := f.client.Admin.CancelTasks(transporttest.Context(t), &compatv1.CancelTasksRequest{Filter: &compatv1.TasksFilter{Since: timestamppb.New(f.cluster.Wall().AddDate(-1, 0, 0))}})
		if left := f.cluster.View().Counts().LiveRuns; err != nil || len(got.GetCancelledTasks()) != number || left != 0 {
			t.Errorf("%d runs were cancelled and %d continue, %v", len(got.GetCancelledTasks()), left, err)
		}
	})
}
