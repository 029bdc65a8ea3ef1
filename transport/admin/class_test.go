package admin_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/scheduler"
	"github.com/limpet-dev/limpet/scheduler/explain"
	"github.com/limpet-dev/limpet/transport/admin"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// servedClass is a cluster with the real scheduler, and the class "chat" with the method "say".
type servedClass struct {
	t       *testing.T
	cluster *transporttest.Cluster
	client  *transporttest.Client
	admin   *admin.Service
	ctx     context.Context //nolint:containedctx // contains the claims of an operator
}

func newServedClass(t *testing.T) *servedClass {
	t.Helper()
	cluster := transporttest.New(t, transporttest.Config{Decide: func(v state.View, _ state.Instant) []fsm.Command { return scheduler.Plan(v) }})
	synctest.Wait()
	n := cluster.Nodes[0]
	c := &servedClass{
		t: t, cluster: cluster, client: n.Client(t), admin: admin.New(admin.Config{Backend: n, Hub: n.Hub, Now: cluster.Wall, Explainer: explain.Explainer{}}),
		ctx: auth.WithClaims(t.Context(), &auth.Claims{Tenant: cluster.Tenant, Role: auth.RoleAdmin, TokenID: "t-1"}),
	}
	putChat(t, c.client.Conn, &limpetv1.ClassOptions{})
	c.client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "chat-free", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "free", Action: "chat-free:free"}}})
	return c
}

// addWorker starts a worker of the class. maxKeys is 0 for no limit.
func (c *servedClass) addWorker(name string, maxKeys, slots int32, options *limpetv1.WorkerClass, moreActions ...string) *transporttest.Stream {
	c.t.Helper()
	label := "free=chat-free state=memory idle=24h"
	if maxKeys > 0 {
		label += fmt.Sprint(" max=", maxKeys)
	}
	options.Space = "chat"
	header, _ := proto.Marshal(&limpetv1.WorkerClasses{Classes: []*limpetv1.WorkerClass{options}})
	res, err := c.client.Dispatcher.Register(metadata.AppendToOutgoingContext(transporttest.Context(c.t), limpetv1.HeaderClasses, string(header)), &compat.WorkerRegisterRequest{
		WorkerName: name, Actions: append([]string{"chat.say:say", "chat-free:free"}, moreActions...), SlotConfig: map[string]int32{"default": slots},
		Labels: map[string]*compat.WorkerLabels{"limpet.key.chat": {StrValue: &label}},
	})
	must(c.t)(res, err)
	return c.client.Listen(c.t, state.WorkerID(res.GetWorkerId()))
}

func (c *servedClass) say(keys ...string) {
	c.t.Helper()
	for _, key := range keys {
		c.client.Trigger(c.t, &compatv1.TriggerWorkflowRequest{Name: "chat.say", Input: fmt.Sprintf(`{"key":%q}`, key)})
	}
}

// end ends the next task of a worker with the header times, and returns its run. It fails the task if failure isn't empty.
func (c *servedClass) end(w *transporttest.Stream, times, failure string) string {
	c.t.Helper()
	a := w.Next(c.t)
	report := &compat.StepActionEvent{
		JobRunId: a.GetJobRunId(), TaskRunExternalId: a.GetTaskRunExternalId(), RetryCount: new(a.GetRetryCount()),
		EventType: compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED, EventPayload: "{}",
	}
	if failure != "" {
		report.EventType, report.EventPayload = compat.StepActionEventType_STEP_EVENT_TYPE_FAILED, failure
	}
	must(c.t)(c.client.Dispatcher.SendStepActionEvent(metadata.AppendToOutgoingContext(transporttest.Context(c.t), limpetv1.HeaderCallTimes, times), report))
	return a.GetWorkflowRunId()
}

func (c *servedClass) get() *limpetv1.GetClassResponse {
	c.t.Helper()
	res, err := c.admin.GetClass(c.ctx, &limpetv1.GetClassRequest{Name: "chat"})
	must(c.t)(res, err)
	return res
}

