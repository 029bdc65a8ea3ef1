package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

func newKey(c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "key", Short: "List, inspect and release sticky keys, which send runs to the worker with their state"}
	cmd.AddCommand(newListKeys(c), c.addWatchFlag(&cobra.Command{
		Use: "get SPACE/KEY", Short: "Show a sticky key: its worker, its fence and its unfinished runs", Args: cobra.ExactArgs(1),
		Annotations: map[string]string{"name": "SPACE/KEY"},
		Example:     "  limpet key get chat/17",
		RunE:        func(cmd *cobra.Command, args []string) error { return c.getKey(cmd.Context(), args[0]) },
	}), newReleaseKey(c))
	return cmd
}

func newListKeys(c *client) *cobra.Command {
	req := &limpetv1.ListStickyKeysRequest{Limit: 100}
	l := list[*limpetv1.StickyKeyInfo]{
		short: "List the sticky keys that workers hold", limit: &req.Limit,
		long: `List the sticky keys that workers hold, sorted by name.

A key is busy while it has unfinished runs, and idle otherwise. A closing key is leaving its worker. A key is warm if one of
its tasks has completed on this worker. STARTED and WAITING count its unfinished runs.`,
		example: "  limpet key list --space chat --worker gpu-1",
		fetch: func(ctx context.Context, a limpetv1.AdminClient) ([]*limpetv1.StickyKeyInfo, string, error) {
			keys, total, err := listKeys(ctx, a, req)
			switch more := total - int64(len(keys)); {
			case len(keys) == 0 && req.GetSpace()+req.GetWorker() != "":
				return nil, "no sticky keys match the filter; to list all keys, use `limpet key list` without flags", err
			case more > 0 && len(keys) >= int(req.GetLimit()):
				return keys, fmt.Sprintf("... %d more keys found; to list them, raise --limit", more), err
			}
			return keys, "", err
		},
		emptyText: "no sticky keys found; to give runs a key, use `limpet workflow set WORKFLOW key=EXPRESSION`",
		header:    "KEY STATE WORKER LEASE WARM STARTED WAITING AGE IDLE +FENCE +WORKER-ID +FREE-RUN CLOSING",
		row: func(k *limpetv1.StickyKeyInfo) []string {
			idle := "-"
			if k.GetIdleSeconds() > 0 {
				idle = formatSeconds(k.GetIdleSeconds())
			}
			return []string{
				k.GetName(), k.GetState(), orDash(k.GetWorkerName()), k.GetWorkerStatus(), warmOrCold(k), fmt.Sprint(k.GetStartedRuns()), fmt.Sprint(k.GetWaitingRuns()),
				formatAge(k.GetSinceMs()), idle, fmt.Sprint(k.GetFence()), k.GetWorker(), orDash(k.GetFreeRun()), orDash(k.GetClosingReason()),
			}
		},
	}
	cmd := l.command(c)
	cmd.Flags().StringVar(&req.Space, "space", "", "list only keys of this space")
	cmd.Flags().StringVar(&req.Worker, "worker", "", "list only keys of this worker: name, ID or the start of an ID")
	return cmd
}

// listKeys returns the first keys that match a request, and the number of all matching keys. It may need several calls,
// because a node checks a limited number of keys per call.
func listKeys(ctx context.Context, a limpetv1.AdminClient, of *limpetv1.ListStickyKeysRequest) (keys []*limpetv1.StickyKeyInfo, total int64, err error) {
	for req := (&limpetv1.ListStickyKeysRequest{Space: of.GetSpace(), Worker: of.GetWorker()}); ; {
		req.Limit = of.GetLimit() - int32(len(keys))
		res, err := a.ListStickyKeys(ctx, req)
		if err != nil {
			return nil, 0, err
		}
		keys = append(keys, res.GetKeys()...)
		for _, s := range res.GetSpaces() { // only the first page has them
			total += s.GetKeys()
		}
		if len(keys) >= int(of.GetLimit()) || res.GetNext() == "" || res.GetNext() == req.GetCursor() {
			return keys, total, nil
		}
		req.Cursor = res.GetNext()
	}
}

func warmOrCold(k *limpetv1.StickyKeyInfo) string {
	if k.GetWarm() {
		return "warm"
	}
	return "cold"
}

