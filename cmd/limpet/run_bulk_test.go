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
	"github.com/limpet-dev/limpet/cluster/levels"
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

// oldNode is a bulkNode of a release that reports its level only in the cluster's status.
type oldNode struct {
	bulkNode

	level int32
}

func (*oldNode) GetCaller(context.Context, *limpetv1.GetCallerRequest) (*limpetv1.GetCallerResponse, error) {
	return &limpetv1.GetCallerResponse{}, nil
}

func (n *oldNode) GetClusterStatus(context.Context, *limpetv1.GetClusterStatusRequest) (*limpetv1.GetClusterStatusResponse, error) {
	return &limpetv1.GetClusterStatusResponse{Level: n.level}, nil
}

// An old node ignores conditions that it doesn't know, so the command would cancel too many runs.
func TestCommandsRefuseNodesBeforeThePreviousRelease(t *testing.T) {
	t.Parallel()
	for level, isRefused := range map[int32]bool{0: true, levels.OldestPeer - 1: true, levels.OldestPeer: false} {
		node := &oldNode{bulkNode: bulkNode{requestIDs: map[string]bool{}}, level: level}
		flags := []string{"--addr", serveAdmin(t, node), "--token", "x"}
		code, _, errs := runCLI(t, append([]string{"run", "cancel", "--until", "1h", "--yes"}, flags...)...)
		node.mu.Lock()
		if (code == exitConflict) != isRefused || (len(node.requestIDs) == 0) != isRefused || strings.Contains(errs, "upgrade the nodes") != isRefused {
			t.Errorf("level %d: exit %d after %d cancellations: %s", level, code, len(node.requestIDs), errs)
		}
		node.mu.Unlock()
		for _, command := range []string{"status", "upgrade-status"} {
			runSuccessfully(t, append([]string{"cluster", command}, flags...)...)
		}
	}
}
