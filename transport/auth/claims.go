// Package auth issues and verifies the API tokens of SDKs and operators.
//
// A token is a JWT, signed with ES256 by a key that the cluster replicates: any
// node can issue one and any node can verify it. The SDKs read three of its
// claims themselves (the tenant, the HTTP address and the gRPC address), so one
// token is all the configuration that a worker needs.
package auth

import (
	"context"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
)

// Issuer is the `iss` claim of every token.
const Issuer = "limpet"

// Claims contains the claims of a verified token, session or ticket.
type Claims struct {
	Tenant       state.TenantID
	Role         Role
	TokenID      string
	ServerURL    string // URL of the HTTP API, for SDKs
	GRPCAddress  string // host:port of the gRPC API, for SDKs
	KeyID        string // ID of the key that signed the token or session
	TokenKeyID   string // ID of the key that signed the token; for a session, it can differ from KeyID
	Issued       time.Time
	Expires      time.Time
	TokenExpires time.Time // for a session, when its token expires; otherwise zero
	Ticket       *Ticket   // nil unless the claims are those of a ticket, which has no role
}

// Kind groups errors by the status that a server returns for them.
type Kind uint8

// The kinds of errors.
const (
	// Unauthenticated means that the token is missing or invalid (gRPC 16, HTTP 401).
	Unauthenticated Kind = iota
	// Forbidden means that the token is valid, but does not have the required role (gRPC 7, HTTP 403).
	Forbidden
	// NotReady means that this node cannot verify or sign tokens yet, for example because it has not joined a cluster
	// (gRPC 14, HTTP 503).
	NotReady
)

// Flaw is the reason why a token is not accepted.
type Flaw string

// The flaws of tokens.
const (
	TokenMissing    Flaw = "missing"
	HeaderMalformed Flaw = "header malformed"
	TokenMalformed  Flaw = "malformed"
	TokenTooLong    Flaw = "too long"
	AlgorithmWrong  Flaw = "algorithm wrong"
	SignatureWrong  Flaw = "signature wrong"
	ClaimInvalid    Flaw = "claim invalid"
	TokenExpired    Flaw = "expired"
	TokenRevoked    Flaw = "revoked"
	TenantUnknown   Flaw = "tenant unknown"
	// KeyUnknown means that this cluster does not know the key that signed the token. The token is then probably from
	// another cluster.
	KeyUnknown Flaw = "key unknown"
)

// Error is the reason for refusing a call. Text is a sentence for the caller.
type Error struct {
	Kind Kind
	Text string
	// Flaw is set if a [Verifier] has refused the token.
	Flaw Flaw
}

// Error implements the error interface.
func (e *Error) Error() string { return e.Text }

type claimsKey struct{}

// WithClaims returns a context that contains verified claims.
func WithClaims(ctx context.Context, c *Claims) context.Context {
	return context.WithValue(ctx, claimsKey{}, c)
}

// FromContext returns the verified claims of a call. It returns false if the call has no token.
func FromContext(ctx context.Context) (*Claims, bool) {
	c, ok := ctx.Value(claimsKey{}).(*Claims)
	return c, ok
}
