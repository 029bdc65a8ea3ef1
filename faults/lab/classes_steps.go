package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/limpet-dev/limpet/faults/check"
	"github.com/limpet-dev/limpet/faults/history"
)

// This file aims faults at the steps of methodPay, and judges the steps by the records of the workers.

const (
	// minDurationForAimedFaults keeps the aimed faults out of short runs, because most of them last as long as a lease.
	minDurationForAimedFaults = 10 * time.Second
	// cutAfterTrap is how long a worker that has left its trap still suffers its fault.
	cutAfterTrap = time.Second
	maxStepSleep = 60 * time.Millisecond
)

// stepFault is a fault that hits a worker in a trap. It lasts until another worker has completed the call.
type stepFault struct {
	name string
	trap stepTrap
	// begin injects the fault. If the worker survives, it must stop at the step of the trap.
	begin func(*workerProcess) (end func())
}

func (r *classRun) isShort() bool {
	return r.lab.cfg.Duration != 0 && r.lab.cfg.Duration < minDurationForAimedFaults
}

func (r *classRun) stepFaults() []stepFault {
	l := r.lab
	kill := func(w *workerProcess) func() {
		l.stopWorkerProcess(w, syscall.SIGKILL)
		return func() { l.reviveWorkerProcess(w) }
	}
	faults := []stepFault{
		{workersKill, stepTrap{step: stepPay}, kill},
		{workersFreeze, stepTrap{step: stepConfirm}, l.freezeWorkerProcess},
		{workersKill, stepTrap{step: stepToolPay}, kill},
		{workersKill, stepTrap{step: stepModel}, kill},
	}
	if l.links == nil {
		return faults
	}
	cut := func(w *workerProcess) func() {
		return l.links.disconnect([]string{w.Name}, l.hostsExcept([]string{w.Name}), false)
	}
	return append(faults, stepFault{cutWorkers, stepTrap{step: stepPlan}, cut}, stepFault{cutWorkers, stepTrap{step: stepPay, isBefore: true}, cut})
}

// aimStepFaults makes sure that later attempts find steps: a call fails after its steps. In a longer run with a second worker, each
// fault of [classRun.stepFaults] then hits a call of a new key.
func (r *classRun) aimStepFaults(ctx context.Context) error {
	l, c := r.lab, r.clients.newClient(goClassName, 0)
	limited, cancel := context.WithTimeout(ctx, answerPatience)
	defer cancel()
	c.call(limited, "steps", methodPay, listArgument{Value: c.newNumber(), Fails: true})
	if r.isShort() || len(l.workerProcesses) < 2*len(r.languages) {
		return nil
	}
	for i, f := range r.stepFaults() {
		if err := r.aimStepFault(ctx, c, fmt.Sprint("steps-", i+1), f); err != nil {
			return fmt.Errorf("the fault %q at step %s: %w", f.name, f.trap.step, err)
		}
	}
	return nil
}

func (r *classRun) aimStepFault(ctx context.Context, c *listClient, key string, f stepFault) error {
	l, in := r.lab, listArgument{Value: c.newNumber()}
	ctx, cancel := context.WithTimeout(ctx, answerPatience)
	var calling sync.WaitGroup
	defer calling.Wait()
	defer cancel()
	file := f.trap.file(l.recordedTasks.dir, in.Value)
	if err := writeFile(file, ""); err != nil {
		return err
	}
	var call history.ListCall
	calling.Go(func() { call, _ = c.call(ctx, key, methodPay, in) })
	var w *workerProcess
	err := waitUntil(ctx, answerPatience, "a worker in the trap", func() bool {
		for _, w = range l.workerProcesses {
			if _, err := os.Stat(file + "." + w.Name); err == nil {
				return true
			}
		}
		return false
	})
	if err != nil {
		return err
	}
	end := l.inject(ctx, f.name, func() (string, func(), error) { return w.Name, f.begin(w), nil })
	calling.Wait()
	survives := w.isRunning()
	if err = os.Remove(file + "." + w.Name); survives {
		_ = sleep(ctx, cutAfterTrap)
	}
	end()
	switch {
	case err != nil:
		return err
	case !call.OK:
		return fmt.Errorf("no other worker has completed the call: %s", call.Error)
	case survives:
		_, err = l.recordedTasks.await(ctx, answerPatience, w.Name+" to stop at the step", func(n taskRecord) bool {
			return n.Kind == history.MethodStepStopped && n.Run == call.Run && n.Client == w.Name && n.Task == f.trap.step
		})
	}
	_, notLive := l.awaitLive(ctx, w) // the next fault needs two workers again
	return errors.Join(err, notLive)
}

// StepCounts describes the steps that the methods of a class have taken.
type StepCounts struct {
	// Returned counts all outcomes. FromEarlierAttempt counts the values for which the attempt ran no function, and Interrupted
	// the at-most-once steps that had only a start. Stopped counts the attempts that have ended at a step.
	Returned           int `json:"returned"`
	FromEarlierAttempt int `json:"from_earlier_attempt"`
	Interrupted        int `json:"interrupted"`
	Stopped            int `json:"stopped"`
	// Inner and Yielding describe these two kinds of steps, which the numbers above include.
	Inner    StepKindCounts `json:"inner"`
	Yielding StepKindCounts `json:"yielding"`
}

// StepKindCounts describes the steps of one kind.
type StepKindCounts struct {
	Returned           int `json:"returned"`
	FromEarlierAttempt int `json:"from_earlier_attempt"`
	// Unfinished counts the functions that have begun and never ended, mostly because their worker was killed.
	Unfinished int `json:"unfinished"`
}

// String returns the counts as a part of a sentence.
func (c StepKindCounts) String() string {
	return fmt.Sprintf("%d returned, %d from an earlier attempt, %d functions unfinished", c.Returned, c.FromEarlierAttempt, c.Unfinished)
}

// judgeSteps returns the counts and the anomalies of all steps. It returns an error if no attempt has found an earlier step.
func (r *classRun) judgeSteps() (*StepCounts, []check.Violation, error) {
	var h history.History
	for _, n := range r.lab.recordedTasks.find(func(taskRecord) bool { return true }) {
		n.At = r.lab.history.Since(n.Wall)
		h = append(h, n.Event)
	}
	h.Sort()
	type execution struct {
		taskRun, step string
		attempt       int32
	}
	counts, hasRun := &StepCounts{}, map[execution]bool{}
	for _, e := range h {
		kind := &StepKindCounts{}
		switch e.Task {
		case stepToolPlan, stepToolPay:
			kind = &counts.Inner
		case stepModel:
			kind = &counts.Yielding
		}
		switch x := (execution{e.TaskRun, e.Task, e.Attempt}); e.Kind {
		case history.StepFunctionBegan:
			hasRun[x] = true
			kind.Unfinished++
		case history.StepFunctionEnded:
			kind.Unfinished--
		case history.MethodStepStopped:
			counts.Stopped++
		case history.MethodStepReturned:
			counts.Returned++
			kind.Returned++
			if e.Status == history.StepInterrupted {
				counts.Interrupted++
			} else if !hasRun[x] {
				counts.FromEarlierAttempt++
				kind.FromEarlierAttempt++
			}
		}
	}
	var err error
	if counts.FromEarlierAttempt == 0 {
		err = fmt.Errorf("%s: none of %d steps was taken from an earlier attempt, so the run shows nothing about steps", goClassName, counts.Returned)
	}
	return counts, check.MethodSteps(h), err
}
