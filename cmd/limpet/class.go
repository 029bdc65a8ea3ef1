package main

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// lacksCallsNote is printed if a node has reached its limits for the statistics of classes.
const lacksCallsNote = "some calls are missing from these figures, because too many classes or methods had calls"

func newClass(c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "class", Short: "Show classes: their workers, the room for their keys, and the times of their calls"}
	cmd.AddCommand(newListClasses(c), newGetClass(c))
	return cmd
}

func newListClasses(c *client) *cobra.Command {
	l := list[*limpetv1.ClassInfo]{
		short: "List classes, with their keys and their recent calls",
		long: `List classes, with their keys and their recent calls.

IN-MEMORY compares the keys in the memory of workers with the sum of their max_keys. WAITING counts the keys that have calls,
but no worker, and OPEN the calls that run or wait. CALLS/S is the rate of the last minute. FAILED and the medians of WAIT and
METHOD cover 10 to 15 minutes, or the time since the start of the node that answers. Calls that end with an AppError count
as REFUSED, not as FAILED.`,
		fetch: func(ctx context.Context, a limpetv1.AdminClient) ([]*limpetv1.ClassInfo, string, error) {
			res, err := a.ListClasses(ctx, &limpetv1.ListClassesRequest{})
			switch {
			case res.GetMore():
				return res.GetClasses(), "... more classes found; to show one of them, use `limpet class get CLASS`", err
			case res.GetLacksCalls():
				return res.GetClasses(), lacksCallsNote, err
			}
			return res.GetClasses(), c.refusedClassesNote(res.GetClasses()), err
		},
		emptyText: "no classes found; a class appears when its first worker starts, for example with `" + quickstartFor(programName()).worker + "`",
		header:    "CLASS WORKERS IN-MEMORY WAITING +STORED-KEYS STORED OPEN CALLS/S FAILED *REFUSED WAIT +LOAD METHOD +SAVE +VERSIONS +METHODS",
		row: func(x *limpetv1.ClassInfo) []string {
			storedKeys, storedBytes, calls := "-", "-", x.GetCalls()
			if x.GetStored() || x.GetStoredKeys() > 0 {
				storedKeys, storedBytes = fmt.Sprint(x.GetStoredKeys()), formatBytes(x.GetStoredBytes())
			}
			inMemory := fmt.Sprint(x.GetRoom().GetKeys())
			if limit := x.GetRoom().GetMax(); limit > 0 {
				inMemory += fmt.Sprint("/", limit)
			}
			return []string{
				x.GetName(), fmt.Sprint(x.GetWorkers()), inMemory, fmt.Sprint(x.GetRoom().GetWaiting()), storedKeys, storedBytes,
				fmt.Sprint(x.GetUnfinishedCalls()), formatRate(calls), fmt.Sprint(countFailures(calls)), refusedCell(calls),
				formatMedian(calls.GetWait()), formatMedian(calls.GetLoad()), formatMedian(calls.GetMethod()), formatMedian(calls.GetSave()),
				orDash(joinVersions(x.GetVersions(), ",")), orDash(strings.Join(x.GetMethods(), ",")),
			}
		},
	}
	return l.command(c)
}

func newGetClass(c *client) *cobra.Command {
	return c.addWatchFlag(&cobra.Command{
		Use: "get CLASS", Short: "Show a class: its methods, its workers, and its busiest, slowest, largest and failing keys", Args: cobra.ExactArgs(1),
		Long: `Show a class: its methods, its workers, and its busiest, slowest, largest and failing keys.

A call first waits: for earlier calls of its key, for room for the key, or for a slot. If the key isn't in memory, the worker
loads it. Then the method runs. Save is the time for the hooks save and close, and for finding the changes of a stored state.

If the class declares a resource, HELD is the amount that its keys hold on a worker. FREE is the part of the worker's TOTAL
that no class holds.

The figures cover 10 to 15 minutes, or the time since the start of the node that answers. If very many keys have calls, the
numbers of the busiest and the failing keys can be too low.`,
		Annotations: map[string]string{"name": "CLASS"},
		Example:     "  limpet class get chat",
		RunE: func(cmd *cobra.Command, args []string) error {
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				class, err := a.GetClass(ctx, &limpetv1.GetClassRequest{Name: args[0]})
				if err != nil {
					return err
				}
				keys, err := a.ListStickyKeys(ctx, &limpetv1.ListStickyKeysRequest{Space: class.GetInfo().GetName(), Limit: 1})
				if err != nil {
					return err
				}
				if !c.isForPrograms() {
					return c.showClass(class, keys.GetWorkers())
				}
				facts := messageToMap(class)
				facts["workers"] = messageToMap(keys)["workers"]
				return c.printValue(facts)
			})
		},
	})
}

