package fsm_test

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/scheduler"
)

// playResource plays the commands of scenarios about resources. It returns false for other verbs. A worker's class takes the word
// has/NAME/TOTAL.
//
//	claim RUN.TASK AMOUNT [FENCE]   by the worker of the task run, by default with its fence
//	fail-load RUN.TASK | fail-method RUN.TASK   fail with the times of a load, and without or with those of the method
//	refuse-load RUN.TASK   like fail-load, with an error that allows no retry
//	reserve RUN.TASK WORKER [SPACE/KEY ...]
//	? holds WORKER | ? need SPACE/KEY
func (p *scenarioPlayer) playResource(verb string, args []string) bool {
	p.t.Helper()
	switch verb {
	case "claim":
		t := p.task(args[0])
		id := p.m.Peek().MustRun(t.Run).Sticky.ID
		c := &limpetv1.ClaimResource{
			TenantId: testTenant, WorkerId: string(t.Worker), Space: id.Space(), Key: id.Key(), Fence: t.Fence, Amount: p.parseAmount(args[1]),
			Incarnation: p.m.Peek().MustWorker(t.Worker).Incarnation,
		}
		if len(args) > 2 {
			c.Fence = int64(atoi(p.t, args[2]))
		}
		p.apply(&limpetv1.Command{Kind: &limpetv1.Command_ClaimResource{ClaimResource: c}})
	case "fail-load", "fail-method", "refuse-load":
		report := reportCommand("failed", string(p.task(args[0]).ID), -1, "boom")
		if report.GetReportFailed().Times = (&limpetv1.CallTimes{LoadUs: 5}); verb == "fail-method" {
			report.GetReportFailed().Times.MethodUs = 1
		}
		report.GetReportFailed().NoRetry = verb == "refuse-load"
		p.apply(report)
	case "reserve":
		var evictions []*state.Binding
		for _, name := range args[2:] {
			evictions = append(evictions, &state.Binding{ID: testKeyID(name)})
		}
		p.apply(fsm.NewReservation(p.task(args[0]), p.worker(args[1]).ID, evictions))
	default:
		return false
	}
	return true
}

func (p *scenarioPlayer) parseAmount(text string) int64 {
	units, err := strconv.ParseFloat(text, 64)
	if err != nil {
		p.t.Fatal(err)
	}
	return int64(units * limpetv1.AmountsPerUnit)
}

// parseResourceOptions returns the options that the words of a class describe, or nil.
func (p *scenarioPlayer) parseResourceOptions(words []string) *limpetv1.ResourceOptions {
	for _, word := range words {
		if parts := strings.Split(word, "/"); parts[0] == "has" {
			return &limpetv1.ResourceOptions{Name: parts[1], Total: p.parseAmount(parts[2])}
		}
	}
	return nil
}

// answerResourceQuery lists the keys of a worker with their amounts, and marks closing keys with a minus. Or it describes a KeyNeed.
func (p *scenarioPlayer) answerResourceQuery(args []string) string {
	v := p.m.Peek()
	var words []string
	if args[0] == "holds" {
		for b := range v.BindingsOn(p.worker(args[1]).ID, 0) {
			if words = append(words, fmt.Sprint(b.ID.Key(), "=", b.Amount)); b.End != 0 {
				words[len(words)-1] += "-"
			}
		}
		slices.Sort(words)
	} else if n := v.KeyNeed(testKeyID(args[1])); n != nil {
		if words = []string{n.Amount.String()}; n.Worker != "" {
			words = append(words, "on", string(n.Worker))
		}
		for _, w := range n.FailedOn {
			words = append(words, "not", string(w))
		}
	}
	if len(words) == 0 {
		return "none"
	}
	return strings.Join(words, " ")
}

const resourceClasses = `
	workflow c.a NONE a:key=input.key;turns;timeout=1h
	workflow c.b NONE b:key=input.key;turns;timeout=1h;retries=3
	workflow c.slow NONE slow:key=input.key;turns;timeout=1h;retries=1;backoff=5
	workflow c.once NONE once:key=input.key;turns;timeout=1h;reassignments=0
	workflow c.read NONE read:key=input.key;shared;timeout=1h
	workflow c-free NONE a:timeout=1h
	workflow d.a NONE a:key=input.key;space=d;turns;timeout=1h
	workflow d-free NONE a:timeout=1h
	workflow plain NONE a:timeout=1h
	sleep 1s
`

