package propose

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/forward"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// A lane must return commands in order. It reuses its memory, but must not keep references to removed commands there.
func TestLaneKeepsOrderAndFreesCommands(t *testing.T) {
	testkit.Check(t, func(t *rapid.T) {
		var l commandLane
		var want []fsm.Command
		for range rapid.IntRange(1, 200).Draw(t, "steps") {
			for range rapid.IntRange(0, 9).Draw(t, "come") {
				c := &limpetv1.Command{}
				l.push(queuedCommand{cmd: c, size: 1})
				want = append(want, c)
			}
			var b commandBatch
			l.moveTo(&b, rapid.IntRange(0, 12).Draw(t, "most"), rapid.IntRange(1, 12).Draw(t, "bytes"))
			for i, c := range b.cmds {
				if c != want[i] {
					t.Fatalf("command %d is out of order", i)
				}
			}
			if want = want[len(b.cmds):]; l.len() != len(want) {
				t.Fatalf("got length %d, want %d", l.len(), len(want))
			}
			for i, x := range l.commands[:cap(l.commands)] {
				if x.cmd != nil && (i < l.removedCount || i >= len(l.commands)) {
					t.Fatal("the lane still references a removed command")
				}
			}
		}
	})
}

func TestQueueReusesItsMemory(t *testing.T) {
	q := newQueue(1 << 10)
	offers := make([]forward.Offer, 64)
	for i := range offers {
		offers[i] = forward.Offer{Command: &limpetv1.Command{RequestId: []byte{byte(i)}}, Data: []byte{1}}
	}
	round := func() {
		q.put(offers)
		q.forgetRequestIDs(q.takeBatch().cmds)
	}
	round()
	first := cap(q.ordinaryCommands.commands)
	for range 100 {
		round()
	}
	if got := cap(q.ordinaryCommands.commands); got != first || first == 0 {
		t.Errorf("got capacity %d, want %d", got, first)
	}
}

// If commands that didn't fit into an entry went to the back of the queue, newer commands would overtake them again and
// again, until their callers gave up.
func TestPutBackReturnsCommandsToTheFront(t *testing.T) {
	for name, c := range map[string]struct {
		next func() fsm.Command
		lane func(*queue) *commandLane
	}{
		"reports":  {newReport, func(q *queue) *commandLane { return &q.ordinaryCommands }},
		"new runs": {newTrigger, func(q *queue) *commandLane { return &q.newRuns }},
	} {
		t.Run(name, func(t *testing.T) {
			q := newQueue(100)
			put := func(ids string) {
				for _, id := range ids {
					cmd := c.next()
					cmd.RequestId = []byte(string(id))
					q.put([]forward.Offer{{Command: cmd}})
				}
			}
			put("abcd")
			size := q.bytes
			b := q.takeBatch()
			put("ef")
			q.putBack(c.lane(q), &b, 1, len(b.cmds)) // only the first command fits into the entry
			next, got := q.takeBatch(), []byte(nil)
			for _, cmd := range next.cmds {
				got = append(got, cmd.GetRequestId()...)
			}
			if string(got) != "bcdef" || !next.enqueuedAt[0].Equal(b.enqueuedAt[1]) {
				t.Errorf("got the commands %s, want bcdef; got the time %v for b, want %v", got, next.enqueuedAt[0], b.enqueuedAt[1])
			}
			if size == 0 || q.bytes != 0 || !q.empty() {
				t.Errorf("got size %d with commands and %d without, want 0 without", size, q.bytes)
			}
		})
	}
}

// The queue must not treat the request id of a refused command as queued. Otherwise, it would drop the repeated command
// as a duplicate, and the caller would wait in vain.
func TestRefusedCommandCanBeQueuedLater(t *testing.T) {
	q := newQueue(2)
	refused := newReport()
	q.put(newOffers([]fsm.Command{newReport(), newReport()}))
	for range 2 { // a second time, because the first refusal must not add the id
		if got := q.put(newOffers([]fsm.Command{refused})); !slices.Equal(got, []string{string(refused.GetRequestId())}) {
			t.Fatalf("got refusals %q of a full queue", got)
		}
	}
	q.takeBatch()
	if got := q.put(newOffers([]fsm.Command{refused})); len(got) != 0 || q.len() != 1 {
		t.Errorf("got refusals %q and %d queued commands, want 0 and 1", got, q.len())
	}
	if got := q.put(newOffers([]fsm.Command{refused})); len(got) != 0 || q.len() != 1 {
		t.Errorf("got refusals %q and %d queued commands after a duplicate, want 0 and 1", got, q.len())
	}
}

