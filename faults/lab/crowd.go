package lab

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"syscall"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// manyWorkersPrefix begins the names of the worker processes that startManyWorkers starts. Each of these processes
// contains many workers, which only execute [flowMixed].
const manyWorkersPrefix = "crowd-"

// startManyWorkers starts the configured number of workers, usually hundreds, in a few processes. It returns them by id
// when all of them are live.
func (l *Lab) startManyWorkers(ctx context.Context, gossip bool) (map[string]*limpetv1.WorkerInfo, error) {
	left := l.cfg.Workers
	count := min(maxProcesses, left)
	for i := range count {
		w := &workerProcess{token: l.token, env: []string{"GOGC=800"}} // collect garbage rarely, to save processor time
		w.WorkerConfig = WorkerConfig{Name: manyWorkersPrefix + strconv.Itoa(i+1), Count: left / (count - i), Slots: 2, Gossip: gossip, Flows: []string{flowMixed}}
		if gossip { // all members of the gossip learn about each new worker, so start the workers slowly
			w.Pause = time.Second
		}
		left -= w.Count
		if err := errors.Join(l.addWorkerProcess(w), l.startWorkerProcess(w)); err != nil {
			return nil, err
		}
	}
	return l.awaitManyWorkers(ctx)
}

// awaitManyWorkers waits until all workers that startManyWorkers has started are live, and returns them by id.
func (l *Lab) awaitManyWorkers(ctx context.Context) (crowd map[string]*limpetv1.WorkerInfo, err error) {
	const patience = 3 * time.Minute
	err = waitUntil(ctx, patience, strconv.Itoa(l.cfg.Workers)+" live workers", func() bool {
		all, err := l.workers(ctx)
		crowd = map[string]*limpetv1.WorkerInfo{}
		for _, w := range all {
			if strings.HasPrefix(w.GetName(), manyWorkersPrefix) && w.GetLease() == "live" {
				crowd[w.GetId()] = w
			}
		}
		return err == nil && len(crowd) == l.cfg.Workers
	})
	return crowd, err
}

// lostLeases returns an error for each worker in before that has lost its lease since then. If live is true, it also
// returns an error for each worker whose lease isn't live now, for example because it is suspect.
func (l *Lab) lostLeases(ctx context.Context, before map[string]*limpetv1.WorkerInfo, live bool) (lost []error, err error) {
	all, err := l.workers(ctx)
	if err != nil {
		return nil, err
	}
	now := map[string]*limpetv1.WorkerInfo{}
	for _, w := range all {
		now[w.GetId()] = w
	}
	for id, w := range before {
		a := now[id]
		mustBeLiveButIsNot := live && a.GetLease() != "live"
		if a == nil || a.GetLease() == "lost" || mustBeLiveButIsNot || a.GetEpoch() != w.GetEpoch() {
			lost = append(lost, fmt.Errorf("worker %s (%s) lost its lease: %s", w.GetName(), id, a.GetReason()))
		}
	}
	return lost, nil
}

// killLeaders kills the leader repeatedly. At each of these times, many workers are connected, another worker is
// connecting, and another one is draining. No live worker may lose its lease.
func killLeaders(ctx context.Context, l *Lab, _ *client) (string, error) {
	if _, err := l.startManyWorkers(ctx, false); err != nil {
		return "", err
	}
	elected, connected := &delaySamples{}, &delaySamples{}
	for i := range l.cfg.Times {
		if err := l.killLeaderOnce(ctx, i, elected, connected); err != nil {
			return "", fmt.Errorf("time %d: %w", i+1, err)
		}
	}
	return fmt.Sprintf("%d leaders killed with %d connected workers, one connecting, one draining: no live worker lost its lease; new leader %s; worker connected %s",
		l.cfg.Times, l.cfg.Workers, elected, connected), nil
}

func (l *Lab) killLeaderOnce(ctx context.Context, i int, elected, connected *delaySamples) error {
	before, err := l.awaitManyWorkers(ctx)
	if err != nil {
		return err
	}
	const slots = 2
	draining, _, err := l.startWorker(ctx, withGoSDK, "draining-"+strconv.Itoa(i), false, slots)
	if err != nil {
		return err
	}
	defer l.killUnused(draining)
	leader, err := l.leader(ctx)
	if err != nil {
		return err
	}
	connecting := &workerProcess{token: l.token, WorkerConfig: WorkerConfig{Name: "connecting-" + strconv.Itoa(i), Count: 1, Slots: slots, Gossip: true}}
	if err := errors.Join(l.addWorkerProcess(connecting), l.startWorkerProcess(connecting)); err != nil {
		return err
	}
	defer l.killUnused(connecting)
	began := time.Now()
	draining.signal(syscall.SIGTERM)
	// The draining worker needs some milliseconds before it calls a node. Wait for a different time in each repetition,
	// so that the leader is killed before, during or after this call.
	if err := sleep(ctx, time.Duration(i%10)*10*time.Millisecond); err != nil {
		return err
	}
	killed := time.Now()
	leader.signal(syscall.SIGKILL)
	if err := l.awaitOtherLeader(ctx, leader); err != nil {
		return err
	}
	elected.add(time.Since(killed))
	if _, err := l.awaitLive(ctx, connecting); err != nil {
		return err
	}
	connected.add(time.Since(began))
	const patience = time.Minute
	select {
	case <-draining.currentProcess().Done():
		if err := draining.currentProcess().Err(); err != nil {
			return fmt.Errorf("the draining worker failed: %w", err)
		}
	case <-time.After(patience):
		return fmt.Errorf("the draining worker still runs after %s", patience)
	}
	if err := l.restartNode(ctx, leader); err != nil {
		return err
	}
	if err := sleep(ctx, leaseGrace+time.Second); err != nil { // longer than a node waits for a disconnected worker
		return err
	}
	lost, err := l.lostLeases(ctx, before, true)
	return errors.Join(err, errors.Join(lost...))
}