func wantMessages[M proto.Message](t *testing.T, what string, got []M, want ...M) {
	t.Helper()
	isSame := len(got) == len(want)
	for i := range want {
		isSame = isSame && proto.Equal(got[i], want[i])
	}
	if !isSame {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func TestAClassShowsTheTimesOfItsCallsAndItsNotableKeys(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		w := c.addWorker("a", 5, 10, &limpetv1.WorkerClass{Version: 2})
		c.say("hot", "hot", "hot")
		c.cluster.Advance(2 * time.Second)
		first := c.end(w, "8000,1000,0", "")
		c.end(w, "0,1000,0", "")
		c.end(w, "0,2000,0", "")
		c.say("broken")
		c.end(w, "3000000,0,0", "load has failed")
		c.say("broken")
		slow := c.end(w, "1000,4000000,0", "no such user\nsecond line")
		must(t)(c.admin.ReleaseStickyKey(c.ctx, &limpetv1.ReleaseStickyKeyRequest{Name: "chat/broken"}))
		c.end(w, "0,0,16000", "")
		c.cluster.Advance(8 * time.Second)

		got := c.get()
		calls := &limpetv1.CallStats{
			Calls: 5, Failed: 2, PerSecond: 0.5, Wait: &limpetv1.TimeStats{Count: 5, P99Ms: 2000, MaxMs: 2000},
			Load: &limpetv1.TimeStats{Count: 3, MedianMs: 8, P99Ms: 3000, MaxMs: 3000}, Method: &limpetv1.TimeStats{Count: 4, MedianMs: 1, P99Ms: 4000, MaxMs: 4000},
			Save: &limpetv1.TimeStats{Count: 1, MedianMs: 16, P99Ms: 16, MaxMs: 16},
		}
		info := &limpetv1.ClassInfo{
			Name: "chat", Methods: []string{"say"}, Workers: 1, Versions: []int32{2}, Calls: calls, Room: &limpetv1.KeyRoom{Space: "chat", Keys: 1, Idle: 1, Max: 5},
		}
		listed, err := c.admin.ListClasses(c.ctx, &limpetv1.ListClassesRequest{})
		must(t)(listed, err)
		wantMessages(t, "class", append(listed.GetClasses(), got.GetInfo()), info, info)
		calls.Save = &limpetv1.TimeStats{}
		wantMessages(t, "methods", got.GetMethods(), &limpetv1.MethodInfo{Name: "say", Workflow: "chat.say", Workers: 1, TimeoutSeconds: 60, Calls: calls})
		wantMessages(t, "busiest", got.GetBusiest(), &limpetv1.RankedKey{Name: "chat/hot", Calls: 3}, &limpetv1.RankedKey{Name: "chat/broken", Calls: 2})
		wantMessages(t, "slowest", got.GetSlowest(),
			&limpetv1.RankedKey{Name: "chat/broken", RunId: slow, Method: "say", Ms: 4001, SlowestPart: "method"},
			&limpetv1.RankedKey{Name: "chat/hot", RunId: first, Method: "say", Ms: 9, SlowestPart: "load"})
		wantMessages(t, "failing", got.GetFailing(), &limpetv1.RankedKey{Name: "chat/broken", Calls: 2, RunId: slow, Method: "say", Error: "no such user"})
		wantMessages(t, "minutes", got.GetMinutes(), &limpetv1.CallMinute{EndMs: c.cluster.Wall().Truncate(time.Minute).Add(time.Minute).UnixMilli(), Calls: 5, Failed: 2})

		other := auth.WithClaims(t.Context(), &auth.Claims{Tenant: c.cluster.AddTenant(t, "other"), Role: auth.RoleAdmin})
		_, err = c.admin.GetClass(other, &limpetv1.GetClassRequest{Name: "chat"})
		transporttest.WantError(t, err, refusal(codes.NotFound, "name", "chat"))
	})
}

