package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
	"github.com/limpet-dev/limpet/internal/net/tlsfiles"
	"github.com/limpet-dev/limpet/internal/text/input"
)

func newCluster(c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "cluster", Short: "Show and change the nodes of the cluster"}
	leave := c.requireConfirmation(&cobra.Command{
		Use: "leave", Short: "Remove the node at --addr from the cluster permanently", Args: cobra.NoArgs,
		Long: `Remove the node at --addr from the cluster permanently.

Without --addr, the command uses the first address in LIMPET_ADDR or ./.limpet-dev/addr, or else 127.0.0.1:7077. With a
context or HATCHET_CLIENT_HOST_PORT, it needs --addr or LIMPET_ADDR, because their address can lead to any node.`,
		PreRunE: func(*cobra.Command, []string) error { return c.selectLeavingNode() },
		RunE:    func(cmd *cobra.Command, _ []string) error { return c.leaveCluster(cmd.Context()) },
	}, "remove the node at --addr from the cluster permanently; its data directory cannot be used again")
	cmd.AddCommand(
		c.addWatchFlag(&cobra.Command{
			Use: "status", Short: "Show all nodes with their state, health and log position", Args: cobra.NoArgs,
			RunE: func(cmd *cobra.Command, _ []string) error { return c.printClusterStatus(cmd.Context()) },
		}),
		c.addWatchFlag(&cobra.Command{
			Use: "upgrade-status", Short: "Show the progress of a rolling upgrade and the next step", Args: cobra.NoArgs,
			RunE: func(cmd *cobra.Command, _ []string) error { return c.printUpgradeStatus(cmd.Context()) },
		}),
		newRemove(c),
		leave,
		&cobra.Command{
			Use: "transfer-leader", Short: "Transfer leadership to another node", Args: cobra.NoArgs,
			RunE: func(cmd *cobra.Command, _ []string) error { return c.transferLeadership(cmd.Context()) },
		},
	)
	return cmd
}

func newRemove(c *client) *cobra.Command {
	req := &limpetv1.RemoveNodeRequest{}
	cmd := &cobra.Command{
		Use: "remove NODE", Short: "Remove a dead node from the cluster", Args: cobra.ExactArgs(1),
		Annotations: map[string]string{"name": "NODE"},
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Name = args[0]
			return c.removeNode(cmd.Context(), req)
		},
	}
	cmd.Flags().BoolVar(&req.Force, "force", false, "remove the node although it is alive; it rejoins if its process is restarted")
	return c.requireConfirmation(cmd, "remove node %s from the cluster")
}

func (c *client) printClusterStatus(ctx context.Context) error {
	c.acceptsNodes = true // the status shows the versions of old nodes
	return c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
		st, err := a.GetClusterStatus(ctx, &limpetv1.GetClusterStatusRequest{})
		if err != nil {
			return err
		}
		if c.isForPrograms() {
			return c.printValue(messageToMap(st))
		}
		c.printLine("cluster %s   leader %s   answered by %s\nunfinished runs: %d   tasks: %d queued, %d waiting for their worker, %d on workers   workers: %d   pins: %d\n",
			st.GetClusterId(), orDash(st.GetLeader()), st.GetAnsweredBy(), st.GetLiveRuns(), st.GetQueued(), st.GetParked(), st.GetHeld(), st.GetWorkers(), st.GetPins())
		if st.GetSaturated() {
			c.printLine("saturated: clients start more runs than the cluster can finish; it accepts new runs only as others end")
		}
		for _, n := range st.GetNodes() {
			if n.GetVoter() && n.GetLevel() > 0 && slices.ContainsFunc(st.GetNodes(), func(o *limpetv1.NodeInfo) bool { return o.GetLevel() > n.GetLevel() }) {
				c.printLine("upgrade in progress: node %s has version %s; new features start when all nodes are upgraded", n.GetName(), orDash(n.GetVersion()))
			}
		}
		for _, f := range slices.Concat(checkRefusingDisks(st), checkStorage(st)) {
			c.printLine("%s: %s", strings.ToLower(f.Grade.String()), f.Text)
		}
		c.warnAboutTLS(st.GetNodes())
		rows := make([][]string, 0, len(st.GetNodes()))
		for _, n := range st.GetNodes() {
			state := n.GetState()
			if !n.GetVoter() && state != "joining" && n.GetError() == "" && st.GetClusterId() != "" {
				state = "non-member" // the node was removed, or the leader has not added it yet
			}
			rows = append(rows, []string{
				n.GetName(), state, healthText(n), orDash(n.GetGossip()), fmt.Sprint(n.GetTerm()), fmt.Sprint(n.GetCommit()), fmt.Sprint(n.GetApplied()),
				fmt.Sprint(n.GetSeq()), orDash(n.GetStateHash()), n.GetGrpc(), n.GetHttp(), orDash(n.GetError()),
			})
		}
		return c.printTable("NODE STATE HEALTH +GOSSIP TERM +COMMIT APPLIED SEQ STATE-HASH GRPC HTTP ERROR", rows)
	})
}