// gpuWorker returns the line that starts a worker of the classes c and d, which share its total. Each pair in changes replaces a
// part of the line.
func gpuWorker(name string, slots, total int, changes ...string) string {
	return strings.NewReplacer(changes...).Replace(fmt.Sprintf("\nworker %s %d shared-slots=5 c.a c.b c.slow c.once c.read c-free d.a d-free plain "+
		"keys.c=free=c-free,state=memory,idle=1h keys.d=free=d-free,state=memory,idle=1h class.c=0,has/gpu/%d class.d=0,has/gpu/%[3]d \n", name, slots, total))
}

// asks returns the lines that call keys, which are written like c/big=14, and claim their amounts. A call has the name of its key.
func asks(keys ...string) string { return forKeys(keys, "") }

// loaded is like asks, and leaves the keys idle. The first one is idle longest.
func loaded(keys ...string) string { return forKeys(keys, "complete KEY.a\n") }

// working is like loaded, and leaves each key with the running call KEY1 and the waiting call KEY2.
func working(keys ...string) string {
	return forKeys(keys, "complete KEY.a\ntrigger KEY1 SPACE.a sticky=SPACE/KEY\ntrigger KEY2 SPACE.a sticky=SPACE/KEY\nstart KEY1.a\nsleep 1ms\n")
}

func forKeys(keys []string, then string) string {
	var text strings.Builder
	for _, k := range keys {
		name, amount, _ := strings.Cut(k, "=")
		space, key, _ := strings.Cut(name, "/")
		text.WriteString(strings.NewReplacer("SPACE", space, "KEY", key).Replace("\ntrigger KEY SPACE.a sticky=SPACE/KEY\nclaim KEY.a " + amount + "\n" + then))
	}
	return text.String()
}

func TestAmountsAreWrittenInTheUsersUnit(t *testing.T) {
	for amount, want := range map[state.Amount]string{0: "0", 1: "0.001", 250: "0.25", 10_000: "10", 14_050: "14.05", -500: "-0.5", limpetv1.MaxAmount: "1000000000000"} {
		if got := amount.String(); got != want {
			t.Errorf("got %s for %d, want %s", got, int64(amount), want)
		}
	}
}

