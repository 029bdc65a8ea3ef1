package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// A node must refuse inputs before they fill its memory. Otherwise, the system would kill the node, and would kill it
// again after each restart, because the node then loads all accepted inputs.
func TestNodeWithLittleMemoryRefusesRunsAndRestarts(t *testing.T) {
	t.Parallel()
	b := &testNode{T: t, dir: filepath.Join(t.TempDir(), "data"), name: "node-1", env: []string{"GOMEMLIMIT=128MiB"}}
	addr, token := testkit.FreeAddr(t), filepath.Join(b.dir, "admin.token")
	b.args = []string{"--grpc", addr}
	conn, err := grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithDefaultCallOptions(grpc.WaitForReady(true)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	api := compatv1.NewAdminServiceClient(conn)
	call := func() context.Context {
		return metadata.AppendToOutgoingContext(t.Context(), "authorization", "Bearer "+readLine(token))
	}
	const size = 4_000_000
	input := []byte(`{"x":"` + strings.Repeat("x", size) + `"}`)
	start := func() error {
		_, err := api.TriggerWorkflowRun(call(), &compatv1.TriggerWorkflowRunRequest{WorkflowName: "w", Input: input})
		return err
	}
	live := func(want int) {
		t.Helper()
		code, out, errs := runCLI(t, "cluster", "status", "-o", "json", "--addr", addr, "--token-file", token)
		if !strings.Contains(out, fmt.Sprintf(`"live_runs": %d,`, want)) {
			t.Errorf("exit %d, want %d live runs: %s%s", code, want, out, errs)
		}
	}
	accepted := 0
	first, log := b.serverCommand(b.args...), &bytes.Buffer{}
	first.Stderr = log
	if err := first.Start(); err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- first.Wait() }()
	b.awaitToken(ended, log)
	if _, err := api.PutWorkflow(call(), &compatv1.CreateWorkflowVersionRequest{Name: "w", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "t", Action: "w:t"}}}); err != nil {
		t.Fatal(err)
	}
	for err = start(); err == nil && accepted < 30; err = start() {
		accepted++
	}
	// A node with 128 MiB of memory accepts up to 25 MiB of payloads.
	if accepted < 4 || accepted > 6 {
		t.Errorf("%d inputs of 4 MB were accepted, want about 6", accepted)
	}
	for _, want := range []string{"node-1", "128.0 MiB"} {
		if status.Code(err) != codes.ResourceExhausted || !strings.Contains(err.Error(), want) {
			t.Errorf("an input above the limit gives %v, want ResourceExhausted with %q in the text", err, want)
		}
	}
	live(accepted)
	if err := first.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	if err := <-ended; err == nil {
		t.Error("the killed node ended without an error")
	}
	if err := os.Remove(token); err != nil { // a new file shows that the node serves again
		t.Fatal(err)
	}

	b.run(func() {
		if err := start(); status.Code(err) != codes.ResourceExhausted {
			t.Errorf("after a crash, an input above the limit gives %v, want ResourceExhausted", err)
		}
		live(accepted)
		if code, out, errs := runCLI(t, "settings", "set", "max-live-bytes=40MiB", "--addr", addr, "--token-file", token); code != exitOK {
			t.Errorf("exit %d: %s%s, want exit 0", code, out, errs)
		}
		if err := start(); err != nil {
			t.Errorf("an input below the raised limit is refused: %v", err)
		}
		live(accepted + 1)
	})
}
