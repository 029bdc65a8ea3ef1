package rest

import (
	"net/http"

	"github.com/limpet-dev/limpet/transport/metrics"
)

// AllRoutePatterns returns the method and path of every route, including those that need no token.
func AllRoutePatterns() []string {
	patterns := (&server{Config: Config{Metrics: metrics.New("")}}).registerRoutes(func(string, func(http.ResponseWriter, *http.Request)) {})
	return append(patterns, portRoute)
}

// APIRoutePatterns returns the method and path of every call that needs a token, and of the webhook route.
func APIRoutePatterns() []string {
	out := []string{"POST " + webhookPath} // this route needs no token, because callers of a webhook prove that they know its secret
	for _, r := range (&server{}).routes() {
		out = append(out, r.pattern)
	}
	return out
}

// NewBrowserWithGateway is like [NewBrowser], with a function that replaces the gateway.
var NewBrowserWithGateway = newBrowser
