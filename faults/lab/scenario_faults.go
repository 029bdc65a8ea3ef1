package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"google.golang.org/grpc/codes"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/faults/history"
)

// withFault injects a fault, calls do, and then ends the fault. The texts kind and target describe the fault in the
// history.
func (l *Lab) withFault(ctx context.Context, kind, target string, begin func() (end func(), err error), do func() error) error {
	var failed error
	end := l.inject(ctx, kind, func() (string, func(), error) {
		undo, err := begin()
		failed = err
		return target, undo, err
	})
	defer end()
	if failed != nil {
		return failed
	}
	return do()
}

func cutOffLeaderAndWorkers(ctx context.Context, l *Lab) error {
	c, err := l.newScenarioClient()
	if err != nil {
		return err
	}
	leader, err := l.leader(ctx)
	if err != nil {
		return err
	}
	side := []string{leader.name}
	for _, w := range l.workersAt(ctx, leader) {
		side = append(side, w.Name)
	}
	if len(side) == 1 || len(side) > len(l.workerProcesses) {
		l.logf("of %d processes of workers %d are at the leader", len(l.workerProcesses), len(side)-1)
	}
	const long = 20 * time.Second
	return l.withFault(ctx, cutLeaderWorkers, strings.Join(side, " "), func() (func(), error) {
		return l.links.disconnect(side, l.hostsExcept(side), false), nil
	}, func() error {
		until := time.Now().Add(long)
		if _, err := c.runOnce(ctx, flowGraph, input{Ms: 50}); err != nil {
			return fmt.Errorf("the majority does not go on: %w", err)
		}
		return sleep(ctx, time.Until(until))
	})
}

func killWorkerAndLeader(ctx context.Context, l *Lab) error {
	c, err := l.newScenarioClient()
	if err != nil {
		return err
	}
	for range 3 {
		leader, err := l.leader(ctx)
		if err != nil {
			return err
		}
		w, process, err := l.awaitWorkerWithIdentity(ctx)
		if err != nil {
			return err
		}
		ref, err := c.startRun(ctx, flowChain, input{Ms: 1500}, limpet.WithRunWorker(w.GetId()))
		if err != nil {
			return err
		}
		if err := l.awaitTaskStart(ctx, ref.ID()); err != nil {
			return err
		}
		err = l.withFault(ctx, leaderKill, leader.name+" and "+process.Name, func() (func(), error) {
			leader.signal(syscall.SIGKILL)
			l.stopWorkerProcess(process, syscall.SIGKILL)
			leader.kill()
			return func() { l.startNodeOrLog(leader) }, nil
		}, func() error {
			if err := sleep(ctx, time.Second); err != nil {
				return err
			}
			return l.startWorkerProcess(process)
		})
		if err != nil {
			return err
		}
		out, err := c.awaitResults(ctx, ref)
		if err = errors.Join(err, checkSingleWorker(w.GetId(), out)); err != nil {
			return err
		}
		if err := l.awaitNode(ctx, leader); err != nil {
			return err
		}
	}
	return nil
}

func cutOffPinnedWorker(ctx context.Context, l *Lab) error {
	c, err := l.newScenarioClient()
	if err != nil {
		return err
	}
	w, leader, err := l.awaitWorkerAtFollower(ctx)
	if err != nil {
		return err
	}
	ref, err := c.startRun(ctx, flowChain, input{Ms: 2500}, limpet.WithRunWorker(w.GetId()))
	if err != nil {
		return err
	}
	if err := l.awaitTaskStart(ctx, ref.ID()); err != nil {
		return err
	}
	return l.withFault(ctx, cutBridge, leader.name+" | "+w.GetNode(), func() (func(), error) {
		return l.links.disconnect([]string{leader.name}, []string{w.GetNode()}, false), nil
	}, func() error {
		out, err := c.awaitResults(ctx, ref)
		return errors.Join(err, checkSingleWorker(w.GetId(), out))
	})
}

func killAllNodesTwice(ctx context.Context, l *Lab) error {
	for range 2 {
		if err := sleep(ctx, 5*time.Second); err != nil {
			return err
		}
		err := l.withFault(ctx, allNodesKill, "all nodes", func() (func(), error) {
			_, end, err := l.killAllNodes(ctx, nil)
			return end, err
		}, func() error { return sleep(ctx, 3*time.Second) })
		if err != nil {
			return err
		}
		if _, err := l.leader(ctx); err != nil {
			return err
		}
	}
	return sleep(ctx, 3*time.Second)
}