// newTrigger and newReport return minimal commands that the state machine would refuse.
func newTrigger() fsm.Command {
	return &limpetv1.Command{RequestId: forward.NewRequestID(), Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{Runs: []*limpetv1.RunSpec{{}}}}}
}

func newReport() fsm.Command {
	return &limpetv1.Command{RequestId: forward.NewRequestID(), Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{}}}
}

// When the queue has almost no space, it must still accept reports, so that running tasks can finish.
func TestFullQueueRefusesNewRunsBeforeReports(t *testing.T) {
	const limit = 8
	q := newQueue(limit)
	for i := range limit {
		if refused := q.put([]forward.Offer{{Command: newTrigger()}}); (i < limit/4*3) != (len(refused) == 0) {
			t.Errorf("trigger %d: got %d refusals", i, len(refused))
		}
	}
	for i := range limit {
		if refused := q.put([]forward.Offer{{Command: newReport()}}); (i < limit/4) != (len(refused) == 0) {
			t.Errorf("report %d: got %d refusals", i, len(refused))
		}
	}
}

// Commands that start runs and other commands wait in separate queues, the lanes. Entries must keep their limits, and
// commands of the same lane their order. Neither lane may keep the other one out of the entries.
func TestEachEntryContainsBothLanes(t *testing.T) {
	testkit.Check(t, func(t *rapid.T) {
		const share = maxEntryBytes / 8
		q, size := newQueue(1<<20), rapid.SampledFrom([]int{1, 100, share / 2, share, maxEntryBytes, 2 * maxEntryBytes}).Draw(t, "size")
		var want [2][]string
		for lane, next := range []func() fsm.Command{newReport, newTrigger} {
			for range rapid.SampledFrom([]int{0, 1, 20, maxEntryCommands + 1}).Draw(t, "commands") {
				cmd := next()
				if len(q.put([]forward.Offer{{Command: cmd, Data: largeData[:size]}})) == 0 {
					want[lane] = append(want[lane], string(cmd.GetRequestId()))
				}
			}
		}
		for !q.empty() {
			runs, others := q.newRuns.len(), q.ordinaryCommands.len()
			b := q.takeBatch()
			if n := len(b.cmds); n == 0 || n > maxEntryCommands || (n > 1 && b.bytes > maxEntryBytes) || b.bytes != n*size {
				t.Fatalf("got an entry with %d commands and %d bytes, want at most one large command, or the limits of an entry", n, b.bytes)
			}
			startsNoRun, startsOnlyRuns := b.ordinaryCount == len(b.cmds), b.ordinaryCount == 0
			if starves := (runs > 0 && startsNoRun) || (others > 0 && startsOnlyRuns); size <= share && starves {
				t.Fatalf("queued: %d ordinary commands and %d new runs; got %d and %d in the entry", others, runs, b.ordinaryCount, len(b.cmds)-b.ordinaryCount)
			}
			for lane, cmds := range [][]fsm.Command{b.cmds[:b.ordinaryCount], b.cmds[b.ordinaryCount:]} {
				for _, cmd := range cmds {
					if string(cmd.GetRequestId()) != want[lane][0] {
						t.Fatal("a command was overtaken")
					}
					want[lane] = want[lane][1:]
				}
			}
		}
		if q.bytes != 0 || len(want[0])+len(want[1]) != 0 {
			t.Fatalf("got %d bytes in an empty queue, and %d missing commands", q.bytes, len(want[0])+len(want[1]))
		}
	})
}

