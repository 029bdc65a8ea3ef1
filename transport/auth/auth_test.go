package auth_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"google.golang.org/grpc/metadata"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/auth"
)

const (
	tenantID  = "0190d3a4-0000-7000-8000-000000000001"
	clusterID = "0190d3a4-0000-7000-8000-000000000002"
)

var issueTime = time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)

func newTestState(tb testing.TB) (state.View, string, []byte) {
	tb.Helper()
	key, err := auth.NewKey(nil)
	if err != nil {
		tb.Fatal(err)
	}
	m := fsm.NewMachine()
	m.Apply(&fsm.Entry{Commands: []fsm.Command{{RequestId: []byte("request-00000001"), Kind: &limpetv1.Command_Bootstrap{
		Bootstrap: &limpetv1.Bootstrap{TenantId: tenantID, TenantName: "default", ClusterId: clusterID, KeyId: key.GetId(), Key: key.GetPrivate(), PublicKey: key.GetPublic()},
	}}}})
	return m.View(), key.GetId(), key.GetPrivate()
}

func newGrant() auth.Grant {
	return auth.Grant{
		Tenant: tenantID, Role: auth.RoleSDK, ServerURL: "http://limpet:8888", GRPCAddress: "limpet:7077",
		Issued: issueTime, TTL: time.Hour,
	}
}

func issueToken(t *testing.T, v state.View, g auth.Grant) string {
	t.Helper()
	token, err := auth.Issue(v, nil, g)
	if err != nil {
		t.Fatal(err)
	}
	return token
}

func newVerifier(v state.View, now time.Time) *auth.Verifier {
	return auth.NewVerifier(func() state.View { return v }, func() time.Time { return now })
}

func TestVerifyToken(t *testing.T) {
	view, keyID, _ := newTestState(t)
	token := issueToken(t, view, newGrant())
	v := newVerifier(view, issueTime.Add(time.Minute))
	for range 2 { // the second result comes from the cache
		c, err := v.Verify(token)
		if err != nil {
			t.Fatal(err)
		}
		if c.Tenant != tenantID || c.Role != auth.RoleSDK || c.KeyID != keyID || c.TokenID == "" ||
			c.ServerURL != "http://limpet:8888" || c.GRPCAddress != "limpet:7077" || !c.Expires.Equal(issueTime.Add(time.Hour)) {
			t.Errorf("claims are %+v", c)
		}
	}
}

func TestTokenHasClaimsOfSDKs(t *testing.T) {
	view, keyID, _ := newTestState(t)
	claims := jwt.MapClaims{}
	token, _, err := jwt.NewParser().ParseUnverified(issueToken(t, view, newGrant()), claims)
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]any{
		"sub": tenantID, "server_url": "http://limpet:8888", "grpc_broadcast_address": "limpet:7077", "iss": "limpet",
		"limpet_role": "sdk", "exp": float64(issueTime.Add(time.Hour).Unix()), "iat": float64(issueTime.Unix()),
	} {
		if claims[name] != want {
			t.Errorf("claim %s is %v (%T), want %v", name, claims[name], claims[name], want)
		}
	}
	if token.Header["kid"] != keyID || token.Header["alg"] != "ES256" {
		t.Errorf("header is %v", token.Header)
	}
}

