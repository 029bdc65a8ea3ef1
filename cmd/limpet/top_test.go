package main

import (
	"context"
	"testing"
	"time"

	"google.golang.org/grpc"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// pagedWorkersClient is a fake client of a cluster with two workers. It returns only one worker per call, because nodes
// return long lists in parts.
type pagedWorkersClient struct{ limpetv1.AdminClient }

func (pagedWorkersClient) GetClusterStatus(context.Context, *limpetv1.GetClusterStatusRequest, ...grpc.CallOption) (*limpetv1.GetClusterStatusResponse, error) {
	return &limpetv1.GetClusterStatusResponse{Leader: "node-1"}, nil
}

func (pagedWorkersClient) ListWorkers(_ context.Context, r *limpetv1.ListWorkersRequest, _ ...grpc.CallOption) (*limpetv1.ListWorkersResponse, error) {
	if r.GetCursor() == "" {
		return &limpetv1.ListWorkersResponse{Workers: []*limpetv1.WorkerInfo{{Id: "w1"}}, More: true, Next: "w1"}, nil
	}
	return &limpetv1.ListWorkersResponse{Workers: []*limpetv1.WorkerInfo{{Id: "w2"}}}, nil
}

func (pagedWorkersClient) ListRuns(context.Context, *limpetv1.ListRunsRequest, ...grpc.CallOption) (*limpetv1.ListRunsResponse, error) {
	return &limpetv1.ListRunsResponse{Runs: []*limpetv1.RunInfo{{Id: "r"}}}, nil
}

func (pagedWorkersClient) ListPins(context.Context, *limpetv1.ListPinsRequest, ...grpc.CallOption) (*limpetv1.ListPinsResponse, error) {
	return &limpetv1.ListPinsResponse{Pins: []*limpetv1.PinInfo{{RunId: "r"}}}, nil
}

func (pagedWorkersClient) GetOverview(context.Context, *limpetv1.GetOverviewRequest, ...grpc.CallOption) (*limpetv1.GetOverviewResponse, error) {
	return &limpetv1.GetOverviewResponse{KeyRoom: []*limpetv1.KeyRoom{{Space: "chat"}}}, nil
}

// The screen must show and count the workers of all pages, and not only of the first.
func TestTopShowsWorkersOfAllPages(t *testing.T) {
	got, err := (&topSource{&client{timeout: time.Minute}, pagedWorkersClient{}}).Look(t.Context())
	if err != nil || len(got.Workers) != 2 || got.Workers[1].GetId() != "w2" || len(got.Runs) != 1 || len(got.Pins) != 1 || len(got.KeyRoom) != 1 || got.Status.GetLeader() != "node-1" {
		t.Errorf("got %+v, %v; want both workers, one run, one pin and one class", got, err)
	}
}
