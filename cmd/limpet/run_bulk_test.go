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

// leveledNode is a bulkNode that reports a level.
type leveledNode struct {
	bulkNode

	level int32
}

func (n *leveledNode) GetCaller(context.Context, *limpetv1.GetCallerRequest) (*limpetv1.GetCallerResponse, error) {
	return &limpetv1.GetCallerResponse{NodeLevel: n.level}, nil
}

func (*leveledNode) GetClusterStatus(context.Context, *limpetv1.GetClusterStatusRequest) (*limpetv1.GetClusterStatusResponse, error) {
	return &limpetv1.GetClusterStatusResponse{}, nil
}

// An old node ignores conditions that it doesn't know, so the command would cancel too many runs.
func TestCommandsRefuseNodesBeforeThePreviousRelease(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		level     int32
		member    limpetv1.MemberServer
		isRefused bool
	}{
		"level 9":  {0, limpetv1.UnimplementedMemberServer{}, true},
		"level 10": {0, memberOfLevel10{}, false},
		"level 11": {11, limpetv1.UnimplementedMemberServer{}, false},
	} {
		node := &leveledNode{bulkNode: bulkNode{requestIDs: map[string]bool{}}, level: c.level}
		flags := []string{"--addr", serveNode(t, node, c.member), "--token", "x"}
		code, _, errs := runCLI(t, append([]string{"run", "cancel", "--until", "1h", "--yes"}, flags...)...)
		node.mu.Lock()
		if (code == exitConflict) != c.isRefused || (len(node.requestIDs) == 0) != c.isRefused || strings.Contains(errs, "upgrade the nodes") != c.isRefused {
			t.Errorf("%s: exit %d after %d cancellations: %s", name, code, len(node.requestIDs), errs)
		}
		node.mu.Unlock()
		for _, command := range []string{"status", "upgrade-status"} {
			runSuccessfully(t, append([]string{"cluster", command}, flags...)...)
		}
	}
}

// silentMember is a node that fails before it has answered the question about its level.
type silentMember struct {
	limpetv1.UnimplementedMemberServer
}

func (silentMember) CreateUrl(context.Context, *limpetv1.CreateUrlRequest) (*limpetv1.CreateUrlResponse, error) {
	return nil, status.Error(codes.Unavailable, "the node is stopping")
}

func TestCommandsDontUseANodeOfUnknownLevel(t *testing.T) {
	t.Parallel()
	node := &leveledNode{bulkNode: bulkNode{requestIDs: map[string]bool{}}}
	code, _, errs := runCLI(t, "run", "cancel", "--until", "1h", "--yes", "--addr", serveNode(t, node, silentMember{}), "--token", "x")
	node.mu.Lock()
	defer node.mu.Unlock()
	if code != exitUnavailable || len(node.requestIDs) != 0 {
		t.Errorf("exit %d after %d cancellations: %s", code, len(node.requestIDs), errs)
	}
}
