package schedules_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/schedules"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expr/triggerexpr"
)

const (
	tenant = "11111111-1111-4111-8111-111111111111"
	cronID = "00000000-0000-7000-8000-000000000009"
)

// node is a leader that applies proposals to a state machine immediately. Its wall clock can be wrong.
type node struct {
	tb               testing.TB
	mu               sync.Mutex
	machine          *fsm.Machine
	evaluator        triggerexpr.Evaluator
	isLeader         bool
	losesResults     bool // proposals are applied, but their results are lost
	refusesProposals bool // proposals are refused immediately
	proposalCount    int
	clockAhead       time.Duration
	// onPropose is called before each proposal is applied, with the number of proposals so far. If it returns an error,
	// the proposal fails with it. It may be nil.
	onPropose func(tried int) error
}

func newNode(tb testing.TB) *node {
	tb.Helper()
	n := &node{tb: tb, machine: fsm.NewMachine(), isLeader: true}
	definition, err := proto.Marshal(&limpetv1.WorkflowDefinition{Name: "w", Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: "w:a"}}})
	if err != nil {
		tb.Fatal(err)
	}
	n.apply(&limpetv1.Command{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{TenantId: tenant, ClusterId: "c", KeyId: "k", Key: []byte{1}, Level: state.NewestLevel}}})
	n.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
		TenantId: tenant, WorkflowId: "00000000-0000-7000-8000-000000000001", VersionId: "00000000-0000-7000-8000-000000000002", Definition: definition,
	}}})
	return n
}

func (n *node) apply(c fsm.Command) fsm.Result {
	n.mu.Lock()
	defer n.mu.Unlock()
	res := n.machine.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: n.machine.Stamp().Instant + 1, Wall: time.Now().UnixNano()}, Commands: []fsm.Command{c}}).Results[0]
	return res
}

func (n *node) addCron(expression, missedPolicy string) {
	n.tb.Helper()
	res := n.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutSchedules{PutSchedules: &limpetv1.PutSchedules{TenantId: tenant, Schedules: []*limpetv1.ScheduleSpec{
		{Id: cronID, Workflow: "w", Name: "x", Cron: expression, Metadata: []byte(`{"limpet.missed":"` + missedPolicy + `","own":"1"}`)},
	}}}})
	if res.Refusal != nil {
		n.tb.Fatal(res.Refusal)
	}
}

// addOneTimeSchedules creates schedules that start one run each. The first one has the id 100.
func (n *node) addOneTimeSchedules(due ...time.Time) {
	n.tb.Helper()
	c := &limpetv1.PutSchedules{TenantId: tenant}
	for i, at := range due {
		c.Schedules = append(c.Schedules, &limpetv1.ScheduleSpec{Id: scheduleID(100 + i), Workflow: "w", Due: at.UnixNano(), Metadata: []byte(`{"own":"1"}`)})
	}
	if res := n.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutSchedules{PutSchedules: c}}); res.Refusal != nil {
		n.tb.Fatal(res.Refusal)
	}
}

func scheduleID(i int) string { return fmt.Sprintf("00000000-0000-7000-8000-%012x", i) }

func (n *node) View() state.View {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.machine.View()
}

func (n *node) Leading() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.isLeader
}

func (n *node) setLeading(on bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.isLeader = on
}

// setOnPropose sets onPropose.
func (n *node) setOnPropose(do func(tried int) error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.onPropose = do
}

// proposals returns the number of proposals so far.
func (n *node) proposals() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.proposalCount
}

// setClock sets how far the wall clock is ahead. A negative value sets it behind.
func (n *node) setClock(ahead time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.clockAhead = ahead
}

func (n *node) Propose(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	n.mu.Lock()
	n.proposalCount++
	full, tried, hook := n.refusesProposals, n.proposalCount, n.onPropose
	n.mu.Unlock()
	if full {
		return fsm.Result{}, errors.New("too many waiting proposals")
	}
	if hook != nil {
		if err := hook(tried); err != nil {
			return fsm.Result{}, err
		}
	}
	if err := n.evaluator.FillWithin(ctx, n.View, c); err != nil {
		return fsm.Result{}, err
	}
	res := n.apply(c)
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.losesResults {
		return fsm.Result{}, errors.New("no leader")
	}
	return res, nil
}