func TestClaimOfAnAmount(t *testing.T) {
	const waiter = "trigger r c.a sticky=c/x\n"
	playWithRestores(t, resourceClasses+gpuWorker("one", 3, 24)+asks("c/old=14"), []scenario{
		{"a new key holds nothing", waiter + "? holds one => old=14 x=0"},
		{"all that is free", waiter + "claim r.a 10\n? result => ...false\n? holds one => old=14 x=10\n? need c/x => none"},
		{"a thousandth more", waiter + "claim r.a 10.001\n? result => ...true\n? holds one => old=14\n? r.a => QUEUED attempt=1\n? frees => \n? slots one => default 1 of 3..."},
		{"another class shares the total", asks("d/x=11") + "? holds one => old=14\n? need d/x => 11"},
		{"a repeated claim", "claim old.a 14\n? result => ...false\n? holds one => old=14"},
		{"a smaller second claim", "claim old.a 2\n? holds one => old=2"},
		{"a larger second claim", "claim old.a 24\n? holds one => old=24"},
		{"a second claim that doesn't fit", "claim old.a 25\n? refusal => ...AMOUNT_NOT_FREE...\n? holds one => old=14"},
		{"an old fence", "claim old.a 1 7\n? result => ...true\n? holds one => old=14\n? old.a => ASSIGNED..."},
		{"no amount", waiter + "claim r.a 0\n? refusal => ...AMOUNT_OUT_OF_RANGE..."},
		{"a running workflow keeps the key", "trigger w plain sticky=c/x\n" + waiter + "claim r.a 11\n? refusal => ...AMOUNT_NOT_FREE..."},
		{"a cancelled call leaves no record", waiter + "cancel r\nclaim r.a 11\n? holds one => old=14\n? need c/x => none"},
		{"the record ends with the last call", asks("c/x=11") + "cancel x\n? need c/x => none"},
		{"another worker has room", waiter + gpuWorker("two", 3, 24) + "claim r.a 11\n? gets r.a => two cold...\n? holds two => x=11\n? need c/x => none"},
		{"a started call that runs at most once", "trigger r c.once sticky=c/x\nstart r.once" + gpuWorker("two", 3, 24) + "claim r.once 11\n? gets r.once => two..."},
		{"the calls keep their order", waiter + "trigger next c.b sticky=c/x\ntrigger read c.read sticky=c/x" + gpuWorker("two", 3, 24) + `claim read.read 11
			? gets r.a => two cold...
			? gets read.read => two cold...
			? next.b => QUEUED attempt=0
			complete r.a
			? gets next.b => two warm...`},
		{"a child in a drain is asked only once", "start old.a\ndrain one" + gpuWorker("two", 1, 10) + `pause two
			trigger r c.a sticky=c/x parent=old.a
			claim r.a 14
			sleep 1m
			? r.a => QUEUED attempt=1`},
		{"a drain doesn't wait for the key", "complete old.a\nrelease-key c/old\nfree c/old\n" + waiter + "drain one\nclaim r.a 30\n? worker one => ...drained"},
		{"a smaller worker is asked after a loss", gpuWorker("two", 3, 10) + "lose one\n? need c/old => 14\nsleep 10s\n? holds two => old=0"},
		{"a key takes its amount along", gpuWorker("two", 3, 10) + gpuWorker("three", 3, 20) + "lose one\n? holds three => old=14"},
	})
	playWithRestores(t, resourceClasses+gpuWorker("one", 3, 24, "plain", "plain identity=i incarnation=first")+loaded("c/x=14", "c/y=8")+"exit one", []scenario{
		{"a restart with a lower total", gpuWorker("one", 3, 20, "plain", "plain identity=i incarnation=next") + "trigger r c.a sticky=c/x\nclaim r.a 14\n? holds one => y=8-"},
	})
	playWithRestores(t, classWorkflows+"worker one 1"+classWorker+"\n"+waiter, []scenario{
		{"a class without a resource", "claim r.a 1\n? refusal => ...RESOURCE_UNDECLARED..."},
	})
}

func TestKeyThatFitsNoWorker(t *testing.T) {
	given := resourceClasses + gpuWorker("one", 3, 24) + loaded("c/old=2") + gpuWorker("none", 3, 0) + "trigger x c.a sticky=c/x\nsleep 5s\nclaim x.a 30\n"
	playWithRestores(t, given, []scenario{
		{"evicts nothing", "sleep 1m\n? holds one => old=2\n? why x.a => KEY_TOO_LARGE(c, gpu, 30, 24)"},
		{"holds up no other key", loaded("c/y=3") + "? holds one => old=2 y=3"},
		{"goes to a larger worker", gpuWorker("two", 3, 30) + "? holds two => x=30"},
		{"is asked again after a deploy", "drain one" + gpuWorker("two", 3, 24) + "sleep 10s\nclaim x.a 20\n? holds two => x=20"},
		{"keeps its amount without workers", "lose one\nsleep 1m\n? need c/x => 30\n? why x.a => NO_WORKER_WITH_RESOURCE(c, gpu)"},
	})
	checkDeadlines(t, []deadlineCase{{"its timeout counts from the call", func(p *scenarioPlayer) time.Duration {
		p.playText(given)
		return 5*time.Minute - 5*time.Second
	}, "x.a", "QUEUED...", "FAILED..."}})
	playWithRestores(t, resourceClasses+gpuWorker("one", 3, 24), []scenario{
		{"a newer version without the resource", gpuWorker("new", 3, 0, "class.c=0", "class.c=2") + asks("c/x=1") + "? holds one => x=1"},
	})
}

