package cluster

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

const (
	testTenant = "707d0855-80ab-4e1f-a156-f1c4546cbf52"
	testWorker = 1
)

// assignToOnlyWorker assigns every queued task run to the only worker.
func assignToOnlyWorker(d *fsm.Draft) {
	v := d.View()
	var out []fsm.Command
	w, ok := v.Worker(clustertest.WorkerID(testWorker))
	if !ok || w.Lease.State != state.LeaseLive {
		return
	}
	for r := range v.Runs(false) {
		for _, id := range r.Tasks {
			if t, ok := v.TaskRun(id); ok && t.Status == state.Queued {
				out = append(out, fsm.NewAssign(t, w, "TEST", false))
			}
		}
	}
	d.Add(out...)
}

// expectedRun is the expected state of a run with one task.
type expectedRun struct {
	id      string
	status  state.Status
	attempt int32
}

func TestReplaysAndCancelsDuringLeaderFailures(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, func(c *Config) { c.Decide, c.CheckSpeculation = asDecideFunc(assignToOnlyWorker), true })
		registerWorkflowAndWorker(t, b.leader())
		nodes := &nodeSet{nodes: map[string]*Node{}}
		for _, name := range b.names {
			nodes.setNode(name, b.nodes[name])
		}
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		heartbeats := make(chan struct{})
		go func() {
			defer close(heartbeats)
			nodes.keepWorkerConnected(ctx)
		}()
		runs := make([]*expectedRun, 40)
		var all sync.WaitGroup
		for i := range runs {
			runs[i] = &expectedRun{id: fmt.Sprintf("00000000-0000-7000-9000-%012d", i)}
			all.Go(func() { simulateRun(t, nodes, runs[i], rand.New(rand.NewPCG(uint64(i), 3))) })
		}
		for range 2 {
			time.Sleep(300 * time.Millisecond)
			name := string(b.leader().Name())
			nodes.setNode(name, nil)
			b.kill(name)
			time.Sleep(300 * time.Millisecond)
			b.start(name)
			b.awaitReady()
			nodes.setNode(name, b.nodes[name])
		}
		all.Wait()
		stop()
		<-heartbeats
		b.awaitEqualStates(3)
		for _, l := range runs {
			for name, n := range b.nodes {
				task, ok := n.View().TaskRun(state.TaskRunID(l.id))
				if !ok || task.Status != l.status || task.Attempt != l.attempt {
					t.Errorf("%s: run %s: got %s at attempt %d, want %s at attempt %d", name, l.id, task.Status, task.Attempt, l.status, l.attempt)
				}
			}
		}
	})
}

// registerWorkflowAndWorker registers the workflow and the worker. The worker never reports that a task has started.
// After the delivery timeout, the cluster would assign such a task again, and expectedRun would be wrong. So this
// timeout must be longer than the test.
func registerWorkflowAndWorker(t *testing.T, n *Node) {
	t.Helper()
	workflow := newPutWorkflowCommand(t, &limpetv1.WorkflowDefinition{
		Name: "life", Sticky: limpetv1.Strategy_STRATEGY_HARD,
		Tasks: []*limpetv1.TaskDefinition{{Name: "b", Action: "a:b", ScheduleTimeout: int64(time.Hour), ExecutionTimeout: int64(time.Hour)}},
	})
	worker := clustertest.RegisterWorker(testWorker)
	worker.GetRegisterWorker().Slots[0].Units = 1000
	for _, c := range []fsm.Command{
		{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{Settings: &limpetv1.Settings{DeliveryTimeout: int64(time.Hour)}}}},
		workflow,
		worker,
		newAttachWorkerCommand(n, "session-0"),
	} {
		if r := mustPropose(t, n, c); r.Refusal != nil {
			t.Fatal(r.Refusal)
		}
	}
}

func newAttachWorkerCommand(n *Node, session string) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_AttachSession{AttachSession: &limpetv1.AttachSession{
		WorkerId: string(clustertest.WorkerID(testWorker)), Node: string(n.Name()), Session: n.Incarnation() + "-" + session,
	}}}
}

