package call

import (
	"context"
	"fmt"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// PauseQueue and PauseDrop determine what happens when a schedule of a paused workflow is due: its run is queued, or no
// run starts. SDKs write these words in capitals.
const (
	PauseQueue = "queue"
	PauseDrop  = "drop"
)

// ParsePauseOption parses the word [PauseQueue] or [PauseDrop]. It returns true for PauseDrop. An empty word means
// PauseQueue.
func ParsePauseOption(field, word string) (bool, error) {
	switch {
	case word == "", strings.EqualFold(word, PauseQueue):
		return false, nil
	case strings.EqualFold(word, PauseDrop):
		return true, nil
	}
	return false, input.Invalid(field, word, "must be queue or drop", "")
}

// PauseWorkflow pauses a workflow, changes the settings of its pause, or unpauses it.
func (d *Cluster) PauseWorkflow(ctx context.Context, t state.TenantID, c *limpetv1.PauseWorkflow) (*state.Workflow, error) {
	c.TenantId = string(t)
	about := "unpause workflow "
	if c.GetPaused() {
		about = "pause workflow "
	}
	res, err := d.Propose(ctx, about+c.GetWorkflow(), &limpetv1.Command{Kind: &limpetv1.Command_PauseWorkflow{PauseWorkflow: c}})
	if err != nil {
		return nil, err
	}
	view, w, ok, err := Find(ctx, d, func(v state.View) (*state.Workflow, bool) { return v.WorkflowByID(state.WorkflowID(res.IDs[0])) })
	if err == nil && !ok { // the workflow was deleted in the meantime
		err = refusal.New(fsm.CodeNotFound, "workflow", c.GetWorkflow(), cause.Because(cause.WorkflowUnknown))
	}
	if err != nil {
		return nil, err
	}
	if c.GetPaused() && view.IsFreeWorkflow(w) && view.Has(feature.GuardedFreeRuns) {
		d.Warn(ctx, fmt.Sprintf("the pause doesn't stop the free runs of workflow %q, because they save the state of sticky keys", w.Name))
	}
	return w, nil
}
