package cluster

import (
	"context"
	"errors"
	"io"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/google/uuid"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// parkingCluster has the stored methods chat.a, chat.b, chat.g and cart.a. Its worker has no slots for chat.g, and gets calls only
// in the method serve.
type parkingCluster struct {
	*testCluster
	tenant string
}

func startParkingCluster(t *testing.T, parkAfter time.Duration, tweaks ...func(*Config)) *parkingCluster {
	t.Helper()
	b := &parkingCluster{tenant: clustertest.Bootstrap().GetBootstrap().GetTenantId()}
	b.testCluster = startTestCluster(t, 3, func(c *Config) {
		c.ParkAfter, c.CheckSpeculation, c.Lease.TTL = parkAfter, false, time.Hour
		for _, tweak := range tweaks {
			tweak(c)
		}
	})
	worker := clustertest.RegisterWorker(1)
	worker.GetRegisterWorker().Identity = "one"
	worker.GetRegisterWorker().Labels = []*limpetv1.Label{{Key: limpetv1.StickyKeyPrefix + "chat", Text: "free=chat-free state=memory"}}
	for _, name := range []string{"cart.a", "chat.a", "chat.b", "chat.g"} {
		slots := map[bool]string{false: "default", true: "gpu"}[name == "chat.g"]
		class, action := name[:4], name+":"+name[5:]+limpetv1.StoredActionSuffix
		encoded, _ := proto.Marshal(&limpetv1.WorkflowDefinition{
			Name: name, Tasks: []*limpetv1.TaskDefinition{{Name: name[5:], Action: action, Slots: []*limpetv1.SlotRequest{{Type: slots, Units: 1}}}},
			StickyKey: &limpetv1.StickyKeyDeclaration{Space: class, Expression: state.MethodKeyExpression}, ClassOptions: &limpetv1.ClassOptions{Stored: true},
			Concurrency: []*limpetv1.Concurrency{{
				Name: limpetv1.StickyKeyPrefix + class, TenantScoped: true, Expression: "string(input.key)", MaxRuns: 1, Strategy: int32(definition.GroupRoundRobin),
			}},
		})
		b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
			TenantId: b.tenant, WorkflowId: uuid.NewString(), VersionId: uuid.NewString(), Definition: encoded,
		}}})
		worker.GetRegisterWorker().Actions = append(worker.GetRegisterWorker().Actions, name+":"+name[5:], action)
	}
	b.apply(worker)
	at := b.follower()
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_AttachSession{AttachSession: &limpetv1.AttachSession{
		WorkerId: string(clustertest.WorkerID(1)), Node: string(at.Name()), Session: at.Incarnation() + "-1",
	}}})
	return b
}

func (b *parkingCluster) apply(c fsm.Command) {
	b.t.Helper()
	if mustApply(b.t, b.leader(), c); b.t.Failed() {
		b.t.FailNow()
	}
}

// importKeys imports keys whose names consist of prefix and a number.
func (b *parkingCluster) importKeys(class, prefix string, count int, commit *limpetv1.Commit) (keys []string) {
	b.t.Helper()
	c := &limpetv1.ImportStoredKeys{TenantId: b.tenant}
	for i := range count {
		keys = append(keys, prefix+strconv.Itoa(i))
		c.Keys = append(c.Keys, &limpetv1.ImportedKey{Space: class, Key: keys[i], Commit: commit})
	}
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_ImportStoredKeys{ImportStoredKeys: c}})
	return keys
}

func timerAfter(method string, d time.Duration) *limpetv1.Commit {
	return &limpetv1.Commit{Timers: []*limpetv1.TimerSetting{{Name: "t", Method: method, AfterMs: d.Milliseconds()}}}
}

func stateKeptFor(d time.Duration) *limpetv1.Commit {
	return &limpetv1.Commit{Version: "1", KeepMs: d.Milliseconds(), Changes: []*limpetv1.FieldChange{{Name: "n", Value: "1"}}}
}

// call starts a call of chat.a for each key, in one command. After its call, a key leaves its worker.
func (b *parkingCluster) call(keys ...string) {
	b.t.Helper()
	c := &limpetv1.TriggerRuns{TenantId: b.tenant}
	for _, key := range keys {
		c.Runs = append(c.Runs, &limpetv1.RunSpec{
			RunId: uuid.NewString(), Workflow: "chat.a", Input: []byte(`{"key":"` + key + `"}`), Metadata: []byte(`{"` + limpetv1.MetadataRelease + `":"true"}`),
		})
	}
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: c}})
}

