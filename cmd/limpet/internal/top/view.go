package top

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	tea "charm.land/bubbletea/v2"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/internal/text/input"
)

const keyHelp = `1 2 3 tab   switch between workers, runs and pins
up down     select a row; also j and k, the page keys, g and G
/           show only rows that contain a text; !text hides these rows
esc         clear the filter, or close this page
d enter     show details of the selected row
l           show the logs of the selected run
r           drain the selected worker, so that it can be stopped
?           show this help
q           quit`

// fixedLines is the number of lines that are not part of a list: the tabs, the column names and the footer. The lines
// of [Model.summaryLines] come before them.
const fixedLines = 3

// wideTerminal is the minimum width of a terminal for the optional columns.
const wideTerminal = 120

// SGR sequences. Terminals without colour also support bold and reverse.
const (
	bold, reverse, red, dim, plain = "\x1b[1m", "\x1b[7m", "\x1b[31m", "\x1b[2m", "\x1b[0m"
)

// visibleRowCount returns the number of rows or lines that fit the screen.
func (m Model) visibleRowCount() int { return max(1, m.height-fixedLines-len(m.summaryLines())) }

// View implements [tea.Model].
func (m Model) View() tea.View {
	lines := m.summaryLines()
	if m.page != nil {
		lines = append(lines, bold+m.fitToWidth(m.page.title)+plain, "")
		end := min(len(m.page.lines), m.page.firstVisible+m.visibleRowCount())
		for _, l := range m.page.lines[min(m.page.firstVisible, end):end] {
			lines = append(lines, m.fitToWidth(l))
		}
	} else {
		lines = append(append(lines, m.tabsLine()), m.visibleLines()...)
	}
	for len(lines) < m.height-1 {
		lines = append(lines, "")
	}
	v := tea.NewView(strings.Join(append(lines, m.footer()), "\n"))
	v.AltScreen, v.WindowTitle = true, "limpet top"
	return v
}

func (m Model) fitToWidth(text string) string { return output.Cut(input.Line(text), max(1, m.width)) }

// summaryLines returns the lines about the cluster and its nodes, and about the room for keys if there are classes.
func (m Model) summaryLines() []string {
	lines := []string{m.clusterLine(), m.nodesLine()}
	if m.cluster == nil || len(m.cluster.KeyRoom) == 0 {
		return lines
	}
	var classes []string
	for _, room := range m.cluster.KeyRoom {
		classes = append(classes, output.KeyRoom(room))
	}
	return append(lines, m.fitToWidth("keys in memory: "+strings.Join(classes, " | ")))
}

// clusterLine returns the line with the state of the cluster.
func (m Model) clusterLine() string {
	if m.err != nil {
		return red + m.fitToWidth("no answer: "+m.err.Error()) + plain
	}
	if m.cluster == nil {
		return "..."
	}
	s := m.cluster.Status
	answer, term := 0, uint64(0)
	for _, n := range s.GetNodes() {
		if n.GetError() == "" {
			answer++
		}
		term = max(term, n.GetTerm())
	}
	leader := s.GetLeader()
	if leader == "" {
		leader = "NONE"
	}
	text := fmt.Sprintf("leader %s  term %d  nodes %d/%d  runs %d  waiting %d  running %d  pins %d",
		leader, term, answer, len(s.GetNodes()), s.GetLiveRuns(), m.cluster.countWaiting(), s.GetHeld(), s.GetPins())
	if s.GetSaturated() {
		text = "SATURATED  " + text
	}
	return bold + m.fitToWidth(text) + plain
}

// countWaiting returns the number of tasks that wait for a worker, and of calls that wait for their turn.
func (c *Cluster) countWaiting() int64 {
	count := c.Status.GetQueued() + c.Status.GetParked()
	for _, g := range c.Waiting {
		isInLine := g.GetCode() == cause.LimitFull.Name() || g.GetCode() == cause.KeyLineFull.Name()
		if isInLine && g.GetSubject() != "" {
			count += g.GetCount()
		}
	}
	return count
}

