package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/internal/text/choice"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
)

const (
	// retryPatience is how long a retry that has begun repeats a call while the cluster has no leader or is overloaded.
	retryPatience = time.Minute
	retryPause    = 500 * time.Millisecond
	// progressInterval is the time between two lines about the progress if the output is no terminal.
	progressInterval = 5 * time.Second
)

var errInterrupted = errors.New("interrupted")

// runRetry contains the flags of a retry, or of a replay, which is a retry of all tasks.
type runRetry struct {
	runSelection

	allTasks, latest, isPlan, force bool
	ifStateGone                     string
	rate                            int32
}

func newRetryRun(c *client) *cobra.Command {
	r := &runRetry{}
	cmd := &cobra.Command{
		Use: "retry RUN...", Short: "Continue runs at their failed tasks, by ID or with a filter",
		Long: `Continue a failed or cancelled run at the tasks that have not completed, or all runs that match a filter. A filter without
--status selects failed runs. The command shows what it would do, and asks before it begins.

A run keeps its ID, the outputs of its completed tasks, its durable steps and its worker, also in the history. Its failed
child runs continue too. It is safe to repeat the command: no completed task runs again.

A HARD sticky run is left out if the state of its completed tasks is gone, because its worker is lost or has freed the
state. --if-state-gone restart runs all its tasks again, and continue goes on without the state.

A call of a class is left out if its key has had a later call, because its caller may have repeated it, or if its key was
deleted since. --force starts it anyway.

A call of a class that has failed can have had an effect, for example if it timed out after its save. A retry then repeats
the effect, unless it belongs to a stored step, or this call is still the key's last_call.`,
		Annotations: map[string]string{"id": "RUN", "ids": "RUN", "if_state_gone": "--if-state-gone"},
		Example:     "  limpet run retry 01978f2c-52d1-7a3b\n  limpet run retry --workflow billing --since saturday --by-end --dry-run\n  limpet run retry --group 3f9a1c07b2 --latest --yes",
		RunE:        func(cmd *cobra.Command, args []string) error { return c.retryRuns(cmd.Context(), r, args) },
	}
	r.bind(cmd)
	cmd.Flags().StringVar(&r.ifStateGone, "if-state-gone", "", "action for a sticky run whose state is gone: "+choice.Or(call.IfStateGoneNames())+" (default: skip it, and fail)")
	cmd.Flags().Lookup("status").Usage = "select runs by status: failed, cancelled, or both (default: failed)"
	oneOrFilter := cmd.Args
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 && !r.hasFilter(cmd) {
			return &exitError{code: exitUsage, err: errors.New("name a RUN, or select runs with a filter such as --status failed; see `limpet run failures`")}
		}
		return oneOrFilter(cmd, args[:min(1, len(args))])
	}
	return cmd
}

func (r *runRetry) bind(cmd *cobra.Command) {
	r.runSelection.bind(cmd)
	cmd.Flags().BoolVar(&r.latest, "latest", false, "continue with the newest version of the workflow, for example with its timeouts")
	cmd.Flags().BoolVar(&r.force, "force", false, "also start calls whose key has had a later call, or was deleted since")
	cmd.Flags().BoolVar(&r.isPlan, "dry-run", false, "only show what the command would do")
	cmd.Flags().Int32Var(&r.rate, "rate", call.DefaultRetryRate, "maximum number of runs that start again per second")
}

// verb returns the name of the command, and its past participle.
func (r *runRetry) verb() (verb, participle string) {
	if r.allTasks {
		return "replay", "replayed"
	}
	return "retry", "retried"
}

