package fsm_test

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/tables"
)

func TestLeaseStatesHaveNames(t *testing.T) {
	for lease, want := range map[state.LeaseState]string{state.LeaseLive: "live", state.LeaseLost: "lost", state.LeaseSuspect: "suspect"} {
		if lease.String() != want {
			t.Errorf("state %d is %q, want %q", lease, lease, want)
		}
	}
}

// TestLeaseTransitions plays every event in every state of a worker's lease.
func TestLeaseTransitions(t *testing.T) {
	from := map[string]string{
		"registered": "register one 1 incarnation=p w",
		"live":       "worker one 1 incarnation=p w\ntrigger r w",
		"suspect":    "worker one 1 incarnation=p w\ntrigger r w\ndetach one",
		"lost":       "worker one 1 incarnation=p w\ntrigger r w\nlose one",
	}
	for _, c := range []struct{ event, registered, live, suspect, lost string }{
		{"attach one", "live 1", "live 1", "live 1", "live 2"},
		{"detach one", "suspect 1", "suspect 1", "suspect 1", "lost 1"},
		{"suspect node-1", "suspect 1", "suspect 1", "suspect 1", "lost 1"},
		{"lose one", "lost 1", "lost 1", "lost 1", "lost 1"},
		{"exit one", "lost 1", "lost 1", "lost 1", "lost 1"},
		{"leave one", "lost 1", "suspect 1", "suspect 1", "lost 1"},
		{"pause one", "suspect 1", "live 1", "suspect 1", "lost 1"},
		{"drain one", "lost 1", "live 1", "suspect 1", "lost 1"},
		{"register one 1 incarnation=p w", "suspect 1", "live 1", "suspect 1", "lost 1"},
	} {
		for was, want := range map[string]string{"registered": c.registered, "live": c.live, "suspect": c.suspect, "lost": c.lost} {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			p.playLines("workflow w NONE a")
			p.playText(from[was])
			id := p.id("one")
			p.playLines(c.event)
			w, _ := p.m.View().Worker(state.WorkerID(id))
			if got := fmt.Sprintf("%s %d", w.Lease.State, w.Lease.Epoch); got != want {
				t.Errorf("%s, then %q: the lease is %s, want %s", was, c.event, got, want)
			}
		}
	}
}

func registration(p *scenarioPlayer) *limpetv1.RegisterWorker {
	return &limpetv1.RegisterWorker{
		TenantId: testTenant, WorkerId: p.nextID(), Name: "one", Actions: []string{"w:a", "w:b"},
		Slots:  []*limpetv1.SlotRequest{{Type: "cpu", Units: 2}, {Type: "gpu", Units: 0}},
		Labels: []*limpetv1.Label{{Key: "zone", Text: "a"}, {Key: "disks", IsNumber: true, Number: 3}},
		Sdk:    "GO", SdkVersion: "1.2", LanguageVersion: "1.27", Os: "linux",
		Identity: "place", Incarnation: "p1", Generation: "g1", Member: "m1", Token: "t1",
	}
}

