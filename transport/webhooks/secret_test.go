package webhooks_test

import (
	"bytes"
	"slices"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/trigger"
	"github.com/limpet-dev/limpet/internal/node/secret"
	"github.com/limpet-dev/limpet/transport/webhooks"
)

const tenant = "11111111-1111-4111-8111-111111111111"

// newMachine returns a state machine with one webhook.
func newMachine(t *testing.T, keys *secret.Keys) *fsm.Machine {
	t.Helper()
	m, id, event := fsm.NewMachine(), "0190a5c2-7b1e-7c3a-9d4e-5f6a7b8c9d0e", "'k'"
	sealed, err := webhooks.EncryptSecret(keys, id, key)
	if err != nil {
		t.Fatal(err)
	}
	apply(t, m, &limpetv1.Command{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{TenantId: tenant, ClusterId: "c", KeyId: "k", Key: []byte{1}, Level: state.NewestLevel}}})
	apply(t, m, &limpetv1.Command{Kind: &limpetv1.Command_PutWebhook{PutWebhook: &limpetv1.PutWebhook{
		TenantId: tenant, Name: "w", WebhookId: id, EventKey: &event, Auth: &limpetv1.WebhookAuth{Type: 2, Header: "X-Key", Secret: sealed},
	}}})
	return m
}

func apply(t *testing.T, m *fsm.Machine, c fsm.Command) {
	t.Helper()
	for _, r := range m.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: 1}, Commands: []fsm.Command{c}}).Results {
		if r.Refusal != nil {
			t.Fatal(r.Refusal)
		}
	}
}

func findWebhook(t *testing.T, m *fsm.Machine) *trigger.Webhook {
	t.Helper()
	x, _ := m.View().Tenant(tenant)
	w, ok := x.Webhooks.Find("w")
	if !ok {
		t.Fatal("the webhook does not exist")
	}
	return w
}

func TestSnapshotContainsNoSecret(t *testing.T) {
	keys := secret.NewKeys(bytes.Repeat([]byte{1}, 32), nil)
	m := newMachine(t, keys)
	var snapshot bytes.Buffer
	if err := m.View().WriteSnapshot(&snapshot); err != nil {
		t.Fatal(err)
	}
	if bytes.Contains(snapshot.Bytes(), []byte(key)) {
		t.Error("the snapshot contains the unencrypted secret")
	}
	if text, current, err := webhooks.DecryptSecret(keys, findWebhook(t, m)); string(text) != key || !current || err != nil {
		t.Errorf("got secret %q, %t, %v", text, current, err)
	}
}

func TestNewClusterKeyReencryptsSecrets(t *testing.T) {
	old, next := bytes.Repeat([]byte{1}, 32), bytes.Repeat([]byte{2}, 32)
	keys, s := secret.NewKeys(old, nil), webhooks.SecretRotator{}
	m := newMachine(t, keys)
	if due, errs := s.Rotate(m.View(), keys); len(due)+len(errs) > 0 {
		t.Fatalf("got %v, %v without a new key, want nothing", due, errs)
	}
	keys.Set(next, [][]byte{old})
	due, errs := s.Rotate(m.View(), keys)
	if len(due) != 1 || len(errs) > 0 {
		t.Fatalf("got %v, %v with a new key, want 1 command", due, errs)
	}
	if again, errs := s.Rotate(m.View(), keys); len(again)+len(errs) > 0 {
		t.Errorf("got %v, %v although nothing has changed", again, errs)
	}
	s.Reset()
	if again, _ := s.Rotate(m.View(), keys); len(again) != 1 {
		t.Errorf("got %v from the repeated check, want 1 command", again)
	}
	apply(t, m, &limpetv1.Command{Kind: &limpetv1.Command_PutWebhook{PutWebhook: due[0]}})
	keys.Set(next, nil)
	if text, current, err := webhooks.DecryptSecret(keys, findWebhook(t, m)); string(text) != key || !current || err != nil {
		t.Errorf("got secret %q, %t, %v without the old key", text, current, err)
	}
	if due, errs := s.Rotate(m.View(), keys); len(due)+len(errs) > 0 {
		t.Errorf("got %v, %v after the command was applied, want nothing", due, errs)
	}
	keys.Set(old, nil)
	if due, errs := s.Rotate(m.View(), keys); len(due) > 0 || len(errs) != 1 {
		t.Errorf("got %v, %v with a wrong key, want 1 error", due, errs)
	}
}

// A new cluster key requires that all secrets are encrypted again. A secret that already uses the new key, or that
// can't be decrypted, must not prevent this for the others.
func TestReencryptionSkipsBrokenSecrets(t *testing.T) {
	old, next, lost := bytes.Repeat([]byte{1}, 32), bytes.Repeat([]byte{2}, 32), bytes.Repeat([]byte{3}, 32)
	m, event := newMachine(t, secret.NewKeys(old, nil)), "'k'"
	for i, with := range [][]byte{next, lost, old} { // these webhooks are processed before the webhook w, because the list is sorted by name
		name := string(rune('a' + i))
		id := "0190a5c2-7b1e-7c3a-9d4e-5f6a7b8c9d1" + name
		sealed, err := webhooks.EncryptSecret(secret.NewKeys(with, nil), id, key)
		if err != nil {
			t.Fatal(err)
		}
		apply(t, m, &limpetv1.Command{Kind: &limpetv1.Command_PutWebhook{PutWebhook: &limpetv1.PutWebhook{
			TenantId: tenant, Name: name, WebhookId: id, EventKey: &event, Auth: &limpetv1.WebhookAuth{Type: 2, Header: "X-Key", Secret: sealed},
		}}})
	}
	due, errs := new(webhooks.SecretRotator).Rotate(m.View(), secret.NewKeys(next, [][]byte{old}))
	var names []string
	for _, x := range due {
		names = append(names, x.GetName())
	}
	if !slices.Equal(names, []string{"c", "w"}) || len(errs) != 1 {
		t.Errorf("got commands for %q, and errors %v", names, errs)
	}
}

// A development node has no cluster key, so it stores secrets as they are. This must also work for a secret that looks
// like an encrypted one.
func TestSecretWithoutClusterKey(t *testing.T) {
	sealed, err := webhooks.EncryptSecret(nil, "i", "sealed1:x")
	if err != nil {
		t.Fatal(err)
	}
	if text, _, err := webhooks.DecryptSecret(nil, &trigger.Webhook{ID: "i", Auth: trigger.WebhookAuth{Secret: sealed}}); err != nil || string(text) != "sealed1:x" {
		t.Errorf("got secret %q, %v", text, err)
	}
}
