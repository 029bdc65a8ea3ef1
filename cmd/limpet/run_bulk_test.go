package main

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// bulkNode is a fake node with 80 runs. It refuses to change the half whose IDs begin with "bad".
type bulkNode struct {
	limpetv1.UnimplementedAdminServer

	mu         sync.Mutex
	requestIDs map[string]bool
}

func (*bulkNode) ListRuns(context.Context, *limpetv1.ListRunsRequest) (*limpetv1.ListRunsResponse, error) {
	out := &limpetv1.ListRunsResponse{}
	for i := range 40 {
		out.Runs = append(out.Runs, &limpetv1.RunInfo{Id: fmt.Sprint("bad-", i)}, &limpetv1.RunInfo{Id: fmt.Sprint("good-", i)})
	}
	return out, nil
}

func (n *bulkNode) change(ctx context.Context, id string) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.requestIDs[metadata.ValueFromIncomingContext(ctx, limpetv1.HeaderRequestID)[0]] = true
	if strings.HasPrefix(id, "bad") {
		return status.Error(codes.FailedPrecondition, "not this run")
	}
	return nil
}

func (n *bulkNode) CancelRun(ctx context.Context, r *limpetv1.CancelRunRequest) (*limpetv1.CancelRunResponse, error) {
	return &limpetv1.CancelRunResponse{}, n.change(ctx, r.GetId())
}

// More runs fail, and more succeed, than the command changes at a time.
func TestBulkActionContinuesAfterRunsThatFail(t *testing.T) {
	t.Parallel()
	node := &bulkNode{requestIDs: map[string]bool{}}
	code, out, errs := runCLI(t, "run", "cancel", "--workflow", "w", "--yes", "-o", "json", "--addr", serveAdmin(t, node), "--token", "x")
	var got struct {
		Cancelled []string
		Failed    int
	}
	if err := json.Unmarshal([]byte(out), &got); err != nil {
		t.Fatalf("%v in %s%s", err, out, errs)
	}
	if code != exitFailure || got.Failed != 40 || len(slices.Compact(got.Cancelled)) != 40 || strings.Contains(out, "bad-") || !strings.Contains(errs, "bad-") {
		t.Errorf("exit %d with %s%s, want exit 1, 40 changed runs, 40 failures, and the ID of one that failed", code, out, errs)
	}
	node.mu.Lock()
	defer node.mu.Unlock()
	if len(node.requestIDs) != 80 {
		t.Errorf("the calls had %d request IDs, want one for each run", len(node.requestIDs))
	}
}

// A node of an earlier release ignores conditions that it doesn't know, so the command would cancel too many runs.
func TestNewConditionsAreNotSentToAnOldNode(t *testing.T) {
	t.Parallel()
	node := &bulkNode{requestIDs: map[string]bool{}}
	code, _, errs := runCLI(t, "run", "cancel", "--until", "1h", "--yes", "--addr", serveAdmin(t, node), "--token", "x")
	node.mu.Lock()
	defer node.mu.Unlock()
	if code != exitFailure || len(node.requestIDs) != 0 || !strings.Contains(errs, "--until") {
		t.Errorf("exit %d after %d cancellations: %s", code, len(node.requestIDs), errs)
	}
}
