package lab

import (
	"context"
	"crypto/rand"
	"errors"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/faults/history"
)

// methodPay takes the steps below, and then appends Value. Each function without inner steps sleeps for SleepMs. If Fails is true,
// the first attempt fails after its steps. Only the class in Go has this method.
const (
	methodPay = "pay"
	// payTimeout is longer than a lease, so that the attempt of a silent worker continues on another worker.
	payTimeout = 45 * time.Second
)

// The steps of methodPay, as the history names them. The steps from stepTool on need level 10.
const (
	stepPlan     = "plan"
	stepPay      = "pay" // runs at most once
	stepConfirm  = "confirm"
	stepTool     = "tool" // takes the next two steps, which have the names of steps of the method
	stepToolPlan = stepTool + history.InnerStepSeparator + stepPlan
	stepToolPay  = stepTool + history.InnerStepSeparator + stepPay
	stepModel    = "model" // yields two items
)

// stepTrap is a point in methodPay at which the lab can hold the first attempt that arrives: in the function of a step (after
// its first item), or before the step. The lab sets a trap by creating its file. A worker adds its name to the file's name, and waits until the lab
// removes the file. So a trap also works for a worker without a network.
type stepTrap struct {
	step     string
	isBefore bool
}

// file returns the file of the trap for the call that appends value. evidence is the directory for the records of the workers.
func (t stepTrap) file(evidence string, value int) string {
	return filepath.Join(filepath.Dir(evidence), "trap-"+strconv.Itoa(value)+"-"+url.PathEscape(t.step)+"-"+strconv.FormatBool(t.isBefore))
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

// takeStep returns an error if the step has returned no outcome. An interrupted step counts as an outcome. ctx belongs to the
// method or to the outer step, and e describes the attempt and the step.
func (r *stepRecorder) takeStep(ctx context.Context, e history.Event, in listArgument) error {
	name := e.Task[strings.LastIndex(e.Task, history.InnerStepSeparator)+1:]
	var options []limpet.StepOption
	if e.Mode = ""; name == stepPay {
		e.Mode, options = history.AtMostOnceStep, []limpet.StepOption{limpet.AtMostOnce()}
	}
	r.enterTrap(stepTrap{e.Task, true}, in.Value)
	r.record(e, history.MethodStepCalled, "")
	var result string
	var err error
	if name == stepModel {
		result, err = r.collectItems(ctx, e, in)
	} else {
		result, err = limpet.Step(ctx, name, func(ctx context.Context) (string, error) { return r.runFunction(ctx, e, in) }, options...)
	}
	switch {
	case err == nil:
		e.Status = history.Completed
		r.record(e, history.MethodStepReturned, result)
	case errors.Is(err, limpet.ErrStepInterrupted):
		e.Status = history.StepInterrupted
		r.record(e, history.MethodStepReturned, "")
	default:
		e.Detail = err.Error()
		r.record(e, history.MethodStepStopped, "")
		return err
	}
	return nil
}

func (r *stepRecorder) record(e history.Event, kind history.Kind, output string) {
	e.Kind, e.Output = kind, output
	r.notes.write(e)
}

// recordBeginning records that the function to which ctx belongs has begun.
func (r *stepRecorder) recordBeginning(ctx context.Context, e history.Event) (err error) {
	e.Detail, err = limpet.StepID(ctx)
	r.record(e, history.StepFunctionBegan, "")
	return err
}

// work is the part of a function in which faults hit it.
func (r *stepRecorder) work(e history.Event, in listArgument) {
	r.enterTrap(stepTrap{e.Task, false}, in.Value)
	time.Sleep(time.Duration(in.SleepMs) * time.Millisecond)
}

// runFunction is the function of each step that doesn't yield.
func (r *stepRecorder) runFunction(ctx context.Context, e history.Event, in listArgument) (string, error) {
	if err := r.recordBeginning(ctx, e); err != nil {
		return "", err
	}
	if e.Task != stepTool {
		r.work(e, in)
	} else if err := r.takeSteps(ctx, e, in, stepToolPlan, stepToolPay); err != nil {
		return "", err
	}
	result := rand.Text()
	r.record(e, history.StepFunctionEnded, result)
	return result, nil
}

// collectItems takes a yielding step, and returns the items that the method has got. The function waits until the method has
// the first item, so the call would time out if the items came only at the end.
func (r *stepRecorder) collectItems(ctx context.Context, e history.Event, in listArgument) (all string, _ error) {
	hasFirst := make(chan struct{})
	items := limpet.YieldingStep(ctx, e.Task, func(ctx context.Context, yield func(string) error) error {
		first, second := rand.Text(), rand.Text()
		if err := errors.Join(r.recordBeginning(ctx, e), yield(first)); err != nil {
			return err
		}
		select {
		case <-hasFirst:
		case <-ctx.Done():
			return ctx.Err()
		}
		r.record(e, history.StepYielded, first)
		r.work(e, in)
		r.record(e, history.StepFunctionEnded, first+second)
		return yield(second)
	})
	for item, err := range items {
		if err != nil {
			return "", err
		}
		if all == "" {
			close(hasFirst)
		}
		all += item
	}
	return all, nil
}

func (r *stepRecorder) takeSteps(ctx context.Context, e history.Event, in listArgument, steps ...string) error {
	for _, e.Task = range steps {
		if err := r.takeStep(ctx, e, in); err != nil {
			return err
		}
	}
	return nil
}

// pay is methodPay for the class c.
func (r *stepRecorder) pay(c *listClass, ctx limpet.Context, in listArgument) (listResult, error) {
	e := history.Event{Client: r.cfg.Name, Call: ctx.RunID(), Run: ctx.RunID(), TaskRun: ctx.TaskRunID(), Attempt: ctx.RetryCount()}
	if err := r.takeSteps(ctx, e, in, stepPlan, stepPay, stepConfirm, stepTool, stepModel); err != nil {
		return listResult{}, err
	}
	if in.Fails && ctx.RetryCount() == 0 {
		return listResult{}, errors.New("the client has asked for this failure")
	}
	return c.append(ctx, in)
}
