package sim

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/check"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file lets the ordinary methods of the class take steps, with the protocol of the libraries. methodstepcalls.go sends
// the requests. Unlike a library, the worker often sends a request although its attempt is cancelled, as if the cancellation
// had not arrived yet. So the nodes must often refuse a stale attempt.

// The names of the steps.
const (
	planStep  = "plan"
	payStep   = "pay"   // runs at most once
	toolStep  = "tool"  // its function takes inner steps
	modelStep = "model" // yields items
	speakStep = "speak" // yields items, and runs at most once
)

// methodStepNames returns the steps from which the calls of a key choose. They depend only on the key, so that a timer could
// mistake the steps of its predecessor for its own.
func methodStepNames(key string) []string {
	if strings.ContainsAny(key, "0246") {
		return []string{toolStep, toolStep, modelStep}
	}
	return []string{planStep, planStep, payStep}
}

// firstSeedWithSteps is higher than the random seeds in testdata/bug-seeds.txt, whose scripts must not change.
const firstSeedWithSteps = 60

// addMethodSteps makes the methods take steps in half of the scenarios with a class. Half of these kill workers in steps.
func (d randomizer) addMethodSteps(p *Plan) {
	hasClass := slices.ContainsFunc(p.Steps, func(s Step) bool {
		return s.Operation == UseClasses || s.Operation == UseStoredClass || s.Operation == UseLiveClass
	})
	if hasClass && p.Seed >= firstSeedWithSteps && d.chance(0.5) {
		p.Steps = append(p.Steps, Step{For: p.Length, Operation: TakeMethodSteps})
		if d.chance(0.5) {
			p.Steps = append(p.Steps, Step{At: p.Length / 4, For: p.Length / 2, Operation: KillDuringSteps})
		}
	}
}

// useMethodSteps makes the methods take steps from now on. For the given time, an operator cancels and retries running calls.
func (w *world) useMethodSteps(host string, length time.Duration) {
	w.takesMethodSteps.Store(true)
	w.background.Go(func() { w.settleHeldCalls(host) })
	for end := time.Now().Add(length); sleep(w.ctx, w.drawDurationBetween(0, time.Second)) == nil && time.Now().Before(end); {
		view := w.observer.latest().view
		running := slices.DeleteFunc(slices.Collect(view.Runs(false)), func(r *state.Run) bool {
			return r.Status.Final() || !isMethod(view.MustVersion(r.Version).Name) || !view.MustTaskRun(r.Tasks[0]).Status.Held()
		})
		if len(running) == 0 {
			continue
		}
		r := running[w.randomIndex(len(running))]
		w.background.Go(func() {
			if w.clients.cancelRun(w.ctx, host, string(r.ID)); w.chance(0.3) {
				w.forgetCaughtStep(host, r)
			}
			if !r.IsTimerCall() { // a timer tries again by itself
				w.clients.retryRun(w.ctx, host, string(r.ID))
			}
		})
	}
}

// replaceTimerWithSteps often makes a change replace a timer of its key that has steps, and waits for its next try.
func (w *world) replaceTimerWithSteps(key string, change *history.KeyData) {
	k := w.observer.latest().storedKey(storedKeyID(key))
	if k == nil || w.faultsEnded.Load() {
		return
	}
	for _, t := range k.Timers {
		if len(t.Steps) > 0 && w.chance(0.5) {
			change.Cancels, change.Timers = nil, []history.KeyTimer{{Name: t.Name, ID: w.uuid()}}
		}
	}
}

// failureRateOf returns the share of a stored method's attempts that fail. With steps, it is higher, so that timers often have a
// second try, and operators find runs to retry.
func (w *world) failureRateOf(method task) float64 {
	if w.takesMethodSteps.Load() {
		return 2 * method.failureRate
	}
	return method.failureRate
}

// methodStepID identifies a step within its call.
type methodStepID struct {
	name  string
	count int32
}