// serve completes up to limit calls with a commit, and returns their keys. It ends if there is no call for 50 ms.
func (b *parkingCluster) serve(limit int, commit *limpetv1.Commit) (keys []string) {
	b.t.Helper()
	for before := -1; before < len(keys); {
		time.Sleep(50 * time.Millisecond)
		before = len(keys)
		v := b.leader().View()
		for r := range v.Runs(false) {
			if t := v.MustTaskRun(r.Tasks[0]); t.WantsWorker() && len(keys) < limit {
				w, own := v.MustWorker(clustertest.WorkerID(1)), proto.CloneOf(commit)
				own.BaseVersion = v.StoredVersion(r.Sticky.ID)
				b.apply(&limpetv1.Command{Kind: &limpetv1.Command_Assign{Assign: &limpetv1.Assign{TaskRunId: string(t.ID), WorkerId: string(w.ID), Epoch: w.Lease.Epoch}}})
				b.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{TenantId: b.tenant, TaskRunId: string(t.ID), Commit: own}}})
				keys = append(keys, r.Sticky.ID.Key())
			}
		}
	}
	return keys
}

func (b *parkingCluster) setMaxLiveBytes(n int64) {
	b.t.Helper()
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{Settings: &limpetv1.Settings{MaxLiveBytes: n, MaxStoredBytes: 1 << 30}}}})
}

type keyCounts struct{ resident, parked, calls int }

// wantAfter checks the counts after a time, and that the leader's disk has exactly the rows of its state.
func (b *parkingCluster) wantAfter(d time.Duration, want keyCounts) {
	b.t.Helper()
	time.Sleep(d)
	r, err := b.leader().values.Read(context.Background())
	if err != nil {
		b.t.Fatal(err)
	}
	defer r.Close()
	total := r.View().StoredTotal()
	if got, err := (keyCounts{total.Keys - total.ParkedKeys, total.ParkedKeys, r.View().Counts().LiveRuns}), r.WriteValues(io.Discard); got != want || err != nil {
		b.t.Fatalf("after %s: got %+v, %v; want %+v", d, got, err, want)
	}
}

// moment is enough time for a few log entries.
const moment = 20 * time.Millisecond

func TestParkedDeadlinesAreMetOnTime(t *testing.T) {
	const delay = 30 * time.Second
	byDate := func() *limpetv1.Commit {
		return &limpetv1.Commit{Timers: []*limpetv1.TimerSetting{{Name: "t", Method: "a", AtUnixMs: time.Now().Add(delay).UnixMilli()}}}
	}
	for name, c := range map[string]struct {
		commit  func() *limpetv1.Commit
		disturb func(*parkingCluster)
		want    keyCounts
	}{
		"a delay":               {func() *limpetv1.Commit { return timerAfter("a", delay) }, nil, keyCounts{1, 2, 1}},
		"an expiry":             {func() *limpetv1.Commit { return stateKeptFor(delay) }, nil, keyCounts{0, 2, 0}},
		"a date":                {byDate, nil, keyCounts{1, 2, 1}},
		"a date, a new leader":  {byDate, func(b *parkingCluster) { b.kill(string(b.leader().Name())) }, keyCounts{1, 2, 1}},
		"a date, all restarted": {byDate, func(b *parkingCluster) { b.takeSnapshots(); b.restartNodes() }, keyCounts{1, 2, 1}},
		"a date, from a restore": {byDate, func(b *parkingCluster) {
			saved := b.createBackup(b.leader())
			b.apply(clustertest.DeleteKey("due0"))
			if err := b.restore(saved, clusterapi.Restore{Replace: true}); err != nil {
				b.t.Fatal(err)
			}
		}, keyCounts{1, 2, 1}},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, time.Minute, func(t *testing.T) {
				b := startParkingCluster(t, 0)
				b.importKeys("chat", "later", 1, timerAfter("a", time.Hour))
				b.importKeys("chat", "kept", 1, stateKeptFor(time.Hour))
				time.Sleep(1300 * time.Millisecond) // the leader has found these deadlines
				due := time.Now().Add(delay)
				if b.importKeys("chat", "due", 1, c.commit()); c.disturb != nil {
					c.disturb(b)
				}
				b.wantAfter(time.Until(due)-moment, keyCounts{0, 3, 0})
				b.wantAfter(2*moment, c.want)
			})
		})
	}
}