func TestRegistrationIsStored(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.advance(3 * time.Second)
	c := registration(p)
	p.registerWorker(c)
	want := &state.Worker{
		ID: state.WorkerID(c.GetWorkerId()), Tenant: testTenant, Name: "one", Actions: []string{"w:a", "w:b"},
		Slots: []definition.Slots{{Type: "cpu", Units: 2}, {Type: "gpu"}}, Used: []definition.Slots{{Type: "cpu"}, {Type: "gpu"}},
		Labels: []state.Label{{Key: "disks", IsNumber: true, Number: 3}, {Key: "zone", Text: "a"}},
		Lease: state.Lease{
			Epoch: 1, Since: 3e9, SinceWall: 3e9 + 1, Cause: cause.Registered,
		},
		SDK: "GO", SDKVersion: "1.2", LanguageVersion: "1.27", OS: "linux", RegisteredAt: 3e9, RegisteredWall: 3e9 + 1,
		Identity: "place", Incarnation: "p1", Token: "t1", Generation: "g1", Member: "m1",
		Past: []state.WorkerChange{{Wall: 3e9 + 1}},
	}
	if diff := cmp.Diff(want, p.worker("one"), cmpopts.IgnoreUnexported(state.Worker{})); diff != "" {
		t.Errorf("the worker differs (-want +got):\n%s", diff)
	}
	if got := p.answerQuery([]string{"woken"}); got != "worker one" {
		t.Errorf("the entry has woken %q, want worker one", got)
	}
	if w, ok := p.m.View().WorkerWithIdentity(testTenant, "place"); !ok || w.Name != "one" {
		t.Errorf("the identity belongs to %v, want the new worker", w)
	}
	before := p.m.View()
	again := registration(p)
	again.WorkerId, again.Name, again.Identity = c.GetWorkerId(), "other", ""
	if res := p.registerWorker(again); !res.Ignored || len(res.IDs) != 1 || res.IDs[0] != c.GetWorkerId() || p.worker("other").Name != "one" {
		t.Errorf("the repeated registration returns %+v, and the worker is named %q; want it ignored, and the old name", res, p.worker("other").Name)
	}
	if diff := tables.Differences(before, p.m.View()); len(diff) != 1 {
		t.Errorf("the repeated registration changes more than the number of commands: %s", diff)
	}
}

func TestInvalidRegistrationIsRefused(t *testing.T) {
	expectRefusals(t, "workflow w SOFT a", func(p *scenarioPlayer) fsm.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: registration(p)}}
	}, []refusalCase{
		{"an invalid ID", "", func(c fsm.Command) { c.GetRegisterWorker().WorkerId = "one" }, `INVALID worker_id "one": MUST_BE_UUID`},
		{"an unknown tenant", "", func(c fsm.Command) { c.GetRegisterWorker().TenantId = "nobody" }, `NOT_FOUND tenant_id "nobody": TENANT_UNKNOWN`},
		{"a negative number of slots", "", func(c fsm.Command) { c.GetRegisterWorker().Slots[1].Units = -1 }, `INVALID slot_config.gpu "-1": MUST_NOT_BE_NEGATIVE`},
		{"an identity in use", "worker two 1 identity=place w", nil, `BUSY labels.limpet.identity "place": IDENTITY_TAKEN(two, two, live)`},
	})
}

func TestAttachSession(t *testing.T) {
	playWithRestores(t, "workflow w HARD a b<a\nregister one 2 w\nsleep 2s", []scenario{
		{"the first stream", `
			attach one node-2
			? lease one => live since 2s on "node-2": NONE ()
			? worker one => live epoch=1 active
			? woken => worker one`},
		{"another stream to another node", `
			attach one
			sleep 1s
			attach one node-2
			? lease one => live since 3s on "node-2": NONE ()
			? worker one => live epoch=1 active`},
		{"after a broken stream", `
			attach one
			trigger r w
			detach one
			sleep 1s
			attach one
			? worker one => live epoch=1 active
			? lease one => live since 3s on "node-1": NONE ()
			? r.a => ASSIGNED attempt=0 on one...`},
		{"after each loss", `
			attach one
			trigger r w
			lose one
			attach one
			? worker one => live epoch=2 active
			? r.a => ASSIGNED attempt=1 on one PINNED
			lose one
			attach one
			? worker one => live epoch=3 active`},
		{"no tasks before the first stream", `
			trigger r w
			? r.a => QUEUED attempt=0
			attach one
			? r.a => ASSIGNED attempt=0 on one...`},
	})
}