// String returns the Task of the step's events, such as "1:tool/pay 1".
func (id methodStepID) String() string {
	outer, own := limpetv1.SplitStepName(id.name)
	return strings.Join(append(outer, own), history.InnerStepSeparator) + " " + strconv.Itoa(int(id.count))
}

// is reports whether the step's own name is one of the names.
func (id methodStepID) is(names ...string) bool {
	_, own := limpetv1.SplitStepName(id.name)
	return slices.Contains(names, own)
}

func (id methodStepID) isInner() bool {
	outer, _ := limpetv1.SplitStepName(id.name)
	return len(outer) > 0
}

// stepTaker takes the steps of one attempt.
type stepTaker struct {
	*execution

	call   string
	stored map[methodStepID]*limpetv1.MethodStep // nil until the first step has loaded them; also has this attempt's outcomes
	// allowsInnerSteps is false if the cluster's level was too low when the steps were loaded.
	allowsInnerSteps bool
	// checkedAt is the time at which the worker has sent the latest request that found the attempt current.
	checkedAt time.Time
}

// takeMethodSteps takes the steps of a method, if the scenario has steps. call is the ID of the call or of its timer. If the
// attempt turns out to be over, takeMethodSteps cancels b.ctx.
func (b *execution) takeMethodSteps(call string) {
	w := b.world
	if !w.takesMethodSteps.Load() {
		return
	}
	stopRecording := context.AfterFunc(b.ctx, func() { w.recorder.Add(b.event(history.CancelledDuringSteps)) })
	defer stopRecording()
	// The steps are found by name, so their order can differ between attempts.
	t, names := &stepTaker{execution: b, call: call}, methodStepNames(b.metadata()[limpetv1.MetadataPinKey])
	w.shuffle(names)
	counts := map[string]int32{}
	t.storeNote()
	if !t.storeCaughtError() {
		return
	}
	for _, name := range names[:2+w.randomIndex(2)] {
		if !w.faultsEnded.Load() && w.chance(0.1) { // the attempt can end between two steps
			_ = sleep(b.workerProcess.ctx, w.drawDurationBetween(0, 2*time.Second))
		}
		counts[name]++
		if !t.takeStep(methodStepID{name, counts[name]}) {
			return
		}
	}
	t.reportUnusedSteps(counts)
}

// takeInnerSteps takes steps in the function of the step outer, up to three levels deep. All outer steps use the same names. It
// returns false if a step has returned no outcome. An interrupted step is caught.
func (t *stepTaker) takeInnerSteps(outer methodStepID) bool {
	names := []string{payStep, speakStep, modelStep}
	if !outer.isInner() {
		names = append(names, toolStep)
	}
	t.world.shuffle(names)
	for _, name := range names[:2] {
		if !t.takeStep(methodStepID{limpetv1.InnerStepName(&limpetv1.StepName{Name: outer.name, Count: outer.count}, name), 1}) {
			return false
		}
	}
	return true
}

// takeStep returns false if the step has returned no outcome.
func (t *stepTaker) takeStep(id methodStepID) bool {
	e := t.event(history.MethodStepCalled)
	if e.Call, e.Task = t.call, id.String(); id.is(payStep, speakStep) {
		e.Mode = history.AtMostOnceStep
	}
	if !t.waitThawed() {
		return false
	}
	t.world.recorder.Add(e)
	outcome, err := t.findOutcome(e, id)
	if !t.waitThawed() {
		return false
	}
	if err != nil {
		e.Kind, e.Detail = history.MethodStepStopped, err.Error()
		t.world.recorder.Add(e)
		if err != ErrNoSteps { //nolint:errorlint // never wrapped; the method continues without steps
			t.cancel()
		}
		return false
	}
	t.stored[id] = outcome // for an outer function that runs again
	e.Kind, e.Output = history.MethodStepReturned, strings.Trim(outcome.GetValue(), `"`)
	e.Status = map[limpetv1.MethodStep_Status]string{
		limpetv1.MethodStep_STARTED: history.StepInterrupted, limpetv1.MethodStep_DONE: history.Completed, limpetv1.MethodStep_FAILED: history.Failed,
	}[outcome.GetStatus()]
	t.world.recorder.Add(e)
	return true
}

