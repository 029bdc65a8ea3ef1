package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// callAnswer is the last output of a call in the formats for programs. Its first fields match the answer of a call over HTTP.
type callAnswer struct {
	RunID      string          `json:"run_id"`
	Status     string          `json:"status"`
	Output     json.RawMessage `json:"output"`
	Code       string          `json:"code,omitempty"`
	Error      string          `json:"error,omitempty"`
	StackTrace string          `json:"stack_trace,omitempty"`
	// Text and Values contain the stream of the latest attempt, except in the format jsonl.
	Text   string            `json:"text,omitempty"`
	Values []json.RawMessage `json:"values,omitempty"`
}

// chunkLine is a line of the format jsonl before the answer.
type chunkLine struct {
	Text    string          `json:"text,omitempty"`
	Value   json.RawMessage `json:"value,omitempty"`
	Restart bool            `json:"restart,omitempty"`
	Missing int64           `json:"missing,omitempty"`
	Dropped bool            `json:"dropped,omitempty"`
}

// callPrinter prints the stream and the result of a call to standard output, and notes about it to standard error.
type callPrinter struct {
	client     *client
	runID      string
	isTerminal bool
	hasChunks  atomic.Bool

	mu         sync.Mutex // notes come from another goroutine than chunks
	isLineOpen bool       // the streamed text doesn't end with a line break
	text       strings.Builder
	values     []json.RawMessage
}

func newCallPrinter(c *client, runID string) *callPrinter {
	_, _, isTerminal := output.TerminalSize(c.io.out)
	return &callPrinter{client: c, runID: runID, isTerminal: isTerminal}
}

func (p *callPrinter) printChunk(chunk limpet.Chunk) error {
	p.hasChunks.Store(true)
	if p.client.output == output.JSONLines {
		return p.client.printValue(chunkLine{chunk.Text, json.RawMessage(chunk.JSON), chunk.NewAttempt, chunk.Missing, chunk.Dropped})
	}
	if chunk.Missing > 0 {
		p.printNote(fmt.Sprintf("%d chunk(s) of the stream were lost", chunk.Missing))
	}
	switch {
	case chunk.Dropped:
		p.printNote("the rest of the streamed text was dropped at a limit; the call goes on")
	case p.client.isForPrograms():
		p.collect(chunk)
	case chunk.NewAttempt:
		p.endLine()
		p.printNote("the method starts again; discard its text so far")
	case chunk.JSON != "":
		p.endLine()
		return p.write(output.EscapeControls(chunk.JSON) + "\n")
	default:
		return p.write(chunk.Text)
	}
	return nil
}

// printRestart reports a new attempt of a call without a stream. A stream has its own marks for new attempts.
func (p *callPrinter) printRestart() {
	if !p.hasChunks.Load() {
		p.printNote("the method starts again, because it has failed or its worker has stopped")
	}
}

// collect keeps a chunk for the answer.
func (p *callPrinter) collect(chunk limpet.Chunk) {
	if chunk.NewAttempt {
		p.text.Reset()
		p.values = nil
	}
	p.text.WriteString(chunk.Text)
	if chunk.JSON != "" {
		p.values = append(p.values, json.RawMessage(chunk.JSON))
	}
}

// write prints text. A terminal gets no control characters except for line breaks and tabs, and a pipe gets the exact text.
func (p *callPrinter) write(text string) error {
	if text == "" {
		return nil
	}
	if p.isTerminal {
		parts := strings.Split(text, "\t")
		for i := range parts {
			parts[i] = input.Lines(parts[i])
		}
		text = strings.Join(parts, "\t")
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.isLineOpen = !strings.HasSuffix(text, "\n")
	if _, err := io.WriteString(p.client.io.out, text); err != nil {
		return fmt.Errorf("print: %w", err)
	}
	return nil
}

// endLine ends the last line of the streamed text, if it is open.
func (p *callPrinter) endLine() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.isLineOpen {
		_, _ = fmt.Fprintln(p.client.io.out)
	}
	p.isLineOpen = false
}