// If many other commands wait too, new runs get an eighth of an entry, or more if the first run is larger. Otherwise,
// they get all the space that the other commands leave.
func TestSharesOfTheLanesInAnEntry(t *testing.T) {
	const most, bytes = maxEntryCommands, maxEntryBytes
	for name, c := range map[string]struct {
		reports, runs   int // numbers of queued commands
		size, first     int // size of each command and of the first run, in bytes
		ordinary, begin int // expected numbers of reports and of runs in the entry
	}{
		"many of both":                      {most, most, 1, 1, most * 7 / 8, most / 8},
		"few runs":                          {most, 5, 1, 1, most - 5, 5},
		"few reports":                       {5, most, 1, 1, 5, most - 5},
		"large ones":                        {99, 99, bytes / 16, bytes / 16, 14, 2},
		"a larger run":                      {99, 99, bytes / 16, bytes / 4, 12, 1},
		"a run as large as an entry":        {99, 99, bytes / 16, bytes, 2, 0},
		"a run larger than an entry, alone": {0, 2, bytes / 16, bytes * 2, 0, 1},
	} {
		q := newQueue(1 << 20)
		for range c.reports {
			q.put([]forward.Offer{{Command: newReport(), Data: largeData[:c.size]}})
		}
		for i := range c.runs {
			size := c.size
			if i == 0 {
				size = c.first
			}
			q.put([]forward.Offer{{Command: newTrigger(), Data: largeData[:size]}})
		}
		if b := q.takeBatch(); b.ordinaryCount != c.ordinary || len(b.cmds)-b.ordinaryCount != c.begin {
			t.Errorf("%s: got %d reports and %d runs, want %d and %d", name, b.ordinaryCount, len(b.cmds)-b.ordinaryCount, c.ordinary, c.begin)
		}
	}
}

// largeData provides the bytes of large commands, whose content is never read.
var largeData = make([]byte, maxQueueBytes/4)

func TestQueueLimitsItsSizeInBytes(t *testing.T) {
	q := newQueue(100)
	for i := range 5 {
		// New runs may fill only three quarters of the queue, so that reports still fit.
		if got := q.put([]forward.Offer{{Command: newTrigger(), Data: largeData}}); (len(got) > 0) != (i >= 3) {
			t.Errorf("%d MiB of new runs: got %d refusals", (i+1)*len(largeData)>>20, len(got))
		}
	}
	for i := range 2 {
		if got := q.put([]forward.Offer{{Command: newReport(), Data: largeData}}); (len(got) > 0) != (i >= 1) {
			t.Errorf("got %d refusals of report %d", len(got), i)
		}
	}
}

// The load control uses the time that reports have spent in the queue. A report that returns to the queue continues to
// wait.
func TestBatchMeasuresHowLongReportsWereQueued(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := newQueue(100)
		check := func(b *commandBatch, oldest, waited time.Duration, reports int) {
			t.Helper()
			if b.oldestWait != oldest || b.totalReportWait != waited || b.reports != reports {
				t.Errorf("got %v for the oldest command, and %d reports with %v in total; want %v, %d, %v", b.oldestWait, b.reports, b.totalReportWait, oldest, reports, waited)
			}
		}
		q.put(newOffers([]fsm.Command{newTrigger()}))
		time.Sleep(time.Second)
		for range 2 {
			q.put(newOffers([]fsm.Command{newReport()}))
			time.Sleep(time.Second)
		}
		b := q.takeBatch()
		check(&b, 3*time.Second, 3*time.Second, 2)
		q.putBack(&q.ordinaryCommands, &b, 1, 2)
		check(&b, 3*time.Second, 2*time.Second, 1)
		time.Sleep(time.Second)
		b = q.takeBatch()
		check(&b, 2*time.Second, 2*time.Second, 1)
	})
}

// saturate makes a proposer refuse all new runs.
func saturate(p *Proposer) {
	a := p.loadControl
	a.mu.Lock()
	defer a.mu.Unlock()
	a.load.mode, a.load.delayedShare, a.load.timeWithoutOverload = modeSaturated, 1e9, -time.Hour
	a.decision.saturated, a.decision.budget = true, -1e9
}

// setBudget makes a proposer saturated, with a budget for this number of new runs.
func setBudget(p *Proposer, runs float64) {
	a := p.loadControl
	a.mu.Lock()
	defer a.mu.Unlock()
	a.load.mode, a.decision.saturated, a.decision.budget = modeSaturated, true, runs
}

// budgetOf returns how many new runs a saturated proposer still accepts.
func budgetOf(p *Proposer) float64 {
	p.loadControl.mu.Lock()
	defer p.loadControl.mu.Unlock()
	return p.loadControl.decision.budget
}

// localRoute is the route from the leader's node to its own proposer.
type localRoute struct{ *Proposer }

func (l localRoute) Send(batch []forward.Offer) ([]forward.Refusal, error) {
	return l.Enqueue(batch), nil
}

