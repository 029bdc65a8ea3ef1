package webhooks

import (
	"fmt"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/trigger"
	"github.com/limpet-dev/limpet/internal/node/secret"
)

// keyPurpose identifies the encryption key for the secrets of webhooks.
const keyPurpose = "webhooks"

// secretPrefix is added before each secret when it is encrypted. A development node has no cluster key and stores
// secrets unencrypted. With this prefix, such a secret can't be mistaken for an encrypted one.
const secretPrefix = "\x00"

// EncryptSecret encrypts the secret of a webhook for the state. id is the id of the webhook.
func EncryptSecret(keys *secret.Keys, id, text string) ([]byte, error) {
	return keys.Seal(keyPurpose, id, []byte(secretPrefix+text))
}

// DecryptSecret decrypts the secret of a webhook. The result current is true if the secret is encrypted with the
// current cluster key, or if there is no cluster key.
func DecryptSecret(keys *secret.Keys, x *trigger.Webhook) (text []byte, current bool, err error) {
	text, current, err = keys.Open(keyPurpose, x.ID, x.Auth.Secret)
	if err != nil {
		return nil, false, fmt.Errorf("decrypt the secret of webhook %q: %w", x.Name, err)
	}
	return text[min(len(secretPrefix), len(text)):], current, nil
}

// SecretRotator finds secrets that must be encrypted again, because the cluster key has changed. It is not safe for
// concurrent use.
type SecretRotator struct {
	keyChanges      int // how often the cluster keys had changed at the last check
	checkedWebhooks map[state.TenantID]*trigger.WebhookList
}

// Reset makes the next call of Rotate check all webhooks. Call it if the returned commands were not applied.
func (s *SecretRotator) Reset() { s.checkedWebhooks = nil }

// Rotate returns the commands that encrypt secrets with the current cluster key. Only the leader calls it and proposes
// them. It also returns an error for each secret that this node can't decrypt. Later calls skip a tenant's webhooks
// until they or the cluster key change.
func (s *SecretRotator) Rotate(v state.View, keys *secret.Keys) (out []*limpetv1.PutWebhook, errs []error) {
	if now := keys.Changes(); now != s.keyChanges {
		s.keyChanges, s.checkedWebhooks = now, nil
	}
	done := map[state.TenantID]*trigger.WebhookList{}
	for _, t := range v.Tenants() {
		if done[t.ID] = t.Webhooks; t.Webhooks == s.checkedWebhooks[t.ID] {
			continue
		}
		for i := range t.Webhooks.All() {
			x := &t.Webhooks.All()[i]
			text, current, err := DecryptSecret(keys, x)
			if err == nil && current {
				continue
			}
			var sealed []byte
			if err == nil {
				sealed, err = keys.Seal(keyPurpose, x.ID, append([]byte(secretPrefix), text...))
			}
			if err != nil {
				errs = append(errs, err)
				continue
			}
			out = append(out, &limpetv1.PutWebhook{TenantId: string(t.ID), Name: x.Name, WebhookId: x.ID, Auth: &limpetv1.WebhookAuth{Secret: sealed}})
		}
	}
	s.checkedWebhooks = done
	return out, errs
}
