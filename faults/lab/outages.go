package lab

import (
	"context"
	"errors"
	"math/rand/v2"
	"syscall"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/faults/history"
)

// repeatTriggerAtOtherNode kills the leader while it processes a trigger, and then sends the same request to another
// node, like the SDKs do. Only one run may start.
func repeatTriggerAtOtherNode(ctx context.Context, l *Lab) error {
	c, err := l.newScenarioClient()
	if err != nil {
		return err
	}
	for i := range 4 {
		leader, err := l.leader(ctx)
		if err != nil {
			return err
		}
		call, outcome := c.recordCall(history.OpTrigger, "", flowSingleTask)
		request := newTriggerRequest(l.token, flowSingleTask, input{Ms: 20}, call)
		trigger := func(n *node, patience time.Duration) (string, error) { return request.send(ctx, n, patience) }
		err = l.withFault(ctx, leaderKill, leader.name, func() (func(), error) {
			first := make(chan struct{})
			go func() {
				defer close(first)
				_, _ = trigger(leader, 2*time.Second) // ignore the answer, so that the client doesn't know whether the run exists
			}()
			time.Sleep(time.Duration(1+3*i) * time.Millisecond)
			leader.kill()
			<-first
			return func() { l.startNodeOrLog(leader) }, nil
		}, func() error {
			run, err := trigger(l.followers(leader)[i%2], callTimeout)
			outcome(markUncertain(err), run, "")
			return err
		})
		if err != nil {
			return err
		}
		if err := l.awaitNode(ctx, leader); err != nil {
			return err
		}
	}
	return nil
}

func freezeMajority(ctx context.Context, l *Lab) error {
	c, err := l.newScenarioClient()
	if err != nil {
		return err
	}
	w, _, err := l.awaitWorkerWithIdentity(ctx)
	if err != nil {
		return err
	}
	ref, err := c.startRun(ctx, flowChain, input{Ms: 3000}, limpet.WithRunWorker(w.GetId()))
	if err != nil {
		return err
	}
	if err := l.awaitTaskStart(ctx, ref.ID()); err != nil {
		return err
	}
	leader, err := l.leader(ctx)
	if err != nil {
		return err
	}
	frozen := []*node{leader, l.followers(leader)[0]}
	const dark = 30 * time.Second
	err = l.withFault(ctx, nodeFreeze, frozen[0].name+" "+frozen[1].name, func() (func(), error) {
		for _, n := range frozen {
			n.signal(syscall.SIGSTOP)
		}
		return func() {
			for _, n := range frozen {
				n.signal(syscall.SIGCONT)
			}
		}, nil
	}, func() error {
		until := time.Now().Add(dark)
		if c.trigger(ctx, flowSingleTask, input{Ms: 1}) != nil {
			return errors.New("a trigger was acknowledged without a quorum")
		}
		return sleep(ctx, time.Until(until))
	})
	if err != nil {
		return err
	}
	out, err := c.awaitResults(ctx, ref)
	return errors.Join(err, checkSingleWorker(w.GetId(), out))
}

func cutOffLeadersInTurn(ctx context.Context, l *Lab) error {
	const long = 20 * time.Second
	c, err := l.newScenarioClient()
	if err != nil {
		return err
	}
	chance := rand.New(rand.NewPCG(l.cfg.Seed, 11)) //nolint:gosec // repeatable on purpose
	return l.withFault(ctx, leadersCutInTurn, "whoever leads, its workers and the clients", func() (func(), error) {
		_, end, err := l.cutEachLeader(ctx, chance, func(n *node) { c.triggerBurst(ctx, n) })
		return end, err
	}, func() error { return sleep(ctx, long) })
}

func restartEachNode(ctx context.Context, l *Lab) error {
	for range 2 {
		for _, n := range l.nodes {
			err := l.withFault(ctx, rollingRestart, n.name, func() (func(), error) {
				_ = n.shutDown()
				return func() { l.startNodeOrLog(n) }, nil
			}, func() error { return nil })
			if err = errors.Join(err, l.awaitNode(ctx, n), sleep(ctx, time.Second)); err != nil {
				return err
			}
		}
	}
	return nil
}

// freezeWorkersDuringRestarts freezes workers and restarts all nodes, one after the other. A new leader must not end
// the leases of these workers before it has waited for the full duration of a lease.
func freezeWorkersDuringRestarts(ctx context.Context, l *Lab) error {
	process := l.workerProcesses[len(l.workerProcesses)-1] // the workers of this process don't take part in gossip, so only their silence shows that they are gone
	const after = 12 * time.Second
	return l.withFault(ctx, workersFreeze, process.Name, func() (func(), error) { return l.freezeWorkerProcess(process), nil }, func() error {
		for _, n := range l.nodes {
			_ = n.shutDown()
			l.startNodeOrLog(n)
			if err := l.awaitNode(ctx, n); err != nil {
				return err
			}
		}
		return sleep(ctx, after)
	})
}

func blockLeaderDisk(ctx context.Context, l *Lab) error {
	c, err := l.newScenarioClient()
	if err != nil {
		return err
	}
	leader, err := l.leader(ctx)
	if err != nil {
		return err
	}
	return l.withFault(ctx, diskStalls, leader.name, func() (func(), error) {
		if err := writeFile(leader.diskFile(), diskStall); err != nil {
			return nil, err
		}
		return func() {
			_ = writeFile(leader.diskFile(), "")
			l.reviveNode(leader)
		}, nil
	}, func() error {
		_, err := c.runOnce(ctx, flowGraph, input{Ms: 10})
		if err != nil {
			return err
		}
		return l.awaitOtherLeader(ctx, leader)
	})
}
