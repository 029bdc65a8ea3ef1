// Package port forwards HTTP requests and WebSockets to the ports of instances.
package port

import (
	"net/http"

	"github.com/limpet-dev/limpet/fsm/state"
)

// Gateway forwards the requests that arrive at one node.
type Gateway struct{}

// Request names the destination of an HTTP request whose caller has been authorized.
type Request struct {
	// Key is the key whose instance gets the request. Its class can be spelled as in a call.
	Key  state.KeyID
	Port string
	// Path is the escaped path that the server gets, with its leading slash. The query comes from the HTTP request.
	Path string
	// Prefix is the escaped part of the caller's path before Path, without a trailing slash. It is empty for a page.
	Prefix string
	// User is the user of the caller's ticket, or empty for a token.
	User string
	// IsPublic is true for a caller with a ticket. Its errors reveal no details.
	IsPublic bool
	// IsPage is true if the port has the request's host name to itself. Its answers can then act on their origin.
	IsPage bool
	// OwnOrigin is the port's origin as browsers see it, or empty if it has none.
	OwnOrigin string
	// EditAnswer changes the headers of each answer of the server, after the gateway's own changes. It also gets interim
	// answers and trailers. It can be nil.
	EditAnswer func(http.Header)
}

// Forward sends r to the current instance of a key, and copies the answer to w. Headers that w already has are kept.
func (g *Gateway) Forward(w http.ResponseWriter, r *http.Request, to Request) {
	http.Error(w, "ports are not available", http.StatusNotImplemented)
}
