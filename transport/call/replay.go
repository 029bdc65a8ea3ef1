package call

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/choice"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// Codes of the notes about runs that start again. A run that is left out has the code of its refusal.
const (
	NoteOldVersion      = "OLD_VERSION"
	NoteNewVersion      = "NEW_VERSION"
	NoteRestarted       = "RESTARTED"
	NoteChildrenUnknown = "CHILDREN_UNKNOWN"
	NoteCallRepeated    = "CALL_REPEATED"
	NoteStepsKept       = "STEPS_KEPT"
	NoteChildRun        = "CHILD_RUN"
)

const (
	// DefaultRetryRate is the number of runs per second that a retry starts again. It leaves most of a small cluster, and of
	// the services that the tasks call, to new runs.
	DefaultRetryRate = 200
	// MaxRetryRate is the highest rate that a request can choose.
	MaxRetryRate = 100_000
)

// IfStateGoneNames returns the actions for a sticky run whose state is gone, in the order of [limpetv1.IfStateGone].
func IfStateGoneNames() []string { return []string{"skip", "restart", "continue"} }

// ParseIfStateGone converts the name of an action in a request. An empty name means skip.
func ParseIfStateGone(field, name string) (limpetv1.IfStateGone, error) {
	i := slices.Index(IfStateGoneNames(), name)
	if i < 0 && name != "" {
		return 0, input.Invalid(field, name, "must be "+choice.Or(IfStateGoneNames()), "")
	}
	return limpetv1.IfStateGone(max(i, 0)), nil
}

// Replay replays or retries runs for one call, and collects what it has done. It plans each run as the state machine
// will, reads the records that the plan needs from the history, and proposes them in batches.
type Replay struct {
	// Options contains the fields that all commands share.
	Options *limpetv1.ReplayTasks
	// IsPreview makes Apply change nothing, and only fill Result.
	IsPreview bool
	// IsForced also starts the calls that are outdated; see replay_outdated.go.
	IsForced bool
	// Result describes the runs, and TaskRuns contains the IDs of the task runs that have started again.
	Result   *limpetv1.RetryRunsResponse
	TaskRuns []string

	cluster *Cluster
	// named is the number of ids at the beginning of the list that the caller has named. Unless the options contain
	// ended_by, such a run is refused instead of being left out.
	named   int
	counted map[state.RunID]bool // the runs in Result
	// childByKey contains the present children of the task runs in hasReadParent.
	hasReadParent map[state.TaskRunID]bool
	childByKey    map[string]state.RunID
	// began is the cluster time from which retries count as part of this one.
	began state.Instant
	// outdated is the result of FindOutdatedCalls, or nil before it was called.
	outdated map[state.RunID]cause.Reason
}

// NewReplay returns a Replay with the given options, which it completes. A retry is limited to the runs that have ended
// by now, unless the options say otherwise.
func (d *Cluster) NewReplay(ctx context.Context, options *limpetv1.ReplayTasks) (r *Replay, err error) {
	if options.GetKeepCompleted() || options.GetLatest() {
		if err := d.Require(feature.RunRetries); err != nil {
			return nil, err
		}
	}
	// An old state could lack a run that the caller has just started or retried through another node.
	if err := d.WaitUpToDate(ctx); err != nil {
		return nil, err
	}
	if options.GetKeepCompleted() && options.GetEndedBy() == 0 {
		options.EndedBy = int64(d.Backend.View().Now())
	}
	if options.GetOperation() == "" {
		options.Operation, err = NewID()
	}
	return &Replay{
		Options: options, Result: &limpetv1.RetryRunsResponse{}, cluster: d, began: d.Backend.View().Now(),
		counted: map[state.RunID]bool{}, hasReadParent: map[state.TaskRunID]bool{}, childByKey: map[string]state.RunID{},
	}, err
}

func (r *Replay) verb() string {
	if r.Options.GetKeepCompleted() {
		return "retry"
	}
	return "replay"
}

// replayBatch contains the runs of one command.
type replayBatch struct {
	view          state.View
	size          int      // number of the caller's ids that the batch covers, including those that are left out
	ids, children []string // for the command
	plans         []*fsm.ReplayPlan
	childTasks    int // number of all tasks of the children
	isChild       map[state.RunID]bool
	refusals      []*fsm.Refusal  // of the runs that are left out, whose IDs are in Got
	isChosen      map[string]bool // the caller's ids that the batch can cover
}