// If a worker's process has requested a mode, such as paused, and then unsubscribes, the mode ends when the process
// connects again. All other modes stay.
func TestReconnectEndsModeOfProcess(t *testing.T) {
	playWithRestores(t, "workflow w HARD a b<a\nworker one 2 w", []scenario{
		{"unsubscribed without tasks", "leave one\n? worker one => lost epoch=1 draining\nattach one\n? worker one => live epoch=2 active"},
		{"unsubscribed with a task", "trigger r w\nleave one\n? worker one => suspect epoch=1 draining\nattach one\n? worker one => live epoch=1 active"},
		{"a pause by an operator", "pause one\nleave one\nattach one\n? worker one => live epoch=2 paused"},
		{"a pause by the process", "own-mode one PAUSED\nleave one\nattach one\n? worker one => live epoch=2 active"},
		{"both pauses", "trigger r w\npause one\nown-mode one DRAINING\nleave one\nattach one\n? worker one => live epoch=1 paused"},
		{"a drain by an operator", "trigger r w\ndrain one\nleave one\nattach one\n? worker one => live epoch=1 draining"},
		{"a broken stream after a pause by the process", "own-mode one PAUSED\ndetach one\nattach one\n? worker one => live epoch=1 paused"},
		{"a loss after a pause by the process", "own-mode one PAUSED\nlose one\nattach one\n? worker one => live epoch=2 paused"},
	})
}

func TestAttachSessionRefusals(t *testing.T) {
	expectRefusals(t, "workflow w SOFT a\nregister one 1 incarnation=p1 w", func(p *scenarioPlayer) fsm.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_AttachSession{AttachSession: &limpetv1.AttachSession{
			WorkerId: p.id("one"), Node: "node-1", Session: "s", Incarnation: "p1",
		}}}
	}, []refusalCase{
		{"of an unknown worker", "", func(c fsm.Command) { c.GetAttachSession().WorkerId = "x" }, `NOT_FOUND worker_id "x": WORKER_UNKNOWN`},
		{"of another process", "", func(c fsm.Command) { c.GetAttachSession().Incarnation = "p2" }, `FENCED worker_id "one": PROCESS_REPLACED`},
	})
}

func detachSessionCommand(worker, session string) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_DetachSession{DetachSession: &limpetv1.DetachSession{WorkerId: worker, Session: session, Reason: "it broke", Why: fsm.ReasonToProto(cause.Quote("it broke"))}}}
}

// If the end of a stream is reported late, it must not affect a newer stream of the worker, or a lease that was already
// lost.
func TestDetachSession(t *testing.T) {
	for _, c := range []struct {
		name, play string
		session    string // ID of the stream that ends; empty for the latest stream
		want       string
		ignored    bool
	}{
		{"the latest stream", "sleep 2s", "", `suspect since 2s on "node-1": STREAM_ENDED (it broke)`, false},
		{"an older stream", "sleep 2s", "older", `live since 0s on "node-1": NONE ()`, true},
		{"of a lease that is suspect", "detach one\nsleep 2s", "", `suspect since 0s on "node-1": STREAM_ENDED (stream broke)`, true},
		{"of a lease that is lost", "lose one\nsleep 2s", "", `lost since 0s on "node-1": NONE (silence)`, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			p.playLines("workflow w SOFT a", "worker one 1 w")
			p.playText(c.play)
			session := c.session
			if session == "" {
				session = string(p.worker("one").Lease.Session)
			}
			res := p.apply(detachSessionCommand(p.id("one"), session))
			if got := p.answerQuery([]string{"lease", "one"}); got != c.want || res.Ignored != c.ignored || res.Refusal != nil {
				t.Errorf("the lease is %s, want %s; the command returns %+v", got, c.want, res)
			}
			if got := p.answerQuery([]string{"woken"}); (got == "worker one") == c.ignored {
				t.Errorf("the entry has woken %q; want worker one, unless the command is ignored", got)
			}
		})
	}
	b := newTestCluster(t)
	if res := b.apply(detachSessionCommand("nobody", "")); !res.Ignored || res.Refusal != nil {
		t.Errorf("the end of a stream of an unknown worker returns %+v, want it ignored", res)
	}
}