func (c *client) showClass(class *limpetv1.GetClassResponse, workers []*limpetv1.WorkerKeySpace) error {
	info, calls := class.GetInfo(), class.GetInfo().GetCalls()
	window := say.Duration(time.Duration(class.GetWindowSeconds()) * time.Second)
	c.printField("class", info.GetName())
	if slices.ContainsFunc(info.GetVersions(), func(version int32) bool { return version != 0 }) {
		c.printField("versions", joinVersions(info.GetVersions(), ", "))
	}
	c.printField("keys", describeKeyRoom(info.GetRoom()))
	c.printField("resource", describeClassResource(info.GetRoom().GetResource()))
	if info.GetStored() || info.GetStoredKeys() > 0 {
		c.printField("stored", fmt.Sprintf("%s in %d key(s)", formatBytes(info.GetStoredBytes()), info.GetStoredKeys()))
	}
	c.printField("calls", fmt.Sprintf("%d run or wait now; %s per second in the last minute", info.GetUnfinishedCalls(), formatRate(calls)))
	c.printField("finished", fmt.Sprintf("%d in the last %s (%d failed, %d cancelled)", calls.GetCalls(), window, countFailures(calls), calls.GetCancelled()))
	c.printField("refused", describeRefusals(class.GetRefusals(), calls.GetRefused()))
	if n := class.GetEvictions(); n > 0 {
		c.printField("evictions", fmt.Sprintf("%d in the same time", n))
	}
	c.printField("capacity", class.GetAdvice().GetText())
	if c.tableStyle().IsFitted() { // scripts get all rows
		c.printField("away", describeAwayWorkers(workers))
		workers = slices.DeleteFunc(slices.Clone(workers), (*limpetv1.WorkerKeySpace).GetWorkerLost)
	}
	for _, t := range classTables(class, workers) {
		if len(t.rows) == 0 {
			continue
		}
		c.printLine("")
		if err := c.printTable(t.header, t.rows); err != nil {
			return err
		}
	}
	if class.GetLacksCalls() {
		return c.printNote(lacksCallsNote)
	}
	return nil
}

// describeAwayWorkers sums up the workers that are away, because each restart leaves one behind. It returns "" if none
// of them holds a key.
func describeAwayWorkers(workers []*limpetv1.WorkerKeySpace) string {
	var keys, holders int64
	for _, w := range workers {
		if w.GetWorkerLost() && w.GetKeys() > 0 {
			keys, holders = keys+w.GetKeys(), holders+1
		}
	}
	if keys == 0 {
		return ""
	}
	return fmt.Sprintf("%d key(s) were last on %d worker(s) that are lost, stopped or drained", keys, holders)
}

type classTable struct {
	header string
	rows   [][]string
}

// shownKeys is the length of the lists of keys, except in JSON.
const shownKeys = 5

func classTables(class *limpetv1.GetClassResponse, workers []*limpetv1.WorkerKeySpace) []classTable {
	keyTable := func(header string, keys []*limpetv1.RankedKey, cells func(*limpetv1.RankedKey) []string) classTable {
		return classTable{header, rows(keys[:min(len(keys), shownKeys)], func(k *limpetv1.RankedKey) []string {
			return append([]string{output.Key(k.GetName())}, cells(k)...)
		})}
	}
	return []classTable{
		{"TIME COUNT MEDIAN P99 MAX", timeRows(class.GetInfo().GetCalls())},
		{"METHOD WORKERS CALLS/S CALLS FAILED *REFUSED MEDIAN P99 MAX +WAIT-P99 +TIMEOUT +RETRIES NOTE", rows(class.GetMethods(), methodRow)},
		{"WORKER STATUS KEYS IDLE MAX-KEYS ?HELD ?FREE ?TOTAL VERSION +WORKER-ID", rows(workers, classWorkerRow)},
		{"WAITING-KEY AMOUNT ROOM", rows(class.GetWaitingForResource(), waitingKeyRow)},
		keyTable("UNFINISHED CALLS OLDEST AGE +RUN", class.GetUnfinished(), func(k *limpetv1.RankedKey) []string {
			return []string{fmt.Sprint(k.GetCalls()), orDash(k.GetMethod()), formatExactMillis(k.GetMs()), k.GetRunId()}
		}),
		keyTable("BUSIEST CALLS", class.GetBusiest(), func(k *limpetv1.RankedKey) []string { return []string{fmt.Sprint(k.GetCalls())} }),
		keyTable("SLOWEST TIME MOSTLY-IN METHOD +RUN", class.GetSlowest(), func(k *limpetv1.RankedKey) []string {
			return []string{formatExactMillis(k.GetMs()), k.GetSlowestPart(), orDash(k.GetMethod()), k.GetRunId()}
		}),
		keyTable("LARGEST STORED", class.GetLargest(), func(k *limpetv1.RankedKey) []string { return []string{formatBytes(k.GetBytes())} }),
		keyTable("FAILING FAILED METHOD +RUN LATEST-ERROR", class.GetFailingWithoutRefused(), func(k *limpetv1.RankedKey) []string {
			return []string{fmt.Sprint(k.GetCalls()), orDash(k.GetMethod()), k.GetRunId(), k.GetError()}
		}),
	}
}

