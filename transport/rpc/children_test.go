package rpc_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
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

// Each child gets a copy of the parent's metadata, so a small request could become a huge command.
func TestInheritedMetadataOfOneCallIsLimited(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixtureWith(t, transporttest.Config{MaxMessage: 10_000}, oneTaskWorkflow("parent"), oneTaskWorkflow("child")).withWorker("parent:parent")
		f.client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "parent", AdditionalMetadata: new(largeObject(4500))})
		child := &compatv1.TriggerWorkflowRequest{Name: "child", ParentTaskRunExternalId: new(f.stream.Next(t).GetTaskRunExternalId())}
		for n, want := range map[int]transporttest.Error{4: {}, 5: transporttest.Invalid("additional_metadata")} {
			r := &compat.BulkTriggerWorkflowRequest{Workflows: slices.Repeat([]*compatv1.TriggerWorkflowRequest{child}, n)}
			transporttest.WantError(t, secondError(f.client.Workflows.BulkTriggerWorkflow(t.Context(), r)), want)
		}
	})
}