func TestSaturatedLeaderRefusesRunsWithoutSideEffects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFakeLog(10 * time.Millisecond)
		p, _, end := l.propose(t, nil)
		defer end()
		f := forward.New(forward.Config{Find: func(context.Context) forward.Route { return localRoute{p} }, ResendAfter: time.Second, MaxWaiting: 1000})
		l.onResults = f.Answer
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() {
			defer close(done)
			f.Run(ctx)
		}()
		saturate(p)
		before := l.state().Hash()
		_, err := f.Propose(ctx, forward.Forever, newTrigger())
		if full, ok := errors.AsType[*clusterapi.SaturatedError](err); !ok || !errors.Is(err, clusterapi.ErrOverloaded) || full.After < time.Second {
			t.Errorf("got error %v for a trigger, want a SaturatedError with a retry time", err)
		}
		time.Sleep(10 * time.Second)
		synctest.Wait()
		if entries, _ := l.countProposed(); entries != 0 || l.state().Hash() != before {
			t.Errorf("got %d entries or a changed state after a refusal", entries)
		}
		if len(p.queue.requestIDs) != 0 || !p.queue.empty() {
			t.Errorf("got %d known request ids after a refusal, want 0", len(p.queue.requestIDs))
		}
		for _, cmd := range []fsm.Command{newReport(), clustertest.RegisterWorker(1), newChildTrigger()} {
			if _, err := f.Propose(ctx, forward.Forever, cmd); err != nil {
				t.Errorf("%T was refused: %v", cmd.GetKind(), err)
			}
		}
		cancel()
		<-done
	})
}

// newChildTrigger returns a command that starts a child run.
func newChildTrigger() fsm.Command {
	cmd := newTrigger()
	cmd.GetTriggerRuns().Runs = []*limpetv1.RunSpec{{ParentTaskRunId: "00000000-0000-7000-8000-000000000009"}}
	return cmd
}

// If a command may be committed already, the leader must not claim that it was refused.
func TestQueuedAndResentCommandsAreNotRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFakeLog(10 * time.Millisecond)
		p, _, end := l.propose(t, nil)
		defer end()
		cmd := newTrigger()
		if got := p.Enqueue([]forward.Offer{{Command: cmd}}); len(got) != 0 {
			t.Fatalf("got refusals %v before the saturation", got)
		}
		saturate(p)
		if got := p.Enqueue([]forward.Offer{{Command: cmd}}); len(got) != 0 {
			t.Errorf("a queued command was refused: %v", got)
		}
		if got := p.Enqueue([]forward.Offer{{Command: newTrigger(), Resent: true}}); len(got) != 0 {
			t.Errorf("a resent command was refused: %v", got)
		}
		if got := p.Enqueue([]forward.Offer{{Command: newTrigger()}}); len(got) != 1 || got[0].Reason != limpetv1.PeerRefused_SATURATED {
			t.Errorf("got refusals %v for a new command, want one for saturation", got)
		}
	})
}

// A client that got no answer repeats the call with the same request id, maybe at another node. If the command was
// applied, the retry must succeed.
func TestRetryOfAnAppliedCommandIsNotRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFakeLog(10 * time.Millisecond)
		p, _, end := l.propose(t, nil)
		defer end()
		done := newTrigger()
		done.Remember = true
		p.Enqueue([]forward.Offer{{Command: done}})
		time.Sleep(time.Second)
		synctest.Wait()
		if len(p.queue.requestIDs) != 0 || !fsm.WasApplied(p.cfg.Applied(), done) {
			t.Fatal("the command was not applied")
		}
		saturate(p)
		if got := p.Enqueue([]forward.Offer{{Command: done}}); len(got) != 0 {
			t.Errorf("an applied command was refused: %v", got)
		}
	})
}

// The state remembers the request ids of replays even if the server chose them. A replay that is sent again after it
// was applied uses no budget.
func TestResentReplayUsesNoBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFakeLog(10 * time.Millisecond)
		p, _, end := l.propose(t, nil)
		defer end()
		replay := &limpetv1.Command{RequestId: forward.NewRequestID(), Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: &limpetv1.ReplayTasks{Ids: []string{"a", "b"}}}}
		p.Enqueue([]forward.Offer{{Command: replay}})
		time.Sleep(time.Second)
		synctest.Wait()
		if runs, _ := countNewRuns(replay, p.cfg.Applied); runs != 2 || !fsm.WasApplied(p.cfg.Applied(), replay) {
			t.Fatal("the command asks for nothing, or was not applied")
		}
		setBudget(p, 50)
		p.Enqueue([]forward.Offer{{Command: replay, Resent: true}})
		if budget := budgetOf(p); budget != 50 {
			t.Errorf("got budget %.0f, want 50", budget)
		}
	})
}