func (p *callPrinter) printNote(text string) {
	if p.isTerminal {
		p.endLine()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.client.isForPrograms() {
		_ = output.Write(p.client.io.err, p.client.output, map[string]any{"warning": text})
		return
	}
	_, _ = fmt.Fprintln(p.client.io.err, "limpet: "+input.Line(text))
}

// printResult prints the result of a completed call. People get a text without quotes, and nothing for null.
func (p *callPrinter) printResult(result json.RawMessage) error {
	if p.client.isForPrograms() {
		return p.printAnswer(callAnswer{Status: state.Completed.String(), Output: result})
	}
	var text string
	if len(result) > 0 && json.Unmarshal(result, &text) != nil {
		return output.Write(p.client.io.out, output.JSON, result)
	}
	defer p.endLine()
	return p.write(text)
}

// printAnswer completes and prints the answer, if the format is for programs.
func (p *callPrinter) printAnswer(answer callAnswer) error {
	if !p.client.isForPrograms() {
		return nil
	}
	answer.RunID, answer.Text, answer.Values = p.runID, p.text.String(), p.values
	return p.client.printValue(answer)
}

// On a terminal, a table that contains only calls has the columns of classes, and short IDs. Pipes and the format wide have
// the columns of all runs, because scripts read them.

// printRuns prints the table of `limpet run list`.
func (c *client) printRuns(runs []*limpetv1.RunInfo) error {
	if !c.showsAsCalls(runs) {
		return c.printTable(runHeader, rows(runs, c.runRow))
	}
	const otherColumns, minKeyColumn = 78, 20
	keyWidth := max(minKeyColumn, c.tableStyle().Width-otherColumns)
	return c.printCallTable("CALL KEY METHOD STATUS ~AGE ?DETAILS", rows(runs, func(r *limpetv1.RunInfo) []string {
		key := output.Cut(output.Key(r.GetStickyKey()), keyWidth)
		return []string{r.GetId(), key, cmp.Or(r.GetCall().GetMethod(), "(leaves)"), c.statusOf(r), formatAge(r.GetCreatedMs()), c.callDetails(r)}
	}))
}

func (c *client) showsAsCalls(runs []*limpetv1.RunInfo) bool {
	return c.tableStyle().IsFitted() && !slices.ContainsFunc(runs, func(r *limpetv1.RunInfo) bool { return r.GetCall() == nil })
}

// callDetails returns the error of a call, the reason why it waits, or the reason why its key leaves memory.
func (c *client) callDetails(r *limpetv1.RunInfo) string {
	switch {
	case r.GetError() != "", r.GetRefusal() != "":
		return c.errorOf(r)
	case r.GetWaitsBehind() != "":
		return "waits behind " + r.GetWaitsBehind()
	}
	return cmp.Or(r.GetWaitsLabel(), r.GetWaitsFor(), r.GetCall().GetFreeReason(), "-")
}

// printCallTable prints a table whose first column contains the IDs of calls. On a terminal, it shortens the IDs in rows.
func (c *client) printCallTable(header string, rows [][]string) error {
	style := c.tableStyle()
	if style.IsFitted() {
		style.MinLastColumn = len("DETAILS")
		shortenIDs(rows)
	}
	return c.printStyledTable(style, header, rows)
}

// shortenIDs shortens the IDs in the first column, unless two of them would become equal. Commands accept the start of an
// ID, and refuse it if it matches several runs.
func shortenIDs(rows [][]string) {
	isTaken := map[string]bool{}
	for _, row := range rows {
		short := output.ShortID(row[0])
		if isTaken[short] {
			return
		}
		isTaken[short] = true
	}
	for _, row := range rows {
		row[0] = output.ShortID(row[0])
	}
}

// A call that has ended with an AppError has the status FAILED, but is shown as refused.

// statusOf returns the status of a run. Only a terminal shows REFUSED, because scripts compare the status.
func (c *client) statusOf(r *limpetv1.RunInfo) string {
	if c.tableStyle().IsFitted() {
		return output.RunStatus(r)
	}
	return r.GetStatus()
}

// errorOf returns the error of a run for a table, with the code of a refusal.
func (c *client) errorOf(r *limpetv1.RunInfo) string {
	switch {
	case r.GetRefusal() == "":
		return orDash(r.GetError())
	case c.tableStyle().IsFitted():
		return r.GetRefusal() + ": " + r.GetError()
	}
	return "refused (" + r.GetRefusal() + "): " + r.GetError()
}

// countFailures returns the number of failed calls that were not refused.
func countFailures(calls *limpetv1.CallStats) int64 { return calls.GetFailed() - calls.GetRefused() }

func refusedCell(calls *limpetv1.CallStats) string {
	if calls.GetRefused() == 0 {
		return "-"
	}
	return fmt.Sprint(calls.GetRefused())
}

// describeRefusals lists the most frequent codes, as in "747 too_fast in limiter.take".
func describeRefusals(counts []*limpetv1.RefusalCount, total int64) string {
	const maxCodes = 5
	var parts []string
	for _, r := range counts[:min(len(counts), maxCodes)] {
		parts = append(parts, fmt.Sprintf("%d %s in %s", r.GetCalls(), r.GetCode(), r.GetWorkflow()))
		total -= r.GetCalls()
	}
	if total > 0 {
		parts = append(parts, fmt.Sprint(total, " more"))
	}
	return strings.Join(parts, ", ")
}

// refusedClassesNote replaces the column REFUSED of `limpet class list` in a pipe, where scripts count the columns.
func (c *client) refusedClassesNote(classes []*limpetv1.ClassInfo) string {
	var parts []string
	for _, class := range classes {
		if n := class.GetCalls().GetRefused(); n > 0 {
			parts = append(parts, fmt.Sprint(n, " in ", class.GetName()))
		}
	}
	hasColumn := c.tableStyle().IsFitted() || c.tableStyle().Wide
	if hasColumn || len(parts) == 0 {
		return ""
	}
	return "refused calls, which FAILED doesn't count: " + strings.Join(parts, ", ")
}
