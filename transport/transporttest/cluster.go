// Package transporttest provides a cluster in memory for tests of the transport. Its nodes have real servers, sessions
// and tokens, but share a single state machine instead of using Raft.
//
// The wall clock stands still unless a test calls [Cluster.Advance].
package transporttest

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expr/expression"
	"github.com/limpet-dev/limpet/internal/expr/triggerexpr"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/testtools/memvalues"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
)

// entryInterval is how far each log entry advances the cluster's clock.
const entryInterval = time.Millisecond

// DefaultRedeliverAfter is the shortest possible delay, because most tests don't want to wait for a redelivery.
const DefaultRedeliverAfter = time.Nanosecond

// Config configures a cluster. The zero value results in one node.
type Config struct {
	// Nodes is the number of nodes. The default is 1.
	Nodes int
	// Decide is the scheduler. The default is [FirstFit].
	Decide func(state.View, state.Instant) []fsm.Command
	// MaxMessage is the maximum size of messages in bytes, or 0 for the default.
	MaxMessage int
	// RegisterTimeout is how long a registration waits for the worker's identity, or 0 for the default.
	RegisterTimeout time.Duration
	// RedeliverAfter is how long a new session waits before it repeats task runs that an earlier session may have
	// delivered. 0 means [DefaultRedeliverAfter].
	RedeliverAfter time.Duration
	// MaxAwaitedRuns limits the number of runs whose results the streams of a node can wait for, or 0 for the default.
	MaxAwaitedRuns int
	// Level selects the rules of an older version for the state machine. 0 means the newest rules.
	Level int32
	// RepeatCommands applies each command twice, as if its first result had been lost.
	RepeatCommands bool
	// Services registers additional services on a node. It may be nil.
	Services func(*Node, grpc.ServiceRegistrar)
	// Budget limits the expensive calls of all nodes together. If it is nil, each node has its own.
	Budget *cpubudget.Budget
	// MaxWaitingBytes limits the size of the requests that wait for the budget at a node, or is 0 for the default.
	MaxWaitingBytes int
	// MaxCalls limits the calls that run at a node at the same time, or is 0 for the default.
	MaxCalls int
	// HistoryNodeDown reports whether a node that is down may have the run with an ID in its history. It can be nil.
	HistoryNodeDown func(id string) bool
	// Logger may be nil.
	Logger hclog.Logger
}

// Cluster is a state machine together with the nodes that serve it.
type Cluster struct {
	// Nodes contains the nodes, which are running.
	Nodes []*Node
	// Tenant is the tenant that the cluster was created with.
	Tenant state.TenantID
	// Token is the token that all SDKs of the cluster share.
	Token string

	cfg       Config
	evaluator triggerexpr.Evaluator
	values    memvalues.Store

	mu                sync.Mutex
	machine           *fsm.Machine
	instant           state.Instant
	wall              time.Time
	requests          uint64
	hasLeader         chan struct{} // closed while there is a leader
	fencedReportCount int
	history           []*state.Archived // runs that are no longer in the state, oldest first
}

// New starts a cluster that stops at the end of the test. The test must run in virtual time.
func New(tb testing.TB, cfg Config) *Cluster {
	tb.Helper()
	testkit.RequireVirtualTime(tb)
	if cfg.Nodes == 0 {
		cfg.Nodes = 1
	}
	if cfg.Decide == nil {
		cfg.Decide = FirstFit
	}
	if cfg.RedeliverAfter == 0 {
		cfg.RedeliverAfter = DefaultRedeliverAfter
	}
	if cfg.Level == 0 {
		cfg.Level = state.NewestLevel
	}
	if cfg.Logger == nil {
		cfg.Logger = hclog.NewNullLogger()
	}
	c := &Cluster{
		Tenant: state.TenantID(uuid.NewString()), cfg: cfg, machine: fsm.NewMachine(),
		wall: time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC), hasLeader: make(chan struct{}),
	}
	close(c.hasLeader)
	key, err := auth.NewKey(nil)
	if err != nil {
		tb.Fatal(err)
	}
	res, err := c.propose(tb.Context(), &limpetv1.Command{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{
		TenantId: string(c.Tenant), TenantName: "default", ClusterId: uuid.NewString(), KeyId: key.GetId(), Key: key.GetPrivate(), PublicKey: key.GetPublic(), Level: cfg.Level,
	}}})
	if err != nil || res.Refusal != nil {
		tb.Fatal("bootstrap: ", err, res.Refusal)
	}
	c.Token, err = auth.Issue(c.View(), nil, auth.Grant{
		Tenant: c.Tenant, Role: auth.RoleSDK, ServerURL: "http://limpet.test:8888", GRPCAddress: "limpet.test:7077", Issued: c.Wall(), TTL: 10 * 365 * 24 * time.Hour,
	})
	if err != nil {
		tb.Fatal(err)
	}
	for i := range cfg.Nodes {
		c.Nodes = append(c.Nodes, newNode(tb, c, fmt.Sprintf("n%d", i+1)))
	}
	return c
}