func TestResentQueuedCommandsUseNoBudget(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		l := newFakeLog(time.Hour)
		p := New(l.newConfig(nil))
		var offers []forward.Offer
		for range 50 {
			offers = append(offers, forward.Offer{Command: newTrigger()})
		}
		p.Enqueue(offers)
		setBudget(p, 50)
		for i := range offers {
			offers[i].Resent = true
		}
		for range 3 {
			p.Enqueue(offers)
		}
		if budget := budgetOf(p); budget != 50 || p.queue.len() != 50 {
			t.Errorf("got budget %.0f and %d queued commands, want 50 and 50", budget, p.queue.len())
		}
	})
}

// New runs get into the next entry despite a backlog of large reports, even if the first run is large.
func TestNewRunsGetSpaceBesideLargeReports(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		q := newQueue(10_000)
		var cmds []fsm.Command
		for range 200 {
			report := newReport()
			report.GetReportCompleted().Output = make([]byte, 100<<10)
			cmds = append(cmds, report)
		}
		large := newTrigger()
		large.GetTriggerRuns().Runs = []*limpetv1.RunSpec{{Input: make([]byte, 300<<10)}}
		q.put(newOffers(append(cmds, large, newTrigger())))
		b := q.takeBatch()
		if q.newRuns.len() != 0 || b.reports == 0 || b.bytes > maxEntryBytes {
			t.Errorf("got %d reports and %d bytes in the first entry, and %d queued runs; want 0 queued runs", b.reports, b.bytes, q.newRuns.len())
		}
	})
}

// A saturated leader may refuse events that start runs. It accepts the others, because tasks may wait for them.
func TestOnlyEventsThatStartRunsCanBeRefused(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		const tenant, id = "707d0855-80ab-4e1f-a156-f1c4546cbf52", "00000000-0000-7000-8000-00000000000"
		raw, err := proto.Marshal(&limpetv1.WorkflowDefinition{Name: "w", EventTriggers: []string{"paid"}, Tasks: []*limpetv1.TaskDefinition{{Name: "t", Action: "w:t"}}})
		if err != nil {
			t.Fatal(err)
		}
		m := fsm.NewMachine()
		m.ApplyCommands([]fsm.Command{
			{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{TenantId: tenant, ClusterId: "c", KeyId: "k", Key: []byte{1}}}},
			{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{TenantId: tenant, WorkflowId: id + "1", VersionId: id + "2", Definition: raw}}},
		})
		push := func(keys ...string) fsm.Command {
			c := &limpetv1.PushEvents{TenantId: tenant}
			for _, key := range keys {
				c.Events = append(c.Events, &limpetv1.Event{Key: key})
			}
			return &limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: c}}
		}
		matched := push("other", "other")
		matched.GetPushEvents().Events[1].Verdicts = []*limpetv1.Verdict{{Matches: []string{"a", "b"}}, {}, {Matches: []string{"c"}}}
		for name, c := range map[string]struct {
			cmd       fsm.Command
			runs      int
			mandatory bool
		}{
			"an event that matches three filters": {matched, 3, false},
			"an event that starts a run":          {push("paid"), 1, false},
			"an event that starts no run":         {push("other"), 0, true},
			"three events":                        {push("paid", "other", "paid"), 2, false},
			"a run":                               {newTrigger(), 1, false},
			"a child":                             {newChildTrigger(), 1, true},
			"a report":                            {newReport(), 0, true},
		} {
			if runs, mandatory := countNewRuns(c.cmd, m.View); runs != c.runs || mandatory != c.mandatory {
				t.Errorf("%s: got %d runs, mandatory %v, want %d and %v", name, runs, mandatory, c.runs, c.mandatory)
			}
		}
	})
}

func TestFullQueueReportsTheRefusedCommands(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		l := newFakeLog(time.Hour)
		cfg := l.newConfig(nil)
		cfg.MaxWaiting = 4
		p := New(cfg)
		var cmds []fsm.Command
		for range 6 {
			cmds = append(cmds, newReport())
		}
		got := p.Enqueue(newOffers(cmds))
		if want := []string{string(cmds[4].GetRequestId()), string(cmds[5].GetRequestId())}; len(got) != 1 || got[0].Reason != limpetv1.PeerRefused_OVERLOADED || !slices.Equal(got[0].IDs, want) {
			t.Errorf("got refusals %v, want %q", got, want)
		}
		if load := p.Load(); !load.Leads || load.Saturated {
			t.Errorf("got load %+v, want a leader that is not saturated", load)
		}
	})
}
