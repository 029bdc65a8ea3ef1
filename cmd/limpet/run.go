package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/choice"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/internal/text/taskerror"
)

func newRun(c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "run", Short: "List, inspect, start, cancel and retry runs; each call of a class is a run too"}
	req := &limpetv1.TriggerRunRequest{}
	var wait bool
	var onLost string
	trigger := &cobra.Command{
		Use: "trigger WORKFLOW", Short: "Start a run of a workflow", Args: cobra.ExactArgs(1),
		Annotations: map[string]string{
			"name": "WORKFLOW", "desired_worker_id": "--worker", "metadata." + limpetv1.MetadataOnLost: "--on-lost",
			"additional_metadata." + limpetv1.MetadataWorker: limpetv1.MetadataWorker + " in --metadata",
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Workflow = args[0]
			if onLost == "" {
				cmd.Annotations["metadata."+limpetv1.MetadataOnLost] = limpetv1.MetadataOnLost + " in --metadata"
			} else {
				var err error
				if req.Metadata, err = c.withOnLost(req.GetMetadata(), onLost); err != nil {
					return err
				}
			}
			return c.triggerRun(cmd.Context(), req, wait)
		},
	}
	trigger.Flags().StringVar(&req.Input, "input", "{}", "input of the run, as a JSON object")
	trigger.Flags().StringVar(&req.Metadata, "metadata", "", "metadata of the run, as a JSON object")
	trigger.Flags().Int32Var(&req.Priority, "priority", 0, "priority: 1 low, 2 medium, 3 high; 0 uses the priority of the workflow")
	trigger.Flags().StringVar(&req.DesiredWorker, "worker", "", "pin the run to this worker: name, ID or the start of an ID")
	trigger.Flags().StringVar(&onLost, "on-lost", "", "action if the worker of a HARD run is lost: "+choice.Or(definition.OnLostNames()))
	trigger.Flags().BoolVar(&wait, "wait", false, "wait until the run ends; exit with 7 if it failed, 8 if it was cancelled")

	cmd.AddCommand(newListRuns(c), newListFailures(c), trigger,
		newGetRun(c),
		newTraceRun(c), newListSteps(c), newLogs(c), newCancelRun(c), newRetryRun(c), newReplayRun(c), newRestoreRun(c), newReleaseIdempotencyKey(c),
	)
	return cmd
}

func newCancelRun(c *client) *cobra.Command {
	var children, discardsState bool
	all := &runSelection{}
	cmd := &cobra.Command{
		Use: "cancel RUN", Short: "Cancel a run, or all runs that match a filter",
		Annotations: map[string]string{"id": "RUN"},
		Example:     "  limpet run cancel 01978f\n  limpet run cancel --workflow train --since 1h",
		RunE: func(cmd *cobra.Command, args []string) error {
			switch {
			case len(args) > 0:
				return c.cancelRun(cmd.Context(), &limpetv1.CancelRunRequest{Id: args[0], Children: children, DiscardState: discardsState})
			case discardsState:
				return &exitError{code: exitUsage, err: errors.New("--discard-state needs a RUN, because a filter never selects free runs")}
			}
			return c.cancelRuns(cmd.Context(), all, children)
		},
	}
	cmd.Flags().BoolVar(&children, "children", false, "also cancel runs that its tasks started (default: setting cancel-children)")
	cmd.Flags().BoolVar(&discardsState, "discard-state", false, "cancel a free run, so that its sticky key leaves the worker unsaved")
	all.bind(cmd)
	return cmd
}

