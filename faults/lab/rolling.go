package lab

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"syscall"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/faults/history"
)

// restartAll restarts all nodes and then all agents with their workers, one after the other, while clients start runs.
func restartAll(ctx context.Context, l *Lab, c *client) (string, error) {
	workers, err := l.startAgents(ctx)
	if err != nil {
		return "", err
	}
	load := l.startChains(ctx, c)
	for range l.cfg.Times {
		for _, n := range l.nodes {
			err = errors.Join(err, l.replaceNode(ctx, n, l.cfg.Bin))
		}
		for _, w := range workers {
			if err == nil {
				err = l.restartAgent(ctx, w)
			}
		}
	}
	hard, soft, failed := load.stop()
	return fmt.Sprintf("%d HARD and %d SOFT runs of %d tasks while %d nodes and %d agents were restarted %d times: none failed, no HARD run moved, and nothing ran twice",
		hard, soft, stepCount, len(l.nodes), len(workers), l.cfg.Times), errors.Join(err, failed, l.checkEndedOnce())
}

// startAgents registers the workflows, and starts workers that run under agents.
func (l *Lab) startAgents(ctx context.Context) ([]*workerProcess, error) {
	// Workers under agents don't register workflows. So another worker registers them, and ends before clients start
	// runs.
	first, err := l.startSpareWorker(ctx)
	if err != nil {
		return nil, err
	}
	const agents, slots = 3, 20
	var workers []*workerProcess
	for i := range agents {
		w, _, err := l.startWorker(ctx, withAgent, "gpu-"+strconv.Itoa(i+1), true, slots)
		if err != nil {
			return nil, err
		}
		workers = append(workers, w)
	}
	l.stopWorkerProcess(first, syscall.SIGTERM)
	l.killUnused(first)
	return workers, nil
}

// replaceNode shuts down a node, and starts it again with the given program. It returns two seconds after the node has
// answered a call.
func (l *Lab) replaceNode(ctx context.Context, n *node, program string) error {
	if err := n.shutDown(); err != nil {
		return err
	}
	l.cluster.Programs = map[int]string{n.number: program}
	if err := l.startNode(n); err != nil {
		return err
	}
	const pause = 2 * time.Second
	return errors.Join(l.awaitNode(ctx, n), sleep(ctx, pause))
}

// restartAgent stops an agent and its worker, and starts them again. The worker must keep its id.
func (l *Lab) restartAgent(ctx context.Context, w *workerProcess) error {
	before, err := l.awaitLive(ctx, w)
	if err != nil {
		return err
	}
	const patience, pause = time.Minute, 2 * time.Second
	p := w.currentProcess()
	if err := p.Stop(syscall.SIGTERM, patience); err != nil {
		return fmt.Errorf("stop the agent of %s: %w", w.Name, err)
	}
	if err := p.Err(); err != nil {
		return fmt.Errorf("the agent of %s failed: %w", w.Name, err)
	}
	if err := l.startWorkerProcess(w); err != nil {
		return err
	}
	after, err := l.awaitLive(ctx, w)
	if err != nil {
		return err
	}
	if before.GetId() != after.GetId() {
		return fmt.Errorf("%s was worker %s before the restart, and is worker %s now", w.Name, before.GetId(), after.GetId())
	}
	return sleep(ctx, pause)
}

// chainRunner starts runs of [flowHardSteps] and [flowSoftSteps], and checks their results.
type chainRunner struct {
	lab    *Lab
	client *client
	cancel context.CancelFunc
	wg     sync.WaitGroup

	mu         sync.Mutex
	hard, soft int
	errs       []error
}

func (l *Lab) startChains(ctx context.Context, c *client) *chainRunner {
	const every, step = 60 * time.Millisecond, 40
	starting, cancel := context.WithCancel(ctx)
	load := &chainRunner{lab: l, client: c, cancel: cancel}
	load.wg.Go(func() {
		for i := 0; sleep(starting, every) == nil; i++ {
			load.start(ctx, i%2 == 0, input{Ms: step})
		}
	})
	return load
}

// start starts a run and waits for its result in the background.
func (s *chainRunner) start(ctx context.Context, hard bool, in input, opts ...limpet.RunOption) {
	s.mu.Lock()
	flow := flowSoftSteps
	if hard {
		flow = flowHardSteps
		s.hard++
	} else {
		s.soft++
	}
	s.mu.Unlock()
	s.wg.Go(func() {
		if err := s.run(ctx, flow, in, opts...); err != nil {
			s.mu.Lock()
			s.errs = append(s.errs, err)
			s.mu.Unlock()
		}
	})
}

func (s *chainRunner) run(ctx context.Context, flow string, in input, opts ...limpet.RunOption) error {
	run, err := s.client.startRun(ctx, flow, in, opts...)
	if err != nil {
		return err
	}
	out, err := s.client.awaitResults(ctx, run)
	if err != nil {
		return err
	}
	if len(out) != stepCount {
		return fmt.Errorf("run %s has %d results, want %d", run.ID(), len(out), stepCount)
	}
	if flow == flowHardSteps {
		if err := checkSingleWorker(out[stepName(0)].Worker, out); err != nil {
			return fmt.Errorf("HARD run %s: %w", run.ID(), err)
		}
	}
	return nil
}

// stop prevents further runs, and waits for the results of all started runs. It returns the numbers of HARD and SOFT
// runs, and the errors of the first failed runs.
func (s *chainRunner) stop() (hard, soft int, err error) {
	s.cancel()
	s.wg.Wait()
	const shown = 5
	if n := len(s.errs); n > 0 {
		err = fmt.Errorf("%d runs failed, among them: %w", n, errors.Join(s.errs[:min(n, shown)]...))
	}
	return s.hard, s.soft, err
}

