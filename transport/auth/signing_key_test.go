package auth_test

import (
	"bytes"
	"crypto/x509"
	"errors"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/internal/node/secret"
	"github.com/limpet-dev/limpet/transport/auth"
)

var (
	oldKey = bytes.Repeat([]byte{1}, 32)
	newKey = bytes.Repeat([]byte{2}, 32)
)

// newTestMachine returns the state machine of a new cluster with the given signing key.
func newTestMachine(t *testing.T, key *limpetv1.PutKey) *fsm.Machine {
	t.Helper()
	m := fsm.NewMachine()
	apply(t, m, &limpetv1.Command{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{
		TenantId: tenantID, TenantName: "default", ClusterId: clusterID,
		KeyId: key.GetId(), Key: key.GetPrivate(), PublicKey: key.GetPublic(),
	}}})
	return m
}

func apply(t *testing.T, m *fsm.Machine, c fsm.Command) {
	t.Helper()
	for _, r := range m.Apply(&fsm.Entry{Commands: []fsm.Command{c}}).Results {
		if r.Refusal != nil {
			t.Fatal(r.Refusal)
		}
	}
}

// renewKey adds the signing key that [auth.RenewKey] returns to the state, and returns the number of signing keys. It
// fails the test if no new key is due.
func renewKey(t *testing.T, m *fsm.Machine, keys *secret.Keys) int {
	t.Helper()
	due, err := auth.RenewKey(m.View(), keys)
	if err != nil || due == nil {
		t.Fatalf("the key is not renewed: %v", err)
	}
	apply(t, m, &limpetv1.Command{Kind: &limpetv1.Command_PutKey{PutKey: due}})
	if again, err := auth.RenewKey(m.View(), keys); err != nil || again != nil {
		t.Fatalf("after a renewal, another key is due: %v, %v", again, err)
	}
	return len(m.View().Keys())
}

func TestSnapshotDoesNotRevealSigningKey(t *testing.T) {
	keys := secret.NewKeys(oldKey, nil)
	key, err := auth.NewKey(keys)
	if err != nil {
		t.Fatal(err)
	}
	m := newTestMachine(t, key)
	var snapshot bytes.Buffer
	if err := m.View().WriteSnapshot(&snapshot); err != nil {
		t.Fatal(err)
	}
	copied, err := fsm.ReadSnapshot(&snapshot)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := auth.Issue(copied.View(), nil, newGrant()); err == nil || !strings.Contains(err.Error(), secret.ErrSealed.Error()) {
		t.Errorf("got %v without the cluster key, want an error", err)
	}
	if _, err := x509.ParsePKCS8PrivateKey(copied.View().Keys()[0].Private); err == nil {
		t.Error("the private key in the snapshot is not encrypted")
	}
	// A node needs the cluster key to sign tokens, but not to verify them.
	token, err := auth.Issue(copied.View(), keys, newGrant())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := newVerifier(copied.View(), issueTime).Verify(token); err != nil {
		t.Error(err)
	}
}

func TestTokensStayValidAfterClusterKeyChange(t *testing.T) {
	plain, err := auth.NewKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	plain.Public = nil // like a key from a build that encrypted no keys
	if due, err := auth.RenewKey(newTestMachine(t, plain).View(), nil); err != nil || due.GetId() != plain.GetId() || len(due.GetPublic()) == 0 {
		t.Errorf("got %v, %v without a cluster key, want the same key with its public part", due, err)
	}
	for _, c := range []struct {
		name   string
		first  *secret.Keys // nil if the signing key is not encrypted
		next   *secret.Keys
		inAll  int // number of signing keys after the change of the cluster key
		reason string
	}{
		{"a key in the clear is sealed", nil, secret.NewKeys(oldKey, nil), 1, ""},
		{"the old key is accepted beside the new one", secret.NewKeys(oldKey, nil), secret.NewKeys(newKey, [][]byte{oldKey}), 2, ""},
		{"the old key is gone", secret.NewKeys(oldKey, nil), secret.NewKeys(newKey, nil), 2, secret.ErrSealed.Error()},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := newTestMachine(t, plain)
			if c.first != nil {
				renewKey(t, m, c.first)
			}
			before, err := auth.Issue(m.View(), c.first, newGrant())
			if err != nil {
				t.Fatal(err)
			}
			if can := auth.CanSign(m.View(), c.next); can != (c.reason == "") {
				t.Errorf("before the renewal, a node with the new cluster key can sign: %v", can)
			}
			if _, err := auth.Issue(m.View(), c.next, newGrant()); c.reason != "" {
				if e, ok := errors.AsType[*auth.Error](err); !ok || e.Kind != auth.NotReady || !strings.Contains(e.Text, c.reason) {
					t.Errorf("before the renewal, a node with the new cluster key returns %v", err)
				}
			}
			if n := renewKey(t, m, c.next); n != c.inAll {
				t.Errorf("there are %d keys, want %d", n, c.inAll)
			}
			after, err := auth.Issue(m.View(), c.next, newGrant())
			if err != nil {
				t.Fatal(err)
			}
			for _, token := range []string{before, after} {
				if _, err := newVerifier(m.View(), issueTime.Add(time.Minute)).Verify(token); err != nil {
					t.Error(err)
				}
			}
		})
	}
}

