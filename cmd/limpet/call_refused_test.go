package main

import (
	"context"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// refusingNode is a fake node whose only failed runs are refused calls.
type refusingNode struct {
	limpetv1.UnimplementedAdminServer
}

func (refusingNode) ListFailures(_ context.Context, r *limpetv1.ListRunsRequest) (*limpetv1.ListFailuresResponse, error) {
	res := &limpetv1.ListFailuresResponse{TotalRefused: 747, Refusals: []*limpetv1.RefusalCount{{Workflow: "limiter.take", Code: "too_fast", Calls: 747}}}
	if !r.GetWithoutRefused() {
		res.Groups = []*limpetv1.FailureGroup{{Count: 747}}
	}
	return res, nil
}

func (refusingNode) GetRun(context.Context, *limpetv1.GetRunRequest) (*limpetv1.GetRunResponse, error) {
	return &limpetv1.GetRunResponse{Run: &limpetv1.RunInfo{Status: "FAILED", Refusal: "too_fast", Call: &limpetv1.CallInfo{Method: "take"}}}, nil
}

func TestRefusedCallsShowTheirCodeAndNoRetry(t *testing.T) {
	t.Parallel()
	addr := serveAdmin(t, refusingNode{})
	for line, want := range map[string]string{
		"run failures": "747 too_fast", "run failures -o jsonl": `"count":747`, "run get 1": "too_fast", "run get 1 -o wide": "FAILED",
	} {
		code, out, errs := runCLI(t, append(strings.Fields(line), "--addr", addr, "--token", "x")...)
		if code != exitOK || !strings.Contains(out+errs, want) || strings.Contains(out+errs, "retry") {
			t.Errorf("%s: got exit code %d, want %q and no retry in:\n%s%s", line, code, want, out, errs)
		}
	}
}
