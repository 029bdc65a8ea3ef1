package lab

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/faults/history"
)

// Scenario injects certain faults into a cluster. It can also check the results of its own runs, in addition to the
// invariants.
type Scenario struct {
	Name  string
	About string
	// Workers is the default number of workers for this scenario. If it is 0, the default is [DefaultWorkers].
	Workers int
	// Times is how often a measured scenario repeats its faults by default. It is 0 for other scenarios.
	Times int
	// Short scenarios take less than half a minute. `go test` runs them.
	Short bool

	needsNetwork   bool // needs network namespaces
	prefersNetwork bool // a measured scenario that uses network namespaces if the lab can create them
	withoutClients bool // the clients of the lab start no runs
	run            func(ctx context.Context, l *Lab) error
	// checkEvents checks the recorded events for further errors. It may be nil.
	checkEvents func(h history.History) error
	// measure runs a scenario that measures delays, and returns the delays as text. Such a scenario has no function
	// run.
	measure func(ctx context.Context, l *Lab, c *client) (figures string, err error)
}

// Measured reports whether the scenario measures delays. Then its nodes have the default settings, and the lab doesn't
// check the invariants.
func (s *Scenario) Measured() bool { return s.measure != nil }

// Scenarios returns all scenarios.
func Scenarios() []Scenario {
	return []Scenario{
		{Name: "leader-with-its-workers", needsNetwork: true, run: cutOffLeaderAndWorkers, About: "Cuts the leader and its workers off for 20 s. The other nodes continue."},
		{Name: "leaders-deposed", needsNetwork: true, run: cutOffLeadersInTurn, About: "Cuts off one leader after the other for 20 s, while clients send them triggers. Calls without a quorum have no effect."},
		{Name: "worker-and-leader-die", Workers: 20, run: killWorkerAndLeader, About: "Kills a worker and the leader together, three times. The worker's HARD run continues there after its restart."},
		{Name: "pinned-worker-cut", Workers: 20, needsNetwork: true, withoutClients: true, Short: true, run: cutOffPinnedWorker, About: "Cuts the node of a pinned worker off from the leader. The run stays on its worker."},
		{Name: "all-nodes-killed", run: killAllNodesTwice, About: "Kills all nodes twice under load. All acknowledged runs and results still exist."},
		{Name: "disk-full", Workers: 20, needsNetwork: true, run: fillLeaderDisk, About: "Fills the leader's disk. It exits with code 9, and restarts when there is space."},
		{Name: "clock-jumps", run: changeAllClocks, checkEvents: checkNoLeaseLost, About: "Sets the clock of each node an hour ahead, then an hour back. No lease is lost, and no call is refused."},
		{Name: "zombie-worker", Workers: 20, withoutClients: true, run: freezeUntilTasksMove, About: "Freezes workers until their leases are lost. Their late reports are refused."},
		{Name: "snapshot-install", Workers: 20, run: restartNodeWithoutLog, About: "Restarts a node that needs log entries which no longer exist. It gets a snapshot."},
		{Name: "election-during-drain", Workers: 10, withoutClients: true, Short: true, run: killLeaderDuringDrain, About: "Kills the leader while a worker drains. The HARD run ends there, and the worker still drains."},
		{Name: "replay-during-election", Workers: 10, withoutClients: true, Short: true, run: replayRunWithoutLeader, About: "Replays a run while there is no leader. It runs again, once."},
		{Name: "trigger-retried", Workers: 10, withoutClients: true, Short: true, run: repeatTriggerAtOtherNode, About: "Kills a node before it answers a trigger. The client asks another node, and gets one run."},
		{Name: "no-quorum", Workers: 20, withoutClients: true, run: freezeMajority, About: "Freezes two of three nodes for 30 s. No call is acknowledged, and HARD runs end on their workers."},
		{Name: "rolling-restart", run: restartEachNode, About: "Restarts one node after the other under load."},
		{Name: "frozen-while-rolling", Workers: 20, run: freezeWorkersDuringRestarts, About: "Freezes workers while the nodes restart. Each new leader gives their leases the full time."},
		{Name: "disk-forgotten", Workers: 20, run: forgetDiskInOutage, About: "Restarts a node with an empty disk beside a node that is behind. They wait for the node that has all runs."},
		{Name: "disk-stalls", Workers: 20, run: blockLeaderDisk, About: "Blocks writes to the leader's disk. Another node becomes the leader."},
		{Name: "writes-interrupted", Workers: 10, needsNetwork: true, withoutClients: true, run: interruptWrites, About: "Interrupts the leader's write of an entry that a follower has stored: by power losses, a disk error, a hand-over and an election."},

		{Name: "kill", Times: 50, measure: loseKilledWorkers, About: "Measures how fast another worker starts the task of a killed worker."},
		{Name: "freeze", Times: 50, measure: loseFrozenWorkers, About: "Measures how fast another worker starts the task of a frozen worker."},
		{Name: "identity", Times: 50, measure: restartKilledWorkers, About: "Kills a worker during HARD runs, which must continue there after its restart. Late reports are refused."},
		{Name: "thaw", Times: 5, measure: thawWorkers, About: "Freezes workers for 20 s during ten tasks. Results of the old attempts are refused."},
		{Name: "worker-and-leader", Times: 30, measure: loseWorkerAndLeader, About: "Kills a worker and the leader together, and measures how fast another worker starts the task."},
		{Name: "elections", Times: 50, Workers: 200, measure: killLeaders, About: "Kills the leader while a worker connects and another one drains. No live worker loses its lease."},
		{Name: "rolling", Times: 5, measure: restartAll, About: "Restarts all nodes and then all agents under load. No run fails or changes its worker."},
		{Name: "keys", Times: 100, measure: countWhileWorkersAreReplaced, About: "Counts runs by sticky key in the memory of workers, which are replaced while leaders die. No count is lost."},
		{Name: classesScenario, Times: 1, Workers: 2, prefersNetwork: true, measure: callClassesUnderFaults, About: "Calls classes in three languages under random faults. No call is lost, repeated or reordered. Needs the repository, except for Go."},
		{Name: portsScenario, Times: 1, Workers: 4, prefersNetwork: true, measure: askPortsUnderFaults, About: "Sends requests and WebSocket messages to the servers of keys under random faults. No other key and no old instance answers."},
		{Name: "idle-keys", Times: 100, measure: killLeadersWithIdleKeys, About: "Measures how fast a new leader serves a warm key, while a million sticky keys are idle."},
		{Name: "outage", Times: 2, measure: killAllNodesForLong, About: "Kills all nodes for 30 s. The program under an agent continues, and so do its HARD runs."},
		{Name: "restore", Times: 2, measure: loseAndRestoreCluster, About: "Saves a backup under load, deletes all disks, and restores the backup. All saved runs end."},
		{Name: "mixed", Times: 1, measure: runOnMixedSDKs, About: "Kills the leader while Go, TypeScript and Python workers serve one workflow. Needs the repository."},
		{Name: "strangers", Times: 1, measure: sendBadInputToCluster, About: "Sends invalid input with the SDKs and the command line. No worker loses its stream. Needs the repository."},
		{Name: "gossip", Times: 1, Workers: 500, measure: measureManyGossipingWorkers, About: "Measures the nodes with 500 gossiping workers, and how fast they notice lost workers."},
		{Name: "gossip-loss", Times: 1, Workers: 100, needsNetwork: true, measure: observeGossipWithLoss, About: "Loses 5 % of all packets between nodes and 100 gossiping workers. No worker loses its lease."},
		{Name: "upgrade", Times: 1, measure: upgradeAllNodes, About: "Upgrades the nodes from --bin to --newer under load, and one of them back in between. No run fails, and stored keys lose nothing."},
	}
}

