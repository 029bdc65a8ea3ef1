package lab

import (
	"fmt"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/faults/check"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/internal/dev/chart"
)

// newTimeline returns a chart of the recorded events: the runs per second, and below them a row for each node, each
// process with workers and each type of fault. Its x axis shows the seconds since the start.
func newTimeline(l *Lab, h history.History, violations []check.Violation) chart.Chart {
	c := chart.Chart{Title: "Runs per second", XLabel: "seconds"}
	var seconds, faultsEndedAt float64
	for _, e := range h {
		if e.Kind != history.InFinalState {
			seconds = max(seconds, e.At.Seconds())
		}
		if e.Kind == history.FaultsEnded {
			faultsEndedAt = e.At.Seconds()
		}
	}
	c.Lines = runsPerSecond(h, seconds)
	for _, n := range l.nodes {
		c.Rows = append(c.Rows, nodeRow(n.name, h, seconds))
	}
	for _, w := range l.workerProcesses {
		c.Rows = append(c.Rows, workerRow(w.Name, h, seconds))
	}
	c.Rows = append(c.Rows, faultRows(h, seconds)...)
	if faultsEndedAt > 0 {
		c.Marks = append(c.Marks, chart.Mark{X: faultsEndedAt, Style: "calm", Label: "faults ended"})
	}
	for _, v := range violations {
		c.Marks = append(c.Marks, chart.Mark{X: v.At.Seconds(), Style: "mark", Tooltip: v.String()})
	}
	return c
}

// runsPerSecond returns two lines with the numbers of runs that started and finished in each second.
func runsPerSecond(h history.History, seconds float64) []chart.Line {
	started, finished := chart.Line{Name: "started"}, chart.Line{Name: "finished"}
	for second := range int(seconds) + 1 {
		started.Add(float64(second)+0.5, 0)
		finished.Add(float64(second)+0.5, 0)
	}
	hasStarted := map[string]bool{}
	for _, e := range h {
		second := int(max(0, e.At.Seconds()))
		switch {
		case e.Kind == history.Assigned && !hasStarted[e.Run]:
			hasStarted[e.Run] = true
			started.Y[second]++
		case e.Kind == history.RunFinal:
			finished.Y[second]++
		}
	}
	return []chart.Line{started, finished}
}

// newBar returns a bar for a period in seconds. style is a CSS class that is defined in pageCSS.
func newBar(from, to float64, style, text string) chart.Bar {
	return chart.Bar{
		From: from, To: to, Style: style, Thin: style == "leads" || style == "frozen",
		Tooltip: fmt.Sprintf("%.1f to %.1f s: %s", from, to, text),
	}
}

// openBar is a bar of the timeline whose end is not known yet.
type openBar struct {
	at     time.Duration
	style  string
	text   string
	isOpen bool
}

func (o *openBar) end(r *chart.Row, at time.Duration) {
	if o.isOpen {
		r.Bars = append(r.Bars, newBar(o.at.Seconds(), at.Seconds(), o.style, o.text))
		o.isOpen = false
	}
}

func nodeRow(name string, h history.History, seconds float64) chart.Row {
	r := chart.Row{Group: "nodes", Name: name}
	up, leads := openBar{style: "up", text: "runs"}, openBar{style: "leads"}
	for _, e := range h {
		if e.Node != name {
			if e.Kind == history.Leader { // another node was elected, even if this node doesn't know it yet
				leads.end(&r, e.At)
			}
			continue
		}
		switch e.Kind {
		case history.NodeStart:
			up.at, up.isOpen = e.At, true
		case history.NodeStop:
			leads.end(&r, e.At)
			up.end(&r, e.At)
			r.Bars = append(r.Bars, newBar(e.At.Seconds(), e.At.Seconds(), "exit", e.Detail+", "+exitReason(h, e)))
		case history.Leader:
			leads.end(&r, e.At)
			leads.at, leads.isOpen, leads.text = e.At, true, "leads in term "+itoa(e.Term)
		case leaderDutiesEnded:
			leads.end(&r, e.At)
		}
	}
	end := time.Duration(seconds * float64(time.Second))
	leads.end(&r, end)
	up.end(&r, end)
	return r
}

func workerRow(name string, h history.History, seconds float64) chart.Row {
	r := chart.Row{Group: "workers", Name: name}
	up, frozen := openBar{style: "up", text: "runs"}, openBar{style: "frozen", text: "frozen"}
	for _, e := range h {
		if e.Client != name {
			continue
		}
		switch e.Kind {
		case history.WorkerAttach:
			up.at, up.isOpen = e.At, true
		case history.WorkerStop:
			frozen.end(&r, e.At)
			up.end(&r, e.At)
		case history.WorkerFreeze:
			frozen.at, frozen.isOpen = e.At, true
		case history.WorkerThaw:
			frozen.end(&r, e.At)
		}
	}
	end := time.Duration(seconds * float64(time.Second))
	frozen.end(&r, end)
	up.end(&r, end)
	return r
}

// faultRows returns a row for each type of fault, sorted by the first occurrence of the type.
func faultRows(h history.History, seconds float64) (rows []chart.Row) {
	at, begun := map[string]int{}, map[string]history.Event{}
	add := func(b history.Event, to float64) {
		r := &rows[at[b.Op]]
		r.Bars = append(r.Bars, newBar(b.Since.Seconds(), max(to, b.Since.Seconds()+0.2), "fault", b.Op+": "+b.Detail))
	}
	for _, e := range h {
		switch e.Kind {
		case history.FaultBegin:
			if _, ok := at[e.Op]; !ok {
				at[e.Op] = len(rows)
				rows = append(rows, chart.Row{Group: "faults", Name: strings.TrimPrefix(e.Op, "partition: ")})
			}
			begun[e.Call] = e
		case history.FaultEnd:
			if b, ok := begun[e.Call]; ok {
				add(b, e.At.Seconds())
				delete(begun, e.Call)
			}
		}
	}
	for _, e := range h {
		if b, ok := begun[e.Call]; ok && e.Kind == history.FaultBegin {
			add(b, seconds)
		}
	}
	return rows
}