// findOutcome returns the stored outcome of a step, or else runs its function. e describes the step.
func (t *stepTaker) findOutcome(e history.Event, id methodStepID) (*limpetv1.MethodStep, error) {
	w, isOnce := t.world, e.Mode == history.AtMostOnceStep
	if t.stored == nil {
		if err := t.loadSteps(false); err != nil {
			return nil, err
		}
	}
	if outcome := t.stored[id]; outcome != nil {
		return outcome, nil
	}
	for {
		if isOnce {
			earlier, err := t.putStep(&limpetv1.MethodStep{Name: id.name, Count: id.count, Status: limpetv1.MethodStep_STARTED})
			if earlier != nil || err != nil {
				return earlier, err
			}
		} else if time.Since(t.checkedAt) > check.MaxStepCheckAge {
			if err := t.loadSteps(true); err != nil {
				return nil, err
			}
		}
		outcome := t.runFunction(e, id)
		switch {
		case outcome == nil:
			return nil, context.Canceled
		case isOnce && w.chance(0.25): // the method has cancelled the function, so only its start is stored
			return &limpetv1.MethodStep{Status: limpetv1.MethodStep_STARTED}, nil
		case isOnce || w.chance(0.85):
			earlier, err := t.putStep(outcome)
			if earlier != nil {
				outcome = earlier
			}
			return outcome, err
		}
		// The method has given up on the step, and takes it again. Its first request can still arrive, at any time.
		delay := w.drawDurationBetween(0, 400*time.Millisecond)
		w.background.Go(func() {
			if sleep(t.workerProcess.ctx, delay) == nil && t.waitThawed() {
				_, _ = t.requestPut(outcome) // nobody waits for the answer
			}
		})
	}
}

// runFunction runs the function of a step, which ignores its cancellation. The value of a yielding step is the array of its items.
// runFunction returns nil if the process ends meanwhile, or if an inner step has returned no outcome.
func (t *stepTaker) runFunction(e history.Event, id methodStepID) *limpetv1.MethodStep {
	w, began := t.world, time.Now()
	e.Kind = history.StepFunctionBegan
	w.recorder.Add(e)
	var value string
	switch {
	case id.is(toolStep):
		if t.allowsInnerSteps && !t.takeInnerSteps(id) {
			return nil
		}
		value = strconv.Quote(w.uuid())
	case id.is(modelStep, speakStep):
		e.Kind, e.Output = history.StepYielded, w.uuid()
		w.recorder.Add(e)
		value = fmt.Sprintf("[%q,%q]", e.Output, w.uuid())
	default:
		value = strconv.Quote(w.uuid())
	}
	took := w.drawDurationBetween(0, 100*time.Millisecond)
	if !w.faultsEnded.Load() && w.chance(0.12) { // faults must often hit a function
		took *= 20
	}
	if w.killsDuringSteps.Load() && (id.isInner() || id.is(modelStep)) && w.chance(0.15) {
		t.crashAndRestart()
	}
	if sleep(t.workerProcess.ctx, took) != nil || !t.waitThawed() {
		return nil
	}
	e.Kind, e.Output = history.StepFunctionEnded, strings.Trim(value, `"`)
	w.recorder.Add(e)
	outcome := &limpetv1.MethodStep{Name: id.name, Count: id.count, Status: limpetv1.MethodStep_DONE, Value: value, DurationUs: time.Since(began).Microseconds()}
	if e.Mode == history.AtMostOnceStep && w.chance(0.3) {
		outcome.Status, outcome.Error = limpetv1.MethodStep_FAILED, "it failed by chance"
	}
	return outcome
}
