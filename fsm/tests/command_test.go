package fsm_test

import (
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
)

func TestDemandOf(t *testing.T) {
	child := &limpetv1.RunSpec{ParentTaskRunId: "p"}
	for _, c := range []struct {
		name             string
		cmd              *limpetv1.Command
		roots, kids, evs int
	}{
		{"runs", &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{Runs: []*limpetv1.RunSpec{{}, child, {}}}}}, 2, 1, 0},
		{"a replay", &limpetv1.Command{Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: &limpetv1.ReplayTasks{Ids: []string{"a", "b"}}}}, 2, 0, 0},
		{"events", &limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{Events: []*limpetv1.Event{{}}}}}, 0, 0, 1},
		{"a cancel", &limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{Ids: []string{"a"}}}}, 0, 0, 0},
	} {
		d := fsm.DemandOf(c.cmd)
		if d.Roots != c.roots || d.Children != c.kids || len(d.Events) != c.evs {
			t.Errorf("%s: the demand is %+v, want the numbers of the test case", c.name, d)
		}
		if asks := d.Roots+d.Children+len(d.Events) > 0; asks != fsm.TraitsOf(c.cmd).Runs {
			t.Errorf("%s: the command asks for runs: %t, but its kind says %t", c.name, asks, !asks)
		}
	}
}

func TestReportOf(t *testing.T) {
	want := fsm.Attempt{Tenant: "t", Task: "r", Number: 3}
	for _, c := range []struct {
		cmd  *limpetv1.Command
		what fsm.Report
	}{
		{&limpetv1.Command{Kind: &limpetv1.Command_ReportStarted{ReportStarted: &limpetv1.ReportStarted{TenantId: "t", TaskRunId: "r", Attempt: 3}}}, fsm.Start},
		{&limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{TenantId: "t", TaskRunId: "r", Attempt: 3}}}, fsm.End},
		{&limpetv1.Command{Kind: &limpetv1.Command_ReportFailed{ReportFailed: &limpetv1.ReportFailed{TenantId: "t", TaskRunId: "r", Attempt: 3}}}, fsm.End},
		{&limpetv1.Command{Kind: &limpetv1.Command_ReportCancelled{ReportCancelled: &limpetv1.ReportCancelled{TenantId: "t", TaskRunId: "r", Attempt: 3}}}, fsm.End},
	} {
		what, got := fsm.ReportOf(c.cmd)
		if got != want || what != c.what {
			t.Errorf("%T is a report of kind %d about %+v, want the kind and attempt of the test case", c.cmd.GetKind(), what, got)
		}
		if got := fsm.TraitsOf(c.cmd).Report; got != c.what {
			t.Errorf("%T has the report kind %d in its traits, want the kind that ReportOf returns", c.cmd.GetKind(), got)
		}
	}
}