// measureManyGossipingWorkers measures how much processor time the nodes use while hundreds of workers take part in gossip,
// and how fast the nodes notice lost workers.
func measureManyGossipingWorkers(ctx context.Context, l *Lab, c *client) (string, error) {
	text, err := l.observeManyWorkers(ctx, time.Minute)
	if err != nil {
		return text, err
	}
	const kills, freezes = 10, 3
	killed, frozen := &delaySamples{}, &delaySamples{}
	for i := range kills {
		if err := l.measureLoss(ctx, c, &workerLoss{name: "killed", kind: withGoSDK, inject: killProgramAndAgent}, killed, i); err != nil {
			return text, err
		}
	}
	for i := range freezes {
		if err := l.measureLoss(ctx, c, &workerLoss{name: "frozen", kind: withGoSDK, inject: freezeProgram}, frozen, i); err != nil {
			return text, err
		}
	}
	return text + "; another worker started the task of a killed worker after " + killed.String() + ", and of a frozen worker after " + frozen.String(), nil
}

// observeGossipWithLoss observes workers that take part in gossip, while the network loses one packet in twenty.
func observeGossipWithLoss(ctx context.Context, l *Lab, _ *client) (string, error) {
	// A packet can be lost at its sender and at its receiver. With a loss of 2.53 % at each host, 5 % of all packets
	// are lost.
	const share, observe = 0.0253, 5 * time.Minute
	hosts := append(l.hosts(), spareWorkerName)
	for i := range min(maxProcesses, l.cfg.Workers) {
		hosts = append(hosts, manyWorkersPrefix+strconv.Itoa(i+1))
	}
	defer l.links.degrade(hosts, share, 0)()
	text, err := l.observeManyWorkers(ctx, observe)
	return fmt.Sprintf("%d of %d packets lost; %s", l.links.dropped.Load(), l.links.dropped.Load()+l.links.passed.Load(), text), err
}

// observeManyWorkers measures the processor time of the nodes, first with a single worker and then while many workers
// take part in gossip. It returns the measurements as text, and an error for each worker that lost its lease.
func (l *Lab) observeManyWorkers(ctx context.Context, duration time.Duration) (string, error) {
	duration = cmp.Or(l.cfg.Duration, duration)
	if _, err := l.startSpareWorker(ctx); err != nil {
		return "", err
	}
	idle := l.nodesCPU(ctx, min(duration, 20*time.Second))
	before, err := l.startManyWorkers(ctx, true)
	if err != nil {
		return "", err
	}
	const patience = 2 * time.Minute
	err = waitUntil(ctx, patience, "all nodes to see all workers in gossip", func() bool {
		for _, n := range l.nodes {
			if v, err := l.readMetric(ctx, n, `limpet_gossip_workers{state="alive"}`); err != nil || int(v) < l.cfg.Workers {
				return false
			}
		}
		return true
	})
	if err != nil {
		return "", err
	}
	busy := l.nodesCPU(ctx, duration)
	lost, err := l.lostLeases(ctx, before, false)
	if err != nil {
		return "", err
	}
	var deaths []string
	for _, n := range l.nodes {
		v, err := l.readMetric(ctx, n, "limpet_gossip_worker_deaths_total")
		if err != nil {
			return "", err
		}
		deaths = append(deaths, strconv.Itoa(int(v)))
	}
	return fmt.Sprintf("%d gossiping workers: processor per node %s (%s without workers); %d leases lost in %s; deaths reported by gossip %s",
		l.cfg.Workers, busy, idle, len(lost), duration, strings.Join(deaths, "+")), errors.Join(lost...)
}

// nodesCPU measures for the given duration how much processor time each node uses, in percent of one processor.
func (l *Lab) nodesCPU(ctx context.Context, duration time.Duration) string {
	before := make([]time.Duration, len(l.nodes))
	for i, n := range l.nodes {
		before[i] = cpuTime(n.nodeProcess().PID())
	}
	_ = sleep(ctx, duration)
	var parts []string
	for i, n := range l.nodes {
		parts = append(parts, fmt.Sprintf("%.1f%%", 100*float64(cpuTime(n.nodeProcess().PID())-before[i])/float64(duration)))
	}
	return strings.Join(parts, " ")
}
