package auth_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/limpet-dev/limpet/transport/auth"
)

// A session is stored in a cookie, and is valid only for the dashboard. The verifier caches sessions and tokens, and
// must not accept one as the other.
func TestSessionsAndTokensAreNotInterchangeable(t *testing.T) {
	view, _, _ := newTestState(t)
	token := issueToken(t, view, newGrant())
	shown, err := newVerifier(view, issueTime).Verify(token)
	if err != nil {
		t.Fatal(err)
	}
	session, _, err := auth.NewSession(view, nil, shown, issueTime)
	if err != nil {
		t.Fatal(err)
	}
	asSession := func(v *auth.Verifier, text string) error { _, err := v.VerifySession(text); return err }
	asToken := map[string]func(*auth.Verifier, string) error{
		"gRPC": func(v *auth.Verifier, text string) error {
			_, err := v.VerifyCall(metadata.NewIncomingContext(context.Background(), metadata.Pairs("authorization", "Bearer "+text)))
			return err
		},
		"HTTP": func(v *auth.Verifier, text string) error {
			r := httptest.NewRequest(http.MethodGet, "/", nil)
			r.Header.Set("Authorization", "Bearer "+text)
			_, err := v.VerifyRequest(r)
			return err
		},
	}
	for port, use := range asToken {
		for _, c := range []struct {
			name, text string
			right      func(*auth.Verifier, string) error
			wrong      func(*auth.Verifier, string) error
		}{
			{"a session as a token", session, asSession, use},
			{"a token as a session", token, use, asSession},
		} {
			t.Run(port+": "+c.name, func(t *testing.T) {
				v := newVerifier(view, issueTime)
				for range 2 { // the second result comes from the cache
					if err := c.right(v, c.text); err != nil {
						t.Fatal(err)
					}
					if err := c.wrong(v, c.text); flawOf(err) != auth.ClaimInvalid || !strings.Contains(err.Error(), "iss") {
						t.Errorf("got %v, want an error about the issuer", err)
					}
				}
			})
		}
	}
}

// Users who keep the dashboard open stay logged in, but never for longer than their token is valid.
func TestSessionEndsWithItsToken(t *testing.T) {
	view, _, _ := newTestState(t)
	g := newGrant()
	g.TTL = 30 * time.Hour
	token := issueToken(t, view, g)
	now := issueTime
	c, err := newVerifier(view, now).Verify(token)
	if err != nil {
		t.Fatal(err)
	}
	id := c.TokenID
	for _, want := range []time.Duration{12 * time.Hour, 22 * time.Hour, 30 * time.Hour, 30 * time.Hour} {
		text, ends, err := auth.NewSession(view, nil, c, now)
		if err != nil || !ends.Equal(issueTime.Add(want)) {
			t.Fatalf("at %v: the session ends at %v, %v; want %v after the token was issued", now, ends, err, want)
		}
		if c, err = newVerifier(view, now).VerifySession(text); err != nil || !c.Expires.Equal(ends) || c.Role != auth.RoleSDK || c.TokenID != id || c.Tenant != tenantID {
			t.Fatalf("the claims of the session are %+v, %v", c, err)
		}
		now = now.Add(10 * time.Hour)
		if want == 30*time.Hour {
			now = issueTime.Add(29 * time.Hour)
		}
	}
}
