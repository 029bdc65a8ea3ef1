package auth

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"google.golang.org/grpc/metadata"

	"github.com/limpet-dev/limpet/fsm/state"
)

// maxCachedTokens limits the number of cached tokens. A cluster has few tokens, and each of them is used for many
// calls. The cache uses the token itself as the key, because computing a hash would take 40 % of the time of a
// verification.
const maxCachedTokens = 4096

// maxTokenSize limits the length of a token, in bytes. Issued tokens have less than 1 kB.
const maxTokenSize = 4096

// Verifier verifies tokens with the keys and tenants in the state. It is safe for concurrent use.
type Verifier struct {
	view func() state.View
	now  func() time.Time
	// leaderClock returns the time of the leader's clock, as far as this node knows it.
	leaderClock func() time.Time

	mu         sync.Mutex
	cached     map[cacheKey]*Claims
	cacheOrder []cacheKey // oldest first
}

// cacheKey is the cache key of a token or session. The issuer distinguishes the two.
type cacheKey struct{ issuer, text string }

// NewVerifier returns a verifier. now returns the time that the expiry of tokens is compared with.
func NewVerifier(view func() state.View, now func() time.Time) *Verifier {
	return &Verifier{view: view, now: now, leaderClock: now, cached: map[cacheKey]*Claims{}}
}

// WithLeaderClock sets the leader's clock. A stream ends only if its token has expired by this clock too. It returns v.
func (v *Verifier) WithLeaderClock(clock func() time.Time) *Verifier {
	v.leaderClock = clock
	return v
}

// VerifyCall verifies the token in the metadata of a gRPC call. Errors are of
// type [*Error].
func (v *Verifier) VerifyCall(ctx context.Context) (*Claims, error) {
	return v.verifyAuthorizationHeader(metadata.ValueFromIncomingContext(ctx, "authorization"))
}

// VerifyRequest verifies the token in the Authorization header of an HTTP request.
// Errors are of type [*Error].
func (v *Verifier) VerifyRequest(r *http.Request) (*Claims, error) {
	return v.verifyAuthorizationHeader(r.Header.Values("Authorization"))
}

func (v *Verifier) verifyAuthorizationHeader(values []string) (*Claims, error) {
	if len(values) == 0 || strings.TrimSpace(values[0]) == "" {
		return nil, unauthenticatedError(TokenMissing, "missing token: send the header `authorization: Bearer <token>`; to create a token, use `limpet token create`")
	}
	scheme, token, ok := strings.Cut(strings.TrimSpace(values[0]), " ")
	if !ok || !strings.EqualFold(scheme, "bearer") {
		return nil, unauthenticatedError(HeaderMalformed, "malformed authorization header: must be `Bearer <token>`")
	}
	return v.Verify(strings.TrimSpace(token))
}

// Verify verifies a token, and caches its claims. Even for a cached token, it returns an error if the token has expired
// or was revoked, its key was retired, or its tenant was deleted.
func (v *Verifier) Verify(token string) (*Claims, error) { return v.verify(token, Issuer) }

func (v *Verifier) verify(token, issuer string) (*Claims, error) {
	view, now := v.view(), v.now()
	name := cacheKey{issuer, token}
	v.mu.Lock()
	c := v.cached[name]
	v.mu.Unlock()
	known := c != nil
	if !known {
		if len(view.Keys()) == 0 {
			return nil, &Error{Kind: NotReady, Text: "this node cannot check tokens yet, because it has not joined a cluster or has not caught up after a restart; try again, or use another node"}
		}
		var err error
		if c, err = readClaims(view, now, token, issuer); err != nil {
			return nil, err
		}
	}
	if err := checkValid(view, now, c); err != nil {
		return nil, err
	}
	if !known {
		v.cache(name, c)
	}
	return c, nil
}

// CheckValid returns nil while a verified token is still valid, and otherwise the reason why it is not. A token counts
// as expired only if it has expired by the clocks of both this node and the leader. Otherwise, one wrong clock could
// end the streams of workers.
func (v *Verifier) CheckValid(c *Claims) error {
	now := v.now()
	if leads := v.leaderClock(); leads.Before(now) {
		now = leads
	}
	return checkValid(v.view(), now, c)
}

