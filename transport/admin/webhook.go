package admin

import (
	"context"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/trigger"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/webhooks"
)

// ListWebhooks returns the webhooks, sorted by name.
func (s *Service) ListWebhooks(ctx context.Context, r *limpetv1.ListWebhooksRequest) (*limpetv1.ListWebhooksResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	out := &limpetv1.ListWebhooksResponse{}
	t, ok := s.view().LiveTenant(tenant)
	if !ok {
		return out, nil
	}
	all := t.Webhooks.All()
	limit := min(len(all), rowLimit(r.GetLimit(), defaultLimit))
	for i := range all[:limit] {
		out.Webhooks = append(out.Webhooks, webhookInfo(tenant, &all[i]))
	}
	out.More = limit < len(all)
	return out, nil
}

func webhookInfo(t state.TenantID, x *trigger.Webhook) *limpetv1.WebhookInfo {
	return &limpetv1.WebhookInfo{
		Name: x.Name, Source: webhooks.SourceName(x.Source), AuthType: webhooks.AuthName(x.Auth.Type), EventKey: x.Key, Scope: x.Scope, Payload: string(x.Payload), Quiet: x.Quiet,
		Path: webhooks.Path(t, x.Name),
	}
}

// CreateWebhook creates a webhook.
func (s *Service) CreateWebhook(ctx context.Context, r *limpetv1.CreateWebhookRequest) (*limpetv1.CreateWebhookResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	x, err := s.calls.CreateWebhook(ctx, s.cfg.Keys, tenant, call.CallerActor(ctx), r)
	if err != nil {
		return nil, err
	}
	return &limpetv1.CreateWebhookResponse{Webhook: webhookInfo(tenant, x)}, nil
}

// DeleteWebhook deletes a webhook.
func (s *Service) DeleteWebhook(ctx context.Context, r *limpetv1.DeleteWebhookRequest) (*limpetv1.DeleteWebhookResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	if err = input.Name("name", r.GetName()); err != nil {
		return nil, err
	}
	x, err := s.calls.DeleteWebhook(ctx, tenant, call.CallerActor(ctx), r.GetName())
	if err != nil {
		return nil, err
	}
	return &limpetv1.DeleteWebhookResponse{Webhook: webhookInfo(tenant, x)}, nil
}
