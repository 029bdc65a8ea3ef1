package fsm_test

import (
	"reflect"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// The reason for a wait tells users how to restart a lost worker. For a worker of an agent, it must contain the
// identity of the agent ("gpu-2") and not of the worker ("gpu-2/gpu-2").
func TestWaitReasonNamesProcessToRestart(t *testing.T) {
	for _, c := range []struct{ name, identity, want string }{
		{"gpu-2", "gpu-2/gpu-2", "PIN_WORKER_LOST/AGENT(..., gpu-2)[silence]"},
		{"gpu", "a/b/gpu#2", "PIN_WORKER_LOST/AGENT(..., a/b)[silence]"},
		{"gpu", "gpu-2", "PIN_WORKER_LOST/PLACE(..., gpu-2)[silence]"},
		{"gpu", "rack/gpu-2", "PIN_WORKER_LOST/PLACE(..., rack/gpu-2)[silence]"},
		{"gpu", "/gpu", "PIN_WORKER_LOST/PLACE(..., /gpu)[silence]"},
	} {
		t.Run(c.identity, func(t *testing.T) {
			b := newTestCluster(t)
			b.registerWorkflow("w", limpetv1.Strategy_STRATEGY_HARD, []taskSpec{{name: "a"}})
			b.registerWorker(&limpetv1.RegisterWorker{
				WorkerId: b.nextID(), Name: c.name, Identity: c.identity, Incarnation: "p1", Actions: []string{"w:a"}, Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}},
			})
			b.attach(c.name, "n")
			res := b.apply(triggerCommand(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: "w", DesiredWorker: b.id(c.name)}))
			b.loseWorker(c.name)
			run, _ := b.m.View().Run(state.RunID(res.IDs[0]))
			task, _ := b.m.View().TaskRun(run.Tasks[0])
			if why := describeWaitReason(b.m.View(), task); !matches(why, c.want) {
				t.Errorf("the reason is %q, want %q", why, c.want)
			}
		})
	}
}

func registerAgainCommand(p *scenarioPlayer) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{
		TenantId: testTenant, WorkerId: p.nextID(), Name: "next", Actions: []string{"w:a"}, Identity: "place", Incarnation: "p2", Token: "t1",
		Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}},
	}}}
}

// Only one process at a time may use an identity.
func TestIdentityInUseIsRefused(t *testing.T) {
	expectRefusals(t, "workflow w HARD a\nworker one 1 identity=place incarnation=p1 w\ntrigger r w\nlose one", registerAgainCommand, []refusalCase{
		{"by a live worker", "attach one", nil, `BUSY labels.limpet.identity "place": IDENTITY_TAKEN(one, one, live)`},
		{"by a live worker, though the generation is another", "attach one", func(c fsm.Command) { c.GetRegisterWorker().Generation = "g2" }, `BUSY labels.limpet.identity "place": IDENTITY_TAKEN(one, one, ...)`},
		{"by a suspect worker", "attach one\ndetach one", nil, `BUSY labels.limpet.identity "place": IDENTITY_TAKEN(one, one, suspect)`},
		{"by a suspect worker, without an incarnation", "attach one\ndetach one", func(c fsm.Command) { c.GetRegisterWorker().Incarnation = "" }, `BUSY labels.limpet.identity "place": IDENTITY_TAKEN(one, one, ...)`},
	})
	expectRefusals(t, "register one 1 identity=place incarnation=p1 w:a", func(p *scenarioPlayer) fsm.Command {
		c := registerAgainCommand(p)
		c.GetRegisterWorker().Token = ""
		return c
	}, []refusalCase{
		{"by a worker of another token that has not connected yet", "", func(c fsm.Command) { c.GetRegisterWorker().Token = "t2" }, `BUSY labels.limpet.identity "place": IDENTITY_TAKEN(one, one, ...)`},
		{"by a worker that had connected", "attach one\ndetach one", nil, `BUSY labels.limpet.identity "place": IDENTITY_TAKEN(one, one, ...)`},
	})
}

