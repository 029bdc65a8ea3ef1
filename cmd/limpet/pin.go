package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
)

func newPin(c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "pin", Short: "List, release and move pins, which bind a run to a worker"}
	rel := &limpetv1.ReleaseRunPinRequest{}
	release := &cobra.Command{
		Use: "release RUN", Short: "Remove the pin of a run, so that any worker can continue it", Args: cobra.ExactArgs(1),
		Annotations: map[string]string{"id": "RUN", "run_id": "RUN"},
		RunE: func(cmd *cobra.Command, args []string) error {
			rel.RunId = args[0]
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				res, err := a.ReleaseRunPin(ctx, rel)
				if err != nil {
					return err
				}
				return c.printResult(map[string]any{"released": res.GetRunId()}, "released the pin of run %s", res.GetRunId())
			})
		},
	}
	release.Flags().StringVar(&rel.Reason, "reason", "", "reason to record in the audit log (required: the run may lose its state)")
	mv := &limpetv1.MoveRunPinRequest{}
	move := &cobra.Command{
		Use: "move RUN --to WORKER", Short: "Pin a run to another worker", Args: cobra.ExactArgs(1),
		Annotations: map[string]string{"id": "RUN", "run_id": "RUN", "worker": "--to", "worker_id": "--to"},
		RunE: func(cmd *cobra.Command, args []string) error {
			mv.RunId = args[0]
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				res, err := a.MoveRunPin(ctx, mv)
				if err != nil {
					return err
				}
				return c.printResult(map[string]any{"moved": res.GetRunId(), "worker_id": res.GetWorkerId()}, "run %s is pinned to worker %s", res.GetRunId(), res.GetWorkerId())
			})
		},
	}
	move.Flags().StringVar(&mv.Worker, "to", "", "new worker of the run: name, ID or the start of an ID")
	move.Flags().StringVar(&mv.Reason, "reason", "", "reason to record in the audit log (required: the run may lose its state)")
	cmd.AddCommand(newListPins(c), newMapPins(c), newSkewPins(c), release, move)
	return cmd
}

func newListPins(c *client) *cobra.Command {
	req := &limpetv1.ListPinsRequest{Limit: 100}
	l := list[*limpetv1.PinInfo]{
		short: "List the pins of unfinished runs, and why their tasks wait", limit: &req.Limit,
		fetch: func(ctx context.Context, a limpetv1.AdminClient) ([]*limpetv1.PinInfo, string, error) {
			res, err := a.ListPins(ctx, req)
			return res.GetPins(), moreNote(res.GetMore(), "pins"), err
		},
		emptyText: "no pins found", header: pinHeader, row: pinRow,
	}
	cmd := l.command(c)
	cmd.Flags().StringVar(&req.Worker, "worker", "", "list only pins to this worker: name, ID or the start of an ID")
	return cmd
}

const pinHeader = "RUN WORKFLOW STRATEGY WORKER LEASE +CAUSE AGE +MOVES +OVERFLOWS +*KEY WAITING-TASK"

func pinRow(p *limpetv1.PinInfo) []string {
	why := "-"
	if p.GetWhyCode() != "" {
		why = fmt.Sprintf("%s fails in %s: %s: %s", p.GetWaitingTask(), formatSeconds(p.GetFailsInSeconds()), cmp.Or(p.GetWhyLabel(), p.GetWhyCode()), p.GetWhy())
	}
	return []string{
		p.GetRunId(), p.GetWorkflow(), p.GetStrategy(), orDash(p.GetWorkerName()), output.PinnedWorkerStatus(p), p.GetCause(),
		formatSeconds(p.GetAgeSeconds()), fmt.Sprint(p.GetMoves()), fmt.Sprint(p.GetOverflows()), output.Key(p.GetStickyKey()), why,
	}
}

func newMapPins(c *client) *cobra.Command {
	return c.addWatchFlag(&cobra.Command{
		Use: "map", Short: "Show the pinned runs of each worker as a row of letters", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				all, err := listWorkersWithPins(ctx, a)
				if err != nil {
					return err
				}
				return c.showPinMap(all)
			})
		},
	})
}

