package propose

import (
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/forward"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Enqueue adds commands to the queue. It returns the refused ones: commands that need memory while a node is short of
// it, new runs while the leader is saturated, and any command that does not fit into the queue.
func (p *Proposer) Enqueue(offers []forward.Offer) (refusals []forward.Refusal) {
	now := time.Now()
	taken := make([]forward.Offer, 0, len(offers))
	saturationRefusal := forward.Refusal{Reason: limpetv1.PeerRefused_SATURATED}
	memoryRefusal, acceptedBytes := saturationRefusal, 0
	for _, o := range offers {
		id := string(o.Command.GetRequestId())
		if err := p.refuseForMemory(&o, acceptedBytes); err != nil {
			memoryRefusal.IDs, memoryRefusal.Memory, memoryRefusal.After = append(memoryRefusal.IDs, id), err, err.After
			continue
		}
		// A command that is queued or applied already starts no additional runs.
		if fsm.TraitsOf(o.Command).Runs && !p.queue.has(id) && !fsm.WasApplied(p.cfg.Applied(), o.Command) {
			runs, mandatory := countNewRuns(o.Command, p.cfg.Applied)
			if !p.loadControl.admit(runs, mandatory || o.Resent, now) {
				saturationRefusal.IDs = append(saturationRefusal.IDs, id)
				continue
			}
		}
		taken = append(taken, o)
		acceptedBytes += len(o.Data)
	}
	if len(memoryRefusal.IDs) > 0 {
		refusals = append(refusals, memoryRefusal)
	}
	if len(saturationRefusal.IDs) > 0 {
		saturationRefusal.After = p.loadControl.retryAfter()
		refusals = append(refusals, saturationRefusal)
	}
	if full := p.queue.put(taken); len(full) > 0 {
		refusals = append(refusals, forward.Refusal{Reason: limpetv1.PeerRefused_OVERLOADED, IDs: full})
	}
	return refusals
}

// countNewRuns returns how many runs a command starts, and whether the leader must accept them. It must accept children
// of running tasks, because their parents wait for them. It must also accept events that start no runs, because tasks
// may wait for them.
func countNewRuns(cmd fsm.Command, view func() state.View) (runs int, mandatory bool) {
	d := fsm.DemandOf(cmd)
	if len(d.Events) > 0 {
		v, tenant := view(), state.TenantID(cmd.GetPushEvents().GetTenantId())
		for _, e := range d.Events {
			d.Roots += v.CountStartedWorkflows(tenant, e.GetKey())
			for _, x := range e.GetVerdicts() {
				d.Roots += len(x.GetMatches())
			}
		}
	}
	return d.Roots + d.Children, d.Roots == 0
}
