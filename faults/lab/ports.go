package lab

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/check"
	"github.com/limpet-dev/limpet/faults/history"
)

// The scenario "ports" judges from outside whether requests reach the current instance of their key. Each instance starts a
// server that names its key and instance in each answer (ports_worker.go). The scenario has four phases:
//
//  1. Steady clients begin (ports_client.go), and each of the [portRun.aimedFaults] moves one of their keys while the old server
//     still runs. Random faults rarely do that, because a lease outlasts most of them. So a node that forwards to an old
//     instance fails in every run, however short it is.
//  2. Roaming clients ask for more keys than the workers have room for, and random faults hit nodes, workers, servers and the
//     network.
//  3. The faults end. Each key must answer through each node, and must not have two servers.
//  4. The workers are stopped or killed, and no server may remain.
//
// The checker check.Ports gets only the answers of the clients, and the times at which faults have cut off or frozen nodes.
const (
	portsScenario = "ports"
	portsDuration = time.Minute
	// answersFile is the file in [Config.Dir] to which the scenario writes each [history.PortAnswer] as a line.
	answersFile = "answers.jsonl"
	// surplusKeys is the number of keys for which the workers have no room.
	surplusKeys = 3
	// serverEndPatience limits the wait for the end of a server whose instance is gone.
	serverEndPatience = 45 * time.Second
)

// Names of the faults that only the scenario "ports" has.
const (
	cutInstance    = "partition: a node with a worker, whose keys move"
	freezeInstance = "worker frozen, and its keys move"
	serverKill     = "server killed"
)

// portRun is a run of the scenario "ports".
type portRun struct {
	lab     *Lab
	clients *portClients
	keys    int
	// relayingNodes has a node that the worker can never reach, by the name of the worker's process.
	relayingNodes      map[string]string
	steadyClientsEnded time.Duration
}

func askPortsUnderFaults(ctx context.Context, l *Lab, _ *client) (string, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r := &portRun{lab: l, clients: newPortClients(l), keys: l.cfg.Workers*placesPerWorker + surplusKeys, relayingNodes: map[string]string{}}
	if err := r.startWorkers(ctx); err != nil {
		return "", err
	}
	exits := make(chan error, 1)
	go func() { exits <- l.watchWorkers(ctx) }()
	played := r.play(ctx)
	cancel()
	answers := r.clients.recordedAnswers()
	judged := r.judge(answers)
	return l.portResult.String(), errors.Join(played, <-exits, judged, writeLines(filepath.Join(l.dir, answersFile), answers))
}

// startWorkers starts the workers, and waits until they are live. The first worker reaches all nodes. The second runs under an
// agent, which has a tunnel to one node. Each further worker is cut off from one node for the whole run, so this node must relay.
func (r *portRun) startWorkers(ctx context.Context) error {
	l := r.lab
	for i := range l.cfg.Workers {
		w := &workerProcess{token: l.token, WorkerConfig: WorkerConfig{Name: "ports-" + strconv.Itoa(i+1), Count: 1, Slots: workerSlots, Class: portClassName}}
		switch {
		case i == 1:
			w.agent, w.agentState = true, "memory" // otherwise, its keys would wait for it when it is lost
		case i > 1 && l.links != nil:
			r.relayingNodes[w.Name] = l.nodes[i%len(l.nodes)].name
			l.links.disconnect([]string{w.Name}, []string{r.relayingNodes[w.Name]}, false)
		}
		if err := errors.Join(l.addWorkerProcess(w), l.startWorkerProcess(w)); err != nil {
			return err
		}
	}
	return inParallel(l.workerProcesses, func(w *workerProcess) error {
		_, err := l.awaitLive(ctx, w)
		return err
	})
}

