package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/host/files"
	"github.com/limpet-dev/limpet/internal/host/textfile"
	"github.com/limpet-dev/limpet/transport/auth"
)

func newToken(c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "token", Short: "Create, list and revoke API tokens"}
	cmd.AddCommand(newTokenCreate(c), newTokenList(c), c.requireConfirmation(newTokenRevoke(c), "revoke the token; programs that use it lose their connection"), newTokenInspect(c),
		c.requireConfirmation(newTokenRetireKeys(c), "revoke all tokens that were signed before the last change of the cluster key"))
	return cmd
}

func newTokenCreate(c *client) *cobra.Command {
	req := &limpetv1.CreateTokenRequest{}
	var ttl time.Duration
	var file string
	cmd := &cobra.Command{
		Use: "create", Short: "Create a token", Args: cobra.NoArgs,
		Long: `Create a token, and print it or write it to the file given with --out. It is stored nowhere else.
If you set --address for the Go SDK, use a DNS name.

Roles:
  worker   run tasks
  read     read runs, workers and the cluster's status, but no stored state
  client   read, and also call classes, read their state, start, cancel and replay runs, and send events
  sdk      worker and client
  operate  client, and also drain workers, move pins, remove nodes and read the audit log
  admin    everything, including creating, listing and revoking tokens`,
		Example:     "  limpet token create --role read --ttl 720h --name grafana --out grafana.token",
		Annotations: map[string]string{"grpc_address": "--address", "ttl_seconds": "--ttl"},
		RunE: func(cmd *cobra.Command, _ []string) error {
			if ttl < time.Second {
				return &exitError{code: exitUsage, err: fmt.Errorf("--ttl is %s: must be 1s or more", ttl)}
			}
			req.TtlSeconds = int64(ttl / time.Second)
			return c.createToken(cmd.Context(), req, file)
		},
	}
	cmd.Flags().StringVar(&req.Role, "role", "sdk", "role of the token: "+auth.RoleNames())
	cmd.Flags().StringVar(&req.Name, "name", "", "name of the token, shown by token list and accepted by token revoke")
	cmd.Flags().StringVar(&req.Tenant, "tenant", "", "name or ID of the token's tenant; the default is your own tenant")
	cmd.Flags().StringVar(&file, "out", "", "write the token to this new file, which only you can read")
	cmd.Flags().DurationVar(&ttl, "ttl", 365*24*time.Hour, "lifetime of the token")
	cmd.Flags().StringVar(&req.GrpcAddress, "address", "", "gRPC address to store in the token: NAME:PORT or ipv4:IP:PORT,IP:PORT")
	return cmd
}

func (c *client) createToken(ctx context.Context, req *limpetv1.CreateTokenRequest, file string) error {
	return c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
		if file == "" {
			res, err := a.CreateToken(ctx, req)
			if err != nil {
				return err
			}
			c.restrictOutput("token")
			return c.printResult(map[string]any{"token": res.GetToken(), "id": res.GetId()}, "%s", res.GetToken())
		}
		// Create the file before the token. Otherwise, a token that can't be written would be valid, but lost.
		out, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return &exitError{code: exitUsage, err: fmt.Errorf("--out: %w", err)}
		}
		res, err := a.CreateToken(ctx, req)
		if err != nil {
			_, _ = out.Close(), os.Remove(file)
			return err
		}
		_, err = fmt.Fprintln(out, res.GetToken())
		if err = errors.Join(err, out.Sync(), out.Close(), files.SyncDir(filepath.Dir(file))); err != nil {
			return fmt.Errorf("token %s was created, but could not be written; revoke it, and create another one: %w", res.GetId(), err)
		}
		return c.printResult(map[string]any{"file": file, "id": res.GetId()}, "wrote token %s to %s", res.GetId(), file)
	})
}

