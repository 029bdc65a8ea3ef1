package main

import (
	"os"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
)

// sampleToken has the payload {"limpet_role":"read","token_id":"t-1","sub":"tenant"}. Its signature is invalid.
const sampleToken = "eyJhbGciOiJFUzI1NiIsImtpZCI6ImsifQ.eyJsaW1wZXRfcm9sZSI6InJlYWQiLCJ0b2tlbl9pZCI6InQtMSIsInN1YiI6InRlbmFudCJ9.eA"

// A running node must replace its admin token each time the token is revoked.
func TestEachRevokedAdminTokenIsReplaced(t *testing.T) {
	t.Parallel()
	addr, file := startTestNode(t)
	for range 2 {
		revoked := readLine(file)
		claims, err := auth.UnverifiedClaims(revoked)
		if err != nil {
			t.Fatal(err)
		}
		testkit.WaitFor(t, "the token to be listed", func() bool {
			return strings.Contains(runSuccessfully(t, "token", "list", "--addr", addr, "--token-file", file), claims.TokenID)
		})
		if code, _, errs := runCLI(t, "token", "revoke", claims.TokenID, "--yes", "--addr", addr, "--token-file", file); code != exitOK {
			t.Fatalf("token revoke: exit %d: %s", code, errs)
		}
		testkit.WaitFor(t, "a new admin token", func() bool { return readLine(file) != revoked })
		if code, _, errs := runCLI(t, "token", "list", "--addr", addr, "--token-file", file); code != exitOK {
			t.Errorf("token list with the new token: exit %d: %s", code, errs)
		}
	}
}

func TestATokenIsInspectedWithAndWithoutTheCluster(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.WriteFile("found", []byte(sampleToken+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	good, bad := (&fakeNode{text: "grafana"}).start(t), (&fakeNode{text: "token t-1 was revoked", code: codes.Unauthenticated}).start(t)
	for _, c := range []struct {
		name string
		args []string
		code int
		want string
	}{
		{"offline", []string{"found", "--offline"}, exitOK, "cluster  not checked"},
		{"one that holds", []string{"found", "--addr", good}, exitOK, "name     grafana\ncluster  grafana accepts this token"},
		{"one that was revoked", []string{"found", "--addr", bad}, exitDenied, "token t-1 was revoked"},
		{"no file", []string{"lost"}, exitUsage, `FILE "lost": `},
	} {
		code, out, errs := runCLI(t, append([]string{"token", "inspect"}, c.args...)...)
		if code != c.code || !strings.Contains(out+errs, c.want) || (code != exitUsage && !strings.Contains(out, "role     read")) {
			t.Errorf("%s: exit %d with %q and %q", c.name, code, out, errs)
		}
		if strings.Contains(out+errs, sampleToken) {
			t.Errorf("%s: the output contains the token", c.name)
		}
	}
	if code, _, errs := runCLI(t, "token", "inspect", "--token", sampleToken[:60]); code != exitUsage || !strings.Contains(errs, "malformed token") {
		t.Errorf("half a token: exit %d with %q, want exit code 2 and an error about a malformed token", code, errs)
	}
}
