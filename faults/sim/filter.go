package sim

import (
	"encoding/json"
	"fmt"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Name of a workflow whose events must pass filters, and the key of these events.
const (
	filteredFlow  = "filtered"
	filteredEvent = "filtered"
)

// minimumFilter returns a filter expression that accepts events with a number of at least n. [minimumOf] reads n from
// the expression, so that the checkers don't need the product's evaluator.
func minimumFilter(n int) string { return fmt.Sprintf("input.n >= %d", n) }

func minimumOf(expression string) (n int) {
	_, _ = fmt.Sscanf(expression, "input.n >= %d", &n) // all filters of the workload have this form
	return n
}

// defaultFilters returns the filters that a version of the workflow declares. For each number in least, there is a
// filter that accepts events with at least this number.
func defaultFilters(least ...int) (out []*limpetv1.DefaultFilter) {
	for _, n := range least {
		out = append(out, &limpetv1.DefaultFilter{Scope: eventScope, Expression: minimumFilter(n), Payload: fmt.Appendf(nil, `{"least":%d}`, n)})
	}
	return out
}

// useFilters pushes events while it changes the filters of their workflow. An operator sets one of the filters, and the
// versions of the workflow declare the others.
func (w *world) useFilters(host string) {
	call := func(op string, cmd *limpetv1.Command) { w.proposeForOperator(host, op, cmd) }
	id, scope, name := w.uuid(), eventScope, filteredFlow
	for range 4 {
		for i := range 3 {
			from := fmt.Sprintf("c%d", 1+i)
			w.background.Go(func() { w.clients.pushEvent(w.ctx, from, filteredEvent) })
		}
		least := minimumFilter(w.randomIndex(4))
		call(history.OpPutFilter, &limpetv1.Command{Kind: &limpetv1.Command_PutFilter{PutFilter: &limpetv1.PutFilter{
			TenantId: tenant, FilterId: id, Workflow: name, Scope: &scope, Expression: &least, Actor: "sim",
		}}})
		if w.chance(0.5) {
			f, _ := taskOf(filteredFlow + ":only")
			f.filters = defaultFilters(w.randomIndex(4), w.randomIndex(4))
			put, err := w.putWorkflow(f)
			if err != nil {
				w.fail("%v", err)
				return
			}
			call(history.OpRegisterWorkflow, put)
		}
		if sleep(w.ctx, w.drawDurationBetween(50*time.Millisecond, 500*time.Millisecond)) != nil {
			return
		}
	}
	call(history.OpDeleteFilter, &limpetv1.Command{Kind: &limpetv1.Command_DeleteFilter{DeleteFilter: &limpetv1.DeleteFilter{TenantId: tenant, FilterId: id, Actor: "sim"}}})
}

// filterState identifies the current filters of a workflow. It is different after each change of these filters.
type filterState struct {
	latest     state.VersionID
	refiltered state.Seq
}

// recordFilters records which filters accept the new events in a log entry. It ignores the events if the same log entry
// changed the filters, because it can't know whether an event came before this change.
func (d *entryDiff) recordFilters() {
	w, ok := d.view.Workflow(tenant, filteredFlow)
	if !ok {
		return
	}
	was, now := d.previous.filterState, filterState{w.Latest, w.FiltersChanged}
	d.previous.filterState = now
	for _, c := range d.entry.Commands {
		for _, x := range c.GetPushEvents().GetEvents() {
			e, kept := d.view.Event(x.GetId())
			if !kept || e.Key != filteredEvent || d.previous.events[e.ID] {
				continue
			}
			d.previous.events[e.ID] = true
			if was != now || !d.view.Has(feature.EventFilters) {
				continue
			}
			var said struct{ N int }
			_ = json.Unmarshal(e.Payload, &said) // all clients send a number
			told := history.Event{Kind: history.EventFiltered, Call: e.ID, Limits: map[string]int{}}
			for _, f := range d.view.FiltersOf(w.ID) {
				if passes := 0; f.Scope == e.Scope {
					if said.N >= minimumOf(f.Expression) {
						passes = 1
					}
					told.Limits[string(f.ID)] = passes
				}
			}
			d.finals = append(d.finals, told)
		}
	}
}

// recordEventRun records a new run if an event that had to pass filters has started it.
func (d *entryDiff) recordEventRun(r *state.Run) {
	if r.EventKey == filteredEvent {
		d.begins = append(d.begins, history.Event{Kind: history.EventTriggered, Run: string(r.ID), Call: r.EventID, From: string(r.Filter)})
	}
}