// checkEndedOnce returns an error if workers have recorded the end of the same task more than once.
func (l *Lab) checkEndedOnce() error {
	ends := map[string]int{}
	for _, n := range l.recordedTasks.find(func(n taskRecord) bool { return n.Kind == history.TaskEnd }) {
		if ends[n.TaskRun]++; ends[n.TaskRun] > 1 {
			return fmt.Errorf("task run %s (%s of run %s) ended twice", n.TaskRun, n.Task, n.Run)
		}
	}
	return nil
}

// upgradeAllNodes upgrades one node after the other to a newer program, while clients start runs. In between, one node
// returns to the old program. The cluster must stay at the old level of its rules until all nodes run the new program,
// and must reach the new level soon after that. Clients also call and watch stored keys.
//
// Users upgrade their nodes first. So `make upgrade` lets the old program run this scenario, with its own libraries.
func upgradeAllNodes(ctx context.Context, l *Lab, c *client) (string, error) {
	if l.cfg.Newer == "" {
		return "", errors.New("--newer is empty: must name the program of the new build")
	}
	if _, err := l.startAgents(ctx); err != nil {
		return "", err
	}
	tallies, err := l.startTallies(ctx, c)
	if err != nil {
		return "", err
	}
	load := l.startChains(ctx, c)
	waited, err := l.upgradeNodes(ctx)
	hard, soft, failed := load.stop()
	summary := fmt.Sprintf("%d HARD and %d SOFT runs of %d tasks while %d nodes were upgraded and one of them went back in between: none failed, no HARD run moved, and nothing ran twice; "+
		"the new level began %.0f s after the last upgrade", hard, soft, stepCount, len(l.nodes), waited.Seconds())
	calls, wrong := tallies.stop()
	summary += fmt.Sprintf("; %d calls of %d stored keys, each with a timer and an event: none was lost or repeated", calls, tallyKeys)
	// The state is largest now. Under load, busy nodes may omit its hash, or never be at the same entry.
	return summary, errors.Join(err, failed, wrong, l.checkEndedOnce(), l.checkEqualStates(ctx))
}

// upgradeNodes upgrades the nodes, and returns the time from the last upgrade until the cluster was at the new level.
func (l *Lab) upgradeNodes(ctx context.Context) (time.Duration, error) {
	older, newer, last := l.cfg.Bin, l.cfg.Newer, len(l.nodes)-1
	type step struct {
		node    int
		program string
	}
	order := []step{{0, newer}, {1, newer}, {1, older}}
	for i := range l.nodes[1:] {
		order = append(order, step{i + 1, newer})
	}
	for _, s := range order {
		if err := l.replaceNode(ctx, l.nodes[s.node], s.program); err != nil {
			return 0, err
		}
		if err := l.checkEqualStates(ctx); err != nil {
			return 0, err
		}
		if now, newest := l.levels(ctx); s.node != last && now >= newest {
			return 0, fmt.Errorf("after the restart of %s, the cluster is at level %d, which some nodes don't support", l.nodes[s.node].name, now)
		}
	}
	began := time.Now()
	const patience = 60 * time.Second
	err := waitUntil(ctx, patience, "the new level to begin", func() bool {
		now, newest := l.levels(ctx)
		return now > 0 && now == newest
	})
	return time.Since(began), err
}

// clusterStatus requests the status of the cluster from the first node. It returns nil if the node doesn't answer.
func (l *Lab) clusterStatus(ctx context.Context) *limpetv1.GetClusterStatusResponse {
	const patience = 5 * time.Second
	ctx, done := context.WithTimeout(l.asAdmin(ctx), patience)
	defer done()
	st, err := l.nodes[0].admin().GetClusterStatus(ctx, &limpetv1.GetClusterStatusRequest{})
	if err != nil {
		return nil
	}
	return st
}

// levels returns the current level of the cluster's rules, and the newest level that any node supports. If the first
// node doesn't answer, it returns 0 and 1, as if the cluster was not at the newest level.
func (l *Lab) levels(ctx context.Context) (now, newest int32) {
	st := l.clusterStatus(ctx)
	if st == nil {
		return 0, 1
	}
	for _, n := range st.GetNodes() {
		newest = max(newest, n.GetLevel())
	}
	return st.GetLevel(), newest
}

// checkEqualStates waits until all nodes have applied the same number of log entries. Then it returns an error if their
// states differ.
func (l *Lab) checkEqualStates(ctx context.Context) error {
	const patience, sure = 30 * time.Second, 3 // one difference proves nothing, because a node may apply an entry between reading its position and its hash
	var differ error
	seen := 0
	err := waitUntil(ctx, patience, "the nodes to be at the same point of the log", func() bool {
		st := l.clusterStatus(ctx)
		if len(st.GetNodes()) != len(l.nodes) {
			return false
		}
		first := st.GetNodes()[0]
		for _, n := range st.GetNodes() {
			if n.GetStateHash() == "" || n.GetSeq() != first.GetSeq() || n.GetApplied() != first.GetApplied() {
				return false
			}
			if n.GetStateHash() != first.GetStateHash() {
				differ = fmt.Errorf("at seq %d the states of %s (%s) and %s (%s) differ", n.GetSeq(), n.GetName(), n.GetVersion(), first.GetName(), first.GetVersion())
				seen++
				return seen == sure
			}
		}
		differ = nil
		return true
	})
	return errors.Join(err, differ)
}
