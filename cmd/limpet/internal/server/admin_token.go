package server

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/internal/host/files"
	"github.com/limpet-dev/limpet/internal/node/secret"
	"github.com/limpet-dev/limpet/transport/auth"
)

const (
	tokenLifetime = 365 * 24 * time.Hour
	// minRemainingLifetime is the minimum remaining lifetime of the token at a start of the node. If less is left, the node
	// creates a new token. Nodes that start often therefore create few tokens.
	minRemainingLifetime = tokenLifetime / 2
)

// tokenKeeper creates and renews the admin token of one node.
type tokenKeeper struct {
	// Dir is the data directory. If it is empty, the node has no admin token.
	Dir string
	// Name is the name of the node. ServerURL and GRPCAddress are stored in the token.
	Name, ServerURL, GRPCAddress string
	Node                         *cluster.Node
	// Keys contains the cluster keys. They decrypt the key that signs tokens.
	Keys *secret.Keys
	Wall func() time.Time
	Log  hclog.Logger
}

func (k *tokenKeeper) tokenFile() string { return filepath.Join(k.Dir, "admin.token") }

// readToken returns the token in the data directory, or "" if there is none.
func (k *tokenKeeper) readToken() string {
	text, err := os.ReadFile(k.tokenFile())
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(text))
}

// Run writes an admin token to the data directory once the cluster has formed, and adds it to the list of tokens. It
// replaces the token if it becomes invalid, and returns when ctx is done. The file is no additional risk, because users
// who can read the data directory control the node anyway.
func (k *tokenKeeper) Run(ctx context.Context) {
	if k.Dir == "" {
		return
	}
	const pollEvery = 20 * time.Millisecond
	if !pollUntil(ctx, pollEvery, func() bool { return auth.CanSign(k.Node.View(), k.Keys) }) {
		return
	}
	if err := k.renew(); err != nil {
		k.Log.Error("could not write the admin token", "error", err)
		return
	}
	said := ""
	pollUntil(ctx, time.Second, func() bool {
		if !k.Node.View().Has(feature.TokenRecords) {
			return false // some nodes still run an earlier release
		}
		err := k.recordToken(ctx)
		if err != nil && ctx.Err() == nil && err.Error() != said {
			said = err.Error()
			k.Log.Warn("could not yet add the admin token to the list of tokens; trying again", "error", err)
		}
		return err == nil
	})
	token, verifier := k.readToken(), auth.NewVerifier(k.Node.View, k.Wall) // it checks the signature only once
	if pollUntil(ctx, time.Second, func() bool { return !k.isCurrent(verifier, token) }) {
		k.Run(ctx)
	}
}

// isCurrent reports whether a token is valid and signed with the current signing key. This is no longer true after the
// token has expired or was revoked, a backup of another cluster was restored, or the cluster key was replaced.
func (k *tokenKeeper) isCurrent(verifier *auth.Verifier, token string) bool {
	claims, err := verifier.Verify(token)
	if err != nil {
		return false
	}
	present, _ := auth.NewestKeyID(k.Node.View(), k.Keys)
	return claims.KeyID == present
}

// pollUntil calls done repeatedly until it returns true, and waits for pause between two calls. It returns false if ctx
// ends first.
func pollUntil(ctx context.Context, pause time.Duration, done func() bool) bool {
	tick := time.NewTicker(pause)
	defer tick.Stop()
	for !done() {
		select {
		case <-ctx.Done():
			return false
		case <-tick.C:
		}
	}
	return true
}

// renew writes a new token, unless the existing token is valid for long enough and has the right content.
func (k *tokenKeeper) renew() error {
	verifier := auth.NewVerifier(k.Node.View, k.Wall)
	c, err := verifier.Verify(k.readToken())
	if err == nil && k.isCurrent(verifier, k.readToken()) && c.Role == auth.RoleAdmin && c.ServerURL == k.ServerURL && c.GRPCAddress == k.GRPCAddress && c.Expires.Sub(k.Wall()) > minRemainingLifetime {
		return nil
	}
	v := k.Node.View()
	t, ok := v.FirstTenant()
	if !ok {
		return errors.New("the cluster has no tenant")
	}
	token, err := auth.Issue(v, k.Keys, auth.Grant{
		Tenant: t.ID, Role: auth.RoleAdmin, ServerURL: k.ServerURL, GRPCAddress: k.GRPCAddress, Issued: k.Wall(), TTL: tokenLifetime,
	})
	if err != nil {
		return err
	}
	if err := files.WriteAtomically(k.tokenFile(), []byte(token+"\n")); err != nil {
		return fmt.Errorf("write the admin token: %w", err)
	}
	return nil
}

// recordToken adds the token to the list of tokens. If the token was revoked while the node was down, a new one is
// created first.
func (k *tokenKeeper) recordToken(ctx context.Context) error {
	if err := k.Node.Barrier(ctx); err != nil {
		return fmt.Errorf("check whether the token is valid: %w", err)
	}
	if err := k.renew(); err != nil {
		return err
	}
	c, err := auth.VerifySignature(k.Node.View(), k.Wall(), k.readToken())
	if err != nil {
		return err
	}
	if _, ok := k.Node.View().Token(c.Tenant, c.TokenID); ok {
		return nil
	}
	res, err := k.Node.Propose(ctx, &limpetv1.Command{Kind: &limpetv1.Command_KeepToken{KeepToken: &limpetv1.KeepToken{
		TenantId: string(c.Tenant), TokenId: c.TokenID, Name: "admin.token of " + k.Name, Role: string(c.Role), Ttl: int64(c.Expires.Sub(k.Wall())),
		ActorTenantId: string(c.Tenant), Actor: "node " + k.Name, Reason: string(c.Role) + " until " + c.Expires.UTC().Format(time.DateOnly),
	}}})
	if err == nil && res.Refusal != nil {
		err = res.Refusal
	}
	return err
}
