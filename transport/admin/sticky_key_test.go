package admin_test

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// keyCluster is a cluster with the workflow "say", whose runs get a sticky key from their metadata, and the free workflow
// "forget".
type keyCluster struct {
	*sampleCluster
	client *transporttest.Client
}

func newKeyCluster(t *testing.T) *keyCluster {
	t.Helper()
	return newKeyClusterAt(t, 0)
}

func newKeyClusterAt(t *testing.T, level int) *keyCluster {
	t.Helper()
	b := newTestClusterAt(t, int32(level))
	s := &sampleCluster{testCluster: b, t: t, conn: b.node.Dial(t, b.node.Token(t, auth.RoleAdmin))}
	return s.withKeysOf(b.cluster.Tenant)
}

func (s *sampleCluster) withKeysOf(tenant state.TenantID) *keyCluster {
	s.t.Helper()
	k := &keyCluster{s, s.node.ClientWith(s.t, s.node.TokenOf(s.t, tenant, auth.RoleSDK))}
	for _, name := range []string{"say", "forget"} {
		k.client.PutWorkflow(s.t, &compatv1.CreateWorkflowVersionRequest{Name: name, Tasks: []*compatv1.CreateTaskOpts{{ReadableId: name, Action: name + ":" + name}}})
	}
	return k
}

// addWorker starts a worker. options is its label for the space "chat".
func (k *keyCluster) addWorker(name, options string) (state.WorkerID, *transporttest.Stream) {
	k.t.Helper()
	id := k.client.Register(k.t, &compat.WorkerRegisterRequest{
		WorkerName: name, Actions: []string{"say:say", "forget:forget"}, SlotConfig: map[string]int32{"default": 10},
		Labels: map[string]*compat.WorkerLabels{"limpet.identity": {StrValue: &name}, "limpet.key.chat": {StrValue: &options}},
	})
	return id, k.client.Listen(k.t, id)
}

func (k *keyCluster) say(key string) string {
	k.t.Helper()
	return string(k.client.Trigger(k.t, &compatv1.TriggerWorkflowRequest{Name: "say", Input: "{}", AdditionalMetadata: new(fmt.Sprintf(`{"limpet.key":%q}`, key))}))
}

// warmUp completes a run of each key on a worker.
func (k *keyCluster) warmUp(worker *transporttest.Stream, keys ...string) {
	k.t.Helper()
	for _, key := range keys {
		k.say(key)
		task := worker.Next(k.t)
		worker.Started(k.t, task)
		worker.Completed(k.t, task, "{}")
	}
}

func (k *keyCluster) key(name string) *limpetv1.GetStickyKeyResponse {
	k.t.Helper()
	res, err := k.admin.GetStickyKey(k.ctx, &limpetv1.GetStickyKeyRequest{Name: name})
	must(k.t)(res, err)
	return res
}

func (k *keyCluster) explain(run string) *limpetv1.Explanation {
	k.t.Helper()
	res, err := k.admin.Explain(k.ctx, &limpetv1.ExplainRequest{Id: run})
	must(k.t)(res, err)
	return res
}

