package parking

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/go-hclog"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expr/triggerexpr"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/memvalues"
)

const (
	// testIdleTime is the Config.IdleTime of a testNode.
	testIdleTime = 3 * time.Second
	// tick is the step of testNode.advance, and so the precision of the tests.
	tick = time.Millisecond
)

// A fault is a way in which one proposal or read fails.
type fault string

const (
	noFault      fault = ""
	lostProposal fault = "a lost proposal"
	lostResult   fault = "a lost result"
	refused      fault = "a refusal"
	failedRead   fault = "a failed read"
)

// testNode is a leader without followers, which applies proposals immediately. It has the stored methods chat.a and cart.a,
// and a worker for them that never gets a call.
type testNode struct {
	t      *testing.T
	tenant string
	duty   *Duty

	mu        sync.Mutex
	machine   *fsm.Machine
	rows      memvalues.Store
	nextDue   state.Instant
	nextFault fault
	proposals int
}

// startTestNode runs a Duty until the test ends. The test must run in virtual time.
func startTestNode(t *testing.T) *testNode {
	t.Helper()
	bootstrap := clustertest.Bootstrap()
	bootstrap.GetBootstrap().Level = state.NewestLevel
	n := &testNode{t: t, tenant: bootstrap.GetBootstrap().GetTenantId(), machine: fsm.NewMachine()}
	n.duty = NewDuty(Config{Node: n, SetNextDue: n.setNextDue, IdleTime: testIdleTime, Log: hclog.NewNullLogger()})
	n.mustApply(bootstrap)
	worker := clustertest.RegisterWorker(1)
	for _, class := range []string{"cart", "chat"} {
		action := class + ".a:a" + limpetv1.StoredActionSuffix
		encoded, _ := proto.Marshal(&limpetv1.WorkflowDefinition{
			Name: class + ".a", Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: action}}, ClassOptions: &limpetv1.ClassOptions{Stored: true},
			StickyKey: &limpetv1.StickyKeyDeclaration{Space: class, Expression: state.MethodKeyExpression},
			Concurrency: []*limpetv1.Concurrency{{
				Name: limpetv1.StickyKeyPrefix + class, TenantScoped: true, Expression: "string(input.key)", MaxRuns: 1, Strategy: int32(definition.GroupRoundRobin),
			}},
		})
		n.mustApply(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
			TenantId: n.tenant, WorkflowId: uuid.NewString(), VersionId: uuid.NewString(), Definition: encoded,
		}}})
		worker.GetRegisterWorker().Actions = append(worker.GetRegisterWorker().Actions, class+".a:a", action)
	}
	n.mustApply(worker)
	n.mustApply(&limpetv1.Command{Kind: &limpetv1.Command_AttachSession{AttachSession: &limpetv1.AttachSession{
		WorkerId: string(clustertest.WorkerID(1)), Node: "node-1", Session: "s",
	}}})
	var running sync.WaitGroup
	running.Go(func() { _ = n.duty.Run(t.Context()) })
	t.Cleanup(running.Wait)
	return n
}

// View implements Node.
func (n *testNode) View() state.View {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.machine.View()
}

// Wall implements Node.
func (*testNode) Wall() time.Time { return time.Now() }

// lockedReader keeps entries from changing the rows until it is closed, because a memvalues.Store has only the latest rows.
type lockedReader struct {
	memvalues.Reader

	unlock func()
}

// Close implements clusterapi.ValueReader.
func (r lockedReader) Close() { r.unlock() }

// ReadValues implements Node.
func (n *testNode) ReadValues(context.Context) (clusterapi.ValueReader, error) {
	n.mu.Lock()
	if n.nextFault == failedRead {
		n.nextFault = noFault
		n.mu.Unlock()
		return nil, errors.New("the disk is broken")
	}
	return lockedReader{memvalues.Reader{Store: &n.rows, State: n.machine.View()}, n.mu.Unlock}, nil
}

// Propose implements Node.
func (n *testNode) Propose(_ context.Context, cmd fsm.Command) (fsm.Result, error) {
	n.mu.Lock()
	f := n.nextFault
	n.nextFault, n.proposals = noFault, n.proposals+1
	n.mu.Unlock()
	switch f {
	case lostProposal:
		return fsm.Result{}, errors.New("too many waiting proposals")
	case lostResult:
		n.apply(cmd)
		return fsm.Result{}, errors.New("no answer")
	case refused:
		return fsm.Result{Refusal: refusal.New(fsm.CodeBusy, "key", "", cause.Because(cause.HeadsOld))}, nil
	case noFault, failedRead:
	}
	return n.apply(cmd)[0], nil
}

func (n *testNode) setNextDue(at state.Instant) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.nextDue = at
}

// failOnce makes the duty's next proposal or read fail.
func (n *testNode) failOnce(f fault) {
	synctest.Wait()
	n.mu.Lock()
	defer n.mu.Unlock()
	n.nextFault = f
}

