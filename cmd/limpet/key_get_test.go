package main

import (
	"context"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// keyNode is a fake node that holds only the key chat/held.
type keyNode struct {
	limpetv1.UnimplementedAdminServer

	described *limpetv1.DescribeKeyResponse
	finished  []*limpetv1.RunInfo
}

func heldKey() *limpetv1.GetStickyKeyResponse {
	return &limpetv1.GetStickyKeyResponse{Key: &limpetv1.StickyKeyInfo{Name: "chat/held", State: "idle", Worker: "w"}, FreeWorkflow: "chat-free"}
}

func (n keyNode) DescribeKey(context.Context, *limpetv1.DescribeKeyRequest) (*limpetv1.DescribeKeyResponse, error) {
	return n.described, nil
}

func (keyNode) GetStickyKey(_ context.Context, r *limpetv1.GetStickyKeyRequest) (*limpetv1.GetStickyKeyResponse, error) {
	if r.GetName() != "chat/held" {
		return nil, status.Error(codes.NotFound, "unused")
	}
	return heldKey(), nil
}

func (n keyNode) ListRuns(context.Context, *limpetv1.ListRunsRequest) (*limpetv1.ListRunsResponse, error) {
	return &limpetv1.ListRunsResponse{Runs: n.finished}, nil
}

func TestKeyGetChoosesItsPageAndExitCode(t *testing.T) {
	t.Parallel()
	type described = limpetv1.DescribeKeyResponse
	methods := []string{"say"}
	left := &described{Methods: methods, ExactName: "chat/1", Left: &limpetv1.KeyDeparture{Reason: "evicted", Text: "text", WorkerName: "one", Error: "full", FreeRun: "f"}}
	calls := []*limpetv1.RunInfo{
		{Id: "f", StickyKey: "chat/1", Status: "FAILED", FreesKey: true, Error: "full", Call: &limpetv1.CallInfo{FreeReason: "evicted"}},
		{Id: "r", StickyKey: "chat/1", Status: "COMPLETED", Call: &limpetv1.CallInfo{
			Method: "say", User: "ada", WaitUs: 1200, Times: &limpetv1.CallTimes{LoadUs: 25_000, MethodUs: 3_000_000},
		}},
	}
	for name, c := range map[string]struct {
		node        keyNode
		key, format string
		code        int
		stdout      string
	}{
		"workflow, in use":   {keyNode{described: &described{}}, "chat/held", "wide", exitOK, `saved +by a run of chat-free\n$`},
		"workflow, unused":   {keyNode{described: &described{}}, "chat/1", "wide", exitNotFound, `^$`},
		"class":              {keyNode{described: &described{InUse: heldKey(), Methods: methods}}, "chat/held", "wide", exitOK, `if the class has the hook save`},
		"stored class":       {keyNode{described: &described{InUse: heldKey(), Methods: methods, IsStoredClass: true}}, "chat/held", "wide", exitOK, `saved +in the cluster`},
		"hidden state":       {keyNode{described: &described{HidesStored: true}}, "chat/1", "json", exitOK, `"hides_stored": true`},
		"never called":       {keyNode{described: &described{Methods: methods}}, "chat/1", "wide", exitNotFound, `^$`},
		"left, for programs": {keyNode{described: left, finished: calls}, "chat/1", "json", exitNotFound, `^$`},
		"lost worker": {
			node: keyNode{described: &described{InUse: &limpetv1.GetStickyKeyResponse{Key: &limpetv1.StickyKeyInfo{State: "idle", Worker: "w", Warm: true, WorkerLost: true}}}},
			key:  "chat/1", format: "wide", stdout: `state +idle, worker away\n`,
		},
		"left": {
			node: keyNode{described: left, finished: calls}, key: "Chat/1", format: "wide", code: exitNotFound,
			stdout: `(?s)^key +chat/1.*worker one.*evicted: text.*full.*\(left: evicted\) +FAILED.*say +COMPLETED.* 1.2ms +25ms +3s +- +user ada`,
		},
	} {
		code, out, errs := runCLI(t, "key", "get", c.key, "-o", c.format, "--addr", serveAdmin(t, c.node), "--token", "x")
		if code != c.code || !regexp.MustCompile(c.stdout).MatchString(out) {
			t.Errorf("%s: got exit code %d, want %d and the output %s:\n%s%s", name, code, c.code, c.stdout, out, errs)
		}
	}
}

func TestKeyLogsPrintsTheOutputOfAPort(t *testing.T) {
	t.Parallel()
	type described = limpetv1.DescribeKeyResponse
	tokenFile := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(tokenFile, []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	loaded := &described{HasPorts: true, Ports: []*limpetv1.PortStatus{
		{Name: "own"},
		{Name: "quiet", Process: limpetv1.PortStatus_PROCESS_RUNNING},
		{Name: "web", Process: limpetv1.PortStatus_PROCESS_RUNNING, Output: "\x1b[1;33mone\x1b[m\r\n\n  \x1b[2Jtwo\n50%\r60%"},
	}}
	for _, c := range []struct {
		node           *described
		flags          string
		code           int
		stdout, stderr string
	}{
		{loaded, "--port web", exitOK, `^one\n\n  \\x1b\[2Jtwo\n50% 60%\n$`, `^$`},
		{loaded, "--port web --limit 1", exitOK, `^50% 60%\n$`, `--limit`},
		{loaded, "--port web --limit 2 -o json", exitOK, `"output": "  \\u001b\[2Jtwo\\n50%\\r60%"`, `^$`},
		{loaded, "--port quiet", exitOK, `^$`, `no output`},
		{loaded, "--port own", exitOK, `^$`, `no process`},
		{loaded, "--port wbe", exitNotFound, `^$`, `own, quiet, web`},
		{loaded, "--port=", exitNotFound, `^$`, `own, quiet, web`},
		{loaded, "--port web --follow", exitUsage, `^$`, `--follow`},
		{&described{HasPorts: true}, "--port web", exitNotFound, `^$`, `no instance`},
		{&described{HasPorts: true, PortsError: "no tunnel"}, "--port web", exitFailure, `^$`, `no tunnel`},
		{&described{}, "--port web", exitNotFound, `^$`, `no class with ports`},
	} {
		args := append([]string{"key", "logs", "chat/1", "--addr", serveAdmin(t, keyNode{described: c.node}), "--token-file", tokenFile}, strings.Fields(c.flags)...)
		code, out, errs := runCLI(t, args...)
		if code != c.code || !regexp.MustCompile(c.stdout).MatchString(out) || !regexp.MustCompile(c.stderr).MatchString(errs) {
			t.Errorf("%s: got exit code %d, %q and %q, want %d, %s and %s", c.flags, code, out, errs, c.code, c.stdout, c.stderr)
		}
	}
}