func newReplayRun(c *client) *cobra.Command {
	req := &limpetv1.ReplayRunRequest{}
	all := &runRetry{allTasks: true}
	cmd := &cobra.Command{
		Use: "replay RUN", Short: "Run all tasks of a run again, or of all runs that match a filter",
		Long: `Run all tasks of a run again, or of all runs that match a filter. If the run is pinned to a lost worker, the pin is removed.

A run keeps its ID, also in the history. To run only the tasks that have not completed, use "limpet run retry".

With --from-step, a durable task runs again from this step. Its earlier steps keep their results.`,
		Annotations: map[string]string{"id": "RUN", "ids": "RUN"},
		Example:     "  limpet run replay 01978f\n  limpet run replay 01978f --from-step 3\n  limpet run replay --status failed --since 1h",
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := checkFromStep(cmd, len(args) > 0, req.GetFromStep()); err != nil {
				return err
			}
			if len(args) == 0 || all.latest || all.isPlan {
				return c.retryRuns(cmd.Context(), all, args)
			}
			req.Id = args[0]
			return c.replayRun(cmd.Context(), req)
		},
	}
	all.bind(cmd)
	cmd.Flags().Int64Var(&req.FromStep, "from-step", 0, "run a durable task again from this step; see limpet run steps")
	cmd.Flags().StringVar(&req.Task, "task", "", "name of the task for --from-step, if several tasks of the run have steps")
	cmd.Flags().Lookup("status").Usage = "select runs by status: failed, cancelled, completed, or several (default: all three)"
	cmd.MarkFlagsMutuallyExclusive("from-step", "latest")
	cmd.MarkFlagsMutuallyExclusive("from-step", "dry-run")
	return cmd
}

func newReleaseIdempotencyKey(c *client) *cobra.Command {
	var key string
	cmd := &cobra.Command{
		Use: "release-key RUN", Short: "Release the idempotency key of a run, so that another run can start with it", Args: cobra.MaximumNArgs(1),
		Annotations: map[string]string{"run": "RUN", "key": "--key"},
		Example:     "  limpet run release-key 01978f\n  limpet run release-key --key order:1234",
		RunE: func(cmd *cobra.Command, args []string) error {
			if (len(args) == 0) == (key == "") {
				return &exitError{code: exitUsage, err: errors.New("name either a run or a --key")}
			}
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				res, err := a.ReleaseKey(ctx, &limpetv1.ReleaseKeyRequest{Run: strings.Join(args, ""), Key: key})
				if err != nil {
					return err
				}
				return c.printResult(messageToMap(res), "released the idempotency key %q of run %s", res.GetKey(), res.GetRun())
			})
		},
	}
	cmd.Flags().StringVar(&key, "key", "", "the key itself, instead of the run that holds it")
	return cmd
}

func newGetRun(c *client) *cobra.Command {
	var events bool
	cmd := c.addWatchFlag(&cobra.Command{
		Use: "get RUN", Short: "Show a call or a run, with the status and worker of each task", Args: cobra.ExactArgs(1),
		Annotations: map[string]string{"id": "RUN"},
		RunE:        func(cmd *cobra.Command, args []string) error { return c.getRun(cmd.Context(), args[0], events) },
	})
	cmd.Flags().BoolVar(&events, "events", false, "also list the events of each task attempt")
	return cmd
}

// checkLimit returns an error if --limit is not positive.
func checkLimit(limit int32) error {
	if err := input.Range("--limit", limit, 1, math.MaxInt32); err != nil {
		return &exitError{code: exitUsage, err: err}
	}
	return nil
}

// withOnLost adds the action for lost workers to the metadata of a run, as SDKs do. The metadata is a JSON object or
// "". It warns if the metadata has another action.
func (c *client) withOnLost(metadata, onLost string) (string, error) {
	if _, ok := definition.ParseOnLost(onLost); !ok {
		return "", &exitError{code: exitUsage, err: fmt.Errorf("--on-lost is %q: must be %s", onLost, choice.Or(definition.OnLostNames()))}
	}
	object, err := input.Payload("--metadata", []byte(metadata))
	if err != nil {
		return "", &exitError{code: exitUsage, err: err}
	}
	m := map[string]json.RawMessage{}
	if err := json.Unmarshal(object, &m); err != nil {
		return "", fmt.Errorf("--metadata is %q: %w", metadata, err)
	}
	raw, err := json.Marshal(onLost)
	if err != nil {
		return "", fmt.Errorf("--on-lost is %q: %w", onLost, err)
	}
	if other, ok := m[limpetv1.MetadataOnLost]; ok && string(other) != string(raw) {
		c.warn(fmt.Sprintf("%s in --metadata has no effect, because --on-lost is %q", limpetv1.MetadataOnLost, onLost))
	}
	m[limpetv1.MetadataOnLost] = raw
	raw, err = json.Marshal(m)
	return string(raw), err
}

