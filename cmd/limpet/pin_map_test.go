package main

import (
	"context"
	"slices"
	"strconv"
	"testing"

	"google.golang.org/grpc"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// pagedClient is a fake client of a cluster. It returns only two workers per call, because nodes
// return long lists in parts.
type pagedClient struct {
	limpetv1.AdminClient
	ids []string
}

func (p pagedClient) ListWorkers(_ context.Context, r *limpetv1.ListWorkersRequest, _ ...grpc.CallOption) (*limpetv1.ListWorkersResponse, error) {
	out := &limpetv1.ListWorkersResponse{}
	for _, id := range p.ids {
		if id <= r.GetCursor() {
			continue
		}
		if len(out.GetWorkers()) == 2 {
			out.More, out.Next = true, out.GetWorkers()[1].GetId()
			break
		}
		out.Workers = append(out.Workers, &limpetv1.WorkerInfo{Id: id})
	}
	return out, nil
}

// repeatedPageClient is a fake client of a node that returns the same page of workers for every call.
type repeatedPageClient struct{ limpetv1.AdminClient }

func (repeatedPageClient) ListWorkers(context.Context, *limpetv1.ListWorkersRequest, ...grpc.CallOption) (*limpetv1.ListWorkersResponse, error) {
	return &limpetv1.ListWorkersResponse{Workers: []*limpetv1.WorkerInfo{{Id: "a"}}, More: true, Next: "a"}, nil
}

func TestRepeatedPageEndsList(t *testing.T) {
	if got, err := listAllWorkers(t.Context(), repeatedPageClient{}); err != nil || len(got) != 2 {
		t.Errorf("got %d workers, want 2; %v", len(got), err)
	}
}

func TestWorkersBeyondTheFirstPageAreListed(t *testing.T) {
	for _, ids := range [][]string{nil, {"a"}, {"a", "b"}, {"a", "b", "c"}, {"a", "b", "c", "d", "e"}} {
		got, err := listAllWorkers(t.Context(), pagedClient{ids: ids})
		if err != nil {
			t.Fatal(err)
		}
		if len(got) != len(ids) {
			t.Errorf("there are %d workers, but the list contains %d", len(ids), len(got))
		}
	}
}

// pinnedRunsClient is a fake client of a cluster with workers and pinned runs. It returns only two pins per
// call.
type pinnedRunsClient struct {
	pagedClient
	pins []*limpetv1.PinInfo
}

func (p pinnedRunsClient) ListPins(_ context.Context, r *limpetv1.ListPinsRequest, _ ...grpc.CallOption) (*limpetv1.ListPinsResponse, error) {
	from, _ := strconv.Atoi(r.GetCursor())
	to := min(from+2, len(p.pins))
	return &limpetv1.ListPinsResponse{Pins: p.pins[from:to], More: to < len(p.pins), Next: strconv.Itoa(to)}, nil
}

// Pins to a worker must be listed even if the cluster no longer knows the worker.
func TestPinsAreGroupedByWorker(t *testing.T) {
	pin := func(worker, strategy, waits string) *limpetv1.PinInfo {
		return &limpetv1.PinInfo{Worker: worker, Strategy: strategy, WaitingTask: waits, Lease: "lost"}
	}
	all, err := listWorkersWithPins(t.Context(), pinnedRunsClient{pagedClient{ids: []string{"a", "b", "c"}}, []*limpetv1.PinInfo{
		pin("b", "HARD", ""), pin("c", "SOFT", ""), pin("b", "HARD", "t"), pin("gone", "SOFT", "t"), pin("b", "SOFT", ""), pin("gone", "HARD", ""),
	}})
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, w := range all {
		got = append(got, w.Info.GetId()+w.Info.GetName()+":"+w.letters(2))
	}
	if want := []string{"b:Hh+1", "gone:sH", "c:S", "a:"}; !slices.Equal(got, want) {
		t.Errorf("got the pins %q, want %q", got, want)
	}
}

// Operators use these numbers to decide whether to move runs.
func TestSkew(t *testing.T) {
	worker := func(name, lease, mode string, free int32, hard, soft, hardWaits, softWaits int) *workerPins {
		w := &workerPins{Info: &limpetv1.WorkerInfo{Name: name, Lease: lease, Mode: mode}, FreeSlots: free}
		for strategy, counts := range map[string][2]int{"HARD": {hard, hardWaits}, "SOFT": {soft, softWaits}} {
			for i := range counts[0] + counts[1] {
				p := &limpetv1.PinInfo{Strategy: strategy}
				if i < counts[1] {
					p.WaitingTask = "t"
				}
				w.Pins = append(w.Pins, p)
			}
		}
		return w
	}
	full, idle := worker("full", "live", "active", 1, 3, 1, 2, 1), worker("idle", "live", "active", 8, 0, 1, 0, 0)
	for name, c := range map[string]struct {
		all  []*workerPins
		want pinSkew
	}{
		"nobody":        {nil, pinSkew{}},
		"nothing waits": {[]*workerPins{idle}, pinSkew{Workers: 1, Pins: 1, Mean: 1, MaxPins: 1, BusiestWorker: "idle"}},
		"two":           {[]*workerPins{idle, full}, pinSkew{Workers: 2, Pins: 8, Mean: 4, MaxPins: 7, BusiestWorker: "full", Waiting: 2, Stranded: 8}},
		"others take no work": {
			[]*workerPins{full, worker("lost", "lost", "active", 5, 2, 0, 1, 0), worker("paused", "live", "paused", 5, 2, 0, 0, 0), worker("doubted", "suspect", "active", 5, 0, 1, 0, 0), idle},
			pinSkew{Workers: 2, Pins: 8, Mean: 4, MaxPins: 7, BusiestWorker: "full", Waiting: 3, Stranded: 8, Orphaned: 4},
		},
	} {
		if got := measurePinSkew(c.all); got != c.want {
			t.Errorf("%s: %+v, want %+v", name, got, c.want)
		}
	}
}
