package lab

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/faults/history"
)

const (
	// leaseGrace is the default time for which a node waits for a worker whose connection has ended.
	leaseGrace = 5 * time.Second
	// electionTime limits the time from the loss of a leader until the next leader assigns tasks, with the default
	// settings.
	electionTime = 3 * time.Second
	// endlessTaskDuration is the duration of a task that must still be running when its worker is lost.
	endlessTaskDuration = 10 * time.Minute
)

// workerLoss describes one way to lose a worker, for example by killing its process.
type workerLoss struct {
	name string
	kind workerKind
	// maxDelay limits the time from the loss of the worker until another worker has started its task.
	maxDelay time.Duration
	// inject kills or freezes the worker. The parameter pid is the process that executes the task.
	inject func(w *workerProcess, pid int)
}

func killProgram(_ *workerProcess, pid int)       { _ = syscall.Kill(pid, syscall.SIGKILL) }
func freezeProgram(_ *workerProcess, pid int)     { _ = syscall.Kill(pid, syscall.SIGSTOP) }
func killProgramAndAgent(w *workerProcess, _ int) { w.signal(syscall.SIGKILL) }

func waysToKill() []workerLoss {
	const soon = 3 * time.Second
	return []workerLoss{
		{"program under an agent", withAgent, soon, killProgram},
		{"program and agent", withAgent, soon, killProgramAndAgent},
		{"Go SDK", withGoSDK, soon, killProgramAndAgent},
		{"direct", withoutAgent, leaseGrace + time.Second, killProgramAndAgent},
	}
}

// workerName returns the name of the worker that is lost in repetition i.
func (v *workerLoss) workerName(i int) string {
	return strings.ReplaceAll(strings.ToLower(v.name), " ", "-") + "-" + strconv.Itoa(i)
}

func loseKilledWorkers(ctx context.Context, l *Lab, c *client) (string, error) {
	return l.measureLosses(ctx, waysToKill(), func(v *workerLoss, s *delaySamples) error {
		for i := range l.cfg.Times {
			if err := l.measureLoss(ctx, c, v, s, i); err != nil {
				return fmt.Errorf("%s, time %d: %w", v.name, i+1, err)
			}
		}
		return nil
	})
}

func loseFrozenWorkers(ctx context.Context, l *Lab, c *client) (string, error) {
	const aim, atOnce = leaseTTL + time.Second, 10
	ways := []workerLoss{
		{"program under an agent", withAgent, aim, freezeProgram},
		{"Go SDK", withGoSDK, aim, freezeProgram},
		{"direct", withoutAgent, aim, freezeProgram},
	}
	return l.measureLosses(ctx, ways, func(v *workerLoss, s *delaySamples) error {
		errs := make([]error, l.cfg.Times)
		gate := make(chan struct{}, atOnce)
		var wg sync.WaitGroup
		for i := range errs {
			gate <- struct{}{}
			wg.Go(func() {
				errs[i] = l.measureLoss(ctx, c, v, s, i)
				<-gate
			})
		}
		wg.Wait()
		return errors.Join(errs...)
	})
}

// measureLosses measures how fast other workers start the tasks of lost workers. It calls measure for all the given
// ways to lose a worker at the same time. The function measure must lose workers in this way, and add the delays to the
// samples. measureLosses returns the delays as text, and an error if they exceed the limit of a way.
func (l *Lab) measureLosses(ctx context.Context, ways []workerLoss, measure func(*workerLoss, *delaySamples) error) (string, error) {
	if _, err := l.startSpareWorker(ctx); err != nil {
		return "", err
	}
	// After its election, a leader waits for the duration of a lease before it ends leases of silent workers.
	if err := sleep(ctx, leaseTTL); err != nil {
		return "", err
	}
	figures, errs := make([]string, len(ways)), make([]error, len(ways))
	var wg sync.WaitGroup
	for i := range ways {
		wg.Go(func() {
			v, s := &ways[i], &delaySamples{}
			err := measure(v, s)
			figures[i] = v.name + ": " + s.String()
			errs[i] = errors.Join(err, l.checkDelayLimit(v.name, s, v.maxDelay))
		})
	}
	wg.Wait()
	return strings.Join(figures, "; "), errors.Join(errs...)
}

// measureLoss starts a worker, lets it execute a task, and then kills or freezes it. It adds the time until another
// worker starts the task to the samples, and checks the result of the run.
func (l *Lab) measureLoss(ctx context.Context, c *client, v *workerLoss, s *delaySamples, i int) error {
	w, info, err := l.startWorker(ctx, v.kind, v.workerName(i), true, 1)
	if err != nil {
		return err
	}
	defer l.killUnused(w)
	run, first, err := l.startSlowTask(ctx, c, info.GetId())
	if err != nil {
		return err
	}
	lost := time.Now()
	v.inject(w, first.PID)
	next, err := l.recordedTasks.awaitStart(ctx, time.Minute, run.ID(), 1)
	if err != nil {
		return err
	}
	if next.Worker == first.Worker {
		return fmt.Errorf("run %s was assigned to the lost worker %s again", run.ID(), first.Worker)
	}
	s.add(next.Wall.Sub(lost))
	_, err = l.checkResult(ctx, c, run)
	return err
}

