package main

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/choice"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/handbook"
)

func newWorker(c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "worker", Short: "List, inspect, pause, drain and resume workers"}
	mode := func(use, short, done string, m limpetv1.WorkerMode) *cobra.Command {
		req := &limpetv1.SetModeRequest{Mode: m}
		x := &cobra.Command{
			Use: use + " WORKER", Short: short, Args: cobra.ExactArgs(1),
			Annotations: map[string]string{"worker": "WORKER", "worker_id": "WORKER"},
			RunE: func(cmd *cobra.Command, args []string) error {
				req.Worker = args[0]
				return c.setWorkerMode(cmd.Context(), req, done)
			},
		}
		x.Flags().StringVar(&req.Reason, "reason", "", "reason to record in the audit log")
		return x
	}
	cmd.AddCommand(
		newListWorkers(c),
		c.addWatchFlag(&cobra.Command{
			Use: "get WORKER", Short: "Show a worker: its status, slots, keys, runs and drain progress", Args: cobra.ExactArgs(1),
			Annotations: map[string]string{"worker": "WORKER"},
			RunE:        func(cmd *cobra.Command, args []string) error { return c.getWorker(cmd.Context(), args[0]) },
		}),
		mode("pause", "Stop assigning tasks to a worker; running tasks finish, and pins stay", "paused", limpetv1.WorkerMode_WORKER_MODE_PAUSED),
		newDrain(c),
		mode("resume", "Make a paused or draining worker active again", "active", limpetv1.WorkerMode_WORKER_MODE_ACTIVE),
	)
	return cmd
}

// setWorkerMode pauses, resumes or drains a worker, and prints the result. The parameter done is the new mode in the
// printed sentence, such as "paused". If the worker has lost its lease, the output says what this means for its
// program.
func (c *client) setWorkerMode(ctx context.Context, req *limpetv1.SetModeRequest, done string) error {
	return c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
		res, err := a.SetMode(ctx, req)
		if err != nil {
			return err
		}
		id := res.GetWorkerId()
		facts, note := map[string]any{"worker_id": id, "mode": done}, ""
		if got, err := a.GetWorker(ctx, &limpetv1.GetWorkerRequest{Worker: id}); err == nil {
			facts["lease"], note = got.GetWorker().GetLease(), endedLeaseNote(got.GetWorker())
		}
		return c.printResult(facts, "worker %s is %s%s", id, done, note)
	})
}

// endedLeaseNote says how a worker without a lease can return after its mode was set. It returns "" for other workers.
func endedLeaseNote(w *limpetv1.WorkerInfo) string {
	status := state.WorkerStatus(w.GetStatus())
	switch {
	case w.GetLease() != state.LeaseLost.String():
		return ""
	case status == state.WorkerStopped && w.GetIdentity() == "":
		return "; but it has stopped, and its program is a new worker when it starts again"
	case status == state.WorkerStopped:
		return "; but it has stopped, and returns only when its program starts again"
	case w.GetMode() != state.ModeActive.String():
		return "; it is not connected, and a program that starts again without an identity is a new worker, which is active"
	}
	return "; it receives tasks when it has reconnected, which takes some seconds if its program still runs"
}

func (c *client) getWorker(ctx context.Context, id string) error {
	return c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
		res, err := a.GetWorker(ctx, &limpetv1.GetWorkerRequest{Worker: id})
		if err != nil {
			return err
		}
		if c.isForPrograms() {
			return c.printValue(messageToMap(res))
		}
		return c.showWorker(res)
	})
}

