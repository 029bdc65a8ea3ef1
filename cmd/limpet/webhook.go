package main

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/text/choice"
	"github.com/limpet-dev/limpet/internal/text/input"
)

func newWebhook(c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "webhook", Short: "Manage webhooks, which turn HTTP requests of other services into events"}
	req, file := &limpetv1.CreateWebhookRequest{}, ""
	create := &cobra.Command{
		Use: "create NAME", Short: "Create a webhook, which turns HTTP requests into events", Args: cobra.ExactArgs(1),
		Annotations: map[string]string{
			"name": "NAME", "source": "--source", "event_key": "--event-key", "scope": "--scope", "payload": "--payload", "auth_type": "--auth", "username": "--username",
			"header": "--header", "algorithm": "--algorithm", "encoding": "--encoding", "secret": "--secret-file",
		},
		Long: `Create a webhook, which turns HTTP requests into events.

The service that sends the requests needs no Limpet token. --auth selects how it authenticates: with a user name and password
(BASIC), with a key in a header (API_KEY), or with a signature of the body (HMAC).

--event-key and --scope are CEL expressions. They can use input (the body) and headers (with names in lower case).`,
		Example: `  limpet webhook create github --source GITHUB --header X-Hub-Signature-256 --event-key "'github:' + headers['x-github-event']" --secret-file secret.txt
  limpet webhook create stripe --source STRIPE --event-key "'stripe:' + input.type" --secret-file -`,
		RunE: func(cmd *cobra.Command, args []string) error {
			secret, err := readSecret(cmd.InOrStdin(), file)
			if err != nil {
				return err
			}
			req.Name, req.Secret = args[0], secret
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				res, err := a.CreateWebhook(ctx, req)
				if err != nil {
					return err
				}
				return c.printResult(messageToMap(res.GetWebhook()), "created webhook %s; send the requests to the HTTP port of any node: POST %s", req.GetName(), res.GetWebhook().GetPath())
			})
		},
	}
	f := create.Flags()
	oneOf := func(enum map[int32]string) string { return choice.Or(choice.EnumNames(enum)) }
	f.StringVar(&req.Source, "source", "GENERIC", "sending service: "+oneOf(limpetv1.WebhookSource_name))
	f.StringVar(&req.AuthType, "auth", "HMAC", "authentication method: "+oneOf(limpetv1.WebhookAuthType_name))
	f.StringVar(&req.EventKey, "event-key", "", "CEL expression for the key of the event")
	f.StringVar(&req.Scope, "scope", "", "CEL expression for the scope of the event")
	f.StringVar(&req.Payload, "payload", "", "JSON object to merge into each event; its fields override those of the request")
	f.BoolVar(&req.Quiet, "quiet", false, "do not return the event in the response")
	f.StringVar(&req.Username, "username", "", "user name for BASIC")
	f.StringVar(&req.Header, "header", "", "header with the key or signature; not needed for STRIPE, SLACK and SVIX")
	f.StringVar(&req.Algorithm, "algorithm", "SHA256", "hash algorithm of the signature: "+oneOf(limpetv1.WebhookAlgorithm_name))
	f.StringVar(&req.Encoding, "encoding", "HEX", "encoding of the signature: "+oneOf(limpetv1.WebhookEncoding_name))
	f.StringVar(&file, "secret-file", "", "file with the password, key or signing secret; - for standard input")
	cmd.AddCommand(create, newListWebhooks(c), c.requireConfirmation(&cobra.Command{
		Use: "delete NAME", Short: "Delete a webhook; further requests are refused", Args: cobra.ExactArgs(1), Annotations: map[string]string{"name": "NAME"},
		RunE: func(cmd *cobra.Command, args []string) error {
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				res, err := a.DeleteWebhook(ctx, &limpetv1.DeleteWebhookRequest{Name: args[0]})
				if err != nil {
					return err
				}
				return c.printResult(messageToMap(res.GetWebhook()), "deleted webhook %s", args[0])
			})
		},
	}, "delete webhook %s; further requests are refused"))
	return cmd
}

// readSecret reads a secret from a file or standard input, because other users of this machine can see arguments in the
// process list.
func readSecret(in io.Reader, file string) (string, error) {
	if file == "" {
		return "", &exitError{code: exitUsage, err: input.Invalid("--secret-file", "", "must be the name of a file, or - for standard input", "")}
	}
	secret, err := readText(in, file)
	if err != nil {
		return "", &exitError{code: exitUsage, err: fmt.Errorf("--secret-file is %q: %w; must contain the secret", file, err)}
	}
	return secret, nil
}

func newListWebhooks(c *client) *cobra.Command {
	req := &limpetv1.ListWebhooksRequest{Limit: 50}
	l := list[*limpetv1.WebhookInfo]{
		short: "List webhooks by name", limit: &req.Limit,
		fetch: func(ctx context.Context, a limpetv1.AdminClient) ([]*limpetv1.WebhookInfo, string, error) {
			res, err := a.ListWebhooks(ctx, req)
			return res.GetWebhooks(), limitNote(len(res.GetWebhooks()), req.GetLimit()), err
		},
		emptyText: "no webhooks found; to create one, use `limpet webhook create`",
		header:    "NAME SOURCE AUTH EVENT-KEY SCOPE PATH",
		row: func(x *limpetv1.WebhookInfo) []string {
			return []string{x.GetName(), x.GetSource(), x.GetAuthType(), x.GetEventKey(), orDash(x.GetScope()), x.GetPath()}
		},
	}
	return l.command(c)
}
