package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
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
		try(exitOK, backup, "snapshot", "save", backup)
		try(exitOK, "admin.token", "snapshot", "restore", backup)
	})
	try(exitConflict, "--yes", "recover", b.dir)
	try(exitConflict, `"recovered": false`, "recover", b.dir, "-o", "json")
	// The second directory can't be opened. The command must leave the first one unchanged, and unlock it.
	before, empty := describeRecovery(t, b.dir), t.TempDir()
	try(exitConflict, empty, "recover", b.dir, empty, "--yes")
	if after := describeRecovery(t, b.dir); !reflect.DeepEqual(after, before) || !slices.Equal(after.Nodes, []string{"node-1"}) || after.GivenUp != "" {
		t.Errorf("a recovery would use %+v and then %+v, want the same log of node-1, and no lost nodes", before, after)
	}
	try(exitOK, `"recovered": true`, "recover", b.dir, "--yes", "-o", "json")
	if err := os.Remove(token); err != nil { // a new file shows that the node serves
		t.Fatal(err)
	}
	b.run(func() {
		testkit.WaitFor(t, "the node to lead", func() bool {
			_, out, _ := runCLI(t, "cluster", "status", "--addr", grpc, "--token-file", token, "-o", "json")
			return strings.Contains(out, `"leader": "node-1"`)
		})
	})
}

// recoveryFacts contains fields of the output of `limpet recover`.
type recoveryFacts struct {
	Index, Term int
	Nodes       []string
	GivenUp     string `json:"given_up"`
}

func describeRecovery(t *testing.T, dir string) (facts recoveryFacts) {
	t.Helper()
	if _, out, errs := runCLI(t, "recover", dir, "-o", "json"); json.Unmarshal([]byte(out), &facts) != nil {
		t.Fatalf("recover prints %s%s", out, errs)
	}
	return facts
}