func TestStickyKeysByFilterAndPage(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		k := newKeyCluster(t)
		neighbour := k.withKeysOf(k.cluster.AddTenant(t, "neighbour"))
		_, other := neighbour.addWorker("a", "max=9")
		neighbour.warmUp(other, "chat/1", "chat/9")
		a, first := k.addWorker("a", "max=5")
		k.warmUp(first, "chat/1", "chat/3", "chat-2/1", "chats/a/b")
		k.call("SetMode", "worker=a&mode=WORKER_MODE_PAUSED")
		b, second := k.addWorker("b", "idle=1h")
		k.warmUp(second, "chat/2", "chat/4", "cha/1", "chat/2")
		k.say("chat/4")
		k.call("SetMode", "worker=b&mode=WORKER_MODE_PAUSED")
		for _, unbound := range []string{"a/1", "chat/0", "chat/25", "chat/25", "chat/5", "z/1"} {
			k.say(unbound)
		}

		where := transporttest.Where
		k.checkList(&list{method: "ListStickyKeys", member: "keys", key: "name", rows: 12, filters: []filter{
			where("space=chat", "space", "chat"), where("space=chats", "space", "chats"), where("worker=a", "worker", string(a)), where("worker=b", "worker", string(b)),
			where("state=unbound", "state", "unbound"), where("state=idle", "state", "idle"), where("state=busy", "state", "busy"),
			where("prefix=chat/2", "name", "chat/2", "chat/25"), where("prefix=chats", "space", "chats"),
		}})
		k.checkList(&list{method: "ListRuns", member: "runs", key: "id", rows: 15, filters: []filter{
			where("sticky_key=chat/1", "sticky_key", "chat/1"), where("sticky_key=chat/2", "sticky_key", "chat/2"),
		}})

		got, err := k.admin.ListStickyKeys(k.ctx, &limpetv1.ListStickyKeysRequest{Space: "chat", Limit: 1})
		must(t)(got, err)
		got.Keys = nil
		wantMessage(t, "the counts", got, &limpetv1.ListStickyKeysResponse{
			More: true, Next: "chat/0", Bound: 4, Unbound: 3, Spaces: []*limpetv1.KeySpaceCount{{Space: "chat", Keys: 4}}, Workers: []*limpetv1.WorkerKeySpace{
				{Worker: string(a), WorkerName: "a", WorkerStatus: "live, paused", Space: "chat", Keys: 2, Idle: 2, Max: 5},
				{Worker: string(b), WorkerName: "b", WorkerStatus: "live, paused", Space: "chat", Keys: 2, Idle: 1},
			},
		})
		_, err = k.admin.GetStickyKey(k.ctx, &limpetv1.GetStickyKeyRequest{Name: "chat/9"})
		transporttest.WantError(t, err, refusal(codes.NotFound, "name", "chat/9"))
		if worker := k.call("GetWorker", "worker=a"); worker.Text("worker.keys") != "4" {
			t.Errorf("got %v, want 4 keys", worker)
		}
	})
}

func TestReleasedKeyShowsWhatItWaitsFor(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		k := newKeyCluster(t)
		k.say("chat/17")
		wantMessage(t, "the key without a worker", k.key("chat/17").GetKey(), &limpetv1.StickyKeyInfo{Name: "chat/17", Space: "chat", Key: "17", State: "unbound", WaitingRuns: 1, WaitsFor: cause.NoWorkerRegistered.Name()})
		id, worker := k.addWorker("a", "idle=1h free=forget")
		worker.Completed(t, worker.Next(t), "{}")
		k.cluster.Advance(time.Minute)
		idle := k.key("chat/17").GetKey()
		if age := k.cluster.Wall().Sub(time.UnixMilli(idle.GetSinceMs())).Round(time.Second); age != time.Minute || idle.GetFence() == 0 {
			t.Errorf("the key has the age %s and the fence %d", age, idle.GetFence())
		}
		wantMessage(t, "the idle key", idle, &limpetv1.StickyKeyInfo{
			Name: "chat/17", Space: "chat", Key: "17", State: "idle", Worker: string(id), WorkerName: "a", WorkerStatus: "live", Warm: true,
			Fence: idle.GetFence(), SinceMs: idle.GetSinceMs(), IdleSeconds: 60, IdleLimitSeconds: 3600,
		})

		for _, already := range []bool{false, true} {
			res, err := k.admin.ReleaseStickyKey(k.ctx, &limpetv1.ReleaseStickyKeyRequest{Name: "chat/17"})
			if err != nil || res.GetAlready() != already || res.GetKey().GetClosingReason() != "released" {
				t.Fatalf("got %v, %v", res, err)
			}
		}
		free, held := worker.Next(t).GetWorkflowRunId(), k.say("chat/17")
		k.say("chat/17")
		if runs := k.key("chat/17").GetRuns(); len(runs) != 3 || runs[0].GetId() != free || !runs[0].GetFreesKey() || runs[1].GetId() != held ||
			runs[1].GetSticky() != "HARD" || runs[1].GetWaitsFor() != cause.KeyClosing.Name() || runs[1].GetWaitsDetail() != "chat/17" {
			t.Errorf("got the runs %v, want the free run and two held runs", runs)
		}
		if e := k.explain(held); e.GetStickyKey() != "chat/17" || e.GetPrimary() != cause.KeyClosing.Name() || !strings.Contains(fmt.Sprint(e.GetReasons()[0].GetEvidence()), free) {
			t.Errorf("the explanation doesn't name the key and its free run: %v", e)
		}
		waiting, err := k.admin.ListWaiting(k.ctx, &limpetv1.ListWaitingRequest{Code: cause.KeyClosing.Name()})
		if groups := waiting.GetGroups(); err != nil || len(groups) != 1 || groups[0].GetCount() != 2 || groups[0].GetDetail() != "chat" || len(waiting.GetTasks()) != 2 {
			t.Errorf("got the waiting tasks %v, %v", waiting, err)
		}
	})
}