func TestNewProcessReusesIdentity(t *testing.T) {
	again := "sleep 1s\nregister next 3 identity=place incarnation=p2 w:a\n"
	playWithRestores(t, "workflow w HARD a b\nworker one 2 zone=a identity=place incarnation=p1 w\n", []scenario{
		{"with its id, its runs and a new epoch", `
			trigger r w
			lose one
			` + again + `
			? woken => worker next
			? same one next => true
			? lease next => suspect since 1s on "": REGISTERED (REGISTERED)
			? worker next => suspect epoch=2 active
			? slots next => default 0 of 3
			? labels next =>
			attach next
			? r.a => ASSIGNED attempt=1 on next PINNED
			? why r.b => PIN_AFFINITY_CONFLICT(HARD, next, next, r)[ACTION_MISSING(w:b)]`},
		{"runs with another on-lost rule lose their pin", "trigger r w\nlose one\non-lost w repin\n" + again + "? pin r => none"},
		{"a quiet worker stays quiet", strings.Repeat("lose one\nattach one\n", 3) + "lose one\n" + again + "? worker next => suspect epoch=5 active quiet"},
		{"after a drain", "drain one\n" + again + "? worker next => suspect epoch=2 active"},
		{"after unsubscribing", "leave one\n" + again + "? worker next => suspect epoch=2 active"},
		{"during a drain", "trigger r w\ndrain one 1h\nlose one\n" + again + "? worker next => suspect epoch=2 draining\n? drain next => drained=false deadline=59m59s..."},
		{"after a pause", "pause one\nlose one\n" + again + "? worker next => suspect epoch=2 paused"},
		{"but not if the state is lost", `
			trigger r w
			lose one
			register next 3 identity=place incarnation=p2 generation=g2 w
			? same one next => false
			? worker next => suspect epoch=1 active
			? why r.a => PIN_STATE_GONE(HARD, one, one, r)[STATE_GONE(, g2)]
			attach one
			? refusal => FENCED worker_id "one": WORKER_SUPERSEDED[STATE_GONE(, g2)]
			attach next
			? r.a => QUEUED attempt=1`},
		{"a lost state ends runs with the on-lost rule fail", "trigger r w\nlose one\non-lost w wait\nregister next 3 identity=place incarnation=p2 generation=g2 w\non-lost w fail\n? r.a => FAILED attempt=1"},
	})
}

// A process may register again with more or fewer slots than before, and keeps its task runs.
func TestAProcessRegistersAgain(t *testing.T) {
	playWithRestores(t, "workflow w HARD a b\nworker one 2 identity=place incarnation=p1 w\ntrigger r w\n", []scenario{
		{"with more slots", "register one 3 identity=place incarnation=p1 w\n? slots one => default 2 of 3\n? worker one => live epoch=1 active\n? r.a => ASSIGNED attempt=0 on one..."},
		{"with fewer than it uses", "register one 1 identity=place incarnation=p1 w\n? slots one => default 2 of 2"},
		{"in its own mode", "own-mode one PAUSED\nregister one 2 identity=place incarnation=p1 w\n? worker one => live epoch=1 paused"},
		{"after it was lost", "lose one\nregister one 1 identity=place incarnation=p1 w\n? worker one => lost epoch=1 active\n? slots one => default 0 of 1\nattach one\n? worker one => live epoch=2 active"},
		{"with the state gone", "register two 2 identity=place incarnation=p1 generation=g2 w\n? same one two => false\n? worker one => lost epoch=1 active\n? r.a => QUEUED attempt=1\n? why r.a => PIN_STATE_GONE(HARD, one, one, r)[STATE_GONE(, g2)]"},
	})
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.advance(1e9)
	first := registration(p)
	p.registerWorker(first)
	p.playLines("attach one", "sleep 1s")
	second := registration(p)
	second.Name, second.Os, second.Member = "other", "plan9", "m2"
	p.registerWorker(second)
	w := p.worker("other")
	if string(w.ID) != first.GetWorkerId() || w.RegisteredAt != 1e9 || w.RegisteredWall != 1e9+1 || w.Name != "other" || w.OS != "plan9" || w.Member != "m2" || w.Lease.Node != "node-1" {
		t.Errorf("after the second registration the worker is %+v, want the ID and time of the first registration, and the data of the second one", w)
	}
}

