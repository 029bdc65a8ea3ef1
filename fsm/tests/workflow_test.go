package fsm_test

import (
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// The numbers of the sticky strategies must be the same as in the definitions that workers send.
func TestEachStrategyHasItsName(t *testing.T) {
	for s, want := range map[definition.Strategy]string{definition.StrategyNone: "NONE", definition.StrategySoft: "SOFT", definition.StrategyHard: "HARD", 3: "NONE"} {
		if wire := limpetv1.Strategy_name[int32(s)]; s.String() != want || wire != "" && wire != "STRATEGY_"+want {
			t.Errorf("strategy %d is %s, and %s on the wire; want %s", s, s, wire, want)
		}
	}
}

// A workflow keeps its ID, its name as it was first written, and its creation time. Each new definition creates a
// version, numbered from 1.
func TestVersionsOfWorkflow(t *testing.T) {
	b := newTestCluster(t)
	b.now = 10
	first := b.apply(putDefinition(b, newDefinition("Invoice", "a")))
	b.now = 20
	second := b.apply(putDefinition(b, newDefinition("Invoice", "a", "b")))
	v := b.m.View()
	w, ok := v.Workflow(testTenant, "invoice")
	want := state.Workflow{ID: state.WorkflowID(first.IDs[1]), Tenant: testTenant, Name: "Invoice", Latest: state.VersionID(second.IDs[0]), Versions: 2, CreatedWall: 11}
	if !ok || *w != want || second.IDs[1] != first.IDs[1] {
		t.Errorf("the workflow is %+v, want %+v", w, want)
	}
	for i, res := range []fsm.Result{first, second} {
		x, ok := v.Version(state.VersionID(res.IDs[0]))
		if !ok || x.Order != int64(i+1) || x.CreatedWall != int64(i*10+11) || len(x.Tasks) != i+1 || x.Workflow != w.ID || x.Tenant != testTenant {
			t.Errorf("version %d is %+v, want the data of its registration", i+1, x)
		}
	}
	if _, ok := v.Workflow("another", "Invoice"); ok {
		t.Error("another tenant sees the workflow")
	}
}