func TestJustEnoughIdleKeysLeave(t *testing.T) {
	one := gpuWorker("one", 5, 24)
	playWithRestores(t, resourceClasses, []scenario{
		{"the longest idle first", one + loaded("c/a=8", "c/b=8", "c/c=8") + asks("c/x=9") + `? holds one => a=8- b=8- c=8
			? why x.a => NO_ROOM_FOR_KEY/RESERVED(c, gpu, 9, one)
			? frees => c/a:...:evicted:... c/b:...:evicted:...
			free c/a
			? x.a => QUEUED...
			free c/b
			? holds one => c=8 x=9`},
		{"what is free counts", one + loaded("c/a=8", "c/b=8") + asks("c/x=16") + "? holds one => a=8- b=8"},
		{"no key that a larger one makes unnecessary", one + loaded("c/a=2", "c/b=14", "c/c=8") + asks("c/x=14") + "? holds one => a=2 b=14- c=8"},
		{"keys of another class", one + loaded("d/a=12", "c/b=12") + asks("c/x=12") + "? holds one => a=12- b=12"},
		{"no key of another resource", gpuWorker("one", 5, 24, "d=0,has/gpu", "d=0,has/ram") + loaded("d/a=24", "c/b=24") + asks("c/x=12") + "? holds one => a=24 b=24-"},
		{"no key that is never evicted", gpuWorker("one", 5, 24, "class.d=0", "class.d=0,no-evict") + loaded("d/a=12", "c/b=12") + asks("c/x=12") + "? holds one => a=12 b=12-"},
		{"none if these keys leave too little", gpuWorker("one", 5, 24, "class.d=0", "class.d=0,no-evict") + loaded("d/a=12", "c/b=12") + asks("c/x=13") +
			"sleep 1m\n? holds one => a=12 b=12\n? need c/x => 13\n? why x.a => NO_ROOM_FOR_KEY/RESOURCE(c, gpu, 13, 1)"},
		{"none if the idle keys aren't enough", one + working("c/a=14") + loaded("c/b=10") + asks("c/x=11") + "sleep 9s\n? holds one => a=14 b=10"},
		{"none if a closing key is enough", one + loaded("c/a=12", "c/b=12") + "release-key c/b" + asks("c/x=12") + "? holds one => a=12 b=12-"},
		{"a key of its own class for max_keys", gpuWorker("one", 5, 24, "c-free,", "c-free,max=1,") + loaded("d/a=1", "c/b=1") + asks("c/x=1") + "? holds one => a=1 b=1-"},
		{"for max_keys and for the amount", gpuWorker("one", 5, 24, "c-free,", "c-free,max=1,") + loaded("d/a=12", "d/b=11", "c/c=1") + asks("c/x=13") + "? holds one => a=12- b=11 c=1-"},
		{"on one worker only", one + loaded("c/a=12") + "pause one" + gpuWorker("two", 5, 24) + loaded("c/b=12", "c/c=12") + "resume one\npause two" + loaded("c/d=12") +
			"resume two" + asks("c/x=24") + "? holds one => a=12 d=12\n? holds two => b=12- c=12-"},
		{"not on a draining or outdated worker", one + loaded("c/a=24") + gpuWorker("two", 5, 24, "class.c=0", "class.c=1") + loaded("c/b=24") + asks("c/x=1") + "? holds one => a=24\n? holds two => b=24-"},
		{"while a deploy renames the resource", one + loaded("c/a=24") + "pause one" + gpuWorker("two", 5, 24, "has/gpu", "has/vram") + loaded("c/b=24") + "resume one" +
			asks("c/x=12") + "? x.a => QUEUED...\n? holds one => a=24-"},
		{"for a call of a close hook", one + loaded("c/a=12", "d/b=12") + `release-key c/a
			name-free c/a
			trigger x d.a sticky=d/x parent=free.a
			claim x.a 12
			? holds one => a=12- b=12-`},
		{"although a worker without a slot has room", one + asks("c/a=24") + "start a.a" + asks("c/x=24") + `sleep 10s
			workflow other NONE a:timeout=1h
			trigger long other priority=3` + gpuWorker("two", 1, 24, "plain", "other") + "start long.a\ncomplete a.a\n? holds one => a=24-"},
		{"none for a move to a worker that is too small", gpuWorker("one", 5, 24, "c.b ", "") + loaded("c/a=14") + gpuWorker("two", 5, 10) + "trigger r c.b sticky=c/a\n? holds one => a=14"},
		{"for each waiting key", one + loaded("c/a=8", "c/b=8", "c/c=8") + asks("c/x=8", "c/y=8") + "? holds one => a=8- b=8- c=8"},
		{"one eviction for two keys", one + loaded("c/a=16", "c/b=8") + asks("c/x=8", "c/y=8") + "? holds one => a=16- b=8\nfree c/a\n? holds one => b=8 x=8 y=8"},
		{"with one slot", gpuWorker("one", 1, 24) + loaded("c/a=12", "c/b=12") + asks("c/x=24") + `trigger again c.a sticky=c/b
			? holds one => a=12- b=12-
			free c/a
			free c/b
			? holds one => x=24
			? need c/b => 12`},
		{"with the slot of the caller", gpuWorker("one", 1, 24) + loaded("d/a=12", "d/b=12") + `trigger parent plain
			trigger x c.a sticky=c/x parent=parent.a
			claim x.a 24
			free d/a
			free d/b
			? x.a => ASSIGNED...`},
	})
}

