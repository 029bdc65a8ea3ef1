package call

import (
	"cmp"
	"context"
	"errors"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/clusterapi"
	"github.com/limpet-dev/limpet/internal/cpubudget"
	"github.com/limpet-dev/limpet/transport/apierror"
)

const (
	// maxPastRuns and maxPastBytes limit how much of the history one call of [PastRuns] reads. It reads complete runs,
	// and some of them have megabytes.
	maxPastRuns  = 10_000
	maxPastBytes = 512 << 20
)

// maxPastLookups limits how many ids of one call are searched for in the history.
const maxPastLookups = 100

// Past returns a tenant's finished run that is no longer in the state, and a view in which it can be read. id is the id
// of the run or of one of its task runs. If the history has no such run, the returned run is nil. If only nodes that don't
// answer can have it, the error is a refusal with [fsm.CodeNotFound] that says so.
func Past(ctx context.Context, b clusterapi.Backend, tenant state.TenantID, id string) (state.View, *state.Archived, error) {
	view := b.View()
	var a *state.Archived
	err := cpubudget.Wait(ctx, func() (err error) { // let other work use the processor, because the search may wait for other nodes
		a, err = b.Past(ctx, tenant, id)
		return err
	})
	if _, busy := errors.AsType[*cpubudget.BusyError](err); busy {
		return view, nil, err
	}
	if errors.Is(err, clusterapi.ErrOnlyOnSilentNodes) {
		return view, nil, apierror.NotFound("id", id, "the nodes that answer have no such run, but a node that is down may have it in its history",
			"check the ID, or try again when all nodes run")
	}
	if err != nil {
		return view, nil, apierror.Unavailable("could not search the history for run %q: %v", id, err)
	}
	if a == nil || a.Run.Tenant != tenant {
		return view, nil, nil
	}
	return view.Past(a), a, nil
}

// RefusalForPastRun returns a better refusal for a command that has not found its run. If the run is in the history, the new
// refusal says that the run has ended. RefusalForPastRun returns all other refusals unchanged.
func RefusalForPastRun(ctx context.Context, b clusterapi.Backend, tenant state.TenantID, no *fsm.Refusal) *fsm.Refusal {
	if no == nil || no.Code != fsm.CodeNotFound || !ids.Valid(no.Got) {
		return no
	}
	_, a, err := Past(ctx, b, tenant, no.Got)
	if err != nil || a == nil {
		return no
	}
	return &fsm.Refusal{
		Code: fsm.CodeConflict, Field: no.Field, Got: no.Got,
		Want: "the run ended with status " + a.Run.Status.String() + " and moved to the history, so it can no longer be changed",
		Hint: "to repeat it, run `limpet run replay " + string(a.Run.ID) + "`, which starts a new run with the same input",
	}
}

// RemovePastRuns returns the given ids of runs and task runs without those that are in the history. Their runs have ended,
// so there is nothing to cancel. RemovePastRuns searches the history for up to maxPastLookups ids, and keeps all further
// ids.
func RemovePastRuns(ctx context.Context, b clusterapi.Backend, tenant state.TenantID, ids []string) []string {
	view, looked := b.View(), 0
	out := make([]string, 0, len(ids))
	for _, id := range ids {
		_, run := view.Run(state.RunID(id))
		_, task := view.TaskRun(state.TaskRunID(id))
		if !run && !task && looked < maxPastLookups {
			looked++
			if _, a, err := Past(ctx, b, tenant, id); err == nil && a != nil {
				continue
			}
		}
		out = append(out, id)
	}
	return out
}

// PastRuns calls visit for the finished runs in a node's history, beginning with the run that ended last, until visit
// returns false. It reads up to maxPastRuns runs and maxPastBytes bytes, and reports whether it stopped at one of these
// limits. It returns an error if ctx ends or the node is too busy.
func PastRuns(ctx context.Context, b clusterapi.Backend, visit func(*state.Archived) bool) (more bool, err error) {
	runs, bytes := 0, 0
	var busy error
	err = b.PastRuns(func(a *state.Archived) bool {
		runs++
		bytes += a.Size()
		more = runs > maxPastRuns || bytes > maxPastBytes
		busy = cpubudget.Yield(ctx)
		return !more && busy == nil && visit(a)
	})
	if err != nil {
		return false, apierror.Unavailable("%v", err)
	}
	return more, cmp.Or(busy, ctx.Err())
}