func timeRows(calls *limpetv1.CallStats) (out [][]string) {
	add := func(name string, t *limpetv1.TimeStats) {
		if t.GetCount() > 0 {
			out = append(out, append([]string{name, fmt.Sprint(t.GetCount())}, timeCells(t)...))
		}
	}
	add("wait", calls.GetWait())
	add("load", calls.GetLoad())
	add("method", calls.GetMethod())
	add("save", calls.GetSave())
	return out
}

// timeCells returns the median, the 99th percentile and the maximum.
func timeCells(t *limpetv1.TimeStats) []string {
	if t.GetCount() == 0 {
		return []string{"-", "-", "-"}
	}
	return []string{formatExactMillis(t.GetMedianMs()), formatExactMillis(t.GetP99Ms()), formatExactMillis(t.GetMaxMs())}
}

func methodRow(m *limpetv1.MethodInfo) []string {
	var notes []string
	if m.GetShared() {
		notes = append(notes, "shared")
	}
	if m.GetTimerOnly() {
		notes = append(notes, "only for timers")
	}
	if m.GetName() == limpetv1.LoadMethod {
		notes = append(notes, "loads keys for ports")
	}
	if m.GetPaused() {
		notes = append(notes, "paused")
	}
	calls := m.GetCalls()
	return slices.Concat(
		[]string{m.GetName(), fmt.Sprint(m.GetWorkers()), formatRate(calls), fmt.Sprint(calls.GetCalls()), fmt.Sprint(countFailures(calls)), refusedCell(calls)},
		timeCells(calls.GetMethod()),
		[]string{timeCells(calls.GetWait())[1], formatTimeLimit(m.GetTimeoutSeconds()), fmt.Sprint(m.GetRetries()), orDash(strings.Join(notes, ", "))},
	)
}

func classWorkerRow(w *limpetv1.WorkerKeySpace) []string {
	limit := "-"
	if w.GetMax() > 0 {
		limit = fmt.Sprint(w.GetMax())
	}
	return slices.Concat(
		[]string{w.GetWorkerName(), w.GetWorkerStatus(), fmt.Sprint(w.GetKeys()), fmt.Sprint(w.GetIdle()), limit},
		resourceCells(w), []string{fmt.Sprint(w.GetVersion()), w.GetWorker()},
	)
}

func describeKeyRoom(r *limpetv1.KeyRoom) string {
	limit := fmt.Sprint("room for ", r.GetMax())
	if r.GetIsUnlimited() {
		limit = "no limit"
		if r.GetResource() != nil {
			limit = "no max_keys"
		}
	}
	text := fmt.Sprintf("%d in memory (%d idle), %s, %d waiting for a worker", r.GetKeys(), r.GetIdle(), limit, r.GetWaiting())
	if r.GetWaitingForDisk() > 0 {
		text += fmt.Sprintf(" (%d for their disk)", r.GetWaitingForDisk())
	}
	if r.GetAway() > 0 {
		text += fmt.Sprintf(", %d whose worker is away", r.GetAway())
	}
	return text
}

func joinVersions(versions []int32, separator string) string {
	texts := make([]string, len(versions))
	for i, version := range versions {
		texts[i] = fmt.Sprint(version)
	}
	return strings.Join(texts, separator)
}

func formatRate(calls *limpetv1.CallStats) string { return formatFigure(calls.GetPerSecond()) }

func formatMedian(t *limpetv1.TimeStats) string { return timeCells(t)[0] }

// formatFigure formats a number with at least two digits, and at most two after the point.
func formatFigure(x float64) string {
	switch {
	case x == 0 || x >= 10:
		return strconv.FormatFloat(x, 'f', 0, 64)
	case x >= 1:
		return strconv.FormatFloat(x, 'f', 1, 64)
	}
	return strconv.FormatFloat(max(x, 0.01), 'f', 2, 64)
}

func formatExactMillis(ms float64) string {
	if ms < 1000 {
		return formatFigure(ms) + "ms"
	}
	return formatSeconds(ms / 1000)
}

// formatBytes is like [clusterapi.Size], but short enough for the cell of a table, as in 12MiB.
func formatBytes(n int64) string {
	size, unit := clusterapi.ScaleBytes(float64(n), "KiB", "MiB", "GiB")
	if unit == "" {
		return fmt.Sprint(n, "B")
	}
	return formatFigure(size) + unit
}