func TestBacklogOfTimersStaysOnTheDiskAndFiresOnce(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b := startParkingCluster(t, time.Second)
		b.setMaxLiveBytes(300 << 10) // too little for all keys
		want := b.importKeys("chat", "", 300, timerAfter("a", time.Second))
		b.wantAfter(5*time.Second, keyCounts{32, 268, 32})
		want = append(want, b.importKeys("cart", "cart", 1, timerAfter("a", 0))...)
		b.importKeys("chat", "expired", 1, stateKeptFor(time.Millisecond))
		b.wantAfter(moment, keyCounts{33, 268, 33})
		b.call("new")
		got := b.serve(34, stateKeptFor(0))
		if !slices.Contains(got, "new") {
			t.Errorf("the new call waits behind %v", got)
		}
		b.kill(string(b.leader().Name()))
		for range 5 {
			time.Sleep(2 * time.Second)
			got = append(got, b.serve(1000, stateKeptFor(0))...)
		}
		if !slices.Equal(slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(append(want, "new")))) {
			t.Errorf("got %d calls, want %d: %v", len(got), len(want)+1, got)
		}
	})
}

func TestPausedMethodDoesntHoldBackOtherTimers(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b := startParkingCluster(t, 0)
		b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PauseWorkflow{PauseWorkflow: &limpetv1.PauseWorkflow{TenantId: b.tenant, Workflow: "chat.b", Paused: true}}})
		b.importKeys("chat", "paused", 100, timerAfter("b", 0))
		b.importKeys("chat", "active", 1, timerAfter("a", time.Second))
		b.wantAfter(time.Second+moment, keyCounts{101, 0, 101})
	})
}

func TestMethodThatFitsNoWorkerDoesntHoldBackOtherTimers(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b := startParkingCluster(t, 0)
		b.importKeys("chat", "unfit", 100, timerAfter("g", 0))
		b.importKeys("chat", "fit", 1, timerAfter("a", time.Second))
		b.wantAfter(time.Second+moment, keyCounts{101, 0, 101})
	})
}

func TestTimersGetPlacesForWaitingCallsOfOtherClasses(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b := startParkingCluster(t, 0)
		calls := &limpetv1.TriggerRuns{TenantId: b.tenant}
		for i := range 51 {
			calls.Runs = append(calls.Runs, &limpetv1.RunSpec{RunId: uuid.NewString(), Workflow: "cart.a", Input: []byte(`{"key":"` + strconv.Itoa(i) + `"}`)})
		}
		b.apply(&limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: calls}})
		b.serve(1, &limpetv1.Commit{})
		b.importKeys("chat", "timer", 200, timerAfter("a", 0))
		b.wantAfter(2*time.Second, keyCounts{32 + 50, 118, 32 + 50 + 50})
	})
}

func TestUnusedKeysAreParked(t *testing.T) {
	const idle = 20 * time.Second
	for name, c := range map[string]struct {
		liveBytes int64
		after     time.Duration
	}{
		"after their idle time":    {0, idle},
		"if they need much memory": {4 << 10, 0},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, time.Minute, func(t *testing.T) {
				b := startParkingCluster(t, idle)
				b.setMaxLiveBytes(c.liveBytes)
				b.call("0")
				if b.serve(1, stateKeptFor(0)); c.after > 0 {
					b.wantAfter(c.after-time.Second, keyCounts{1, 0, 0})
				}
				b.wantAfter(4*time.Second, keyCounts{0, 1, 0})
				b.call("0")
				b.wantAfter(moment, keyCounts{1, 0, 1})
			})
		})
	}
}

func TestFewKeysOfALargeBacklogStayOnTheirWorkers(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b := startParkingCluster(t, 0)
		b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PauseWorkflow{PauseWorkflow: &limpetv1.PauseWorkflow{TenantId: b.tenant, Workflow: "chat.b", Paused: true}}})
		countStaying := func() (n int) {
			for r := range b.leader().View().Runs(false) {
				if !r.Sticky.Release {
					n++
				}
			}
			return n
		}
		for _, prefix := range []string{"a", "b", "c"} {
			b.importKeys("chat", prefix, 700, timerAfter("b", time.Second))
		}
		b.importKeys("chat", "later", 1, timerAfter("b", 5*time.Second))
		b.wantAfter(4*time.Second, keyCounts{2100, 1, 2100})
		ofBacklog := countStaying()
		b.wantAfter(2*time.Second, keyCounts{2101, 0, 2101})
		if all := countStaying(); ofBacklog < 2000-32 || ofBacklog > 2000+32 || all != ofBacklog+1 {
			t.Errorf("%d keys stay, and then %d; want about 2000, and one more", ofBacklog, all)
		}
	})
}

