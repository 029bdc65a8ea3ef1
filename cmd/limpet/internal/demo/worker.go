package demo

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
)

// Steps is the number of steps of a run.
const Steps = 12

// Names of the workflows with HARD and SOFT pins.
const (
	Hard = "demo-hard"
	Soft = "demo-soft"
)

// Workers returns the names of the demo's workers.
func Workers() []string { return []string{"gpu-1", "gpu-2", "gpu-3", "gpu-4"} }

// slots is the number of slots of each worker. Three workers have enough slots for all runs while the fourth is down.
const slots = 100

// Input is the input of a run.
type Input struct {
	// StepMillis is the duration of a step.
	StepMillis int `json:"step_ms"`
}

// StepOutput is the output of a step: the worker that executed it, and the number of steps that the worker has counted.
type StepOutput struct {
	Worker string `json:"worker"`
	Count  int    `json:"count"`
}

// connect returns a client for all nodes.
func connect(d *devcluster.Cluster, opts ...limpet.Option) (*limpet.Client, error) {
	token, err := d.Token()
	if err != nil {
		return nil, err
	}
	secure, err := d.TLSConfig()
	if err != nil {
		return nil, err
	}
	if secure != nil {
		opts = append(opts, limpet.WithTLS(secure()))
	}
	addrs := make([]string, d.Nodes)
	for n := range addrs {
		addrs[n] = d.GRPC(n)
	}
	return limpet.New(append(opts, limpet.WithToken(token), limpet.WithEndpoints(addrs...))...)
}

// declareWorkflow returns a workflow with all steps, one after the other.
func declareWorkflow(c *limpet.Client, name string, p *counters) *limpet.Workflow[Input] {
	strategy, hard := limpet.Soft, name == Hard
	if hard {
		strategy = limpet.Hard
	}
	w := limpet.NewWorkflow[Input](c, name, limpet.WithSticky(strategy), limpet.WithDescription("counts to 12 on the worker that stores the counter"))
	var before *limpet.Task[StepOutput]
	for step := 1; step <= Steps; step++ {
		opts := []limpet.TaskOption{limpet.WithScheduleTimeout(10 * time.Minute)}
		last := before
		if last != nil {
			opts = append(opts, limpet.WithParents(last))
		}
		before = limpet.NewTask(w, fmt.Sprintf("step%02d", step), func(ctx limpet.Context, in Input) (StepOutput, error) {
			from := ""
			if last != nil {
				left, err := last.Output(ctx)
				if err != nil {
					return StepOutput{}, err
				}
				from = left.Worker
			}
			return p.executeStep(ctx, StepRecord{Run: ctx.RunID(), Hard: hard, Step: step}, from, time.Duration(in.StepMillis)*time.Millisecond)
		}, opts...)
	}
	return w
}

func (p *counters) executeStep(ctx context.Context, l StepRecord, from string, works time.Duration) (StepOutput, error) {
	l.At, l.Worker, l.PID = time.Now(), p.worker, os.Getpid()
	if from != p.worker {
		l.From = from
	}
	left := StepOutput{p.worker, l.Step}
	if done, err := p.beginStep(l, from); done || err != nil {
		return left, limpet.NonRetryable(err)
	}
	timer := time.NewTimer(works)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return StepOutput{}, errors.Join(context.Cause(ctx), p.endStep(l, false))
	case <-timer.C:
	}
	l.At = time.Now()
	return left, p.endStep(l, true)
}

// WorkerMain runs a worker until ctx ends.
func WorkerMain(ctx context.Context, dir, name string) error {
	d, err := devcluster.Load(dir)
	if err != nil {
		return err
	}
	c, err := connect(d, limpet.WithLogger(slog.New(slog.NewTextHandler(os.Stderr, nil))))
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()
	newWorker := newCountingWorker
	if slices.Contains(ChatWorkers(), name) {
		newWorker = newChatWorker
	}
	w, err := newWorker(c, d, name)
	if err != nil {
		return err
	}
	return w.Run(ctx)
}

func newCountingWorker(c *limpet.Client, d *devcluster.Cluster, name string) (*limpet.Worker, error) {
	p, err := openCounters(d.Path(name, countersFile), name)
	if err != nil {
		return nil, err
	}
	return limpet.NewWorker(c, name, limpet.WithWorkflows(declareWorkflow(c, Hard, p), declareWorkflow(c, Soft, p)), limpet.WithSlots(slots),
		limpet.WithIdentity(name), limpet.WithLabels(map[string]any{"demo": "true"}))
}
