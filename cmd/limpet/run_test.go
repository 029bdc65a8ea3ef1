package main

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

func TestTheEventsOfARunArePrintedIfAskedFor(t *testing.T) {
	var out bytes.Buffer
	c := &client{io: stdio{strings.NewReader(""), &out, &out}}
	task := &limpetv1.TaskRunInfo{Name: "pack", Status: "completed", Attempt: 1}
	res := &limpetv1.GetRunResponse{Run: &limpetv1.RunInfo{Id: "r"}, Tasks: []*limpetv1.TaskRunInfo{task}}
	if err := c.showRun(res); err != nil || strings.Contains(out.String(), "EVENT") {
		t.Fatalf("without events, it prints %s, %v", out.String(), err)
	}
	task.Events = []*limpetv1.TaskEventInfo{{AtMs: 1500, Code: "FAILED", Text: "failed: the worker reported an error", Error: "no paper", WorkerName: "gpu-1"}}
	out.Reset()
	if err := c.showRun(res); err != nil {
		t.Fatal(err)
	}
	lines := strings.Split(strings.TrimSpace(out.String()), "\n")
	got := strings.Join(strings.Fields(lines[len(lines)-1]), " ")
	if want := "00:00:01.500 pack 1 FAILED gpu-1 failed: the worker reported an error: no paper"; got != want {
		t.Errorf("the event is printed as %q, want %q", got, want)
	}
}

func TestACallShowsItsLastSteps(t *testing.T) {
	var out bytes.Buffer
	c := &client{io: stdio{strings.NewReader(""), &out, &out}}
	res := &limpetv1.GetRunResponse{Run: &limpetv1.RunInfo{Id: "r"}, Steps: []*limpetv1.StepInfo{
		{Kind: "STEP", Number: 4, Text: "plan", Status: "DONE", StartedMs: 1500, EndedMs: 1750, Result: "7", IsFromEarlierAttempt: true},
		{Kind: "STEP", Number: 5, Text: "pay", Status: "INTERRUPTED", StartedMs: 2000, Attempt: 1, IsFromEarlierAttempt: true},
		{Kind: "STEP", Number: 6, Text: "mail\x1b[2J", Status: "FAILED", StartedMs: 3000, EndedMs: 5000, Attempt: 2, Error: "full"},
	}}
	if err := c.showRun(res); err != nil || strings.Contains(out.String(), "\x1b") {
		t.Fatalf("got the error %v, or a control character in %q", err, out.String())
	}
	got := strings.Join(strings.Fields(out.String()), " ")
	for _, want := range []string{
		"plan DONE an earlier run 00:00:01.500 250ms 7", "pay INTERRUPTED attempt 1 00:00:02.000 - ",
		"FAILED this attempt 00:00:03.000 2s full", "the 3 earlier step(s)",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("the output lacks %q:\n%s", want, out.String())
		}
	}
}

// endlessRunsClient is a fake client of a cluster with an endless list of runs. It returns up to three runs per call, as a
// node does when it has searched its maximum number of runs.
type endlessRunsClient struct{ limpetv1.AdminClient }

func (endlessRunsClient) ListRuns(_ context.Context, r *limpetv1.ListRunsRequest, _ ...grpc.CallOption) (*limpetv1.ListRunsResponse, error) {
	out := &limpetv1.ListRunsResponse{Next: r.GetCursor() + "x", More: true}
	for range min(3, r.GetLimit()) {
		out.Runs = append(out.Runs, &limpetv1.RunInfo{Id: r.GetCursor()})
	}
	return out, nil
}

// A command that cancels runs by a filter must not cancel more runs than --limit allows.
func TestRunFilterRespectsLimit(t *testing.T) {
	for limit := range int32(8) {
		f := &runFilter{limit: limit + 1}
		if runs, more, err := f.list(t.Context(), endlessRunsClient{}); len(runs) != int(limit)+1 || !more || err != nil {
			t.Errorf("with --limit %d, got %d runs, more: %t, %v", f.limit, len(runs), more, err)
		}
	}
}

// pagedRunsClient is a fake client of a cluster with the given number of runs. It returns up to page runs per call.
type pagedRunsClient struct {
	limpetv1.AdminClient

	runs, page int
}

