package call

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/request"
)

const (
	// batchRecordBytes is the size of a command's records at which the next run gets another command.
	batchRecordBytes = 1 << 20
	// maxRecordBytes limits the records that one run needs, so that they fit into a command together with a full batch.
	maxRecordBytes = 14 << 20
	// maxPastAttempts limits how often a command is built again because its view of the history was outdated.
	maxPastAttempts = 4
)

// pastCollector collects the records from the history that one command needs. fsm/run_replay.go explains why they are safe to use.
type pastCollector struct {
	cluster *Cluster
	tenant  state.TenantID
	view    state.View // taken before any record is read

	records    [][]byte
	recordOf   map[state.RunID]int             // indexes in records
	replayed   map[state.RunID]*state.Archived // the runs that the command starts again
	bytes      int
	hasUnknown bool // an id is neither in the state nor in the history
}

// proposeWithPast proposes the command that build returns for the ids that it returns. It builds the command again if a run
// has moved to the history in the meantime, or if the records have become too old. If the command is nil, the result is empty.
func (d *Cluster) proposeWithPast(
	ctx context.Context, t state.TenantID, what string, build func(*pastCollector) (fsm.Command, []string, error),
) (fsm.Result, error) {
	var salt []string // the state machine stores the result "not found", so the next command needs another request id
	for attempt := 1; ; attempt++ {
		past := &pastCollector{cluster: d, tenant: t, view: d.Backend.View(), recordOf: map[state.RunID]int{}, replayed: map[state.RunID]*state.Archived{}}
		cmd, ids, err := build(past)
		if err != nil || cmd == nil {
			return fsm.Result{}, err
		}
		res, err := d.Propose(request.WithPart(ctx, slices.Concat(ids, salt)), what, cmd)
		no, isRefused := errors.AsType[*fsm.Refusal](err)
		switch {
		case !isRefused || attempt == maxPastAttempts:
			return res, err
		case no.Why.Code == cause.RecordOld:
		case (no.Why.Code == cause.ReplayedUnknown || no.Why.Code == cause.TaskRunUnknown) && !past.hasUnknown:
			salt = append(salt, "again")
		default:
			return res, err
		}
	}
}

// find looks up a run in the state and then in the history. id names the run or one of its task runs. It returns nil if
// there is no such run.
func (p *pastCollector) find(ctx context.Context, id string) (*state.Archived, error) {
	a, err := p.findInStateOrHistory(ctx, id)
	p.hasUnknown = p.hasUnknown || a == nil
	return a, err
}

func (p *pastCollector) findInStateOrHistory(ctx context.Context, id string) (*state.Archived, error) {
	if err := cpubudget.Yield(ctx); err != nil {
		return nil, err
	}
	if r := fsm.RunOfID(p.view, p.tenant, id); r != nil {
		return p.view.Archive(r), nil
	}
	a, err := findPast(ctx, p.cluster.Backend.LatestPast, p.tenant, id)
	if a != nil && p.isInState(a) {
		return nil, nil // id belongs to a task that the run has lost with another version
	}
	return a, err
}

func (p *pastCollector) isInState(a *state.Archived) bool {
	_, ok := p.view.Run(a.Run.ID)
	return ok
}

// addRecord adds the record of a run that starts again, unless the run is in the state and no parent needs its result.
func (p *pastCollector) addRecord(a *state.Archived) {
	p.replayed[a.Run.ID] = a
	if _, hasResult := p.recordOf[a.Run.ID]; hasResult || !p.isInState(a) {
		p.encode(a)
	}
}

func (p *pastCollector) encode(a *state.Archived) {
	record := a.Encode(nil)
	if i, ok := p.recordOf[a.Run.ID]; ok { // the earlier record may contain only the result
		p.bytes, p.records[i] = p.bytes-len(p.records[i])+len(record), record
		return
	}
	p.recordOf[a.Run.ID] = len(p.records)
	p.records, p.bytes = append(p.records, record), p.bytes+len(record)
}

