package server

import (
	"context"
	"time"

	"github.com/hashicorp/go-hclog"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster"
	"github.com/limpet-dev/limpet/internal/node/secret"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/webhooks"
)

// renewKeys encrypts secrets with the current cluster key while this node is the leader. After a change of the cluster
// key, it encrypts the secrets of webhooks again, and creates a new key that signs tokens. It also encrypts a signing
// key that an earlier release stored in plain text. It returns when ctx is done.
func renewKeys(ctx context.Context, node *cluster.Node, keys *secret.Keys, log hclog.Logger) {
	const every = time.Second
	tick := time.NewTicker(every)
	defer tick.Stop()
	said, webhooks := "", webhooks.SecretRotator{}
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if !node.Leading() {
			continue
		}
		reencryptWebhookSecrets(ctx, node, keys, &webhooks, log)
		if err := renewSigningKey(ctx, node, keys, log); err != nil && ctx.Err() == nil && err.Error() != said {
			said = err.Error()
			log.Warn("could not yet encrypt the token signing key with the current cluster key; trying again", "error", err)
		}
	}
}

// reencryptWebhookSecrets encrypts secrets of webhooks again that are encrypted with an earlier cluster key.
func reencryptWebhookSecrets(ctx context.Context, node *cluster.Node, keys *secret.Keys, of *webhooks.SecretRotator, log hclog.Logger) {
	due, errs := of.Rotate(node.View(), keys)
	for _, err := range errs {
		log.Error("requests to a webhook are refused; delete the webhook, and create it again", "error", err)
	}
	for _, c := range due {
		res, err := node.Propose(ctx, &limpetv1.Command{Kind: &limpetv1.Command_PutWebhook{PutWebhook: c}})
		if err == nil && res.Refusal != nil {
			err = res.Refusal
		}
		if err != nil {
			log.Warn("could not yet encrypt the secret of a webhook with the current cluster key; trying again", "webhook", c.GetName(), "error", err)
			of.Reset()
			return
		}
	}
}

func renewSigningKey(ctx context.Context, node *cluster.Node, keys *secret.Keys, log hclog.Logger) error {
	v := node.View()
	if len(v.Keys()) == 0 {
		return nil
	}
	due, err := auth.RenewKey(v, keys)
	if err != nil || due == nil {
		return err
	}
	_, known := v.Key(due.GetId())
	res, err := node.Propose(ctx, &limpetv1.Command{Kind: &limpetv1.Command_PutKey{PutKey: due}})
	switch {
	case err != nil:
		return err
	case res.Refusal != nil:
		return res.Refusal
	case known:
		log.Info("the token signing key is encrypted with the current cluster key", "key", due.GetId())
	default:
		log.Warn("the cluster key has changed, so new tokens are signed with a new key; existing tokens stay valid until you run `limpet token retire-keys`",
			"key", due.GetId())
	}
	return nil
}