func (c *client) getRun(ctx context.Context, id string, events bool) error {
	return c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
		res, err := a.GetRun(ctx, &limpetv1.GetRunRequest{Id: id, Events: events})
		if err != nil {
			return err
		}
		run := res.GetRun()
		hasFailed := run.GetStatus() == state.Failed.String() && run.GetRefusal() == ""
		canRetry := hasFailed && !run.GetFreesKey() && !run.GetRefusesRetry()
		if err := c.showRun(res); err != nil || c.isForPrograms() || !canRetry {
			return err
		}
		if i := slices.IndexFunc(res.GetSteps(), failsInLaterAttempts); i >= 0 {
			c.warn(fmt.Sprintf("the function of the step %q doesn't run again, so a retry gets the same error from it; "+
				"if it has had no effect and no fallback has run, `limpet step forget` lets it run again; a new call runs all steps again, also the finished ones", res.GetSteps()[i].GetText()))
		}
		goal := "continue at the failed task"
		if run.GetCall() != nil {
			goal = "try the call again"
		}
		return c.printNote("to %s, use `%s`", goal, commandWithValue("limpet run retry {}", run.GetId()))
	})
}

func (c *client) showRun(res *limpetv1.GetRunResponse) error {
	if c.isForPrograms() {
		return c.printValue(messageToMap(res))
	}
	r := res.GetRun()
	c.printLine("run %s   workflow %s   %s   age %s", r.GetId(), r.GetWorkflow(), c.statusOf(r), formatAge(r.GetCreatedMs()))
	if r.GetCall() != nil {
		c.showCall(res)
	} else {
		c.showPinAndKey(res)
	}
	if r.GetRestarts() > 0 {
		c.printLine("started again: %s", output.Restarts(r.GetRestarts(), r.GetRestartReason()))
	}
	for _, text := range res.GetWarnings() {
		if !slices.Contains(c.shownWarnings, text) { // the trigger has already warned
			c.printLine("warning: %s", text)
		}
	}
	if key, until := res.GetIdempotencyKey(), res.GetKeyUntilMs(); until != 0 {
		c.printLine("holds the idempotency key %q until %s", key, time.UnixMilli(until).UTC().Format(time.RFC3339))
	} else if key != "" {
		c.printLine("started with the idempotency key %q, which it no longer holds", key)
	}
	var rows [][]string
	for _, t := range res.GetTasks() {
		note := failureMessage(t.GetError())
		if t.GetWhy() != "" {
			note = cmp.Or(t.GetWhyLabel(), t.GetWhyCode()) + ": " + t.GetWhy()
			if t.GetFailsInSeconds() > 0 {
				note += "; fails in " + formatSeconds(t.GetFailsInSeconds())
			}
		} else if note == "" {
			note = describeOutput(r, t)
		}
		worker, because := t.GetWorkerName(), t.GetAssignedBecause()
		switch t.GetStatus() {
		case state.Blocked.String(), state.Queued.String(), state.Backoff.String(), state.Evicted.String(): // the task waits, and the response contains the worker of its last attempt
			worker, because = "", ""
		}
		taskStatus := t.GetStatus()
		if r.GetRefusal() != "" { // a call has only this task
			taskStatus = c.statusOf(r)
		}
		rows = append(rows, []string{t.GetName(), taskStatus, attemptNumber(t.GetAttempt()), orDash(worker), orDash(because), orDash(note)})
	}
	c.printLine("")
	if err := c.printTable("TASK STATUS ATTEMPT WORKER PLACEMENT DETAILS", rows); err != nil {
		return err
	}
	if err := c.showMethodSteps(res); err != nil {
		return err
	}
	if err := c.showEvents(res.GetTasks()); err != nil {
		return err
	}
	for _, t := range res.GetTasks() {
		if text := taskerror.WithStackTrace(t.GetError()); text != "" {
			if r.GetCall() != nil {
				c.printLine("\nerror:")
			} else {
				c.printLine("\nerror of task %s:", t.GetName())
			}
			_, _ = fmt.Fprintln(c.io.out, text)
		}
	}
	return nil
}

func (c *client) showPinAndKey(res *limpetv1.GetRunResponse) {
	if p := res.GetPin(); p != nil {
		c.printLine("pinned %s to %s (%s, lease %s); cause: %s; moves: %d; tasks on other workers: %d",
			p.GetStrategy(), orDash(p.GetWorkerName()), p.GetWorker(), output.PinnedWorkerStatus(p), p.GetCause(), p.GetMoves(), p.GetOverflows())
	}
	if res.GetRun().GetStickyKey() != "" {
		c.printLine("%s", describeRunKey(res))
	}
}