func TestSuspectWorkerGetsNoNewTasks(t *testing.T) {
	playWithRestores(t, "workflow w HARD a b<a\nworker one 2 w\ntrigger r w\nstart r.a\ndetach one", []scenario{
		{"its task continues", "? r.a => RUNNING attempt=0 on one...\n? slots one => default 1 of 2\ncomplete r.a\n? r.a => COMPLETED..."},
		{"its pins stay", "complete r.a\n? r.b => QUEUED attempt=0\n? pin r => HARD one...\nattach one\n? r.b => ASSIGNED attempt=0 on one PINNED"},
		{"no new tasks", "trigger s w\n? s.a => QUEUED attempt=0\nattach one\n? s.a => ASSIGNED attempt=0 on one..."},
	})
}

// When a node fails, the leases of the workers with a stream to it become suspect. Leases with a stream that was opened
// after the node has come back stay live.
func TestSuspectSessions(t *testing.T) {
	given := `
		workflow w SOFT a
		register one 1 w
		register two 1 w
		register far 1 w
		attach one node-1
		attach two node-1
		attach far node-2
		sleep 1s`
	playWithRestores(t, given, []scenario{
		{"all streams of the node", `
			suspect node-1
			? woken => worker one, worker two
			? lease one => suspect since 1s on "node-1": NODE_GONE (it is gone)
			? lease two => suspect since 1s on "node-1": NODE_GONE (it is gone)
			? lease far => live since 0s on "node-2": NONE ()`},
		{"a worker that moved to another node", "attach one node-2\nsuspect node-1\n? worker one => live epoch=1 active\n? worker two => suspect epoch=1 active"},
		{"workers that are already suspect or lost", `
			detach one
			lose two
			sleep 1s
			suspect node-1
			? woken =>
			? lease one => suspect since 1s on "node-1": STREAM_ENDED (stream broke)
			? lease two => lost since 1s on "node-1": NONE (silence)`},
		{"except sessions with the prefix to keep", "suspect node-1 s\n? woken =>\nsuspect node-1 t\n? woken => worker one, worker two"},
	})
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(given)
	p.playLines("suspect node-1")
	if got := p.nameOf(p.last.IDs[0]) + " " + p.nameOf(p.last.IDs[1]); got != "one two" {
		t.Errorf("the result has the workers %s, want one two", got)
	}
}

func TestLoseLeaseRefusals(t *testing.T) {
	expectRefusals(t, "workflow w SOFT a\nworker one 1 w", func(p *scenarioPlayer) fsm.Command {
		l := p.worker("one").Lease
		return &limpetv1.Command{Kind: &limpetv1.Command_LoseLease{LoseLease: &limpetv1.LoseLease{
			WorkerId: p.id("one"), Epoch: l.Epoch, Session: string(l.Session), Reason: "silence", Why: fsm.ReasonToProto(cause.Quote("silence")),
		}}}
	}, []refusalCase{
		{"of an unknown worker", "", func(c fsm.Command) { c.GetLoseLease().WorkerId = "x" }, `NOT_FOUND worker_id "x": WORKER_UNKNOWN`},
		{"of a worker with a newer stream", "detach one\nattach one", nil, `STALE epoch "1": LEASE_CHANGED`},
		{"of another epoch", "", func(c fsm.Command) { c.GetLoseLease().Epoch = 2 }, `STALE epoch "2": LEASE_CHANGED`},
		{"of a lost worker", "lose one", nil, `STALE epoch "1": LEASE_CHANGED`},
	})
}