// startSlowTask starts a SOFT run on a worker, and waits until its task has started there. The first attempt of the
// task continues until it is cancelled or its worker is lost.
func (l *Lab) startSlowTask(ctx context.Context, c *client, worker string) (*limpet.RunRef, taskRecord, error) {
	run, err := c.startRun(ctx, flowSlowTask, input{Ms: endlessTaskDuration.Milliseconds(), AgainMs: 1}, limpet.WithRunWorker(worker))
	if err != nil {
		return nil, taskRecord{}, err
	}
	const patience = 30 * time.Second
	first, err := l.recordedTasks.awaitStart(ctx, patience, run.ID(), 0)
	if err == nil && first.Worker != worker {
		err = fmt.Errorf("run %s started at worker %s, want %s", run.ID(), first.Worker, worker)
	}
	return run, first, err
}

// loseWorkerAndLeader kills a worker and the leader at the same time, and measures how fast another worker starts the
// task.
func loseWorkerAndLeader(ctx context.Context, l *Lab, c *client) (string, error) {
	if _, err := l.startSpareWorker(ctx); err != nil {
		return "", err
	}
	var figures []string
	for _, v := range waysToKill() {
		s := &delaySamples{}
		for i := range l.cfg.Times {
			leader, err := l.leader(ctx)
			if err != nil {
				return strings.Join(figures, "; "), err
			}
			both := v
			both.inject = func(w *workerProcess, pid int) {
				leader.signal(syscall.SIGKILL)
				v.inject(w, pid)
			}
			if err := errors.Join(l.measureLoss(ctx, c, &both, s, i), l.restartNode(ctx, leader)); err != nil {
				return strings.Join(figures, "; "), fmt.Errorf("%s, time %d: %w", v.name, i+1, err)
			}
		}
		figures = append(figures, v.name+": "+s.String())
		if err := l.checkDelayLimit(v.name, s, electionTime+leaseTTL); err != nil {
			return strings.Join(figures, "; "), err
		}
	}
	return strings.Join(figures, "; "), nil
}

// thawWorkers freezes workers until other workers have executed their tasks. Then the frozen workers continue, and
// report results of old attempts. The nodes must refuse these reports.
func thawWorkers(ctx context.Context, l *Lab, c *client) (string, error) {
	if _, err := l.startSpareWorker(ctx); err != nil {
		return "", err
	}
	const tasks = 10
	before, err := l.countRefusedReports(ctx)
	if err != nil {
		return "", err
	}
	kinds := map[string]workerKind{"sdk": withGoSDK, "direct": withoutAgent}
	for i := range l.cfg.Times {
		for name, kind := range kinds {
			if err := l.freezeAndThaw(ctx, c, kind, name+"-"+strconv.Itoa(i), tasks); err != nil {
				return "", fmt.Errorf("%s, time %d: %w", name, i+1, err)
			}
		}
	}
	after, err := l.countRefusedReports(ctx)
	workers := l.cfg.Times * len(kinds)
	return fmt.Sprintf("%d tasks of %d frozen workers: all were executed by another worker, and their results are right; %d late reports were refused",
		tasks*workers, workers, after-before), err
}

func (l *Lab) freezeAndThaw(ctx context.Context, c *client, kind workerKind, name string, tasks int) error {
	const work, frozen = 3 * time.Second, 20 * time.Second
	w, info, err := l.startWorker(ctx, kind, name, false, tasks)
	if err != nil {
		return err
	}
	defer l.killUnused(w)
	runs := make([]*limpet.RunRef, tasks)
	for i := range runs {
		if runs[i], err = c.startRun(ctx, flowSlowTask, input{Ms: work.Milliseconds()}, limpet.WithRunWorker(info.GetId())); err != nil {
			return err
		}
	}
	for _, r := range runs {
		if _, err := l.recordedTasks.awaitStart(ctx, frozen, r.ID(), 0); err != nil {
			return err
		}
	}
	thaw := l.freezeWorkerProcess(w)
	err = sleep(ctx, frozen)
	thaw()
	if err != nil {
		return err
	}
	for _, r := range runs {
		m, err := l.checkResult(ctx, c, r)
		if err != nil {
			return err
		}
		if m.Worker == info.GetId() || m.Attempt == 0 {
			return fmt.Errorf("run %s: the result of attempt %d at the frozen worker was accepted", r.ID(), m.Attempt)
		}
		// The worker that was frozen must also record the end of the first attempt, because its task has returned or
		// was cancelled.
		_, err = l.recordedTasks.await(ctx, frozen, "the end of the first attempt of run "+r.ID(), func(n taskRecord) bool {
			isEnd := n.Kind == history.TaskEnd || n.Kind == history.TaskInterrupted
			return n.Run == r.ID() && n.Attempt == 0 && n.Worker == info.GetId() && isEnd
		})
		if err != nil {
			return err
		}
	}
	return nil
}