func (s pagedRunsClient) ListRuns(_ context.Context, r *limpetv1.ListRunsRequest, _ ...grpc.CallOption) (*limpetv1.ListRunsResponse, error) {
	from, _ := strconv.Atoi(r.GetCursor())
	out, to := &limpetv1.ListRunsResponse{}, min(s.runs, from+min(s.page, int(r.GetLimit())))
	for i := from; i < to && r.GetWorkflow() == "w"; i++ {
		out.Runs = append(out.Runs, &limpetv1.RunInfo{Id: strconv.Itoa(i)})
	}
	if to < s.runs {
		out.More, out.Next = true, strconv.Itoa(to)
	}
	return out, nil
}

// If a list needs several calls, it must contain each matching run once.
func TestRunListDoesNotDependOnPageSize(t *testing.T) {
	for runs := range 8 {
		for page := 1; page < 5; page++ {
			for limit := 1; limit < 10; limit++ {
				f := &runFilter{workflow: "w", limit: int32(limit)}
				list, more, err := f.list(t.Context(), pagedRunsClient{runs: runs, page: page})
				var got, want []string
				for _, r := range list {
					got = append(got, r.GetId())
				}
				for i := range min(runs, limit) {
					want = append(want, strconv.Itoa(i))
				}
				if !slices.Equal(got, want) || more != (runs > limit) || err != nil {
					t.Errorf("%d runs, %d per page, --limit %d: got %v, more: %t, %v", runs, page, limit, got, more, err)
				}
			}
		}
	}
}

// Without --limit, `run cancel` must change all runs that match the filter, even if there are more
// than 1,000.
func TestAFilterSelectsAllRunsUnlessThereIsALimit(t *testing.T) {
	const runs = 2500
	for limit, want := range map[string]int{"": runs, "10": 10} {
		b, cmd := &runSelection{}, &cobra.Command{}
		b.bind(cmd)
		args := []string{"--workflow", "w"}
		if limit != "" {
			args = append(args, "--limit", limit)
		}
		if err := errors.Join(cmd.ParseFlags(args), cmd.ValidateArgs(nil)); err != nil {
			t.Fatal(err)
		}
		got, more, err := b.selectUnfinishedRuns(t.Context(), pagedRunsClient{runs: runs, page: 1000})
		if len(got) != want || more != (want < runs) || err != nil {
			t.Errorf("with the limit %q, it selects %d runs, more: %t, %v", limit, len(got), more, err)
		}
	}
}

// freeRunClient lists an ordinary run and a free run.
type freeRunClient struct{ limpetv1.AdminClient }

func (freeRunClient) ListRuns(context.Context, *limpetv1.ListRunsRequest, ...grpc.CallOption) (*limpetv1.ListRunsResponse, error) {
	return &limpetv1.ListRunsResponse{Runs: []*limpetv1.RunInfo{{Id: "free", FreesKey: true}, {Id: "call"}}}, nil
}

// Nodes refuse to cancel a free run, which would make the command fail.
func TestAFilterNeverSelectsFreeRunsToCancel(t *testing.T) {
	b := &runSelection{runFilter: runFilter{status: "queued", limit: 10}}
	if got, _, err := b.selectUnfinishedRuns(t.Context(), freeRunClient{}); len(got) != 1 || got[0].GetId() != "call" || b.omittedFreeRuns != 1 || err != nil {
		t.Errorf("got %v, %v; want only the call", got, err)
	}
}

func TestWorkerFilter(t *testing.T) {
	w := &limpetv1.WorkerInfo{Lease: "live", Mode: "active", Node: "node-1", Labels: []string{"gpu=a100", "zone=x"}}
	for _, c := range []struct {
		f    workerFilter
		want bool
	}{
		{workerFilter{}, true},
		{workerFilter{lease: "LIVE", mode: "active", node: "node-1", labels: []string{"gpu=a100", "zone=x"}}, true},
		{workerFilter{lease: "lost"}, false},
		{workerFilter{mode: "paused"}, false},
		{workerFilter{node: "node-2"}, false},
		{workerFilter{labels: []string{"gpu=a100", "zone=y"}}, false},
		{workerFilter{labels: []string{"zone=y", "gpu=a100"}}, false},
	} {
		if c.f.matches(w) != c.want {
			t.Errorf("%+v matches: %t", c.f, !c.want)
		}
	}
}