func TestFreedRoomIsKeptForItsKey(t *testing.T) {
	given := resourceClasses + gpuWorker("one", 5, 24) + loaded("c/a=12", "c/b=12") + asks("c/big=24") + "free c/a" + asks("c/small=1")
	playWithRestores(t, given, []scenario{
		{"until it has come", "? holds one => b=12-\nfree c/b\n? holds one => big=24\ncomplete big.a\nfree c/big\n? holds one => small=1"},
		{"until its call is cancelled", "cancel big\n? holds one => b=12- small=1"},
		{"while it has another call", "trigger next c.b sticky=c/big\ncancel big\nsleep 5s\n? holds one => b=12-"},
		{"until its method is paused", "trigger next c.b sticky=c/small\ncancel small\nhold c.a\nsleep 1s\n? holds one => b=12- small=1"},
		{"until another worker has room", gpuWorker("two", 5, 24) + "? holds two => big=24\n? holds one => b=12- small=1"},
		{"while its worker reconnects", "detach one\nsleep 2s\nattach one\n? need c/big => 24 on one"},
		{"until its worker drains", "drain one\nsleep 1s\n? need c/big => 24"},
	})
}

// The scheduler examines the call y1 before the reservation of x ends, and y2 after that.
func TestCallsKeepTheirOrderWhenAReservationEnds(t *testing.T) {
	given := resourceClasses + gpuWorker("one", 9, 10) + working("c/b=4") + loaded("c/a=4") +
		"trigger y0 c.a sticky=c/y\ntrigger y1 c.a sticky=c/y" + asks("d/x=6") + `
		claim y0.a 2
		cancel y0
		trigger y2 c.b sticky=c/y
		? need d/x => 6 on one
		? need c/y => 2`
	playWithRestores(t, given, []scenario{
		{"x goes to a new worker", gpuWorker("two", 9, 10, " c.a c.b ", " ") + "? holds two => x=6\n? y1.a => ASSIGNED...\n? y2.b => QUEUED..."},
	})
}

