// Package triggerexpr evaluates the expressions that decide whether a run starts: idempotency keys, sticky keys, the
// keys of concurrency limits, and filters on events. It also reads the worker that the metadata names.
//
// The state machine evaluates no expressions. The node that receives a call evaluates them, and
// adds the results to the command, together with the version of the workflow. If a newer version
// exists when the command is applied, the state machine rejects it, and the node evaluates the
// expressions again.
package triggerexpr

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expr/expression"
	"github.com/limpet-dev/limpet/internal/expr/keymeta"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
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
			checkKeyInMetadata(v, w, spec.GetVerdict().GetStickyKey(), spec.GetMetadata())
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

// addStickyKey adds the sticky key of a new run to its verdict, which can be nil, and returns the verdict. The key comes
// from the expression of the workflow, or else from the metadata. Without either, the verdict stays as it is.
func (ev *Evaluator) addStickyKey(b *evaluation, v state.View, w *state.Workflow, out *limpetv1.Verdict, run expression.Event) *limpetv1.Verdict {
	latest, ok := v.Version(w.Latest)
	if !ok {
		return out
	}
	var key *limpetv1.StickyKeyVerdict
	asked, err := keymeta.Read("metadata", run.Metadata)
	switch text := w.KeyRule(latest).Expression; {
	case text != "" && !v.Has(feature.StickyKeys):
		return out // the state machine refuses the runs of this workflow, while an event still starts other workflows
	case text != "":
		key = ev.evaluateStickyKey(b, text, new(run)) // a copy, so that runs without a key allocate nothing
	case err != nil: // only an older build can have stored such metadata, in a schedule or a finished run
		key = &limpetv1.StickyKeyVerdict{Fault: expression.Shorten(err.Error())}
	case asked.Key != "":
		key = &limpetv1.StickyKeyVerdict{Space: asked.Space, Key: asked.Key}
	default:
		return out
	}
	key.Release = asked.Release
	out = cmp.Or(out, &limpetv1.Verdict{VersionId: string(latest.ID)})
	out.StickyKey = key
	return out
}

// checkKeyInMetadata sets a fault in a workflow's own key, which can be nil, if the metadata asks for another key. It isn't for
// events, whose key can be meant for another workflow.
func checkKeyInMetadata(v state.View, w *state.Workflow, key *limpetv1.StickyKeyVerdict, metadata []byte) {
	asked, _ := keymeta.Read("", metadata) // an invalid entry asks for no key
	if asked.Key == "" || key.GetExpression() == "" || key.GetFault() != "" {
		return
	}
	if space := w.KeyRule(v.MustVersion(w.Latest)).Space; asked.Space != space || asked.Key != key.GetKey() {
		key.Fault = expression.Shorten(fmt.Sprintf("remove the metadata %s, because %q is not the workflow's own key %q",
			limpetv1.MetadataKey, asked.Space+"/"+asked.Key, space+"/"+key.GetKey()))
	}
}

// verdictForUnknownWorkflow returns a verdict without a version that contains the sticky key from the metadata, or nil if
// there is none. A node whose state is behind may not know a workflow yet, and its run must not start without this key.
func verdictForUnknownWorkflow(metadata []byte) *limpetv1.Verdict {
	asked, err := keymeta.Read("metadata", metadata)
	if err != nil || asked.Key == "" {
		return nil
	}
	return &limpetv1.Verdict{StickyKey: &limpetv1.StickyKeyVerdict{Space: asked.Space, Key: asked.Key, Release: asked.Release}}
}

// evaluateStickyKey evaluates the expression for the sticky key of a run. The state machine checks the key, unless it is
// unfit for the log.
func (ev *Evaluator) evaluateStickyKey(b *evaluation, text string, run *expression.Event) *limpetv1.StickyKeyVerdict {
	out := &limpetv1.StickyKeyVerdict{Expression: text}
	eval, err := ev.takeEvaluator(b, expression.Keys)
	if err != nil {
		out.Fault = expression.Shorten(err.Error())
		return out
	}
	got := eval.EvaluateStickyKey(text, run, max(1, min(maxSteps, b.stepsLeft)))
	b.stepsLeft -= got.Steps - got.SetupSteps
	switch {
	case len(got.Key) > expression.MaxText:
		out.Fault = fmt.Sprintf("the result has %d bytes, but the limit is %d bytes", len(got.Key), definition.MaxStickyKeyBytes)
	case !utf8.ValidString(got.Key):
		out.Fault = "the result is not valid UTF-8"
	default:
		out.Key, out.Fault = got.Key, got.Text
	}
	return out
}

// evaluateSchedule evaluates the keys for a command that starts a run of the schedule x, and adds them to the command.
// x is nil if the schedule doesn't exist.
func (ev *Evaluator) evaluateSchedule(ctx context.Context, v state.View, x *state.Schedule, c *limpetv1.FireSchedule) error {
	c.Verdict = nil
	if x == nil {
		return nil
	}
	w, ok := v.WorkflowByID(x.Workflow)
	if !ok {
		return nil
	}
	in := x.Input
	if latest, ok := v.Version(w.Latest); ok && x.Declared {
		in = latest.CronInput
	}
	b := ev.begin(ctx, string(x.Tenant))
	defer ev.finish(b)
	c.Verdict = ev.evaluateIdempotencyKey(b, v, w, in, c.GetMetadata())
	if v.Has(feature.StickyKeys) { // until then, a schedule that an older build has stored starts its runs as before
		c.Verdict = ev.addStickyKey(b, v, w, c.GetVerdict(), expression.Event{ID: string(x.RunOf(c.GetTick())), Payload: in, Metadata: c.GetMetadata()})
	}
	if v.Has(feature.NamedWorkers) {
		c.NamedWorker = keymeta.Worker(c.GetMetadata())
	}
	return b.err
}

// MayFail returns false if [Evaluator.CheckSchedule] can't find a fault in the schedule. It evaluates no expressions.
func MayFail(v state.View, x *state.Schedule) bool {
	w, ok := v.WorkflowByID(x.Workflow)
	if !ok || x.Fired != 0 {
		return false
	}
	latest := v.MustVersion(w.Latest)
	return x.HasFailed() || latest.Idempotency != nil || w.KeyRule(latest).Expression != "" || len(v.Unserved(latest)) > 0 || keymeta.MayHaveEntry(x.Metadata)
}

// CheckSchedule returns why the next run of a schedule can't start; see [fsm.CheckScheduledRun]. The schedule doesn't have
// to be in the state, but its workflow does. metadata is the metadata of the run. The error is as for [Evaluator.FillWithin].
func (ev *Evaluator) CheckSchedule(ctx context.Context, v state.View, x *state.Schedule, metadata []byte) (cause.Start, *fsm.Refusal, error) {
	c := &limpetv1.FireSchedule{Tick: x.Due, Metadata: metadata}
	if err := ev.evaluateSchedule(ctx, v, x, c); err != nil {
		return 0, nil, err
	}
	w := v.MustWorkflow(x.Workflow)
	if _, isStored := v.Schedule(x.ID); !isStored { // a stored schedule can be older than the workflow's key, and continues with that key
		checkKeyInMetadata(v, w, c.GetVerdict().GetStickyKey(), metadata)
	}
	result, no := fsm.CheckScheduledRun(v, w, c)
	return result, no, nil
}