func (n *testNode) isFaultPending() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.nextFault != noFault
}

// apply applies the commands as one entry.
func (n *testNode) apply(cmds ...fsm.Command) []fsm.Result {
	defer n.duty.NoticeEntry()
	n.mu.Lock()
	defer n.mu.Unlock()
	now := time.Now().UnixNano()
	out := n.machine.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: max(n.machine.Stamp().Instant+1, state.Instant(now)), Wall: now}, Commands: cmds})
	n.rows.Add(out.ValueWrites)
	return out.Results
}

func (n *testNode) mustApply(cmd fsm.Command) {
	n.t.Helper()
	if res := n.apply(cmd)[0]; res.Refusal != nil {
		n.t.Fatal(res.Refusal)
	}
}

// advance lets time pass. Like a proposer, it adds an entry only for a deadline of the state or of Config.SetNextDue.
func (n *testNode) advance(d time.Duration) {
	for end := time.Now().Add(d); ; time.Sleep(tick) {
		for synctest.Wait(); n.isEntryDue(); synctest.Wait() {
			n.apply()
		}
		if !time.Now().Before(end) {
			return
		}
	}
}

func (n *testNode) isEntryDue() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	v, now := n.machine.View(), state.Instant(time.Now().UnixNano())
	at, hasTimer := v.NextTimer()
	return (hasTimer && at <= now) || (v.Now() < n.nextDue && n.nextDue <= now)
}

// readKeys reads the keys "0", "1" and so on of a class.
func (n *testNode) readKeys(class string, count int) *batch {
	n.t.Helper()
	var ids []state.KeyID
	for i := range count {
		ids = append(ids, state.NewKeyID(state.TenantID(n.tenant), class, strconv.Itoa(i)))
	}
	b, err := readHeads(n.t.Context(), n, ids)
	if err != nil {
		n.t.Fatal(err)
	}
	return b
}

// importKeys creates the keys of readKeys as parked keys.
func (n *testNode) importKeys(class string, count int, commit *limpetv1.Commit) {
	n.t.Helper()
	c := &limpetv1.ImportStoredKeys{TenantId: n.tenant, Read: n.readKeys(class, count).read}
	for i := range count {
		c.Keys = append(c.Keys, &limpetv1.ImportedKey{Space: class, Key: strconv.Itoa(i), Commit: commit})
	}
	n.mustApply(&limpetv1.Command{Kind: &limpetv1.Command_ImportStoredKeys{ImportStoredKeys: c}})
}

// loadKeys makes the keys of readKeys resident.
func (n *testNode) loadKeys(class string, count int) {
	n.t.Helper()
	n.mustApply(n.readKeys(class, count).loadCommand())
}

// call starts a call of chat.a for each key.
func (n *testNode) call(keys ...string) {
	n.t.Helper()
	n.mustApply(n.newCalls(keys...))
}

// newCalls returns the command for call.
func (n *testNode) newCalls(keys ...string) fsm.Command {
	n.t.Helper()
	c := &limpetv1.TriggerRuns{TenantId: n.tenant}
	for _, key := range keys {
		c.Runs = append(c.Runs, &limpetv1.RunSpec{RunId: uuid.NewString(), Workflow: "chat.a", Input: []byte(`{"key":"` + key + `"}`)})
	}
	cmd := &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: c}}
	if err := new(triggerexpr.Evaluator).FillWithin(n.t.Context(), n.View, cmd); err != nil {
		n.t.Fatal(err)
	}
	return cmd
}

type counts struct{ resident, parked, awaited, backlog, calls int }

func (n *testNode) wantAfter(d time.Duration, want counts) {
	n.t.Helper()
	n.advance(d)
	v := n.View()
	total := v.StoredTotal()
	if got := (counts{total.Keys - total.ParkedKeys, total.ParkedKeys, v.CountAwaitedKeys(), v.CountBacklogKeys(), v.Counts().LiveRuns}); got != want {
		n.t.Fatalf("after %s: got %+v, want %+v", d, got, want)
	}
}

func timerAfter(d time.Duration) *limpetv1.Commit {
	return &limpetv1.Commit{Timers: []*limpetv1.TimerSetting{{Name: "t", Method: "a", AfterMs: d.Milliseconds()}}}
}

func timerAt(at time.Time) *limpetv1.Commit {
	return &limpetv1.Commit{Timers: []*limpetv1.TimerSetting{{Name: "t", Method: "a", AtUnixMs: at.UnixMilli()}}}
}

func stateKeptFor(d time.Duration) *limpetv1.Commit {
	return &limpetv1.Commit{Version: "1", KeepMs: d.Milliseconds(), Changes: []*limpetv1.FieldChange{{Name: "n", Value: "1"}}}
}
