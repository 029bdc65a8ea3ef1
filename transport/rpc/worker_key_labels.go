package rpc

import (
	"context"
	"fmt"
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/label"
	"github.com/limpet-dev/limpet/fsm/state"
)

// checkKeyLabels returns an error if a label limpet.key.SPACE names a free workflow that the worker can't use, because
// the state of its keys would never be saved. SDKs register their workflows before their worker. The state machine
// checks the syntax of the labels.
//
// worker returns the worker as it would be with the labels, or nil if it is unknown.
func (s *Services) checkKeyLabels(ctx context.Context, labels []*limpetv1.Label, worker func(state.View) *state.Worker) error {
	for _, l := range labels {
		if !strings.HasPrefix(l.GetKey(), limpetv1.StickyKeyPrefix) {
			continue
		}
		options, _ := definition.ParseKeyOptions(l.GetText())
		check := func() *fsm.Refusal {
			view := s.cfg.Backend.View()
			if w := worker(view); w != nil && options.Free != "" && view.Has(feature.StickyKeys) {
				return fsm.CheckFreeWorkflow(view, w, options.Free)
			}
			return nil
		}
		if !s.cfg.Backend.View().Has(feature.StickyKeys) { // a refusal would keep the worker from starting during an upgrade
			s.cluster.Warn(ctx, fmt.Sprintf("the worker label %q is not checked, and has no effect until all nodes are upgraded", l.GetKey()))
		}
		if check() == nil {
			continue
		}
		if err := s.cluster.WaitUpToDate(ctx); err != nil { // the workflow may have been registered at another node
			return err
		}
		if no := check(); no != nil {
			no.Code, no.Field = fsm.CodeInvalid, "labels."+l.GetKey()+".free" // SDKs take NotFound for an unknown worker
			return no
		}
	}
	return nil
}

// plannedWorker returns the worker that a registration would create, as far as it decides which tasks the worker can run.
func plannedWorker(c *limpetv1.RegisterWorker) *state.Worker {
	w := &state.Worker{Tenant: state.TenantID(c.GetTenantId()), Name: c.GetName(), Actions: c.GetActions(), Labels: label.All(c.GetLabels())}
	for _, s := range c.GetSlots() {
		w.Slots = append(w.Slots, definition.Slots{Type: s.GetType(), Units: s.GetUnits()})
	}
	return w
}

// relabelledWorker returns a copy of a worker with changed labels, or nil if the tenant has no such worker.
func relabelledWorker(view state.View, t state.TenantID, id state.WorkerID, labels []*limpetv1.Label) *state.Worker {
	old, ok := view.Worker(id)
	if !ok || old.Tenant != t {
		return nil
	}
	w := *old
	w.Labels = append(label.All(labels), old.Labels...)
	slices.SortStableFunc(w.Labels, func(a, b state.Label) int { return strings.Compare(a.Key, b.Key) })
	w.Labels = slices.CompactFunc(w.Labels, func(a, b state.Label) bool { return a.Key == b.Key })
	return &w
}