func (n *node) wall() time.Time {
	n.mu.Lock()
	defer n.mu.Unlock()
	return time.Now().Add(n.clockAhead)
}

// startedTicks returns the scheduled times of all runs that were started, in ascending order. It reads them from the
// metadata of the runs.
func (n *node) startedTicks() (out []string) {
	n.tb.Helper()
	for r := range n.View().Runs(false) {
		var m map[string]string
		if err := json.Unmarshal(r.Metadata, &m); err != nil || m["own"] != "1" || m["hatchet__cron_name"] != "x" {
			n.tb.Errorf("got a run with metadata %s: %v", r.Metadata, err)
		}
		at, _ := time.Parse(time.RFC3339, m["hatchet__cron_scheduled_at"])
		out = append(out, at.Format("15:04:05"))
	}
	slices.Sort(out)
	return out
}

// runScript runs script while the node's schedules are active, in virtual time that starts at midnight.
func runScript(t *testing.T, script func(n *node)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		ctx, stop := context.WithCancel(t.Context())
		go schedules.Run(ctx, n, n.wall, hclog.NewNullLogger())
		script(n)
		stop()
		synctest.Wait()
	})
}

func TestEachTickStartsOneRun(t *testing.T) {
	runScript(t, func(n *node) {
		n.addCron("*/10 * * * *", "last")
		time.Sleep(10*time.Minute - time.Second)
		if got := n.startedTicks(); len(got) != 0 {
			t.Errorf("a second before the first tick: got %q, want none", got)
		}
		time.Sleep(20*time.Minute + 2*time.Second)
		if got, want := n.startedTicks(), []string{"00:10:00", "00:20:00", "00:30:00"}; !slices.Equal(got, want) {
			t.Errorf("got ticks %q, want %q", got, want)
		}
	})
}

// After an election, or if the result of a proposal is lost, the leader proposes the same run of a schedule again. The
// run must start only once.
func TestElectionNeitherRepeatsNorLosesTicks(t *testing.T) {
	runScript(t, func(n *node) {
		n.addCron("* * * * * *", "last")
		time.Sleep(5500 * time.Millisecond)
		n.mu.Lock()
		n.losesResults = true
		n.mu.Unlock()
		time.Sleep(3 * time.Second)
		n.setLeading(false)
		time.Sleep(4 * time.Second)
		n.mu.Lock()
		n.losesResults = false
		n.mu.Unlock()
		n.setLeading(true)
		time.Sleep(3 * time.Second)
		if got := n.startedTicks(); len(got) != 15 || got[0] != "00:00:01" || got[14] != "00:00:15" {
			t.Errorf("got ticks %q, want 15, one per second", got)
		}
	})
}

func TestMissedTicksFollowPolicyOfCron(t *testing.T) {
	for policy, want := range map[string][]string{
		"last": {"00:10:00", "00:50:00", "01:00:00"},
		"skip": {"00:10:00", "01:00:00"},
		"all":  {"00:10:00", "00:20:00", "00:30:00", "00:40:00", "00:50:00", "01:00:00"},
	} {
		runScript(t, func(n *node) {
			n.addCron("*/10 * * * *", policy)
			time.Sleep(15 * time.Minute)
			n.setLeading(false)
			time.Sleep(40 * time.Minute)
			n.setLeading(true)
			time.Sleep(10 * time.Minute)
			if got := n.startedTicks(); !slices.Equal(got, want) {
				t.Errorf("%s: got ticks %q, want %q", policy, got, want)
			}
			x, _ := n.View().Schedule(cronID)
			if missed := int64(6 - len(want)); x.Missed != missed {
				t.Errorf("%s: got %d missed ticks, want %d", policy, x.Missed, missed)
			}
		})
	}
}

