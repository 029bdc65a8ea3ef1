package main

import (
	"fmt"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
)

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
