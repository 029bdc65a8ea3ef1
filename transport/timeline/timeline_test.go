package timeline

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/go-hclog"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// node is a node that returns the status that the test has set.
type node struct {
	standing atomic.Pointer[clusterapi.Standing]
	machine  *fsm.Machine // nil for an empty state
}

func (n *node) View() state.View {
	if n.machine == nil {
		return fsm.NewMachine().View()
	}
	return n.machine.View()
}
func (n *node) Standing() clusterapi.Standing { return *n.standing.Load() }
func (n *node) Wall() time.Time               { return time.Now() }

func stamp(at time.Time) state.Stamp { return state.Stamp{Wall: at.UnixNano()} }

func eventTexts(t *Timeline, of Type) string {
	var out []string
	for _, e := range t.Events(of, 0, 100, func(*Event) bool { return true }) {
		out = append(out, e.Code+" "+e.Subject)
	}
	return strings.Join(out, ", ")
}

func TestPointsShowQueueAndAssignments(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		line, n := New(time.Now), &node{}
		n.standing.Store(&clusterapi.Standing{Leader: "a", Term: 7})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go line.Run(ctx, n)
		waits := make([]time.Duration, 50_000)
		for i := range waits {
			waits[i] = time.Duration(i) * time.Microsecond
		}
		for part := range slices.Chunk(waits, 700) {
			line.RecordEntry(stamp(time.Now()), part, nil)
		}
		line.RecordEntry(stamp(time.Now().Add(-time.Hour)), waits, nil) // a node applies old entries again when it starts; they must not count
		time.Sleep(10*time.Second + 1)
		got := line.Points()
		if len(got) != 2 || got[0].Assigned != 10_000 || got[0].Enqueued != 10_000 || got[1].Assigned != 0 || got[0].Term != 7 {
			t.Fatalf("the points are %+v", got)
		}
		if p := got[0].AssignP99; p < 49*time.Millisecond || p > 50*time.Millisecond {
			t.Errorf("the 99th percentile is %v, want 49.5ms", p)
		}
		time.Sleep(time.Hour)
		if got := line.Points(); len(got) != 180 || got[179].At.Sub(got[0].At) != 179*PointInterval {
			t.Errorf("after an hour, there are %d points from %v to %v, want 180", len(got), got[0].At, got[len(got)-1].At)
		}
	})
}

// A waiting task run must count as enqueued only once, and not again in each point while it waits.
func TestPointsAreIndependent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		line, n := New(time.Now), &node{machine: fsm.NewMachine()}
		n.standing.Store(&clusterapi.Standing{})
		def, err := proto.Marshal(&limpetv1.WorkflowDefinition{Name: "w", Sticky: limpetv1.Strategy_STRATEGY_HARD, Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: "w:a"}}})
		if err != nil {
			t.Fatal(err)
		}
		tenant, worker, runs := uuid.NewString(), uuid.NewString(), make([]*limpetv1.RunSpec, 10)
		for i := range runs {
			runs[i] = &limpetv1.RunSpec{RunId: uuid.NewString(), Workflow: "w"}
		}
		runs[3].DesiredWorker = worker
		for _, r := range n.machine.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: 1, Wall: time.Now().UnixNano()}, Commands: []fsm.Command{
			{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{TenantId: tenant, ClusterId: "c", KeyId: "k", Key: []byte{1}, Level: state.NewestLevel}}},
			{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{TenantId: tenant, WorkflowId: uuid.NewString(), VersionId: uuid.NewString(), Definition: def}}},
			{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{TenantId: tenant, WorkerId: worker, Name: "a", Actions: []string{"w:a"}, Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}}}}},
			{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: tenant, Runs: runs}}},
		}}).Results {
			if r.Refusal != nil {
				t.Fatal(r.Refusal)
			}
		}
		note := func(wait time.Duration, number int) {
			for range number {
				line.RecordEntry(stamp(time.Now()), []time.Duration{wait}, nil)
			}
		}
		note(time.Millisecond, maxSamples)
		note(time.Second, maxSamples/150) // less than 1 % of the wait times, so the 99th percentile stays at 1 ms
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go line.Run(ctx, n)
		time.Sleep(PointInterval + 1)
		line.RecordEntry(stamp(time.Now()), []time.Duration{time.Millisecond, time.Minute}, nil)
		time.Sleep(PointInterval)
		got := line.Points()
		if len(got) != 2 || got[0].AssignP99 != time.Millisecond || got[1].AssignP99 != time.Minute {
			t.Fatalf("the points are %+v", got)
		}
		if all := float64(maxSamples+maxSamples/150+len(runs)) / PointInterval.Seconds(); got[0].Enqueued != all || got[1].Enqueued != 2/PointInterval.Seconds() {
			t.Errorf("%v and %v task runs were enqueued per second, want %v and 0.4", got[0].Enqueued, got[1].Enqueued, all)
		}
		if got[0].Pins != 1 || got[0].OldestWait != PointInterval || got[1].OldestWait != 2*PointInterval || line.OldestWait() != 2*PointInterval {
			t.Errorf("the oldest task run has waited for %v, then %v, and now %v, with %d pins", got[0].OldestWait, got[1].OldestWait, line.OldestWait(), got[0].Pins)
		}

		restarted := New(time.Now)
		go restarted.Run(ctx, n)
		time.Sleep(PointInterval + 1)
		if got := restarted.Points(); len(got) != 1 || got[0].Enqueued != 0 {
			t.Errorf("after a restart, the points are %+v, want one without enqueued task runs", got)
		}
	})
}

func TestNodeEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		line, n := New(time.Now), &node{}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		members := func(b string) []clusterapi.Member {
			return []clusterapi.Member{{Name: "a", State: "alive"}, {Name: "b", State: b}}
		}
		n.standing.Store(&clusterapi.Standing{Leader: "a", Term: 1, Behind: time.Millisecond, Members: members("alive")})
		go line.Run(ctx, n)
		for _, s := range []clusterapi.Standing{
			{Leader: "a", Term: 1, Behind: time.Millisecond, Members: members("alive")},
			{Term: 1, Members: members("dead")},
			{Leader: "b", Term: 3, Members: members("alive")},
			{Leader: "b", Term: 3, Members: members("left")},
			{Leader: "b", Term: 5, Members: members("left")}, // b was elected again between two observations
		} {
			synctest.Wait()
			n.standing.Store(&s)
			time.Sleep(time.Second)
		}
		synctest.Wait()
		if got := eventTexts(line, Elections); got != "LEADER_ELECTED b, LEADER_ELECTED b, LEADER_LOST a, LEADER_FOUND a" {
			t.Errorf("the elections are %s", got)
		}
		if got := eventTexts(line, Nodes); got != "NODE_LEFT b, NODE_ALIVE b, NODE_DEAD b" {
			t.Errorf("the nodes: %s", got)
		}
	})
}

func TestNewestEventsAreKept(t *testing.T) {
	line := New(time.Now)
	for i := range 5000 {
		line.RecordEntry(stamp(time.Now()), nil, []fsm.News{{Kind: fsm.LeaseLost, Seq: state.Seq(i), Worker: "w"}, {Kind: fsm.PinMoved, Seq: state.Seq(i), Run: "r"}})
	}
	all := line.Events(Leases, 0, 1e9, func(*Event) bool { return true })
	if len(all) < maxEvents || len(all) >= 2*maxEvents || all[0].Seq != 4999 {
		t.Errorf("%d events are kept, the latest at %d", len(all), all[0].Seq)
	}
	if got := line.Events(Pins, 4990, 5, func(e *Event) bool { return e.Seq%2 == 0 }); len(got) != 4 || got[3].Seq != 4992 {
		t.Errorf("got the events %+v after position 4990", got)
	}
}

func TestNewsOfStickyKeysDisplacesNoEvents(t *testing.T) {
	line := New(time.Now)
	line.RecordEntry(stamp(time.Now()), nil, []fsm.News{{Kind: fsm.LeaseLost, Worker: "w"}})
	for range 2 * maxEvents {
		line.RecordEntry(stamp(time.Now()), nil, []fsm.News{{Kind: fsm.KeyTaskAssigned, Worker: "w"}, {Kind: fsm.KeyFreed, Worker: "w"}})
		line.RecordEntry(stamp(time.Now()), nil, []fsm.News{{Kind: fsm.FolderKept}, {Kind: fsm.FolderCreated}, {Kind: fsm.FolderMoved}, {Kind: fsm.FolderMissing}})
	}
	if got := eventTexts(line, Leases) + eventTexts(line, Pins); got != "LEASE_LOST w" {
		t.Errorf("the events are %.80s", got)
	}
}