// signClaims creates a token that Issue would not create.
func signClaims(t *testing.T, method jwt.SigningMethod, key any, kid string, claims jwt.MapClaims) string {
	t.Helper()
	token := jwt.NewWithClaims(method, claims)
	token.Header["kid"] = kid
	text, err := token.SignedString(key)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// flawOf returns why a token was refused, or "" if err is nil.
func flawOf(err error) auth.Flaw {
	if e, ok := errors.AsType[*auth.Error](err); ok && e.Kind == auth.Unauthenticated && e.Flaw != "" {
		return e.Flaw
	}
	if err != nil {
		return "another error"
	}
	return ""
}

func TestInvalidTokens(t *testing.T) {
	view, keyID, der := newTestState(t)
	parsed, err := x509.ParsePKCS8PrivateKey(der)
	if err != nil {
		t.Fatal(err)
	}
	stranger, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	good := jwt.MapClaims{"iss": "limpet", "sub": tenantID, "limpet_role": "sdk", "exp": issueTime.Add(time.Hour).Unix()}
	with := func(name string, value any) jwt.MapClaims {
		c := jwt.MapClaims{}
		maps.Copy(c, good)
		c[name] = value
		if value == nil {
			delete(c, name)
		}
		return c
	}
	es := jwt.SigningMethodES256
	token := issueToken(t, view, newGrant())
	for _, c := range []struct {
		name, token string
		flaw        auth.Flaw
		want        string // a value that the text must name
	}{
		{"two parts", "a.b", auth.TokenMalformed, "2"},
		{"not base64", "a.!.c", auth.TokenMalformed, ""},
		{"cut", token[:len(token)/2], auth.TokenMalformed, ""},
		{"another signature", signClaims(t, es, stranger, keyID, good), auth.SignatureWrong, ""},
		{"another cluster", signClaims(t, es, stranger, "0190d3a4-0000-7000-8000-00000000000f", good), auth.KeyUnknown, "admin.token"},
		{"no key", signClaims(t, es, parsed, "", good), auth.KeyUnknown, ""},
		{"another algorithm", signClaims(t, jwt.SigningMethodHS256, []byte("secret"), keyID, good), auth.AlgorithmWrong, "ES256"},
		{"no algorithm", signClaims(t, jwt.SigningMethodNone, jwt.UnsafeAllowNoneSignatureType, keyID, good), auth.AlgorithmWrong, "ES256"},
		{"expired", signClaims(t, es, parsed, keyID, with("exp", issueTime.Add(-time.Hour).Unix())), auth.TokenExpired, "2030-01-02T02:04:05Z, 1h0m0s"},
		{"no expiry", signClaims(t, es, parsed, keyID, with("exp", nil)), auth.ClaimInvalid, "exp"},
		{"another issuer", signClaims(t, es, parsed, keyID, with("iss", "x")), auth.ClaimInvalid, "iss"},
		{"another role", signClaims(t, es, parsed, keyID, with("limpet_role", "root")), auth.ClaimInvalid, `limpet_role "root"`},
		{"unknown tenant", signClaims(t, es, parsed, keyID, with("sub", "0190d3a4-0000-7000-8000-00000000000e")), auth.TenantUnknown, "00000000000e"},
	} {
		t.Run(c.name, func(t *testing.T) {
			_, err := newVerifier(view, issueTime).Verify(c.token)
			if flawOf(err) != c.flaw || !strings.Contains(err.Error(), c.want) {
				t.Errorf("refused with %v, want the flaw %q and %q", err, c.flaw, c.want)
			}
		})
	}
	if _, err := newVerifier(view, issueTime).Verify(signClaims(t, es, parsed, keyID, good)); err != nil {
		t.Errorf("a valid token is refused: %v", err)
	}
}

func TestCachedTokenExpires(t *testing.T) {
	view, _, _ := newTestState(t)
	now := issueTime
	v := auth.NewVerifier(func() state.View { return view }, func() time.Time { return now })
	token := issueToken(t, view, newGrant())
	if _, err := v.Verify(token); err != nil {
		t.Fatal(err)
	}
	now = issueTime.Add(time.Hour)
	if _, err := v.Verify(token); flawOf(err) != auth.TokenExpired {
		t.Errorf("got %v for an expired token in the cache, want an error", err)
	}
}

func TestNodeWithoutClusterIsNotReady(t *testing.T) {
	view, _, _ := newTestState(t)
	_, err := newVerifier(fsm.NewMachine().View(), issueTime).Verify(issueToken(t, view, newGrant()))
	var e *auth.Error
	if !errors.As(err, &e) || e.Kind != auth.NotReady {
		t.Errorf("refused with %v, want NotReady", err)
	}
}

func TestAuthorizationHeader(t *testing.T) {
	view, _, _ := newTestState(t)
	token := issueToken(t, view, newGrant())
	v := newVerifier(view, issueTime)
	for _, c := range []struct {
		name   string
		header []string
		want   auth.Flaw // "" if the token is accepted
	}{
		{"Bearer", []string{"Bearer " + token}, ""},
		{"bearer", []string{"bearer " + token}, ""},
		{"none", nil, auth.TokenMissing},
		{"empty", []string{""}, auth.TokenMissing},
		{"no token", []string{"Bearer "}, auth.HeaderMalformed},
		{"no scheme", []string{token}, auth.HeaderMalformed},
		{"another scheme", []string{"Basic " + token}, auth.HeaderMalformed},
	} {
		t.Run(c.name, func(t *testing.T) {
			ctx := metadata.NewIncomingContext(context.Background(), metadata.MD{"authorization": c.header})
			_, fromCall := v.VerifyCall(ctx)
			r := httptest.NewRequest(http.MethodGet, "/", nil)
			r.Header["Authorization"] = c.header
			_, fromRequest := v.VerifyRequest(r)
			for _, err := range []error{fromCall, fromRequest} {
				if flawOf(err) != c.want {
					t.Errorf("got %v, want %q", err, c.want)
				}
			}
		})
	}
}

// docs/cluster/roles-and-permissions.md says that some roles include all permissions of others. The roles must agree with that.
func TestRolesIncludeOthers(t *testing.T) {
	below := map[auth.Role][]auth.Role{
		auth.RoleAdmin:   {auth.RoleOperate, auth.RoleClient, auth.RoleRead, auth.RoleSDK, auth.RoleWorker},
		auth.RoleOperate: {auth.RoleClient, auth.RoleRead},
		auth.RoleSDK:     {auth.RoleClient, auth.RoleRead, auth.RoleWorker},
		auth.RoleClient:  {auth.RoleRead},
	}
	for _, has := range auth.Roles() {
		for _, other := range auth.Roles() {
			all := true
			for call, need := range auth.Calls() {
				err := (&auth.Claims{Role: has}).Require(need)
				if e, refused := errors.AsType[*auth.Error](err); err != nil && (!refused || e.Kind != auth.Forbidden) {
					t.Errorf("%s as %s: %v", call, has, err)
				}
				all = all && (err == nil || !other.May(need))
			}
			if want := has == other || slices.Contains(below[has], other); all != want {
				t.Errorf("%s may do all that %s may: %v, want %v", has, other, all, want)
			}
		}
	}
}

func TestCallWithoutPolicyRowIsForbidden(t *testing.T) {
	for _, role := range auth.Roles() {
		err := (&auth.Claims{Role: role}).Require(auth.RequiredPermissions("/limpet.v1.Admin/None"))
		if e, ok := errors.AsType[*auth.Error](err); !ok || e.Kind != auth.Forbidden {
			t.Errorf("role %s: got %v, want an error of kind Forbidden", role, err)
		}
	}
}

func TestIssueRefusesInvalidGrants(t *testing.T) {
	view, _, _ := newTestState(t)
	for _, c := range []struct {
		name   string
		change func(*auth.Grant)
		want   string
	}{
		{"tenant", func(g *auth.Grant) { g.Tenant = "x" }, `tenant "x"`},
		{"role", func(g *auth.Grant) { g.Role = "x" }, `role "x"`},
		{"ttl", func(g *auth.Grant) { g.TTL = 0 }, "ttl"},
	} {
		t.Run(c.name, func(t *testing.T) {
			g := newGrant()
			c.change(&g)
			if _, err := auth.Issue(view, nil, g); err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("got %v, want %q", err, c.want)
			}
		})
	}
}