// describeRunKey returns a line about the sticky key of a run, with the values that its latest assigned task has received.
func describeRunKey(res *limpetv1.GetRunResponse) string {
	if res.GetRun().GetFreesKey() {
		return fmt.Sprintf("frees the sticky key %q", res.GetRun().GetStickyKey())
	}
	var latest *limpetv1.TaskRunInfo
	for _, t := range res.GetTasks() {
		if t.GetKeyState() != "" && t.GetAssignedMs() >= latest.GetAssignedMs() {
			latest = t
		}
	}
	text := fmt.Sprintf("sticky key %q", res.GetRun().GetStickyKey())
	if latest != nil {
		text += fmt.Sprintf("; its latest task, %s, started %s", latest.GetName(), latest.GetKeyState())
	}
	if latest.GetFence() != 0 {
		text += fmt.Sprint(", with the fence ", latest.GetFence())
	}
	return text
}

// attemptNumber returns the number of an attempt for people. They count from 1, as the dashboard does, and the API from
// 0.
func attemptNumber(attempt int32) string { return fmt.Sprint(attempt + 1) }

// showEvents prints the events of the tasks, if the response contains any.
func (c *client) showEvents(tasks []*limpetv1.TaskRunInfo) error {
	var rows [][]string
	for _, t := range tasks {
		for _, e := range t.GetEvents() {
			note := e.GetText()
			if e.GetError() != "" {
				note += ": " + failureMessage(e.GetError())
			}
			rows = append(rows, []string{
				time.UnixMilli(e.GetAtMs()).UTC().Format("15:04:05.000"), t.GetName(), attemptNumber(e.GetAttempt()), e.GetCode(), orDash(e.GetWorkerName()), note,
			})
		}
	}
	if len(rows) == 0 {
		return nil
	}
	c.printLine("")
	return c.printTable("TIME TASK ATTEMPT EVENT WORKER DETAILS", rows)
}

func (c *client) triggerRun(ctx context.Context, req *limpetv1.TriggerRunRequest, wait bool) error {
	timeout := c.timeout
	if wait {
		timeout = 0
	}
	return c.do(ctx, timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
		res, err := a.TriggerRun(ctx, req)
		if err != nil {
			return err
		}
		if req.GetDesiredWorker() != "" {
			c.warnAboutPin(ctx, a, res.GetId())
		}
		if !wait {
			return c.printResult(map[string]any{"id": res.GetId()}, "%s", res.GetId())
		}
		end, err := a.WaitRun(ctx, &limpetv1.GetRunRequest{Id: res.GetId()})
		if err != nil {
			return fmt.Errorf("run %s has started, but the command could not wait for its end: %w", res.GetId(), err)
		}
		if err := c.showRun(end); err != nil {
			return err
		}
		switch end.GetRun().GetStatus() {
		case "FAILED":
			return &exitError{code: exitRunFailed, err: fmt.Errorf("run %s failed", res.GetId())}
		case "CANCELLED":
			return &exitError{code: exitRunCancelled, err: fmt.Errorf("run %s was cancelled", res.GetId())}
		}
		return nil
	})
}

// warnAboutPin prints a warning if the worker that the user has chosen for a new run is not available. The run then
// waits for it, or has moved to another worker.
func (c *client) warnAboutPin(ctx context.Context, a limpetv1.AdminClient, run string) {
	res, err := a.GetRun(ctx, &limpetv1.GetRunRequest{Id: run})
	if err != nil {
		return // the run has started, so this is no reason to fail
	}
	p := res.GetPin()
	switch lease, _, _ := strings.Cut(p.GetLease(), ","); {
	case lease == state.LeaseLost.String():
		c.warn(fmt.Sprintf("worker %s is %s; to see how long the run waits for it, use `%s`", input.Line(p.GetWorkerName()), output.PinnedWorkerStatus(p), commandWithValue("limpet explain {}", run)))
	case lease == state.LeaseSuspect.String():
		c.warn(fmt.Sprintf("worker %s is disconnected, so the run waits until it reconnects or is lost", input.Line(p.GetWorkerName())))
	case p.GetMoves() > 0:
		c.warn("the chosen worker is not available, so the run has moved to worker " + input.Line(p.GetWorkerName()))
	}
}

