package sim_test

import (
	"testing"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/faults/sim"
)

// With each SDK, workers must register and execute tasks, clients must trigger runs and receive results, and both must
// continue after the crash of a node. Otherwise, the scenarios with SDKs test nothing.
func TestScenariosWithPublishedSDKs(t *testing.T) {
	for _, name := range []string{"typescript", "python", "go", "ruby"} {
		t.Run(name, func(t *testing.T) {
			p := sim.NewPlan(1)
			p.Nodes, p.Length, p.Steps = 3, 24*time.Second, nil
			p.Workers = []sim.WorkerPlan{{Slots: 3, Chips: 2, Zone: "a", Size: 3, SDK: name}, {Slots: 2, Zone: "b", Size: 2, SDK: name}}
			p.SDKClients = map[string]string{"c1": name, "c2": name, "c3": name}
			for i, workflow := range []string{"soft", "hard", "soft-parent", "plain", "hard-parent", "soft-wide", "fragile", "upgraded"} {
				// By chance, a task fails or a client cancels a run. Two runs of each workflow leave enough tasks that end.
				for n := range 2 {
					p.Steps = append(p.Steps, sim.Step{At: time.Duration(2*i+n) * time.Second, Operation: sim.Trigger, Targets: []string{workflow}})
				}
			}
			p.Steps = append(p.Steps, sim.Step{At: 7 * time.Second, For: 2 * time.Second, Operation: sim.CrashLeader})
			// By chance, no SDK may be connected to the leader. The second crash ends their streams in any case.
			p.Steps = append(p.Steps, sim.Step{At: 21 * time.Second, For: time.Second, Operation: sim.CrashAll})
			p.Sort()
			out := playScenario(t, p)
			if out.Failed() {
				reportOutcome(t, p, out)
			}
			seen := map[history.Kind]int{}
			for _, e := range out.History {
				if e.Kind != history.Delivered || (e.Output != "" && e.Status == "") {
					seen[e.Kind]++
				}
			}
			for kind, least := range map[history.Kind]int{history.WorkerAttach: 2, history.Received: 16, history.TaskEnd: 16, history.Delivered: 1, history.StreamEnded: 1} {
				if seen[kind] < least {
					t.Errorf("got %d events %s, want %d or more", seen[kind], kind, least)
				}
			}
		})
	}
}
