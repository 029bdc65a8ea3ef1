package call_test

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
)

func TestAcceptedCommandsWarnAboutKeysWithoutEffect(t *testing.T) {
	const onLost, missed = "limpet.on_lost", "limpet.missed"
	both := []byte(`{"limpet.on_lost":"fail","limpet.missed":"all"}`)
	labels := []*limpetv1.Label{{Key: "limpet_identity"}}
	runs := []*limpetv1.RunSpec{ // the workflow w is not sticky
		{Workflow: "unknown", Metadata: both, OnLost: limpetv1.OnLost_ON_LOST_FAIL},
		{Workflow: "w", Metadata: both, OnLost: limpetv1.OnLost_ON_LOST_FAIL, Labels: []*limpetv1.LabelWish{{Label: &limpetv1.Label{Key: "limpet.zone"}}}},
	}
	schedule := func(cron string) *limpetv1.Command_PutSchedules {
		return &limpetv1.Command_PutSchedules{PutSchedules: &limpetv1.PutSchedules{TenantId: tenant, Schedules: []*limpetv1.ScheduleSpec{{Workflow: "w", Cron: cron, Metadata: both}}}}
	}
	n, _, _ := newLaggingNode(t)
	n.applied = n.committed
	for _, c := range []struct {
		cmd  fsm.Command
		keys []string
	}{
		{&limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: tenant, Runs: runs}}}, []string{missed, onLost, "limpet.zone"}},
		{&limpetv1.Command{Kind: &limpetv1.Command_AddChildren{AddChildren: &limpetv1.AddChildren{TenantId: tenant, Runs: runs}}}, []string{missed, onLost, "limpet.zone"}},
		{&limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{Events: []*limpetv1.Event{{}, {Metadata: both}}}}}, []string{missed}},
		{&limpetv1.Command{Kind: schedule("")}, []string{missed, onLost}},
		{&limpetv1.Command{Kind: schedule("* * * * *")}, []string{onLost}},
		{&limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{Labels: labels}}}, []string{"limpet_identity"}},
		{&limpetv1.Command{Kind: &limpetv1.Command_PutWorkerLabels{PutWorkerLabels: &limpetv1.PutWorkerLabels{Labels: labels}}}, []string{"limpet_identity"}},
	} {
		for no, want := range map[*fsm.Refusal][]string{nil: c.keys, {Code: fsm.CodeConflict}: nil} {
			n.result.Refusal = no
			header := http.Header{}
			_, err := (&call.Cluster{Backend: n}).Propose(request.WithHTTPWarnings(t.Context(), header), "try", c.cmd)
			if got := header.Values(limpetv1.HeaderWarning); !slices.EqualFunc(got, want, strings.Contains) {
				t.Errorf("%T with the error %v: got the warnings %q, want warnings about %q", c.cmd.GetKind(), err, got, want)
			}
		}
	}
}