func TestCheckProcess(t *testing.T) {
	const id = "00000000-0000-7000-8000-000000000001"
	for _, c := range []struct {
		name               string
		token, incarnation string // the token and the incarnation with which the worker was registered
		by                 state.Caller
		want               bool
	}{
		{"its incarnation", "t1", "p1", state.Caller{Token: "t2", Incarnation: "p1"}, true},
		{"another incarnation", "t1", "p1", state.Caller{Token: "t1", Incarnation: "p2"}, false},
		{"its token, although it has an incarnation", "t1", "p1", state.Caller{Token: "t1"}, false},
		{"its token", "t1", "", state.Caller{Token: "t1"}, true},
		{"another token", "t1", "", state.Caller{Token: "t2"}, false},
		{"an incarnation, although it has none", "t1", "", state.Caller{Token: "t1", Incarnation: "p1"}, false},
		{"any token, if none is stored", "", "", state.Caller{Token: "t2"}, true},
		{"its id, which is public", "t1", id, state.Caller{Token: "t2", Incarnation: id}, false},
		{"its token, if its ID is stored as the incarnation", "t1", id, state.Caller{Token: "t1"}, true},
	} {
		w := &state.Worker{ID: id, Token: c.token, Incarnation: c.incarnation}
		if got := w.IsSameProcess(c.by); got != c.want {
			t.Errorf("%s: the caller owns the worker: %t, want %t", c.name, got, c.want)
		}
	}
}

func TestStreamWithoutIncarnation(t *testing.T) {
	for _, c := range []struct {
		identity    string
		incarnation string
		state       state.LeaseState
		want        fsm.Code
	}{
		{"place", "", state.LeaseLive, fsm.CodeBusy},
		{"place", "", state.LeaseSuspect, fsm.CodeNone},
		{"place", "", state.LeaseLost, fsm.CodeNone},
		{"", "", state.LeaseLive, fsm.CodeNone},
		{"place", "p1", state.LeaseLive, fsm.CodeNone},
	} {
		w := &state.Worker{Identity: c.identity, Incarnation: c.incarnation, Lease: state.Lease{State: c.state}}
		got := fsm.CodeNone
		if no := fsm.CheckStream(w, state.Caller{Incarnation: c.incarnation}); no != nil {
			got = no.Code
		}
		if got != c.want {
			t.Errorf("%+v: the refusal has the code %s", c, got)
		}
	}
}

// An agent may report the exit of a worker's process. The report counts only for the current process of the worker.
func TestReportExit(t *testing.T) {
	for _, c := range []struct {
		name, play, incarnation, reason string
		want                            string
	}{
		{"of the current process", "", "p1", "killed", `lost since 1s on "node-1": PROCESS_EXITED (killed)`},
		{"without a reason", "", "p1", "", `lost since 1s on "node-1": PROCESS_EXITED (PROCESS_EXITED)`},
		{"of an earlier process", "", "p0", "killed", `live since 0s...`},
		{"without an incarnation", "", "", "killed", `live since 0s...`},
		{"of a lost worker", "lose one", "p1", "killed", `lost since 1s on "node-1": NONE (silence)`},
	} {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.playLines("workflow w HARD a b", "worker one 2 incarnation=p1 w", "trigger r w", "sleep 1s")
		p.playText(c.play)
		res := p.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReportExit{ReportExit: &limpetv1.ReportExit{
			TenantId: testTenant, WorkerId: p.id("one"), Incarnation: c.incarnation, Reason: c.reason,
		}}})
		counts := strings.Contains(c.want, "EXITED")
		if got := p.answerQuery([]string{"lease", "one"}); !matches(got, c.want) || res.Ignored == counts || res.IDs[0] != p.id("one") || (len(res.IDs) == 3) != counts {
			t.Errorf("%s: the lease is %s, want %s; the report returns %+v", c.name, got, c.want, res)
		}
	}
	if res := newTestCluster(t).apply(&limpetv1.Command{Kind: &limpetv1.Command_ReportExit{ReportExit: &limpetv1.ReportExit{TenantId: testTenant, WorkerId: "x"}}}); res.Refusal == nil || res.Refusal.Code != fsm.CodeNotFound {
		t.Errorf("the exit of an unknown worker returns %+v, want NOT_FOUND", res)
	}
}

