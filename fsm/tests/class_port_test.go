package fsm_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// playPort plays the commands of scenarios about ports. It returns false for other verbs. A worker's class takes the word ports
// or ports/KEEP.
//
//	traffic NODE SPACE/KEY ACTIVE|QUIET|NONE [grace=30s] [fence=N]   by default with the key's current fence
//	stop WORKER DEADLINE [KEEP]   drains the worker
//	? route SPACE/KEY
func (p *scenarioPlayer) playPort(verb string, args []string) bool {
	p.t.Helper()
	switch verb {
	case "traffic":
		id := testKeyID(args[1])
		k := &limpetv1.KeyTraffic{
			TenantId: testTenant, Space: id.Space(), Key: id.Key(), GraceMs: 30_000, State: limpetv1.KeyTraffic_State(limpetv1.KeyTraffic_State_value["STATE_"+args[2]]),
		}
		if b, ok := p.m.Peek().Binding(id); ok {
			k.Fence = b.Fence
		}
		for _, option := range args[3:] {
			if name, value, _ := strings.Cut(option, "="); name == "grace" {
				k.GraceMs = parseDuration(p.t, value).Milliseconds()
			} else {
				k.Fence = int64(atoi(p.t, value))
			}
		}
		p.apply(reportTraffic(args[0], k))
	case "stop":
		drain := &limpetv1.SetWorkerMode{
			TenantId: testTenant, WorkerId: p.id(args[0]), Mode: limpetv1.WorkerMode_WORKER_MODE_DRAINING, Deadline: int64(parseDuration(p.t, args[1])),
		}
		if len(args) > 2 {
			drain.Keys = limpetv1.DrainKeys_DRAIN_KEYS_KEEP
		}
		p.apply(&limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: drain}})
	default:
		return false
	}
	return true
}

func reportTraffic(node string, keys ...*limpetv1.KeyTraffic) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_ReportTraffic{ReportTraffic: &limpetv1.ReportTraffic{Node: node, Keys: keys}}}
}

// parsePortOptions returns the options that the words of a class describe, or nil.
func (p *scenarioPlayer) parsePortOptions(words []string) *limpetv1.PortOptions {
	for _, word := range words {
		if name, keep, hasKeep := strings.Cut(word, "/"); name == "ports" && hasKeep {
			return &limpetv1.PortOptions{KeepMs: parseDuration(p.t, keep).Milliseconds()}
		} else if name == "ports" {
			return &limpetv1.PortOptions{}
		}
	}
	return nil
}

// describeRoute tells where a node would send a request, and how long the open requests of a leaving key have left.
func (p *scenarioPlayer) describeRoute(name string) string {
	v, id := p.m.Peek(), testKeyID(name)
	switch instance, ok := fsm.FindInstance(v, id); {
	case !ok:
		return "none"
	case instance.IsLeaving:
		return fmt.Sprintf("%s leaving %s", instance.Worker, fsm.PortDeadline(v, id, limpetv1.DefaultPortGrace).Sub(v.Now()))
	default:
		return fmt.Sprintf("%s %d", instance.Worker, instance.Fence)
	}
}

const portMethods = storedMethods + "workflow c.limpet-load NONE limpet-load:key=input.key;turns;stored;timeout=1h\nsleep 1s\n"

// portWorker returns the line that starts a worker of the class c with one slot. options are added to those of its keys.
func portWorker(name, options string, more ...string) string {
	return fmt.Sprintf("\nworker %s 1 c.a c.b c.limpet-load c-free keys.c=free=c-free,state=memory,%s class.c=0,ports %s\n", name, options, strings.Join(more, " "))
}

// idleKey returns the lines that leave a key idle on a worker.
func idleKey(key string) string {
	return fmt.Sprintf("\ntrigger first%[1]s c.a sticky=c/%[1]s\ncomplete first%[1]s.a\n", key)
}

// keyDeadline returns a case in which the key c/1 on the worker one changes its phase after wait.
func keyDeadline(name, options, script string, wait time.Duration, before, after string) deadlineCase {
	arrange := func(p *scenarioPlayer) time.Duration {
		p.playText(portMethods + portWorker("one", options, "identity=i") + idleKey("1") + script)
		return wait
	}
	return deadlineCase{name, arrange, "key c/1", before, after}
}