// taskResult is the result of a task: which worker executed it, and in which attempt.
type taskResult struct {
	Worker  string `json:"worker"`
	Attempt int32  `json:"attempt"`
}

// newScenarioClient returns a new client for the calls of the scenario itself.
func (l *Lab) newScenarioClient() (*client, error) {
	c, err := l.newClient("scenario", l.token, 9000)
	if err == nil {
		l.loadClients.clients = append(l.loadClients.clients, c)
	}
	return c, err
}

// startRun starts a run. It returns an error if no node accepts the call in time.
func (c *client) startRun(ctx context.Context, flow string, in input, opts ...limpet.RunOption) (*limpet.RunRef, error) {
	ref := c.trigger(ctx, flow, in, opts...)
	if ref == nil {
		return nil, fmt.Errorf("no node accepted a trigger of %s within %s", flow, callTimeout)
	}
	return ref, nil
}

// awaitResults waits up to three minutes for the result of a run, and returns the results of its tasks by name.
func (c *client) awaitResults(ctx context.Context, ref *limpet.RunRef) (map[string]taskResult, error) {
	const patience = 3 * time.Minute
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	c.lab.history.Add(history.Event{Kind: history.Subscribed, Client: c.name, Run: ref.ID()})
	res, err := ref.Result(ctx)
	if err != nil {
		if _, failed := errors.AsType[*limpet.RunError](err); failed {
			c.lab.history.Add(history.Event{Kind: history.Delivered, Client: c.name, Run: ref.ID(), Status: history.Failed})
		} else {
			c.lab.history.Add(history.Event{Kind: history.GaveUp, Client: c.name, Run: ref.ID(), Detail: err.Error()})
		}
		return nil, err
	}
	c.lab.history.Add(history.Event{Kind: history.Delivered, Client: c.name, Run: ref.ID(), Status: history.Completed, Output: outputOf(res.Outputs)})
	out := map[string]taskResult{}
	for name, raw := range res.Outputs {
		var m taskResult
		if err := json.Unmarshal(raw, &m); err != nil {
			return nil, fmt.Errorf("output of task %s: %w", name, err)
		}
		out[name] = m
	}
	return out, nil
}