func newTokenList(c *client) *cobra.Command {
	req := &limpetv1.ListTokensRequest{}
	l := list[*limpetv1.TokenInfo]{
		short: "List the tokens, newest first",
		long:  "List the tokens, newest first.\n\nExpired and revoked tokens are listed for one more day. Tokens that were created before the cluster recorded tokens are valid but not\nlisted. To find their IDs, use `limpet audit`.",
		fetch: func(ctx context.Context, a limpetv1.AdminClient) ([]*limpetv1.TokenInfo, string, error) {
			res, err := a.ListTokens(ctx, req)
			return res.GetTokens(), "", err
		},
		header: "ID NAME ROLE TENANT STATE EXPIRES CREATED CREATED-BY",
		row: func(t *limpetv1.TokenInfo) []string {
			return []string{
				t.GetId(), orDash(t.GetName()), t.GetRole(), t.GetTenant(), strings.Replace(t.GetState(), "holds", "valid", 1), formatExpiry(t), formatDate(t.GetMadeMs()), cmp.Or(t.GetMadeByName(), t.GetMadeBy()),
			}
		},
	}
	cmd := l.command(c)
	cmd.Flags().StringVar(&req.Tenant, "tenant", "", "name or ID of the tenant whose tokens to list; the default is your own tenant")
	return cmd
}

// formatExpiry returns the date on which a token expires. If the whole lifetime of the token is less than two days, it
// also returns the time.
func formatExpiry(t *limpetv1.TokenInfo) string {
	if life := time.Duration(t.GetExpiresMs()-t.GetMadeMs()) * time.Millisecond; life < 48*time.Hour {
		return time.UnixMilli(t.GetExpiresMs()).UTC().Format("2006-01-02 15:04")
	}
	return formatDate(t.GetExpiresMs())
}

func formatDate(ms int64) string { return time.UnixMilli(ms).UTC().Format(time.DateOnly) }

func newTokenRevoke(c *client) *cobra.Command {
	req := &limpetv1.RevokeTokenRequest{}
	cmd := &cobra.Command{
		Use: "revoke TOKEN", Short: "Revoke a token",
		Long: `Revoke a token. Within a second, all nodes refuse its calls. Its streams end within 15 seconds.

TOKEN is the ID or name that ` + "`limpet token list`" + ` shows. With -, the command reads the token itself from standard input, so that it does
not appear in the process list.

Tokens that were created with the revoked token stay valid, because programs may need them. If the token was stolen, revoke them too
with --with-made.`,
		Args:        cobra.ExactArgs(1),
		Annotations: map[string]string{"token": "TOKEN", "with_made": "--with-made"},
		RunE: func(cmd *cobra.Command, args []string) error {
			if req.Token = args[0]; req.Token == "-" {
				var err error
				if req.Token, err = c.readSecret("Token to revoke: "); err != nil {
					return err
				}
			}
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				res, err := a.RevokeToken(ctx, req)
				if err != nil {
					return err
				}
				did := "revoked token %s"
				if res.GetAlready() {
					did = "token %s was already revoked"
				}
				args := []any{res.GetId()}
				if n := len(res.GetMade()); n > 0 && req.GetWithMade() {
					did += " and %d token(s) that were created with it"
					args = append(args, n)
				} else if n > 0 {
					did += "\n%d token(s) that were created with it are still valid: %s; to revoke them too, use --with-made"
					args = append(args, n, strings.Join(res.GetMade(), " "))
				}
				return c.printResult(map[string]any{"id": res.GetId(), "already": res.GetAlready(), "made": res.GetMade()}, did, args...)
			})
		},
	}
	cmd.Flags().StringVar(&req.Reason, "reason", "", "reason to record in the audit log")
	cmd.Flags().StringVar(&req.Tenant, "tenant", "", "name or ID of the token's tenant; the default is your own tenant")
	cmd.Flags().BoolVar(&req.WithMade, "with-made", false, "also revoke all tokens that were created with this token, directly or indirectly")
	return cmd
}

