package main

import (
	"cmp"
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
)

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