func TestLeaseLossCauses(t *testing.T) {
	for _, c := range []struct {
		play string
		why  limpetv1.LeaseCause
		want cause.Lease
	}{
		{"detach one", limpetv1.LeaseCause_LEASE_CAUSE_SILENT, cause.Silent},
		{"detach one", limpetv1.LeaseCause_LEASE_CAUSE_NO_STREAM, cause.NoStream},
		{"leave one", limpetv1.LeaseCause_LEASE_CAUSE_SILENT, cause.Unsubscribed},
	} {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.playLines("workflow w SOFT a", "worker one 1 w", "trigger r w", "sleep 1s", c.play, "sleep 1s")
		l := p.worker("one").Lease
		p.apply(&limpetv1.Command{Kind: &limpetv1.Command_LoseLease{LoseLease: &limpetv1.LoseLease{
			WorkerId: p.id("one"), Epoch: 1, Session: string(l.Session), Reason: strings.Repeat("x", 2000), Why: fsm.ReasonToProto(cause.Quote(strings.Repeat("x", 2000))), Cause: c.why,
		}}})
		got := p.worker("one").Lease
		if got.State != state.LeaseLost || got.Cause != c.want || got.Since != 2e9 || got.SinceWall != 2e9+1 || got.Epoch != 1 || len(say.Lease(got.Because())) < 1000 || len(say.Lease(got.Because())) > 1100 {
			t.Errorf("%s, then %s: the lease is %+v, want the cause %s and a text of about 1024 bytes", c.play, c.why, got, c.want)
		}
	}
}

func TestLostWorkerTasksAreQueuedAgain(t *testing.T) {
	playWithRestores(t, "workflow n NONE a\nworkflow h HARD a\nworkflow s SOFT a\nworker one 4 n h s\ntrigger r1 n\ntrigger r2 h\ntrigger r3 s\nstart r2.a", []scenario{
		{"on another worker, if the run may", `
			worker two 4 n h s
			lose one
			? r1.a => ASSIGNED attempt=1 on two LEAST_LOADED
			? r2.a => QUEUED attempt=1
			? r3.a => ASSIGNED attempt=1 on two PIN_MOVED
			? slots one => default 0 of 4
			? slots two => default 2 of 4`},
		{"readers of the runs are woken", "lose one\n? woken => worker one, run r1, run r2, run r3"},
		{"tasks on other workers stay there", `
			worker two 4 n h s
			trigger r4 n
			lose one
			? r4.a => ASSIGNED attempt=0 on two...`},
		{"a child and the parent that lent it its slots", `
			workflow c NONE a
			worker two 1 n c
			trigger r5 n
			start r5.a
			trigger kid c parent=r5.a
			lose two
			? slots two => default 0 of 1`},
	})
}

// When a worker is lost, a parent task run there may have lent its slots to a child on the same worker. Both are queued
// again, in any order, and the slots must be freed only once.
func TestLostParentAndChildFreeSlotsOnce(t *testing.T) {
	for _, younger := range []bool{true, false} {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.playLines("workflow p NONE a", "workflow c SOFT x", "worker one 1 p c")
		kid := p.nextID()
		p.playLines("trigger r p", "start r.a")
		if younger {
			kid = p.nextID()
		}
		p.names["kid"] = p.trigger(&limpetv1.RunSpec{RunId: kid, Workflow: "c", ParentRunId: p.id("r"), ParentTaskRunId: string(p.task("r.a").ID)}).IDs[0]
		if got := p.task("kid.x"); got.Lender == "" {
			t.Fatalf("the child is %s and has borrowed no slots", got.Status)
		}
		p.playLines("lose one")
		if got := p.answerQuery([]string{"slots", "one"}); got != "default 0 of 1" {
			t.Errorf("the child is newer: %t; the slots in use are %s, want none", younger, got)
		}
	}
}

// A draining worker is expected to leave. Only unexpected losses of the lease make the scheduler avoid a worker.
func TestLossWhileDrainingDoesNotCount(t *testing.T) {
	losses := strings.Repeat("lose one\nattach one\n", 3)
	playWithRestores(t, "workflow w HARD a\nworker one 1 w\ntrigger r w\n", []scenario{
		{"draining", "drain one\n" + losses + "? worker one => live epoch=4 draining\nresume one\n? worker one => live epoch=4 active"},
		{"paused", "pause one\n" + losses + "? worker one => live epoch=4 paused quiet"},
		{"active", losses + "? worker one => live epoch=4 active quiet"},
	})
}