func TestIdentityBelongsToCurrentWorker(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	at := func() string {
		w, ok := p.m.View().WorkerWithIdentity(testTenant, "place")
		if !ok {
			return "nobody"
		}
		return p.nameOf(string(w.ID))
	}
	for _, c := range []struct{ play, want string }{
		{"register one 1 w:a", "nobody"},
		{"worker two 1 identity=place incarnation=p1 generation=g1 w:a", "two"},
		{"lose two", "two"},
		{"register three 1 identity=place incarnation=p2 generation=g2 w:a", "three"},
		{"sleep 1h", "three"}, // the previous worker was removed from the state
		{"lose three", "three"},
		{"sleep 168h", "nobody"},
	} {
		p.playLines(c.play)
		if got := at(); got != c.want {
			t.Errorf("after %q the identity belongs to %s, want %s", c.play, got, c.want)
		}
	}
	verifyReplay(t, p.testCluster)
}

// workerCommands returns all commands with which a process acts for a worker, or for a task run of the worker.
func workerCommands(b *testCluster, worker, task string, by state.Caller) map[string]fsm.Command {
	mode := &limpetv1.SetWorkerMode{TenantId: testTenant, WorkerId: worker, Mode: limpetv1.WorkerMode_WORKER_MODE_DRAINING, ByWorker: true, Token: by.Token, Incarnation: by.Incarnation}
	return map[string]fsm.Command{
		"listen": {Kind: &limpetv1.Command_AttachSession{AttachSession: &limpetv1.AttachSession{
			WorkerId: worker, Node: "node-2", Session: "theirs", Token: by.Token, Incarnation: by.Incarnation,
		}}},
		"unsubscribe": {Kind: &limpetv1.Command_RemoveWorker{RemoveWorker: &limpetv1.RemoveWorker{
			TenantId: testTenant, WorkerId: worker, Token: by.Token, Incarnation: by.Incarnation,
		}}},
		"label": {Kind: &limpetv1.Command_PutWorkerLabels{PutWorkerLabels: &limpetv1.PutWorkerLabels{
			TenantId: testTenant, WorkerId: worker, Labels: []*limpetv1.Label{{Key: "k", Text: b.nextID()}}, Token: by.Token, Incarnation: by.Incarnation,
		}}},
		"drain": {Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: mode}},
		"exit": {Kind: &limpetv1.Command_ReportExit{ReportExit: &limpetv1.ReportExit{
			TenantId: testTenant, WorkerId: worker, Incarnation: by.Incarnation,
		}}},
		"refresh": {Kind: &limpetv1.Command_RefreshTimeout{RefreshTimeout: &limpetv1.RefreshTimeout{
			TenantId: testTenant, TaskRunId: task, By: 1e9, Token: by.Token, Incarnation: by.Incarnation,
		}}},
		"release": {Kind: &limpetv1.Command_ReleaseSlot{ReleaseSlot: &limpetv1.ReleaseSlot{
			TenantId: testTenant, TaskRunId: task, Token: by.Token, Incarnation: by.Incarnation,
		}}},
		"log": {Kind: &limpetv1.Command_PutLogs{PutLogs: &limpetv1.PutLogs{
			TenantId: testTenant, Lines: []*limpetv1.LogLine{{TaskRunId: task, Message: "x"}}, Token: by.Token, Incarnation: by.Incarnation,
		}}},
		"stream": {Kind: &limpetv1.Command_PutChunks{PutChunks: &limpetv1.PutChunks{
			TenantId: testTenant, Chunks: []*limpetv1.Chunk{{TaskRunId: task, Index: -1, Message: []byte("x")}}, Token: by.Token, Incarnation: by.Incarnation,
		}}},
	}
}