// retryRuns previews the retry of the run in args or of the filter, asks for confirmation, and carries it out.
func (c *client) retryRuns(ctx context.Context, r *runRetry, args []string) error {
	if err := checkLimit(r.limit); err != nil {
		return err
	}
	if err := input.Range("--rate", r.rate, 1, call.MaxRetryRate); err != nil {
		return &exitError{code: exitUsage, err: err}
	}
	req := &limpetv1.RetryRunsRequest{Ids: args, AllTasks: r.allTasks, Latest: r.latest, IfStateGone: r.ifStateGone, Rate: r.rate, Force: r.force}
	if len(args) == 0 {
		req.Filter = r.request()
	}
	plan, err := c.previewRetry(ctx, r, req)
	if err != nil {
		return err
	}
	if r.isPlan || len(plan.GetRuns()) == 0 {
		return c.printRetry(r, plan, len(args) == 1)
	}
	if verb, _ := r.verb(); len(args) == 0 {
		if !r.yes && !c.isForPrograms() {
			c.printRetryDetails(r, plan, "would run")
		}
		if err := c.confirm(r.yes, fmt.Sprintf("%s %d run(s) (%s)", verb, len(plan.GetRuns()), countByWorkflow(plan.GetWorkflows()))); err != nil {
			return err
		}
	}
	req.Cursor, req.Stop = plan.GetStart(), plan.GetNext()
	progress := c.newRetryProgress(r, len(plan.GetRuns()))
	done, err := c.followRetry(ctx, req, math.MaxInt32, progress.show)
	progress.clear()
	done.Next = plan.GetNext()
	if err != nil {
		return c.retryFailed(r, done, err)
	}
	if missing := len(plan.GetRuns()) - len(done.GetRuns()) - countNotedRuns(done.GetSkipped()) + countNotedRuns(plan.GetSkipped()); missing > 0 {
		c.warn(fmt.Sprintf("%d more run(s) of the preview have started again, in a call whose answer was lost or in another request; `limpet audit` has the exact counts", missing))
	}
	return c.printRetry(r, done, len(args) == 1)
}

// previewRetry returns what a request would do. On a terminal, it offers to restart runs whose state is gone, and changes
// the request if the user agrees.
func (c *client) previewRetry(ctx context.Context, r *runRetry, req *limpetv1.RetryRunsRequest) (*limpetv1.RetryRunsResponse, error) {
	preview := proto.CloneOf(req)
	preview.Preview = true
	plan, err := c.followRetry(ctx, preview, r.limit, func(int) {})
	_, isTerminal := c.stdinTerminal()
	i := slices.IndexFunc(plan.GetSkipped(), func(n *limpetv1.RetryNote) bool { return n.GetCode() == cause.StateOnLostWorker.Name() })
	if err != nil || i < 0 || !isTerminal || r.yes || r.isPlan || req.GetIfStateGone() != "" {
		return plan, err
	}
	gone := plan.GetSkipped()[i]
	agrees, err := c.askYesOrNo(fmt.Sprintf("The state of %d sticky run(s) is gone. Run %s: %s.\nStart from the first task, so that the completed tasks run again?",
		gone.GetRuns(), gone.GetExampleRun(), input.Line(gone.GetText())))
	if err != nil || !agrees {
		return plan, err
	}
	r.ifStateGone, req.IfStateGone = "restart", "restart"
	return c.previewRetry(ctx, r, req)
}

// followRetry sends the calls of a retry or its preview until it has handled limit runs or all, and adds up their answers.
// After an error, the result describes the calls that have succeeded.
func (c *client) followRetry(ctx context.Context, first *limpetv1.RetryRunsRequest, limit int32, progress func(runs int)) (*limpetv1.RetryRunsResponse, error) {
	req, sum, seen := proto.CloneOf(first), &limpetv1.RetryRunsResponse{}, map[string]bool{}
	return sum, c.do(ctx, 0, func(ctx context.Context, a limpetv1.AdminClient) error {
		for {
			if req.GetFilter() != nil {
				req.Filter.Limit = limit - int32(len(seen))
			}
			res, err := c.sendRetryCall(ctx, a, req)
			if err != nil {
				return err
			}
			addRetryAnswer(sum, res, seen)
			progress(len(seen))
			if res.GetNext() == "" || res.GetNext() == req.GetCursor() || len(seen) >= int(limit) {
				return nil
			}
			req.Cursor = res.GetNext()
		}
	})
}