// View returns the current state.
func (c *Cluster) View() state.View {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.machine.View()
}

// Wall returns the time of the cluster's wall clock.
func (c *Cluster) Wall() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.wall
}

// FencedReports returns how many reports of workers the state machine has ignored because their attempt had ended.
func (c *Cluster) FencedReports() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.fencedReportCount
}

// Advance moves the clocks of the cluster forward, and fires the timers that are due.
func (c *Cluster) Advance(d time.Duration) {
	c.mu.Lock()
	c.instant = c.instant.Add(d)
	c.wall = c.wall.Add(d)
	var effects []fsm.Effect
	for { // repeat this, because an entry fires only a limited number of timers
		out := c.applyLocked()
		effects = append(effects, out.Effects...)
		if out.Timers == 0 {
			break
		}
	}
	effects = append(effects, c.applyDecisionsLocked()...)
	c.mu.Unlock()
	c.Notify(effects...)
}

// Idle moves the clocks of the cluster forward without a log entry.
func (c *Cluster) Idle(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.instant, c.wall = c.instant.Add(d), c.wall.Add(d)
}

// SetLeader sets whether the cluster has a leader. While it has none, proposals and barriers wait.
func (c *Cluster) SetLeader(has bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	select {
	case <-c.hasLeader:
		if !has {
			c.hasLeader = make(chan struct{})
		}
	default:
		if has {
			close(c.hasLeader)
		}
	}
}

// Propose applies a command as the leader would.
func (c *Cluster) Propose(tb testing.TB, cmd fsm.Command) fsm.Result {
	tb.Helper()
	res, err := c.propose(tb.Context(), cmd)
	if err != nil {
		tb.Fatal(err)
	}
	return res
}

// AddTenant creates another tenant and returns its ID.
func (c *Cluster) AddTenant(tb testing.TB, name string) state.TenantID {
	tb.Helper()
	id := uuid.NewString()
	if res := c.Propose(tb, &limpetv1.Command{Kind: &limpetv1.Command_PutTenant{PutTenant: &limpetv1.PutTenant{
		TenantId: id, Name: name, Create: true, ActorTenantId: string(c.Tenant), Actor: "test",
	}}}); res.Refusal != nil {
		tb.Fatal(res.Refusal)
	}
	return state.TenantID(id)
}

// LoseLease ends a worker's lease, as the leader does after it has not heard from the worker for too long.
func (c *Cluster) LoseLease(tb testing.TB, id state.WorkerID, reason string) fsm.Result {
	tb.Helper()
	w, _ := c.View().Worker(id)
	return c.Propose(tb, &limpetv1.Command{Kind: &limpetv1.Command_LoseLease{LoseLease: &limpetv1.LoseLease{
		WorkerId: string(id), Epoch: w.Lease.Epoch, Session: string(w.Lease.Session), Reason: reason, Why: fsm.ReasonToProto(cause.Quote(reason)),
	}}})
}

func (c *Cluster) awaitLeader(ctx context.Context) error {
	c.mu.Lock()
	leader := c.hasLeader
	c.mu.Unlock()
	select {
	case <-leader:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("no leader: %w", ctx.Err())
	}
}

// Restore replaces the cluster's state with an earlier one, as the restore of a backup does. Each restore begins a new
// era, whose number is era.
func (c *Cluster) Restore(saved state.View, era int64) {
	c.mu.Lock()
	c.machine = fsm.Fork(saved)
	c.machine.ContinueAfterRestore(fsm.RestoreOptions{ClusterID: saved.ClusterID(), Era: era, Action: "snapshot restore", Why: cause.Because(cause.ClusterRestored, "1970-01-01T00:00:00Z")})
	c.mu.Unlock()
	c.Notify(fsm.Effect{Kind: fsm.Reset})
}

func (c *Cluster) propose(ctx context.Context, cmd fsm.Command) (fsm.Result, error) {
	if err := c.awaitLeader(ctx); err != nil {
		return fsm.Result{}, err
	}
	if err := c.evaluator.FillWithin(ctx, c.View, cmd); err != nil {
		return fsm.Result{}, err
	}
	c.mu.Lock()
	c.requests++
	if len(cmd.GetRequestId()) == 0 {
		cmd.RequestId = binary.BigEndian.AppendUint64(make([]byte, 8), c.requests)
	}
	if put := cmd.GetPutSettings(); len(put.GetChanged()) > 0 { // as the leader's proposer does
		current := c.machine.View().Settings()
		cmd.Kind = &limpetv1.Command_PutSettings{PutSettings: current.Complete(put)}
	}
	out := c.applyLocked(cmd)
	effects := out.Effects
	if c.cfg.RepeatCommands {
		effects = append(effects, c.applyLocked(cmd).Effects...)
	}
	effects = append(effects, c.applyDecisionsLocked()...)
	c.mu.Unlock()
	c.Notify(effects...)
	return out.Results[0], nil
}