// The clock was ahead when the leader computed when the cron is due next. After the clock was set back, the cron must
// not wait for that time, and must not start a run twice.
func TestNoTickIsLostWhenClockIsSetBack(t *testing.T) {
	runScript(t, func(n *node) {
		n.addCron("*/10 * * * *", "last")
		time.Sleep(15 * time.Minute)
		n.setClock(30 * time.Minute)
		time.Sleep(time.Minute)
		n.setClock(0)
		time.Sleep(40 * time.Minute)
		if got, want := n.startedTicks(), []string{"00:10:00", "00:20:00", "00:30:00", "00:40:00", "00:50:00"}; !slices.Equal(got, want) {
			t.Errorf("got ticks %q, want %q", got, want)
		}
	})
}

// otherNode is another node of the same cluster, which is the leader while the first node isn't.
type otherNode struct{ *node }

func (r otherNode) Leading() bool { return !r.node.Leading() }

// The previous leader has computed with its own clock when crons are due next. If the new leader's clock is behind, it
// must compute these times again, even if its first proposals fail.
func TestNewLeaderCorrectsTicksOfFastClock(t *testing.T) {
	runScript(t, func(n *node) {
		const crons = 300 // more crons than the leader corrects with one batch of commands
		c := &limpetv1.PutSchedules{TenantId: tenant}
		for i := range crons {
			c.Schedules = append(c.Schedules, &limpetv1.ScheduleSpec{Id: scheduleID(100 + i), Workflow: "w", Name: fmt.Sprint("x", i), Cron: "*/10 * * * *"})
		}
		if res := n.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutSchedules{PutSchedules: c}}); res.Refusal != nil {
			t.Fatal(res.Refusal)
		}
		ctx, stop := context.WithCancel(n.tb.Context())
		defer stop()
		go schedules.Run(ctx, otherNode{n}, func() time.Time { return time.Now().Add(29 * time.Minute) }, hclog.NewNullLogger())
		time.Sleep(time.Minute)
		n.setLeading(false)
		time.Sleep(time.Minute) // by the clock of the other leader, 00:30 has passed, and the next tick is at 00:40
		begun := n.proposals()
		n.setOnPropose(func(tried int) error {
			if tried <= begun+10 {
				return errors.New("too many waiting proposals")
			}
			return nil
		})
		n.setLeading(true)
		time.Sleep(time.Minute)
		early := n.View().Counts().Runs
		time.Sleep(20 * time.Minute)
		if got := n.View().Counts().Runs - early; early != crons || got != 2*crons {
			t.Errorf("got %d early runs, and %d at 00:10 and 00:20; want %d and %d", early, got, crons, 2*crons)
		}
	})
}

// If the next times of all crons are correct, an election must cause no proposals, even if the clock of this node was
// wrong while it was a follower.
func TestElectionCausesNoProposalsForCorrectCrons(t *testing.T) {
	runScript(t, func(n *node) {
		n.addCron("0 * * * *", "last")
		time.Sleep(time.Minute)
		found := n.proposals()
		n.setLeading(false)
		n.setClock(-2 * time.Hour)
		time.Sleep(time.Minute)
		n.setClock(0)
		n.setLeading(true)
		time.Sleep(time.Minute)
		if more := n.proposals() - found; more != 0 || found != 1 {
			t.Errorf("got %d proposals for the first tick and %d after the election, want 1 and 0", found, more)
		}
	})
}

// An election delays the runs of schedules. A cron that skips missed runs must still start the delayed ones.
func TestTickCountsAsMissedAfterHalfMinute(t *testing.T) {
	for late, want := range map[time.Duration][]string{30 * time.Second: {"00:10:00"}, 30*time.Second + 250*time.Millisecond: nil} {
		runScript(t, func(n *node) {
			n.addCron("*/10 * * * *", "skip")
			time.Sleep(time.Minute)
			n.setLeading(false)
			time.Sleep(9*time.Minute + late - time.Millisecond)
			n.setLeading(true)
			time.Sleep(time.Minute)
			if got := n.startedTicks(); !slices.Equal(got, want) {
				t.Errorf("leader %s late: got ticks %q, want %q", late, got, want)
			}
		})
	}
}