// chosenTasks returns the indexes of all tasks of a run that the caller has chosen, by any of its ids.
func (b *replayBatch) chosenTasks(r *state.Run) (indexes []int) {
	for i, id := range r.Tasks {
		if b.isChosen[string(r.ID)] || b.isChosen[string(id)] {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

// Apply starts the runs and task runs with the given ids again. It returns how many of the ids it has handled, which are
// all unless there is an error.
func (r *Replay) Apply(ctx context.Context, ids []string) (done int, err error) {
	if r.outdated == nil {
		defer func() { r.outdated = nil }()
		if err := r.FindOutdatedCalls(ctx, ids); err != nil {
			return 0, err
		}
	}
	for done < len(ids) {
		var b *replayBatch
		res, err := r.cluster.proposeWithPast(ctx, state.TenantID(r.Options.GetTenantId()), r.verb(), func(past *pastCollector) (_ fsm.Command, _ []string, err error) {
			if b, err = r.nextBatch(ctx, past, ids[done:], r.named-done); err != nil || r.IsPreview || len(b.ids) == 0 {
				return nil, nil, err
			}
			return r.command(past, b), ids[done : done+b.size], nil
		})
		if err != nil {
			return done, err
		}
		r.addToResult(b, res)
		done += b.size
	}
	return done, nil
}

// nextBatch plans as many of the ids as fit into one command. The caller has named the first named of them.
func (r *Replay) nextBatch(ctx context.Context, past *pastCollector, ids []string, named int) (*replayBatch, error) {
	b := &replayBatch{view: past.view, isChild: map[state.RunID]bool{}, isChosen: map[string]bool{}}
	ids = ids[:min(len(ids), maxIDsPerCommand)]
	for _, id := range ids {
		b.isChosen[id] = true
	}
	tasks, isCounted := 0, map[state.RunID]bool{}
	for i, id := range ids {
		if past.bytes >= batchRecordBytes && i > 0 {
			break
		}
		a, err := past.find(ctx, id)
		switch {
		case err != nil:
			return nil, err
		case a == nil && i < named && r.IsPreview:
			return nil, refusal.New(fsm.CodeNotFound, "external_ids["+strconv.Itoa(i)+"]", id, cause.Because(cause.ReplayedUnknown))
		case a == nil && i < named:
			b.size, b.ids = len(ids), append(b.ids, ids[i:]...)
			return b, nil // the state machine refuses the command, and names the id
		case a == nil: // the history has deleted the run since the search
			b.size, past.hasUnknown = i+1, false
			continue
		case !isCounted[a.Run.ID]:
			isCounted[a.Run.ID], tasks = true, tasks+len(a.Tasks)
		}
		if i > 0 && tasks+b.childTasks > maxTasksPerCommand {
			break
		}
		b.size = i + 1
		err = r.addToBatch(ctx, past, b, a, id)
		if no, isRefused := errors.AsType[*fsm.Refusal](err); isRefused && (i >= named || r.Options.GetEndedBy() != 0) {
			leftOut := *no
			leftOut.Got = string(a.Run.ID)
			b.refusals = append(b.refusals, &leftOut)
		} else if err != nil {
			return nil, err
		}
	}
	return b, nil
}

// addToBatch plans the run in a, whose ID or whose task run's ID is id.
func (r *Replay) addToBatch(ctx context.Context, past *pastCollector, b *replayBatch, a *state.Archived, id string) error {
	if r.counted[a.Run.ID] && r.Options.GetEndedBy() != 0 {
		return nil // it was continued with its parent
	}
	plan, no := fsm.PlanReplay(past.view, a, b.chosenTasks(a.Run), r.Options, "external_ids")
	if no != nil {
		return no
	}
	if r.Options.GetKeepCompleted() && r.Options.GetSelection() != "" {
		if err := r.refuseReplacedChild(ctx, past, a.Run); err != nil {
			return err
		}
	}
	if why, isOutdated := r.outdated[a.Run.ID]; isOutdated && !b.isChild[a.Run.ID] {
		return refusal.New(fsm.CodeConflict, "external_ids", string(a.Run.ID), why)
	}
	children, err := past.addRun(ctx, a, plan, r.Options)
	if err != nil {
		return err
	}
	b.ids, b.plans = append(b.ids, id), append(append(b.plans, plan), children...)
	for _, child := range children {
		b.children, b.isChild[child.Record.Run.ID] = append(b.children, string(child.Record.Run.ID)), true
		b.childTasks += len(child.Record.Tasks)
	}
	return nil
}

// refuseReplacedChild returns a refusal if the parent of a run has started another run with the same key. That run does the
// work, so a filter must not select the failed one.
func (r *Replay) refuseReplacedChild(ctx context.Context, past *pastCollector, run *state.Run) error {
	if run.ChildKey == "" {
		return nil
	}
	if !r.hasReadParent[run.ParentTaskRun] {
		parent, err := past.findInStateOrHistory(ctx, string(run.ParentTaskRun))
		if err != nil {
			return err
		}
		if r.hasReadParent[run.ParentTaskRun] = true; parent != nil {
			for _, child := range parent.Children {
				r.childByKey[child.Unmarked()] = child.Run
			}
		}
	}
	if other := r.childByKey[run.ChildKey]; other != "" && other != run.ID {
		return refusal.New(fsm.CodeConflict, "external_ids", string(run.ID), cause.Because(cause.ChildReplaced, string(other)))
	}
	return nil
}

func (r *Replay) command(past *pastCollector, b *replayBatch) fsm.Command {
	c := &limpetv1.ReplayTasks{TenantId: r.Options.GetTenantId(), Actor: r.Options.GetActor()}
	if past.view.Has(feature.RunRetries) { // during an upgrade, runs in memory can still be replayed
		c = proto.CloneOf(r.Options)
		if c.GetLatest() {
			c.Selection += " version=latest"
		}
		if action := c.GetIfStateGone(); action != 0 {
			c.Selection += " if-state-gone=" + IfStateGoneNames()[action]
		}
		c.Selection = strings.TrimSpace(c.GetSelection())
	}
	c.Ids, c.Children, c.Past = b.ids, b.children, past.message()
	return &limpetv1.Command{Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: c}}
}

// addToResult adds the runs of a batch to the result. res is the result of its command.
func (r *Replay) addToResult(b *replayBatch, res fsm.Result) {
	r.TaskRuns = append(r.TaskRuns, res.IDs...)
	hasStarted := map[state.TaskRunID]bool{}
	for _, id := range res.IDs {
		hasStarted[state.TaskRunID(id)] = true
	}
	for _, p := range b.plans {
		run := p.Record.Run
		switch {
		case r.counted[run.ID]:
		case r.IsPreview || slices.ContainsFunc(run.Tasks, func(id state.TaskRunID) bool { return hasStarted[id] }):
			r.addRun(b, p)
		default:
			addNote(&r.Result.Skipped, cause.RunStartedAgain.Name(), string(run.ID), say.Reason(cause.Because(cause.RunStartedAgain)))
		}
	}
	for _, no := range b.refusals {
		why := no.Why
		if why.Code == cause.ChildNotRetried {
			why = why.Causes[0] // clients offer the options that help the child
		}
		text, hint := no.Sentence()
		if hint != "" {
			text += "; " + hint
		}
		addNote(&r.Result.Skipped, why.Code.Name(), no.Got, text)
	}
}

// addRun adds a run that starts again to the result.
func (r *Replay) addRun(b *replayBatch, p *fsm.ReplayPlan) {
	out, run := r.Result, p.Record.Run
	id, name := string(run.ID), b.view.MustVersion(run.Version).Name
	r.counted[run.ID] = true
	out.Runs, out.Tasks, out.KeptTasks = append(out.Runs, id), out.GetTasks()+int64(p.Tasks), out.GetKeptTasks()+int64(p.Kept)
	i := slices.IndexFunc(out.GetWorkflows(), func(w *limpetv1.WorkflowRuns) bool { return w.GetWorkflow() == name })
	if i < 0 {
		i, out.Workflows = len(out.GetWorkflows()), append(out.Workflows, &limpetv1.WorkflowRuns{Workflow: name})
	}
	out.Workflows[i].Runs++
	switch {
	case p.IsOutdated:
		addNote(&out.Notes, NoteOldVersion, id, versionText(b.view, run))
	case p.HasMoved && !r.Options.GetLatest():
		addNote(&out.Notes, NoteNewVersion, id, "the run's version of the workflow was deleted, so it uses the latest version")
	}
	switch {
	case p.Restarts:
		addNote(&out.Notes, NoteRestarted, id, say.Reason(*p.StateGone)+", so it starts from the first task")
	case p.StateGone != nil:
		addNote(&out.Notes, p.StateGone.Code.Name(), id, say.Reason(*p.StateGone)+"; it continues without this state")
	}
	switch {
	case !b.view.MustVersion(run.Version).IsMethod():
	case p.Record.HasStepsOrCalls():
		addNote(&out.Notes, NoteStepsKept, id, "the call keeps its stored steps and its calls of other keys, which don't run again; the rest of its method does")
	case run.StartedWall != 0:
		addNote(&out.Notes, NoteCallRepeated, id, "the call has started before, and may have had an effect, which its method now repeats")
	}
	if p.MayRepeatChildren {
		addNote(&out.Notes, NoteChildrenUnknown, id, "an earlier release has stored the run without its child runs; if a failed task has started any, it starts new ones")
	}
	if b.isChild[run.ID] {
		addNote(&out.Notes, NoteChildRun, id, "the run is a failed child of another run in this retry, and continues with it")
	}
}

// addNote counts a run in the note with a code. The first run is the example.
func addNote(notes *[]*limpetv1.RetryNote, code, run, text string) {
	i := slices.IndexFunc(*notes, func(n *limpetv1.RetryNote) bool { return n.GetCode() == code })
	if i < 0 {
		i, *notes = len(*notes), append(*notes, &limpetv1.RetryNote{Code: code, ExampleRun: run, Text: text})
	}
	(*notes)[i].Runs++
}