func TestTrafficIsUse(t *testing.T) {
	const s = time.Second
	leaves := func(name, script string, wait time.Duration) deadlineCase {
		return keyDeadline(name, "idle=20s", script, wait, "one idle", "one freeing idle")
	}
	rests := func(name, script string, wait time.Duration) deadlineCase {
		return keyDeadline(name, "idle=20s", script, wait, "one busy", "one idle")
	}
	const load = "trigger l c.limpet-load sticky=c/1\ncomplete l.limpet-load\n"
	checkDeadlines(t, []deadlineCase{
		leaves("the idle time counts from its end", "sleep 19s\ntraffic n1 c/1 ACTIVE\nsleep 25s\ntraffic n1 c/1 NONE", 20*s),
		leaves("a silent answer is no use", "sleep 5s\ntraffic n1 c/1 QUIET", 15*s),
		leaves("an answer falls silent", "traffic n1 c/1 ACTIVE\nsleep 9s\ntraffic n1 c/1 QUIET", 20*s),
		leaves("a repeated end is no use", "traffic n1 c/1 ACTIVE\ntraffic n1 c/1 NONE\nsleep 5s\ntraffic n1 c/1 NONE", 15*s),
		leaves("another instance's traffic is no use", "sleep 5s\ntraffic n1 c/1 ACTIVE fence=7", 15*s),
		leaves("a report ends the wait for the first request", load+"sleep 1s\ntraffic n1 c/1 NONE", 20*s),
		leaves("a failed load waits for no request", "trigger l c.limpet-load sticky=c/1\nfail l.limpet-load", 20*s),
		rests("the report of a dead node ends", "traffic n1 c/1 ACTIVE", 30*s),
		rests("a report is renewed", "traffic n1 c/1 ACTIVE\nsleep 10s\ntraffic n1 c/1 ACTIVE", 30*s),
		rests("each node has its own report", "traffic n1 c/1 ACTIVE\nsleep 10s\ntraffic n2 c/1 ACTIVE\ntraffic n2 c/1 NONE", 20*s),
		rests("a call ends during the traffic", "traffic n1 c/1 ACTIVE\nsleep 10s"+callOfFolder+"complete r.a", 20*s),
		rests("after a restart was called off", "traffic n1 c/1 QUIET grace=2s\ntrigger slow c.a sticky=c/2\nstart slow.a\nstop one 1h KEEP\nsleep 5s\nresume one\ntraffic n1 c/1 ACTIVE grace=2s", 30*s),
		rests("a load waits for its request", load, 3*s),
	})
	playWithRestores(t, portMethods+portWorker("one", "idle=20s")+idleKey("1"), []scenario{
		{"a lost worker has no traffic", "traffic n1 c/1 ACTIVE\nlose one\n? route c/1 => none\ntraffic n1 c/1 ACTIVE\n? key c/1 => one idle\nattach one\n? route c/1 => one 1000000"},
		{"a new instance has no traffic", "traffic n1 c/1 ACTIVE" + callOfFolder + "renew-fence r.a 1000000\ncomplete r.a\n? key c/1 => one idle\n? route c/1 => one 1000001"},
		{"an unknown key is ignored", "traffic n1 c/2 ACTIVE\n? result => ...true\n? key c/2 => none"},
		{"a key opens again while its free run waits", "trigger slow c.a sticky=c/2\nstart slow.a\nsleep 20s\n? key c/1 => one freeing idle\ntraffic n1 c/1 ACTIVE\n? key c/1 => one busy"},
		{"a key stays closed when its worker has the free run", "sleep 20s\ntraffic n1 c/1 ACTIVE\n? key c/1 => one freeing idle\nfree c/1\n? key c/1 => none"},
	})
	playWithRestores(t, storedClass+idleKey("1"), []scenario{{"a class without ports has none", "traffic n1 c/1 ACTIVE\n? key c/1 => one idle"}})
}