// TestOtherProcessesCannotChangeWorker lets other processes act for a worker, in any order and with all public data
// about the worker.
func TestOtherProcessesCannotChangeWorker(t *testing.T) {
	testkit.Check(t, func(rt *rapid.T) {
		b := newTestCluster(t)
		b.registerWorkflow("w", 0, []taskSpec{{name: "a", opts: map[string]string{}}})
		owner := rapid.SampledFrom([]state.Caller{{Token: "t1"}, {Token: "t1", Incarnation: "p1"}}).Draw(rt, "owner")
		worker := b.registerWorker(&limpetv1.RegisterWorker{
			WorkerId: b.nextID(), Name: "one", Actions: []string{"w:a"}, Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 2}},
			Identity: rapid.SampledFrom([]string{"", "place"}).Draw(rt, "identity"), Token: owner.Token, Incarnation: owner.Incarnation,
		}).IDs[0]
		if res := b.apply(workerCommands(b, worker, "", owner)["listen"]); res.Refusal != nil {
			rt.Fatalf("a command of the worker itself was refused: %v", res.Refusal)
		}
		b.names["r"] = b.trigger(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: "w"}).IDs[0]
		if rapid.Bool().Draw(rt, "begun") {
			b.reportTaskRun("started", "r.a", 0, "")
		}
		before, task := *b.worker("one"), *b.task("r.a")
		strangers := []state.Caller{{}, {Token: "t2"}, {Token: "t2", Incarnation: worker}, {Token: "t1", Incarnation: worker}, {Token: "t1", Incarnation: "p2"}, {Token: worker}}
		if owner.Incarnation != "" {
			strangers = append(strangers, state.Caller{Token: "t1"})
		}
		verbs := []string{"listen", "unsubscribe", "label", "drain", "exit", "refresh", "release", "log", "stream"}
		for range rapid.IntRange(1, 20).Draw(rt, "calls") {
			by, verb := rapid.SampledFrom(strangers).Draw(rt, "by"), rapid.SampledFrom(verbs).Draw(rt, "verb")
			if res := b.apply(workerCommands(b, worker, string(task.ID), by)[verb]); res.Refusal == nil && !res.Ignored {
				rt.Fatalf("%s by %+v was accepted", verb, by)
			}
		}
		plain := cmp.FilterPath(func(p cmp.Path) bool { return p.Last().String() == ".profile" || p.Last().String() == ".brand" }, cmp.Ignore())
		all := cmp.Exporter(func(reflect.Type) bool { return true })
		if diff := cmp.Diff(before, *b.worker("one"), plain, all); diff != "" {
			rt.Fatalf("another process has changed the worker:\n%s", diff)
		}
		if diff := cmp.Diff(task, *b.task("r.a"), all); diff != "" {
			rt.Fatalf("another process has changed the task run:\n%s", diff)
		}
		for l := range b.m.View().Logs(task.ID) {
			rt.Fatalf("a log line of another process is stored: %+v", l)
		}
		for c := range b.m.View().Chunks(task.ID, 0, 0) {
			rt.Fatalf("an output chunk of another process is stored: %+v", c)
		}
		for _, verb := range []string{"log", "stream", "refresh", "release", "label", "unsubscribe"} {
			if res := b.apply(workerCommands(b, worker, string(task.ID), owner)[verb]); res.Refusal != nil {
				rt.Fatalf("%s by the worker itself was refused: %v", verb, res.Refusal)
			}
		}
	})
}

// A worker that had registered but not connected yet used to lose its identity and its runs to any process with the
// same identity.
func TestIdentityOfUnconnectedWorkerIsProtected(t *testing.T) {
	b := newTestCluster(t)
	claim := func(name, token string) fsm.Result {
		return b.registerWorker(&limpetv1.RegisterWorker{
			WorkerId: b.id(name), Name: name, Actions: []string{"w:a"}, Identity: "place", Token: token,
			Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}},
		})
	}
	if res := claim("first", "its token"); res.Refusal != nil {
		t.Fatal(res.Refusal)
	}
	if res := claim("thief", "another token"); res.Refusal == nil || res.Refusal.Code != fsm.CodeBusy {
		t.Errorf("another token gets the identity: %+v", res)
	}
	if res := claim("again", "its token"); res.Refusal != nil {
		t.Errorf("the same token does not get its identity back: %v", res.Refusal)
	}
	b.loseWorker("first")
	if res := claim("next", "another token"); res.Refusal != nil {
		t.Errorf("another token does not get the identity of a lost worker: %v", res.Refusal)
	}
}

