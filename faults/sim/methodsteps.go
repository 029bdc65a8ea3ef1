package sim

import (
	"context"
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

// firstSeedWithSteps is higher than the random seeds in testdata/bug-seeds.txt, whose scripts must not change.
const firstSeedWithSteps = 60

// addMethodSteps makes the methods take steps in half of the scenarios with a class.
func (d randomizer) addMethodSteps(p *Plan) {
	hasClass := slices.ContainsFunc(p.Steps, func(s Step) bool {
		return s.Operation == UseClasses || s.Operation == UseStoredClass || s.Operation == UseLiveClass
	})
	if hasClass && p.Seed >= firstSeedWithSteps && d.chance(0.5) {
		p.Steps = append(p.Steps, Step{For: p.Length, Operation: TakeMethodSteps})
	}
}

// useMethodSteps makes the methods take steps from now on. For the given time, an operator cancels and retries running calls.
func (w *world) useMethodSteps(host string, length time.Duration) {
	w.takesMethodSteps.Store(true)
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

// stepTaker takes the steps of one attempt.
type stepTaker struct {
	*execution

	call   string
	stored map[methodStepID]*limpetv1.MethodStep // nil until the first step has loaded them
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
	t, names := &stepTaker{execution: b, call: call}, []string{"plan", "plan", "pay"}
	w.shuffle(names)
	counts := map[string]int32{}
	if !t.storeCaughtError() {
		return
	}
	for _, name := range names[:2+w.randomIndex(2)] {
		if !w.faultsEnded.Load() && w.chance(0.1) { // the attempt can end between two steps
			_ = sleep(b.workerProcess.ctx, w.drawDurationBetween(0, 2*time.Second))
		}
		counts[name]++
		if !t.takeStep(methodStepID{name, counts[name]}, name == "pay") {
			return
		}
	}
	t.reportUnusedSteps(counts)
}

// takeStep returns false if the step has returned no outcome.
func (t *stepTaker) takeStep(id methodStepID, isOnce bool) bool {
	e := t.event(history.MethodStepCalled)
	if e.Call, e.Task = t.call, id.name+" "+strconv.Itoa(int(id.count)); isOnce {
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

// runFunction runs the function of a step, which ignores its cancellation. It returns nil if the process ends meanwhile.
func (t *stepTaker) runFunction(e history.Event, id methodStepID) *limpetv1.MethodStep {
	w, took := t.world, t.world.drawDurationBetween(0, 100*time.Millisecond)
	if !w.faultsEnded.Load() && w.chance(0.12) { // faults must often hit a function
		took *= 20
	}
	e.Kind = history.StepFunctionBegan
	w.recorder.Add(e)
	if sleep(t.workerProcess.ctx, took) != nil || !t.waitThawed() {
		return nil
	}
	e.Kind, e.Output = history.StepFunctionEnded, w.uuid()
	w.recorder.Add(e)
	outcome := &limpetv1.MethodStep{Name: id.name, Count: id.count, Status: limpetv1.MethodStep_DONE, Value: strconv.Quote(e.Output), DurationUs: took.Microseconds()}
	if e.Mode == history.AtMostOnceStep && w.chance(0.3) {
		outcome.Status, outcome.Error = limpetv1.MethodStep_FAILED, "it failed by chance"
	}
	return outcome
}