// healthText returns the health of a node for the table. It returns "-" if the node does not answer, but the leader has
// not noticed that yet.
func healthText(n *limpetv1.NodeInfo) string {
	if n.GetHealthy() && n.GetError() != "" {
		return "-"
	}
	return orDash(n.GetHealth())
}

// warnAboutTLS prints a warning for each node that allows other machines to connect without TLS, or whose certificate
// expires soon.
func (c *client) warnAboutTLS(nodes []*limpetv1.NodeInfo) {
	for _, n := range nodes {
		if n.GetInsecure() {
			c.printLine("node %s is insecure: other machines can connect to it without TLS", n.GetName())
		}
		end := time.UnixMilli(n.GetCertificateEndsMs())
		if left := time.Until(end); n.GetCertificateEndsMs() != 0 && left < tlsfiles.ExpiryWarning {
			c.printLine("the certificate of node %s expires on %s, in %d days; renew it with `limpet tls cert`, without a restart of the node",
				n.GetName(), end.UTC().Format(time.DateOnly), max(0, int(left/day)))
		}
	}
}

func (c *client) removeNode(ctx context.Context, req *limpetv1.RemoveNodeRequest) error {
	return c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
		if _, err := a.RemoveNode(ctx, req); err != nil {
			return err
		}
		left := ""
		if !c.isForPrograms() {
			left = describeVoters(ctx, a, req.GetName())
		}
		return c.printResult(map[string]any{"removed": req.GetName()}, "removed node %s from the cluster%s", req.GetName(), left)
	})
}

// describeVoters returns a text about the voting nodes that remain after a removal: how many there are, how many of
// them answer, and how many form a majority. It ignores the removed node, which may still be in the status. If there is
// no status, it returns "", because the removal itself has succeeded.
func describeVoters(ctx context.Context, a limpetv1.AdminClient, removed string) string {
	st, err := a.GetClusterStatus(ctx, &limpetv1.GetClusterStatusRequest{WithoutHashes: true})
	if err != nil {
		return ""
	}
	all, answer := 0, 0
	for _, x := range st.GetNodes() {
		if x.GetVoter() && x.GetName() != removed {
			all++
			if x.GetError() == "" {
				answer++
			}
		}
	}
	return fmt.Sprintf("; %d voting node(s) remain: %d answer, and %d are needed for a majority", all, answer, all/2+1)
}