// The machine used to recognize the cause of a lost lease by its text, which can come from a process. So a process that
// reported its exit with a certain text could never connect again.
func TestExitReasonCannotFenceWorker(t *testing.T) {
	for _, reason := range []string{
		"the worker has restarted, and its state is gone", "the worker unsubscribed", "it has drained", "node node-1 is dead", "",
	} {
		t.Run(reason, func(t *testing.T) {
			b := newTestCluster(t)
			b.registerWorkflow("w", limpetv1.Strategy_STRATEGY_HARD, []taskSpec{{name: "a", opts: map[string]string{}}})
			b.registerWorker(&limpetv1.RegisterWorker{
				WorkerId: b.id("one"), Name: "one", Actions: []string{"w:a"}, Identity: "place", Generation: "g1", Incarnation: "p1",
				Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}},
			})
			b.attach("one", "node-1")
			b.trigger(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "w"})
			b.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReportExit{ReportExit: &limpetv1.ReportExit{
				TenantId: testTenant, WorkerId: b.id("one"), Incarnation: "p1", Reason: reason,
			}}})
			if text := describeWaitReason(b.m.View(), b.task("r.a")); !strings.HasPrefix(text, "PIN_WORKER_LOST/PLACE(") {
				t.Errorf("the run waits because of %s, want PIN_WORKER_LOST", text)
			}
			b.attach("one", "node-2")
			if b.last.Refusal != nil {
				t.Fatalf("the process is fenced: %v", b.last.Refusal)
			}
			if got := b.task("r.a"); !got.Status.Held() {
				t.Errorf("after the worker is back the task is %s, want it assigned", got.Status)
			}
		})
	}
}

// A process registered without a slot type, and then with this type again. The slots of its running task were no longer
// counted, so that another task got them too.
func TestSlotTypeThatReturnsIsCounted(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w NONE a", "worker one 1 identity=place incarnation=p1 w", "trigger r w")
	for _, kind := range []string{"cpu", "default"} {
		p.registerWorker(&limpetv1.RegisterWorker{
			WorkerId: p.nextID(), Name: "one", Actions: []string{"w:a"}, Identity: "place", Incarnation: "p1", Slots: []*limpetv1.SlotRequest{{Type: kind, Units: 1}},
		})
	}
	p.playText("? slots one => default 1 of 1\ntrigger s w\n? s.a => QUEUED attempt=0\ncomplete r.a\n? s.a => ASSIGNED...")
}

// When there was no more room for workers, none could restart, because the new process was counted in addition to the
// process that it replaces.
func TestWorkerRestartsInFullCluster(t *testing.T) {
	b := newUncheckedCluster(t)
	large := func(incarnation, generation string) *limpetv1.RegisterWorker {
		return &limpetv1.RegisterWorker{WorkerId: b.nextID(), Identity: "place", Incarnation: incarnation, Generation: generation, Labels: []*limpetv1.Label{{Key: "k", Text: strings.Repeat("x", fsm.MaxRegistration-1000)}}}
	}
	first := b.registerWorker(large("p1", "g1"))
	full := first
	for n := 0; n < 400 && full.Refusal == nil; n++ {
		other := large("", "")
		other.Identity = ""
		full = b.registerWorker(other)
	}
	if full.Refusal == nil || full.Refusal.Code != fsm.CodeExhausted {
		t.Fatalf("the cluster still accepts workers: %+v", full)
	}
	if res := b.registerWorker(large("p1", "g1")); res.Refusal != nil || res.IDs[0] != first.IDs[0] {
		t.Errorf("the same process registers again and gets %+v, want worker %s", res, first.IDs[0])
	}
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_LoseLease{LoseLease: &limpetv1.LoseLease{WorkerId: first.IDs[0], Epoch: 1}}})
	if res := b.registerWorker(large("p2", "g2")); res.Refusal == nil || res.Refusal.Code != fsm.CodeExhausted {
		t.Errorf("a process without the state is an additional worker, but gets %+v", res)
	}
	if res := b.registerWorker(large("p2", "g1")); res.Refusal != nil || res.IDs[0] != first.IDs[0] {
		t.Errorf("the next process gets %+v, want worker %s", res, first.IDs[0])
	}
}

// Worker IDs do not show which worker came first. After a restore, an identity must still belong to its latest worker.
func TestIdentityAfterRestore(t *testing.T) {
	for _, ids := range [][2]string{{"1", "2"}, {"2", "1"}} {
		b := newTestCluster(t)
		var latest string
		for i, end := range ids {
			latest = "00000000-0000-7000-9000-00000000000" + end
			b.registerWorker(&limpetv1.RegisterWorker{
				WorkerId: latest, Name: "one", Actions: []string{"w:a"}, Identity: "place", Generation: ids[i], Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}},
			})
			if i == 0 {
				b.loseWorker("one")
			}
		}
		for name, m := range map[string]*fsm.Machine{"live": b.m, "restored": restoreFromSnapshot(t, b.m)} {
			if w, _ := m.View().WorkerWithIdentity(testTenant, "place"); string(w.ID) != latest {
				t.Errorf("%s, IDs %v: the identity belongs to %s, want %s", name, ids, w.ID, latest)
			}
		}
	}
}

