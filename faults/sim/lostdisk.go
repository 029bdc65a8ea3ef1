package sim

import (
	"fmt"
	"time"

	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/cluster/lostdata"
)

// addLostDisk lets a node forget its disk in one of five scenarios. In half of them, this happens at the worst moment: a
// minority of the nodes has been down, then all others crash, and only the node with the empty disk returns at once.
func (d randomizer) addLostDisk(p *Plan) {
	if !d.chance(0.2) {
		return
	}
	at := d.randomDuration(6*time.Second, p.Length-7*time.Second)
	nodes := make([]string, p.Nodes)
	for i, n := range d.Perm(p.Nodes) {
		nodes[i] = fmt.Sprintf("n%d", n+1)
	}
	p.Steps = append(p.Steps, Step{At: at, For: d.randomDuration(100*time.Millisecond, time.Second), Operation: ForgetDisk, Targets: nodes[:1]})
	if d.chance(0.5) {
		behind, complete := nodes[1:1+p.Nodes/2], nodes[1+p.Nodes/2:]
		away := d.randomDuration(3*time.Second, 5*time.Second)
		p.Steps = append(p.Steps,
			Step{At: at - away, For: away + 100*time.Millisecond, Operation: Crash, Targets: behind},
			Step{At: at, For: d.randomDuration(4*time.Second, 7*time.Second), Operation: Crash, Targets: complete},
		)
	}
}

// forgetDisk crashes a node and replaces its disk with an empty one. If another node has not caught up after a loss of
// its own, the disk stays, because the cluster would then wait for an operator.
func (w *world) forgetDisk(name string) {
	defer w.lockNode(name)()
	w.crashNode(name, false)
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, other := range w.initialNodes {
		stable := w.disks[other].stable
		term, _ := stable.GetUint64([]byte(logstore.TermKey)) // a store in memory returns no error
		if abstains, _ := lostdata.WasAbstaining(stable, term); abstains && other != name {
			return
		}
	}
	w.disks[name] = newDisk()
}
