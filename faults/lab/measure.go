package lab

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/faults/history"
)

// Measured scenarios print delays. Their nodes have the default settings. Each scenario starts its own workers and
// checks its own runs. The nodes don't record their logs, so the lab can't check the invariants.

// runMeasured runs a measured scenario, and returns its report.
func (l *Lab) runMeasured(ctx context.Context) (*Report, error) {
	client, err := l.newClient("scenario", l.token, 1)
	if err != nil {
		return nil, err
	}
	l.loadClients.clients = append(l.loadClients.clients, client)
	figures, broken := l.scenario.measure(ctx, l, client)
	now := time.Now()
	if !slices.ContainsFunc(l.history.History(), func(e history.Event) bool { return e.Kind == history.FaultsEnded }) {
		l.history.AddAt(now, history.Event{Kind: history.FaultsEnded})
	}
	l.history.AddAt(now, history.Event{Kind: history.TestEnded})
	started := l.recordedTasks.addTo(l.history)
	l.readNodeLogs()
	h := l.history.History()
	h.Sort()
	r := l.newReport(l.scenario, h, l.violations)
	r.Figures, r.Classes, r.Ports, r.StartedTasks, r.Late = figures, l.classResults, l.portResult, started, l.lateness()
	if broken != nil {
		r.Errors = []string{broken.Error()}
	}
	return r, l.writeReport(r, h)
}

// delaySamples contains measured delays. Several goroutines can add delays at the same time.
type delaySamples struct {
	mu     sync.Mutex
	delays []time.Duration
}

func (s *delaySamples) add(d time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.delays = append(s.delays, d)
}

// percentile returns the smallest measured delay that is not exceeded by the given percentage of all delays.
func (s *delaySamples) percentile(percent int) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.delays) == 0 {
		return 0
	}
	slices.Sort(s.delays)
	i := (len(s.delays)*percent + 99) / 100
	return s.delays[max(i, 1)-1]
}

func (s *delaySamples) String() string {
	return fmt.Sprintf("p50 %.2f s, p99 %.2f s (n=%d)", s.percentile(50).Seconds(), s.percentile(99).Seconds(), len(s.delays))
}

// checkDelayLimit returns an error if the 99th percentile of the delays exceeds aim, the highest allowed delay. It does
// nothing if the configuration sets IgnoreDelayLimits.
func (l *Lab) checkDelayLimit(name string, s *delaySamples, aim time.Duration) error {
	if p := s.percentile(99); p > aim && !l.cfg.IgnoreDelayLimits {
		return fmt.Errorf("%s: p99 is %s, and must not exceed %s", name, p.Round(time.Millisecond), aim)
	}
	return nil
}

// workerKind is the way in which a worker connects to the cluster.
type workerKind int

const (
	// withGoSDK is a program with the Go SDK.
	withGoSDK workerKind = iota
	// withAgent is a program that uses only the calls of the published SDKs, under `limpet agent`.
	withAgent
	// withoutAgent is a program that uses only the calls of the published SDKs, without an agent.
	withoutAgent
)

// startWorker starts a process with one worker, and waits until the cluster can assign tasks to it. The parameter
// identity is only for workers with the Go SDK: if it is true, the worker keeps its id after a restart. A worker under
// an agent always keeps its id, and a direct worker never does.
func (l *Lab) startWorker(ctx context.Context, kind workerKind, name string, identity bool, slots int) (*workerProcess, *limpetv1.WorkerInfo, error) {
	w := &workerProcess{token: l.token, agent: kind == withAgent}
	w.WorkerConfig = WorkerConfig{Name: name, Count: 1, Slots: slots, Basic: kind != withGoSDK, Gossip: kind == withGoSDK, Identities: identity && kind == withGoSDK}
	return l.startProcessAndWait(ctx, w)
}

// startProcessAndWait starts a process with one worker, and waits until the cluster can assign tasks to it.
func (l *Lab) startProcessAndWait(ctx context.Context, w *workerProcess) (*workerProcess, *limpetv1.WorkerInfo, error) {
	if err := errors.Join(l.addWorkerProcess(w), l.startWorkerProcess(w)); err != nil {
		return nil, nil, err
	}
	info, err := l.awaitLive(ctx, w)
	return w, info, err
}

// awaitLive waits until the worker of a process has a live lease and is connected to a node.
func (l *Lab) awaitLive(ctx context.Context, w *workerProcess) (found *limpetv1.WorkerInfo, err error) {
	const patience = 3 * time.Minute // on a busy machine, Python can need more than a minute to import its SDK
	err = waitUntil(ctx, patience, "worker "+w.workerName()+" to be live", func() bool {
		all, err := l.workers(ctx)
		if err != nil {
			return false
		}
		for _, info := range all {
			if info.GetName() == w.workerName() && info.GetLease() == "live" && info.GetNode() != "" {
				found = info
				return true
			}
		}
		return false
	})
	return found, err
}

const spareWorkerName = "spare"

// startSpareWorker starts a worker with many slots, which can execute the tasks of all lost workers.
func (l *Lab) startSpareWorker(ctx context.Context) (*workerProcess, error) {
	const slots = 400
	w, _, err := l.startWorker(ctx, withGoSDK, spareWorkerName, false, slots)
	return w, err
}

// killUnused kills a worker process that the scenario doesn't need any more.
func (l *Lab) killUnused(w *workerProcess) {
	w.kill()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.workerProcesses = slices.DeleteFunc(l.workerProcesses, func(o *workerProcess) bool { return o == w })
}

// restartNode kills a node if it is still running, starts it again, and waits until it answers.
func (l *Lab) restartNode(ctx context.Context, n *node) error {
	n.kill()
	if err := l.startNode(n); err != nil {
		return err
	}
	return l.awaitNode(ctx, n)
}

// checkResult waits for the end of a run of [flowSlowTask]. It returns an error unless the worker that is named in the
// result has recorded the end of the task exactly once.
func (l *Lab) checkResult(ctx context.Context, c *client, run *limpet.RunRef) (taskResult, error) {
	out, err := c.awaitResults(ctx, run)
	if err != nil {
		return taskResult{}, err
	}
	m := out["only"]
	ends := l.recordedTasks.find(func(n taskRecord) bool {
		return n.Kind == history.TaskEnd && n.Run == run.ID() && n.Worker == m.Worker && n.Attempt == m.Attempt
	})
	if len(ends) != 1 {
		return m, fmt.Errorf("the result of run %s comes from attempt %d at worker %s, which has recorded %d ends, want 1", run.ID(), m.Attempt, m.Worker, len(ends))
	}
	return m, nil
}