// A wrong clock on one node must not end the streams of workers with valid tokens. A revocation ends them in any case.
func TestTokenExpiresByBothClocks(t *testing.T) {
	view, _, _ := newTestState(t)
	token := issueToken(t, view, newGrant())
	c, err := newVerifier(view, issueTime).Verify(token)
	if err != nil {
		t.Fatal(err)
	}
	in, after := issueTime.Add(time.Minute), issueTime.Add(time.Hour)
	for _, x := range []struct {
		own, leads time.Time
		revoked    bool
		want       auth.Flaw
	}{{in, in, false, ""}, {after, in, false, ""}, {in, after, false, ""}, {after, after, false, auth.TokenExpired}, {in, in, true, auth.TokenRevoked}} {
		s := view.Clone()
		if x.revoked {
			s.AddRevocation(&state.Revocation{Tenant: c.Tenant, Token: c.TokenID})
		}
		err := newVerifier(s.View, x.own).WithLeaderClock(func() time.Time { return x.leads }).CheckValid(c)
		if flawOf(err) != x.want {
			t.Errorf("at %v, %v by the leader, revoked %v: %v", x.own, x.leads, x.revoked, err)
		}
	}
}

// In an earlier build, a worker whose tasks start runs got an error that suggested a client token. With a client token,
// it got an error that suggested a worker token.
func TestErrorSuggestsSDKRole(t *testing.T) {
	for _, c := range []struct {
		role auth.Role
		call string
		want bool
	}{
		{auth.RoleWorker, "/WorkflowService/TriggerWorkflow", true},
		{auth.RoleClient, "/Dispatcher/ListenV2", true},
		{auth.RoleRead, "/WorkflowService/TriggerWorkflow", false},
		{auth.RoleWorker, "/limpet.v1.Admin/RevokeToken", false},
	} {
		err := (&auth.Claims{Role: c.role}).Require(auth.RequiredPermissions(c.call))
		if err == nil || strings.Contains(err.Error(), "--role sdk") != c.want {
			t.Errorf("%s calls %s: got %v, want a hint at the role sdk: %t", c.role, c.call, err, c.want)
		}
	}
}
