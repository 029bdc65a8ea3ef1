package propose

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/forward"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/internal/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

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
