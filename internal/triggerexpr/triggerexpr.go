// Package triggerexpr evaluates the expressions that decide whether a run starts: idempotency keys, sticky keys, the
// keys of concurrency limits, and filters on events. It also reads the worker that the metadata names.
//
// The state machine evaluates no expressions. The node that receives a call evaluates them, and
// adds the results to the command, together with the version of the workflow. If a newer version
// exists when the command is applied, the state machine rejects it, and the node evaluates the
// expressions again.
package triggerexpr

import (
	"context"
	"sync"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/cpubudget"
	"github.com/limpet-dev/limpet/internal/expression"
	"github.com/limpet-dev/limpet/internal/keymeta"
)

const (
	// maxSteps limits the steps of one expression, and maxEventSteps the steps of all expressions
	// for one event. A step takes about 0.1 µs. Only the budget for processor time limits a whole
	// command, so that the result for an event or a run doesn't depend on the others in its call.
	maxSteps      = 100_000
	maxEventSteps = 2_000_000
	// maxLimitSteps limits the steps for the key of one concurrency limit, and maxCommandLimitSteps
	// the steps for all of these keys of a command. If a key needs more steps, the leader evaluates
	// it later.
	maxLimitSteps        = 10_000
	maxCommandLimitSteps = 1_000_000
)

// Evaluator evaluates the expressions for the commands of one node. It is safe for use by multiple
// goroutines. The zero value is ready for use.
type Evaluator struct {
	// Budget limits the processor time of commands that don't belong to a call, such as the
	// commands of schedules. The budget of a call is in its context. Nil means no limit.
	Budget *cpubudget.Budget

	idleEvaluators [expression.Keys + 1]sync.Pool
}

// evaluation is the state while the expressions of one command are evaluated.
type evaluation struct {
	ctx        context.Context //nolint:containedctx // the context of the command
	endWork    func()
	err        error // reason why the evaluation ended early: the context has ended, or the node is too busy
	evaluators expression.Evaluators
	stepsLeft  int
	// limitStepsLeft is separate from stepsLeft, because a run is rejected if its idempotency key can't be evaluated, but
	// the leader can still evaluate the keys of limits.
	limitStepsLeft int
}

// maxTries limits how often the expressions for one command are evaluated. More than two tries are needed only if the
// workflow changes all the time.
const maxTries = 5

// Propose evaluates the expressions on which a command depends, adds their results to the command, and proposes it. If
// the workflow has changed in the meantime, the state machine rejects the command, and Propose tries again, up to 5
// times in total.
//
// Expressions that take more than a few steps use the budget for expensive work. If the evaluation
// can't finish, Propose returns a [*cpubudget.BusyError] or the error of ctx, and the command has
// no effect.
func (ev *Evaluator) Propose(ctx context.Context, view func() state.View, cmd fsm.Command, propose func(fsm.Command) (fsm.Result, error)) (fsm.Result, error) {
	for try := 1; ; try++ {
		if err := ev.FillWithin(ctx, view, cmd); err != nil {
			return fsm.Result{}, err
		}
		res, err := propose(cmd)
		if err != nil || res.Refusal == nil || res.Refusal.Why.Code != cause.VerdictOld || try == maxTries {
			return res, err
		}
		cmd = proto.CloneOf(cmd) // the previous command may still be in use
	}
}

// Fill evaluates the expressions for a command that starts runs, and adds their results to the command. It does nothing
// for other commands, and for workflows without such expressions.
func (ev *Evaluator) Fill(view func() state.View, cmd *limpetv1.Command) {
	_ = ev.FillWithin(context.Background(), view, cmd) // can't fail without a deadline and a budget
}

// FillWithin is like [Evaluator.Fill], but returns an error if ctx ends or the node is too busy.
// The command is then incomplete and must not be proposed.
func (ev *Evaluator) FillWithin(ctx context.Context, view func() state.View, cmd *limpetv1.Command) error {
	if tenant, specs := fsm.RunSpecsOf(cmd); len(specs) > 0 {
		return ev.evaluateRuns(ctx, view(), cmd, tenant, specs)
	}
	switch kind := cmd.GetKind().(type) {
	case *limpetv1.Command_PushEvents:
		return ev.evaluateEvents(ctx, view(), kind.PushEvents)
	case *limpetv1.Command_FireSchedule:
		if c := kind.FireSchedule; c.GetTick() != 0 {
			v := view()
			x, _ := v.Schedule(state.ScheduleID(c.GetScheduleId()))
			return ev.evaluateSchedule(ctx, v, x, c)
		}
	}
	return nil
}

