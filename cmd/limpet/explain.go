package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/fsm/cause"
)

func newExplain(c *client) *cobra.Command {
	req, list := &limpetv1.ExplainRequest{}, &limpetv1.ListWaitingRequest{}
	cmd := &cobra.Command{
		Use: "explain [ID]", Short: "Show why a key, call, run, task, worker or node waits or failed, and what to do", Args: cobra.MaximumNArgs(1),
		Annotations: map[string]string{"id": "ID", "kind": "--kind", "code": "--code"},
		Long: `Show why a key, call, run, task, worker or node waits or failed, and what to do.

For a waiting task, the command shows the reason, what you can do about it, which workers could run the task, and its position
in the queue. For a task that has run, it shows why the task ran on its worker, and why it failed.

ID is CLASS/KEY or SPACE/KEY, the ID of a call, run, task run or worker or its start, the name of a worker or node, or RUN/TASK.
Without an ID, the command lists all waiting calls and tasks, grouped by reason.`,
		Example: "  limpet explain chat/conv-17\n  limpet explain 7c1e\n  limpet explain 7c1e/step2\n  limpet explain gpu-2\n  limpet explain --code SLOTS_FULL",
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return c.listWaiting(cmd.Context(), list)
			}
			req.Id = args[0]
			return c.explain(cmd.Context(), req)
		},
	}
	cmd.Flags().StringVar(&req.Kind, "kind", "", "kind of the object if the ID is ambiguous: task, run, pin, worker, node or key")
	cmd.Flags().StringVar(&list.Code, "code", "", "without an ID, list only tasks that wait for this reason, for example PIN_WORKER_LOST")
	cmd.Flags().Int32Var(&list.Limit, "limit", 20, "without an ID, maximum number of task runs to list")
	return cmd
}

func (c *client) explain(ctx context.Context, req *limpetv1.ExplainRequest) error {
	return c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
		e, err := a.Explain(ctx, req)
		if err != nil {
			return err
		}
		if c.isForPrograms() {
			return c.printValue(messageToMap(e))
		}
		c.showExplanation(e)
		return nil
	})
}

// showExplanation prints an explanation as text, with lines that fit the terminal.
func (c *client) showExplanation(e *limpetv1.Explanation) {
	c.printWrapped(0, "%s", output.Headline(e))
	if e.GetError() != "" {
		c.printFact("because", "%s", failureMessage(e.GetError()))
	}
	if e.GetRestarts() > 0 {
		c.printFact("restarted", "%s", output.Restarts(e.GetRestarts(), e.GetRestartReason()))
	}
	if e.GetStickyKey() != "" {
		c.printFact("key", "%s", output.Key(e.GetStickyKey()))
	}
	topic := ""
	for _, f := range e.GetFacts() {
		name := f.GetTopic()
		if name == topic {
			name = ""
		}
		c.printFact(name, "%s", f.GetText())
		topic = f.GetTopic()
	}
	if e.GetKind() == "key" && e.GetRunId() != "" {
		noun := "run"
		if e.GetMethod() != "" {
			noun = "call"
		}
		c.printFact("next", "%s %s (%s), which waits for these reasons:", noun, e.GetRunId(), e.GetWorkflow())
	}
	isOfClass := e.GetClassName() != ""
	if p := e.GetPlacement(); p != nil && isOfClass {
		c.printFact("worker", "%s", p.GetWorkerName())
	} else if p != nil {
		c.printFact("placed", "%s: %s", p.GetWorkerName(), p.GetSummary())
		if p.GetWorkersNow() > 0 {
			c.printFact("", "%d of the %d worker(s) with this action could run it now", p.GetCandidatesNow(), p.GetWorkersNow())
		}
	}
	for _, r := range e.GetReasons() {
		c.showReason(r)
	}
	c.showWorkerVerdicts(e)
	if q := e.GetQueue(); q != nil && isOfClass {
		c.printFact("queue", "position %d", q.GetPosition())
	} else if q != nil {
		c.printFact("queue", "%s", output.QueuePlace(e.GetQueue()))
	}
	var spans []string
	for _, h := range e.GetHistory() {
		spans = append(spans, h.GetCode()+" "+formatSeconds(h.GetSeconds()))
	}
	if len(spans) > 0 {
		c.printFact("waited", "%s", strings.Join(spans, " -> "))
	}
	for i, g := range e.GetWaiting() {
		c.printFact(nameOnFirstLine(i, "waiting"), "%d: %s", g.GetCount(), cmp.Or(g.GetLabel(), g.GetCode()))
	}
	for i, t := range e.GetTasks() {
		if !isOfClass { // the only task of a call repeats the lines above
			c.printFact(nameOnFirstLine(i, "tasks"), "%s", output.Task(t))
		}
	}
	if e.GetMoreTasks() > 0 {
		c.printFact("", "and %d more", e.GetMoreTasks())
	}
	current := "current"
	if !e.GetCurrent() {
		current = "possibly outdated, because the cluster has no leader"
	}
	c.printFact("as of", "log entry %d, reported by %s, %s", e.GetSeq(), e.GetNode(), current)
}

func (c *client) showReason(r *limpetv1.ExplainedReason) {
	marks := map[string]string{"never": "x", "blocked": "!", "wait": "."}
	c.printLine("")
	name := cmp.Or(r.GetLabel(), r.GetCode()+" ("+r.GetClass()+")")
	c.printWrapped(4, "  %s %s: %s", cmp.Or(marks[r.GetClass()], "."), name, r.GetSummary())
	for _, fact := range r.GetEvidence() {
		c.printWrapped(8, "      - %s", fact)
	}
	if r.GetClearsWhen() != "" {
		c.printWrapped(8, "      clears when %s", r.GetClearsWhen())
	}
	switch {
	case r.GetAction() == "":
	case !r.GetActionSolves():
		c.printLine("      details: %s", output.OnOneLine(r.GetAction()))
	default:
		c.printLine("      to fix: %s", output.OnOneLine(r.GetAction()))
		if r.GetCaution() != "" {
			c.printWrapped(8, "      caution: %s", r.GetCaution())
		}
	}
}