func (c *client) cancelRun(ctx context.Context, req *limpetv1.CancelRunRequest) error {
	return c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
		res, err := a.CancelRun(ctx, req)
		if err != nil {
			return err
		}
		if len(res.GetTaskRuns()) == 0 && !c.isForPrograms() {
			return c.printResult(nil, "nothing to cancel: the run has already ended; to see its result, use `%s`", commandWithValue("limpet run get {}", req.GetId()))
		}
		return c.printResult(map[string]any{"cancelled": res.GetTaskRuns()}, "cancelled %d task run(s)", len(res.GetTaskRuns()))
	})
}

func (c *client) replayRun(ctx context.Context, req *limpetv1.ReplayRunRequest) error {
	return c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
		res, err := a.ReplayRun(ctx, req)
		if err != nil {
			return err
		}
		return c.printResult(map[string]any{"replayed": res.GetTaskRuns()}, "restarted %d task run(s)", len(res.GetTaskRuns()))
	})
}

// maxArgumentWidth limits the argument of a call for people. The formats for programs contain all of it.
const maxArgumentWidth = 400

// showCall prints the lines of `limpet run get` for a run that calls a method, or frees a key of a class.
func (c *client) showCall(res *limpetv1.GetRunResponse) {
	call, key := res.GetRun().GetCall(), output.Key(res.GetRun().GetStickyKey())
	switch call.GetMethod() {
	case "":
		c.printLine("the key %s leaves memory; reason: %s", key, cmp.Or(call.GetFreeReason(), "unknown"))
	case limpetv1.LoadMethod:
		c.printLine("load of the key %s, for a request at one of its ports", key)
	default:
		c.printLine("call of the method %s on the key %s", call.GetMethod(), key)
	}
	if code := res.GetRun().GetRefusal(); code != "" {
		c.printLine("refused with the code %s", code)
	}
	if argument := envelopeField(res.GetInput(), "input"); argument != "" && call.GetMethod() != "" {
		c.printLine("argument: %s", output.Cut(argument, maxArgumentWidth))
	}
	if p := res.GetPin(); p != nil {
		c.printLine("worker: %s (%s, %s)%s", orDash(p.GetWorkerName()), p.GetWorker(), output.PinnedWorkerStatus(p), describeFence(res.GetTasks()))
	}
	if call.GetTimer() != "" {
		c.printLine("started by the timer %q", call.GetTimer())
	}
	if call.GetUser() != "" {
		c.printLine("started by the user %q", call.GetUser())
	}
	if call.GetContinuedBy() != "" {
		c.printLine("continued by the call %s", call.GetContinuedBy())
	}
	if times := describeCallTimes(call); times != "" {
		c.printLine("times: %s", times)
	}
}

// envelopeField returns the JSON of the argument or the result in the input or output of a call, or "" if it is absent.
func envelopeField(envelope, name string) string {
	var fields map[string]json.RawMessage
	if json.Unmarshal([]byte(envelope), &fields) != nil {
		return ""
	}
	return string(fields[name])
}

// describeOutput returns the output of a task of a run. For a call, it returns the method's result.
func describeOutput(r *limpetv1.RunInfo, t *limpetv1.TaskRunInfo) string {
	if result := envelopeField(t.GetOutput(), "output"); result != "" && r.GetCall().GetMethod() != "" {
		return "result: " + result
	}
	return t.GetOutput()
}

// describeFence returns the end of the line about a call's worker. It is empty if the call has not received a fence.
func describeFence(tasks []*limpetv1.TaskRunInfo) string {
	if len(tasks) == 0 || tasks[0].GetFence() == 0 {
		return ""
	}
	return fmt.Sprint("; fence: ", tasks[0].GetFence())
}

// describeCallTimes lists the parts on which a call has spent time, as in "waited 2.1ms, method 30ms".
func describeCallTimes(call *limpetv1.CallInfo) string {
	var parts []string
	add := func(step string, micros int64) {
		if micros > 0 {
			parts = append(parts, step+" "+formatExactMillis(float64(micros)/1000))
		}
	}
	add("waited", call.GetWaitUs())
	add("load", call.GetTimes().GetLoadUs())
	add("method", call.GetTimes().GetMethodUs())
	add("save", call.GetTimes().GetSaveUs())
	return strings.Join(parts, ", ")
}
