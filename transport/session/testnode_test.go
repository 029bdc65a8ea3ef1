package session_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/go-hclog"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/metrics"
	"github.com/limpet-dev/limpet/transport/session"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// testNode is a node whose hub is called directly, without a network. Tests use it in synctest bubbles.
type testNode struct {
	t       *testing.T
	cluster *transporttest.Cluster
	node    *transporttest.Node
	hub     *session.Hub
	metrics *metrics.Metrics
	runs    map[string]string // ids by name
}

// failingNode is a node that returns an error for the first maxFailures commands for which shouldFail returns true. It
// accepts all other commands.
type failingNode struct {
	*transporttest.Node

	shouldFail  func(fsm.Command) bool
	maxFailures int64
	failed      atomic.Int64
}

var errNoQuorum = errors.New("no quorum")

// ProposeWithin implements [clusterapi.Backend].
func (s *failingNode) ProposeWithin(ctx context.Context, hold time.Duration, cmd fsm.Command) (fsm.Result, error) {
	if s.shouldFail(cmd) && s.failed.Add(1) <= s.maxFailures {
		return fsm.Result{}, errNoQuorum
	}
	return s.Node.ProposeWithin(ctx, hold, cmd)
}

// metric returns the value of a metric without labels.
func (b *testNode) metric(name string) float64 {
	return transporttest.MetricValue(b.t, b.metrics, name)
}

// newTestNode returns a node whose hub has the given configuration. It replaces Metrics, Logger and Wall, and sets
// Backend if it is empty.
func newTestNode(t *testing.T, cfg session.Config) *testNode {
	t.Helper()
	b := &testNode{t: t, cluster: transporttest.New(t, transporttest.Config{}), metrics: metrics.New("test"), runs: map[string]string{}}
	b.node = b.cluster.Nodes[0]
	switch backend := cfg.Backend.(type) {
	case nil:
		cfg.Backend = b.node
	case *failingNode:
		backend.Node = b.node
	}
	cfg.Metrics, cfg.Logger, cfg.Wall = b.metrics, hclog.NewNullLogger(), b.cluster.Wall
	b.hub = session.NewHub(cfg)
	b.node.Hub = b.hub       // so that the cluster notifies and closes this hub
	t.Cleanup(synctest.Wait) // wait until ended streams are reported, before the hub is closed
	synctest.Wait()          // wait until the node's server has started
	b.putWorkflow(&limpetv1.WorkflowDefinition{Name: "w", Tasks: []*limpetv1.TaskDefinition{{Name: "w", Action: "w:w"}}})
	b.putWorkflow(&limpetv1.WorkflowDefinition{Name: "again", Tasks: []*limpetv1.TaskDefinition{{Name: "again", Action: "w:w", Retries: 1}}})
	return b
}

// propose applies a command, and waits until the sessions have handled its effects.
func (b *testNode) propose(cmd fsm.Command) fsm.Result {
	b.t.Helper()
	res := b.cluster.Propose(b.t, cmd)
	synctest.Wait()
	if res.Refusal != nil {
		b.t.Fatal(res.Refusal)
	}
	return res
}

func (b *testNode) tenant() string { return string(b.cluster.Tenant) }

func (b *testNode) putWorkflow(d *limpetv1.WorkflowDefinition) {
	b.t.Helper()
	raw, err := proto.Marshal(d)
	if err != nil {
		b.t.Fatal(err)
	}
	b.propose(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
		TenantId: b.tenant(), WorkflowId: uuid.NewString(), VersionId: uuid.NewString(), Definition: raw,
	}}})
}

// registerWorker registers a worker that can run all tasks.
func (b *testNode) registerWorker(r *limpetv1.RegisterWorker) state.WorkerID {
	b.t.Helper()
	r.TenantId, r.WorkerId, r.Name, r.Actions = b.tenant(), uuid.NewString(), "worker", []string{"w:w"}
	r.Slots = []*limpetv1.SlotRequest{{Type: "default", Units: 10}}
	return state.WorkerID(b.propose(&limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: r}}).IDs[0])
}

// startRun starts a run of a workflow. Tests refer to the run by its name.
func (b *testNode) startRun(name, workflow string) {
	b.t.Helper()
	b.startRunWith(name, &limpetv1.RunSpec{Workflow: workflow, Input: []byte("{}")})
}

func (b *testNode) startRunWith(name string, spec *limpetv1.RunSpec) {
	b.t.Helper()
	if spec.GetRunId() == "" {
		spec.RunId = uuid.NewString()
	}
	b.runs[name] = spec.GetRunId()
	b.propose(&limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: b.tenant(), Runs: []*limpetv1.RunSpec{spec}}}})
}

// firstTask returns the first task run of a run.
func (b *testNode) firstTask(run string) *state.TaskRun {
	b.t.Helper()
	r, ok := b.cluster.View().Run(state.RunID(b.runs[run]))
	if !ok {
		b.t.Fatalf("there is no run %s", run)
	}
	t, _ := b.cluster.View().TaskRun(r.Tasks[0])
	return t
}