func TestAdviceForRunsWithKeys(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		k := newKeyCluster(t)
		id, worker := k.addWorker("a", "max=1")
		k.say("chat/it's")
		task := worker.Next(t)
		worker.Started(t, task)
		second := k.say("chat/2")
		if e := k.explain(second); e.GetPrimary() != cause.WorkersAtMax.Name() || e.GetWorkers()[0].GetVerdict() != "rejected" ||
			!slices.Equal(e.GetReasons()[0].GetEvidence(), []string{"a holds 1 of at most 1 keys: 1 busy, 0 closing"}) {
			t.Errorf("the explanation doesn't name the full worker: %v", e)
		}
		if e := k.explain("chat/2"); e.GetKind() != "key" || e.GetState() != "unbound" || e.GetRunId() != second || e.GetPrimary() != cause.WorkersAtMax.Name() {
			t.Errorf("got the explanation %v for the key", e)
		}
		if res, err := k.admin.ListPins(k.ctx, &limpetv1.ListPinsRequest{}); len(res.GetPins()) != 1 || res.GetPins()[0].GetStickyKey() != "chat/it's" {
			t.Errorf("got the pins %v, error %v", res, err)
		}
		k.cancelRuns(t, second)
		worker.Completed(t, task, "{}")

		k.cluster.LoseLease(t, id, "silent")
		run := k.say("chat/it's")
		if why := k.explain(run).GetReasons()[0]; !strings.HasSuffix(why.GetClearsWhen(), "releases the key") || strings.Contains(why.GetAction(), "limpet pin") {
			t.Errorf("the advice for a lost worker doesn't suit a key: %v", why)
		}
		k.call("ReleaseStickyKey", "name=chat/it's")
		if _, other := k.addWorker("b", "max=1"); other.Next(t).GetWorkflowRunId() != run {
			t.Error("the run doesn't continue after the release")
		}
	})
}