// nodesLine returns the line with the state of each node.
func (m Model) nodesLine() string {
	if m.cluster == nil {
		return ""
	}
	newest := uint64(0)
	for _, n := range m.cluster.Status.GetNodes() {
		newest = max(newest, n.GetSeq())
	}
	var out []string
	for _, n := range m.cluster.Status.GetNodes() {
		text := n.GetName() + " " + n.GetState()
		switch behind := newest - n.GetSeq(); {
		case n.GetError() != "":
			text = n.GetName() + " DOWN"
		case behind > 0:
			text += fmt.Sprintf(" -%d", behind)
		}
		if n.GetName() == m.cluster.Status.GetAnsweredBy() {
			text += " (connected)"
		}
		out = append(out, text)
	}
	return m.fitToWidth(strings.Join(out, " | "))
}

// tabsLine returns the line with the names of the lists and the filter.
func (m Model) tabsLine() string {
	count := map[Kind]int{}
	if m.cluster != nil {
		count = map[Kind]int{Workers: len(m.cluster.Workers), Runs: len(m.cluster.Runs), Pins: len(m.cluster.Pins)}
	}
	var b strings.Builder
	for i, k := range []Kind{Workers, Runs, Pins} {
		text := fmt.Sprintf(" %d %s %d ", i+1, k, count[k])
		if k == m.kind {
			text = reverse + text + plain
		}
		b.WriteString(text)
	}
	if m.typingFilter || m.filter != "" {
		b.WriteString("  /" + output.Cut(input.Line(m.filter), 24))
		if m.typingFilter {
			b.WriteString("_")
		}
	}
	return b.String()
}

func (m Model) footer() string {
	switch {
	case m.drainTarget != "":
		return bold + m.fitToWidth("Drain worker "+m.drainTarget+"? It will receive no new runs. y/n") + plain
	case m.statusNote != "":
		return bold + m.fitToWidth(m.statusNote) + plain
	case m.page != nil:
		return dim + m.fitToWidth("up down scroll  esc back") + plain
	}
	return dim + m.fitToWidth("/ filter  d details  l logs  r drain  tab next list  ? help  q quit") + plain
}

// listContent contains the text of all rows, and the IDs of their objects.
type listContent struct {
	header string
	rows   [][]string
	ids    []string
}

// visibleLines returns the line with the column names and the lines of the visible rows, or a note if there are no
// rows.
func (m Model) visibleLines() []string {
	l := m.matchingRows()
	if len(l.rows) == 0 {
		switch {
		case m.cluster == nil:
			return nil
		case m.filter != "":
			return []string{"", "no rows match the filter; press esc to clear it"}
		}
		return []string{"", map[Kind]string{Workers: "no workers found", Runs: "no runs found", Pins: "no pins found"}[m.kind]}
	}
	end := min(len(l.rows), m.firstVisible+m.visibleRowCount())
	shown := l.rows[min(m.firstVisible, end):end]
	style := output.Style{Width: m.width}
	sober := linesOf(style.FormatTable(l.header, shown))
	style.Colour = true
	lines := linesOf(style.FormatTable(l.header, shown))
	for i, text := range sober {
		if output.TextWidth(text) > m.width {
			sober[i] = output.Cut(text, max(1, m.width))
			lines[i] = sober[i]
		}
	}
	if at := m.selectedRow - m.firstVisible + 1; at < len(lines) {
		lines[at] = reverse + sober[at] + strings.Repeat(" ", max(0, m.width-output.TextWidth(sober[at]))) + plain
	}
	return lines
}