// A worker that unsubscribes may finish its tasks, because some SDKs unsubscribe before their last report.
func TestUnsubscribedWorkerFinishesItsTasks(t *testing.T) {
	playWithRestores(t, "workflow w HARD a b<a\nworkflow n NONE a\nworker one 2 incarnation=p1 w n\nsleep 1s", []scenario{
		{"at once without a task", `
			leave one
			? lease one => lost since 1s on "node-1": UNSUBSCRIBED (UNSUBSCRIBED)
			? woken => worker one
			leave one
			? refusal => none
			? woken =>`},
		{"after the last task", `
			trigger r n
			trigger s n
			leave one
			? woken => worker one
			? lease one => suspect since 1s on "node-1": UNSUBSCRIBED (UNSUBSCRIBED)
			complete r.a
			? worker one => suspect epoch=1 draining
			complete s.a
			? worker one => lost epoch=1 draining`},
		{"although a HARD run is pinned to it", `
			trigger r w
			leave one
			complete r.a
			? worker one => lost epoch=1 draining
			? r.b => QUEUED attempt=0`},
		{"no new tasks", `
			trigger r n
			leave one
			trigger s n
			? s.a => QUEUED attempt=0`},
	})
}

func TestRemoveWorkerRefusals(t *testing.T) {
	expectRefusals(t, "workflow w SOFT a\nworker one 1 incarnation=p1 w", func(p *scenarioPlayer) fsm.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_RemoveWorker{RemoveWorker: &limpetv1.RemoveWorker{
			TenantId: testTenant, WorkerId: p.id("one"), Incarnation: "p1",
		}}}
	}, []refusalCase{
		{"of an unknown worker", "", func(c fsm.Command) { c.GetRemoveWorker().WorkerId = "x" }, `NOT_FOUND worker_id "x": WORKER_UNKNOWN`},
		{"by another tenant", "", func(c fsm.Command) { c.GetRemoveWorker().TenantId = "x" }, `NOT_FOUND worker_id "one": WORKER_UNKNOWN`},
		{"by another process", "", func(c fsm.Command) { c.GetRemoveWorker().Incarnation = "p2" }, `FENCED worker_id "one": PROCESS_REPLACED`},
	})
}

func TestPutWorkerLabels(t *testing.T) {
	playWithRestores(t, "workflow w NONE a:label=disk=ssd;required\nworker one 1 zone=a gpu=no w\ntrigger r w", []scenario{
		{"a new label", "label one disk=hdd\n? labels one => disk=hdd, gpu=no, zone=a\n? woken => worker one\n? r.a => QUEUED attempt=0"},
		{"an existing label", "label one gpu=yes\n? labels one => gpu=yes, zone=a"},
		{"several at once", "label one zone=b aaa=1 gpu=yes\n? labels one => aaa=1, gpu=yes, zone=b"},
		{"a label that a task waits for", "label one disk=ssd\n? r.a => ASSIGNED attempt=0 on one LABEL_WEIGHT"},
		{"no labels", "label one\n? labels one => gpu=no, zone=a"},
	})
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w NONE a", "worker one 1 zone=a w")
	before := p.m.View()
	p.playLines("label one zone=b")
	if w, _ := before.Worker(state.WorkerID(p.id("one"))); w.Labels[0].Text != "a" {
		t.Errorf("a view from before the change has the label %+v, want zone=a", w.Labels[0])
	}
}