func (c *client) showWorkerVerdicts(e *limpetv1.Explanation) {
	if len(e.GetWorkers()) > 0 {
		c.printLine("")
	}
	// If a task must wait for its pinned worker, the state of other workers doesn't matter.
	listed := slices.DeleteFunc(slices.Clone(e.GetWorkers()), isPinnedElsewhere)
	for i, w := range listed {
		var against []string
		for _, o := range w.GetReasons() {
			against = append(against, o.GetText())
		}
		text := w.GetName() + " " + w.GetVerdict()
		if len(against) > 0 {
			text += ": " + strings.Join(against, "; ")
		}
		c.printFact(nameOnFirstLine(i, "workers"), "%s", text)
	}
	if len(listed) < len(e.GetWorkers()) {
		c.printFact(nameOnFirstLine(len(listed), "workers"), "other workers can't take the task, because its run is pinned")
		return
	}
	for _, n := range e.GetMoreWorkers() {
		c.printFact("", "and %d more: %s", n.GetCount(), cmp.Or(n.GetCode(), "eligible"))
	}
}

func isPinnedElsewhere(w *limpetv1.WorkerVerdict) bool {
	return slices.ContainsFunc(w.GetReasons(), func(o *limpetv1.Objection) bool { return o.GetCode() == cause.PinnedElsewhere.Name() })
}

// nameOnFirstLine returns name for the first item of a list, and "" for all others.
func nameOnFirstLine(i int, name string) string {
	if i == 0 {
		return name
	}
	return ""
}

// printFact prints a line that begins with a name. If name is "", the line continues the previous one.
func (c *client) printFact(name, format string, args ...any) {
	const indent = 12
	c.printWrapped(indent, "  %-9s %s", name, fmt.Sprintf(format, args...))
}

// width returns the width of the terminal, or 0 if the output is not a terminal.
func (c *client) width() int {
	to := c.watchOutput
	if to == nil {
		to = c.io.out
	}
	width, _, _ := output.TerminalSize(to)
	return width
}

// printWrapped prints text and wraps it to the width of the terminal. All lines but the first are indented by indent
// spaces.
func (c *client) printWrapped(indent int, format string, args ...any) {
	text := fmt.Sprintf(format, escapeArgs(args)...)
	most := c.width()
	if most <= indent || utf8.RuneCountInString(text) <= most {
		c.printLine("%s", text)
		return
	}
	line := text[:len(text)-len(strings.TrimLeft(text, " "))]
	if hasLabel := indent > len(line) && text[indent-1] == ' '; hasLabel {
		line = text[:indent] // with its padding
	}
	empty := true
	for word := range strings.FieldsSeq(text[len(line):]) {
		if !empty && utf8.RuneCountInString(line)+1+utf8.RuneCountInString(word) > most {
			c.printLine("%s", line)
			line, empty = strings.Repeat(" ", indent), true
		}
		if !empty {
			line += " "
		}
		line, empty = line+word, false
	}
	c.printLine("%s", line)
}

func (c *client) listWaiting(ctx context.Context, req *limpetv1.ListWaitingRequest) error {
	if err := checkLimit(req.GetLimit()); err != nil {
		return err
	}
	return c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
		res, err := a.ListWaiting(ctx, req)
		if err != nil {
			return err
		}
		if c.isForPrograms() {
			return c.printValue(messageToMap(res))
		}
		if len(res.GetGroups()) == 0 {
			return c.printNote("no tasks are waiting%s", map[bool]string{true: " for " + req.GetCode()}[req.GetCode() != ""])
		}
		var rows [][]string
		for _, g := range res.GetGroups() {
			count := fmt.Sprint(g.GetCount())
			if g.GetAtLeast() {
				count += " or more"
			}
			rows = append(rows, []string{output.ReasonWord(g.GetCode(), g.GetLabel()), g.GetClass(), orDash(cmp.Or(g.GetSubject(), g.GetDetail())), count, formatWait(g.GetOldestMs())})
		}
		if err := c.printTable("REASON CLASS OBJECT TASKS LONGEST-WAIT", rows); err != nil {
			return err
		}
		rows = nil
		for _, t := range res.GetTasks() {
			rows = append(rows, []string{
				t.GetRunId(), t.GetTask(), t.GetWorkflow(), output.ReasonWord(t.GetCode(), t.GetLabel()), formatWait(t.GetWaitsMs()), output.Key(t.GetStickyKey()), t.GetWhy(),
			})
		}
		c.printLine("")
		if err := c.printTable("RUN TASK WORKFLOW REASON WAITING *KEY DETAILS", rows); err != nil {
			return err
		}
		if res.GetMore() {
			return c.printNote("... more tasks are waiting; to list them, raise --limit or use --code. For one task, use `limpet explain RUN/TASK`")
		}
		return nil
	})
}

func formatMillis(ms int64) string {
	return formatSeconds((time.Duration(ms) * time.Millisecond).Seconds())
}

// formatWait formats the duration of a wait in milliseconds, or returns "-" for 0.
func formatWait(ms int64) string {
	if ms == 0 {
		return "-"
	}
	return formatMillis(ms)
}
