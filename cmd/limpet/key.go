package main

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/internal/text/choice"
	"github.com/limpet-dev/limpet/transport/admin"
)

func newKey(c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "key", Short: "Manage the keys of classes and of sticky workflows"}
	cmd.AddCommand(newListKeys(c), newGetKey(c), newKeyLogs(c), newReleaseKey(c), newDeleteKeys(c), newExportKeys(c), newImportKeys(c))
	return cmd
}

func newListKeys(c *client) *cobra.Command {
	req := &limpetv1.ListStickyKeysRequest{Limit: 100}
	l := list[*limpetv1.StickyKeyInfo]{
		short: "List the keys that workers hold, or the stored keys of a class", limit: &req.Limit,
		long: `List the keys that workers hold or that have unfinished runs, sorted by name. Each call of a class is a run, and the
name of the class is the space of its keys.

A key is busy while it has unfinished runs or traffic at its ports, and idle otherwise. A closing key is leaving its worker.
A stuck key can't leave, because saving it keeps failing. An unbound key waits for a worker. REASON says why a key must leave,
or is unbound. A key is warm if one of its tasks has completed on this worker, unless the worker is away. STARTED and WAITING
count its unfinished runs. Names are quoted for the shell if necessary.

With --recent, list the most recently used keys first, as the dashboard does. With the role client, the list then also has the
stored keys that no worker holds, in the state stored. For these keys, LAST-USED shows the last completed call or import;
calls of shared methods don't count.

With --stored, list the keys of a stored class that have state, lists or timers instead, also if no worker holds them.`,
		example: "  limpet key list --space chat --worker gpu-1\n  limpet key list --recent\n  limpet key list --state unbound\n  limpet key list --stored chat --prefix user-",
		fetch: func(ctx context.Context, a limpetv1.AdminClient) ([]*limpetv1.StickyKeyInfo, string, error) {
			return listKeys(ctx, a, req)
		},
		emptyText: "no keys found on workers; a call of a class loads its key; to list stored keys, use `limpet key list --stored CLASS`",
		printRows: func(keys []*limpetv1.StickyKeyInfo) error {
			if req.GetByLastUse() {
				return c.printTable("KEY LAST-USED STATE WORKER LEASE UNFINISHED REASON", rows(keys, recentKeyRow))
			}
			return c.printTable("KEY STATE WORKER LEASE WARM STARTED WAITING AGE IDLE +FENCE +WORKER-ID +FREE-RUN REASON", rows(keys, keyRow))
		},
	}
	stored := &storedKeyList{client: c, limit: &req.Limit, prefix: &req.Prefix}
	l.printInstead = stored.printIfChosen
	cmd := l.command(c)
	stored.bind(cmd.Flags())
	cmd.Flags().BoolVar(&req.ByLastUse, "recent", false, "list the most recently used keys first, and include stored keys without a worker")
	cmd.Flags().StringVar(&req.Prefix, "prefix", "", "list only keys whose name begins with this text, such as chat/1; with --stored, omit the class")
	cmd.Flags().StringVar(&req.Space, "space", "", "list only keys of this space")
	cmd.Flags().StringVar(&req.Worker, "worker", "", "list only keys of this worker: name, ID or the start of an ID")
	cmd.Flags().StringVar(&req.State, "state", "", "list only keys that are "+choice.Or(admin.KeyStates())+"; with --recent also "+admin.StoredKey)
	states := append(admin.KeyStates(), admin.StoredKey)
	_ = cmd.RegisterFlagCompletionFunc("state", cobra.FixedCompletions(states, cobra.ShellCompDirectiveNoFileComp)) // fails only for an unknown flag
	return cmd
}

func keyRow(k *limpetv1.StickyKeyInfo) []string {
	idle, warm, fence := "-", "-", "-"
	if k.GetIdleSeconds() > 0 {
		idle = formatSeconds(k.GetIdleSeconds())
	}
	if k.GetWorker() != "" {
		warm, fence = warmOrCold(k), fmt.Sprint(k.GetFence())
	}
	return []string{
		output.Key(k.GetName()), k.GetState(), orDash(k.GetWorkerName()), orDash(k.GetWorkerStatus()), warm, fmt.Sprint(k.GetStartedRuns()), fmt.Sprint(k.GetWaitingRuns()),
		formatAge(k.GetSinceMs()), idle, fence, orDash(k.GetWorker()), orDash(k.GetFreeRun()), orDash(cmp.Or(k.GetClosingReason(), k.GetWaitsFor())),
	}
}

func recentKeyRow(k *limpetv1.StickyKeyInfo) []string {
	lastUse := "now"
	if k.GetLastUseMs() != 0 {
		lastUse = formatAge(k.GetLastUseMs()) + " ago"
	}
	return []string{
		output.Key(k.GetName()), lastUse, k.GetState(), orDash(k.GetWorkerName()), orDash(k.GetWorkerStatus()),
		fmt.Sprint(k.GetStartedRuns() + k.GetWaitingRuns()), orDash(cmp.Or(k.GetClosingReason(), k.GetWaitsFor())),
	}
}

