package lab

import (
	"context"
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/faults/history"
)

// methodPay takes the three steps below, and then appends Value. The function of each step sleeps for SleepMs. If Fails is true,
// the first attempt fails after its steps. Only the class in Go has this method.
const (
	methodPay = "pay"
	// payTimeout is longer than a lease, so that the attempt of a silent worker continues on another worker.
	payTimeout = 45 * time.Second
)

// The steps of methodPay. Only stepPay runs at most once.
const stepPlan, stepPay, stepConfirm = "plan", "pay", "confirm"

// stepTrap is a point in methodPay at which the lab can hold the first attempt that arrives: in the function of a step, or
// before the step. The lab sets a trap by creating its file. A worker adds its name to the file's name, and waits until the lab
// removes the file. So a trap also works for a worker without a network.
type stepTrap struct {
	step     string
	isBefore bool
}

// file returns the file of the trap for the call that appends value. evidence is the directory for the records of the workers.
func (t stepTrap) file(evidence string, value int) string {
	return filepath.Join(filepath.Dir(evidence), "trap-"+strconv.Itoa(value)+"-"+t.step+"-"+strconv.FormatBool(t.isBefore))
}

// stepRecorder takes steps, and records them for the checker check.MethodSteps.
type stepRecorder struct {
	cfg   *WorkerConfig
	notes *taskRecorder
}

// enterTrap returns when the lab has opened the trap, or at once if the trap isn't set. It ignores cancellations, like a
// blocking call of another service.
func (r *stepRecorder) enterTrap(t stepTrap, value int) {
	file := t.file(r.cfg.Evidence, value)
	held := file + "." + r.cfg.Name
	for err := os.Rename(file, held); err == nil; _, err = os.Stat(held) {
		time.Sleep(pollInterval)
	}
}

// takeStep returns an error if the step has returned no outcome. An interrupted step counts as an outcome.
func (r *stepRecorder) takeStep(ctx limpet.Context, name string, in listArgument) error {
	e := history.Event{Client: r.cfg.Name, Call: ctx.RunID(), Run: ctx.RunID(), TaskRun: ctx.TaskRunID(), Attempt: ctx.RetryCount(), Task: name}
	var options []limpet.StepOption
	if name == stepPay {
		e.Mode, options = history.AtMostOnceStep, []limpet.StepOption{limpet.AtMostOnce()}
	}
	record := func(kind history.Kind, status, output string) {
		e.Kind, e.Status, e.Output = kind, status, output
		r.notes.write(e)
	}
	r.enterTrap(stepTrap{name, true}, in.Value)
	record(history.MethodStepCalled, "", "")
	result, err := limpet.Step(ctx, name, func(context.Context) (string, error) {
		record(history.StepFunctionBegan, "", "")
		r.enterTrap(stepTrap{name, false}, in.Value)
		time.Sleep(time.Duration(in.SleepMs) * time.Millisecond)
		result := rand.Text()
		record(history.StepFunctionEnded, "", result)
		return result, nil
	}, options...)
	switch {
	case err == nil:
		record(history.MethodStepReturned, history.Completed, result)
	case errors.Is(err, limpet.ErrStepInterrupted):
		record(history.MethodStepReturned, history.StepInterrupted, "")
	default:
		e.Detail = err.Error()
		record(history.MethodStepStopped, "", "")
		return err
	}
	return nil
}

// pay is methodPay for the class c.
func (r *stepRecorder) pay(c *listClass, ctx limpet.Context, in listArgument) (listResult, error) {
	for _, name := range []string{stepPlan, stepPay, stepConfirm} {
		if err := r.takeStep(ctx, name, in); err != nil {
			return listResult{}, err
		}
	}
	if in.Fails && ctx.RetryCount() == 0 {
		return listResult{}, errors.New("the client has asked for this failure")
	}
	return c.append(ctx, in)
}