func TestAClassShowsTheCallsThatHaveNotEnded(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		w := c.addWorker("a", 1, 10, &limpetv1.WorkerClass{})
		c.say("stuck")
		front := w.Next(t).GetWorkflowRunId()
		c.cluster.Advance(9 * time.Second)
		c.say("stuck", "stuck")
		waiting := c.client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "chat.say", Input: `{"key":"outside"}`})
		c.cluster.Advance(time.Second)
		c.say("new")
		got := c.get()
		wantMessages(t, "unfinished", got.GetUnfinished(),
			&limpetv1.RankedKey{Name: "chat/stuck", Calls: 3, RunId: front, Method: "say", Ms: 10_000},
			&limpetv1.RankedKey{Name: "chat/outside", Calls: 1, RunId: string(waiting), Method: "say", Ms: 1000})
		listed, err := c.admin.ListClasses(c.ctx, &limpetv1.ListClassesRequest{})
		if err != nil || got.GetInfo().GetUnfinishedCalls() != 5 || listed.GetClasses()[0].GetUnfinishedCalls() != 5 {
			t.Errorf("got %v and %v (error: %v), want 5 unfinished calls", got.GetInfo(), listed, err)
		}
	})
}

func TestCallsLeaveTheStatistics(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t) // at 03:04:05
		w := c.addWorker("a", 0, 10, &limpetv1.WorkerClass{})
		want := func(when string, calls int64, perMinute, window float64) {
			t.Helper()
			got := c.get()
			stats := got.GetInfo().GetCalls()
			if stats.GetCalls() != calls || stats.GetPerSecond()*min(60, max(1, window)) != perMinute || got.GetWindowSeconds() != window || len(got.GetBusiest()) != int(calls) {
				t.Errorf("%s: got %v, want %d calls, %v in the last minute, and a window of %v s", when, got, calls, perMinute, window)
			}
		}
		c.say("a")
		c.end(w, "0,1,0", "")
		want("at once", 1, 1, 0)
		c.cluster.Advance(time.Minute)
		want("after a minute", 1, 0, 60)
		c.cluster.Advance(9*time.Minute + 54*time.Second)
		want("in the last second of the window", 1, 0, 654)
		c.cluster.Advance(time.Second)
		want("after the window", 0, 0, 600)

		c.say("b")
		c.end(w, "0,1,0", "")
		want("after another call", 1, 1, 600)
		saved := c.cluster.View()
		c.cluster.Advance(time.Second)
		c.cluster.Restore(saved, saved.Era()+1)
		want("after a restore", 0, 0, 0)
	})
}