func newTokenInspect(c *client) *cobra.Command {
	var offline bool
	cmd := &cobra.Command{
		Use: "inspect [FILE]", Short: "Show the content of a token, and check whether the cluster accepts it",
		Long: `Show the content of a token, and check whether the cluster accepts it.

The token is read from FILE, or from standard input if FILE is -. Without FILE, the command checks the token that other commands use.`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := c.checkOutput(); err != nil {
				return err
			}
			own := *c
			if len(args) == 1 {
				own.tokenFile, own.token = "", ""
				var err error
				if args[0] == "-" {
					own.typedToken, err = c.readSecret("Token: ")
				} else {
					own.tokenFile = args[0]
					_, err = textfile.Value(args[0])
				}
				if err != nil {
					return &exitError{code: exitUsage, err: fmt.Errorf("FILE %q: %w", args[0], err)}
				}
			}
			token, err := own.requireToken()
			if err != nil {
				return err
			}
			return own.inspectToken(cmd.Context(), token, offline)
		},
	}
	cmd.Flags().BoolVar(&offline, "offline", false, "only show the content, without connecting to the cluster")
	return cmd
}

// inspectToken prints the content of a token. Unless offline is true, it also asks the cluster whether the token is valid.
func (c *client) inspectToken(ctx context.Context, token string, offline bool) error {
	said, err := auth.UnverifiedClaims(token)
	if err != nil {
		return &exitError{code: exitUsage, err: err}
	}
	facts := map[string]any{
		"id": said.TokenID, "role": string(said.Role), "tenant_id": string(said.Tenant), "issued": said.Issued.UTC(), "expires": said.Expires.UTC(),
		"grpc_address": said.GRPCAddress, "server_url": said.ServerURL, "key": said.KeyID,
	}
	format := "id       %s\nrole     %s\ntenant   %s\ncreated  %s\nexpires  %s\ngrpc     %s\nhttp     %s"
	args := []any{
		said.TokenID, string(said.Role), string(said.Tenant), said.Issued.UTC().Format(time.RFC3339), said.Expires.UTC().Format(time.RFC3339),
		orDash(said.GRPCAddress), orDash(said.ServerURL),
	}
	if offline {
		return c.printResult(facts, format+"\ncluster  not checked, so the signature may be invalid", args...)
	}
	var res *limpetv1.GetCallerResponse
	refused := c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) (err error) {
		res, err = a.GetCaller(ctx, &limpetv1.GetCallerRequest{})
		return err
	})
	if refused != nil {
		return cmp.Or(c.printResult(facts, format, args...), refused)
	}
	facts["name"], facts["tenant"], facts["cluster_id"] = res.GetToken().GetName(), res.GetToken().GetTenant(), res.GetClusterId()
	return c.printResult(facts, format+"\nname     %s\ncluster  %s accepts this token", append(args, orDash(res.GetToken().GetName()), res.GetClusterId())...)
}

func newTokenRetireKeys(c *client) *cobra.Command {
	req := &limpetv1.RevokeTokenRequest{OldKeys: true}
	cmd := &cobra.Command{
		Use: "retire-keys", Short: "Revoke all tokens that were signed before the last change of the cluster key", Args: cobra.NoArgs,
		Long: `Revoke all tokens that were signed before the last change of the cluster key.

Use this command if the old cluster key may be known to others. With that key and a copy of a data directory, they could sign tokens.
Create new tokens for your programs first, because all nodes refuse the old tokens within a second. Each node already has a new
admin.token in its data directory.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				res, err := a.RevokeToken(ctx, req)
				if err != nil {
					return err
				}
				did := "revoked all tokens that were signed with an earlier key"
				if res.GetAlready() {
					did = "nothing to revoke: all tokens are signed with the current key"
				}
				return c.printResult(map[string]any{"already": res.GetAlready()}, "%s", did)
			})
		},
	}
	cmd.Flags().StringVar(&req.Reason, "reason", "", "reason to record in the audit log")
	return cmd
}