// evaluateRuns evaluates the expressions for the runs in a command, and adds the results to their specs. An unknown
// workflow or a failed expression is no error here. Only the state machine can tell whether the run has to start: a
// later attempt of a task gets the child run of an earlier one, whatever has happened to the workflow since.
func (ev *Evaluator) evaluateRuns(
	ctx context.Context, v state.View, cmd *limpetv1.Command, tenant state.TenantID, specs []*limpetv1.RunSpec,
) error {
	b := ev.begin(ctx, string(tenant))
	defer ev.finish(b)
	for _, spec := range specs {
		if b.err != nil {
			break
		}
		spec.Verdict, b.stepsLeft = nil, maxSteps
		spec.NamedWorker = keymeta.Worker(spec.GetMetadata())
		if w, ok := v.Workflow(tenant, spec.GetWorkflow()); ok {
			spec.Verdict = ev.evaluateIdempotencyKey(b, v, w, spec.GetInput(), spec.GetMetadata())
			if spec.Verdict != nil { // the answer must be stored: if the same command arrives again after the key is free, it must not start another run
				cmd.Remember = true
			}
			spec.Verdict = ev.addStickyKey(b, v, w, spec.GetVerdict(), expression.Event{ID: spec.GetRunId(), Payload: spec.GetInput(), Metadata: spec.GetMetadata()})
			ev.evaluateLimitKeys(b, v, w, spec)
		} else {
			spec.Verdict = verdictForUnknownWorkflow(spec.GetMetadata())
		}
	}
	return b.err
}

// evaluateLimitKeys evaluates the keys of the workflow's concurrency limits, and adds them to the run's part of the
// command. If one of the keys fails or needs too many steps, it adds none of them, and the leader evaluates all.
func (ev *Evaluator) evaluateLimitKeys(b *evaluation, v state.View, w *state.Workflow, spec *limpetv1.RunSpec) {
	latest, ok := v.Version(w.Latest)
	if !ok || len(latest.Limits) == 0 || b.limitStepsLeft <= 0 {
		return
	}
	eval, err := ev.takeEvaluator(b, expression.Keys)
	if err != nil {
		return
	}
	found := make([]string, len(latest.Limits))
	event := &expression.Event{ID: spec.GetRunId(), Payload: spec.GetInput(), Metadata: spec.GetMetadata()}
	for i := range latest.Limits {
		got := eval.Evaluate(latest.Limits[i].Formula(), nil, event, maxLimitSteps)
		if b.limitStepsLeft -= got.Steps; got.Fault == expression.FaultCostly {
			b.limitStepsLeft = 0 // the other runs of the workflow are probably as expensive
		}
		if got.Fault != expression.FaultNone {
			return
		}
		earlier := eval.EarlierKey(latest.Limits[i].Formula(), got.Key, event, maxLimitSteps)
		found[i] = v.ChooseLimitKey(w.Tenant, w.ID, &latest.Limits[i], got.Key, earlier)
	}
	if spec.Verdict == nil {
		spec.Verdict = &limpetv1.Verdict{VersionId: string(latest.ID)}
	}
	spec.Verdict.Limits = found
}

// evaluateEvents evaluates the expressions of the workflows that the events trigger, and adds their results to the
// command.
func (ev *Evaluator) evaluateEvents(ctx context.Context, v state.View, c *limpetv1.PushEvents) error {
	b := ev.begin(ctx, c.GetTenantId())
	defer ev.finish(b)
	for _, e := range c.GetEvents() {
		b.stepsLeft = maxEventSteps + eventSteps(e)
		e.Verdicts, e.NamedWorker = nil, keymeta.Worker(e.GetMetadata())
		v.TriggeredBy(state.TenantID(c.GetTenantId()), e.GetKey(), func(x *state.Version) bool {
			w, ok := v.WorkflowByID(x.Workflow)
			if !ok {
				return true
			}
			out := ev.evaluateIdempotencyKey(b, v, w, e.GetPayload(), e.GetMetadata())
			out = ev.addStickyKey(b, v, w, out, expression.Event{ID: e.GetId(), Payload: e.GetPayload(), Metadata: e.GetMetadata()})
			if filters := v.FiltersIn(w.ID, e.GetScope()); len(filters) > 0 {
				if out == nil {
					out = &limpetv1.Verdict{VersionId: string(x.ID)}
				}
				out.Filters = int64(w.FiltersChanged)
				ev.matchFilters(b, filters, e, out)
			}
			if out != nil {
				e.Verdicts = append(e.Verdicts, out)
			}
			return b.err == nil
		})
		if out := verdictForUnknownWorkflow(e.GetMetadata()); out != nil {
			e.Verdicts = append(e.Verdicts, out)
		}
		if b.err != nil {
			break
		}
	}
	return b.err
}

