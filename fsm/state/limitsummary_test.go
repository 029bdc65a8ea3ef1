package state_test

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/limitstate"
	"github.com/limpet-dev/limpet/fsm/state"
)

// keysOfLimits returns the lists of keys that task runs wait for. The keys belong to two concurrency limits and several
// rate limits.
func keysOfLimits() [][]string {
	const flow = "00000000-0000-4000-8000-000000000001"
	one, two := 1<<63+uint64(1), 1<<63+uint64(2)
	return [][]string{
		{limitstate.WorkflowKey(flow, one, "a")},
		{limitstate.WorkflowKey(flow, one, "a"), limitstate.WorkflowKey(flow, two, "a")},
		{limitstate.WorkflowKey(flow, one, "b")},
		{limitstate.WorkflowKey(flow, two, "a")},
		{limitstate.RateKey(firstTenantID, "mails", "x")},
		{limitstate.RateKey(firstTenantID, "mails", "x"), limitstate.RateKey(firstTenantID, "texts", "x")},
		{limitstate.RateKey(firstTenantID, "mails", "y")},
		{limitstate.RateKey(firstTenantID, "mails-too", "y")},
		{limitstate.RateKey(firstTenantID, "texts", "x")},
		{limitstate.RateKey(otherTenantID, "mails", "x")},
	}
}

// addLimitsAndBatches lets some of the queued task runs wait for limits or batches. It returns the claims of those that
// wait for limits.
func (w *randomState) addLimitsAndBatches() (claims []*limitstate.Claim) {
	for i, t := range w.tasks {
		if t.Status != state.Queued {
			continue
		}
		n := *t
		switch w.r.IntN(4) {
		case 0:
			continue
		case 1:
			n.Batch = &limitstate.BatchMember{Group: "g", WaitsUntil: 5}
		default:
			c := &limitstate.Claim{Run: t.Run, Task: t.ID, Seq: state.Seq(1000 - i), Priority: w.priority(t), Stage: limitstate.Waiting}
			if p := w.pins[t.Run]; p != nil {
				c.Worker, c.Hard = p.Worker, p.Strategy == definition.StrategyHard
			}
			for _, key := range randomOne(w, keysOfLimits()...) {
				k := limitstate.Key{Strategy: definition.GroupRoundRobin, Key: key}
				if !limitstate.IsRateKey(key) {
					k.Limit = 3 // the run computes the size of this limit
				}
				c.Keys = append(c.Keys, k)
			}
			n.WaitsForLimit = true
			w.SetClaim(c)
			claims = append(claims, c)
		}
		w.SetTaskRun(&n)
		w.tasks[i] = &n
	}
	for i, t := range w.tasks { // the leader of a due batch waits for a worker, like a task run without a batch
		if t.Batch == nil || w.r.IntN(2) == 0 || w.FirstInBatchQueue(w.BatchQueueOf(t), 1)[0] != t {
			continue
		}
		n := *t
		n.Batch = &limitstate.BatchMember{Group: "g", WaitsUntil: 5, Leads: true}
		w.SetTaskRun(&n)
		w.tasks[i] = &n
	}
	return claims
}

func TestCountLimitQueue(t *testing.T) {
	forRandomStates(t, func(t *testing.T, w *randomState) {
		t.Helper()
		claims := w.addLimitsAndBatches()
		for _, c := range claims {
			var want state.QueueCounts
			for _, o := range claims {
				switch {
				case !slices.Equal(o.Keys, c.Keys) || (o.Worker == "") != (c.Worker == ""): // the claims o and c wait in different queues
					continue
				case o.Priority > c.Priority:
					want.HigherPriority++
				case o.Priority == c.Priority && o.Seq < c.Seq:
					want.Older++
				}
				want.All++
			}
			x, _ := w.TaskRun(c.Task)
			if got := w.CountLimitQueue(x); got != want {
				t.Errorf("got counts %+v for %s, want %+v", got, x.ID, want)
			}
		}
		for _, x := range w.tasks {
			if got := w.CountLimitQueue(x); !x.WaitsForLimit && got != (state.QueueCounts{}) {
				t.Errorf("got counts %+v for %s, which waits for no limit", got, x.ID)
			}
		}
		for _, x := range []*state.RateLimit{{Tenant: firstTenantID, Key: "mails"}, {Tenant: firstTenantID, Key: "texts"}, {Tenant: firstTenantID, Key: "mail"}, {Tenant: otherTenantID, Key: "mails"}} {
			want := len(filtered(claims, func(c *limitstate.Claim) bool {
				tenant, key, ok := limitstate.SplitRateKey(c.Keys[0].Key)
				return ok && tenant == string(x.Tenant) && key == x.Key
			}))
			if got := w.CountWaitingFor(x); got != want {
				t.Errorf("%d task runs wait for units of tenant %s, limit %s, want %d", got, x.Tenant, x.Key, want)
			}
		}
	})
}