func (b *testNode) reportStarted(run string) {
	b.t.Helper()
	t := b.firstTask(run)
	b.propose(&limpetv1.Command{Kind: &limpetv1.Command_ReportStarted{ReportStarted: &limpetv1.ReportStarted{TenantId: b.tenant(), TaskRunId: string(t.ID), Attempt: t.Attempt}}})
}

func (b *testNode) reportCompleted(run string) {
	b.t.Helper()
	t := b.firstTask(run)
	b.propose(&limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{
		TenantId: b.tenant(), TaskRunId: string(t.ID), Attempt: t.Attempt, Output: []byte("{}"), Era: b.cluster.View().Era(),
	}}})
}

func (b *testNode) reportFailed(t *state.TaskRun) {
	b.t.Helper()
	b.propose(&limpetv1.Command{Kind: &limpetv1.Command_ReportFailed{ReportFailed: &limpetv1.ReportFailed{
		TenantId: b.tenant(), TaskRunId: string(t.ID), Attempt: t.Attempt, Error: "out of paper",
	}}})
}

func (b *testNode) cancelRun(run string) {
	b.t.Helper()
	b.propose(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: b.tenant(), Ids: []string{b.runs[run]}}}})
}

func (b *testNode) setMode(w state.WorkerID, mode limpetv1.WorkerMode) {
	b.t.Helper()
	b.propose(&limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: &limpetv1.SetWorkerMode{TenantId: b.tenant(), WorkerId: string(w), Mode: mode}}})
}

// markNodeSuspect makes the cluster consider the node dead.
func (b *testNode) markNodeSuspect() {
	b.t.Helper()
	b.propose(&limpetv1.Command{Kind: &limpetv1.Command_SuspectSessions{SuspectSessions: &limpetv1.SuspectSessions{Node: string(b.node.Name()), Reason: "the node is gone", Why: fsm.ReasonToProto(cause.Quote("the node is gone"))}}})
}

func (b *testNode) lease(w state.WorkerID) state.Lease {
	b.t.Helper()
	got, ok := b.cluster.View().Worker(w)
	if !ok {
		b.t.Fatal("there is no such worker")
	}
	return got.Lease
}

// stream is the stream of a worker at the node.
type stream struct {
	node     *testNode
	opened   bool
	received chan *compat.AssignedAction
	ended    chan error
	end      context.CancelFunc // ends the stream, like a worker that disconnects
}

func (b *testNode) listen(w state.WorkerID) *stream {
	b.t.Helper()
	return b.openStream(session.Stream{Worker: w})
}

func (b *testNode) openStream(st session.Stream) *stream {
	b.t.Helper()
	const many = 100
	s := &stream{node: b, received: make(chan *compat.AssignedAction, many), ended: make(chan error, 1)}
	var ctx context.Context
	ctx, s.end = context.WithCancel(b.t.Context())
	st.Opened = func() { s.opened = true }
	if st.Send == nil {
		st.Send = func(a *compat.AssignedAction) error {
			s.received <- a
			return nil
		}
	}
	go func() { s.ended <- b.hub.Serve(ctx, st) }()
	synctest.Wait()
	return s
}

// next returns the next received message, or nil if there is none.
func (s *stream) next() *compat.AssignedAction {
	synctest.Wait()
	select {
	case a := <-s.received:
		return a
	default:
		return nil
	}
}

// wantMessages checks the received messages. Each is written as "start" or "cancel", the name of the run, and the
// attempt.
func (s *stream) wantMessages(want ...string) {
	s.node.t.Helper()
	if got := s.receivedMessages(); !slices.Equal(got, want) {
		s.node.t.Errorf("the worker got %q, want %q", got, want)
	}
}

// wantMessagesInAnyOrder is like wantMessages. want must be sorted.
func (s *stream) wantMessagesInAnyOrder(want ...string) {
	s.node.t.Helper()
	if got := slices.Sorted(slices.Values(s.receivedMessages())); !slices.Equal(got, want) {
		s.node.t.Errorf("the worker got %q, want %q", got, want)
	}
}

func (s *stream) receivedMessages() (got []string) {
	s.node.t.Helper()
	for a := s.next(); a != nil; a = s.next() {
		word := "cancel"
		if a.GetActionType() == compat.ActionType_START_STEP_RUN {
			word = "start"
		}
		name := "a run that nobody started"
		for run, id := range s.node.runs {
			if id == a.GetWorkflowRunId() {
				name = run
			}
		}
		got = append(got, fmt.Sprint(word, " ", name, " ", a.GetRetryCount()))
	}
	return got
}

// endError returns the error with which the stream has ended, or nil if it is open.
func (s *stream) endError() error {
	synctest.Wait()
	select {
	case err := <-s.ended:
		s.ended <- err
		return err
	default:
		return nil
	}
}

// wantEnd checks that the stream has ended with an error that wraps want.
func (s *stream) wantEnd(want error) {
	s.node.t.Helper()
	if err := s.endError(); !errors.Is(err, want) {
		s.node.t.Errorf("the stream ended with %v, want %q", err, want)
	}
}