func (c *client) getKey(ctx context.Context, name string) error {
	return c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
		res, err := a.GetStickyKey(ctx, &limpetv1.GetStickyKeyRequest{Name: name})
		if err != nil {
			return err
		}
		if c.isForPrograms() {
			return c.printValue(messageToMap(res))
		}
		return c.showKey(res)
	})
}

func (c *client) showKey(res *limpetv1.GetStickyKeyResponse) error {
	k := res.GetKey()
	c.printField("key", k.GetName())
	if k.GetWorker() == "" {
		c.printField("state", k.GetState()+"; the worker that gets its next task holds the key")
	} else {
		c.printField("state", describeKeyState(k))
		c.printField("worker", fmt.Sprintf("%s (%s, lease %s), for %s", orDash(k.GetWorkerName()), k.GetWorker(), k.GetWorkerStatus(), formatAge(k.GetSinceMs())))
		c.printField("fence", fmt.Sprint(k.GetFence()))
		freed := "after " + formatSeconds(k.GetIdleLimitSeconds()) + " without runs"
		if res.GetFreeWorkflow() != "" {
			freed += ", by a run of " + res.GetFreeWorkflow()
		}
		c.printField("freed", freed)
		c.printField("free run", k.GetFreeRun())
	}
	if len(res.GetRuns()) == 0 {
		return nil
	}
	c.printField("runs", fmt.Sprintf("%d started, %d waiting", k.GetStartedRuns(), k.GetWaitingRuns()))
	c.printLine("")
	if err := c.printTable(runHeader, rows(res.GetRuns(), runRow)); err != nil || !res.GetMoreRuns() {
		return err
	}
	return c.printNote("... more runs found; to list them, use `%s`", commandWithValue("limpet run list --key {}", k.GetName()))
}

// describeKeyState returns the state of a key that a worker holds, as in "idle for 3m, warm".
func describeKeyState(k *limpetv1.StickyKeyInfo) string {
	text := k.GetState()
	if k.GetClosingReason() != "" {
		text += " (" + k.GetClosingReason() + ")"
	} else if k.GetIdleSeconds() > 0 {
		text += " for " + formatSeconds(k.GetIdleSeconds())
	}
	return text + ", " + warmOrCold(k)
}

func newReleaseKey(c *client) *cobra.Command {
	req := &limpetv1.ReleaseStickyKeyRequest{}
	cmd := &cobra.Command{
		Use: "release SPACE/KEY", Short: "Free a sticky key, so that its next run can start on any worker", Args: cobra.ExactArgs(1),
		Annotations: map[string]string{"name": "SPACE/KEY", "key": "SPACE/KEY"},
		Long: `Free a sticky key, so that its next run can start on any worker.

Runs of the key that have started finish first. Then a free run saves the state, if the worker has a free workflow and is not
lost. Other runs of the key wait until then, and start cold.

For idempotency keys, use "limpet run release-key".`,
		Example: "  limpet key release chat/17 --reason 'the user has logged out'",
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Name = args[0]
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				res, err := a.ReleaseStickyKey(ctx, req)
				if err != nil {
					return err
				}
				k, verb := res.GetKey(), "is leaving"
				if k.GetClosingReason() == "" {
					return c.printResult(messageToMap(res), "released the key %q", k.GetName())
				}
				if res.GetAlready() {
					verb = "was already leaving"
				}
				return c.printResult(messageToMap(res), "the key %q %s worker %s; to see what it waits for, use `%s`", k.GetName(), verb, k.GetWorkerName(), commandWithValue("limpet key get {}", k.GetName()))
			})
		},
	}
	cmd.Flags().StringVar(&req.Reason, "reason", "", "reason to record in the audit log")
	return cmd
}

// formatKeySpaces returns the numbers of keys on a worker by space, as in "7/100 chat, 2 repo".
func formatKeySpaces(w *limpetv1.WorkerInfo) string {
	var spaces []string
	for _, s := range w.GetKeySpaces() {
		count := fmt.Sprint(s.GetKeys())
		if s.GetMax() > 0 {
			count += fmt.Sprint("/", s.GetMax())
		}
		spaces = append(spaces, count+" "+s.GetSpace())
	}
	return strings.Join(spaces, ", ")
}