func TestBusyKeysLeaveForAnAmount(t *testing.T) {
	given := resourceClasses + gpuWorker("one", 9, 24) + working("c/a=8", "c/b=8") + loaded("c/c=4") + "sleep 10s"
	checkDeadlines(t, []deadlineCase{{"ten seconds after the claim", func(p *scenarioPlayer) time.Duration {
		p.playText(given + "\ntrigger x c.a sticky=c/x\nsleep 3s\nclaim x.a 16")
		return 10 * time.Second
	}, "holds one", "a=8 b=8 c=4", "a=8- b=8 c=4-"}})
	displaced := given + asks("c/x=12") + "sleep 10s\n"
	playWithRestores(t, displaced, []scenario{
		{"no idle key that isn't needed", "? holds one => a=8- b=8 c=4\ncomplete a1.a\nfree c/a\n? holds one => b=8 c=4 x=12\n? need c/a => 8"},
		{"a small key doesn't take what is free", asks("c/y=4") + "? holds one => a=8- b=8 c=4-\nfree c/c\n? holds one => a=8- b=8 y=4"},
		{"a key that becomes idle waits", "complete b1.a\ncomplete b2.a\nsleep 9s\n? holds one => a=8- b=8 c=4"},
		{"it leaves if the call takes long", "complete b1.a\ncomplete b2.a\nsleep 10s\n? holds one => a=8- b=8- c=4\nfree c/b\n? x.a => ASSIGNED..."},
		{"the evicted key's own call passes the reservation", "trigger keep c.a sticky=c/c\ntrigger y c.a sticky=c/y parent=a1.a\nclaim y.a 4\n? holds one => a=8- b=8 c=4 y=4"},
		{"the call of another key passes later", `trigger keep c.a sticky=c/c
			trigger y c.a sticky=c/y parent=b1.a
			claim y.a 4
			sleep 9999ms
			? holds one => a=8- b=8 c=4
			sleep 1ms
			? y.a => ASSIGNED...`},
	})
	playWithRestores(t, given, []scenario{
		{"not the key that waits for the call", "trigger x c.a sticky=c/x parent=a1.a\nclaim x.a 12\nsleep 10s\n? holds one => a=8 b=8- c=4"},
		{"no room is expected from that key", "release-key c/a\ntrigger x c.a sticky=c/x parent=a1.a\nclaim x.a 12\nsleep 10s\n? holds one => a=8- b=8- c=4"},
		{"none if that key leaves too little", "trigger x c.a sticky=c/x parent=a1.a\nclaim x.a 17\nsleep 1m\n? holds one => a=8 b=8 c=4\n? why x.a => NO_ROOM_FOR_KEY/CALLER(c, gpu, 17, c/a)"},
		{"none before all keys have lost their protection", asks("c/new=2", "c/x=24") + "start new.a\nsleep 10s\n? need c/x => 24 on one" + asks("c/y=1") + `
			? holds one => a=8 b=8 c=4 new=2
			complete new.a
			? holds one => a=8- b=8- c=4- new=2-`},
		{"a reservation without evictions moves at once", asks("c/new=2") + "start new.a\npause one" + gpuWorker("two", 9, 24) + asks("c/d=24") +
			"start d.a\nresume one" + asks("c/x=24") + `sleep 10s
			? need c/x => 24 on one
			complete d.a
			? need c/x => 24 on two
			? holds two => d=24-
			? holds one => a=8 b=8 c=4 new=2`},
		{"the reservation moves to a faster worker", "pause one" + gpuWorker("two", 9, 24) + asks("c/d=24") + "start d.a\nresume one" + asks("c/x=12") + `sleep 10s
			? need c/x => 12 on one
			complete d.a
			sleep 9s
			? holds two => d=24
			sleep 1s
			? holds two => d=24-
			? need c/x => 12 on two`},
	})
}

func TestCommandThatReservesRoomIsChecked(t *testing.T) {
	given := resourceClasses + gpuWorker("one", 5, 24) + working("c/a=12") + loaded("c/b=12") + "trigger x c.a sticky=c/x" + gpuWorker("small", 5, 2) + "no-scheduler\nclaim x.a 12\n"
	playWithRestores(t, given, []scenario{
		{"an idle key", "reserve x.a one c/b\n? holds one => a=12 b=12-"},
		{"a busy key", "reserve x.a one c/b c/a\n? refusal => ...IN_USE...\n? holds one => a=12 b=12\n? need c/x => 12"},
		{"an unknown key", "reserve x.a one c/none\n? refusal => ...IN_USE..."},
		{"a worker that is too small", "reserve x.a small\n? refusal => ...RESERVATION_USELESS..."},
	})
}

// scheduleUntilDone applies the scheduler's commands. It fails the test if the scheduler needs more than 20 passes.
func (p *scenarioPlayer) scheduleUntilDone() {
	p.t.Helper()
	draft := p.m.Draft(p.m.Stamp())
	for passes, cursor := 1, scheduler.Decide(draft, state.Cursor{}); cursor != (state.Cursor{}); passes++ {
		if cursor = scheduler.Decide(draft, cursor); passes == 20 {
			p.t.Fatal("the passes don't end")
		}
	}
	p.apply(draft.Entry().Commands...)
}