// listKeys returns the first keys that match a request, and a note if the list is empty or incomplete. It may need
// several calls, because a node checks a limited number of keys per call.
func listKeys(ctx context.Context, a limpetv1.AdminClient, of *limpetv1.ListStickyKeysRequest) (keys []*limpetv1.StickyKeyInfo, note string, err error) {
	var total int64
	for req := proto.CloneOf(of); ; {
		req.Limit = of.GetLimit() - int32(len(keys))
		res, err := a.ListStickyKeys(ctx, req)
		if err != nil {
			return nil, "", err
		}
		keys, total = append(keys, res.GetKeys()...), total+res.GetBound()+res.GetUnbound() // only the first page has the numbers
		switch more := total - int64(len(keys)); {
		case len(keys) < int(of.GetLimit()) && res.GetNext() != "" && res.GetNext() != req.GetCursor():
			req.Cursor = res.GetNext()
		case of.GetByLastUse() && (res.GetLacksParkedKeys() || res.GetHidesStoredKeys()):
			note := "stored keys without recent calls are not listed, because there are too many to sort; to find them, use --prefix or --stored"
			if res.GetHidesStoredKeys() {
				note = "stored keys without a worker are not listed, because listing them requires the role client"
			}
			if len(keys) == 0 {
				return nil, "no keys found; " + note, nil
			}
			return keys, strings.TrimPrefix(moreNote(res.GetMore(), "keys")+"; "+note, "; "), nil
		case len(keys) == 0 && of.GetSpace()+of.GetWorker()+of.GetState()+of.GetPrefix() != "":
			return nil, "no keys match the filter; to list all keys, use `limpet key list` without flags", nil
		case res.GetMore() && more > 0 && of.GetState()+of.GetPrefix() == "" && !of.GetByLastUse():
			return keys, fmt.Sprintf("... %d more keys found; to list them, raise --limit", more), nil
		default:
			return keys, moreNote(res.GetMore(), "keys"), nil
		}
	}
}

// formatTimeLimit formats a configured time, which is given in seconds.
func formatTimeLimit(seconds float64) string {
	return say.Duration(time.Duration(seconds * float64(time.Second)).Round(time.Millisecond))
}

func warmOrCold(k *limpetv1.StickyKeyInfo) string {
	if k.GetWarm() && !k.GetWorkerLost() {
		return "warm"
	}
	return "cold"
}

func newReleaseKey(c *client) *cobra.Command {
	req := &limpetv1.ReleaseStickyKeyRequest{}
	cmd := &cobra.Command{
		Use: "release SPACE/KEY", Short: "Take a key from its worker, so that its next call or run can start on any worker", Args: cobra.ExactArgs(1),
		Annotations: map[string]string{"name": "SPACE/KEY", "key": "SPACE/KEY"},
		Long: `Take a key from its worker, so that its next call or run can start on any worker.

Calls and runs of the key that have started finish first. Then the worker saves the key, unless the worker is lost: a class runs
its hook save, and a key space of workflows runs its free workflow, if it has one. Other calls and runs of the key wait until
then, and start cold. A stored class keeps its state, its lists and its timers. A key with a folder returns to a
worker of its disk.

For idempotency keys, use "limpet run release-key".`,
		Example: "  limpet key release chat/17 --reason 'the user has logged out'",
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Name = args[0]
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				res, err := a.ReleaseStickyKey(ctx, req)
				if err != nil {
					return err
				}
				k, verb, notSaved := res.GetKey(), "is leaving", ""
				if res.GetNotSaved() != "" {
					notSaved = " without a free run, because " + res.GetNotSaved()
				}
				if k.GetClosingReason() == "" {
					return c.printResult(messageToMap(res), "released the key %q%s", k.GetName(), notSaved)
				}
				if res.GetAlready() {
					verb = "was already leaving"
				}
				return c.printResult(messageToMap(res), "the key %q %s worker %s%s; to see what it waits for, use `%s`",
					k.GetName(), verb, k.GetWorkerName(), notSaved, commandWithValue("limpet key get {}", k.GetName()))
			})
		},
	}
	cmd.Flags().StringVar(&req.Reason, "reason", "", "reason to record in the audit log")
	return cmd
}

// formatKeySpaces returns the numbers of keys on a worker by space, as in "7/100 chat, 2 repo".
func formatKeySpaces(w *limpetv1.WorkerInfo) string {
	var spaces []string
	others := w.GetKeys()
	for _, s := range w.GetKeySpaces() {
		others -= s.GetKeys()
		count := fmt.Sprint(s.GetKeys())
		if s.GetMax() > 0 {
			count += fmt.Sprint("/", s.GetMax())
		}
		text := count + " " + s.GetSpace()
		if s.GetNeverEvicts() {
			text += " (never evicted)"
		}
		if s.GetKeepsUntilIdle() {
			text += " (kept until idle in a drain)"
		}
		spaces = append(spaces, text)
	}
	if others > 0 {
		spaces = append(spaces, fmt.Sprint(others, " in other spaces"))
	}
	return strings.Join(spaces, ", ")
}