func (c *client) showWorker(res *limpetv1.GetWorkerResponse) error {
	w := res.GetWorker()
	c.printField("worker", w.GetId()+"   "+w.GetName()+strings.TrimSuffix("   "+output.WorkerMode(w), "   -"))
	lease := fmt.Sprintf("%s for %s, epoch %d", w.GetStatus(), formatSeconds(w.GetLeaseSeconds()), w.GetEpoch())
	if w.GetReason() != "" {
		lease += ": " + w.GetReason()
	}
	c.printField("lease", lease)
	c.printField("session", strings.TrimSpace(w.GetNode()+" "+w.GetSession()))
	c.printField("identity", w.GetIdentity())
	c.printField("generation", w.GetGeneration())
	c.printField("gossip", w.GetMember())
	c.printField("companion", formatCompanion(w))
	if w.GetQuietSeconds() > 0 {
		c.printField("avoided", "for "+formatSeconds(w.GetQuietSeconds())+", because its lease was lost too often")
	}
	c.printField("slots", formatSlots(w))
	c.printField("keys", formatKeySpaces(w))
	c.showWorkerResources(res)
	if d := res.GetDisk(); d != nil {
		c.printField("disk", describeDisk(d))
		c.printField("folders", countKeysOfDisk(d))
	}
	c.printField("version", formatClassVersions(w))
	c.printField("actions", strings.Join(w.GetActions(), ", "))
	c.printField("labels", strings.Join(w.GetLabels(), ", "))
	c.printField("sdk", w.GetSdk())
	for _, text := range w.GetWarnings() {
		c.printField("warning", text)
	}
	// A worker also drains to shut down. After it has stopped, its mode is no longer draining, and it can't be resumed.
	if res.GetDrain() != nil && w.GetMode() == state.ModeDraining.String() {
		c.printLine("")
		if err := c.showDrain(res.GetDrain()); err != nil {
			return err
		}
	}
	if len(res.GetPins()) == 0 {
		return nil
	}
	c.printLine("\n%d pinned run(s)", w.GetPins())
	if err := c.printTable(pinHeader, rows(res.GetPins(), pinRow)); err != nil || !res.GetMorePins() {
		return err
	}
	return c.printNote("... more pins found; to list them, use `limpet pin list --worker %s`", w.GetId())
}

func formatCompanion(w *limpetv1.WorkerInfo) string {
	if w.GetIsCompanionUnseen() {
		return "not seen"
	}
	if w.GetCompanion() {
		return "yes"
	}
	return ""
}

func formatSlots(w *limpetv1.WorkerInfo) string {
	var slots []string
	for _, s := range w.GetSlots() {
		slots = append(slots, fmt.Sprintf("%d/%d %s", s.GetUsed(), s.GetTotal(), s.GetType()))
	}
	return strings.Join(slots, ", ")
}

// formatClassVersions returns the versions that a worker's classes have declared, as in "chat=2, repo=7".
func formatClassVersions(w *limpetv1.WorkerInfo) string {
	var versions []string
	for _, s := range w.GetKeySpaces() {
		if s.GetVersion() > 0 {
			versions = append(versions, fmt.Sprint(s.GetSpace(), "=", s.GetVersion()))
		}
	}
	return strings.Join(versions, ", ")
}

// workerFilter contains the flags that select workers.
type workerFilter struct {
	lease, status, mode, node string
	labels                    []string
	all                       bool // also list lost workers that have been replaced by a worker with the same name
	limit                     int32
}

