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
	accepted := make([]forward.Offer, 0, len(offers))
	saturationRefusal := forward.Refusal{Reason: limpetv1.PeerRefused_SATURATED}
	memoryRefusal := forward.Refusal{Reason: limpetv1.PeerRefused_SATURATED}
	acceptedBytes := 0
	for _, offer := range offers {
		id := string(offer.Command.GetRequestId())
		if err := p.refuseForMemory(&offer, acceptedBytes); err != nil {
			memoryRefusal.IDs = append(memoryRefusal.IDs, id)
			memoryRefusal.Memory, memoryRefusal.After = err, err.After
			continue
		}
		// A command that is queued or applied already starts no additional runs.
		if fsm.TraitsOf(offer.Command).Runs && !p.queue.has(id) && !fsm.WasApplied(p.cfg.Applied(), offer.Command) {
			runs, mandatory := countNewRuns(offer.Command, p.cfg.Applied)
			if !p.loadControl.admit(runs, mandatory || offer.Resent, now) {
				saturationRefusal.IDs = append(saturationRefusal.IDs, id)
				continue
			}
		}
		accepted = append(accepted, offer)
		acceptedBytes += len(offer.Data)
	}
	if len(memoryRefusal.IDs) > 0 {
		refusals = append(refusals, memoryRefusal)
	}
	if len(saturationRefusal.IDs) > 0 {
		saturationRefusal.After = p.loadControl.retryAfter()
		refusals = append(refusals, saturationRefusal)
	}
	if withoutSpace := p.queue.put(accepted); len(withoutSpace) > 0 {
		refusals = append(refusals, forward.Refusal{Reason: limpetv1.PeerRefused_OVERLOADED, IDs: withoutSpace})
	}
	return refusals
}

// countNewRuns returns how many runs a command starts, and whether the leader must accept them. It must accept children
// of running tasks, because their parents wait for them. It must also accept events that start no runs, because tasks
// may wait for them.
func countNewRuns(cmd fsm.Command, view func() state.View) (runs int, mandatory bool) {
	demand := fsm.DemandOf(cmd)
	if len(demand.Events) > 0 {
		v, tenant := view(), state.TenantID(cmd.GetPushEvents().GetTenantId())
		for _, event := range demand.Events {
			demand.Roots += v.CountStartedWorkflows(tenant, event.GetKey())
			for _, verdict := range event.GetVerdicts() {
				demand.Roots += len(verdict.GetMatches())
			}
		}
	}
	return demand.Roots + demand.Children, demand.Roots == 0
}
