package auth

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/secret"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// TicketIssuer is the `iss` claim of tickets. A ticket is signed like a token, but only the port for browsers accepts it.
// It has no role, so it would also fail each check of permissions.
const TicketIssuer = "limpet-ticket"

// Ticket contains the rights of a browser, as the claims of a JWT. The client for browsers reads some of them.
type Ticket struct {
	// URL is the address of the port for browsers.
	URL   string `json:"url"`
	Class string `json:"class"`
	Key   string `json:"key"`
	User  string `json:"user"`
	// Methods are in lower case.
	Methods           []string `json:"methods,omitempty"`
	Watch             bool     `json:"watch,omitempty"`
	RequestsPerSecond int32    `json:"requests_per_second"`
	MaxArgumentBytes  int32    `json:"max_argument_bytes"`
	// Ports are the ports that the user can reach under /api/v1/port/.
	Ports []string `json:"ports,omitempty"`
	// Page is the port whose own host the ticket opens. Such a ticket is part of a URL, and allows nothing else.
	Page string `json:"page,omitempty"`
	// Fence is the cluster's highest fence when the ticket was created. A later deletion of the key has a higher one, and ends the
	// ticket. It is a text, because the client for browsers would round a number.
	Fence int64 `json:"fence,omitempty,string"`
}

// HasMethod reports whether the ticket lists a method, whose name must be in lower case.
func (t *Ticket) HasMethod(name string) bool { return slices.Contains(t.Methods, name) }

// ticketClaims contains the part of tokenClaims that a ticket has.
type ticketClaims struct {
	*Ticket
	jwt.RegisteredClaims

	TokenID string `json:"token_id"`
	Signer  string `json:"signer"`
}

// NewTicket signs a ticket for a caller who has shown a valid token. All nodes accept the ticket. It ends at the first whole
// second after ttl, but earlier if the token expires or is revoked, if the key that signed the token is retired, or if the ticket's
// own key is deleted. v must contain all earlier deletions.
func NewTicket(v state.View, keys *secret.Keys, parent *Claims, t *Ticket, now time.Time, ttl time.Duration) (text string, ends time.Time, err error) {
	t.Fence = v.LastFence()
	ends = now.Add(ttl + time.Second - 1).Truncate(time.Second)
	if parent.Expires.Before(ends) {
		ends = parent.Expires
	}
	text, err = signClaims(v, keys, &ticketClaims{Ticket: t, TokenID: parent.TokenID, Signer: parent.TokenKeyID, RegisteredClaims: jwt.RegisteredClaims{
		Issuer: TicketIssuer, Subject: string(parent.Tenant), IssuedAt: jwt.NewNumericDate(now), ExpiresAt: jwt.NewNumericDate(ends),
	}})
	if len(text) > maxTokenSize {
		return "", ends, input.Invalid("ticket", fmt.Sprintf("%d bytes", len(text)), fmt.Sprintf("must have at most %d bytes", maxTokenSize),
			"use fewer methods, or a shorter key or user")
	}
	return text, ends, err
}

// TicketVerifier verifies tickets. It has a cache of its own, so that many tickets don't displace the few tokens. Its errors
// are for strangers, and reveal nothing about the token or the cluster.
type TicketVerifier struct{ verifier *Verifier }

// ForTickets returns a verifier of tickets with the state and the clocks of v.
func (v *Verifier) ForTickets() TicketVerifier {
	return TicketVerifier{NewVerifier(v.view, v.now).WithLeaderClock(v.leaderClock)}
}

// Verify returns the claims of a valid ticket, and how long it is still valid. Errors are of type [*Error].
func (v TicketVerifier) Verify(text string) (*Claims, time.Duration, error) {
	// Base64 ignores line breaks. They would give one ticket many spellings, which could fill the cache.
	if strings.ContainsAny(text, "\r\n") {
		return nil, 0, InvalidTicketError(TokenMalformed)
	}
	c, err := v.verifier.verify(text, TicketIssuer)
	if refused, ok := errors.AsType[*Error](err); ok && refused.Kind == Unauthenticated {
		return nil, 0, InvalidTicketError(refused.Flaw)
	}
	if err != nil {
		return nil, 0, err
	}
	return c, c.Expires.Sub(v.verifier.now()), nil
}

// CheckValid returns nil while a verified ticket is still valid; see [Verifier.CheckValid].
func (v TicketVerifier) CheckValid(c *Claims) error {
	err := v.verifier.CheckValid(c)
	if refused, ok := errors.AsType[*Error](err); ok {
		return InvalidTicketError(refused.Flaw)
	}
	return err
}

// ErrTicketExpired is the error for a ticket whose time is over.
var ErrTicketExpired = unauthenticatedError(TokenExpired, "the ticket has expired; get a new one from your backend")

// InvalidTicketError returns the error for a ticket with a flaw.
func InvalidTicketError(flaw Flaw) error {
	if flaw == TokenExpired {
		return ErrTicketExpired
	}
	if flaw == ClaimInvalid { // a valid signature with other claims means a token
		return unauthenticatedError(flaw, "this port accepts only tickets, and no tokens; create a ticket in your backend, and keep the token there")
	}
	return unauthenticatedError(flaw, "the ticket is not valid (%s); get a new one from your backend", flaw)
}

// IsTicket reports whether a text claims to be a ticket.
func IsTicket(text string) bool {
	var claims jwt.RegisteredClaims
	_, _, err := jwt.NewParser().ParseUnverified(text, &claims)
	return err == nil && claims.Issuer == TicketIssuer
}

// LooksLikeCredential reports whether a text claims to be a token, a ticket or a dashboard session. It verifies nothing.
func LooksLikeCredential(text string) bool {
	if strings.Count(text, ".") != 2 {
		return false
	}
	var claims jwt.RegisteredClaims
	_, _, err := jwt.NewParser().ParseUnverified(text, &claims)
	return err == nil && slices.Contains([]string{Issuer, TicketIssuer, SessionIssuer}, claims.Issuer)
}