// If a worker loses a required label, the runs that wait for it follow the on-lost rule of their workflow.
func TestLostLabelAppliesOnLostPolicy(t *testing.T) {
	given := "workflow w HARD a:label=disk=ssd;required\nworker one 1 disk=ssd w\nworker two 1 disk=ssd w\npause one\ntrigger r w desired=one\n"
	playWithRestores(t, given, []scenario{
		{"repin", "on-lost w repin\nlabel one disk=hdd\n? r.a => ASSIGNED attempt=0 on two LABEL_WEIGHT"},
		{"fail", "on-lost w fail\nlabel one disk=hdd\n? r.a => FAILED attempt=0"},
		{"wait", "label one disk=hdd\n? r.a => QUEUED attempt=0"},
		{"another label", "on-lost w fail\nlabel one zone=b\n? r.a => QUEUED attempt=0"},
		{"of another worker", "on-lost w fail\nlabel two disk=hdd\n? r.a => QUEUED attempt=0"},
	})
}

func TestInvalidWorkerLabelsAreRefused(t *testing.T) {
	const most = 256
	many := func(n int) []*limpetv1.Label {
		return generate(n, func(i int) *limpetv1.Label { return &limpetv1.Label{Key: fmt.Sprintf("k%04d", i), Text: "x"} })
	}
	expectRefusals(t, "workflow w SOFT a\nworker one 1 incarnation=p1 zone=a w", func(p *scenarioPlayer) fsm.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_PutWorkerLabels{PutWorkerLabels: &limpetv1.PutWorkerLabels{
			TenantId: testTenant, WorkerId: p.id("one"), Incarnation: "p1", Labels: many(most - 1),
		}}}
	}, []refusalCase{
		{"of an unknown worker", "", func(c fsm.Command) { c.GetPutWorkerLabels().WorkerId = "x" }, `NOT_FOUND worker_id "x": WORKER_UNKNOWN`},
		{"by another tenant", "", func(c fsm.Command) { c.GetPutWorkerLabels().TenantId = "x" }, `NOT_FOUND worker_id "one": WORKER_UNKNOWN`},
		{"by another process", "", func(c fsm.Command) { c.GetPutWorkerLabels().Incarnation = "p2" }, `FENCED worker_id "one": PROCESS_REPLACED`},
		{"too many", "", func(c fsm.Command) { c.GetPutWorkerLabels().Labels = many(most + 1) }, `INVALID labels.length "257": TOO_LARGE/LABELS(256)`},
		{"too many together with existing labels", "", func(c fsm.Command) { c.GetPutWorkerLabels().Labels = many(most) }, `INVALID labels.length "257": TOO_LARGE/WORKER(256)`},
	})
}

// The reason why a lease was lost must be stored as a code. Sentences, which older levels store, can't be compared,
// counted or translated.
func TestLeaseReasonsAreStoredAsCodes(t *testing.T) {
	for _, c := range []struct {
		level int32
		why   *cause.Reason // the stored reason, in addition to the field Cause
		said  string
	}{
		{state.FirstLevel, nil, "node node-1 is dead"},
		{state.NewestLevel, &cause.Reason{Code: cause.NodeDead, Args: []string{"node-1"}}, ""},
	} {
		p := &scenarioPlayer{testCluster: newTestClusterAt(t, c.level)}
		p.playLines("workflow w SOFT a", "worker one 1 w")
		p.apply(fsm.ForLevel(p.m.View(), &limpetv1.Command{Kind: &limpetv1.Command_SuspectSessions{SuspectSessions: &limpetv1.SuspectSessions{
			Node: "node-1", Why: fsm.ReasonToProto(cause.Because(cause.NodeDead, "node-1")),
		}}}))
		l := p.worker("one").Lease
		if l.Cause != cause.NodeGone || l.Reason != c.said || !reflect.DeepEqual(l.Why, c.why) || say.Lease(l.Because()) != "node node-1 is dead" {
			t.Errorf("at level %d the lease is %+v, with the text %q; want a sentence at the first level, and codes later", c.level, l, say.Lease(l.Because()))
		}
	}
}
