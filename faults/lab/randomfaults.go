package lab

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
)

// Names of the types of faults in the history and in the report.
const (
	nodeKill         = "node killed"
	leaderKill       = "leader killed"
	allNodesKill     = "all nodes killed"
	nodeFreeze       = "node frozen"
	leaderFreeze     = "leader frozen"
	rollingRestart   = "rolling restart"
	cutHalves        = "partition: halves"
	cutMinority      = "partition: one node alone"
	cutOneWay        = "partition: one way"
	cutBridge        = "partition: bridge"
	cutLeaderWorkers = "partition: leader with its workers"
	cutLeader        = "partition: leader alone"
	leadersCutInTurn = "partition: one leader after the other"
	cutWorkers       = "partition: workers from all nodes"
	cutWorkersNode   = "partition: workers from their node"
	netLoss          = "packets lost"
	netDelay         = "packets delayed"
	wrongClock       = "clock wrong"
	diskStalls       = "disk stalls"
	diskFails        = "disk fails"
	diskIsSlow       = "disk slow"
	diskFull         = "disk full"
	diskForgotten    = "disk forgotten"
	workersKill      = "workers killed"
	workersFreeze    = "workers frozen"
	workersRestart   = "workers restarted"
	workerDrain      = "worker drained"
)

// faultKind is a type of fault that the lab injects at random times.
type faultKind struct {
	name   string
	weight int
	// needsNetwork is set for faults that the lab can only inject if each process has its own network namespace or a
	// small disk.
	needsNetwork             bool
	minDuration, maxDuration time.Duration
	// begin injects the fault at a random target, for example a node, and returns the name of the target and a function
	// that ends the fault. If there is no target, or it is reserved for another fault, begin does nothing and returns
	// an empty name.
	begin func(ctx context.Context, r *rand.Rand) (target string, end func(), err error)
}

func (l *Lab) faultKinds() []faultKind {
	const s = time.Second
	return []faultKind{
		{nodeKill, 6, false, s, 8 * s, l.killNode(false)},
		{leaderKill, 8, false, s, 8 * s, l.killNode(true)},
		{allNodesKill, 1, false, s / 2, 3 * s, l.killAllNodes},
		{nodeFreeze, 4, false, s / 2, 7 * s, l.freezeNode(false)},
		{leaderFreeze, 4, false, s / 2, 7 * s, l.freezeNode(true)},
		{rollingRestart, 2, false, s, 2 * s, l.restartNodesInTurn},
		{cutHalves, 6, true, s, 9 * s, l.cutHalves},
		{cutMinority, 5, true, s, 9 * s, l.cutNode(false)},
		{cutOneWay, 4, true, s, 7 * s, l.cutOneWay},
		{cutBridge, 4, true, s, 9 * s, l.cutBridge},
		{cutLeaderWorkers, 5, true, s, 9 * s, l.cutLeaderWorkers},
		{cutLeader, 5, true, s, 9 * s, l.cutNode(true)},
		{leadersCutInTurn, 8, true, 3 * s, 8 * s, l.cutLeadersInTurn},
		{cutWorkers, 4, true, s, 20 * s, l.cutWorkers},
		{cutWorkersNode, 4, true, s, 9 * s, l.cutWorkersNode},
		{netLoss, 4, true, 2 * s, 9 * s, l.degradeNetwork(true)},
		{netDelay, 4, true, 2 * s, 9 * s, l.degradeNetwork(false)},
		{wrongClock, 5, false, s, 9 * s, l.changeClock},
		{diskStalls, 4, false, s, 6 * s, l.degradeDisk(diskStall)},
		{diskFails, 3, false, s / 2, 4 * s, l.degradeDisk(diskFlaky)},
		{diskIsSlow, 3, false, s, 8 * s, l.degradeDisk(diskSlow + "40ms")},
		{diskFull, 2, true, s, 5 * s, l.fillNodeDisk},
		{diskForgotten, 3, false, s / 10, 4 * s, l.forgetRandomDisk},
		{workersKill, 7, false, s / 2, 14 * s, l.killRandomWorkerProcess},
		{workersFreeze, 6, false, s, 22 * s, l.freezeRandomWorkerProcess},
		{workersRestart, 3, false, s / 10, s, l.restartRandomWorkerProcess},
		{workerDrain, 5, false, s, 9 * s, l.drainWorker},
	}
}

