package main

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

func newTenant(c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "tenant", Short: "Manage tenants, which are isolated from each other"}
	cmd.AddCommand(newTenantCreate(c), newTenantSet(c), c.requireConfirmation(newTenantDelete(c), "delete tenant %s with its workflows, workers, tokens and stored keys"), newListTenants(c))
	return cmd
}

// tenantLimits contains the flags for limits. Requests include only limits whose flag is set.
type tenantLimits struct {
	runs, bytes, rate, keys, topicBytes, storedBytes int64
	topicAge                                         topicAge
}

func (l *tenantLimits) bind(f *pflag.FlagSet) {
	f.Int64Var(&l.runs, "live-runs", 0, "maximum number of unfinished runs; 0 for no limit")
	f.Int64Var(&l.bytes, "live-bytes", 0, "maximum size in bytes of the data of unfinished runs; 0 for no limit")
	f.Int64Var(&l.rate, "new-runs", 0, "maximum number of new runs per second; 0 for no limit")
	f.Int64Var(&l.keys, "sticky-keys", 0, "maximum number of sticky keys in use; 0 for no limit")
	f.Int64Var(&l.topicBytes, "topic-bytes", 0, "maximum size in bytes of all topics; 0 for no limit")
	f.Int64Var(&l.storedBytes, "stored-bytes", 0, "maximum size in bytes of the state, lists and timers of stored classes; 0 for no limit")
	f.Var(&l.topicAge, "topic-age", "how long messages of topics are stored; 0 for 24h")
}

// topicAge is the value of the flag --topic-age, in seconds.
type topicAge int64

// Set implements [pflag.Value].
func (s *topicAge) Set(text string) error {
	d, err := time.ParseDuration(text)
	if err != nil || d < 0 || d%time.Second != 0 || d > fsm.MaxTopicAge {
		return fmt.Errorf("must be a duration in whole seconds, up to %.0fh, for example 90s or 168h", fsm.MaxTopicAge.Hours())
	}
	*s = topicAge(d / time.Second)
	return nil
}

// String implements [pflag.Value].
func (s *topicAge) String() string { return (time.Duration(*s) * time.Second).String() }

// Type implements [pflag.Value].
func (*topicAge) Type() string { return "age" }

// changedLimits returns the limits whose flags the user has set.
func (l *tenantLimits) changedLimits(f *pflag.FlagSet) *limpetv1.TenantLimits {
	out := &limpetv1.TenantLimits{}
	for name, set := range map[string]func(){
		"live-runs": func() { out.LiveRuns = &l.runs }, "live-bytes": func() { out.LiveBytes = &l.bytes }, "new-runs": func() { out.NewRuns = &l.rate },
		"sticky-keys": func() { out.StickyKeys = &l.keys }, "stored-bytes": func() { out.StoredBytes = &l.storedBytes },
		"topic-bytes": func() { out.TopicBytes = &l.topicBytes }, "topic-age": func() { out.TopicSeconds = new(int64(l.topicAge)) },
	} {
		if f.Changed(name) {
			set()
		}
	}
	return out
}

// withLimitAnnotations adds the flags for limits to the annotations of a command. An error of a node contains the name of a
// field. The command replaces this name with the flag.
func withLimitAnnotations(more map[string]string) map[string]string {
	more["limits.live_runs"], more["limits.live_bytes"], more["limits.new_runs"] = "--live-runs", "--live-bytes", "--new-runs"
	more["limits.sticky_keys"], more["limits.topic_bytes"], more["limits.topic_seconds"] = "--sticky-keys", "--topic-bytes", "--topic-age"
	more["limits.stored_bytes"] = "--stored-bytes"
	return more
}

func newTenantCreate(c *client) *cobra.Command {
	var limits tenantLimits
	cmd := &cobra.Command{
		Use: "create NAME", Short: "Create a tenant",
		Long: "Create a tenant. To create a token for it, use `limpet token create --tenant NAME`.", Args: cobra.ExactArgs(1),
		Annotations: withLimitAnnotations(map[string]string{"name": "NAME"}),
		RunE: func(cmd *cobra.Command, args []string) error {
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				res, err := a.CreateTenant(ctx, &limpetv1.CreateTenantRequest{Name: args[0], Limits: limits.changedLimits(cmd.Flags())})
				if err != nil {
					return err
				}
				t := res.GetTenant()
				return c.printResult(messageToMap(t), "created tenant %s with the ID %s; to create a token for it, use `%s`", t.GetName(), t.GetId(), commandWithValue("limpet token create --tenant {}", t.GetName()))
			})
		},
	}
	limits.bind(cmd.Flags())
	return cmd
}

