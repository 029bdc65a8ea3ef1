package state

import (
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// This file has the records about the ports of classes. fsm/class_port.go explains the rules.

// PortOptions describes a class that has ports in the code of one worker.
type PortOptions struct {
	// Keep is the time by which traffic renews the expiry of a stored key, or 0.
	Keep time.Duration
}

// Fields implements codec.Object.
func (x *PortOptions) Fields(c *codec.Codec) { codec.Num(c, 1, &x.Keep) }

// HasPorts reports whether any class of the worker has a port.
func (w *Worker) HasPorts() bool {
	return slices.ContainsFunc(w.Classes, func(c WorkerClass) bool { return c.Ports != nil })
}

// Traffic contains the latest reports of the nodes that have requests for the instance with the fence Fence.
type Traffic struct {
	Fence int64
	// Nodes is never empty, and has one entry for each node.
	Nodes []NodeTraffic
}

// Fields implements codec.Object.
func (t *Traffic) Fields(c *codec.Codec) {
	codec.Num(c, 1, &t.Fence)
	codec.Subs(c, 2, &t.Nodes)
}

// IsActive reports whether the traffic keeps its key from being idle. It accepts a nil receiver.
func (t *Traffic) IsActive() bool {
	return t != nil && slices.ContainsFunc(t.Nodes, func(n NodeTraffic) bool { return n.IsActive })
}

// NodeTraffic is the report of one node.
type NodeTraffic struct {
	// Node is empty if the key has just been loaded for a request, which no node has reported yet.
	Node NodeID
	// IsActive is false if the node only has answers that are open but silent.
	IsActive bool
	// Until is the end of the report, unless the node repeats it.
	Until Instant
	// Grace is the time that the node's open requests get when the key leaves.
	Grace time.Duration
}

// Fields implements codec.Object.
func (n *NodeTraffic) Fields(c *codec.Codec) {
	codec.Name(c, 1, &n.Node)
	codec.Flag(c, 2, &n.IsActive)
	codec.Num(c, 3, &n.Until)
	codec.Num(c, 4, &n.Grace)
}

// IsInUse reports whether a bound key has unfinished runs or active traffic, or awaits a call for its slow load.
func (v View) IsInUse(b *Binding) bool {
	return b.Traffic.IsActive() || b.AwaitsCallUntil != 0 || v.KeyHasRuns(b.ID)
}

// AdmitsRunsInGrace reports whether a leaving key still admits runs, because an open request at its ports may wait for one.
// A key that moves can't: its next run needs another worker, and later runs must not overtake that run.
func (v View) AdmitsRunsInGrace(b *Binding) bool {
	return b.Traffic != nil && b.LeavingSince != 0 && b.FreeRun == "" && b.End != KeyMoved && !b.HasFailedLoad && !b.IsRetired && v.Has(feature.CallsInGrace)
}