// sendRetryCall sends one call. Unless it is the first one, it repeats the call while the cluster can't take it, which is safe.
func (c *client) sendRetryCall(ctx context.Context, a limpetv1.AdminClient, req *limpetv1.RetryRunsRequest) (*limpetv1.RetryRunsResponse, error) {
	for giveUp := time.Now().Add(retryPatience); ; {
		if ctx.Err() != nil {
			return nil, errInterrupted
		}
		// After Ctrl-C, a call that changes runs still ends, so that the user learns how many have started.
		limited, cancel := ctx, func() {}
		if !req.GetPreview() {
			limited = context.WithoutCancel(ctx)
		}
		if c.timeout > 0 {
			limited, cancel = context.WithTimeout(limited, c.timeout+time.Second) // a call lasts for up to a second on purpose
		}
		res, err := a.RetryRuns(limited, req)
		cancel()
		isTemporary := slices.Contains([]codes.Code{codes.Unavailable, codes.ResourceExhausted, codes.DeadlineExceeded}, status.Code(err))
		if !isTemporary || req.GetCursor() == "" || time.Now().After(giveUp) {
			return res, err
		}
		select {
		case <-time.After(retryPause):
		case <-ctx.Done():
		}
	}
}

// addRetryAnswer adds the answer of one call to sum. seen contains the runs in sum, because the previews of two calls can
// contain the same child run.
func addRetryAnswer(sum, res *limpetv1.RetryRunsResponse, seen map[string]bool) {
	sum.Start, sum.Next = cmp.Or(sum.GetStart(), res.GetStart()), res.GetNext()
	sum.Tasks, sum.KeptTasks = sum.GetTasks()+res.GetTasks(), sum.GetKeptTasks()+res.GetKeptTasks()
	for _, id := range res.GetRuns() {
		if !seen[id] {
			seen[id], sum.Runs = true, append(sum.Runs, id)
		}
	}
	for _, w := range res.GetWorkflows() {
		sum.Workflows = addWorkflowRuns(sum.GetWorkflows(), w.GetWorkflow(), w.GetRuns())
	}
	sum.Skipped, sum.Notes = addRetryNotes(sum.GetSkipped(), res.GetSkipped()), addRetryNotes(sum.GetNotes(), res.GetNotes())
}

func addRetryNotes(sum, more []*limpetv1.RetryNote) []*limpetv1.RetryNote {
	for _, n := range more {
		if i := slices.IndexFunc(sum, func(old *limpetv1.RetryNote) bool { return old.GetCode() == n.GetCode() }); i >= 0 {
			sum[i].Runs += n.GetRuns()
		} else {
			sum = append(sum, n)
		}
	}
	return sum
}

func countNotedRuns(notes []*limpetv1.RetryNote) (runs int) {
	for _, n := range notes {
		runs += int(n.GetRuns())
	}
	return runs
}

// retryFailed returns the error of a retry that has stopped after the runs in done.
func (c *client) retryFailed(r *runRetry, done *limpetv1.RetryRunsResponse, err error) error {
	_, participle := r.verb()
	if c.isForPrograms() {
		err = errors.Join(err, c.printValue(retryFacts(r, done, 0)))
	}
	if r.allTasks || r.ifStateGone == "restart" {
		return fmt.Errorf("stopped after %d run(s) were %s; repeating the command can repeat their tasks: %w", len(done.GetRuns()), participle, err)
	}
	return fmt.Errorf("stopped after %d run(s) were %s; it is safe to repeat the command: %w", len(done.GetRuns()), participle, err)
}

// printRetry prints the result of a retry or its preview. It returns an error if runs were left out that the user has not
// chosen to skip.
func (c *client) printRetry(r *runRetry, res *limpetv1.RetryRunsResponse, isOneRun bool) error {
	verb, participle := r.verb()
	refused := slices.DeleteFunc(slices.Clone(res.GetSkipped()), r.isExpected)
	headline, tense := participle, "will run"
	if r.isPlan {
		headline, tense = "would "+verb, "would run"
	}
	if err := c.printResult(retryFacts(r, res, countNotedRuns(refused)), "%s %d run(s)", headline, len(res.GetRuns())); err != nil {
		return err
	}
	if isOneRun && countNotedRuns(refused) > 0 {
		return &exitError{code: exitConflict, err: errors.New(input.Line(explainRetryNote(r, refused[0], true)))}
	}
	if !c.isForPrograms() {
		c.printRetryDetails(r, res, tense)
	}
	switch {
	case countNotedRuns(refused) > 0 && !r.isPlan:
		return fmt.Errorf("could not %s %d run(s)", verb, countNotedRuns(refused))
	case res.GetNext() != "":
		return c.printNote("... the filter selects more runs; to %s them too, raise --limit", verb)
	}
	return nil
}

