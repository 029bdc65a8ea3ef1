package rpc

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// levelCheckInterval is how often a node with deferred cleanup workflows checks whether the level has risen.
const levelCheckInterval = time.Second

// deferredCleanups contains the cleanup workflows that workers have registered at this node while the cluster was
// being upgraded and could not store them. The node sets them as soon as the level has risen.
type deferredCleanups struct {
	mu sync.Mutex
	// names is nil unless the goroutine that sets the workflows is running.
	names map[state.WorkflowID]string
}

// setCleanupWorkflow sets the workflow that frees the state of a workflow's runs. Limpet's Go SDK sends its name with the
// registration. If the name is empty, the setting doesn't change, because an operator may have set it.
func (s *Services) setCleanupWorkflow(ctx context.Context, id state.WorkflowID, name string) error {
	v := s.cfg.Backend.View()
	w, ok := v.WorkflowByID(id)
	if name == "" || !ok || w.Cleanup == name {
		return nil
	}
	if err := input.Name("header "+limpetv1.HeaderCleanup, name); err != nil {
		return err
	}
	// A refusal would keep the worker from starting during an upgrade, so the node sets the workflow later.
	if !v.Has(feature.Cleanup) {
		s.deferCleanup(id, name) //nolint:contextcheck // the work continues after the call
		s.cluster.Warn(ctx, fmt.Sprintf("workflow %q: its cleanup workflow %q applies when all nodes are upgraded; if this node restarts before that, restart the worker afterwards", w.Name, name))
		return nil
	}
	_, err := s.cluster.Propose(ctx, "set the cleanup workflow of "+w.Name, &limpetv1.Command{Kind: &limpetv1.Command_SetWorkflow{
		SetWorkflow: &limpetv1.SetWorkflow{TenantId: string(w.Tenant), Workflow: w.Name, Cleanup: &name, Actor: "worker"},
	}})
	return err
}

func (s *Services) deferCleanup(id state.WorkflowID, name string) {
	d := &s.deferredCleanups
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.names == nil {
		d.names = map[state.WorkflowID]string{}
		go s.setDeferredCleanups()
	}
	d.names[id] = name
}

// setDeferredCleanups waits until the cluster supports cleanup workflows, and sets the deferred ones. It returns when
// none are left, or when the node stops.
func (s *Services) setDeferredCleanups() {
	for !s.cfg.Hub.IsStopped() {
		if !s.cfg.Backend.View().Has(feature.Cleanup) {
			time.Sleep(levelCheckInterval)
			continue
		}
		id, name, ok := s.deferredCleanups.next()
		if !ok {
			return
		}
		var err error
		if w, ok := s.cfg.Backend.View().WorkflowByID(id); ok && w.Cleanup == "" { // otherwise, a later registration has set it
			err = s.setCleanupWorkflow(context.Background(), id, name)
		}
		if no, isRefusal := errors.AsType[*fsm.Refusal](err); isRefusal && no.Code != fsm.CodeExhausted {
			s.cfg.Logger.Warn("could not set a cleanup workflow after the upgrade", "workflow", id, "error", err)
		} else if err != nil { // for example, there is no leader
			s.deferCleanup(id, name)
			time.Sleep(levelCheckInterval)
		}
	}
}

// next removes a deferred cleanup workflow and returns it. If ok is false, none is left, and the goroutine must end.
func (d *deferredCleanups) next() (id state.WorkflowID, name string, ok bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for id, name := range d.names {
		delete(d.names, id)
		return id, name, true
	}
	d.names = nil
	return "", "", false
}