func TestAdviceOnWorkers(t *testing.T) {
	ordinary := func() *limpetv1.WorkerClass { return &limpetv1.WorkerClass{} }
	evictWith := func(c *servedClass, times string) {
		w := c.addWorker("a", 1, 10, ordinary())
		c.say("1")
		c.end(w, times, "")
		c.say("2")
		c.end(w, "0,0,1", "")
		c.end(w, times, "")
	}
	evictOnce := func(c *servedClass) { evictWith(c, "100000,1,0") }
	for name, test := range map[string]struct {
		prepare    func(c *servedClass)
		code, text string
		room       *limpetv1.KeyRoom
	}{
		"no worker": {func(c *servedClass) { c.say("1", "1", "2") }, "NO_WORKER", "2 keys wait", &limpetv1.KeyRoom{Waiting: 2, Needed: 2}},
		"a paused worker": {func(c *servedClass) {
			c.addWorker("a", 2, 10, ordinary())
			c.say("1")
			must(c.t)(c.admin.SetMode(c.ctx, &limpetv1.SetModeRequest{Worker: "a", Mode: limpetv1.WorkerMode_WORKER_MODE_PAUSED}))
		}, "NO_WORKER", "", &limpetv1.KeyRoom{Keys: 1}},
		"all keys are busy": {func(c *servedClass) {
			c.addWorker("a", 2, 10, ordinary())
			c.say("1", "2", "3", "4", "5", "5")
		}, "NO_ROOM", "Add 2 workers", &limpetv1.KeyRoom{Keys: 2, Max: 2, Waiting: 3, Needed: 5}},
		"an idle key that is never evicted": {func(c *servedClass) {
			w := c.addWorker("a", 1, 10, &limpetv1.WorkerClass{NeverEvicts: true})
			c.say("1", "2")
			c.end(w, "1,1,0", "")
		}, "NO_ROOM", "Add 1 worker,", &limpetv1.KeyRoom{Keys: 1, Idle: 1, Max: 1, Waiting: 1, Needed: 2}},
		"an outdated worker": {func(c *servedClass) {
			c.addWorker("old", 9, 10, ordinary())
			c.addWorker("new", 1, 10, &limpetv1.WorkerClass{Version: 1})
			c.say("1", "2")
		}, "NO_ROOM", "", &limpetv1.KeyRoom{Keys: 1, Max: 1, Waiting: 1, Needed: 2}},
		"an eviction under way": {func(c *servedClass) {
			w := c.addWorker("a", 1, 10, ordinary())
			c.say("1", "2")
			c.end(w, "1,1,0", "")
		}, "ENOUGH", "", &limpetv1.KeyRoom{Keys: 1, Max: 1, Waiting: 1, Needed: 1}},
		"no slot": {func(c *servedClass) {
			c.addWorker("a", 0, 1, ordinary())
			c.say("1", "2")
		}, "NO_SLOTS", "1 of 1 worker", &limpetv1.KeyRoom{Keys: 1, IsUnlimited: true, Waiting: 1, Needed: 2}},
		"no slot on one of two workers": {func(c *servedClass) {
			w := c.addWorker("a", 0, 1, ordinary())
			c.say("1")
			c.end(w, "1,1,0", "")
			c.say("2", "1")
			c.addWorker("b", 0, 1, ordinary())
		}, "NO_SLOTS", "Another worker doesn't help", &limpetv1.KeyRoom{Keys: 2, IsUnlimited: true, Needed: 2}},
		"room on one worker, and slots on the other": {func(c *servedClass) {
			c.addWorker("a", 2, 1, ordinary())
			c.say("1")
			c.addWorker("b", 1, 10, ordinary())
			c.say("2", "3")
		}, "NO_SLOTS", "1 of 2 workers", &limpetv1.KeyRoom{Keys: 2, Max: 3, Waiting: 1, Needed: 3}},
		"one hot key beside an empty worker": {func(c *servedClass) {
			c.addWorker("a", 0, 1, ordinary())
			c.addWorker("b", 0, 1, ordinary())
			c.say("1", "1", "1")
		}, "ENOUGH", "don't speed up a single key", &limpetv1.KeyRoom{Keys: 1, IsUnlimited: true, Needed: 1}},
		"evictions":                   {evictOnce, "EVICTING", "median 100ms", &limpetv1.KeyRoom{Keys: 1, Idle: 1, Max: 1}},
		"evictions with a quick load": {func(c *servedClass) { evictWith(c, "99000,1,0") }, "ENOUGH", "median 99ms", &limpetv1.KeyRoom{Keys: 1, Idle: 1, Max: 1}},
		"evictions a while ago":       {func(c *servedClass) { evictOnce(c); c.get(); c.cluster.Advance(time.Minute) }, "ENOUGH", "", &limpetv1.KeyRoom{Keys: 1, Idle: 1, Max: 1}},
		"evictions, and then another worker": {
			func(c *servedClass) { evictOnce(c); c.addWorker("b", 1, 10, ordinary()) }, "ENOUGH", "2 more keys", &limpetv1.KeyRoom{Keys: 1, Idle: 1, Max: 2},
		},
		"a queue at one key": {func(c *servedClass) {
			c.addWorker("a", 2, 10, ordinary())
			c.say("1", "1", "1", "1")
		}, "ENOUGH", "1 more key can", &limpetv1.KeyRoom{Keys: 1, Max: 2, Needed: 1}},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				c := newServedClass(t)
				test.prepare(c)
				got := c.get()
				if advice := got.GetAdvice(); advice.GetCode() != test.code || !strings.Contains(advice.GetText(), test.text) {
					t.Errorf("got the advice %v, want %s with %q", advice, test.code, test.text)
				}
				overview, err := c.admin.GetOverview(c.ctx, &limpetv1.GetOverviewRequest{})
				must(t)(overview, err)
				test.room.Space = "chat"
				wantMessages(t, "room", append(overview.GetKeyRoom(), got.GetInfo().GetRoom()), test.room, test.room)
			})
		})
	}
}