func (v *Verifier) cache(name cacheKey, c *Claims) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.cached[name] != nil {
		return
	}
	if len(v.cacheOrder) >= maxCachedTokens {
		delete(v.cached, v.cacheOrder[0])
		v.cacheOrder = v.cacheOrder[1:]
	}
	v.cached[name] = c
	v.cacheOrder = append(v.cacheOrder, name)
}

// checkValid returns an error if the token has expired or was revoked, its key was retired, or its tenant was deleted. A ticket
// also ends with the deletion of the key that it opens.
func checkValid(view state.View, now time.Time, c *Claims) error {
	if !now.Before(c.Expires) {
		return unauthenticatedError(TokenExpired, "token %s expired at %s, %s ago; create a new token with `limpet token create`, or load the env file of `limpet dev` again, which gets a new token at each start",
			c.TokenID, c.Expires.UTC().Format(time.RFC3339), now.Sub(c.Expires).Round(time.Second))
	}
	if _, ok := view.Key(c.KeyID); !ok {
		return unknownKeyError(c.KeyID)
	}
	if c.TokenKeyID != c.KeyID {
		if _, ok := view.Key(c.TokenKeyID); !ok {
			return unknownKeyError(c.TokenKeyID)
		}
	}
	if view.IsRevoked(c.Tenant, c.TokenID) {
		return unauthenticatedError(TokenRevoked, "token %s was revoked; create a new token with `limpet token create`", c.TokenID)
	}
	if _, ok := view.LiveTenant(c.Tenant); !ok {
		return unauthenticatedError(TenantUnknown, "token %s is for tenant %q, which does not exist in this cluster", c.TokenID, c.Tenant)
	}
	if t := c.Ticket; t != nil && view.HasTicketEnded(state.NewKeyID(c.Tenant, t.Class, t.Key), t.Fence) {
		return InvalidTicketError(TokenRevoked)
	}
	return nil
}

// VerifySignature returns the claims of a token with a valid signature of this cluster, even if the token has expired or was
// revoked.
func VerifySignature(view state.View, now time.Time, token string) (*Claims, error) {
	return readClaims(view, now, token, Issuer)
}

func readClaims(view state.View, now time.Time, token, issuer string) (*Claims, error) {
	if len(token) > maxTokenSize {
		return nil, unauthenticatedError(TokenTooLong, "malformed token: it has %d bytes, but tokens have less than 1,000", len(token))
	}
	return parseToken(view, now, token, issuer)
}

// UnverifiedClaims returns the claims of a token without checking its signature. Never use them to authorize a call.
func UnverifiedClaims(token string) (*Claims, error) {
	var w tokenClaims
	parsed, _, err := jwt.NewParser().ParseUnverified(token, &w)
	if err != nil {
		return nil, describeTokenError(token, err)
	}
	kid, _ := parsed.Header["kid"].(string)
	return w.claims(kid), nil
}

func (w *tokenClaims) claims(kid string) *Claims {
	c := &Claims{Tenant: state.TenantID(w.Subject), Role: w.Role, TokenID: w.TokenID, KeyID: kid, TokenKeyID: kid, ServerURL: w.ServerURL, GRPCAddress: w.GRPCAddress}
	if w.ExpiresAt != nil {
		c.Expires = w.ExpiresAt.Time
	}
	if w.IssuedAt != nil {
		c.Issued = w.IssuedAt.Time
	}
	if w.Until != 0 {
		c.TokenExpires = time.Unix(w.Until, 0)
	}
	if w.Signer != "" {
		c.TokenKeyID = min(w.Signer, kid) // the older of both keys, because a thief with an old key can write any newer ID into Signer
	}
	return c
}

