package call

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/request"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

// These constants limit the size of one command that cancels or replays runs, because a node does nothing else while it
// applies a command.
const (
	maxIDsPerCommand   = 1000
	maxTasksPerCommand = 5000
)

const cancelledByRequest = "cancelled by request"

// CancelTasks cancels the runs and task runs with the given ids, and the unfinished runs that match the filter, which
// may be nil. It returns the ids of the cancelled task runs. After an error, some task runs may be cancelled.
func (d *Cluster) CancelTasks(ctx context.Context, t state.TenantID, actor string, ids []string, f *runfilter.Filter) ([]string, error) {
	if f != nil {
		// The filter must also find runs that the caller has just started through another node.
		if err := d.WaitUpToDate(ctx); err != nil {
			return nil, err
		}
		request.WarnOfUnknownWorkflowIDs(ctx, d.Backend.View(), f.Tenant, f.Workflows...)
		more, err := f.ToCancel(ctx, d.Backend.View())
		if err != nil {
			return nil, err
		}
		ids = append(ids, more...)
	}
	defer d.warnAboutFreeRuns(ctx, t, ids)
	out := []string{}
	for at, batch := range splitIntoBatches(d.Backend.View(), ids) {
		res, err := d.Propose(request.WithPart(ctx, batch), "cancel", &limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{
			TenantId: string(t), Ids: RemovePastRuns(ctx, d.Backend, t, batch), Reason: cancelledByRequest, Actor: actor,
		}}})
		if err != nil {
			return nil, addProgressToError(d.betterRefusal(ctx, t, err), "cancel", ids, at, len(out))
		}
		out = append(out, res.IDs...)
	}
	return out, nil
}

// CancelByTicket cancels a call, unless it has begun a step that runs at most once.
func (d *Cluster) CancelByTicket(ctx context.Context, t state.TenantID, run state.RunID) error {
	_, err := d.Propose(ctx, "cancel", &limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{
		TenantId: string(t), Ids: []string{string(run)}, Reason: cancelledByRequest, IsByTicket: true,
	}}})
	return err
}

// warnAboutFreeRuns warns if a cancellation has left out free runs.
func (d *Cluster) warnAboutFreeRuns(ctx context.Context, t state.TenantID, ids []string) {
	view := d.Backend.View()
	for _, id := range ids {
		if r := fsm.RunOfID(view, t, id); r != nil && view.IsGuarded(r) && !r.Status.Final() {
			d.Warn(ctx, fmt.Sprintf("free runs were not cancelled, because they save the state of sticky keys; for example, run %s saves %q", r.ID, r.Sticky.ID.Name()))
			return
		}
	}
}

// maxPastRunsPerReplay limits how many runs the filter of one call can select in the history. The call doesn't pace them.
const maxPastRunsPerReplay = 20_000

// ReplaySelection replays or retries the runs and task runs with the given ids, and the runs that match the filter, which
// may be nil. A filter without statuses selects only runs that have ended. A selected run that can't start again is left
// out, because a filter can't exclude it. After an error, some runs may have started again.
func (r *Replay) ReplaySelection(ctx context.Context, ids []string, f *runfilter.Filter) error {
	r.named = len(ids)
	if f != nil {
		more, err := r.selectRuns(ctx, f)
		if err != nil {
			return err
		}
		request.WarnOfUnknownWorkflowIDs(ctx, r.cluster.Backend.View(), f.Tenant, f.Workflows...)
		ids, r.Options.Selection = append(ids, more...), f.Describe(r.cluster.Backend.View())
	}
	done, err := r.Apply(ctx, ids)
	if err != nil {
		return addProgressToError(err, r.verb(), ids, done, len(r.TaskRuns))
	}
	return nil
}

// selectRuns returns the ids of the runs in the state and in the history that a filter selects.
func (r *Replay) selectRuns(ctx context.Context, f *runfilter.Filter) ([]string, error) {
	// The filter must also find runs that the caller has just started through another node.
	if err := r.cluster.WaitUpToDate(ctx); err != nil {
		return nil, err
	}
	view := r.cluster.Backend.View()
	ids, err := f.ToReplay(ctx, view)
	if err != nil {
		return nil, err
	}
	if !view.Has(feature.RunRetries) {
		r.cluster.Warn(ctx, "runs in the history were not replayed, because the upgrade of the cluster has not finished")
		return ids, nil
	}
	if err := r.cluster.RequireWholeHistory(f); err != nil {
		return nil, err
	}
	limit := len(ids) + maxPastRunsPerReplay
	resume, err := r.cluster.VisitPast(ctx, view, f, state.RunEnd{}, func(p *PastRun) bool {
		ids = append(ids, string(p.End.Run))
		return len(ids) <= limit
	})
	if err == nil && (len(ids) > limit || resume != nil) {
		err = input.Invalid("filter", f.Describe(view), fmt.Sprintf("selects or checks too many runs in the history; one request can %s %d", r.verb(), maxPastRunsPerReplay),
			"select a shorter time, or use `limpet run "+r.verb()+"`, which has no limit")
	}
	return ids, err
}