func newListWorkers(c *client) *cobra.Command {
	f := &workerFilter{limit: 1000}
	l := list[*limpetv1.WorkerInfo]{
		short: "List workers with their status, node, slots and keys", limit: &f.limit, check: f.check,
		long: `List workers with their lease, node, slots, pins and sticky keys.

The status of a worker with a lost lease is "stopped" if its program shut down, "drained" if an operator drained it, and
otherwise "lost". The column LEASE shows the status. --lease lost selects all three, and --status selects one.
The column VERSION appears if a worker has a class with the option version. The column COMPANION appears if a Python or
TypeScript worker has a companion: a small process that lets the cluster notice the worker's death at once. It shows
"not seen" if the companion isn't in the nodes' gossip: it can't connect, and the worker's log says why, or a firewall blocks gossip.

A worker gets a new ID whenever it starts, and its earlier IDs stay in the list for an hour. Tables omit such a worker if it holds
no runs or keys and a newer worker has its name, unless you set --all, --lease or --status. Output for programs contains all workers.`,
		fetch: func(ctx context.Context, a limpetv1.AdminClient) ([]*limpetv1.WorkerInfo, string, error) {
			workers, note, err := f.list(ctx, a, f.all || f.lease != "" || f.status != "" || c.isForPrograms())
			if err == nil && len(workers) == 0 && note == "" {
				note = c.noWorkersNote()
			}
			if !c.isForPrograms() { // programs get the warnings as a field
				c.warnAboutWorkers(workers)
			}
			return workers, note, err
		},
		header: "ID NAME LEASE MODE NODE SLOTS RUNNING PINS KEYS ?VERSION ?COMPANION +IDENTITY +ACTIONS +SDK +LABELS REASON",
		row: func(w *limpetv1.WorkerInfo) []string {
			return []string{
				w.GetId(), w.GetName(), w.GetStatus() + " " + formatSeconds(w.GetLeaseSeconds()), output.WorkerMode(w), orDash(w.GetNode()), orDash(formatSlots(w)), fmt.Sprint(w.GetRunning()), fmt.Sprint(w.GetPins()),
				fmt.Sprint(w.GetKeys()), orDash(formatClassVersions(w)), orDash(formatCompanion(w)),
				orDash(w.GetIdentity()), fmt.Sprint(len(w.GetActions())), orDash(w.GetSdk()), orDash(strings.Join(w.GetLabels(), ",")), orDash(w.GetReason()),
			}
		},
	}
	cmd := l.command(c)
	cmd.Flags().BoolVar(&f.all, "all", false, "also list stopped and lost workers that hold no runs or keys and have been replaced by a worker with the same name")
	cmd.Flags().StringVar(&f.lease, "lease", "", "list only workers whose lease is "+choice.Or(choice.Names(state.LeaseStates()))+
		"; lost includes stopped and drained workers")
	cmd.Flags().StringVar(&f.status, "status", "", "list only workers that are "+choice.Or(workerStatusNames()))
	_ = cmd.RegisterFlagCompletionFunc("status", cobra.FixedCompletions(workerStatusNames(), cobra.ShellCompDirectiveNoFileComp)) // fails only for an unknown flag
	cmd.Flags().StringVar(&f.mode, "mode", "", "list only workers that are "+choice.Or(choice.Names(state.Modes())))
	cmd.Flags().StringVar(&f.node, "node", "", "list only workers that are connected to this `node`")
	cmd.Flags().StringArrayVar(&f.labels, "label", nil, "list only workers with the label `KEY=VALUE`; repeat the flag for more labels")
	return cmd
}

// warnAboutWorkers prints the first different warnings about workers, such as failing loads and unused labels.
func (c *client) warnAboutWorkers(workers []*limpetv1.WorkerInfo) {
	const most = 3
	var seen []string
	for _, w := range workers {
		for _, text := range w.GetWarnings() {
			if len(seen) < most && !slices.Contains(seen, text) {
				seen = append(seen, text)
				c.warn(input.Line("worker " + w.GetName() + ": " + text))
			}
		}
	}
}

// noWorkersNote returns the text for an empty list of workers. It names a page that the nodes serve.
func (c *client) noWorkersNote() string {
	page := quickstartFor(programName()).page
	token, _ := c.findToken()
	if claims, err := auth.UnverifiedClaims(token); err == nil && claims.ServerURL != "" {
		return "no workers found; to write and start one, see " + handbookPage(claims.ServerURL, page)
	}
	return "no workers found; to write and start one, open " + handbook.Prefix + page + " at the HTTP address of a node"
}

func workerStatusNames() []string { return choice.Names(state.WorkerStatuses()) }