func newTenantSet(c *client) *cobra.Command {
	var limits tenantLimits
	req := &limpetv1.SetTenantRequest{}
	cmd := &cobra.Command{
		Use: "set TENANT", Short: "Change the limits or the name of a tenant", Args: cobra.ExactArgs(1),
		Long: `Change the limits or the name of a tenant. Limits whose flag is not given stay the same.

If a tenant exceeds a limit, new runs are refused. Existing runs continue. A tenant without a limit can use whatever leaves room
for the other tenants. The size that --live-bytes limits is that of inputs, outputs and metadata. --sticky-keys counts
the keys that a worker holds or that have unfinished runs, and refuses only runs with new keys. --topic-bytes refuses
only new messages. A shorter --topic-age also deletes stored messages that are older. --stored-bytes fails only calls and
imports that make a stored key larger.`,
		Annotations: withLimitAnnotations(map[string]string{"tenant": "TENANT", "name": "--name"}),
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Tenant, req.Limits = args[0], limits.changedLimits(cmd.Flags())
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				res, err := a.SetTenant(ctx, req)
				if err != nil {
					return err
				}
				t, l := res.GetTenant(), res.GetTenant().GetLimits()
				return c.printResult(messageToMap(t), "tenant %s: live-runs %s, live-bytes %s, new-runs %s, sticky-keys %s, topic-bytes %s, topic-age %s, stored-bytes %s", t.GetName(),
					formatLimit(l.GetLiveRuns()), formatLimit(l.GetLiveBytes()), formatLimit(l.GetNewRuns()), formatLimit(l.GetStickyKeys()),
					formatLimit(l.GetTopicBytes()), formatTopicAge(l), formatLimit(l.GetStoredBytes()))
			})
		},
	}
	cmd.Flags().StringVar(&req.Name, "name", "", "new name of the tenant; its tokens stay valid")
	limits.bind(cmd.Flags())
	return cmd
}

func newTenantDelete(c *client) *cobra.Command {
	req := &limpetv1.DeleteTenantRequest{}
	cmd := &cobra.Command{
		Use: "delete TENANT", Short: "Delete a tenant with its workflows, workers and tokens", Args: cobra.ExactArgs(1),
		Long: `Delete a tenant with its workflows, workers, tokens and stored keys. It must have no unfinished runs, unless --cancel-runs is given.

Its tokens are refused at once, and its streams end within 15 seconds. Its finished runs can no longer be read. They
use memory for some minutes, and disk space until their time in the history is over. The audit log of your own tenant records
who deleted the tenant.`,
		Annotations: map[string]string{"tenant": "TENANT"},
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Tenant = args[0]
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				res, err := a.DeleteTenant(ctx, req)
				if err != nil {
					return err
				}
				t := res.GetTenant()
				return c.printResult(messageToMap(t), "deleted tenant %s with %d workflow(s), %d worker(s) and all tokens, and cancelled %d run(s); its finished runs can no longer be read, but use disk space until their time in the history is over",
					t.GetName(), t.GetWorkflows(), t.GetWorkers(), t.GetLiveRuns())
			})
		},
	}
	cmd.Flags().BoolVar(&req.CancelRuns, "cancel-runs", false, "cancel the unfinished runs of the tenant")
	return cmd
}

// formatLimit formats a limit. 0 means unlimited.
func formatLimit(n int64) string {
	if n == 0 {
		return "unlimited"
	}
	return fmt.Sprint(n)
}

func formatTopicAge(l *limpetv1.TenantLimits) string {
	return state.TenantLimits{TopicSeconds: l.GetTopicSeconds()}.TopicAge().String()
}

func newListTenants(c *client) *cobra.Command {
	l := list[*limpetv1.TenantInfo]{
		short: "List tenants with their usage and limits",
		fetch: func(ctx context.Context, a limpetv1.AdminClient) ([]*limpetv1.TenantInfo, string, error) {
			res, err := a.ListTenants(ctx, &limpetv1.ListTenantsRequest{})
			return res.GetTenants(), "", err
		},
		header: "+ID NAME LIVE-RUNS LIVE-BYTES NEW-RUNS WORKFLOWS WORKERS STICKY-KEYS +TOPIC-BYTES +TOPIC-AGE +STORED-BYTES NOTE",
		row: func(t *limpetv1.TenantInfo) []string {
			note := "-"
			switch {
			case t.GetOperates():
				note = "operates the cluster"
			case t.GetDeleted():
				note = "being deleted"
			}
			l := t.GetLimits()
			return []string{
				t.GetId(), t.GetName(), fmt.Sprintf("%d/%s", t.GetLiveRuns(), formatLimit(l.GetLiveRuns())), fmt.Sprintf("%d/%s", t.GetLiveBytes(), formatLimit(l.GetLiveBytes())),
				formatLimit(l.GetNewRuns()), fmt.Sprint(t.GetWorkflows()), fmt.Sprint(t.GetWorkers()), fmt.Sprintf("%d/%s", t.GetStickyKeys(), formatLimit(l.GetStickyKeys())),
				fmt.Sprintf("%d/%s", t.GetTopicBytes(), formatLimit(l.GetTopicBytes())), formatTopicAge(l),
				fmt.Sprintf("%d/%s", t.GetStoredBytes(), formatLimit(l.GetStoredBytes())), note,
			}
		},
	}
	return l.command(c)
}