// ReplayTasks repeats task runs together with the tasks that depend on them, and complete runs; see
// [Replay.ReplaySelection]. It returns the ids of the replayed task runs, and warns about runs that it leaves out.
func (d *Cluster) ReplayTasks(ctx context.Context, t state.TenantID, actor string, ids []string, f *runfilter.Filter) ([]string, error) {
	r, err := d.NewReplay(ctx, &limpetv1.ReplayTasks{TenantId: string(t), Actor: actor})
	if err != nil {
		return nil, err
	}
	if err := r.ReplaySelection(ctx, ids, f); err != nil {
		return nil, err
	}
	for _, left := range r.Result.GetSkipped() {
		if left.GetCode() != cause.FreeRunNotRepeated.Name() {
			d.Warn(ctx, fmt.Sprintf("%d run(s) were not replayed, for example %s: %s", left.GetRuns(), left.GetExampleRun(), left.GetText()))
		}
	}
	for _, note := range r.Result.GetNotes() {
		request.Warn(ctx, nil, fmt.Sprintf("%d replayed run(s), for example %s: %s", note.GetRuns(), note.GetExampleRun(), note.GetText()))
	}
	return append([]string{}, r.TaskRuns...), nil
}

// addProgressToError adds to err how many of the ids were processed before the batch that starts at the index at, and
// how many task runs were changed. Without these numbers, the caller would repeat the whole request, and a repeated
// replay restarts runs that have ended in the meantime.
func addProgressToError(err error, what string, ids []string, at, acted int) error {
	if at == 0 {
		return err
	}
	done := fmt.Sprintf("only the first %d of %d IDs were processed (%d task runs); the other %d were not, starting with %q", at, len(ids), acted, len(ids)-at, ids[at])
	todo := "then send only the IDs that were not processed"
	switch what {
	case "cancel":
		todo = "then send the same request: it does not change runs that have ended"
	case "retry":
		todo = "then send the same request: it runs no completed task again"
	}
	no, ok := errors.AsType[*fsm.Refusal](err)
	if !ok {
		return apierror.Unavailable("%s, or their result is unknown: %v; try again in a second, %s", done, err, todo)
	}
	some := *no
	want, hint := no.Sentence()
	some.Want = want + "; before this error, " + done
	if no.Code == fsm.CodeExhausted {
		some.Want = done + ": the cluster is overloaded"
	}
	some.Hint = strings.TrimPrefix(hint+"; "+todo, "; ")
	return apierror.WithRetryAfter(&some, apierror.RetryAfter(err))
}

// splitIntoBatches splits the ids of runs and task runs into batches, one for each command. It yields the index of the
// first id of each batch, and the ids. A run with more tasks than the limit gets its own batch.
func splitIntoBatches(view state.View, ids []string) iter.Seq2[int, []string] {
	return func(yield func(int, []string) bool) {
		for at := 0; at < len(ids); {
			end := at + nextBatchSize(view, ids[at:])
			if !yield(at, ids[at:end]) {
				return
			}
			at = end
		}
	}
}

// nextBatchSize returns how many of the ids go into the next command. The id of a task run counts as
// all tasks of its run, because they may depend on it.
func nextBatchSize(view state.View, ids []string) int {
	tasks, seen := 0, map[state.RunID]bool{}
	for i, id := range ids {
		run, ok := view.Run(state.RunID(id))
		if t, found := view.TaskRun(state.TaskRunID(id)); !ok && found {
			run, ok = view.Run(t.Run)
		}
		if ok && !seen[run.ID] {
			seen[run.ID] = true
			tasks += len(run.Tasks)
		}
		if hasTooManyTasks := i > 0 && tasks > maxTasksPerCommand; i == maxIDsPerCommand || hasTooManyTasks {
			return i
		}
	}
	return len(ids)
}