// LimitSummaries returns each limit and each batch queue once, with a few of its task runs.
func TestLimitSummariesContainEachLimitOnce(t *testing.T) {
	forRandomStates(t, func(t *testing.T, w *randomState) {
		t.Helper()
		claims := w.addLimitsAndBatches()
		for _, few := range []int{1, 3, 1000} {
			want := map[string]int{}
			for _, c := range claims {
				want[limitstate.LimitPrefix(c.Keys[0].Key)]++
			}
			for _, x := range w.tasks {
				if x.Batch != nil && !x.Batch.Leads {
					want[w.BatchQueueOf(x).Key()]++
				}
			}
			for l := range w.LimitSummaries(few) {
				at := ""
				for i, x := range l.First {
					var name string
					if c := w.BlockingClaim(x); c != nil {
						name = limitstate.LimitPrefix(c.Keys[0].Key)
					} else {
						name = w.BatchQueueOf(x).Key()
					}
					if i > 0 && name != at || slices.Index(l.First, x) != i {
						t.Errorf("%s waits for %q, but was returned for %q, or twice", x.ID, name, at)
					}
					at = name
				}
				if l.Count != want[at] || len(l.First) != min(few, l.Count) {
					t.Errorf("got a count of %d for %q with %d task runs, want a count of %d", l.Count, at, len(l.First), want[at])
				}
				delete(want, at)
			}
			if len(want) > 0 {
				t.Errorf("missing limits: %v", want)
			}
		}
	})
}

// The policy for a lost worker also applies to task runs that wait for a limit or a batch.
func TestLostWorkerPolicyAppliesWhileWaitingForLimits(t *testing.T) {
	forRandomStates(t, func(t *testing.T, w *randomState) {
		t.Helper()
		w.addLimitsAndBatches()
		flow, _ := w.WorkflowByID(firstTenantID + "/STRATEGY_HARD")
		if flow == nil {
			t.Fatal("the workflow is missing")
		}
		hard := filtered(w.queued(), func(x *state.TaskRun) bool {
			return w.pins[x.Run] != nil && w.pins[x.Run].Strategy == definition.StrategyHard
		})
		expectEqual(t, "task runs with the workflow's policy", sorted(slices.Collect(w.WaitingHardTasks(flow.ID))), sorted(filtered(hard, func(x *state.TaskRun) bool {
			r, _ := w.Run(x.Run)
			return r.Workflow == flow.ID && r.OnLost == definition.OnLostUnset
		})))
		for _, to := range []definition.OnLost{definition.OnLostUnset, definition.OnLostFail, definition.OnLostRepin, definition.OnLostWait, definition.OnLostFail, definition.OnLostUnset} {
			n := *flow
			n.OnLost = to
			w.SetWorkflow(&n)
			for _, at := range w.workers {
				expectEqual(t, fmt.Sprintf("task runs affected by the loss of %s with on_lost %q", at.ID, to), sorted(slices.Collect(w.AffectedByLoss(at.ID))), sorted(filtered(hard, func(x *state.TaskRun) bool {
					r, _ := w.Run(x.Run)
					policy := cmp.Or(r.OnLost, definition.OnLostWait)
					if r.Workflow == flow.ID {
						policy = cmp.Or(r.OnLost, to, definition.OnLostWait)
					}
					return w.pins[x.Run].Worker == at.ID && policy != definition.OnLostWait
				})))
			}
		}
	})
}

func sorted(all []*state.TaskRun) []*state.TaskRun {
	slices.SortFunc(all, func(a, b *state.TaskRun) int { return strings.Compare(string(a.ID), string(b.ID)) })
	return all
}