func (f *workerFilter) check() error {
	for _, x := range []struct {
		flag, value string
		allowed     []string
	}{
		{"--lease", f.lease, choice.Names(state.LeaseStates())},
		{"--status", f.status, workerStatusNames()},
		{"--mode", f.mode, choice.Names(state.Modes())},
	} {
		if x.value != "" && !slices.Contains(x.allowed, strings.ToLower(x.value)) {
			return &exitError{code: exitUsage, err: fmt.Errorf("%s is %q: must be %s", x.flag, x.value, choice.Or(x.allowed))}
		}
	}
	for _, l := range f.labels {
		if key, _, ok := strings.Cut(l, "="); !ok || key == "" {
			return &exitError{code: exitUsage, err: fmt.Errorf("--label is %q: must be KEY=VALUE", l)}
		}
	}
	return nil
}

func (f *workerFilter) matches(w *limpetv1.WorkerInfo) bool {
	like := func(want, have string) bool { return want == "" || strings.EqualFold(want, have) }
	return like(f.lease, w.GetLease()) && like(f.status, w.GetStatus()) && like(f.mode, w.GetMode()) && like(f.node, w.GetNode()) &&
		!slices.ContainsFunc(f.labels, func(l string) bool { return !slices.Contains(w.GetLabels(), l) })
}

// withoutReplaced removes lost workers that hold no runs or keys and have the name of a newer worker. It returns the other
// workers, and the number of removed ones.
func withoutReplaced(workers []*limpetv1.WorkerInfo) (rest []*limpetv1.WorkerInfo, removed int) {
	isLost := func(w *limpetv1.WorkerInfo) bool { return strings.EqualFold(w.GetLease(), state.LeaseLost.String()) }
	isNewer := func(a, b *limpetv1.WorkerInfo) bool {
		if isLost(a) != isLost(b) {
			return isLost(b) // a lost worker counts as older than the others
		}
		return a.GetId() > b.GetId() // IDs begin with the time of the registration
	}
	newest := map[string]*limpetv1.WorkerInfo{} // by name
	for _, w := range workers {
		if best := newest[w.GetName()]; best == nil || isNewer(w, best) {
			newest[w.GetName()] = w
		}
	}
	for _, w := range workers {
		if isLost(w) && w.GetRunning() == 0 && w.GetPins() == 0 && w.GetKeys() == 0 && newest[w.GetName()] != w {
			removed++
			continue
		}
		rest = append(rest, w)
	}
	return rest, removed
}

// list returns the workers that match the filter, and a note if the list is not complete. If all is false, it omits
// lost workers that have been replaced.
func (f *workerFilter) list(ctx context.Context, a limpetv1.AdminClient, all bool) ([]*limpetv1.WorkerInfo, string, error) {
	workers, err := listAllWorkers(ctx, a)
	if err != nil {
		return nil, "", err
	}
	total, replaced := len(workers), 0
	if !all {
		workers, replaced = withoutReplaced(workers)
	}
	workers = slices.DeleteFunc(workers, func(w *limpetv1.WorkerInfo) bool { return !f.matches(w) })
	if more := len(workers) - int(f.limit); more > 0 {
		return workers[:f.limit], fmt.Sprintf("... %d more workers found; to list them, raise --limit", more), nil
	}
	switch {
	case len(workers) == 0 && total > 0:
		return nil, fmt.Sprintf("none of the %d workers matches the filter; to list all workers, use `limpet worker list --all`", total), nil
	case replaced > 0:
		return workers, fmt.Sprintf("... %d earlier worker(s) with the names of newer workers omitted; to list them, use --all", replaced), nil
	}
	return workers, "", nil
}

// listAllWorkers returns all workers, sorted by ID.
func listAllWorkers(ctx context.Context, a limpetv1.AdminClient) ([]*limpetv1.WorkerInfo, error) {
	return fetchAllPages(func(cursor string) (*limpetv1.ListWorkersResponse, error) {
		return a.ListWorkers(ctx, &limpetv1.ListWorkersRequest{Cursor: cursor})
	}, (*limpetv1.ListWorkersResponse).GetWorkers)
}