// simulateRun executes random commands for one run, each on a random node, and updates the expected state.
func simulateRun(t *testing.T, nodes *nodeSet, l *expectedRun, random *rand.Rand) {
	t.Helper()
	step := func(c fsm.Command) error {
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		return nodes.propose(ctx, random, c)
	}
	ids := []string{l.id}
	err := step(&limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{
		TenantId: testTenant, Runs: []*limpetv1.RunSpec{{RunId: l.id, Workflow: "life", Input: []byte("{}")}},
	}}})
	if err == nil {
		err = nodes.awaitAssigned(t.Context(), l)
	}
	for i := 0; err == nil && i < 12; i++ {
		switch verb := random.IntN(4); {
		case verb == 0 && !l.status.Final():
			l.status = state.Cancelled
			err = step(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: testTenant, Ids: ids}}})
		case verb == 1 && !l.status.Final():
			l.status = state.Completed
			err = step(&limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{
				TenantId: testTenant, TaskRunId: l.id, Attempt: l.attempt, Output: []byte("{}"),
			}}})
		case verb == 2 && !l.status.Final():
			l.status = state.Failed
			err = step(&limpetv1.Command{Kind: &limpetv1.Command_ReportFailed{ReportFailed: &limpetv1.ReportFailed{
				TenantId: testTenant, TaskRunId: l.id, Attempt: l.attempt, Error: "boom",
			}}})
		default: // this also replays running tasks, which discards their current attempt
			l.status = state.Assigned
			l.attempt++
			err = step(&limpetv1.Command{Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: &limpetv1.ReplayTasks{TenantId: testTenant, Ids: ids}}})
		}
		if err == nil && !l.status.Final() {
			err = nodes.awaitAssigned(t.Context(), l)
		}
		time.Sleep(time.Duration(random.IntN(60)) * time.Millisecond)
	}
	if err != nil {
		t.Errorf("run %s: %v", l.id, err)
	}
	if !l.status.Final() {
		l.status = state.Assigned
	}
}

// nodeSet contains the running nodes.
type nodeSet struct {
	mu    sync.Mutex
	nodes map[string]*Node
}

func (s *nodeSet) setNode(name string, n *Node) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n == nil {
		delete(s.nodes, name)
	} else {
		s.nodes[name] = n
	}
}

func (s *nodeSet) forEachNode(visit func(*Node)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, n := range s.nodes {
		visit(n)
	}
}

// keepWorkerConnected sends heartbeats for the worker. If the worker has lost its stream, keepWorkerConnected opens a
// new one, like a real worker.
func (s *nodeSet) keepWorkerConnected(ctx context.Context) {
	random, id := rand.New(rand.NewPCG(1, 1)), clustertest.WorkerID(testWorker)
	for session := 1; ctx.Err() == nil; session++ {
		var home *Node
		s.forEachNode(func(n *Node) {
			n.RecordHeartbeat(id)
			home = n
		})
		if w, ok := home.View().Worker(id); ok && w.Lease.State != state.LeaseLive {
			_ = s.propose(ctx, random, newAttachWorkerCommand(home, fmt.Sprintf("session-%d", session))) // the next round tries again after an error
		}
		time.Sleep(200 * time.Millisecond)
	}
}

// awaitAssigned waits until the latest attempt of the run's task is assigned. The test must not replay a task that is
// still queued, because that starts no new attempt, but simulateRun would count one.
func (s *nodeSet) awaitAssigned(ctx context.Context, l *expectedRun) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	for {
		found := false
		s.forEachNode(func(n *Node) {
			task, ok := n.View().TaskRun(state.TaskRunID(l.id))
			found = found || (ok && task.Status == state.Assigned && task.Attempt == l.attempt)
		})
		if found {
			return nil
		}
		select {
		case <-ctx.Done():
			var at []string
			s.forEachNode(func(n *Node) {
				w, _ := n.View().Worker(clustertest.WorkerID(testWorker))
				at = append(at, fmt.Sprintf("%s (leader: %t) has the worker's lease %+v", n.Name(), n.Leading(), w.Lease))
			})
			return fmt.Errorf("wait for attempt %d to be assigned: %w; %s", l.attempt, ctx.Err(), strings.Join(at, "; "))
		case <-time.After(5 * time.Millisecond):
		}
	}
}

// propose sends a command to a random node. If that node fails, it sends the same command to another one.
func (s *nodeSet) propose(ctx context.Context, random *rand.Rand, c fsm.Command) error {
	for {
		var up []*Node
		s.forEachNode(func(n *Node) { up = append(up, n) })
		r, err := up[random.IntN(len(up))].Propose(ctx, c)
		switch {
		case err == nil && r.Refusal != nil:
			return r.Refusal
		case err == nil || ctx.Err() != nil:
			return err
		case !errors.Is(err, ErrUnavailable) && !errors.Is(err, ErrClosed):
			return err
		}
		time.Sleep(20 * time.Millisecond)
	}
}
