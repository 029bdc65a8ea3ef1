package call

import (
	"context"
	"errors"
	"slices"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/clusterapi"
	"github.com/limpet-dev/limpet/internal/cpubudget"
	"github.com/limpet-dev/limpet/transport/apierror"
)

// Past returns a tenant's finished run that is no longer in the state, and a view in which it can be read. id is the id
// of the run or of one of its task runs. If the history has no such run, the returned run is nil. If only nodes that don't
// answer can have it, the error is a refusal with [fsm.CodeNotFound] that says so.
func Past(ctx context.Context, b clusterapi.Backend, tenant state.TenantID, id string) (state.View, *state.Archived, error) {
	view := b.View()
	a, err := findPast(ctx, b.Past, tenant, id)
	if a == nil {
		return view, nil, err
	}
	return view.Past(a), a, nil
}

// findPast implements [Past] with one of the backend's methods for the search.
func findPast(
	ctx context.Context, search func(context.Context, state.TenantID, string) (*state.Archived, error), tenant state.TenantID, id string,
) (*state.Archived, error) {
	var a *state.Archived
	err := cpubudget.Wait(ctx, func() (err error) { // let other work use the processor, because the search may wait for other nodes
		// A later record can lack the task run, because the run has changed to a version without its task.
		if a, err = search(ctx, tenant, id); a != nil && string(a.Run.ID) != id {
			if a, err = search(ctx, tenant, string(a.Run.ID)); a != nil && !slices.ContainsFunc(a.Tasks, func(t *state.TaskRun) bool { return string(t.ID) == id }) {
				a = nil
			}
		}
		return err
	})
	if _, busy := errors.AsType[*cpubudget.BusyError](err); busy {
		return nil, err
	}
	if errors.Is(err, clusterapi.ErrOnlyOnSilentNodes) {
		return nil, apierror.NotFound("id", id, "the nodes that answer have no such run, but a node that is down may have it in its history",
			"check the ID, or try again when all nodes run")
	}
	if err != nil {
		return nil, apierror.Unavailable("could not search the history for run %q: %v", id, err)
	}
	if a == nil || a.Run.Tenant != tenant {
		return nil, nil
	}
	return a, nil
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
		Want: "the run ended with status " + a.Run.Status.String() + " and moved to the history",
		Hint: "to run all its tasks again, use `limpet run replay " + string(a.Run.ID) + "`; `limpet run retry` runs only the failed ones",
	}
}

// RemovePastRuns returns the given ids of runs and task runs without those that are in the history. Their runs have ended,
// so there is nothing to cancel. RemovePastRuns keeps all ids after an unknown one, because the command is refused anyway.
func RemovePastRuns(ctx context.Context, b clusterapi.Backend, tenant state.TenantID, ids []string) []string {
	view := b.View()
	out := make([]string, 0, len(ids))
	for i, id := range ids {
		if fsm.RunOfID(view, tenant, id) != nil {
			out = append(out, id)
		} else if a, _ := findPast(ctx, b.Past, tenant, id); a == nil {
			return append(out, ids[i:]...)
		}
	}
	return out
}