func TestLeavingKeyWaitsForOpenRequests(t *testing.T) {
	const s = time.Second
	frees := func(name, options, script string, wait time.Duration, why string) deadlineCase {
		return keyDeadline(name, options, script, wait, "one finishing "+why, "one freeing "+why)
	}
	const renew = "\nsleep 10s\ntraffic n1 c/1 ACTIVE"
	checkDeadlines(t, []deadlineCase{
		frees("after a release", "idle=1h", "traffic n1 c/1 ACTIVE\nrelease-key c/1"+renew, 20*s, "released"),
		frees("at its age", "age=15s", "traffic n1 c/1 ACTIVE"+renew+renew, 25*s, "aged"),
		frees("for the grace of its port", "idle=1h", "traffic n1 c/1 ACTIVE grace=4s\nrelease-key c/1", 4*s, "released"),
		frees("for the longest grace", "idle=1h", "traffic n1 c/1 ACTIVE grace=4s\ntraffic n2 c/1 ACTIVE grace=9s\nrelease-key c/1", 9*s, "released"),
		frees("not for a dead node", "idle=1h", "traffic n1 c/1 ACTIVE grace=1h\nsleep 10s\nrelease-key c/1", 20*s, "released"),
		frees("in a long drain", "idle=1h", "traffic n1 c/1 ACTIVE\nstop one 1h"+renew, 20*s, "drained"),
		frees("for half of a short drain", "idle=1h", "traffic n1 c/1 ACTIVE\nstop one 20s", 10*s, "drained"),
		frees("for silent answers in a drain", "idle=1h", "traffic n1 c/1 QUIET\nstop one 20s", 10*s, "drained"),
		frees("for half of a drain that is shortened", "idle=1h", "traffic n1 c/1 ACTIVE\nstop one 1h\nsleep 2s\nstop one 18s", 8*s, "drained"),
		frees("for silent answers after an eviction", "max=1", "traffic n1 c/1 QUIET grace=7s\ntrigger other c.a sticky=c/2", 7*s, "evicted"),
	})
	restarts := keyDeadline("before a restart", "idle=1h", "traffic n1 c/1 QUIET\nstop one 20s KEEP", 10*s, "live ... draining", "lost ... drained")
	restarts.query = "worker one"
	checkDeadlines(t, []deadlineCase{restarts})

	playWithRestores(t, portMethods+portWorker("one", "idle=1h", "identity=i")+idleKey("1")+"traffic n1 c/1 ACTIVE\n", []scenario{
		{"until each node is done", `
			traffic n2 c/1 QUIET
			release-key c/1
			traffic n1 c/1 NONE
			? key c/1 => one finishing released
			traffic n2 c/1 NONE
			? key c/1 => one freeing released`},
		{"without a slot", "release-key c/1\ntrigger other c.a sticky=c/2\n? gets other.a => one ..."},
		{"together with other keys", idleKey("2") + "traffic n1 c/2 QUIET\nstop one 20s\n? route c/2 => one leaving 10s\nsleep 10s\nfree c/1\nfree c/2\n? worker one => ... drained"},
		{"and then new calls wait for the next instance", "release-key c/1\ntraffic n1 c/1 NONE" + callOfFolder + "? r.a => QUEUED ...\nfree c/1\n? gets r.a => one cold ..."},
		{"and for its call", callOfFolder + "start r.a\nrelease-key c/1\nsleep 40s\ntraffic n1 c/1 ACTIVE\n? route c/1 => one leaving -10s\ncomplete r.a\n? key c/1 => one freeing released"},
		{"not on a lost worker", "release-key c/1\nlose one\n? key c/1 => none"},
		{"from the start of a second restart", "stop one 1h KEEP\nsleep 9s\nresume one\n? route c/1 => one 1000000\nstop one 1h KEEP\n? route c/1 => one leaving 30s"},
	})
}

