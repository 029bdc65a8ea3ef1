package fsm_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/fsm"
)

func TestNews(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines(
		"workflow s SOFT a b:a", "workflow h HARD a", "worker one 4 s h", "trigger r s", "start r.a", "trigger x h", "start x.a", "worker two 4 s h",
		"detach one", "attach one", "lose one", "sleep 1s",
	)
	var got []string
	m := fsm.NewMachine()
	for _, e := range p.entries {
		out := m.Apply(e)
		for _, n := range out.News {
			what := n.Name
			if n.Run != "" {
				what = p.nameOf(string(n.Run)) + " from " + n.FromName + " to " + n.Name
			}
			got = append(got, map[fsm.NewsKind]string{fsm.LeaseLive: "live", fsm.LeaseSuspect: "suspect", fsm.LeaseLost: "lost", fsm.PinMoved: "moved", fsm.PinReleased: "released"}[n.Kind]+" "+what)
			if n.Seq == 0 || n.Wall == 0 || string(n.Tenant) != testTenant {
				t.Errorf("%+v has no number, time or tenant", n)
			}
		}
	}
	want := []string{"live one", "live two", "suspect one", "live one", "lost one", "moved r from one to two"}
	if !slices.Equal(got, want) {
		t.Errorf("the news are %s, want %s", strings.Join(got, ", "), strings.Join(want, ", "))
	}
}

func TestOutcomeReportsWaits(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow n NONE a", "trigger r n", "sleep 3s", "worker one 4 n")
	var waited []time.Duration
	m := fsm.NewMachine()
	for _, e := range p.entries {
		waited = append(waited, m.Apply(e).Waited...)
	}
	if len(waited) != 1 || waited[0] != 3*time.Second {
		t.Errorf("the task runs waited %v, want 3s", waited)
	}
}
