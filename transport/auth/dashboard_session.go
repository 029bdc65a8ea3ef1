package auth

import (
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/secret"
)

// SessionIssuer is the `iss` claim of dashboard sessions. A session is signed like a token, but the APIs accept only
// tokens.
const SessionIssuer = "limpet-dashboard"

// SessionTTL is how long an unused session is valid.
const SessionTTL = 12 * time.Hour

// NewSession signs a dashboard session for a caller who has shown a valid token. All nodes accept the session. It ends
// after [SessionTTL], but earlier if the token expires or is revoked, or if the key that signed the token is retired.
func NewSession(v state.View, keys *secret.Keys, c *Claims, now time.Time) (text string, ends time.Time, err error) {
	until := c.Expires
	if !c.TokenExpires.IsZero() { // c belongs to an older session, which is renewed
		until = c.TokenExpires
	}
	ends = now.Add(SessionTTL)
	if until.Before(ends) {
		ends = until
	}
	text, err = signClaims(v, keys, &tokenClaims{TokenID: c.TokenID, Role: c.Role, Until: until.Unix(), Signer: c.TokenKeyID, RegisteredClaims: jwt.RegisteredClaims{
		Issuer: SessionIssuer, Subject: string(c.Tenant), IssuedAt: jwt.NewNumericDate(now), ExpiresAt: jwt.NewNumericDate(ends),
	}})
	return text, ends, err
}

// VerifySession verifies a session, as [Verifier.Verify] does for a token.
func (v *Verifier) VerifySession(text string) (*Claims, error) { return v.verify(text, SessionIssuer) }