// An open request may wait for a call of its key.
func TestLeavingKeyRunsCallsUntilItsRequestsEnd(t *testing.T) {
	const calls = `
		trigger r c.a sticky=c/1
		? gets r.a => one warm ...
		complete r.a
		trigger second c.a sticky=c/1
		trigger third c.a sticky=c/1
		start second.a
		traffic n1 c/1 NONE
		complete second.a
		? third.a => QUEUED ...
		`
	const active, frees = "traffic n1 c/1 ACTIVE grace=1h\n", "? frees => c/1:..."
	playWithRestores(t, portMethods+portWorker("one", "idle=1h,age=25s,max=1", "identity=i")+idleKey("1"), []scenario{
		{"after a release", active + "release-key c/1" + calls + frees},
		{"at its age", active + "sleep 25s" + calls + frees},
		{"when it is displaced", active + "trigger other c.a sticky=c/2\nsleep 10s\n? key c/1 => one finishing aged" + calls + frees},
		{"in a drain", active + portWorker("two", "idle=1h") + "stop one 1h" + calls + "free c/1\n? gets third.a => two cold ..."},
		{"for a silent answer", "traffic n1 c/1 QUIET\nstop one 1h" + calls + frees},
		{"before a restart", active + "stop one 1h KEEP" + calls + "? worker one => ... drained"},
		{"if the report comes after the call", "trigger first c.a sticky=c/1\nstart first.a\nrelease-key c/1\ntrigger r c.a sticky=c/1\n" + active + "complete first.a\n? gets r.a => one warm ..."},
		{"not after the grace", "traffic n1 c/1 ACTIVE grace=4s\nrelease-key c/1\nsleep 4s" + callOfFolder + "? r.a => QUEUED ...\n" + frees},
		{"not after the worker has got the free run", "release-key c/1\n" + active + callOfFolder + "? r.a => QUEUED ..."},
		{"not on a lost worker", active + portWorker("two", "idle=1h") + "release-key c/1\ntrigger r c.a sticky=c/1\ntrigger second c.a sticky=c/1\ncomplete r.a\nlose one\n? key c/1 => two busy"},
	})
	const shared = "workflow c.s NONE s:key=input.key;shared;stored;timeout=1h\n"
	arrange := func(p *scenarioPlayer) time.Duration {
		p.playText(portMethods + shared + portWorker("one", "idle=1h", "c.s shared-slots=3") + idleKey("1") + active +
			"release-key c/1\ntrigger r c.s sticky=c/1\nstart r.s\nsleep 20s\ntraffic n1 c/1 NONE")
		return 5 * time.Second
	}
	checkDeadlines(t, []deadlineCase{{"shared calls get their grace after the requests", arrange, "key c/1", "one finishing released", "one freeing released"}})
}

// The old instance can have deleted data in memory, and its version doesn't show that if the key has stored nothing.
func TestRetiredInstanceGetsNoCallInItsGrace(t *testing.T) {
	const waits = `
		? r.a => QUEUED ...
		? key c/1 => one finishing ...
		traffic n1 c/1 NONE
		free c/1
		? gets r.a => one cold ...`
	playWithRestores(t, portMethods+portWorker("one", "idle=1h,age=25s")+idleKey("1")+"traffic n1 c/1 ACTIVE\n", []scenario{
		{"after a deletion", "delete-key c/1" + callOfFolder + waits},
		{"after a deletion in the grace", "sleep 25s\ndelete-key c/1" + callOfFolder + waits},
		{"after an import", "import c/1 n=1" + callOfFolder + waits},
		{"after destroy", "trigger last c.a sticky=c/1" + callOfFolder + "commit last.a destroy" + waits},
		{"after a call with release", "trigger last c.a sticky=c/1 release" + callOfFolder + "complete last.a" + waits},
		{"after such a call in the grace", "sleep 25s\ntrigger last c.a sticky=c/1 release" + callOfFolder + "complete last.a" + waits},
	})
}

func TestEvictionOfKeysWithTraffic(t *testing.T) {
	const third = "\ntrigger r c.a sticky=c/3\n"
	playWithRestores(t, portMethods+portWorker("one", "max=2")+idleKey("1")+idleKey("2"), []scenario{
		{"takes the key without traffic", "traffic n1 c/1 ACTIVE" + third + "? frees => c/2:...:evicted..."},
		{"takes the key with the older traffic", "traffic n1 c/1 ACTIVE\ntraffic n1 c/1 NONE" + third + "? frees => c/2:...:evicted..."},
		{"takes one key with a silent answer", "traffic n1 c/1 QUIET\ntraffic n1 c/2 QUIET" + third + `
			sleep 25s
			? key c/1 => one finishing evicted
			? key c/2 => one idle
			traffic n1 c/1 NONE
			free c/1
			? gets r.a => one ...`},
		{"displaces one of the keys that always have traffic", "traffic n1 c/1 ACTIVE\ntraffic n1 c/2 ACTIVE" + third + `
			sleep 9s
			? key c/1 => one busy
			sleep 1s
			? key c/1 => one finishing aged
			traffic n1 c/1 ACTIVE
			traffic n1 c/2 ACTIVE
			sleep 29s
			? key c/2 => one busy
			sleep 1s
			free c/1
			? gets r.a => one ...`},
	})
	playWithRestores(t, portMethods+portWorker("one", "max=1"), []scenario{
		{"spares a key while its server starts", idleKey("1") + "traffic n1 c/1 STARTING" + third + `
			sleep 25s
			traffic n1 c/1 STARTING
			sleep 25s
			traffic n1 c/1 ACTIVE
			? key c/1 => one busy` + tick("5s") + "? key c/1 => one finishing aged"},
		{"spares a key until its first request has been served", `
			trigger a c.limpet-load sticky=c/1
			trigger b c.limpet-load sticky=c/2
			complete a.limpet-load
			? route c/1 => one 1000000
			traffic n1 c/1 ACTIVE
			traffic n1 c/1 NONE
			? key c/1 => one freeing evicted`},
	})
}