// addRun adds the records that the planned replay of the run in a needs, and returns the plans of the child runs that it
// continues. If the error is a refusal, the run can't start again, and nothing was added.
func (p *pastCollector) addRun(ctx context.Context, a *state.Archived, plan *fsm.ReplayPlan, options *limpetv1.ReplayTasks) ([]*fsm.ReplayPlan, error) {
	reject := func(why cause.Reason) error {
		return refusal.New(fsm.CodeConflict, "external_ids", string(a.Run.ID), why)
	}
	if !p.view.Has(feature.RunRetries) {
		if p.isInState(a) {
			return nil, nil
		}
		return nil, p.cluster.Require(feature.RunRetries)
	}
	replayed, results, plans := []*state.Archived{withoutRepeatedOutputs(a, plan)}, []*state.Archived{}, []*fsm.ReplayPlan{plan}
	seen, size := map[state.RunID]bool{a.Run.ID: true}, 0
	countSize := func(record *state.Archived) {
		if !p.isInState(record) {
			size += record.Size()
		}
	}
	countSize(replayed[0])
	for i := 0; i < len(plans) && size <= maxRecordBytes; i++ {
		for _, wanted := range plans[i].Children {
			child, err := p.findInStateOrHistory(ctx, string(wanted.Run))
			switch {
			case err != nil:
				return nil, err
			case child == nil && wanted.IsContinued:
				return nil, reject(cause.Because(cause.ChildNotStored, string(wanted.Run)))
			case child == nil || seen[wanted.Run] || size > maxRecordBytes:
			case wanted.IsContinued && fsm.IsReplacedInRetry(child):
				result := &state.Archived{Run: child.Run, Tasks: child.Tasks}
				results, size = append(results, result), size+result.Size()
			case wanted.IsContinued && (child.Run.Status == state.Failed || child.Run.Status == state.Cancelled):
				childPlan, no := fsm.PlanChildRetry(p.view, child, options)
				if no != nil {
					return nil, reject(cause.Because(cause.ChildNotRetried, string(wanted.Run)).From(no.Why))
				}
				seen[wanted.Run], replayed, plans = true, append(replayed, child), append(plans, childPlan)
				countSize(child)
			case wanted.IsStep && child.Run.Status.Final() && (!p.isInState(child) || !p.isInState(plans[i].Record)):
				// A child in the state can have left it when the command is applied.
				result := &state.Archived{Run: child.Run, Tasks: child.Tasks}
				results, size = append(results, result), size+result.Size()
			}
		}
	}
	if size > maxRecordBytes {
		return nil, reject(cause.Because(cause.RecordTooLarge, strconv.Itoa(size), strconv.Itoa(maxRecordBytes)))
	}
	for _, record := range replayed {
		p.addRecord(record)
	}
	for _, record := range results {
		if _, has := p.recordOf[record.Run.ID]; !has {
			p.encode(cmp.Or(p.replayed[record.Run.ID], record)) // a run must never return with only its result
		}
	}
	return plans[1:], nil
}

// withoutRepeatedOutputs returns a record without the outputs of its tasks if the plan keeps none of them.
func withoutRepeatedOutputs(a *state.Archived, plan *fsm.ReplayPlan) *state.Archived {
	if plan.Kept > 0 || a.Size() < batchRecordBytes || a.Run.Status != state.Completed {
		return a
	}
	smaller := *a
	smaller.Tasks = nil
	for _, t := range a.Tasks {
		empty := *t
		empty.Output = nil
		smaller.Tasks = append(smaller.Tasks, &empty)
	}
	return &smaller
}

// message returns the records for a command, or nil if there are none.
func (p *pastCollector) message() *limpetv1.PastRuns {
	if len(p.records) == 0 {
		return nil
	}
	return &limpetv1.PastRuns{Records: p.records, ReadAt: int64(p.view.Now())}
}

// versionText describes the version of a run whose workflow has another latest version.
func versionText(v state.View, r *state.Run) string {
	own := v.MustVersion(r.Version)
	latest := v.MustVersion(v.MustWorkflow(r.Workflow).Latest)
	return fmt.Sprintf("the run keeps version %d of the workflow %q with its tasks and timeouts, but the latest version is %d", own.Order, own.Name, latest.Order)
}

// continueFailedCall starts the run spec with the record of the call failed, which it continues; see fsm/class_continued_call.go.
func (d *Cluster) continueFailedCall(ctx context.Context, t state.TenantID, what string, spec *limpetv1.RunSpec, failed string) (fsm.Result, error) {
	if err := d.WaitUpToDate(ctx); err != nil {
		return fsm.Result{}, err
	}
	return d.proposeWithPast(ctx, t, what, func(past *pastCollector) (fsm.Command, []string, error) {
		a, err := past.find(ctx, failed)
		if no, isRefused := apierror.RefusalOf(err); isRefused && no.Code == fsm.CodeNotFound { // a node that is down may have the record
			return nil, nil, apierror.Unavailable("could not read the failed call %s from the history: %v", failed, err)
		}
		if err != nil {
			return nil, nil, err
		}
		if a != nil {
			needed := &state.Archived{Run: a.Run, Tasks: a.Tasks, DurableLogs: a.DurableLogs, Steps: a.Steps, Children: a.Children}
			if needed.Size()+len(spec.GetInput()) <= maxRecordBytes {
				past.encode(needed)
			}
		}
		c := &limpetv1.TriggerRuns{TenantId: string(t), Runs: []*limpetv1.RunSpec{spec}, Past: cmp.Or(past.message(), &limpetv1.PastRuns{})}
		return &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: c}}, []string{failed}, nil
	})
}

// ForgetStep proposes the command c. It adds the record of a call that has left the state.
func (d *Cluster) ForgetStep(ctx context.Context, c *limpetv1.ForgetStep) error {
	_, err := d.proposeWithPast(ctx, state.TenantID(c.GetTenantId()), "forget the step", func(past *pastCollector) (fsm.Command, []string, error) {
		complete := proto.CloneOf(c)
		if c.GetRunId() != "" {
			a, err := past.find(ctx, c.GetRunId())
			if err != nil {
				return nil, nil, err
			}
			if a != nil && !past.isInState(a) && a.Size() > maxRecordBytes {
				return nil, nil, refusal.New(fsm.CodeConflict, "run", c.GetRunId(), cause.Because(cause.RecordTooLarge, strconv.Itoa(a.Size()), strconv.Itoa(maxRecordBytes)))
			}
			if a != nil {
				past.addRecord(a)
			}
			complete.Past = past.message()
		}
		return &limpetv1.Command{Kind: &limpetv1.Command_ForgetStep{ForgetStep: complete}}, []string{c.GetRunId()}, nil
	})
	return err
}