func TestDrainAndItsPlanNameKeys(t *testing.T) {
	for _, c := range []struct {
		options         string
		isWorkflowThere bool
	}{{"free=forget", true}, {"free=forget", false}, {"max=9", true}} {
		options, saved := c.options, c.options == "free=forget" && c.isWorkflowThere
		testkit.AtOnce(t, func(t *testing.T) {
			level := state.NewestLevel
			if !c.isWorkflowThere { // later levels refuse the deletion
				level = feature.StickyKeys.Level()
			}
			k := newKeyClusterAt(t, level)
			_, worker := k.addWorker("a", options)
			k.warmUp(worker, "chat/idle")
			started := k.say("chat/busy")
			worker.Started(t, worker.Next(t))
			k.call("SetMode", "worker=a&mode=WORKER_MODE_PAUSED")
			queued := k.say("chat/busy")
			k.addWorker("b", options)
			if !c.isWorkflowThere {
				k.call("DeleteWorkflow", "workflow=forget&force=true")
			}

			plan, err := k.admin.PlanDrain(k.ctx, &limpetv1.PlanDrainRequest{Worker: "a"})
			must(t)(plan, err)
			if x := plan.GetKeys(); len(x) != 1 || x[0].GetCount() != 2 || x[0].GetBusy() != 1 || x[0].GetSaved() != saved || !slices.Equal(x[0].GetKeys(), []string{"busy", "idle"}) {
				t.Errorf("%s: got the keys %v", options, x)
			}
			if r := plan.GetRuns(); len(r) != 2 || r[0].GetRunId() != queued || r[0].GetToWorkerName() != "b" || r[1].GetRunId() != started || r[1].GetOutcome() != "finishes" {
				t.Errorf("%s: got the runs %v", options, r)
			}

			plan, err = k.admin.PlanDrain(k.ctx, &limpetv1.PlanDrainRequest{Worker: "a", KeepKeysUntilIdle: true, DeadlineMs: 60_000})
			must(t)(plan, err)
			if x, r, n := plan.GetKeys()[0], plan.GetRuns()[0], plan.GetOutcomes(); x.GetIdleLimitSeconds() != 900 || !x.GetDeadlineComesFirst() ||
				r.GetOutcome() != "finishes" || r.GetToWorker() != "" || len(n) != 1 || n[0].GetCount() != 2 {
				t.Errorf("%s: got the plan %v for keeping the keys", options, plan)
			}

			const untilIdle = limpetv1.DrainKeys_DRAIN_KEYS_UNTIL_IDLE
			_, err = k.admin.SetMode(k.ctx, &limpetv1.SetModeRequest{Worker: "a", Mode: limpetv1.WorkerMode_WORKER_MODE_PAUSED, Keys: untilIdle})
			transporttest.WantError(t, err, transporttest.Invalid("keys"))
			res, err := k.admin.SetMode(k.ctx, &limpetv1.SetModeRequest{Worker: "a", Mode: limpetv1.WorkerMode_WORKER_MODE_DRAINING, Keys: untilIdle})
			must(t)(res, err)
			if plan, err = k.admin.PlanDrain(k.ctx, &limpetv1.PlanDrainRequest{Worker: "a"}); !plan.GetKeepsKeysUntilIdle() || plan.GetKeys()[0].GetDeadlineComesFirst() {
				t.Errorf("%s: got the plan %v, error %v for a second drain", options, plan, err)
			}
			d := res.GetDrain()
			wantMessage(t, "the keys of the drain", &limpetv1.DrainInfo{Keys: d.GetKeys(), KeyMode: d.GetKeyMode(), KeyBlockers: d.GetKeyBlockers()}, &limpetv1.DrainInfo{
				Keys: 2, KeyMode: untilIdle, KeyBlockers: []*limpetv1.DrainKey{{Name: "chat/busy", State: "busy"}, {Name: "chat/idle", State: "idle"}},
			})
		})
	}
}

func TestKeySettingsOfAWorkflow(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		k := newKeyCluster(t)
		type request = limpetv1.SetWorkflowPolicyRequest
		for _, step := range []struct {
			set  *request
			want *limpetv1.WorkflowKey
		}{
			{&request{Key: new("input.chat")}, &limpetv1.WorkflowKey{Expression: "input.chat", Space: "say", Strategy: "HARD"}},
			{&request{KeySpace: new("chat"), KeyStrategy: new("SOFT"), KeyTtl: new("2d")}, &limpetv1.WorkflowKey{Expression: "input.chat", Space: "chat", Strategy: "SOFT", Ttl: "2d"}},
			{&request{Key: new(""), KeySpace: new(""), KeyStrategy: new(""), KeyTtl: new("")}, nil},
		} {
			step.set.Workflow = "say"
			res, err := k.admin.SetWorkflowPolicy(k.ctx, step.set)
			must(t)(res, err)
			wantMessage(t, "the settings", res.GetWorkflow().GetStickyKey(), step.want)
			if got := res.GetWorkflow().GetSticky(); got != cmp.Or(step.want.GetStrategy(), "NONE") {
				t.Errorf("with the key %v, the strategy is %s", step.want, got)
			}
		}
		for field, r := range map[string]*request{
			"key": {Key: new("input.chat"), OnLost: "fail"}, "key_space": {KeySpace: new("a b")}, "key_strategy": {KeyStrategy: new("none")}, "key_ttl": {KeyTtl: new("0s")},
		} {
			r.Workflow = "say"
			transporttest.WantError(t, errorOf(k.admin.SetWorkflowPolicy(k.ctx, r)), transporttest.Invalid(field))
		}
	})
}