// applyDecisionsLocked applies the decisions of the scheduler until there are no more. The caller must hold mu.
func (c *Cluster) applyDecisionsLocked() (effects []fsm.Effect) {
	for {
		cmds := c.cfg.Decide(c.machine.View(), c.instant)
		if len(cmds) == 0 {
			return effects
		}
		out := c.applyLocked(cmds...)
		effects = append(effects, out.Effects...)
		for _, r := range out.Results {
			if r.Refusal != nil {
				return effects
			}
		}
	}
}

func (c *Cluster) applyLocked(cmds ...fsm.Command) fsm.Outcome {
	c.instant = c.instant.Add(entryInterval)
	out := c.machine.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: c.instant, Wall: c.wall.UnixNano()}, Commands: cmds})
	c.values.Add(out.ValueWrites)
	c.fencedReportCount += out.Fenced
	c.history = append(c.history, out.Forgotten...)
	return out
}

// Notify passes effects to all nodes, as an applied entry does.
func (c *Cluster) Notify(effects ...fsm.Effect) {
	for _, n := range c.Nodes {
		n.notify(effects)
	}
}

// FirstFit is a scheduler for tests. It assigns the oldest queued task run to the worker that its run is pinned to, or
// to the first worker that can execute it. It ignores the weights of labels, and how long SOFT runs wait for their
// worker.
func FirstFit(view state.View, _ state.Instant) []fsm.Command {
	if q := view.Questions(1, func(*state.Case) bool { return true }); len(q) > 0 {
		return []fsm.Command{evaluateQuestion(q[0])}
	}
	var workers []*state.Worker
	for w := range view.Workers() {
		if w.Lease.State == state.LeaseLive && w.Mode == state.ModeActive {
			workers = append(workers, w)
		}
	}
	for run := range view.Runs(false) {
		version, ok := view.Version(run.Version)
		if !ok || len(workers) == 0 {
			continue
		}
		for i, id := range run.Tasks {
			t, ok := view.TaskRun(id)
			if !ok || t.Status != state.Queued || t.WaitsForKey {
				continue
			}
			if w := firstSuitableWorker(view, workers, run, t, &version.Tasks[i]); w != nil {
				return []fsm.Command{{Kind: &limpetv1.Command_Assign{Assign: &limpetv1.Assign{
					TaskRunId: string(t.ID), WorkerId: string(w.ID), Attempt: t.Attempt, Epoch: w.Lease.Epoch, Reason: "FIRST_FIT",
				}}}}
			}
		}
	}
	return nil
}

func evaluateQuestion(q state.Question) fsm.Command {
	scope := expression.Conditions
	if q.ForKey {
		scope = expression.Keys
	}
	e, err := expression.NewFor(scope)
	if err != nil {
		return fsm.NewJudgement(q.Case, false, "", err.Error(), false)
	}
	judge := func(formula string) expression.Result {
		return e.Evaluate(formula, q.Output, &expression.Event{ID: string(q.Run), Key: q.EventKey, Payload: q.Payload, Metadata: q.Metadata}, expression.MaxSteps)
	}
	v := judge(q.Expression)
	return fsm.NewAnswer(&q, v.Holds, v.Key, v.Text, v.Fault == expression.FaultCostly, func(formula string) string { return judge(formula).Text })
}

func firstSuitableWorker(view state.View, workers []*state.Worker, run *state.Run, t *state.TaskRun, task *definition.Task) *state.Worker {
	pin, pinned := view.Pin(run.ID)
	wishes := view.Wishes(t)
	for _, w := range workers {
		if w.Tenant == run.Tenant && w.HasAction(task.Action) && w.Fits(task.Slots) && (!pinned || pin.Worker == w.ID) &&
			(!task.Durable || !w.Steps.Closed) &&
			!slices.ContainsFunc(wishes, func(l state.LabelWish) bool { return l.Required && !l.IsMetBy(w.Labels) }) {
			return w
		}
	}
	return nil
}

// LoseValues deletes the values of all stored keys, as a damaged disk could. The state keeps the keys.
func (c *Cluster) LoseValues() { c.values.Clear() }

// Park parks the resident keys with the given names, or all without names. It fails the test if a key is in use.
func (c *Cluster) Park(tb testing.TB, names ...string) {
	tb.Helper()
	before, park := c.View(), &limpetv1.ParkKeys{}
	for k := range before.ResidentKeys("", "") {
		if len(names) == 0 || slices.Contains(names, k.ID.Name()) {
			park.Ids = append(park.Ids, string(k.ID))
		}
	}
	c.Propose(tb, &limpetv1.Command{Kind: &limpetv1.Command_ParkKeys{ParkKeys: park}})
	if parked := c.View().StoredTotal().ParkedKeys - before.StoredTotal().ParkedKeys; parked == 0 || parked != len(park.GetIds()) {
		tb.Fatalf("parked %d of the keys %q", parked, park.GetIds())
	}
}