// matchingRows returns all rows that match the filter.
func (m Model) matchingRows() (l listContent) {
	if m.cluster == nil {
		return l
	}
	add := func(id string, cells ...string) {
		text, without := strings.CutPrefix(strings.ToLower(m.filter), "!")
		if has := strings.Contains(strings.ToLower(id+" "+strings.Join(cells, " ")), text); text == "" || has != without {
			l.rows, l.ids = append(l.rows, cells), append(l.ids, id)
		}
	}
	switch m.kind {
	case Workers:
		l.header = m.header("NAME LEASE MODE NODE SLOTS RUNNING PINS", "SDK LABELS")
		for _, w := range m.cluster.Workers {
			add(w.GetId(), m.shortenName(w.GetName()), w.GetStatus(), output.WorkerMode(w), orDash(w.GetNode()), slotBar(w, m.width), fmt.Sprint(w.GetRunning()), fmt.Sprint(w.GetPins()), orDash(w.GetSdk()), orDash(strings.Join(w.GetLabels(), ",")))
		}
	case Runs:
		l.header = m.header("RUN WORKFLOW STATUS STICKY WORKER AGE ?KEY", "?WAITING-FOR TASKS")
		for _, r := range m.cluster.Runs {
			add(r.GetId(), shortenID(r.GetId(), m.width), m.shortenName(r.GetWorkflow()), strings.TrimSpace(output.RunStatus(r)+" "+m.shortenName(r.GetRefusal())), r.GetSticky(), orDash(m.shortenName(r.GetPinnedName())), formatAge(r.GetCreatedMs()),
				m.shortenName(output.Key(r.GetStickyKey())), output.WaitsFor(r), fmt.Sprintf("%d unfinished of %d", r.GetOpen(), r.GetTasks()))
		}
	case Pins:
		l.header = "RUN STRATEGY WORKER LEASE AGE ?KEY WAITING-FOR"
		for _, p := range m.cluster.Pins {
			why := "-"
			if p.GetWhyCode() != "" {
				why = cmp.Or(p.GetWhyLabel(), p.GetWhyCode()) + ": " + p.GetWhy()
			}
			add(p.GetRunId(), shortenID(p.GetRunId(), m.width), p.GetStrategy(), orDash(m.shortenName(p.GetWorkerName())), output.PinnedWorkerStatus(p), formatSpan(p.GetAgeSeconds()), m.shortenName(output.Key(p.GetStickyKey())), why)
		}
	}
	return l
}

// header returns the column names. It includes the optional columns in more if the terminal is wide enough.
func (m Model) header(names, more string) string {
	if m.width >= wideTerminal {
		return names + " " + more
	}
	return names
}

// shortenName shortens a name to a third of the screen, so that the other columns have room.
func (m Model) shortenName(text string) string {
	return output.Cut(input.Line(text), max(12, m.width/3))
}

// slotBar returns a bar that shows how many slots of a worker are in use.
func slotBar(w *limpetv1.WorkerInfo, width int) string {
	used, total := output.SumSlots(w)
	if total <= 0 {
		return "-"
	}
	length := 10
	if width >= wideTerminal {
		length = 24
	}
	full := min(length, (int(used)*length+int(total)-1)/int(total)) // show at least one block if a slot is in use
	return strings.Repeat("█", full) + strings.Repeat("░", length-full) + fmt.Sprintf(" %d/%d", used, total)
}

// shortenID shortens an ID on small terminals. The result is long enough to tell runs apart, and commands accept it in
// place of the full ID.
func shortenID(id string, width int) string {
	if width >= wideTerminal {
		return id
	}
	return output.ShortID(id)
}

func formatAge(ms int64) string { return formatSpan(time.Since(time.UnixMilli(ms)).Seconds()) }

func formatSpan(seconds float64) string {
	d := time.Duration(seconds * float64(time.Second))
	return d.Round(time.Second).String()
}

func orDash(text string) string {
	if text == "" {
		return "-"
	}
	return text
}

func linesOf(text string) []string { return strings.Split(strings.TrimRight(text, "\n"), "\n") }