// selectLeavingNode sets --addr to the node that is to leave. The addresses of a context, a token or the SDKs are not used:
// they belong to the whole cluster, and the wrong node would leave.
func (c *client) selectLeavingNode() error {
	if c.addr == "" && c.context == "" {
		c.addr = os.Getenv("LIMPET_ADDR")
	}
	if c.addr == "" {
		book, err := openContextStore()
		if err != nil {
			return &exitError{code: exitUsage, err: err}
		}
		if c.context != "" || book.Selected != "" || os.Getenv("HATCHET_CLIENT_HOST_PORT") != "" {
			return &exitError{code: exitUsage, err: errors.New("--addr is missing: set it to the node that leaves; `limpet cluster status` lists the addresses in the column GRPC")}
		}
		c.addr = cmp.Or(readLine(filepath.Join(devcluster.DefaultDir, "addr")), localNode)
	}
	if first, _, several := strings.Cut(strings.TrimPrefix(c.addr, "ipv4:"), ","); several {
		hint := "choose the node, as in `" + commandWithValue("limpet cluster leave --addr {}", strings.TrimSpace(first)) + "`"
		return &exitError{code: exitUsage, err: input.Invalid("--addr", c.addr, "must be the address of one node", hint)}
	}
	return nil
}

func (c *client) leaveCluster(ctx context.Context) error {
	return c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
		res, err := a.LeaveCluster(ctx, &limpetv1.LeaveClusterRequest{})
		if err != nil {
			return err
		}
		return c.printResult(map[string]any{"left": res.GetName()}, "%s has left the cluster; its process can be stopped", res.GetName())
	})
}

func (c *client) transferLeadership(ctx context.Context) error {
	return c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
		if _, err := a.TransferLeadership(ctx, &limpetv1.TransferLeadershipRequest{}); err != nil {
			return err
		}
		return c.printResult(map[string]any{"transferred": true}, "transferred leadership to another node; see `limpet cluster status`")
	})
}

// newClusterSettings returns the commands for the settings that all nodes share.
func newClusterSettings(c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "settings", Short: "Show and change the settings that all nodes share"}
	l := list[*limpetv1.SettingInfo]{
		short: "List the settings that all nodes share",
		fetch: func(ctx context.Context, a limpetv1.AdminClient) ([]*limpetv1.SettingInfo, string, error) {
			res, err := a.ListSettings(ctx, &limpetv1.ListSettingsRequest{})
			return res.GetSettings(), "", err
		},
		header: "NAME VALUE DESCRIPTION",
		row: func(x *limpetv1.SettingInfo) []string {
			value := x.GetValue()
			if x.GetAutomatic() {
				value += " (auto)"
			}
			return []string{x.GetName(), value, x.GetDescription()}
		},
	}
	cmd.AddCommand(l.command(c), &cobra.Command{
		Use: "set NAME=VALUE...", Short: "Change settings of a running cluster", Args: cobra.MinimumNArgs(1), Annotations: map[string]string{"settings": "NAME=VALUE"},
		Long:    "Change settings of a running cluster. The new values apply to all nodes at once. They replace the values that the nodes' flags and files\nhad when the cluster was formed. To restore the default of a setting, leave its value empty: NAME=",
		Example: "  limpet settings set max-live-bytes=2GiB\n  limpet settings set memory-age=5m memory-runs=2000",
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &limpetv1.ChangeSettingsRequest{Settings: map[string]string{}}
			for _, arg := range args {
				name, value, ok := strings.Cut(arg, "=")
				if _, twice := req.GetSettings()[name]; !ok || twice {
					return &exitError{code: exitUsage, err: fmt.Errorf("invalid argument %q: must be NAME=VALUE, with each name only once", arg)}
				}
				req.Settings[name] = value
			}
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				res, err := a.ChangeSettings(ctx, req)
				if err != nil {
					return err
				}
				if c.isForPrograms() {
					return c.printValue(messageToMap(res)["changes"])
				}
				var errs []error
				for _, x := range res.GetChanges() {
					errs = append(errs, c.printResult(messageToMap(x), "changed %s from %s to %s", x.GetName(), x.GetFrom(), x.GetTo()))
				}
				return errors.Join(errs...)
			})
		},
	})
	return cmd
}