func TestLimitOfStickyKeysIsReported(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		k := newKeyCluster(t)
		must(t)(k.admin.SetTenant(k.ctx, &limpetv1.SetTenantRequest{Tenant: "default", Limits: &limpetv1.TenantLimits{StickyKeys: new(int64(1))}}))
		k.say("chat/1")
		k.say("chat/1")
		_, err := k.admin.TriggerRun(k.ctx, &limpetv1.TriggerRunRequest{Workflow: "say", Metadata: `{"limpet.key":"chat/2"}`})
		transporttest.WantError(t, err, refusalFor(codes.ResourceExhausted, "runs", cause.TenantStickyKeysLimit))
		status, err := k.admin.GetClusterStatus(k.ctx, &limpetv1.GetClusterStatusRequest{})
		must(t)(status, err)
		if !slices.ContainsFunc(status.GetLimits(), func(u *limpetv1.LimitUse) bool {
			return u.GetName() == "sticky-keys" && u.GetTenant() == "default" && u.GetUsed() == 1 && u.GetMax() == 1
		}) {
			t.Errorf("the limits are %v, want 1 of 1 sticky keys", status.GetLimits())
		}
	})
}

func factsAbout(e *limpetv1.Explanation, topic string) (out []string) {
	for _, f := range e.GetFacts() {
		if f.GetTopic() == topic {
			out = append(out, f.GetText())
		}
	}
	return out
}

func TestDrainingWorkerIsExplainedWithItsKeys(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		k := newKeyCluster(t)
		_, worker := k.addWorker("a", "idle=1h free=forget")
		k.warmUp(worker, "chat/17")
		k.cluster.Advance(time.Minute)
		if e := k.explain("chat/17"); e.GetState() != "idle" || math.Round(e.GetStateSeconds()) != 60 || e.GetPrimary() != "" {
			t.Errorf("got the explanation %v for the idle key", e)
		}
		k.call("ReleaseStickyKey", "name=chat/17")
		free := worker.Next(t)
		worker.Started(t, free)
		k.call("SetMode", "worker=a&mode=WORKER_MODE_DRAINING")
		k.cluster.Advance(2 * time.Second)
		e := k.explain("a")
		if drain := factsAbout(e, "drain"); math.Round(e.GetStateSeconds()) != 2 || len(factsAbout(e, "keys")) != 1 || len(drain) != 2 || !strings.Contains(drain[1], free.GetWorkflowRunId()) {
			t.Errorf("got %v, want a drain of 2 s that waits for the free run", e)
		}
		held := k.say("chat/17")
		if e := k.explain("chat/17"); e.GetState() != "closing" || e.GetRunId() != held || e.GetPrimary() != cause.KeyClosing.Name() {
			t.Errorf("got the explanation %v for the closing key", e)
		}
		neighbour := k.node.Dial(t, k.node.TokenOf(t, k.cluster.AddTenant(t, "neighbour"), auth.RoleAdmin))
		_, err := limpetv1.NewAdminClient(neighbour).Explain(t.Context(), &limpetv1.ExplainRequest{Id: "chat/17"})
		transporttest.WantError(t, err, refusal(codes.NotFound, "id", "chat/17"))
	})
}

func TestKeyOfLostWorkerPromisesNoFreeRun(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		k := newKeyCluster(t)
		id, worker := k.addWorker("a", "free=forget")
		k.warmUp(worker, "chat/1")
		if got := k.key("chat/1"); got.GetNotSaved() != "" || got.GetKey().GetWorkerLost() {
			t.Errorf("with a live worker, got %v", got)
		}
		k.cluster.LoseLease(t, id, "silent")
		if got := k.key("chat/1"); got.GetNotSaved() == "" || !got.GetKey().GetWorkerLost() {
			t.Errorf("with a lost worker, got %v", got)
		}
		res, err := k.admin.ReleaseStickyKey(k.ctx, &limpetv1.ReleaseStickyKeyRequest{Name: "chat/1"})
		if err != nil || res.GetNotSaved() == "" || res.GetKey().GetState() != "unbound" {
			t.Errorf("the release returns %v, %v", res, err)
		}
	})
}

