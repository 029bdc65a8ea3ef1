package call_test

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/testing/protocmp"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestDrainInfoCountsPinsAndListsBlockers(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := transporttest.New(t, transporttest.Config{})
		client := c.Nodes[0].Client(t)
		for _, sticky := range []compatv1.StickyStrategy{compatv1.StickyStrategy_HARD, compatv1.StickyStrategy_SOFT} {
			client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: strings.ToLower(sticky.String()), Sticky: &sticky, Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "t", Action: "w:w"}}})
		}
		id := client.Register(t, &compat.WorkerRegisterRequest{Actions: []string{"w:w"}, SlotConfig: map[string]int32{"default": 3}})
		stream := client.Listen(t, id)
		want := &limpetv1.DrainInfo{HardPins: 1, SoftPins: 2, DeadlineSeconds: -1, EtaSeconds: -1}
		for _, workflow := range []string{"soft", "hard", "soft"} {
			run := client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: workflow})
			want.Blockers = append(want.Blockers, &limpetv1.DrainBlocker{
				RunId: string(run), Workflow: workflow, TaskRunId: stream.Next(t).GetTaskRunExternalId(), Task: "t", Status: "ASSIGNED", EndsInSeconds: -1,
			})
		}
		worker, _ := c.View().Worker(id)
		byRun := protocmp.SortRepeated(func(a, b *limpetv1.DrainBlocker) bool { return a.GetRunId() < b.GetRunId() })
		if diff := cmp.Diff(want, call.DrainInfo(c.View(), worker, 3), protocmp.Transform(), byRun); diff != "" {
			t.Errorf("the drain differs (-want +got):\n%s", diff)
		}
		if got := call.DrainInfo(c.View(), worker, 1); len(got.GetBlockers()) != 1 || got.GetSoftPins() != 2 {
			t.Errorf("got %v, want one blocker and all pins", got)
		}
	})
}
