package call

import (
	"context"
	"strconv"
	"strings"

	"golang.org/x/net/http/httpguts"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/trigger"
	"github.com/limpet-dev/limpet/internal/expr/expression"
	"github.com/limpet-dev/limpet/internal/node/secret"
	"github.com/limpet-dev/limpet/internal/text/choice"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/webhooks"
)

// maxSecretSize limits the password, key or secret of a webhook, in bytes.
const maxSecretSize = 2048

// CreateWebhook creates a webhook and returns it. The secret is encrypted before it is sent to the cluster.
func (d *Cluster) CreateWebhook(ctx context.Context, keys *secret.Keys, t state.TenantID, actor string, r *limpetv1.CreateWebhookRequest) (*trigger.Webhook, error) {
	if err := input.Name("name", r.GetName()); err != nil {
		return nil, err
	}
	if r.GetName() == "." || r.GetName() == ".." {
		return nil, input.Invalid("name", r.GetName(), "must not be . or ..", "the name is part of the webhook's URL")
	}
	c := &limpetv1.PutWebhook{Name: r.GetName(), EventKey: &r.EventKey, Scope: &r.Scope, Payload: []byte(r.GetPayload()), Quiet: &r.Quiet, Actor: actor}
	source, err := parseEnum("source", r.GetSource(), limpetv1.WebhookSource_name)
	if err != nil {
		return nil, err
	}
	c.Source = limpetv1.WebhookSource(source)
	text, err := setAuth(r, c)
	if err != nil {
		return nil, err
	}
	if c.WebhookId, err = NewID(); err != nil {
		return nil, err
	}
	if c.Auth.Secret, err = webhooks.EncryptSecret(keys, c.GetWebhookId(), text); err != nil {
		return nil, err
	}
	return d.PutWebhook(ctx, t, c)
}

// parseEnum returns the number of the enum value with the name text, ignoring case. byNumber is the generated map of the
// enum's names. text has no prefix such as WEBHOOK_SOURCE_.
func parseEnum(field, text string, byNumber map[int32]string) (int32, error) {
	names := choice.EnumNames(byNumber)
	var number int32
	for _, name := range names {
		number++
		if strings.EqualFold(name, text) {
			return number, nil
		}
	}
	return 0, input.Invalid(field, text, "must be "+choice.Or(names), "")
}

// setAuth sets the authentication settings of the webhook, and returns its secret. Errors never contain the secret.
func setAuth(r *limpetv1.CreateWebhookRequest, c *limpetv1.PutWebhook) (string, error) {
	kind, err := parseEnum("auth_type", r.GetAuthType(), limpetv1.WebhookAuthType_name)
	if err != nil {
		return "", err
	}
	a, text := &limpetv1.WebhookAuth{Type: limpetv1.WebhookAuthType(kind)}, r.GetSecret()
	if c.Auth = a; text == "" || len(text) > maxSecretSize {
		return "", input.Invalid("secret", strconv.Itoa(len(text))+" bytes", "must have 1 to "+strconv.Itoa(maxSecretSize)+" bytes", "")
	}
	needsHeader := true // whether the request must contain the name of the header
	switch a.GetType() {
	case limpetv1.WebhookAuthType_WEBHOOK_AUTH_TYPE_BASIC:
		if err := input.Name("username", r.GetUsername()); err != nil {
			return "", err
		}
		if strings.Contains(r.GetUsername(), ":") {
			return "", input.Invalid("username", r.GetUsername(), "must not contain a colon", "")
		}
		return r.GetUsername() + ":" + text, nil
	case limpetv1.WebhookAuthType_WEBHOOK_AUTH_TYPE_HMAC:
		var values [2]int32
		if values[0], err = parseEnum("algorithm", r.GetAlgorithm(), limpetv1.WebhookAlgorithm_name); err != nil {
			return "", err
		}
		if values[1], err = parseEnum("encoding", r.GetEncoding(), limpetv1.WebhookEncoding_name); err != nil {
			return "", err
		}
		a.Algorithm, a.Encoding = limpetv1.WebhookAlgorithm(values[0]), limpetv1.WebhookEncoding(values[1])
		needsHeader = !webhooks.HasOwnHeaders(c.GetSource())
		if _, err := webhooks.SvixKey(text); err != nil && c.GetSource() == limpetv1.WebhookSource_WEBHOOK_SOURCE_SVIX {
			return "", input.Invalid("secret", strconv.Itoa(len(text))+" bytes", "must be a Svix secret: whsec_ and at least 16 bytes in Base64", "")
		}
	case limpetv1.WebhookAuthType_WEBHOOK_AUTH_TYPE_API_KEY, limpetv1.WebhookAuthType_WEBHOOK_AUTH_TYPE_UNSPECIFIED:
	}
	if a.Header = r.GetHeader(); needsHeader && (!httpguts.ValidHeaderFieldName(a.GetHeader()) || len(a.GetHeader()) > input.MaxName) {
		return "", input.Invalid("header", a.GetHeader(), "must be the name of an HTTP header", "for example X-Signature")
	}
	return text, nil
}

// PutWebhook creates a webhook if c has a new id, and otherwise changes the webhook with the name in c. It returns the
// webhook.
func (d *Cluster) PutWebhook(ctx context.Context, t state.TenantID, c *limpetv1.PutWebhook) (*trigger.Webhook, error) {
	const example = "for example 'github:' + input.action, or 'paid' for a fixed event key"
	if c.EventKey != nil {
		if err := CheckExpression(ctx, "event_key", c.GetEventKey(), expression.Webhooks, example); err != nil {
			return nil, err
		}
	}
	if c.GetScope() != "" {
		if err := CheckExpression(ctx, "scope", c.GetScope(), expression.Webhooks, example); err != nil {
			return nil, err
		}
	}
	if c.Payload != nil {
		payload, err := input.Object("payload", c.GetPayload())
		if err != nil {
			return nil, err
		}
		c.Payload = append([]byte{}, payload...)
	}
	c.TenantId = string(t)
	if _, err := d.Propose(ctx, "set webhook "+c.GetName(), &limpetv1.Command{Kind: &limpetv1.Command_PutWebhook{PutWebhook: c}}); err != nil {
		return nil, err
	}
	return d.Webhook(ctx, t, c.GetName())
}

// Webhook returns a webhook of the tenant.
func (d *Cluster) Webhook(ctx context.Context, t state.TenantID, name string) (*trigger.Webhook, error) {
	_, x, ok, err := Find(ctx, d, func(v state.View) (*trigger.Webhook, bool) { return FindWebhook(v, t, name) })
	if err == nil && !ok {
		err = refusal.New(fsm.CodeNotFound, "name", name, cause.Because(cause.WebhookUnknown))
	}
	return x, err
}

// FindWebhook finds a webhook in a view.
func FindWebhook(v state.View, t state.TenantID, name string) (*trigger.Webhook, bool) {
	tenant, ok := v.LiveTenant(t)
	if !ok {
		return nil, false
	}
	return tenant.Webhooks.Find(name)
}

// DeleteWebhook deletes a webhook and returns its previous data.
func (d *Cluster) DeleteWebhook(ctx context.Context, t state.TenantID, actor, name string) (*trigger.Webhook, error) {
	x, err := d.Webhook(ctx, t, name)
	if err != nil {
		return nil, err
	}
	_, err = d.Propose(ctx, "delete webhook "+name, &limpetv1.Command{Kind: &limpetv1.Command_DeleteWebhook{
		DeleteWebhook: &limpetv1.DeleteWebhook{TenantId: string(t), Name: name, Actor: actor},
	}})
	return x, err
}