func (c *client) showPinMap(all []*workerPins) error {
	if c.isForPrograms() {
		out := make([]map[string]any, 0, len(all))
		for _, p := range all {
			out = append(out, map[string]any{"worker": messageToMap(p.Info), "pins": messageToMap(&limpetv1.ListPinsResponse{Pins: p.Pins})["pins"]})
		}
		return c.printValue(out)
	}
	width := 40
	if c.output == output.Wide {
		width = 200
	}
	rows := make([][]string, 0, len(all))
	for _, p := range all {
		rows = append(rows, []string{p.Info.GetName(), p.Info.GetStatus(), output.WorkerMode(p.Info), orDash(formatSlots(p.Info)), fmt.Sprint(len(p.Pins)), p.letters(width)})
	}
	if len(rows) == 0 {
		return c.printNote("no workers found")
	}
	if err := c.printTable("WORKER LEASE MODE SLOTS PINS RUNS", rows); err != nil {
		return err
	}
	c.printLine("H: HARD run, S: SOFT run, h and s: run with a waiting task (for the reason, use `limpet pin list`)")
	return nil
}

func newSkewPins(c *client) *cobra.Command {
	return c.addWatchFlag(&cobra.Command{
		Use: "skew", Short: "Show how evenly pinned runs are spread over the workers", Args: cobra.NoArgs,
		Long: `Show how evenly pinned runs are spread over the workers, and which tasks wait although other workers have free slots.

A task of a HARD run waits for its worker even if other workers are idle. If it waits too long, pin the run to another worker with
"limpet pin move", or drain the worker with "limpet worker drain".`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				all, err := listWorkersWithPins(ctx, a)
				if err != nil {
					return err
				}
				return c.showSkew(all)
			})
		},
	})
}

func (c *client) showSkew(all []*workerPins) error {
	s := measurePinSkew(all)
	if c.isForPrograms() {
		return c.printValue(s)
	}
	c.printLine("%d run(s) are pinned to %d available worker(s): %.1f per worker on average, %d at most%s", s.Pins, s.Workers, s.Mean, s.MaxPins, map[bool]string{true: " (" + s.BusiestWorker + ")"}[s.BusiestWorker != ""])
	if s.Orphaned > 0 {
		c.printLine("%d run(s) are pinned to workers that are not connected", s.Orphaned)
	}
	if s.Waiting == 0 {
		c.printLine("no HARD run is waiting for its worker")
		return nil
	}
	c.printLine("%d task(s) of HARD runs are waiting for their worker, while other workers have %d free slot(s)\n", s.Waiting, s.Stranded)
	var rows [][]string
	for _, p := range all {
		if w := p.pinsWithWaitingTask(); len(w) > 0 {
			rows = append(rows, []string{p.Info.GetName(), p.Info.GetStatus(), fmt.Sprint(len(p.Pins)), fmt.Sprint(p.FreeSlots), fmt.Sprint(len(w)), w[0].GetWhyCode() + ": " + w[0].GetWhy()})
		}
	}
	return c.printTable("WORKER LEASE PINS FREE-SLOTS WAITING-TASKS REASON", rows)
}

// workerPins is a worker with the runs that are pinned to it.
type workerPins struct {
	Info      *limpetv1.WorkerInfo // has no ID if the cluster no longer knows the worker
	Pins      []*limpetv1.PinInfo
	FreeSlots int32 // number of free slots
}

// pinsWithWaitingTask returns the pins of runs that have a task waiting for this worker.
func (p *workerPins) pinsWithWaitingTask() (out []*limpetv1.PinInfo) {
	for _, x := range p.Pins {
		if x.GetWaitingTask() != "" {
			out = append(out, x)
		}
	}
	return out
}

func (p *workerPins) acceptsTasks() bool {
	return p.Info.GetLease() == "live" && p.Info.GetMode() == "active"
}

// listAllPins returns all pins, sorted by worker.
func listAllPins(ctx context.Context, a limpetv1.AdminClient) ([]*limpetv1.PinInfo, error) {
	return fetchAllPages(func(cursor string) (*limpetv1.ListPinsResponse, error) {
		return a.ListPins(ctx, &limpetv1.ListPinsRequest{Cursor: cursor})
	}, (*limpetv1.ListPinsResponse).GetPins)
}

