package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// drainPollInterval is the time between two requests while a command waits for a drain.
const drainPollInterval = 500 * time.Millisecond

// maxNamedBlockers limits the runs and the sticky keys that a waiting command names after each change.
const maxNamedBlockers = 3

func newDrain(c *client) *cobra.Command {
	req := &limpetv1.SetModeRequest{Mode: limpetv1.WorkerMode_WORKER_MODE_DRAINING}
	var flags drainFlags
	cmd := &cobra.Command{
		Use: "drain WORKER", Short: "Drain a worker, so that it can be stopped", Args: cobra.ExactArgs(1),
		Annotations: map[string]string{"worker": "WORKER", "worker_id": "WORKER"},
		Long: `Drain a worker, so that it can be stopped. A draining worker accepts only tasks of runs that are pinned HARD to it. Runs
that are pinned SOFT continue on other workers. The command lists the unfinished tasks and HARD runs that the drain waits for.

The worker also hands over its sticky keys: the started runs of a key finish, a free run saves its state, and its other runs
continue on another worker. For state that can't be saved, such as a browser, use --keep-keys-until-idle. A second
call without this flag keeps this choice; to hand the keys over after all, pause the worker and drain it again.

At the deadline, the worker counts as drained even if tasks are unfinished. SOFT tasks are queued for other workers. HARD runs
wait, fail or move to another worker, as the on_lost setting of their workflow says. Sticky keys that are left move
without a free run, and the command prints their number. A second call can shorten the deadline, but not extend it.
To end a drain, use "limpet worker resume".

With --wait, the exit code is 1 if the deadline has cut off tasks, HARD runs or keys, or if a key was not saved.`,
		Example: "  limpet worker drain gpu-2 --deadline 10m --reason 'kernel update' --wait",
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := flags.check(); err != nil {
				return err
			}
			req.Worker, req.DeadlineMs, req.Reason = args[0], flags.deadline.Milliseconds(), flags.reason
			if flags.keepKeys {
				req.Keys = limpetv1.DrainKeys_DRAIN_KEYS_UNTIL_IDLE
			}
			return c.drain(cmd.Context(), req, flags.wait)
		},
	}
	flags.bind(cmd)
	return cmd
}

// drainFlags contains the flags of a drain and of its plan.
type drainFlags struct {
	deadline       time.Duration
	reason         string
	wait, keepKeys bool
}

func (f *drainFlags) check() error {
	if f.deadline != 0 && f.deadline < time.Millisecond {
		return &exitError{code: exitUsage, err: fmt.Errorf("--deadline is %s: must be positive, or 0 for no deadline", f.deadline)}
	}
	return nil
}

func (f *drainFlags) bind(cmd *cobra.Command) {
	cmd.Flags().DurationVar(&f.deadline, "deadline", 0, "time after which the drain ends, even if tasks are unfinished; 0 for no deadline")
	cmd.Flags().StringVar(&f.reason, "reason", "", "reason to record in the audit log")
	cmd.Flags().BoolVar(&f.keepKeys, "keep-keys-until-idle", false, "serve each sticky key of the worker until its idle time is over, instead of handing it over")
	cmd.Flags().BoolVar(&f.wait, "wait", false, "wait until the worker has drained; exit with 1 if work was cut off or not saved, 5 if it is resumed")
}