func TestMisspelledLabelsOfWorkersAreReported(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		k := newKeyCluster(t)
		k.call("SetWorkflowPolicy", "workflow=forget&key=input.id&key_space=talk")
		_, worker := k.addWorker("a", "max=9")
		k.warmUp(worker, "chat/17") // no workflow has this space
		for label, want := range map[string]int{"limpet.key.talk": 0, "limpet.key.chat": 0, "gpu": 0, "limpet.key.tlak": 1, "limpet_identity": 1} {
			id := string(k.client.Register(t, &compat.WorkerRegisterRequest{WorkerName: label, Labels: map[string]*compat.WorkerLabels{label: {StrValue: new("max=1")}}}))
			res, err := k.admin.ListWorkers(k.ctx, &limpetv1.ListWorkersRequest{Name: id})
			must(t)(res, err)
			got := res.GetWorkers()[0].GetWarnings()
			if len(got) != want || want > 0 && !strings.Contains(got[0], label) || !slices.Equal(got, factsAbout(k.explain(id), "warning")) {
				t.Errorf("%s: got the warnings %q, want %d in the list and in the explanation", label, got, want)
			}
		}
	})
}

func TestCountsBySpaceAreLimited(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		k := newKeyCluster(t)
		_, worker := k.addWorker("a", "")
		for i := range 101 {
			k.warmUp(worker, fmt.Sprintf("user-%d/chat", i))
		}
		res, err := k.admin.GetWorker(k.ctx, &limpetv1.GetWorkerRequest{Worker: "a"})
		if w := res.GetWorker(); w.GetKeys() != 101 || len(w.GetKeySpaces()) != 100 {
			t.Errorf("got %d keys in %d spaces, error %v", w.GetKeys(), len(w.GetKeySpaces()), err)
		}
	})
}

func TestRunsOfAKeyInTheHistory(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		k := newKeyCluster(t)
		_, worker := k.addWorker("a", "free=forget")
		k.warmUp(worker, "chat/1", "chat/17")
		k.call("ReleaseStickyKey", "name=chat/1")
		free := worker.Next(t)
		worker.Completed(t, free, "{}")
		k.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{
			Settings: &limpetv1.Settings{RetentionAge: 1, ExecutionTimeout: int64(time.Hour)},
		}}})
		k.cluster.Advance(16 * time.Second)
		if _, ok := k.cluster.View().Run(state.RunID(free.GetWorkflowRunId())); ok {
			t.Fatal("the free run is still in memory")
		}
		res, err := k.admin.ListRuns(k.ctx, &limpetv1.ListRunsRequest{StickyKey: "chat/1"})
		if r := res.GetRuns(); len(r) != 2 || r[0].GetFreesKey() == r[1].GetFreesKey() || r[0].GetStickyKey() != "chat/1" || r[1].GetStickyKey() != "chat/1" {
			t.Errorf("got %v, error %v; want a run of the key and its free run", r, err)
		}
		_, err = k.admin.ReplayRun(k.ctx, &limpetv1.ReplayRunRequest{Id: free.GetWorkflowRunId()})
		transporttest.WantError(t, err, refusalFor(codes.FailedPrecondition, "id", cause.FreeRunNotRepeated))
	})
}

// An agent drains its worker in order to stop the program. No operator has asked for that drain.
func TestKeyOfStoppedProgramNamesNoDrain(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		k := newKeyCluster(t)
		id, worker := k.addWorker("a", "free=forget")
		k.warmUp(worker, "chat/1")
		w, _ := k.cluster.View().Worker(id)
		k.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: &limpetv1.SetWorkerMode{
			TenantId: string(k.cluster.Tenant), WorkerId: string(id), Mode: limpetv1.WorkerMode_WORKER_MODE_DRAINING, Keys: limpetv1.DrainKeys_DRAIN_KEYS_KEEP,
			ByWorker: true, Token: w.Token,
		}}})
		if got := k.key("chat/1").GetNotSaved(); !strings.Contains(got, "has stopped") {
			t.Errorf("the key is not saved because %q", got)
		}
	})
}
