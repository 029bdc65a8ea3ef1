package explain_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/scheduler/explain"
	"github.com/limpet-dev/limpet/scheduler/schedulertest"
)

// groupsOf lists the groups in the tenant's list of waiting task runs, with their sizes.
func groupsOf(s *schedulertest.Script, tenant string) string {
	s.TB.Helper()
	l := explain.Explainer{}.Waiting(s.FSM.View(), state.TenantID(tenant), "", 100)
	var out []string
	for _, g := range l.GetGroups() {
		out = append(out, fmt.Sprintf("%s %s %d", g.GetCode(), g.GetDetail(), g.GetCount()))
	}
	for _, t := range l.GetTasks() {
		if !strings.Contains(fmt.Sprint(out), t.GetCode()+" "+t.GetDetail()) {
			s.TB.Errorf("task run belongs to no listed group: %v", t)
		}
	}
	slices.Sort(out)
	return strings.Join(out, ", ")
}

// The list of waiting task runs must contain only task runs of the given tenant, whatever they wait for.
func TestWaitingListIsPerTenant(t *testing.T) {
	s := schedulertest.NewScript(t)
	s.Play("flow none NONE a\nflow limit NONE a most=1\nflow pinned HARD a b<a\nflow full NONE a\nworker w 2 limit pinned full\nworker lost 1 pinned")
	s.Play("run x limit\nrun y limit\nrun p pinned on=lost\nrun n none\nsettle\nrun f full\nrun g full\nsettle\nlose lost\nrun q pinned on=w")
	const want = "CONCURRENCY_LIMIT limit 1, DISPATCHED_NOT_STARTED full 1, DISPATCHED_NOT_STARTED limit 1, NO_WORKER_REGISTERED none:a 1, " +
		"PARENTS_PENDING pinned 2, PIN_WORKER_FULL w 1, PIN_WORKER_LOST lost 1, SLOTS_FULL full:a 1"
	if got := groupsOf(s, schedulertest.Tenant); got != want {
		t.Errorf("own tenant: got\n  %s, want\n  %s", got, want)
	}
	if got := groupsOf(s, "22222222-2222-4222-8222-222222222222"); got != "" {
		t.Errorf("another tenant: got %s, want nothing", got)
	}
}

func TestWaitingListIncludesEachPausedWorkflow(t *testing.T) {
	s := schedulertest.NewScript(t)
	s.Play("flow f NONE a\nflow g HARD a\nworker w 9 f g")
	for _, flow := range []string{"f", "g"} {
		s.Apply(&limpetv1.Command{Kind: &limpetv1.Command_PauseWorkflow{PauseWorkflow: &limpetv1.PauseWorkflow{TenantId: schedulertest.Tenant, Workflow: flow, Paused: true}}})
	}
	s.Play("run x f\nrun y f\nrun z g on=w\nsettle")
	if got, want := groupsOf(s, schedulertest.Tenant), "WORKFLOW_PAUSED f 2, WORKFLOW_PAUSED g 1"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if l := (explain.Explainer{}).Waiting(s.FSM.View(), schedulertest.Tenant, "WORKFLOW_PAUSED", 10); len(l.GetTasks()) != 3 || l.GetMore() {
		t.Errorf("got the list %v, want all three task runs", l)
	}
	if got := groupsOf(s, "22222222-2222-4222-8222-222222222222"); got != "" {
		t.Errorf("another tenant: got %s, want nothing", got)
	}
}