// A pass that used up its steps on keys that can't start would be repeated without end, and never reach later work.
func TestManyWaitingKeysHideNoOtherWork(t *testing.T) {
	const workers, sizes = 50, 60
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.skipsInvariantChecks = true
	p.playText(resourceClasses + "no-scheduler")
	for i := range workers {
		p.playText(gpuWorker(fmt.Sprint("w", i), 4, 100) + fmt.Sprintf("trigger k c.a sticky=c/k%d\nassign k.a w%[1]d\nclaim k.a 100", i))
	}
	for i := range sizes {
		p.playText(fmt.Sprintf("trigger x c.a sticky=c/x%d\nassign x.a w0\nclaim x.a %[1]d", i+1))
	}
	p.playText("trigger other plain")
	p.scheduleUntilDone()
	p.playText("? other.a => ASSIGNED...")
}

// Each call expects room only from the caller of the other one, and so finds the plan of another worker faster.
func TestTwoCallsOfAKeyDontMoveItsReservationWithoutEnd(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(resourceClasses + gpuWorker("one", 9, 24) + working("c/a=12") + asks("c/n=12") + "start n.a\npause one" +
		gpuWorker("two", 9, 24) + working("c/b=12") + asks("c/m=12") + `start m.a
		resume one
		trigger x1 c.a sticky=c/x parent=a1.a
		claim x1.a 12
		trigger x2 c.read sticky=c/x parent=b1.a
		no-scheduler
		sleep 10s`)
	p.scheduleUntilDone()
	p.playText("? need c/x => 12 on two\n? holds one => a=12 n=12\n? holds two => b=12- m=12")
}

func TestWaitingKeysShareTheirTimers(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(resourceClasses + gpuWorker("one", 4, 24))
	for i := range 20 {
		p.playText(asks(fmt.Sprint("c/x", i, "=30")) + "sleep 20ms")
	}
	p.playText("sleep 130s") // after the calls' own checks
	before := len(p.entries)
	if p.playText("sleep 1m"); len(p.entries)-before != 7 {
		t.Errorf("got %d entries in a minute, want six and the end of the sleep", len(p.entries)-before)
	}
}

// Each call can use only the worker of the other one's caller, and neither caller can be displaced during its first call.
func TestCallsWithDifferentCallersDontMoveAReservationBackAndForth(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(resourceClasses + gpuWorker("one", 5, 24) + asks("c/p=14") + gpuWorker("two", 5, 24) + asks("c/q=14") + `
		start p.a
		start q.a
		trigger x c.a sticky=c/x parent=p.a
		claim x.a 20
		trigger y c.read sticky=c/x parent=q.a
		no-scheduler
		sleep 10s`)
	p.scheduleUntilDone()
	p.playText("? need c/x => 20 on two\ncomplete q.a")
	p.scheduleUntilDone()
	p.playText("? holds one => p=14\n? holds two => q=14-")
}

// A deploy can add a resource to a class, whose old workers have only places.
func TestKeyMakesRoomOnceAmongWorkersWithAndWithoutItsResource(t *testing.T) {
	playWithRestores(t, resourceClasses+plainWorker("old", 5, "c-free,", "c-free,max=1,")+idleKey("a")+gpuWorker("new", 5, 24)+loaded("c/b=24"), []scenario{
		{"a place", asks("c/x=24") + "? holds old => a=0-\n? holds new => b=24"},
		{"and an amount for the next key", asks("c/x=24", "c/y=24") + "free c/a\n? holds old => x=0\n? holds new => b=24-"},
	})
}

// Keys of another class hold no places of max_keys, so a search for a place must not read them all.
func TestSearchForAPlaceIgnoresTheKeysOfAnotherClass(t *testing.T) {
	allocations := func(rivals int) float64 {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.skipsInvariantChecks = true
		p.playText(resourceClasses + gpuWorker("one", 5, 1000, "c-free,", "c-free,max=1,") + working("c/a=1") +
			loaded(generate(rivals, func(i int) string { return fmt.Sprint("d/k", i, "=1") })...) + asks("c/x=1"))
		draft := p.m.Draft(p.m.Stamp())
		return testing.AllocsPerRun(5, func() { scheduler.Decide(draft, state.Cursor{}) })
	}
	if few, many := allocations(2), allocations(300); many > few+2 {
		t.Errorf("a pass allocates %v times beside 2 idle keys, and %v times beside 300", few, many)
	}
}
