package parking

import (
	"context"
	"sync/atomic"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file lets a call bring the head of its parked key, or the fact that the key is new. That saves the log entry in which the
// leader would load the key. It is optional: without a usable read, the call waits for the leader's.

// maxTriggerReadWait limits how long a call waits for the disk of its node.
const maxTriggerReadWait = 10 * time.Millisecond

// TriggerLoader reads heads for the calls that one node receives. The zero value is ready for use.
type TriggerLoader struct {
	// isReading allows one read at a time, so that a disk that hangs delays only one call.
	isReading atomic.Bool
}

// AddLoad adds a read of the node's disk to a command that starts one call of a key that may be parked. It ignores other commands.
func (l *TriggerLoader) AddLoad(ctx context.Context, n Node, cmd fsm.Command) {
	trigger := cmd.GetTriggerRuns()
	if len(trigger.GetRuns()) != 1 || trigger.GetRuns()[0].GetVerdict().GetStickyKey() == nil {
		return
	}
	v := n.View()
	// While other keys are awaited, the leader needs its command anyway, and reads many keys more cheaply.
	if v.StoredTotal().ParkedKeys == 0 || v.CountAwaitedKeys() > 0 || !v.Has(feature.LoadsInTriggers) {
		return
	}
	id, isCall := keyOfCall(v, trigger)
	if !isCall || !v.MayBeParked(id) || isShortOfMemory(v, id) || !l.isReading.CompareAndSwap(false, true) {
		return
	}
	result := make(chan *limpetv1.LoadKeys, 1)
	go func() {
		var load *limpetv1.LoadKeys
		if b, err := readHeads(ctx, n, []state.KeyID{id}); err == nil && b.bytes <= runBytes { // the leader decides about large heads
			load = b.loadCommand().GetLoadKeys()
		}
		l.isReading.Store(false)
		result <- load
	}()
	overdue := time.NewTimer(maxTriggerReadWait)
	defer overdue.Stop()
	select {
	case trigger.Load = <-result:
	case <-overdue.C:
	}
}

// keyOfCall returns the key of a trigger's only run, if its workflow declares a sticky key.
func keyOfCall(v state.View, trigger *limpetv1.TriggerRuns) (_ state.KeyID, ok bool) {
	spec := trigger.GetRuns()[0]
	flow, ok := v.Workflow(state.TenantID(trigger.GetTenantId()), spec.GetWorkflow())
	if !ok {
		return "", false
	}
	space := v.MustVersion(flow.Latest).KeySpace
	return state.NewKeyID(flow.Tenant, space, spec.GetVerdict().GetStickyKey().GetKey()), space != ""
}