// runOnce starts a run and waits for its result.
func (c *client) runOnce(ctx context.Context, flow string, in input) (map[string]taskResult, error) {
	ref, err := c.startRun(ctx, flow, in)
	if err != nil {
		return nil, err
	}
	return c.awaitResults(ctx, ref)
}

// checkSingleWorker returns an error unless the given worker has executed all tasks of a run.
func checkSingleWorker(worker string, out map[string]taskResult) error {
	for task, m := range out {
		if m.Worker != worker {
			return fmt.Errorf("task %s was at worker %s, want %s", task, m.Worker, worker)
		}
	}
	return nil
}

// awaitWorkerWithIdentity waits until there is a live, connected worker that keeps its id after a restart. It returns the worker and
// its process.
func (l *Lab) awaitWorkerWithIdentity(ctx context.Context) (found *limpetv1.WorkerInfo, process *workerProcess, err error) {
	const patience = 30 * time.Second
	err = waitUntil(ctx, patience, "a live worker with an identity", func() bool {
		all, err := l.workers(ctx)
		if err != nil {
			return false
		}
		for _, w := range all {
			for _, c := range l.workerProcesses {
				if c.Name == processOf(w) && c.Identities && !c.agent && w.GetLease() == "live" && w.GetNode() != "" {
					found, process = w, c
					return true
				}
			}
		}
		return false
	})
	return found, process, err
}

// awaitWorkerAtFollower returns a worker with an identity, and the leader, which is not the worker's node. Workers choose their nodes
// at random, so it may have to transfer the leadership.
func (l *Lab) awaitWorkerAtFollower(ctx context.Context) (*limpetv1.WorkerInfo, *node, error) {
	w, _, err := l.awaitWorkerWithIdentity(ctx)
	if err != nil {
		return nil, nil, err
	}
	leader, err := l.leader(ctx)
	if err != nil || leader.name != w.GetNode() {
		return w, leader, err
	}
	if _, err = leader.admin().TransferLeadership(l.asAdmin(ctx), &limpetv1.TransferLeadershipRequest{}); err != nil {
		return nil, nil, fmt.Errorf("transfer the leadership: %w", err)
	}
	if err = l.awaitOtherLeader(ctx, leader); err != nil {
		return nil, nil, err
	}
	leader, err = l.leader(ctx)
	return w, leader, err
}

// awaitOtherLeader waits until a node other than old is the leader.
func (l *Lab) awaitOtherLeader(ctx context.Context, old *node) error {
	const patience = 20 * time.Second
	return waitUntil(ctx, patience, "another leader than "+old.name, func() bool {
		n, err := l.leader(ctx)
		return err == nil && n != old
	})
}

// awaitTaskStart waits until a worker has started a task of a run.
func (l *Lab) awaitTaskStart(ctx context.Context, run string) error {
	const patience = 20 * time.Second
	_, err := l.recordedTasks.awaitStart(ctx, patience, run, 0)
	return err
}