// A node that was removed from the cluster still has the old cluster key and the old signing key. So does a thief who
// has copied both from a node. After a change of the cluster key, tokens with their signature must become invalid.
func TestOldClusterKeyCannotSignTokensForever(t *testing.T) {
	before, after := secret.NewKeys(oldKey, nil), secret.NewKeys(newKey, [][]byte{oldKey})
	first, err := auth.NewKey(before)
	if err != nil {
		t.Fatal(err)
	}
	m := newTestMachine(t, first)
	var snapshot bytes.Buffer
	if err := m.View().WriteSnapshot(&snapshot); err != nil {
		t.Fatal(err)
	}
	stolen, err := fsm.ReadSnapshot(&snapshot)
	if err != nil {
		t.Fatal(err)
	}
	renewKey(t, m, after)
	if _, err := auth.Issue(m.View(), before, newGrant()); err == nil {
		t.Error("the old cluster key decrypts the current signing key")
	}
	present, current := auth.NewestKeyID(m.View(), after)
	if !current || present == first.GetId() {
		t.Fatalf("the current signing key is %s (%t)", present, current)
	}
	apply(t, m, &limpetv1.Command{Kind: &limpetv1.Command_RaiseLevel{RaiseLevel: &limpetv1.RaiseLevel{Level: 5}}})
	own, err := auth.Issue(m.View(), after, newGrant())
	if err != nil {
		t.Fatal(err)
	}
	apply(t, m, &limpetv1.Command{Kind: &limpetv1.Command_RevokeToken{RevokeToken: &limpetv1.RevokeToken{TenantId: tenantID, OnlyKeyId: present}}})
	forged, err := auth.Issue(stolen.View(), before, newGrant())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := newVerifier(m.View(), issueTime.Add(time.Minute)).Verify(forged); err == nil {
		t.Error("a token with the thief's signature is valid")
	}
	if _, err := newVerifier(m.View(), issueTime.Add(time.Minute)).Verify(own); err != nil {
		t.Error(err)
	}
}

// A person with a copy of a retired signing key could log in, and renew the session forever.
func TestSessionEndsWithKeyOfItsToken(t *testing.T) {
	before, after := secret.NewKeys(oldKey, nil), secret.NewKeys(newKey, [][]byte{oldKey})
	first, err := auth.NewKey(before)
	if err != nil {
		t.Fatal(err)
	}
	m := newTestMachine(t, first)
	token, err := auth.Issue(m.View(), before, newGrant())
	if err != nil {
		t.Fatal(err)
	}
	session := func(keys *secret.Keys, c *auth.Claims) *auth.Claims {
		t.Helper()
		text, _, err := auth.NewSession(m.View(), keys, c, issueTime)
		if err != nil {
			t.Fatal(err)
		}
		if c, err = newVerifier(m.View(), issueTime).VerifySession(text); err != nil {
			t.Fatal(err)
		}
		return c
	}
	shown, err := newVerifier(m.View(), issueTime).Verify(token)
	if err != nil {
		t.Fatal(err)
	}
	early := session(before, shown)
	renewKey(t, m, after)
	present, _ := auth.NewestKeyID(m.View(), after)
	late := session(after, shown)
	again := session(after, session(after, early))
	own := session(after, &auth.Claims{Tenant: tenantID, Role: auth.RoleRead, TokenID: "a login by a provider", Expires: issueTime.Add(time.Hour)})
	apply(t, m, &limpetv1.Command{Kind: &limpetv1.Command_RaiseLevel{RaiseLevel: &limpetv1.RaiseLevel{Level: 5}}})
	apply(t, m, &limpetv1.Command{Kind: &limpetv1.Command_RevokeToken{RevokeToken: &limpetv1.RevokeToken{TenantId: tenantID, OnlyKeyId: present}}})
	for name, c := range map[string]*auth.Claims{"made after the change": late, "renewed after the change": again} {
		if err := newVerifier(m.View(), issueTime).CheckValid(c); c.KeyID != present || flawOf(err) != auth.KeyUnknown {
			t.Errorf("a session that was %s: %v", name, err)
		}
	}
	if err := newVerifier(m.View(), issueTime).CheckValid(own); err != nil {
		t.Error(err)
	}
}
