package rest

import (
	"encoding/json"
	"net/http"
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/trigger"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/webhooks"
)

// webhookItem is a webhook without its secret.
type webhookItem struct {
	Metadata     resourceMeta    `json:"metadata"`
	Tenant       string          `json:"tenantId"`
	Name         string          `json:"name"`
	Source       string          `json:"sourceName"`
	Key          string          `json:"eventKeyExpression"`
	Scope        string          `json:"scopeExpression,omitempty"`
	Payload      json.RawMessage `json:"staticPayload,omitempty"`
	AuthType     string          `json:"authType"`
	ReturnsEvent bool            `json:"returnEventAsResponsePayload"`
}

type webhookList struct {
	Rows       []webhookItem `json:"rows"`
	Pagination pagination    `json:"pagination"`
}

func describeWebhook(t state.TenantID, x *trigger.Webhook) webhookItem {
	return webhookItem{
		Metadata: newResourceMeta(x.ID, x.CreatedWall, x.ChangedWall), Tenant: string(t), Name: x.Name, Source: webhooks.SourceName(x.Source), Key: x.Key, Scope: x.Scope,
		Payload: x.Payload, AuthType: webhooks.AuthName(x.Auth.Type), ReturnsEvent: !x.Quiet,
	}
}

// listWebhooks lists the webhooks of a tenant by name.
func (s *server) listWebhooks(r *http.Request, tenant state.TenantID) (any, error) {
	q := newQuery(r)
	names, sources := q.list("webhookNames"), q.list("sourceNames")
	limit, offset := q.limitAndOffset(defaultRows)
	if q.err != nil {
		return nil, q.err
	}
	out := webhookList{Rows: []webhookItem{}}
	if t, ok := s.Backend.View().LiveTenant(tenant); ok {
		for i := range t.Webhooks.All() {
			x := describeWebhook(tenant, &t.Webhooks.All()[i])
			if emptyOrContains(names, x.Name) && (len(sources) == 0 || slices.ContainsFunc(sources, func(s string) bool { return strings.EqualFold(s, x.Source) })) {
				out.Rows = append(out.Rows, x)
			}
		}
	}
	out.Pagination = newPagination(limit, offset, len(out.Rows))
	out.Rows = out.Rows[min(offset, len(out.Rows)):min(offset+limit, len(out.Rows))]
	return out, nil
}

// createWebhookRequest is the body of a request that creates a webhook.
type createWebhookRequest struct {
	Name         string          `json:"name"`
	Source       string          `json:"sourceName"`
	Key          string          `json:"eventKeyExpression"`
	Scope        string          `json:"scopeExpression"`
	Payload      json.RawMessage `json:"staticPayload"`
	AuthType     string          `json:"authType"`
	ReturnsEvent *bool           `json:"returnEventAsResponsePayload"`
	Auth         struct {
		Username  string `json:"username"`
		Password  string `json:"password"`
		Header    string `json:"headerName"`
		Key       string `json:"apiKey"`
		Algorithm string `json:"algorithm"`
		Encoding  string `json:"encoding"`
		Signature string `json:"signatureHeaderName"`
		Secret    string `json:"signingSecret"`
	} `json:"auth"`
}

func (s *server) createWebhook(r *http.Request, tenant state.TenantID) (any, error) {
	var in createWebhookRequest
	if err := s.decodeStrict(r, &in); err != nil {
		return nil, err
	}
	c := &limpetv1.CreateWebhookRequest{
		Name: in.Name, Source: in.Source, EventKey: in.Key, Scope: in.Scope, Payload: string(in.Payload), Quiet: in.ReturnsEvent != nil && !*in.ReturnsEvent,
		AuthType: in.AuthType, Username: in.Auth.Username, Algorithm: in.Auth.Algorithm, Encoding: in.Auth.Encoding,
	}
	keyField, headerField := "auth.signingSecret", "auth.signatureHeaderName" // names of the fields with the secret and the header, for errors; they depend on the type of authentication
	switch strings.ToUpper(in.AuthType) {
	case "BASIC":
		c.Secret, keyField = in.Auth.Password, "auth.password"
	case "API_KEY":
		c.Secret, keyField = in.Auth.Key, "auth.apiKey"
		c.Header, headerField = in.Auth.Header, "auth.headerName"
	default:
		c.Secret, c.Header = in.Auth.Secret, in.Auth.Signature
	}
	x, err := s.calls.CreateWebhook(r.Context(), s.Keys, tenant, operatorName(r), c)
	if err != nil {
		return nil, renameErrorFields(err, append(slices.Clone(webhookFields), "secret", keyField, "header", headerField)...)
	}
	return describeWebhook(tenant, x), nil
}

// webhookFields contains pairs of a gRPC field name and its name in this API, for errors.
var webhookFields = []string{ //nolint:gochecknoglobals // a table that is never changed
	"source", "sourceName", "event_key", "eventKeyExpression", "scope", "scopeExpression", "payload", "staticPayload",
	"auth_type", "authType", "username", "auth.username", "algorithm", "auth.algorithm", "encoding", "auth.encoding",
}

// webhookName returns the name of the webhook in the path of a request.
func webhookName(r *http.Request) (string, error) {
	name := r.PathValue("webhook")
	return name, input.Name("webhook", name)
}

func (s *server) getWebhook(r *http.Request, tenant state.TenantID) (any, error) {
	name, err := webhookName(r)
	if err != nil {
		return nil, err
	}
	x, err := s.calls.Webhook(r.Context(), tenant, name)
	if err != nil {
		return nil, err
	}
	return describeWebhook(tenant, x), nil
}

func (s *server) patchWebhook(r *http.Request, tenant state.TenantID) (any, error) {
	var in struct {
		Key     *string         `json:"eventKeyExpression"`
		Scope   *string         `json:"scopeExpression"`
		Payload json.RawMessage `json:"staticPayload"`
		Tells   *bool           `json:"returnEventAsResponsePayload"`
	}
	name, err := webhookName(r)
	if err != nil {
		return nil, err
	}
	if err = s.decodeStrict(r, &in); err != nil {
		return nil, err
	}
	c := &limpetv1.PutWebhook{Name: name, EventKey: in.Key, Scope: in.Scope, Actor: operatorName(r)}
	if string(in.Payload) != "null" {
		c.Payload = in.Payload
	}
	if in.Tells != nil {
		c.Quiet = new(!*in.Tells)
	}
	x, err := s.calls.PutWebhook(r.Context(), tenant, c)
	if err != nil {
		return nil, renameErrorFields(err, webhookFields...)
	}
	return describeWebhook(tenant, x), nil
}

func (s *server) deleteWebhook(r *http.Request, tenant state.TenantID) (any, error) {
	name, err := webhookName(r)
	if err != nil {
		return nil, err
	}
	x, err := s.calls.DeleteWebhook(r.Context(), tenant, operatorName(r), name)
	if err != nil {
		return nil, err
	}
	return describeWebhook(tenant, x), nil
}