// injector injects random faults. Most types of faults reserve their hosts, so that two of them never affect the same
// host at the same time.
type injector struct {
	lab  *Lab
	rand *rand.Rand

	mu             sync.Mutex
	hostsWithFault map[string]bool // reserved hosts
	wg             sync.WaitGroup
}

const (
	faultsAtOnce         = 3
	minPause, pauseRange = 1500 * time.Millisecond, 3 * time.Second
)

// injectRandomFaults injects random faults of these kinds until ctx ends, and returns when all of them have ended.
func (l *Lab) injectRandomFaults(ctx context.Context, kinds []faultKind) {
	m := &injector{lab: l, rand: rand.New(rand.NewPCG(l.cfg.Seed, 7)), hostsWithFault: map[string]bool{}} //nolint:gosec // repeatable on purpose
	l.injector = m
	kinds = slices.DeleteFunc(kinds, func(k faultKind) bool { return k.needsNetwork && l.links == nil })
	total := 0
	for _, k := range kinds {
		total += k.weight
	}
	gate := make(chan struct{}, faultsAtOnce)
	for sleep(ctx, minPause+time.Duration(m.rand.Int64N(int64(pauseRange)))) == nil {
		pick := m.rand.IntN(total)
		i := 0
		for ; pick >= kinds[i].weight; i++ {
			pick -= kinds[i].weight
		}
		k := kinds[i]
		last := k.minDuration + time.Duration(m.rand.Int64N(int64(k.maxDuration-k.minDuration)))
		chance := rand.New(rand.NewPCG(m.rand.Uint64(), 3)) //nolint:gosec // repeatable on purpose
		select {
		case gate <- struct{}{}:
		case <-ctx.Done():
			continue
		}
		m.wg.Go(func() {
			defer func() { <-gate }()
			end := l.inject(ctx, k.name, func() (string, func(), error) { return k.begin(ctx, chance) })
			_ = sleep(ctx, last)
			end()
		})
	}
	m.wg.Wait()
}

// inject calls begin to inject a fault, and adds the fault to the history. The returned function ends the fault.
func (l *Lab) inject(ctx context.Context, kind string, begin func() (string, func(), error)) (end func()) {
	before := l.history.Since(time.Now())
	target, undo, err := begin()
	if err != nil || target == "" {
		if err != nil && ctx.Err() == nil {
			l.logf("could not inject the fault %q: %v", kind, err)
		}
		return func() {}
	}
	id := "f" + strconv.FormatInt(l.faultCount.Add(1), 10)
	l.logf("%s: %s", kind, target)
	l.history.Add(history.Event{Kind: history.FaultBegin, Op: kind, Call: id, Detail: target, Since: before})
	return sync.OnceFunc(func() {
		undo()
		l.history.Add(history.Event{Kind: history.FaultEnd, Op: kind, Call: id, Detail: target})
	})
}