// diskExitCode is the exit code of a node that can't write its log.
const diskExitCode = 9

func fillLeaderDisk(ctx context.Context, l *Lab) error {
	c, err := l.newScenarioClient()
	if err != nil {
		return err
	}
	leader, err := l.leader(ctx)
	if err != nil {
		return err
	}
	pad := strings.Repeat("x", 200<<10) // large inputs, so that the log has to grow on the full disk
	err = l.withFault(ctx, diskFull, leader.name, func() (func(), error) { return fillDisk(leader.dir) }, func() error {
		const patience = 60 * time.Second
		err := waitUntil(ctx, patience, leader.name+" to end with its disk full", func() bool {
			c.trigger(ctx, flowSingleTask, input{Ms: 10, Pad: pad})
			return !leader.isRunning()
		})
		if err != nil {
			return err
		}
		_, err = c.runOnce(ctx, flowGraph, input{Ms: 10})
		return err
	})
	if err != nil {
		return err
	}
	if code := leader.nodeProcess().ExitCode(); code != diskExitCode {
		return fmt.Errorf("%s ended with exit code %d, not %d", leader.name, code, diskExitCode)
	}
	if err := l.startNode(leader); err != nil {
		return err
	}
	return l.awaitNode(ctx, leader)
}

func changeAllClocks(ctx context.Context, l *Lab) error {
	c, err := l.newScenarioClient()
	if err != nil {
		return err
	}
	for _, n := range l.nodes {
		for _, by := range []time.Duration{time.Hour, -time.Hour} {
			err := l.withFault(ctx, wrongClock, fmt.Sprintf("%s by %s", n.name, by), func() (func(), error) {
				_, end, err := l.setClock(n, by)
				return end, err
			}, func() error {
				_, err := c.runOnce(ctx, flowChain, input{Ms: 100})
				return errors.Join(err, sleep(ctx, 3*time.Second))
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// checkNoLeaseLost returns an error if a worker lost its lease or a trigger was refused. It accepts triggers that were
// refused because a node had reached its limits.
func checkNoLeaseLost(h history.History) (err error) {
	for _, e := range h {
		switch {
		case e.Kind == history.FaultsEnded:
			return err
		case e.Kind == history.Lease && e.Status == history.LeaseLost:
			err = errors.Join(err, fmt.Errorf("worker %s lost its lease: %s", e.Worker, e.Detail))
		case e.Kind == history.Refused && e.Op == history.OpTrigger && e.Cause != codes.ResourceExhausted.String(): // a slow machine may reach its limits
			err = errors.Join(err, fmt.Errorf("a trigger was refused: %s", e.Detail))
		}
	}
	return err
}

// freezeUntilTasksMove freezes a worker that executes several tasks. It continues the worker when other workers have
// completed some of these tasks and are executing the others. Then the worker reports its old attempts. These reports
// must not change the results of the tasks.
func freezeUntilTasksMove(ctx context.Context, l *Lab) error {
	c, err := l.newScenarioClient()
	if err != nil {
		return err
	}
	w, process, err := l.awaitWorkerWithIdentity(ctx)
	if err != nil {
		return err
	}
	const short, long = 4000, 12000
	var done, doing []*limpet.RunRef
	for _, ms := range []int64{short, short, short, long, long} {
		ref, err := c.startRun(ctx, flowSingleTask, input{Ms: ms}, limpet.WithRunWorker(w.GetId()))
		if err != nil {
			return err
		}
		if ms == short {
			done = append(done, ref)
		} else {
			doing = append(doing, ref)
		}
		if err := l.awaitTaskStart(ctx, ref.ID()); err != nil {
			return err
		}
	}
	byOthers := func(refs []*limpet.RunRef) error {
		for _, ref := range refs {
			out, err := c.awaitResults(ctx, ref)
			if err != nil {
				return err
			}
			if m := out["only"]; m.Worker == w.GetId() || m.Attempt == 0 {
				return fmt.Errorf("run %s was completed by the frozen worker", ref.ID())
			}
		}
		return nil
	}
	err = l.withFault(ctx, workersFreeze, process.Name, func() (func(), error) { return l.freezeWorkerProcess(process), nil }, func() error { return byOthers(done) })
	if err != nil {
		return err
	}
	return byOthers(doing)
}

func restartNodeWithoutLog(ctx context.Context, l *Lab) error {
	c, err := l.newScenarioClient()
	if err != nil {
		return err
	}
	leader, err := l.leader(ctx)
	if err != nil {
		return err
	}
	w, _, err := l.awaitWorkerWithIdentity(ctx)
	if err != nil {
		return err
	}
	away := l.followers(leader)[0]
	if away.name == w.GetNode() {
		away = l.followers(leader)[1]
	}
	var ref *limpet.RunRef
	err = l.withFault(ctx, nodeKill, away.name, func() (func(), error) {
		away.kill()
		return func() { l.startNodeOrLog(away) }, nil
	}, func() error {
		const runs = 150 // each run needs about 20 log entries
		for i := range runs {
			if _, err := c.startRun(ctx, flowGraph, input{Ms: 1}); err != nil {
				return fmt.Errorf("run %d: %w", i, err)
			}
		}
		if err := sleep(ctx, 5*time.Second); err != nil { // enough time for the nodes to take snapshots
			return err
		}
		ref, err = c.startRun(ctx, flowChain, input{Ms: 4000}, limpet.WithRunWorker(w.GetId()))
		if err != nil {
			return err
		}
		return l.awaitTaskStart(ctx, ref.ID())
	})
	if err != nil {
		return err
	}
	if err := l.awaitNode(ctx, away); err != nil {
		return err
	}
	out, err := c.awaitResults(ctx, ref)
	if err = errors.Join(err, checkSingleWorker(w.GetId(), out)); err != nil {
		return err
	}
	raw, err := os.ReadFile(filepath.Join(l.dir, away.name+".log"))
	if err != nil {
		return fmt.Errorf("log of %s: %w", away.name, err)
	}
	if !strings.Contains(string(raw), "Installed remote snapshot") {
		return fmt.Errorf("%s came back without a snapshot: the scenario shows nothing", away.name)
	}
	return nil
}

func killLeaderDuringDrain(ctx context.Context, l *Lab) error {
	c, err := l.newScenarioClient()
	if err != nil {
		return err
	}
	w, leader, err := l.awaitWorkerAtFollower(ctx)
	if err != nil {
		return err
	}
	ref, err := c.startRun(ctx, flowChain, input{Ms: 1500}, limpet.WithRunWorker(w.GetId()))
	if err != nil {
		return err
	}
	if err := l.awaitTaskStart(ctx, ref.ID()); err != nil {
		return err
	}
	if err := l.setMode(ctx, w.GetId(), limpetv1.WorkerMode_WORKER_MODE_DRAINING, 0); err != nil {
		return fmt.Errorf("drain: %w", err)
	}
	return l.withFault(ctx, leaderKill, leader.name, func() (func(), error) {
		leader.kill()
		return func() { l.startNodeOrLog(leader) }, nil
	}, func() error {
		if err := l.awaitOtherLeader(ctx, leader); err != nil {
			return err
		}
		out, err := c.awaitResults(ctx, ref)
		if err = errors.Join(err, checkSingleWorker(w.GetId(), out)); err != nil {
			return err
		}
		for range 5 {
			out, err := c.runOnce(ctx, flowSingleTask, input{Ms: 1})
			if err != nil {
				return err
			}
			if out["only"].Worker == w.GetId() {
				return errors.New("the draining worker was given a new run")
			}
		}
		return nil
	})
}

func replayRunWithoutLeader(ctx context.Context, l *Lab) error {
	c, err := l.newScenarioClient()
	if err != nil {
		return err
	}
	ref, err := c.startRun(ctx, flowChain, input{Ms: 50})
	if err != nil {
		return err
	}
	before, err := c.awaitResults(ctx, ref)
	if err != nil {
		return err
	}
	leader, err := l.leader(ctx)
	if err != nil {
		return err
	}
	return l.withFault(ctx, leaderKill, leader.name, func() (func(), error) {
		leader.kill()
		return func() { l.startNodeOrLog(leader) }, nil
	}, func() error {
		c.replayRun(ctx, ref.ID())
		after, err := c.awaitResults(ctx, ref)
		if err != nil {
			return err
		}
		for task, m := range after {
			if m.Attempt != before[task].Attempt+1 || m.Worker != before[task].Worker {
				return fmt.Errorf("task %s was done by %+v before the replay and by %+v after it", task, before[task], m)
			}
		}
		return nil
	})
}