// A backup brings task runs that were queued long ago. They must not count as enqueued, but the task runs after each
// restore must.
func TestRestoredTaskRunsAreNotCountedAsEnqueued(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		line, n, tenant := New(time.Now), &node{machine: fsm.NewMachine()}, uuid.NewString()
		n.standing.Store(&clusterapi.Standing{})
		apply := func(cmd fsm.Command) {
			entry := &fsm.Entry{Stamp: state.Stamp{Instant: n.View().Now() + 1, Wall: time.Now().UnixNano()}, Commands: []fsm.Command{cmd}}
			if r := n.machine.Apply(entry).Results[0]; r.Refusal != nil {
				t.Fatal(r.Refusal)
			}
		}
		enqueue := func(number int) {
			for range number {
				apply(&limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: tenant, Runs: []*limpetv1.RunSpec{{RunId: uuid.NewString(), Workflow: "w"}}}}})
			}
		}
		wantEnqueued := func(when string, want float64) {
			t.Helper()
			time.Sleep(PointInterval)
			line.observe(n, true)
			if points := line.Points(); points[len(points)-1].Enqueued != want {
				t.Errorf("%s: got %v task runs per second, want %v", when, points[len(points)-1].Enqueued, want)
			}
		}
		def, err := proto.Marshal(&limpetv1.WorkflowDefinition{Name: "w", Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: "w:a"}}})
		if err != nil {
			t.Fatal(err)
		}
		apply(&limpetv1.Command{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{TenantId: tenant, ClusterId: "c", KeyId: "k", Key: []byte{1}, Level: state.NewestLevel}}})
		apply(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{TenantId: tenant, WorkflowId: uuid.NewString(), VersionId: uuid.NewString(), Definition: def}}})

		wantEnqueued("at the start", 0)
		for era := range int64(3) {
			enqueue(5)
			wantEnqueued("before a restore", 1)
			enqueue(20)
			n.machine.ContinueAfterRestore(fsm.RestoreOptions{ClusterID: "c", Era: era + 2})
			wantEnqueued("at a restore", 0)
		}
	})
}

// After a point with many assignments, the next point must store each wait time again.
func TestEachPointSamplesFromTheStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		line, n := New(time.Now), &node{}
		n.standing.Store(&clusterapi.Standing{})
		for range 2 {
			line.RecordEntry(stamp(time.Now()), make([]time.Duration, 8*maxSamples+1), nil)
			line.observe(n, true)
			for _, waited := range [][]time.Duration{{time.Minute, time.Second}, {time.Second, time.Hour}} {
				line.RecordEntry(stamp(time.Now()), waited, nil)
				line.observe(n, true)
				if points := line.Points(); points[len(points)-1].AssignP99 != slices.Max(waited) {
					t.Errorf("got the percentile %v for the wait times %v", points[len(points)-1].AssignP99, waited)
				}
			}
		}
	})
}

func TestFailedFreeRunIsAnEventAndIsLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		line, log := New(time.Now), &strings.Builder{}
		line.SetLogger(hclog.New(&hclog.LoggerOptions{Output: log}))
		line.RecordEntry(stamp(time.Now().Add(-time.Second)), nil, []fsm.News{{Kind: fsm.KeyFreed, Key: "t/chat/replayed", FreeFailed: true}})
		line.RecordEntry(stamp(time.Now()), nil, []fsm.News{{Kind: fsm.KeyFreed, Key: "t/chat/saved"}, {Kind: fsm.KeyFreed, Key: "t/chat/17", KeyEnd: state.KeyLost, FreeFailed: true}})
		if got := eventTexts(line, Keys); got != "KEY_NOT_SAVED chat/17, KEY_NOT_SAVED chat/replayed" {
			t.Errorf("the events are %s", got)
		}
		if got := log.String(); strings.Count(got, "\n") != 1 || !strings.Contains(got, "key=chat/17") || !strings.Contains(got, "deadline") {
			t.Errorf("the log is %q", got)
		}
	})
}

func TestStuckKeyIsOneEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		line, log := New(time.Now), &strings.Builder{}
		line.SetLogger(hclog.New(&hclog.LoggerOptions{Output: log}))
		line.RecordEntry(stamp(time.Now()), nil, []fsm.News{{Kind: fsm.KeyStuck, Key: "t/chat/17", Run: "r1", FreeFailed: true}, {Kind: fsm.KeyStillStuck, Key: "t/chat/17"}})
		if got := eventTexts(line, Keys); got != "KEY_STUCK chat/17" {
			t.Errorf("the events are %s", got)
		}
		if got := log.String(); strings.Count(got, "\n") != 1 || !strings.Contains(got, "run=r1") {
			t.Errorf("the log is %q", got)
		}
	})
}