// play runs the four phases of the scenario.
func (r *portRun) play(ctx context.Context) error {
	l := r.lab
	asking, stopClients := context.WithCancel(ctx)
	defer stopClients()
	var clients sync.WaitGroup
	clients.Go(func() { r.clients.runSteadyClients(asking) })
	var err error
	for _, k := range r.aimedFaults() {
		if !k.needsNetwork || l.links != nil {
			err = errors.Join(err, r.aimFault(ctx, k))
		}
	}

	clients.Go(func() { r.clients.runRoamingClients(asking, r.keys) })
	kinds := slices.Concat(l.faultKindsForClasses(), r.aimedFaults(), []faultKind{{serverKill, 6, false, time.Second / 10, time.Second, r.killServer}})
	faults, cancel := context.WithTimeout(ctx, cmp.Or(l.cfg.Duration, portsDuration))
	defer cancel()
	l.injectRandomFaults(faults, kinds)
	l.history.Add(history.Event{Kind: history.FaultsEnded})

	l.logf("all faults have ended; asking each key through each node")
	err = errors.Join(err, l.resumeWorkers(ctx), r.awaitSteadyAnswers(ctx)) // the steady clients measure the last outage
	r.steadyClientsEnded = l.history.Since(time.Now())
	stopClients()
	clients.Wait()
	return errors.Join(err, r.askAllKeys(ctx), r.checkServersEnd(ctx))
}

// aimedFaults returns the faults that hit the worker of a steady key. The partition outlasts the limit for a node that is cut off.
// The freeze ends before the nodes give up the worker's tunnels, so the old server's lines are still on their way.
func (r *portRun) aimedFaults() []faultKind {
	const s = time.Second
	return []faultKind{
		{freezeInstance, 6, false, 4 * s, 20 * s, r.moveSteadyKey(false)},
		{cutInstance, 6, true, check.CutOffLimit + 2*s, check.CutOffLimit + 8*s, r.moveSteadyKey(true)},
	}
}

// aimFault injects a fault for its shortest duration, and at least until another worker has answered for the steady key.
func (r *portRun) aimFault(ctx context.Context, k faultKind) error {
	if err := r.awaitSteadyAnswers(ctx); err != nil {
		return fmt.Errorf("before the fault %q: %w", k.name, err)
	}
	old := r.latestInstance()
	defer r.lab.inject(ctx, k.name, func() (string, func(), error) { return k.begin(ctx, nil) })()
	earliestEnd := time.Now().Add(k.minDuration)
	err := waitUntil(ctx, answerPatience, fmt.Sprintf("a successor during the fault %q", k.name), func() bool { return r.latestInstance().IsLaterThan(old) })
	return errors.Join(err, sleep(ctx, max(time.Until(earliestEnd), time.Second)))
}

// moveSteadyKey returns a fault that takes the worker of the first steady key away, and moves its keys with a short drain. If
// cutsNode is true, the worker and its node are cut off together, and the clients reach both sides. Otherwise, the worker is
// frozen, but not its servers.
func (r *portRun) moveSteadyKey(cutsNode bool) beginFault {
	const drainDeadline = time.Second
	l := r.lab
	return func(ctx context.Context, _ *rand.Rand) (string, func(), error) {
		all, err := l.workers(ctx)
		name := r.latestInstance().Worker
		i := slices.IndexFunc(all, func(w *limpetv1.WorkerInfo) bool {
			return processOf(w) == name && w.GetLease() == "live" && w.GetNode() != ""
		})
		if i < 0 {
			return "", nil, err
		}
		hosts := []string{name}
		if cutsNode {
			hosts = append(hosts, all[i].GetNode())
		}
		if !l.injector.reserve(hosts...) {
			return "", nil, nil
		}
		var undo func()
		if cutsNode {
			undo = l.links.disconnect(hosts, l.hostsExcept(append(slices.Clone(hosts), clientsHost)), false)
		} else {
			undo = l.freezeWorkerProcess(l.workerProcesses[slices.IndexFunc(l.workerProcesses, func(w *workerProcess) bool { return w.Name == name })])
		}
		// Ignore the errors: without the drain, the keys move when the lease ends, and a lost worker can't be resumed.
		drain, stopDrain := context.WithCancel(ctx)
		var operator sync.WaitGroup
		operator.Go(func() { _ = l.setMode(drain, all[i].GetId(), limpetv1.WorkerMode_WORKER_MODE_DRAINING, drainDeadline) })
		return strings.Join(hosts, " "), func() {
			undo()
			stopDrain()
			operator.Wait()
			_ = l.setMode(context.WithoutCancel(ctx), all[i].GetId(), limpetv1.WorkerMode_WORKER_MODE_ACTIVE, 0)
			l.injector.release(hosts...)
		}, nil
	}
}