// reserve reserves hosts for a fault. It returns false if one of them already has a fault. In scenarios without random
// faults, m is nil, and reserve always returns true.
func (m *injector) reserve(hosts ...string) bool {
	if m == nil {
		return true
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, h := range hosts {
		if m.hostsWithFault[h] {
			return false
		}
	}
	for _, h := range hosts {
		m.hostsWithFault[h] = true
	}
	return true
}

func (m *injector) release(hosts ...string) {
	if m == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, h := range hosts {
		delete(m.hostsWithFault, h)
	}
}

type beginFault = func(context.Context, *rand.Rand) (string, func(), error)

// reserveNode selects a node for a fault, and reserves it. The node is the leader if leader is true, and a random node
// otherwise. If this node isn't running or already has a fault, reserveNode returns nil.
func (l *Lab) reserveNode(ctx context.Context, r *rand.Rand, leader bool) *node {
	n := l.nodes[r.IntN(len(l.nodes))]
	if leader {
		var err error
		if n, err = l.leader(ctx); err != nil {
			return nil
		}
	}
	if !n.isRunning() || !l.injector.reserve(n.name) {
		return nil
	}
	return n
}

func (l *Lab) killNode(leader bool) beginFault {
	return func(ctx context.Context, r *rand.Rand) (string, func(), error) {
		n := l.reserveNode(ctx, r, leader)
		if n == nil {
			return "", nil, nil
		}
		n.kill()
		return n.name, func() {
			l.startNodeOrLog(n)
			l.injector.release(n.name)
		}, nil
	}
}

// startNodeOrLog starts a node. If this fails, it writes the error to the log.
func (l *Lab) startNodeOrLog(n *node) {
	if err := l.startNode(n); err != nil {
		l.logf("%s does not start: %v", n.name, err)
	}
}

func (l *Lab) killAllNodes(context.Context, *rand.Rand) (string, func(), error) {
	var hosts []string
	for _, n := range l.nodes {
		hosts = append(hosts, n.name)
	}
	if !l.injector.reserve(hosts...) {
		return "", nil, nil
	}
	for _, n := range l.nodes {
		n.signal(syscall.SIGKILL)
	}
	return strings.Join(hosts, " "), func() {
		for _, n := range l.nodes {
			n.kill()
			l.startNodeOrLog(n)
		}
		l.injector.release(hosts...)
	}, nil
}

func (l *Lab) freezeNode(leader bool) beginFault {
	return func(ctx context.Context, r *rand.Rand) (string, func(), error) {
		n := l.reserveNode(ctx, r, leader)
		if n == nil {
			return "", nil, nil
		}
		n.signal(syscall.SIGSTOP)
		return n.name, func() {
			n.signal(syscall.SIGCONT)
			l.injector.release(n.name)
		}, nil
	}
}

// restartNodesInTurn restarts one node after the other, like an upgrade.
func (l *Lab) restartNodesInTurn(ctx context.Context, _ *rand.Rand) (string, func(), error) {
	var names []string
	for _, n := range l.nodes {
		if !l.injector.reserve(n.name) {
			continue
		}
		names = append(names, n.name)
		_ = n.shutDown()
		l.startNodeOrLog(n)
		err := l.awaitNode(ctx, n)
		l.injector.release(n.name)
		if err != nil {
			return "", nil, err
		}
	}
	return strings.Join(names, " "), func() {}, nil
}

func (l *Lab) killRandomWorkerProcess(_ context.Context, r *rand.Rand) (string, func(), error) {
	c := l.workerProcesses[r.IntN(len(l.workerProcesses))]
	if !l.injector.reserve(c.Name) {
		return "", nil, nil
	}
	l.stopWorkerProcess(c, syscall.SIGKILL)
	return c.Name, func() { l.reviveWorkerProcess(c) }, nil
}

func (l *Lab) reviveWorkerProcess(c *workerProcess) {
	if err := l.startWorkerProcess(c); err != nil {
		l.logf("%s does not start: %v", c.Name, err)
	}
	l.injector.release(c.Name)
}

func (l *Lab) freezeRandomWorkerProcess(_ context.Context, r *rand.Rand) (string, func(), error) {
	c := l.workerProcesses[r.IntN(len(l.workerProcesses))]
	if !c.isRunning() || !l.injector.reserve(c.Name) {
		return "", nil, nil
	}
	thaw := l.freezeWorkerProcess(c)
	return c.Name, func() {
		thaw()
		l.injector.release(c.Name)
	}, nil
}

func (l *Lab) restartRandomWorkerProcess(_ context.Context, r *rand.Rand) (string, func(), error) {
	c := l.workerProcesses[r.IntN(len(l.workerProcesses))]
	if !c.isRunning() || !l.injector.reserve(c.Name) {
		return "", nil, nil
	}
	l.stopWorkerProcess(c, syscall.SIGTERM)
	return c.Name, func() { l.reviveWorkerProcess(c) }, nil
}

func (l *Lab) drainWorker(ctx context.Context, r *rand.Rand) (string, func(), error) {
	all, err := l.workers(ctx)
	all = slices.DeleteFunc(all, func(w *limpetv1.WorkerInfo) bool { return w.GetLease() != "live" || w.GetMode() != "active" })
	if err != nil || len(all) == 0 {
		return "", nil, err
	}
	w := all[r.IntN(len(all))]
	if err := l.setMode(ctx, w.GetId(), limpetv1.WorkerMode_WORKER_MODE_DRAINING, 0); err != nil {
		return "", nil, err
	}
	return w.GetName(), func() {
		// Ignore the error: the process of the worker may have been restarted, and the new one may have another mode.
		_ = l.setMode(context.WithoutCancel(ctx), w.GetId(), limpetv1.WorkerMode_WORKER_MODE_ACTIVE, 0)
	}, nil
}

// changeClock sets the clock of a node wrong. In two of three cases, it selects the leader.
func (l *Lab) changeClock(ctx context.Context, r *rand.Rand) (string, func(), error) {
	n := l.nodes[r.IntN(len(l.nodes))]
	if leader, err := l.leader(ctx); err == nil && r.IntN(3) > 0 {
		n = leader
	}
	by := []time.Duration{-time.Hour, -time.Minute, -time.Second, time.Second, time.Minute, time.Hour, 24 * time.Hour}[r.IntN(7)]
	return l.setClock(n, by)
}

func (l *Lab) setClock(n *node, by time.Duration) (string, func(), error) {
	if err := writeFile(n.clockFile(), by.String()); err != nil {
		return "", nil, err
	}
	return fmt.Sprintf("%s by %s", n.name, by), func() { _ = writeFile(n.clockFile(), "0s") }, nil
}

func (l *Lab) degradeDisk(how string) beginFault {
	return func(ctx context.Context, r *rand.Rand) (string, func(), error) {
		n := l.reserveNode(ctx, r, r.IntN(3) > 0)
		if n == nil {
			return "", nil, nil
		}
		if err := writeFile(n.diskFile(), how); err != nil {
			return "", nil, err
		}
		return n.name, func() {
			_ = writeFile(n.diskFile(), "")
			l.reviveNode(n)
		}, nil
	}
}

// reviveNode is called at the end of a disk fault. It starts the node again if the node has exited because of the
// fault, and allows other faults at this node.
func (l *Lab) reviveNode(n *node) {
	const itsEnd = 200 * time.Millisecond
	time.Sleep(itsEnd)
	l.startNodeOrLog(n)
	l.injector.release(n.name)
}

func (l *Lab) fillNodeDisk(ctx context.Context, r *rand.Rand) (string, func(), error) {
	n := l.reserveNode(ctx, r, r.IntN(3) > 0)
	if n == nil {
		return "", nil, nil
	}
	empty, err := fillDisk(n.dir)
	if err != nil {
		l.injector.release(n.name)
		return "", nil, err
	}
	return n.name, func() {
		empty()
		l.reviveNode(n)
	}, nil
}

// faultCounts returns how often each type of fault occurred.
func faultCounts(h history.History) map[string]int {
	out := map[string]int{}
	for _, e := range h {
		if e.Kind == history.FaultBegin {
			out[e.Op]++
		}
	}
	return out
}

// keysByCount returns the keys of a map, sorted by descending count.
func keysByCount(counts map[string]int) []string {
	return slices.SortedFunc(maps.Keys(counts), func(a, b string) int {
		if d := counts[b] - counts[a]; d != 0 {
			return d
		}
		return strings.Compare(a, b)
	})
}