func TestDeletionLoadsLargeHeadsInSeveralEntries(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b := startParkingCluster(t, 0)
		large, deletion := timerAfter("a", time.Hour), clustertest.DeleteKey("absent")
		large.Timers[0].Argument = strconv.Quote(clustertest.RandomText(1, 300<<10))
		for i := range 7 {
			deletion.GetDeleteStoredKeys().Keys = append(deletion.GetDeleteStoredKeys().Keys, b.importKeys("chat", strconv.Itoa(i), 1, large)...)
		}
		b.setMaxLiveBytes(1 << 20)
		if res, err := b.leader().Propose(t.Context(), proto.CloneOf(deletion)); err != nil || res.Refusal == nil || res.Refusal.Why.Code != cause.NoMemoryForHeads {
			t.Fatalf("with too little memory: got %+v, %v", res, err)
		}
		b.wantAfter(12*time.Second, keyCounts{0, 7, 0})
		b.setMaxLiveBytes(0)
		mustCatchUp(t, b.follower())
		if res := mustPropose(t, b.follower(), deletion); len(res.IDs) != 7 {
			t.Errorf("got %+v, want 7 keys", res)
		}
		b.wantAfter(moment, keyCounts{})
	})
}

func TestConcurrentChangesOfAParkedKeyAllSucceed(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b := startParkingCluster(t, 0)
		b.apply(clustertest.ImportKey("a", "first"))
		const callers = 40
		errs := make(chan error, callers)
		for i := range callers {
			n := b.nodes[b.names[i%3]]
			go func() {
				res, err := n.ProposeWithin(t.Context(), 8*time.Second, clustertest.ImportKey("a", "second"))
				if res.Refusal != nil {
					err = errors.Join(err, res.Refusal)
				}
				errs <- err
			}()
		}
		for range callers {
			if err := <-errs; err != nil {
				t.Error(err)
			}
		}
		b.checkTextsOfAll(map[string]string{"a": "second"})
	})
}

func TestParkedKeysOfADeletedTenantAreDeleted(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b := startParkingCluster(t, 0)
		b.importKeys("chat", "", 1, stateKeptFor(0))
		operator := b.tenant
		b.tenant = uuid.NewString()
		b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutTenant{PutTenant: &limpetv1.PutTenant{TenantId: b.tenant, Name: "shop", Create: true, ActorTenantId: operator}}})
		b.importKeys("chat", "", 600, stateKeptFor(0))
		b.importKeys("cart", "", 10, timerAfter("a", time.Hour))
		b.apply(&limpetv1.Command{Kind: &limpetv1.Command_DeleteTenant{DeleteTenant: &limpetv1.DeleteTenant{TenantId: b.tenant, CancelRuns: true, ActorTenantId: operator}}})
		b.wantAfter(5*moment, keyCounts{0, 1, 0})
		time.Sleep(20 * time.Second)
		if _, exists := b.leader().View().Tenant(state.TenantID(b.tenant)); exists {
			t.Error("the tenant still exists")
		}
	})
}

func TestOnlyLargeHeadsWaitForMemory(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b := startParkingCluster(t, 0)
		large := timerAfter("a", time.Hour)
		large.Timers[0].Argument = strconv.Quote(clustertest.RandomText(1, 100<<10))
		b.importKeys("chat", "large", 2, large)
		b.importKeys("chat", "small", 1, stateKeptFor(0))
		b.setMaxLiveBytes(170 << 10)
		for _, key := range []string{"large0", "large1", "new", "small0"} {
			b.call(key)
			time.Sleep(moment)
		}
		b.wantAfter(time.Second, keyCounts{2, 1, 4})
		if got := b.serve(4, &limpetv1.Commit{Destroy: true}); len(got) != 4 || got[3] != "large1" {
			t.Errorf("got the calls %v, want large1 after the three others", got)
		}
	})
}

func TestTimersGetAsManyPlacesAsWaitingCalls(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b := startParkingCluster(t, 0)
		b.importKeys("chat", "timer", 200, timerAfter("a", 0))
		for i := range 50 {
			b.call(strconv.Itoa(i))
		}
		b.wantAfter(2*time.Second, keyCounts{32 + 50, 118, 32 + 50 + 50})
	})
}

func TestLeaderThatCantLoadKeysStepsDown(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		disks := &faultyDisks{}
		b := startParkingCluster(t, 0, disks.configure)
		stall := sync.OnceFunc(func() { time.Sleep(8 * time.Second) })
		disks.set(b.leader().Name(), func(op errorfs.Op) error {
			if op.Kind == errorfs.OpMkdirAll { // the writer creates the live database
				stall()
			}
			return nil
		})
		b.importKeys("chat", "", 1, stateKeptFor(0))
		b.call("0")
		time.Sleep(3 * time.Second)
		testkit.Takes(t, 0, func() { b.wantAfter(0, keyCounts{1, 0, 1}) })
		time.Sleep(5 * time.Second)
	})
}