func (c *client) drain(ctx context.Context, req *limpetv1.SetModeRequest, wait bool) error {
	timeout := c.timeout
	if wait {
		timeout = 0
	}
	return c.do(ctx, timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
		res, err := a.SetMode(ctx, req)
		if err != nil {
			return err
		}
		id, drain := res.GetWorkerId(), res.GetDrain()
		c.reportKeptKeys(req, id, drain)
		for last := [2]int64{-1, -1}; wait && !drain.GetDrained(); {
			if left := [2]int64{int64(len(drain.GetBlockers())), drain.GetKeys()}; left != last && !c.isForPrograms() {
				c.reportDrainProgress(drain)
				last = left
			}
			select {
			case <-time.After(drainPollInterval):
			case <-ctx.Done():
				return ctx.Err()
			}
			got, err := a.GetWorker(ctx, &limpetv1.GetWorkerRequest{Worker: id})
			if err != nil {
				return fmt.Errorf("worker %s is draining, but the command could not wait for the end: %w", id, err)
			}
			if drain = got.GetDrain(); drain == nil {
				return &exitError{code: exitConflict, err: errors.New("worker " + id + " was resumed before it had drained")}
			}
		}
		if err := c.printDrain(id, drain); err != nil || !wait {
			return err
		}
		return checkEndOfDrain(id, drain)
	})
}

func (c *client) printDrain(id string, d *limpetv1.DrainInfo) error {
	if c.isForPrograms() {
		return c.printValue(map[string]any{"worker_id": id, "mode": "draining", "drain": messageToMap(d)})
	}
	if d.GetDrained() {
		c.printLine("worker %s has drained%s", id, pinsAfterDrain(d))
		c.explainEndOfDrain(d)
		return nil
	}
	c.printLine("worker %s is draining", id)
	return c.showDrain(d)
}

// checkEndOfDrain returns an error if a drain has ended without saving all keys, or without finishing all work.
func checkEndOfDrain(id string, d *limpetv1.DrainInfo) error {
	switch {
	case d.GetUnsavedKeys() > 0:
		return fmt.Errorf("the drain of worker %s has ended with %d unsaved key(s)", id, d.GetUnsavedKeys())
	case d.GetIsCutOff():
		return fmt.Errorf("the deadline has ended the drain of worker %s before its work was finished; `%s` shows the worker's runs", id, commandWithValue("limpet run list --worker {}", id))
	}
	return nil
}

// reportKeptKeys prints to standard error that a worker keeps its sticky keys because of an earlier drain, if req has
// asked to hand them over.
func (c *client) reportKeptKeys(req *limpetv1.SetModeRequest, id string, d *limpetv1.DrainInfo) {
	const untilIdle = limpetv1.DrainKeys_DRAIN_KEYS_UNTIL_IDLE
	if req.GetKeys() == untilIdle || d.GetKeyMode() != untilIdle || d.GetKeys() == 0 {
		return
	}
	_, _ = fmt.Fprintf(c.io.err, "the worker keeps its %d sticky key(s), because an earlier drain had --keep-keys-until-idle; "+
		"to hand them over, run `limpet worker pause %s`, and drain it again\n", d.GetKeys(), id)
	if d.GetDeadlineSeconds() >= 0 {
		_, _ = fmt.Fprintln(c.io.err, "warning: keys that are left at the deadline get no free run, so their state is not saved")
	}
}

// reportDrainProgress prints to standard error what a drain waits for, and names the first runs and keys.
func (c *client) reportDrainProgress(d *limpetv1.DrainInfo) {
	_, _ = fmt.Fprintln(c.io.err, "waiting for "+describeDrain(d))
	for _, b := range d.GetBlockers()[:min(len(d.GetBlockers()), maxNamedBlockers)] {
		_, _ = fmt.Fprintln(c.io.err, "  "+describeBlocker(b))
	}
	for _, k := range d.GetKeyBlockers()[:min(len(d.GetKeyBlockers()), maxNamedBlockers)] {
		state := input.Line(k.GetState())
		if k.GetTraffic() != nil {
			state += ": " + describeTraffic(k.GetTraffic())
		}
		_, _ = fmt.Fprintf(c.io.err, "  key %q is %s\n", k.GetName(), state)
	}
}