func parseToken(view state.View, now time.Time, token, issuer string) (*Claims, error) {
	var w tokenClaims
	options := []jwt.ParserOption{
		jwt.WithValidMethods([]string{jwt.SigningMethodES256.Alg()}),
		jwt.WithTimeFunc(func() time.Time { return now }),
		jwt.WithIssuer(issuer),
		jwt.WithExpirationRequired(),
	}
	if issuer == TicketIssuer {
		options = append(options, jwt.WithStrictDecoding())
	}
	kid := ""
	_, err := jwt.NewParser(options...).ParseWithClaims(token, &w, func(t *jwt.Token) (any, error) {
		kid, _ = t.Header["kid"].(string)
		k, ok := view.Key(kid)
		if !ok {
			return nil, unknownKeyError(kid)
		}
		return publicKey(k)
	})
	// Don't return an error for an expired token here. checkValid does this, and its error contains the time.
	if err != nil && !isOnlyExpired(err) {
		return nil, describeTokenError(token, err)
	}
	if w.ExpiresAt == nil {
		return nil, unauthenticatedError(ClaimInvalid, "malformed token: it has no expiry time (claim exp)")
	}
	c := w.claims(kid)
	if issuer == TicketIssuer {
		if c.Role, c.Ticket = "", w.Ticket; c.Ticket == nil || c.Ticket.User == "" {
			return nil, unauthenticatedError(ClaimInvalid, "malformed ticket: it has no user")
		}
		return c, nil
	}
	if !c.Role.Valid() {
		return nil, unauthenticatedError(ClaimInvalid, "malformed token: limpet_role %.64q: must be %s", c.Role, RoleNames())
	}
	return c, nil
}

// isOnlyExpired reports whether a token is valid except for its expiry. The parser checks the claims after the signature,
// and joins the errors of all claims.
func isOnlyExpired(err error) bool {
	return errors.Is(err, jwt.ErrTokenExpired) &&
		!errors.Is(err, jwt.ErrTokenInvalidIssuer) && !errors.Is(err, jwt.ErrTokenRequiredClaimMissing)
}

func describeTokenError(token string, err error) error {
	if own, ok := errors.AsType[*Error](err); ok {
		return own
	}
	detail := strings.TrimPrefix(err.Error(), "token is malformed: ")
	switch {
	case errors.Is(err, jwt.ErrTokenMalformed):
		if n := strings.Count(token, ".") + 1; n != 3 {
			return unauthenticatedError(TokenMalformed, "malformed token: it must have 3 parts with dots between them, but has %d; check that you copied the whole token", n)
		}
		return unauthenticatedError(TokenMalformed, "malformed token: %s", detail)
	case errors.Is(err, jwt.ErrTokenSignatureInvalid):
		if t, _, bad := jwt.NewParser().ParseUnverified(token, jwt.MapClaims{}); bad == nil && t.Method != jwt.SigningMethodES256 {
			return unauthenticatedError(AlgorithmWrong, "malformed token: its alg must be ES256")
		}
		return unauthenticatedError(SignatureWrong, "bad signature: the token was changed, or was not signed with the key that it names")
	case errors.Is(err, jwt.ErrTokenInvalidIssuer) && IsTicket(token):
		return unauthenticatedError(ClaimInvalid, "token not accepted: it is a ticket, which works only at the port for browsers; its claim url has the address")
	default:
		return unauthenticatedError(ClaimInvalid, "token not accepted: %s", detail)
	}
}

func unknownKeyError(kid string) error {
	// The message does not suggest the env file of `limpet dev`: after the restore of a backup, this file contains the
	// refused token.
	return unauthenticatedError(KeyUnknown, "unknown key %.64q: the token was issued by another cluster, or signed with a key that is no longer valid, or a backup was restored; create a new token with `limpet token create --token-file FILE`, where FILE is admin.token in the data directory of a node (.limpet-dev/node-1 with `limpet dev`)", kid)
}

func unauthenticatedError(flaw Flaw, format string, args ...any) *Error {
	return &Error{Kind: Unauthenticated, Flaw: flaw, Text: fmt.Sprintf(format, args...)}
}