func TestTrafficRenewsKeep(t *testing.T) {
	expires := func(name, script string, wait time.Duration) deadlineCase {
		arrange := func(p *scenarioPlayer) time.Duration {
			p.playText(portMethods + strings.Replace(portWorker("one", "idle=1h"), "ports", "ports/8s", 1) + callOfFolder + "commit r.a n=1 keep=8s\n" + script)
			return wait
		}
		return deadlineCase{name, arrange, "place c/1", "resident", "none"}
	}
	checkDeadlines(t, []deadlineCase{
		expires("from its end", "traffic n1 c/1 ACTIVE\nsleep 5s\ntraffic n1 c/1 NONE", 8*time.Second),
		expires("between two reports", "traffic n1 c/1 ACTIVE\nsleep 20s\ntraffic n1 c/1 NONE", 8*time.Second),
		expires("unless it is silent", "sleep 5s\ntraffic n1 c/1 QUIET", 3*time.Second),
	})
}

// However reports, calls and changes of the workers interleave, no key outlives its traffic, and none is freed during a grace.
func TestRandomTraffic(t *testing.T) {
	testkit.Check(t, func(rt *rapid.T) {
		pick := func(options ...string) string { return rapid.SampledFrom(options).Draw(rt, "choice") }
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.playText(portMethods + portWorker("one", "idle=20s,max=2", "identity=i") + portWorker("two", "idle=20s,age=50s,max=1"))
		for step := range 60 {
			key, worker := pick("c/1", "c/2", "c/3", "c/4"), pick("one", "two")
			traffic := fmt.Sprintf("traffic %s %s %s grace=%s", pick("n1", "n2"), key, pick("ACTIVE", "ACTIVE", "QUIET", "NONE"), pick("0s", "5s", "1h"))
			line := pick(traffic, traffic, traffic, fmt.Sprintf("trigger r%d %s sticky=%s", step, pick("c.a", "c.limpet-load"), key), "sleep "+pick("1s", "6s", "21s"), pick(
				"release-key "+key, "lose "+worker, "attach "+worker, "resume "+worker, "stop "+worker+" 30s", "stop one 30s KEEP",
			))
			before := p.m.View()
			p.playLines(line)
			if !strings.HasPrefix(line, "sleep") && !strings.HasPrefix(line, "traffic") {
				checkNoGraceWasCut(rt, before, p.m.Peek(), line)
			}
			p.completeHeldTasks()
		}
		for range 4 {
			p.playLines("sleep 6m")
			p.completeHeldTasks()
		}
		if n := p.m.Peek().CountBindings(); n > 0 {
			rt.Fatalf("%d keys are still bound", n)
		}
		verifyReplay(t, p.testCluster)
	})
}

// checkNoGraceWasCut fails the test if a command that is no report has started the free run of a key with a request in its grace.
func checkNoGraceWasCut(rt *rapid.T, before, after state.View, line string) {
	for old := range before.Bindings(testTenant, "") {
		if b, ok := after.Binding(old.ID); ok && b.FreeRun != "" && old.FreeRun == "" && old.Traffic != nil && old.LeavingSince == 0 {
			for _, n := range old.Traffic.Nodes {
				if w := after.MustWorker(b.Worker); n.Grace > 0 && (w.DrainBy == 0 || w.DrainBy > after.Now()) {
					rt.Fatalf("%q frees %s, although %s has a request", line, b.ID.Name(), n.Node)
				}
			}
		}
	}
}

func (p *scenarioPlayer) completeHeldTasks() {
	for {
		var held *state.TaskRun
		for r := range p.m.Peek().Runs(false) {
			if t := p.m.Peek().MustTaskRun(r.Tasks[0]); t.Status.Held() {
				held = t
			}
		}
		if held == nil {
			return
		}
		p.names["held"] = string(held.Run)
		p.playLines("complete held." + p.m.Peek().Task(held).Name)
	}
}
