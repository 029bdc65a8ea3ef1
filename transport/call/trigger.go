package call

import (
	"context"
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/apierror"
)

// Trigger starts a run and returns its id. If another run holds the idempotency key, the error is a
// [apierror.CollisionError].
func (d *Cluster) Trigger(ctx context.Context, t state.TenantID, spec *limpetv1.RunSpec) (string, error) {
	ids, err := d.trigger(ctx, t, false, []*limpetv1.RunSpec{spec})
	if err != nil {
		return "", err
	}
	return ids[0], nil
}

// TriggerAll starts runs and returns their ids in the same order. If other runs hold the idempotency keys of some of
// them, it starts the rest and returns a [apierror.CollisionError]. Any other refusal applies to all runs.
func (d *Cluster) TriggerAll(ctx context.Context, t state.TenantID, specs []*limpetv1.RunSpec) ([]string, error) {
	return d.trigger(ctx, t, true, specs)
}

func (d *Cluster) trigger(ctx context.Context, t state.TenantID, bulk bool, specs []*limpetv1.RunSpec) ([]string, error) {
	name := specs[0].GetWorkflow()
	what := "start workflow " + name
	res, err := d.Propose(ctx, what, &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{
		TriggerRuns: &limpetv1.TriggerRuns{TenantId: string(t), Runs: specs},
	}})
	if no, isRefused := apierror.RefusalOf(err); isRefused && no.Why.Code == cause.CallRecordNeeded {
		res, err = d.continueFailedCall(ctx, t, what, specs[0], no.Why.Args[0])
	}
	if err != nil {
		return nil, err
	}
	if len(res.IDs) != len(specs) {
		return nil, apierror.Unavailable("start workflow %q: requested %d runs, but the cluster started %d", name, len(specs), len(res.IDs))
	}
	if len(res.Taken) == 0 {
		return res.IDs, nil
	}
	e := &apierror.CollisionError{Workflow: specs[res.Taken[0]].GetWorkflow(), IsBulkCall: bulk}
	taken := slices.Sorted(slices.Values(res.Taken))
	for i, id := range res.IDs {
		if _, collides := slices.BinarySearch(taken, i); collides {
			e.Collisions = append(e.Collisions, apierror.Collision{RefusedRunID: specs[i].GetRunId(), HolderRunID: id}) //nolint:gosec // the code above has checked that res.IDs is as long as specs
		} else {
			e.Started = append(e.Started, id)
		}
	}
	return nil, e
}

// ReleaseKey frees an idempotency key, and returns the id of the run that held it. If run is not empty, the key is
// freed only if this run holds it.
func (d *Cluster) ReleaseKey(ctx context.Context, t state.TenantID, actor, key string, run state.RunID) (string, error) {
	res, err := d.Propose(ctx, "release idempotency key "+key, &limpetv1.Command{Kind: &limpetv1.Command_ReleaseKey{
		ReleaseKey: &limpetv1.ReleaseKey{TenantId: string(t), Key: key, RunId: string(run), Actor: actor},
	}})
	if err != nil {
		return "", err
	}
	return res.IDs[0], nil
}
