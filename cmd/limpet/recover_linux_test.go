package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/internal/testkit"
)

// The test recovers a cluster in both ways: from a backup, and from a remaining node.
func TestRecoverFromBackupAndFromRemainingNode(t *testing.T) {
	t.Parallel()
	b := &testNode{T: t, dir: filepath.Join(t.TempDir(), "data"), name: "node-1"}
	grpc, backup, token := testkit.FreeAddr(t), filepath.Join(t.TempDir(), "backup"), filepath.Join(b.dir, "admin.token")
	b.args = []string{"--grpc", grpc}
	try := func(code int, want string, args ...string) {
		t.Helper()
		if got, out, errs := runCLI(t, append(args, "--addr", grpc, "--token-file", token)...); got != code || !strings.Contains(out+errs, want) {
			t.Errorf("%q: exit %d with %s%s, want %d with %q", args, got, out, errs, code, want)
		}
	}
	b.run(func() {
		try(exitOK, backup+": seq ", "snapshot", "save", backup)
		code, out, errs := runCLI(t, "snapshot", "restore", backup, "--addr", grpc, "--token-file", token)
		for _, want := range []string{
			"restored " + backup + ": 0 unfinished runs, 0 pins, 0 workers. Only tokens of cluster",
			"are valid now. Within seconds, each node writes a new admin token to its data directory: admin.token",
		} {
			if code != exitOK || !strings.Contains(out, want) {
				t.Errorf("restore: exit %d with %s%s, want %q", code, out, errs, want)
			}
		}
	})
	try(exitConflict, "nothing was changed: to recover the cluster with only node-1, add --yes", "recover", b.dir)
	try(exitConflict, "Remaining nodes: node-1. Lost nodes: -.", "recover", b.dir)
	try(exitOK, `"recovered": true`, "recover", b.dir, "--yes", "-o", "json")
	if err := os.Remove(token); err != nil { // a new file shows that the node serves
		t.Fatal(err)
	}
	b.run(func() {
		for leads := false; !leads; {
			_, out, _ := runCLI(t, "cluster", "status", "--addr", grpc, "--token-file", token)
			leads = strings.Contains(out, "leader node-1")
		}
	})
}
