package main

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// retryNode is a fake node whose retry has two parts. The first attempt at the second part ends with secondErr.
type retryNode struct {
	limpetv1.UnimplementedAdminServer

	mu        sync.Mutex
	secondErr error
	cursors   []string // of the calls that change runs
}

func (n *retryNode) RetryRuns(_ context.Context, r *limpetv1.RetryRunsRequest) (*limpetv1.RetryRunsResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !r.GetPreview() {
		n.cursors = append(n.cursors, r.GetCursor())
	}
	gone := []*limpetv1.RetryNote{{Code: "STATE_GONE", Runs: 2, ExampleRun: "sticky", Text: "it is gone"}}
	if r.GetStop() == "second" {
		return &limpetv1.RetryRunsResponse{Runs: []string{"b"}, Skipped: gone}, nil
	}
	if r.GetCursor() != "second" {
		return &limpetv1.RetryRunsResponse{Runs: []string{"b"}, Tasks: 1, Skipped: gone, Start: "first", Next: "second"}, nil
	}
	if err := n.secondErr; !r.GetPreview() && err != nil {
		n.secondErr = nil
		return nil, err
	}
	return &limpetv1.RetryRunsResponse{Runs: []string{"a"}, Tasks: 2, Skipped: gone, Start: "first"}, nil
}

func TestRetryAddsUpItsParts(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		flag      string
		secondErr error
		cursors   string
		runs      []string
		failed    int
		code      int
	}{
		{"--latest", nil, "first second", []string{"a", "b"}, 4, exitFailure},
		{"--if-state-gone=skip", status.Error(codes.Unavailable, "no leader"), "first second second", []string{"a", "b"}, 0, exitOK},
		{"--if-state-gone=skip", status.Error(codes.PermissionDenied, "revoked"), "first second", []string{"b"}, 0, exitDenied},
		{"--limit=1", nil, "first", []string{"b"}, 2, exitFailure},
	} {
		node := &retryNode{secondErr: c.secondErr}
		code, out, errs := runCLI(t, "run", "retry", "--workflow", "w", c.flag, "--yes", "-o", "json", "--addr", serveAdmin(t, node), "--token", "x")
		var got struct {
			Retried []string
			Failed  int
		}
		node.mu.Lock()
		if err := json.Unmarshal([]byte(out), &got); err != nil || code != c.code || !slices.Equal(got.Retried, c.runs) || got.Failed != c.failed || strings.Join(node.cursors, " ") != c.cursors {
			t.Errorf("%+v: exit %d after the cursors %q: %s%s", c, code, node.cursors, out, errs)
		}
		node.mu.Unlock()
	}
}