// killServer kills the process of a random server. The next request must start it again.
func (r *portRun) killServer(_ context.Context, chance *rand.Rand) (string, func(), error) {
	servers := r.lab.findServers()
	if len(servers) == 0 {
		return "", nil, nil
	}
	pid := slices.Sorted(maps.Keys(servers))[chance.IntN(len(servers))]
	return servers[pid].Key + " at " + servers[pid].Worker, func() {}, syscall.Kill(pid, syscall.SIGKILL)
}

// latestInstance returns the latest instance that has answered for the first steady key.
func (r *portRun) latestInstance() history.PortInstance { return r.clients.latestInstance(portKey(0)) }

// awaitSteadyAnswers waits until each steady client has got a new answer.
func (r *portRun) awaitSteadyAnswers(ctx context.Context) error {
	since := r.lab.history.Since(time.Now())
	return waitUntil(ctx, answerPatience, "answers for all steady clients", func() bool {
		return r.clients.countAnsweredSteadyClients(since) == steadyKeys*len(r.lab.nodes)*len(askKinds())
	})
}

// askAllKeys asks each key through each node in each way, until it answers.
func (r *portRun) askAllKeys(ctx context.Context) error {
	var visits []portVisit
	for key := range r.keys {
		for _, n := range r.lab.nodes {
			for _, kind := range askKinds() {
				visits = append(visits, portVisit{n, portKey(key), kind, 1, answerPatience})
			}
		}
	}
	return inParallel(visits, func(v portVisit) error {
		what := fmt.Sprintf("an answer of %s through %s (%s) after the faults", v.key, v.node.name, v.kind)
		return waitUntil(ctx, answerPatience, what, func() bool { return r.clients.visit(ctx, v) })
	})
}

// checkServersEnd returns an error if the server of an old instance remains, or any server after the end of the workers. Every
// second worker is killed, and the others stop in order.
func (r *portRun) checkServersEnd(ctx context.Context) error {
	l := r.lab
	if runtime.GOOS == "linux" && len(l.findServers()) == 0 {
		return errors.New("the lab finds no process of a server, so it can't tell whether one is left over")
	}
	awaitEnd := func(what string, mayRemain func(history.PortInstance) bool) error {
		var left map[int]history.PortInstance
		err := waitUntil(ctx, serverEndPatience, what, func() bool {
			left = l.findServers()
			maps.DeleteFunc(left, func(_ int, server history.PortInstance) bool { return mayRemain(server) })
			return len(left) == 0
		})
		if err != nil {
			return fmt.Errorf("%w; these processes are left over: %+v", err, left)
		}
		return nil
	}
	err := awaitEnd("the end of the servers of old instances", func(server history.PortInstance) bool {
		return !r.clients.latestInstance(server.Key).IsLaterThan(server)
	})
	var stops sync.WaitGroup
	for i, w := range l.workerProcesses {
		stops.Go(func() { l.stopWorkerProcess(w, []syscall.Signal{syscall.SIGKILL, syscall.SIGTERM}[i%2]) })
	}
	stops.Wait()
	return errors.Join(err, awaitEnd("the end of all servers after their workers", func(history.PortInstance) bool { return false }))
}
