package auth

import (
	"errors"
	"fmt"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"github.com/google/uuid"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/secret"
)

// Grant describes a token to be issued.
type Grant struct {
	Tenant state.TenantID
	Role   Role
	// ServerURL is the base URL of the HTTP API as SDKs reach it.
	ServerURL string
	// GRPCAddress is host:port of the gRPC API as SDKs reach it. It should be a name that resolves to all nodes.
	GRPCAddress string
	Issued      time.Time
	// ID is the ID of the token. If it is empty, the token gets a new one.
	ID string
	// TTL is how long the token is valid.
	TTL time.Duration
}

// tokenClaims contains the claims of a token in their JSON format. SDKs read the first two claims, which are the
// addresses of the APIs. So some SDKs need only a token, and no other configuration.
type tokenClaims struct {
	ServerURL   string `json:"server_url"`
	GRPCAddress string `json:"grpc_broadcast_address"`
	TokenID     string `json:"token_id"`
	Role        Role   `json:"limpet_role"`
	// Until exists only in a session. It is when the token with which the user logged in expires, in Unix seconds.
	Until int64 `json:"until,omitempty"`
	// Signer exists only in a session or a ticket. It is the ID of the key that signed the token from which they come.
	Signer string `json:"signer,omitempty"`
	*Ticket
	jwt.RegisteredClaims
}

// Issue creates a token and signs it with the newest signing key of the cluster. keys decrypts this key.
func Issue(v state.View, keys *secret.Keys, g Grant) (string, error) {
	if _, ok := v.LiveTenant(g.Tenant); !ok {
		return "", fmt.Errorf("issue a token: tenant %q does not exist", g.Tenant)
	}
	if !g.Role.Valid() {
		return "", fmt.Errorf("issue a token: role %q: must be %s", g.Role, RoleNames())
	}
	if g.TTL <= 0 {
		return "", fmt.Errorf("issue a token: ttl %q: must be more than zero", g.TTL)
	}
	id, err := uuid.Parse(g.ID)
	if g.ID == "" {
		id, err = uuid.NewV7()
	}
	if err != nil {
		return "", fmt.Errorf("issue a token: create its ID: %w", err)
	}
	return signClaims(v, keys, &tokenClaims{
		ServerURL: g.ServerURL, GRPCAddress: g.GRPCAddress, TokenID: id.String(), Role: g.Role,
		RegisteredClaims: jwt.RegisteredClaims{
			Issuer:    Issuer,
			Subject:   string(g.Tenant),
			Audience:  jwt.ClaimStrings{g.ServerURL},
			IssuedAt:  jwt.NewNumericDate(g.Issued),
			ExpiresAt: jwt.NewNumericDate(g.Issued.Add(g.TTL)),
		},
	})
}

// signClaims signs claims with the newest signing key.
func signClaims(v state.View, keys *secret.Keys, claims jwt.Claims) (string, error) {
	newest, err := newestKey(v)
	if err != nil {
		return "", fmt.Errorf("issue a token: %w", err)
	}
	key, _, err := decryptKey(newest, keys)
	if errors.Is(err, secret.ErrSealed) {
		return "", &Error{Kind: NotReady, Text: "issue a token: " + err.Error() + "; the leader creates another key within seconds; try again"}
	}
	if err != nil {
		return "", fmt.Errorf("issue a token: %w", err)
	}
	token := jwt.NewWithClaims(jwt.SigningMethodES256, claims)
	token.Header["kid"] = newest.ID
	text, err := token.SignedString(key)
	if err != nil {
		return "", fmt.Errorf("sign a token with key %q: %w", newest.ID, err)
	}
	return text, nil
}