// isExpected reports whether it is no failure that runs are left out.
func (r *runRetry) isExpected(skipped *limpetv1.RetryNote) bool {
	switch skipped.GetCode() {
	case cause.RunNotEnded.Name(), cause.RunNotFailed.Name(), cause.RunStartedAgain.Name(), cause.FreeRunNotRepeated.Name(), cause.ChildReplaced.Name():
		return true
	}
	return skipped.GetCode() == cause.StateOnLostWorker.Name() && r.ifStateGone == "skip"
}

// retryFacts returns the result of a retry for programs.
func retryFacts(r *runRetry, res *limpetv1.RetryRunsResponse, failed int) map[string]any {
	_, key := r.verb()
	if r.isPlan {
		key = "runs"
	}
	toMaps := func(notes []*limpetv1.RetryNote) []map[string]any {
		out := []map[string]any{}
		for _, n := range notes {
			out = append(out, messageToMap(n))
		}
		return out
	}
	return map[string]any{
		key: append([]string{}, slices.Sorted(slices.Values(res.GetRuns()))...), "failed": failed, "tasks": res.GetTasks(), "kept_tasks": res.GetKeptTasks(),
		"skipped": toMaps(res.GetSkipped()), "notes": toMaps(res.GetNotes()),
	}
}

// printRetryDetails prints the numbers of tasks, and the facts about some of the runs. tense is "will run" or "would run".
func (c *client) printRetryDetails(r *runRetry, res *limpetv1.RetryRunsResponse, tense string) {
	if len(res.GetRuns()) > 0 {
		_ = c.printNote("%d task(s) %s; %d completed task(s) keep their results", res.GetTasks(), tense, res.GetKeptTasks())
	}
	for _, n := range res.GetNotes() {
		_ = c.printNote("note: %s", explainRetryNote(r, n, false))
	}
	for _, n := range res.GetSkipped() {
		_ = c.printNote("left out: %s", explainRetryNote(r, n, true))
	}
}

// explainRetryNote returns the runs and the text of a note, with the flag that changes it.
func explainRetryNote(r *runRetry, n *limpetv1.RetryNote, isSkipped bool) string {
	text := fmt.Sprintf("%d runs, such as %s: %s", n.GetRuns(), n.GetExampleRun(), n.GetText())
	if n.GetRuns() == 1 {
		text = fmt.Sprintf("run %s: %s", n.GetExampleRun(), n.GetText())
	}
	switch code := n.GetCode(); {
	case code == call.NoteOldVersion, code == cause.RunVersionGone.Name():
		return text + "; --latest uses the latest version"
	case code != cause.StateOnLostWorker.Name():
	case isSkipped:
		return text + "; add --if-state-gone restart to start from the first task, or --if-state-gone continue to go on without the state"
	case r.ifStateGone == "":
		return text + "; --if-state-gone restart starts from the first task"
	}
	return text
}

// retryProgress shows how many runs have started again: in one line on a terminal, and otherwise in a line every few seconds.
type retryProgress struct {
	client      *client
	participle  string
	total       int
	isTerminal  bool
	shownAt     time.Time
	hasOpenLine bool
}

func (c *client) newRetryProgress(r *runRetry, total int) *retryProgress {
	_, participle := r.verb()
	_, _, isTerminal := output.TerminalSize(c.io.err)
	return &retryProgress{client: c, participle: participle, total: total, isTerminal: isTerminal, shownAt: time.Now()}
}

func (p *retryProgress) show(runs int) {
	isTooSoon := !p.isTerminal && time.Since(p.shownAt) < progressInterval
	if runs >= p.total || p.client.isForPrograms() || isTooSoon {
		return
	}
	const width = 30
	text := fmt.Sprintf("%s %d of %d runs", p.participle, runs, p.total)
	if p.shownAt, p.hasOpenLine = time.Now(), p.isTerminal; p.isTerminal {
		filled := width * runs / p.total
		_, _ = fmt.Fprintf(p.client.io.err, "\r[%s%s] %s", strings.Repeat("#", filled), strings.Repeat("-", width-filled), text)
	} else {
		_, _ = fmt.Fprintln(p.client.io.err, text)
	}
}

func (p *retryProgress) clear() {
	if p.hasOpenLine {
		_, _ = fmt.Fprint(p.client.io.err, "\r\x1b[K")
	}
}
