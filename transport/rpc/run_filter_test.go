package rpc_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/google/uuid"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// filterCondition is a field of the filter with which SDKs cancel and replay runs. selects reports whether the condition
// must select the run with the index i.
type filterCondition struct {
	name    string
	filter  *compatv1.TasksFilter
	selects func(i int) bool
}

// startRunsToFilter starts 12 runs, one per second, and returns them with the conditions for each field of the filter.
// The workflows and the metadata of the runs repeat with different periods. Runs with odd indexes are cancelled.
func startRunsToFilter(t *testing.T) (f *fixture, runs []string, fields [][]filterCondition) {
	t.Helper()
	names := []string{"a", "b", "c"}
	f = newFixture(t, oneTaskWorkflow("a"), oneTaskWorkflow("b"), oneTaskWorkflow("c"))
	start := f.cluster.Wall()
	for i := range 12 {
		metadata := fmt.Sprintf(`{"team":"t%d","size":"s%d"}`, i/2%2, i/3%2)
		runs = append(runs, string(f.client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: names[i%3], AdditionalMetadata: &metadata})))
		if i%2 == 1 {
			f.cancel(runs[i])
		}
		f.cluster.Advance(time.Second)
	}
	at := func(d time.Duration) *timestamppb.Timestamp { return timestamppb.New(start.Add(d)) }
	id := func(name string) string {
		w, _ := f.cluster.View().Workflow(f.cluster.Tenant, name)
		return string(w.ID)
	}
	type filter = compatv1.TasksFilter
	return f, runs, [][]filterCondition{{
		{"since", &filter{Since: at(3 * time.Second)}, func(i int) bool { return i >= 3 }},
		{"since just after a run", &filter{Since: at(2*time.Second + 1)}, func(i int) bool { return i >= 3 }},
		{"since the year 1", &filter{Since: timestamppb.New(time.Time{})}, func(int) bool { return true }},
	}, {
		{"until", &filter{Until: at(8 * time.Second)}, func(i int) bool { return i <= 8 }},
		{"until just before a run", &filter{Until: at(9*time.Second - 1)}, func(i int) bool { return i <= 8 }},
		{"until the year 9999", &filter{Until: timestamppb.New(time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC))}, func(int) bool { return true }},
	}, {
		{"two statuses", &filter{Statuses: []string{"RUNNING", "queued"}}, func(i int) bool { return i%2 == 0 }},
		{"a final status", &filter{Statuses: []string{"CANCELLED"}}, func(i int) bool { return i%2 == 1 }},
	}, {
		{"two workflows", &filter{WorkflowIds: []string{id("a"), id("c")}}, func(i int) bool { return i%3 != 1 }},
		{"an unknown workflow", &filter{WorkflowIds: []string{noSuchID}}, func(int) bool { return false }},
	}, {
		{"two pairs of metadata", &filter{AdditionalMetadata: []string{"team:t1", "size:s1"}}, func(i int) bool { return i/2%2 == 1 && i/3%2 == 1 }},
	}}
}

// changeRuns cancels or replays runs, and returns the sorted IDs in the answer.
func (f *fixture) changeRuns(replay bool, ids []string, filter *compatv1.TasksFilter) []string {
	f.t.Helper()
	if replay {
		got, err := f.client.Admin.ReplayTasks(f.t.Context(), &compatv1.ReplayTasksRequest{ExternalIds: ids, Filter: filter})
		f.must(got, err)
		return slices.Sorted(slices.Values(got.GetReplayedTasks()))
	}
	got, err := f.client.Admin.CancelTasks(f.t.Context(), &compatv1.CancelTasksRequest{ExternalIds: ids, Filter: filter})
	f.must(got, err)
	return slices.Sorted(slices.Values(got.GetCancelledTasks()))
}

// The test uses each condition alone, and together with the first condition of each other field.
func TestFilterSelectsRunsThatMeetAllConditions(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f, runs, fields := startRunsToFilter(t)
		var cases []filterCondition
		for i, conditions := range fields {
			cases = append(cases, conditions...)
			for _, earlier := range fields[:i] {
				a, b := earlier[0], conditions[0]
				both := proto.CloneOf(a.filter)
				proto.Merge(both, b.filter)
				cases = append(cases, filterCondition{a.name + " and " + b.name, both, func(i int) bool { return a.selects(i) && b.selects(i) }})
			}
		}
		saved := f.cluster.View()
		for _, c := range cases {
			for _, replay := range []bool{false, true} {
				f.cluster.Restore(saved, f.cluster.View().Era()+1)
				var want []string
				for i, run := range runs {
					// A replay selects unfinished runs only if the filter names their status.
					if ended := i%2 == 1; c.selects(i) && (ended == replay || replay && len(c.filter.GetStatuses()) > 0) {
						want = append(want, run)
					}
				}
				if got := f.changeRuns(replay, nil, c.filter); !slices.Equal(got, slices.Sorted(slices.Values(want))) {
					t.Errorf("%s, replay %t: got %q, want %q of %q", c.name, replay, got, want, runs)
				}
			}
		}
	})
}

func TestIDsAndFilterAddUp(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f, runs, _ := startRunsToFilter(t)
		lastTwo := &compatv1.TasksFilter{Since: timestamppb.New(f.cluster.Wall().Add(-2 * time.Second))}
		for _, c := range []struct {
			replay   bool
			id, want []string
		}{
			{true, runs[1:2], []string{runs[1], runs[11]}},
			{false, runs[:1], []string{runs[0], runs[10], runs[11]}}, // the replay has queued the last run again
		} {
			if got := f.changeRuns(c.replay, c.id, lastTwo); !slices.Equal(got, slices.Sorted(slices.Values(c.want))) {
				t.Errorf("replay %t: got %q, want %q", c.replay, got, c.want)
			}
		}
	})
}

// The number of runs in one command is limited, so each call needs several commands.
func TestFilterSelectsMoreRunsThanFitIntoOneCommand(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		const number, red = 2001, `{"team":"red"}`
		f := newFixture(t, oneTaskWorkflow("w"), oneTaskWorkflow("other"))
		start := func(n int, workflow, metadata string) (ids []string) {
			var runs []*limpetv1.RunSpec
			for i := range n {
				ids = append(ids, uuid.NewString())
				runs = append(runs, &limpetv1.RunSpec{RunId: ids[i], Workflow: workflow, Input: []byte("{}"), Metadata: []byte(metadata)})
			}
			f.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: string(f.cluster.Tenant), Runs: runs}}})
			return ids
		}
		start(1, "w", red) // too early
		f.cluster.Advance(time.Second)
		now := timestamppb.New(f.cluster.Wall())
		start(1, "other", red)
		want := slices.Sorted(slices.Values(start(number, "w", red)))
		start(1, "w", `{"team":"blue"}`)
		f.cluster.Advance(time.Second)
		start(1, "w", red) // too late

		w, _ := f.cluster.View().Workflow(f.cluster.Tenant, "w")
		filter := &compatv1.TasksFilter{Since: now, Until: now, WorkflowIds: []string{string(w.ID)}, AdditionalMetadata: []string{"team:red"}}
		for _, c := range []struct {
			replay bool
			status string
			live   int
		}{{false, "QUEUED", 4}, {true, "CANCELLED", 4 + number}} {
			filter.Statuses = []string{c.status}
			got := f.changeRuns(c.replay, nil, filter)
			if live := f.cluster.View().Counts().LiveRuns; !slices.Equal(got, want) || live != c.live {
				t.Errorf("replay %t: %d runs were changed and %d are unfinished, want %d and %d", c.replay, len(got), live, number, c.live)
			}
		}
	})
}
