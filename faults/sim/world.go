package sim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/internal/testtools/nettest"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/metrics"
)

// world contains the simulated hosts and all other data of a running scenario.
type world struct {
	plan         *Plan
	initialNodes []string
	recorder     *history.Recorder
	net          *nettest.Network
	observer     *observer
	log          io.Writer
	metrics      *metrics.Metrics // shared by all nodes
	ctx          context.Context  //nolint:containedctx // ends with the scenario
	stopAll      context.CancelFunc

	mu          sync.Mutex
	processes   map[string]*nodeProcess
	disks       map[string]*disk
	nodeLocks   map[string]chan struct{}
	rng         *rand.Rand
	fatalErrors []string
	applyDelays map[string]time.Duration // node -> time that it needs to apply an entry
	oldBuilds   map[string]bool          // nodes that run the older build
	// adjustConfig, if not nil, changes the configuration of each node before its start.
	adjustConfig func(*cluster.Config)
	// secondTenants is the number of second tenants that were created. liveSecondTenants is how many of them still
	// exist.
	secondTenants, liveSecondTenants int

	key   *limpetv1.PutKey // signs tokens
	token string           // used by all SDKs
	sdks  []*sdk

	faultsEnded      atomic.Bool // from now on, the methods of the stored class succeed and set no timers
	takesMethodSteps atomic.Bool
	// usesStoredLists is true after the operation UseStoredLists.
	usesStoredLists  atomic.Bool
	isClassStored    atomic.Bool // all methods of the stored class are registered
	killsDuringLoad  atomic.Bool
	killsDuringSteps atomic.Bool
	savesFail        atomic.Bool
	hasModels        atomic.Bool // the second class is registered

	volumes *volumes // nil unless the class has a folder

	approvers sync.Map // the ids of the task runs that have asked for an approval

	workers    []*worker
	clients    *clients
	background sync.WaitGroup
}

func newWorld(p *Plan, log io.Writer) *world {
	normal := nettest.Quality{Delay: 200 * time.Microsecond, Jitter: 300 * time.Microsecond}
	w := &world{
		plan: p, recorder: history.NewRecorder(), log: log, processes: map[string]*nodeProcess{}, disks: map[string]*disk{}, nodeLocks: map[string]chan struct{}{}, applyDelays: map[string]time.Duration{}, oldBuilds: map[string]bool{},
		rng: rand.New(rand.NewPCG(p.Seed, 1)), net: nettest.New(rand.New(rand.NewPCG(p.Seed, 2)), normal), metrics: metrics.New("sim"), //nolint:gosec // repeatable on purpose
	}
	for i := range p.Nodes {
		w.initialNodes = append(w.initialNodes, fmt.Sprintf("n%d", i+1))
		w.oldBuilds[w.initialNodes[i]] = p.OldLevel != 0
	}
	w.ctx, w.stopAll = context.WithCancel(context.Background())
	w.observer = newObserver(w.recorder, p.lease(), w.fail)
	w.observer.onApplied, w.observer.sharesHeartbeats = p.OnApplied, p.onlyStopsProcesses()
	w.observer.resources = p.resourcesByHost()
	w.clients = &clients{world: w, subscriptions: map[string]bool{}, sdks: map[string]*sdk{}}
	w.key = &limpetv1.PutKey{Id: "key-0", Private: []byte("not a real key"), Public: []byte("nor this")}
	if p.usesSDKs() {
		var err error
		if w.key, err = auth.NewKey(nil); err != nil {
			w.fail("%v", err)
		}
		w.key.Id = "key-0" // the first id, because the script adds more keys
	}
	if p.hasFolders() {
		w.volumes = newVolumes(w)
	}
	return w
}

// fail records an error that the checkers can't find in the history.
func (w *world) fail(format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.fatalErrors = append(w.fatalErrors, fmt.Sprintf(format, args...))
}

// chance returns true with probability p. It uses the random numbers of the scenario, like drawDurationBetween and
// randomIndex.
func (w *world) chance(p float64) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.rng.Float64() < p
}

func (w *world) drawDurationBetween(low, high time.Duration) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return low + time.Duration(w.rng.Int64N(int64(high-low)+1))
}

func (w *world) randomIndex(n int) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.rng.IntN(n)
}

func (w *world) shuffle(names []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.rng.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
}

// uuid returns a random id in the format of the ids that nodes create.
func (w *world) uuid() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	a, b := w.rng.Uint64(), w.rng.Uint64()
	return fmt.Sprintf("%08x-%04x-7%03x-8%03x-%012x", uint32(a), uint16(a>>32), uint16(a>>48)&0xfff, uint16(b>>48)&0xfff, b&(1<<48-1))
}

// anyNode returns the name of a random node. In most cases, it is running.
func (w *world) anyNode() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	var up []string
	for _, n := range w.initialNodes {
		if w.processes[n] != nil {
			up = append(up, n)
		}
	}
	if len(up) == 0 || w.rng.Float64() < 0.1 {
		up = w.initialNodes
	}
	return up[w.rng.IntN(len(up))]
}

var errNodeDown = errors.New("the node is down")

// call makes a call from a host to a node. The function do is executed at the node. The request and the answer pass the
// simulated network. If call returns an error, do may nevertheless have been executed.
func (w *world) call(ctx context.Context, from, node string, do func(context.Context, *nodeProcess) error) error {
	if err := w.net.Cross(ctx, from, node); err != nil {
		return err
	}
	p := w.runningProcess(node)
	if p == nil || !p.beginCall() {
		return errNodeDown
	}
	inside, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(p.ctx, cancel)()
	err := w.executeCall(inside, p, do)
	p.endCall()
	if p.ctx.Err() != nil {
		return errNodeDown
	}
	if back := w.net.Cross(ctx, node, from); back != nil {
		return back
	}
	return err
}

// executeCall executes do at the node p. A call reads the node's state, which a bug may have damaged. So a panic fails
// only this scenario, and the caller gets errNodeDown, as after the crash of a real node.
func (w *world) executeCall(ctx context.Context, p *nodeProcess, do func(context.Context, *nodeProcess) error) error {
	err := errNodeDown // the result if do panics
	func() {
		defer w.observer.failOnPanic()
		err = do(ctx, p)
	}()
	return err
}

// sleep sleeps for d. It returns the error of the context if the context ends earlier.
func sleep(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
