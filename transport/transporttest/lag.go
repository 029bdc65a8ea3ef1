package transporttest

import (
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// backlog contains the state of a node that lags behind the cluster, and the effects that it has not applied.
type backlog struct {
	view    state.View
	effects []fsm.Effect
}

// Lag makes the node keep its present state, like a node that receives log entries late. The node catches up when it
// proposes a command, waits for a barrier, or the test calls [Node.CatchUp] or [Node.CatchUpBySnapshot].
func (n *Node) Lag() {
	view := n.cluster.View()
	n.mu.Lock()
	defer n.mu.Unlock()
	n.backlog = &backlog{view: view}
}

// CatchUp applies the entries that the node has missed since [Node.Lag], all at once.
func (n *Node) CatchUp() {
	if b := n.takeBacklog(); b != nil {
		n.Hub.Wake(b.effects)
	}
}

// CatchUpBySnapshot ends [Node.Lag] as the installation of a snapshot does: the node doesn't know what has changed.
func (n *Node) CatchUpBySnapshot() {
	n.takeBacklog()
	n.Hub.Reset()
}

func (n *Node) takeBacklog() *backlog {
	n.mu.Lock()
	defer n.mu.Unlock()
	b := n.backlog
	n.backlog = nil
	return b
}

// notify passes the effects of an entry to the node's hub, or keeps them if the node lags.
func (n *Node) notify(effects []fsm.Effect) {
	n.mu.Lock()
	b := n.backlog
	if b != nil {
		b.effects = append(b.effects, effects...)
	}
	n.mu.Unlock()
	if b == nil {
		n.Hub.Wake(effects)
	}
}
