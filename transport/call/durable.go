package call

import (
	"context"
	"errors"
	"strconv"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// RestoreTask queues an evicted task run before one of its steps ends. id is the id of the task run, or of a run with a
// single task. RestoreTask returns false if the task run was not evicted, so that there was nothing to do.
func (d *Cluster) RestoreTask(ctx context.Context, t state.TenantID, actor, id string) (restored bool, err error) {
	res, err := d.Propose(ctx, "restore task run "+id, &limpetv1.Command{Kind: &limpetv1.Command_RestoreTask{
		RestoreTask: &limpetv1.RestoreTask{TenantId: string(t), TaskRunId: id, Actor: actor},
	}})
	return err == nil && !res.Ignored, d.betterRefusal(ctx, t, err)
}

// StepPosition is the position of a step of a durable task.
type StepPosition struct {
	Task         state.TaskRunID
	Branch, Node int64
}

// BranchTask runs a durable task again from a step. Earlier steps keep their results. from.Task is the id of the task run,
// or of a run with a single task. If from.Branch is 0, the step is on the current branch. BranchTask returns the position
// of the step on the new branch.
func (d *Cluster) BranchTask(ctx context.Context, t state.TenantID, actor string, from StepPosition) (to StepPosition, err error) {
	if from.Node < 1 {
		return to, input.Invalid("node_id", strconv.FormatInt(from.Node, 10), "must be the number of a step, which is 1 or higher", "")
	}
	if err := input.NotNegative("branch_id", from.Branch); err != nil {
		return to, err
	}
	res, err := d.proposeWithPast(ctx, t, "branch task run "+string(from.Task), func(past *pastCollector) (fsm.Command, []string, error) {
		a, err := past.find(ctx, string(from.Task))
		if a != nil {
			if plan, no := fsm.PlanReplay(past.view, a, fsm.TaskIndexesOf(a.Run, string(from.Task)), nil, ""); no == nil {
				_, err = past.addRun(ctx, a, plan, nil)
			} else {
				past.addRecord(a) // the state machine refuses the command, and names the right field
			}
		}
		return &limpetv1.Command{Kind: &limpetv1.Command_BranchTask{BranchTask: &limpetv1.BranchTask{
			TenantId: string(t), TaskRunId: string(from.Task), Node: from.Node, Branch: from.Branch, Actor: actor, Past: past.message(),
		}}}, []string{string(from.Task)}, err
	})
	if err != nil {
		return to, err
	}
	to.Task, to.Node = state.TaskRunID(res.IDs[0]), from.Node
	to.Branch, err = strconv.ParseInt(res.IDs[2], 10, 64)
	return to, err
}

// betterRefusal returns err unchanged, unless the command was refused because its run has moved to the history. Then the
// returned error says so.
func (d *Cluster) betterRefusal(ctx context.Context, t state.TenantID, err error) error {
	if no, ok := errors.AsType[*fsm.Refusal](err); ok {
		if better := RefusalForPastRun(ctx, d.Backend, t, no); better != no {
			return better
		}
	}
	return err
}
