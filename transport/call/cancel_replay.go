package call

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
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

// CancelTasks cancels the runs and task runs with the given ids, and the unfinished runs that match the filter, which
// may be nil. It returns the ids of the cancelled task runs. After an error, some task runs may be cancelled.
func (d *Cluster) CancelTasks(ctx context.Context, t state.TenantID, actor string, ids []string, f *runfilter.Filter) ([]string, error) {
	ids, err := d.appendMatchingIDs(ctx, ids, f, findRunsToCancel)
	if err != nil {
		return nil, err
	}
	return d.changeTasks(ctx, t, "cancel", ids, func(ids []string) fsm.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{
			TenantId: string(t), Ids: RemovePastRuns(ctx, d.Backend, t, ids), Reason: "cancelled by request", Actor: actor,
		}}}
	})
}

// ReplayTasks repeats task runs together with the tasks that depend on them, and complete runs. It is like
// [Cluster.CancelTasks], but a filter without statuses selects only runs that have ended.
func (d *Cluster) ReplayTasks(ctx context.Context, t state.TenantID, actor string, ids []string, f *runfilter.Filter) ([]string, error) {
	ids, err := d.appendMatchingIDs(ctx, ids, f, d.findRunsToReplay)
	if err != nil {
		return nil, err
	}
	return d.changeTasks(ctx, t, "replay", ids, func(ids []string) fsm.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: &limpetv1.ReplayTasks{TenantId: string(t), Ids: ids, Actor: actor}}}
	})
}

func findRunsToCancel(ctx context.Context, v state.View, f *runfilter.Filter) ([]string, error) {
	return f.ToCancel(ctx, v)
}

// findRunsToReplay returns the ids of the runs that a filter selects for a replay. It leaves out runs that the cluster
// would refuse, because a filter can't exclude them, and one of them would stop the replay of all others.
func (d *Cluster) findRunsToReplay(ctx context.Context, v state.View, f *runfilter.Filter) ([]string, error) {
	ids, err := f.ToReplay(ctx, v)
	var withoutWorker []string
	ids = slices.DeleteFunc(ids, func(id string) bool {
		r := v.MustRun(state.RunID(id))
		if fsm.LacksWorkerForReplay(v, r) {
			withoutWorker = append(withoutWorker, id)
			return true
		}
		return r.FreesKey()
	})
	if len(withoutWorker) > 0 {
		d.Warn(ctx, fmt.Sprintf("%d run(s) were not replayed, because the worker in their metadata %s is gone; the first is %s",
			len(withoutWorker), limpetv1.MetadataWorker, withoutWorker[0]))
	}
	return ids, err
}

// appendMatchingIDs adds the ids of runs that match a filter to the given ids. The parameter list is the function that
// finds them. If the filter is nil, appendMatchingIDs returns the given ids unchanged.
func (d *Cluster) appendMatchingIDs(
	ctx context.Context, ids []string, f *runfilter.Filter, list func(context.Context, state.View, *runfilter.Filter) ([]string, error),
) ([]string, error) {
	if f == nil {
		return ids, nil
	}
	// The filter must also find runs that the caller has just started through another node.
	if err := d.WaitUpToDate(ctx); err != nil {
		return nil, err
	}
	more, err := list(ctx, d.Backend.View(), f)
	return append(ids, more...), err
}

// changeTasks proposes one command for each batch of ids, and returns the ids of the task runs that were changed. The
// function command returns the command for a batch, and what names the operation in errors.
func (d *Cluster) changeTasks(ctx context.Context, t state.TenantID, what string, ids []string, command func(ids []string) fsm.Command) ([]string, error) {
	out := []string{}
	for at, batch := range splitIntoBatches(d.Backend.View(), ids) {
		res, err := d.Propose(request.WithPart(ctx, batch), what, command(batch))
		if no, ok := errors.AsType[*fsm.Refusal](err); ok {
			if past := RefusalForPastRun(ctx, d.Backend, t, no); past != no {
				err = past
			}
		}
		if err != nil {
			return nil, addProgressToError(err, what, ids, at, len(out))
		}
		out = append(out, res.IDs...)
	}
	return out, nil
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
	if what == "cancel" {
		todo = "then send the same request: it does not change runs that have ended"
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
		if i == maxIDsPerCommand || i > 0 && tasks > maxTasksPerCommand {
			return i
		}
	}
	return len(ids)
}
