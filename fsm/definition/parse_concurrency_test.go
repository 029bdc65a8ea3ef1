package definition_test

import (
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
)

// The numbers are part of the SDKs' protocol and of the replicated state, so they must not change.
func TestLimitStrategyNumbers(t *testing.T) {
	strategies := map[definition.LimitStrategy]string{
		definition.CancelInProgress: "CANCEL_IN_PROGRESS", definition.GroupRoundRobin: "GROUP_ROUND_ROBIN", definition.CancelNewest: "CANCEL_NEWEST",
		definition.CancelQueuedExceptNewest: "CANCEL_QUEUED_EXCEPT_NEWEST", definition.CancelQueuedExceptOldest: "CANCEL_QUEUED_EXCEPT_OLDEST",
	}
	for i, served := range []bool{true, false, false, true, true, true, true, false} {
		s := definition.LimitStrategy(i)
		want := "UNKNOWN"
		if served {
			want = strategies[s]
		}
		if s.String() != want || s.Supported() != served {
			t.Errorf("strategy %d: got %s and Supported() = %t, want %q", i, s, s.Supported(), want)
		}
	}
	if definition.RateLimitUnits.Supported() || definition.BatchGroupKey.Supported() {
		t.Error("an internal strategy is available to SDKs")
	}
}

// Two limits of a task with the same expression and strategy would share one record in the state, so only the first one
// counts.
func TestDuplicateLimitsAreIgnored(t *testing.T) {
	of := func(expression string, most, strategy int32) *limpetv1.Concurrency {
		return &limpetv1.Concurrency{Expression: expression, MaxRuns: most, Strategy: strategy}
	}
	same := []*limpetv1.Concurrency{of("x", 0, 3), of("x", 7, 3), of("x", 1, 4), of("y", 2, 3)}
	d := newWorkflowDefinition(newTaskDefinition("a", func(t *limpetv1.TaskDefinition) { t.Concurrency = same }), newTaskDefinition("b", func(t *limpetv1.TaskDefinition) { t.Concurrency = same[1:2] }))
	d.Concurrency = same
	s := readDefinition(t, d)
	var got []int32
	sums := map[uint64]bool{}
	for _, limits := range [][]definition.Limit{s.Limits, s.Tasks[0].Limits, s.Tasks[1].Limits} {
		for _, l := range limits {
			got = append(got, l.Max)
			sums[l.Sum] = true
		}
	}
	if !slices.Equal(got, []int32{1, 1, 2, 1, 1, 2, 7}) || len(sums) != len(got) {
		t.Errorf("got maximums %v and %d different sums", got, len(sums))
	}
}

func TestLimitFormula(t *testing.T) {
	for _, c := range []struct {
		limit         definition.Limit
		formula, gave string
		key           string
		most          int64
	}{
		{definition.Limit{Expression: "input.user"}, "input.user", "7 seas", "7 seas", 0},
		{definition.Limit{Expression: "input.user // who", MaxExpression: "input.seats // how many"}, "string(int(input.seats // how many\n))+' '+(input.user // who\n)", "7 a b", "a b", 7},
		{definition.Limit{MaxExpression: "x"}, "string(int(x\n))+' '+(\n)", "0 a", "a", 1},
		{definition.Limit{MaxExpression: "x"}, "string(int(x\n))+' '+(\n)", "2147483648 a", "a", 1<<31 - 1},
	} {
		key, most := c.limit.ParseResult(c.gave)
		if got := c.limit.Formula(); got != c.formula || key != c.key || most != c.most {
			t.Errorf("got formula %q, key %q and maximum %d; want %q, %q and %d", got, key, most, c.formula, c.key, c.most)
		}
	}
}

func TestBatchSettings(t *testing.T) {
	for _, c := range []struct {
		said *limpetv1.Batch
		want *definition.Batch
	}{
		{nil, nil},
		{&limpetv1.Batch{}, &definition.Batch{MaxSize: 1, MaxRuns: 100, Interval: time.Second}},
		{&limpetv1.Batch{MaxSize: -1, GroupMaxRuns: -1, MaxInterval: -1}, &definition.Batch{MaxSize: 1, MaxRuns: 100, Interval: time.Second}},
		{&limpetv1.Batch{MaxSize: 2, GroupMaxRuns: 1, MaxInterval: 1}, &definition.Batch{MaxSize: 2, MaxRuns: 1, Interval: 1}},
	} {
		got := readDefinition(t, newWorkflowDefinition(newTaskDefinition("a", func(t *limpetv1.TaskDefinition) { t.Batch = c.said }))).Tasks[0]
		if diff := cmp.Diff(c.want, got.Batch); diff != "" || len(got.Limits) > 0 {
			t.Errorf("batch of %v has limits %v, and differs (-want +got):\n%s", c.said, got.Limits, diff)
		}
	}
}