// eventSteps returns the additional steps that expressions get for reading an event.
func eventSteps(e *limpetv1.Event) int { return len(e.GetPayload()) + len(e.GetMetadata()) }

// matchFilters evaluates the filters for an event. It adds the ids of the matching filters to out, and the error of the
// first filter that fails.
func (ev *Evaluator) matchFilters(b *evaluation, all []*state.Filter, e *limpetv1.Event, out *limpetv1.Verdict) {
	eval, err := ev.takeEvaluator(b, expression.Filters)
	event := &expression.Event{ID: e.GetId(), Key: e.GetKey(), Payload: e.GetPayload(), Metadata: e.GetMetadata()}
	for _, f := range all {
		if b.err != nil {
			return
		}
		got := expression.Result{Fault: expression.FaultBroken}
		if err != nil {
			got.Text = expression.Shorten(err.Error())
		} else {
			event.Filter = f.Payload
			got = eval.Evaluate(f.Expression, nil, event, max(1, min(maxSteps+eventSteps(e), b.stepsLeft)))
			b.stepsLeft -= got.Steps - got.SetupSteps
		}
		switch {
		case got.Holds:
			out.Matches = append(out.Matches, string(f.ID))
		case got.Fault != expression.FaultNone && out.GetFilterBroken() == "":
			out.FilterBroken, out.FilterFault = string(f.ID), got.Text
		}
	}
}

// evaluateIdempotencyKey evaluates the idempotency key of a run. It returns nil if the workflow has none.
func (ev *Evaluator) evaluateIdempotencyKey(b *evaluation, v state.View, w *state.Workflow, input, metadata []byte) *limpetv1.Verdict {
	latest, ok := v.Version(w.Latest)
	if !ok || latest.Idempotency == nil {
		return nil
	}
	out := &limpetv1.Verdict{VersionId: string(latest.ID)}
	eval, err := ev.takeEvaluator(b, expression.Keys)
	if err != nil {
		out.Fault = expression.Shorten(err.Error())
		return out
	}
	event := &expression.Event{Payload: input, Metadata: metadata}
	got := eval.Evaluate(latest.Idempotency.Expression, nil, event, max(1, min(maxSteps, b.stepsLeft)))
	b.stepsLeft -= got.Steps - got.SetupSteps
	out.Key, out.Fault = got.Key, got.Text
	if got.Fault == expression.FaultNone {
		out.Key = v.ChooseIdempotencyKey(w.Tenant, got.Key, eval.EarlierKey(latest.Idempotency.Expression, got.Key, event, maxSteps))
	}
	return out
}

// begin starts an evaluation for a tenant. The caller must call finish.
func (ev *Evaluator) begin(ctx context.Context, tenant string) *evaluation {
	b := &evaluation{stepsLeft: maxEventSteps, limitStepsLeft: maxCommandLimitSteps}
	b.ctx, b.endWork = ev.Budget.Begin(ctx, cpubudget.Caller{Tenant: tenant})
	return b
}

// waitForProcessor waits for processor time in the budget. It returns false if the evaluation must end.
func (b *evaluation) waitForProcessor() bool {
	if b.err == nil {
		b.err = cpubudget.Yield(b.ctx)
	}
	return b.err == nil
}

// takeEvaluator returns an takeEvaluator for a scope. It reuses idle evaluators, because creating one takes
// longer than most expressions.
func (ev *Evaluator) takeEvaluator(b *evaluation, scope expression.Scope) (*expression.Evaluator, error) {
	if b.evaluators[scope] == nil {
		b.evaluators[scope], _ = ev.idleEvaluators[scope].Get().(*expression.Evaluator)
	}
	e, err := b.evaluators.For(scope)
	if err == nil {
		e.YieldTo(b.waitForProcessor)
	}
	return e, err
}

// finish makes the evaluators available to other evaluations, and returns the permit for processor time.
func (ev *Evaluator) finish(b *evaluation) {
	cpubudget.Release(b.ctx) // the command now waits for Raft and needs no processor
	b.endWork()
	for scope, e := range b.evaluators {
		if e != nil {
			e.YieldTo(nil)
			ev.idleEvaluators[scope].Put(e)
		}
	}
}
