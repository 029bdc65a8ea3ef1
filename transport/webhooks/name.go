package webhooks

import (
	"net/url"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
)

// SourceName returns the name of a source that callers use, such as GITHUB.
func SourceName(x limpetv1.WebhookSource) string {
	return strings.TrimPrefix(x.String(), "WEBHOOK_SOURCE_")
}

// AuthName returns the name of an authentication type that callers use, such as API_KEY.
func AuthName(x limpetv1.WebhookAuthType) string {
	return strings.TrimPrefix(x.String(), "WEBHOOK_AUTH_TYPE_")
}

// Path returns the path of a webhook's URL on the HTTP port of each node.
func Path(t state.TenantID, name string) string {
	return "/api/v1/stable/tenants/" + string(t) + "/webhooks/" + url.PathEscape(name)
}