func describeDrain(d *limpetv1.DrainInfo) string {
	text := fmt.Sprintf("%d unfinished task(s) and HARD run(s)", len(d.GetBlockers()))
	if d.GetKeys() > 0 {
		text += fmt.Sprintf(", and %d sticky key(s)", d.GetKeys())
		if d.GetKeyMode() == limpetv1.DrainKeys_DRAIN_KEYS_UNTIL_IDLE {
			text += " that the worker serves until their idle time is over"
		}
	}
	// No timeout ends a key, so the estimate of a drain that waits for keys only repeats its deadline.
	if d.GetEtaSeconds() >= 0 && d.GetKeys() == 0 {
		text += ", which end within " + formatSeconds(d.GetEtaSeconds())
	}
	if d.GetDeadlineSeconds() >= 0 {
		text += "; deadline in " + formatSeconds(d.GetDeadlineSeconds())
	}
	return text
}

func describeBlocker(b *limpetv1.DrainBlocker) string {
	if b.GetTask() == "" {
		return fmt.Sprintf("HARD run %s of %q has no task on the worker now; `limpet explain` shows what it waits for", b.GetRunId(), b.GetWorkflow())
	}
	return fmt.Sprintf("task %q of run %s", b.GetTask(), b.GetRunId())
}

// pinsAfterDrain returns how many unfinished runs are still pinned to a drained worker, or "" if there are none.
func pinsAfterDrain(d *limpetv1.DrainInfo) string {
	if d.GetHardPins()+d.GetSoftPins() == 0 {
		return ""
	}
	return fmt.Sprintf(", but unfinished runs are still pinned to it: %d HARD, %d SOFT", d.GetHardPins(), d.GetSoftPins())
}

// explainEndOfDrain prints what happens to the unfinished runs that are still pinned to a drained worker, and how many
// of its sticky keys were not saved.
func (c *client) explainEndOfDrain(d *limpetv1.DrainInfo) {
	if d.GetUnsavedKeys() > 0 {
		c.printLine("%d sticky key(s) were NOT saved: their free runs failed, or the deadline came first; `limpet events --type key` names them", d.GetUnsavedKeys())
	}
	if d.GetHardPins() > 0 {
		c.printLine("HARD runs with on_lost=wait wait until the worker is resumed; to continue them without their state in this worker, use `limpet pin release`, or `limpet key release` for runs with a sticky key")
	}
	if d.GetSoftPins() > 0 {
		c.printLine("SOFT runs continue on other workers, without their state in this worker")
	}
}

func (c *client) showDrain(d *limpetv1.DrainInfo) error {
	if d.GetDrained() {
		c.printLine("drained%s", cmp.Or(pinsAfterDrain(d), "; you can stop the worker"))
		c.explainEndOfDrain(d)
		return nil
	}
	c.printLine("waiting for %s", describeDrain(d))
	if err := c.showDrainRuns(d); err != nil || len(d.GetKeyBlockers()) == 0 {
		return err
	}
	c.printLine("")
	err := c.printTable("KEY STATE FREE-RUN *TRAFFIC", rows(d.GetKeyBlockers(), func(k *limpetv1.DrainKey) []string {
		return []string{output.Key(k.GetName()), k.GetState(), orDash(k.GetFreeRun()), orDash(describeTraffic(k.GetTraffic()))}
	}))
	if more := d.GetKeys() - int64(len(d.GetKeyBlockers())); err == nil && more > 0 {
		return c.printNote("... and %d more keys; to list them, use `limpet key list --worker WORKER`", more)
	}
	return err
}

func (c *client) showDrainRuns(d *limpetv1.DrainInfo) error {
	if len(d.GetBlockers()) == 0 {
		return nil
	}
	var rows [][]string
	for _, b := range d.GetBlockers() {
		ends := "-"
		if b.GetEndsInSeconds() >= 0 {
			ends = formatSeconds(b.GetEndsInSeconds())
		}
		rows = append(rows, []string{b.GetRunId(), b.GetWorkflow(), orDash(b.GetTask()), b.GetStatus(), ends})
	}
	c.printLine("")
	return c.printTable("RUN WORKFLOW TASK STATUS TIMEOUT-IN", rows)
}