// A schedule that is deleted when it is due starts no run, and doesn't delay the others.
func TestScheduleDeletedWhileFiringDoesNotDelayOthers(t *testing.T) {
	runScript(t, func(n *node) {
		at := time.Now().Add(time.Minute)
		n.addOneTimeSchedules(at, at.Add(250*time.Millisecond))
		n.setOnPropose(func(tried int) error {
			if tried == 1 {
				n.apply(&limpetv1.Command{Kind: &limpetv1.Command_DeleteSchedules{DeleteSchedules: &limpetv1.DeleteSchedules{TenantId: tenant, Ids: []string{scheduleID(100)}}}})
			}
			return nil
		})
		time.Sleep(time.Minute + 500*time.Millisecond)
		synctest.Wait()
		if got := n.View().Counts().Runs; got != 1 {
			t.Errorf("got %d runs, want only the one of the other schedule", got)
		}
	})
}

func TestRunsGetThePolicyOfTheirSchedule(t *testing.T) {
	runScript(t, func(n *node) {
		metadata := []byte(`{"limpet.on_lost":"repin"}`)
		n.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutSchedules{PutSchedules: &limpetv1.PutSchedules{TenantId: tenant, Schedules: []*limpetv1.ScheduleSpec{
			{Id: cronID, Workflow: "w", Name: "x", Cron: "* * * * *", Metadata: metadata},
			{Id: scheduleID(100), Workflow: "w", Due: time.Now().Add(time.Second).UnixNano(), Metadata: metadata},
		}}}})
		time.Sleep(90 * time.Second)
		var got []string
		for r := range n.View().Runs(true) {
			got = append(got, r.OnLost.String())
		}
		if want := []string{"repin", "repin"}; !slices.Equal(got, want) {
			t.Errorf("got runs with the policies %q, want %q", got, want)
		}
	})
}

// A leader that loses its leadership still starts the runs of the current batch of schedules. The next leader starts
// the remaining runs.
func TestFormerLeaderStopsAfterCurrentRound(t *testing.T) {
	runScript(t, func(n *node) {
		n.addOneTimeSchedules(slices.Repeat([]time.Time{time.Now().Add(time.Minute)}, 500)...)
		n.setOnPropose(func(int) error {
			n.setLeading(false)
			return nil
		})
		time.Sleep(2 * time.Minute)
		if got := n.View().Counts().Runs; got == 0 || got > 300 {
			t.Errorf("got %d of 500 runs by the former leader, want one round", got)
		}
	})
}

// Thousands of schedules can be due at a full hour, but the leader fires only a few hundred at a time. It must fire the
// rest without waiting for the next poll.
func TestAllDueSchedulesFireInOnePoll(t *testing.T) {
	runScript(t, func(n *node) {
		n.addOneTimeSchedules(slices.Repeat([]time.Time{time.Now().Add(time.Minute)}, 500)...)
		time.Sleep(time.Minute + time.Millisecond)
		synctest.Wait()
		if got := n.View().Counts().Runs; got != 500 {
			t.Errorf("got %d runs, want 500", got)
		}
		for r := range n.View().Runs(false) {
			if string(r.Metadata) != `{"own":"1"}` {
				t.Fatalf("got a run with metadata %s, want the metadata of its schedule", r.Metadata)
			}
		}
	})
}

