package fsm_test

import (
	"fmt"
	"slices"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
)

// workerGroupsWithAction returns the groups of equal workers that have registered the action.
func workerGroupsWithAction(p *scenarioPlayer, action string) []*state.Profile {
	return slices.Collect(p.m.View().Profiles(testTenant, action))
}

func TestEqualWorkersShareProfile(t *testing.T) {
	one := func() *limpetv1.RegisterWorker {
		return &limpetv1.RegisterWorker{
			Name: "one", Actions: []string{"w:a", "w:b"}, Slots: []*limpetv1.SlotRequest{{Type: "cpu", Units: 2}},
			Labels: []*limpetv1.Label{{Key: "disk", Text: "1"}, {Key: "limpet.place", Text: "p1"}},
		}
	}
	for _, c := range []struct {
		name   string
		change func(w *limpetv1.RegisterWorker)
		want   int
	}{
		{"the same", func(*limpetv1.RegisterWorker) {}, 1},
		{"another name", func(w *limpetv1.RegisterWorker) { w.Name = "two" }, 1},
		{"another place", func(w *limpetv1.RegisterWorker) { w.Labels[1].Text = "p2" }, 1},
		{"no place", func(w *limpetv1.RegisterWorker) { w.Labels = w.Labels[:1] }, 1},
		{"other actions", func(w *limpetv1.RegisterWorker) { w.Actions = []string{"w:a"} }, 2},
		{"another label", func(w *limpetv1.RegisterWorker) { w.Labels[0].Text = "2" }, 2},
		{"a label of another key", func(w *limpetv1.RegisterWorker) { w.Labels[0].Key = "disc" }, 2},
		{"a number for a text", func(w *limpetv1.RegisterWorker) {
			w.Labels[0] = &limpetv1.Label{Key: "disk", IsNumber: true, Number: 1}
		}, 2},
		{"more slots", func(w *limpetv1.RegisterWorker) { w.Slots[0].Units = 3 }, 2},
		{"other slots", func(w *limpetv1.RegisterWorker) { w.Slots[0].Type = "gpu" }, 2},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			first, second := one(), one()
			first.WorkerId, second.WorkerId = p.nextID(), p.nextID()
			c.change(second)
			p.registerWorker(first)
			p.registerWorker(second)
			if got := workerGroupsWithAction(p, "w:a"); len(got) != c.want {
				t.Errorf("there are %d groups, want %d", len(got), c.want)
			}
			w := workerGroupsWithAction(p, "w:a")[0].Worker()
			if w.ID != "" || w.Tenant != testTenant || !w.HasAction("w:a") || len(w.Labels) != 1 || len(w.Slots) != 1 {
				t.Errorf("the sample worker of the group is %+v, want the properties of the group without an ID", w)
			}
			verifyReplay(t, p.testCluster)
		})
	}
}

func TestProfileEndsWithLastWorker(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("register one 1 disk=a w:a", "register two 1 disk=a w:a", "register three 1 disk=a w:a w:b")
	for _, c := range []struct {
		play string
		a, b int
	}{
		{"label one disk=b", 3, 1},   // this separates workers one and two into two groups
		{"label two disk=b", 2, 1},   // workers one and two are in the same group again
		{"label three disk=b", 2, 1}, // this worker is alone in its group
		{"label three zone=x", 2, 1},
		{"lose one", 2, 1},
		{"lose three", 2, 1},
		{"sleep 1h", 1, 0}, // the lost workers were removed from the state
		{"lose two", 1, 0},
		{"sleep 1h", 0, 0},
	} {
		p.playLines(c.play)
		if got := fmt.Sprint(len(workerGroupsWithAction(p, "w:a")), len(workerGroupsWithAction(p, "w:b"))); got != fmt.Sprint(c.a, c.b) {
			t.Errorf("after %q there are %s groups, want %d and %d", c.play, got, c.a, c.b)
		}
	}
	if n := len(workerGroupsWithAction(p, "w")); n != 0 {
		t.Errorf("%d groups have the action \"w\", want 0", n)
	}
	verifyReplay(t, p.testCluster)
}
