package auth_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/auth"
)

func TestClaimsOfTokensAndSessions(t *testing.T) {
	first, err := auth.NewKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	m := newTestMachine(t, first)
	g := newGrant()
	g.ID = "0190d3a4-0000-7000-8000-0000000000cc"
	token := issueToken(t, m.View(), g)
	want := auth.Claims{
		Tenant: tenantID, Role: auth.RoleSDK, TokenID: g.ID, ServerURL: g.ServerURL, GRPCAddress: g.GRPCAddress, KeyID: first.GetId(), TokenKeyID: first.GetId(),
		Issued: issueTime, Expires: issueTime.Add(time.Hour),
	}
	is := func(what string, got *auth.Claims, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		utc := *got
		utc.Issued, utc.Expires = got.Issued.UTC(), got.Expires.UTC()
		if !got.TokenExpires.IsZero() {
			utc.TokenExpires = got.TokenExpires.UTC()
		}
		if utc != want {
			t.Errorf("the claims of %s are\n%+v, want\n%+v", what, utc, want)
		}
	}
	shown, err := newVerifier(m.View(), issueTime).Verify(token)
	is("the token", shown, err)
	got, err := auth.VerifySignature(m.View(), issueTime.Add(2*time.Hour), token)
	is("the expired token", got, err)
	got, err = auth.UnverifiedClaims(token)
	is("the token of any cluster", got, err)

	second, err := auth.NewKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	apply(t, m, &limpetv1.Command{Kind: &limpetv1.Command_PutKey{PutKey: second}})
	session, _, err := auth.NewSession(m.View(), nil, shown, issueTime.Add(time.Minute))
	if err != nil {
		t.Fatal(err)
	}
	want.ServerURL, want.GRPCAddress, want.KeyID, want.Issued, want.TokenExpires = "", "", second.GetId(), issueTime.Add(time.Minute), want.Expires
	got, err = newVerifier(m.View(), issueTime.Add(time.Minute)).VerifySession(session)
	is("the session", got, err)
	if _, err := auth.VerifySignature(m.View(), issueTime.Add(2*time.Hour), session); flawOf(err) != auth.ClaimInvalid || !strings.Contains(err.Error(), "iss") {
		t.Errorf("an expired session is accepted as a token: %v", err)
	}
	only, err := auth.NewKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, lost := range []*limpetv1.PutKey{first, second} {
		left := map[*limpetv1.PutKey]*limpetv1.PutKey{first: second, second: first}[lost]
		other := newTestMachine(t, left)
		apply(t, other, &limpetv1.Command{Kind: &limpetv1.Command_PutKey{PutKey: only}})
		if err := newVerifier(other.View(), issueTime.Add(time.Minute)).CheckValid(got); err == nil || !strings.Contains(err.Error(), lost.GetId()) {
			t.Errorf("without the key %s, got %v for the session, want an error that names the key", lost.GetId(), err)
		}
	}
}

func TestLongTokenIsRefused(t *testing.T) {
	view, _, _ := newTestState(t)
	for size, want := range map[int]auth.Flaw{4096: auth.TokenMalformed, 4097: auth.TokenTooLong} {
		if _, err := newVerifier(view, issueTime).Verify(strings.Repeat("x", size)); flawOf(err) != want {
			t.Errorf("token with %d bytes: got %v, want %q", size, err, want)
		}
	}
}

// After a restore from a backup, a new era begins, and attempt numbers repeat. So a proof is valid only in its own era.
// In the first era, the proofs are the same as those of builds without eras.
func TestProofDependsOnEra(t *testing.T) {
	view, _, _ := newTestState(t)
	a := auth.NewAttemptProver(func() state.View { return view }, nil)
	proofs := []string{a.Proof(0, "t", 1), a.Proof(1, "t", 1), a.Proof(2, "t", 1), a.Proof(3, "t", 1)}
	if proofs[0] != proofs[1] || len(slices.Compact(slices.Clone(proofs))) != 3 || a.Proves(proofs[2], 3, "t", 1) || !a.Proves(proofs[2], 2, "t", 1) {
		t.Errorf("the proofs of four eras are %q", proofs)
	}
	for text, want := range map[string]bool{proofs[0]: true, "": false, "0190d3a4-0000-7000-8000-0000000000aa": false} {
		if auth.HasProofFormat(text) != want {
			t.Errorf("%q has the format of a proof: %t", text, !want)
		}
	}
	if at := auth.NewAttemptProver(fsm.NewMachine().View, nil).KeyCreated(); at != 1<<63-1 {
		t.Errorf("a node without keys accepts proofs since %d", at)
	}
}

func TestNeedListsSufficientRoles(t *testing.T) {
	worker := &auth.Claims{Role: auth.RoleWorker}
	for call, want := range map[string]string{
		"GET /api/v1/stable/tasks/{task}": "read", "POST /api/v1/stable/tenants/{tenant}/tasks/cancel": "client", "POST /api/v1/stable/tenants/{tenant}/webhooks/{webhook}": "none",
	} {
		need := auth.RequiredPermissions(call)
		if need.String() != want || need.Reads() != (want == "read") {
			t.Errorf("%s needs %q, and Reads returns %t", call, need, need.Reads())
		}
		if err := worker.Require(need); (err == nil) != (want == "none") || err != nil && (!strings.Contains(err.Error(), "worker") || !strings.Contains(err.Error(), "--role "+want)) {
			t.Errorf("a worker that calls %s gets %v", call, err)
		}
	}
	var operators []auth.Role
	for _, r := range auth.Roles() {
		if (&auth.Claims{Role: r}).Operates() {
			operators = append(operators, r)
		}
	}
	if !slices.Equal(operators, []auth.Role{auth.RoleOperate, auth.RoleAdmin}) || auth.Role("x").Valid() || auth.RoleNames() != "worker, read, client, sdk, operate or admin" {
		t.Errorf("the roles are %s, and the operators among them are %q", auth.RoleNames(), operators)
	}
}