func TestNewProcessKeepsModeOfWorker(t *testing.T) {
	again := "\nregister next 1 identity=place incarnation=p2 w:a\n"
	playWithRestores(t, "workflow w HARD a\nworker one 1 identity=place incarnation=p1 w", []scenario{
		{"an operator's pause after unsubscribing", "leave one\npause one" + again + "? worker next => suspect epoch=2 paused"},
		{"an operator's drain after unsubscribing", "leave one\nresume one\ndrain one" + again + "? worker next => suspect epoch=2 active"},
		{"nothing if the state is lost, and both workers are woken", "lose one\nregister next 1 identity=place incarnation=p2 generation=g2 w:a\n? woken => worker one, worker next"},
	})
}

// A report that a process has exited must contain the incarnation of the process. Without one it is ignored, even if
// the worker has registered without an incarnation.
func TestExitWithoutIncarnationIsIgnored(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w HARD a", "worker one 1 w", "exit one")
	if got := p.answerQuery([]string{"worker", "one"}); got != "live epoch=1 active" || !p.last.Ignored {
		t.Errorf("the worker is %s, and the report returns %+v; want it live, and the report ignored", got, p.last)
	}
}

// A task run can stay in the state for longer than its last worker. Then no process may act for the task run.
func TestTaskRunOfForgottenWorkerHasNoHolder(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w NONE a:schedule=9h", "worker one 1 w", "trigger r w", "lose one", "sleep 1h")
	if _, ok := p.m.View().Worker(state.WorkerID(p.id("one"))); ok {
		t.Fatal("the worker is not forgotten")
	}
	task := p.task("r.a").ID
	for verb, c := range workerCommands(p.testCluster, p.id("one"), string(task), state.Caller{}) {
		if res := p.apply(c); res.Refusal == nil && !res.Ignored {
			t.Errorf("%s is accepted: %+v, want it refused or ignored", verb, res)
		}
	}
}

// A new process inherits the number of lost leases of its worker. Otherwise, the scheduler would never avoid a worker
// whose process fails at each start, and would assign its pinned runs to it first each time.
func TestNewProcessKeepsLossesOfWorker(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("sleep 1h", "workflow w NONE a", "register one 1 identity=place incarnation=p0 w:a", "attach one", "trigger r w", "complete r.a")
	first := *p.worker("one")
	if first.LastAssigned == 0 {
		t.Fatal("the worker has never been assigned a task")
	}
	for i := range 4 {
		p.playLines("lose one", "sleep 1s")
		lost := *p.worker("one")
		p.playLines("register one 1 identity=place incarnation=p"+strconv.Itoa(i+1)+" w:a", "attach one")
		w := p.worker("one")
		if w.ID != first.ID || w.RegisteredAt != first.RegisteredAt || w.RegisteredWall != first.RegisteredWall || w.LastAssigned != first.LastAssigned {
			t.Errorf("process %d has %+v, want the history of the first process, %+v", i+1, w, first)
		}
		if w.LeaseLosses != int32(i+1) || w.LastLeaseLoss != lost.LastLeaseLoss || w.QuietUntil != lost.QuietUntil || (w.QuietUntil != 0) != (i >= 2) {
			t.Errorf("after loss %d the worker has %d losses, the last at %d, and is quiet until %d; before it registered, that was %d; want one loss more, and a quiet period from the third loss on", i+1, w.LeaseLosses, w.LastLeaseLoss, w.QuietUntil, lost.QuietUntil)
		}
	}
}

// A task that has released its slot does not use one again when its process registers again.
func TestASlotThatWasReleasedStaysFree(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w NONE a", "worker one 2 identity=place incarnation=p1 w", "trigger r w", "trigger q w", "start r.a")
	p.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReleaseSlot{ReleaseSlot: &limpetv1.ReleaseSlot{TenantId: testTenant, TaskRunId: string(p.task("r.a").ID), Incarnation: "p1"}}})
	p.playText("? slots one => default 1 of 2\nregister one 2 identity=place incarnation=p1 w\n? slots one => default 1 of 2\ncomplete r.a\ncomplete q.a\n? slots one => default 0 of 2")
}