// If all proposals fail, Run must pause between its attempts. When its context ends, it must not wait for the end of
// the pause.
func TestFailedRoundIsRetriedAfterPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.addOneTimeSchedules(slices.Repeat([]time.Time{time.Now().Add(time.Second)}, 300)...)
		const most = 11 * 256
		n.setOnPropose(func(tried int) error {
			if tried > most {
				n.setLeading(false) // without this, a failing test would never end
			}
			return errors.New("too many waiting proposals")
		})
		ctx, cancel := context.WithCancel(t.Context())
		ended := false
		go func() {
			schedules.Run(ctx, n, n.wall, hclog.NewNullLogger())
			ended = true
		}()
		time.Sleep(10*time.Second + 500*time.Millisecond)
		cancel()
		synctest.Wait()
		if tried := n.proposals(); tried > most || tried < 5*256 {
			t.Errorf("got %d proposals in ten seconds, want one round per second", tried)
		}
		if !ended {
			t.Error("Run did not return after its context ended")
		}
	})
}

func TestScheduleFiresASecondAfterItsProposalHasFailed(t *testing.T) {
	runScript(t, func(n *node) {
		n.addCron("*/10 * * * *", "last")
		time.Sleep(time.Minute)
		failing := n.proposals() + 1
		n.setOnPropose(func(tried int) error {
			if tried == failing {
				return errors.New("too many waiting proposals")
			}
			return nil
		})
		time.Sleep(9*time.Minute + 999*time.Millisecond)
		if got := n.startedTicks(); len(got) != 0 || n.proposals() != failing {
			t.Errorf("during the pause: got the ticks %q after %d proposals, want none after %d", got, n.proposals(), failing)
		}
		time.Sleep(2 * time.Millisecond)
		if got := n.startedTicks(); !slices.Equal(got, []string{"00:10:00"}) {
			t.Errorf("after the pause: got the ticks %q, want 00:10:00", got)
		}
	})
}

// If the only due schedule can't fire, Run must also pause before the next try.
func TestRefusedTickIsRetriedAfterPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.addCron("* * * * *", "all")
		n.refusesProposals = true
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go schedules.Run(ctx, n, n.wall, hclog.NewNullLogger())
		time.Sleep(10 * time.Second)
		synctest.Wait()
		if n.proposalCount < 8 || n.proposalCount > 11 {
			t.Errorf("got %d proposals in ten seconds, want one per second", n.proposalCount)
		}
		n.mu.Lock()
		n.refusesProposals = false
		n.mu.Unlock()
		time.Sleep(time.Minute)
		synctest.Wait()
		if got := n.startedTicks(); len(got) != 1 {
			t.Errorf("got runs of the ticks %v, want one", got)
		}
	})
}

// A cron that fires every second can miss more runs in a week than the leader should count. So the count has a limit.
func TestMissedTicksAreCountedUpToLimit(t *testing.T) {
	runScript(t, func(n *node) {
		n.addCron("* * * * * *", "skip")
		time.Sleep(time.Second + time.Millisecond)
		n.setLeading(false)
		time.Sleep(30 * time.Minute)
		n.setLeading(true)
		time.Sleep(500 * time.Millisecond)
		if x, _ := n.View().Schedule(cronID); x.Missed != 1000 {
			t.Errorf("got %d missed ticks of 1800, want 1000", x.Missed)
		}
	})
}

func TestScheduleThatStartsNoRunIsLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, out := newNode(t), new(bytes.Buffer)
		fire := func(d time.Duration) string {
			out.Reset()
			ctx, cancel := context.WithTimeout(t.Context(), d)
			defer cancel()
			schedules.Run(ctx, n, n.wall, hclog.New(&hclog.LoggerOptions{Output: out}))
			return out.String()
		}
		n.addCron("* * * * *", "last")
		if got := fire(2 * time.Minute); got != "" {
			t.Errorf("a cron that starts runs has logged %q", got)
		}
		n.apply(&limpetv1.Command{Kind: &limpetv1.Command_SetWorkflow{SetWorkflow: &limpetv1.SetWorkflow{
			TenantId: tenant, Workflow: "w", StickyKey: &limpetv1.StickyKeySettings{Expression: new("input.chat")},
		}}})
		got := fire(15 * time.Minute)
		for _, part := range []string{"\n", cronID, "result=NO_STICKY_KEY", "input.chat"} {
			if strings.Count(got, part) != 2 {
				t.Errorf("got %q, want two warnings with %q", got, part)
			}
		}
	})
}