func TestAClassWithOnlyStoredKeysListsTheLargest(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		var keys []*limpetv1.ImportedKey
		for i := range 12 {
			change := &limpetv1.FieldChange{Name: "n", Operation: limpetv1.FieldChange_SET, Value: strings.Repeat("1", 1+i*5%12)}
			keys = append(keys, &limpetv1.ImportedKey{Space: "book", Key: fmt.Sprint(i), Commit: &limpetv1.Commit{Changes: []*limpetv1.FieldChange{change}}})
		}
		must(t)(c.admin.ImportStoredKeys(c.ctx, &limpetv1.ImportStoredKeysRequest{Keys: keys}))
		got, err := c.admin.GetClass(c.ctx, &limpetv1.GetClassRequest{Name: "Book"})
		must(t)(got, err)
		if info := got.GetInfo(); info.GetName() != "book" || !info.GetStored() || info.GetStoredKeys() != 12 || info.GetStoredBytes() != 90 || len(got.GetLargest()) != 10 {
			t.Fatalf("got %v, want 12 keys with 90 bytes, and 10 of them in the list", got)
		}
		wantMessages(t, "largest", got.GetLargest()[:2], &limpetv1.RankedKey{Name: "book/7", Bytes: 13}, &limpetv1.RankedKey{Name: "book/2", Bytes: 12})
		if chat := c.get(); chat.GetInfo().GetStoredKeys() != 0 || len(chat.GetLargest()) != 0 {
			t.Errorf("another class has the stored keys: %v", chat)
		}
	})
}

func TestMetricsShowTheRoomForKeys(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		w := c.addWorker("a", 3, 10, &limpetv1.WorkerClass{NeverEvicts: true})
		c.say("1", "2", "3", "4", "5", "6", "7")
		c.end(w, "1,1,0", "")
		c.wantClassMetrics(`keys{class="chat",state="busy"} 2`, `keys{class="chat",state="idle"} 1`, `keys{class="chat",state="waiting"} 4`,
			`keys_needed{class="chat"} 7`, `key_room{class="chat"} 3`, `workers{class="chat"} 1`)
		c.addWorker("b", 0, 10, &limpetv1.WorkerClass{})
		c.wantClassMetrics(`key_room{class="chat"} +Inf`, `keys{class="chat",state="waiting"} 0`, `workers{class="chat"} 2`)
	})
}

func TestThePlanOfADrainAlsoCountsTheCallsThatItDoesNotList(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		const calls = 101
		c := newServedClass(t)
		w := c.addWorker("a", 0, calls, &limpetv1.WorkerClass{})
		for i := range calls {
			c.say(fmt.Sprint(i))
			w.Started(t, w.Next(t))
		}
		plan, err := c.admin.PlanDrain(c.ctx, &limpetv1.PlanDrainRequest{Worker: "a", DeadlineMs: 1000})
		must(t)(plan, err)
		if plan.GetMayBeInterrupted() != calls || len(plan.GetRuns()) != calls-1 {
			t.Errorf("%d calls may be interrupted, and %d are listed; want %d and %d", plan.GetMayBeInterrupted(), len(plan.GetRuns()), calls, calls-1)
		}
	})
}

func TestAClassThatRecordsNoErrorsListsItsFailingKeysWithoutThem(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		putChat(t, c.client.Conn, &limpetv1.ClassOptions{Unrecorded: true})
		w := c.addWorker("a", 0, 1, &limpetv1.WorkerClass{})
		c.say("1")
		c.end(w, "0,1,0", "a secret")
		if failing := c.get().GetFailing(); len(failing) != 1 || strings.Contains(failing[0].GetError(), "secret") {
			t.Errorf("got the failing keys %v, want one without its error", failing)
		}
	})
}