// listWorkersWithPins returns all workers with their pins. The workers with the most pins come first.
func listWorkersWithPins(ctx context.Context, a limpetv1.AdminClient) ([]*workerPins, error) {
	workers, err := listAllWorkers(ctx, a)
	if err != nil {
		return nil, err
	}
	pins, err := listAllPins(ctx, a)
	if err != nil {
		return nil, err
	}
	at, out := map[string]*workerPins{}, []*workerPins{}
	for _, w := range workers {
		used, total := output.SumSlots(w)
		p := &workerPins{Info: w, FreeSlots: total - used}
		at[w.GetId()], out = p, append(out, p)
	}
	for _, x := range pins {
		p, ok := at[x.GetWorker()]
		if !ok {
			p = &workerPins{Info: &limpetv1.WorkerInfo{Name: cmp.Or(x.GetWorkerName(), x.GetWorker()), Lease: x.GetLease(), Status: x.GetWorkerStatus()}}
			at[x.GetWorker()], out = p, append(out, p)
		}
		p.Pins = append(p.Pins, x)
	}
	slices.SortStableFunc(out, func(a, b *workerPins) int { return len(b.Pins) - len(a.Pins) })
	return out, nil
}

// pinSkew describes how unevenly the pinned runs are spread over the workers.
type pinSkew struct {
	Workers       int     `json:"workers"` // workers that accept tasks
	Pins          int     `json:"pins"`    // pins to these workers
	Mean          float64 `json:"mean"`
	MaxPins       int     `json:"most"`
	BusiestWorker string  `json:"at"` // name of the worker with the most pins
	// Waiting is the number of HARD runs with a task that waits for their worker. Stranded is the number of free slots
	// on workers for which no HARD run waits. It is 0 if Waiting is 0.
	Waiting  int   `json:"waiting"`
	Stranded int32 `json:"stranded_slots"`
	// Orphaned is the number of pins to workers whose lease is lost or suspect.
	Orphaned int `json:"orphaned"`
}

// measurePinSkew calculates the skew from the list of all workers.
func measurePinSkew(all []*workerPins) (s pinSkew) {
	var busy int32 // free slots of workers for which HARD runs wait
	for _, p := range all {
		hard := 0
		for _, x := range p.pinsWithWaitingTask() {
			if strings.EqualFold(x.GetStrategy(), "HARD") {
				hard++
			}
		}
		s.Waiting += hard
		if !p.acceptsTasks() {
			if p.Info.GetLease() != "live" {
				s.Orphaned += len(p.Pins)
			}
			continue
		}
		s.Workers, s.Pins, s.Stranded = s.Workers+1, s.Pins+len(p.Pins), s.Stranded+p.FreeSlots
		if hard > 0 {
			busy += p.FreeSlots
		}
		if len(p.Pins) > s.MaxPins {
			s.MaxPins, s.BusiestWorker = len(p.Pins), p.Info.GetName()
		}
	}
	if s.Stranded -= busy; s.Waiting == 0 {
		s.Stranded = 0
	}
	if s.Workers > 0 {
		s.Mean = float64(s.Pins) / float64(s.Workers)
	}
	return s
}

// letters returns one letter for each pinned run: H for HARD and S for SOFT, in lower case if a task waits for the
// worker. After width letters, it adds the number of remaining runs, as in "+12".
func (p *workerPins) letters(width int) string {
	var out strings.Builder
	for i, x := range p.Pins {
		if i == width {
			fmt.Fprintf(&out, "+%d", len(p.Pins)-width)
			break
		}
		out.WriteString(pinLetter(x))
	}
	return out.String()
}

func pinLetter(p *limpetv1.PinInfo) string {
	letter := "S"
	if strings.EqualFold(p.GetStrategy(), "HARD") {
		letter = "H"
	}
	if p.GetWaitingTask() != "" {
		letter = strings.ToLower(letter)
	}
	return letter
}
