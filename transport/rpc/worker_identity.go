package rpc

import (
	"context"
	"errors"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
)

// maxIdentitySize limits the length of a worker's identity, and of its generation, in bytes: see setIdentityFromLabels.
const maxIdentitySize = 256

// DefaultRegisterTimeout is how long a registration waits until no other process has the worker's identity. This is
// longer than the lease of a dead process lasts, and shorter than the 30 seconds after which SDKs give up.
const DefaultRegisterTimeout = 25 * time.Second

// GetPlace returns the worker that has the given identity or id, and the node that holds its lease. The answer is up to
// date, because callers act on it.
func (m *memberService) GetPlace(ctx context.Context, r *limpetv1.GetPlaceRequest) (*limpetv1.GetPlaceResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	byID, id := r.GetWorkerId() != "", ""
	switch {
	case byID == (r.GetIdentity() != ""):
		return nil, input.Invalid("worker_id", r.GetWorkerId(), "set either worker_id or identity, not both", "")
	case byID:
		if id, err = input.ID("worker_id", r.GetWorkerId()); err != nil {
			return nil, err
		}
	}
	if err := m.cluster.WaitUpToDate(ctx); err != nil {
		return nil, err
	}
	v := clusterapi.ViewNow(m.cfg.Backend)
	w, known := v.Worker(state.WorkerID(id))
	if !byID {
		w, known = v.WorkerWithIdentity(t, r.GetIdentity())
	}
	if !known || w.Tenant != t {
		return &limpetv1.GetPlaceResponse{}, nil
	}
	return &limpetv1.GetPlaceResponse{
		Held: !w.CanBeReplaced(), WorkerId: string(w.ID), WorkerName: w.Name, Identity: w.Identity,
		Lease: w.Lease.State.String(), LeaseSeconds: v.Now().Sub(w.Lease.Since).Seconds(), Node: string(w.Lease.Node),
	}, nil
}

// setIdentityFromLabels reads two values of the worker from its labels. The identity stays the same when the worker restarts. The
// generation identifies the worker's local state, and changes when this state is lost.
func setIdentityFromLabels(cmd *limpetv1.RegisterWorker) error {
	for _, l := range cmd.GetLabels() {
		field := "labels[" + l.GetKey() + "]"
		text := labelText(l)
		switch l.GetKey() {
		case limpetv1.LabelIdentity:
			if strings.TrimSpace(text) == "" {
				return input.Invalid(field, text, "must not be empty", "omit the label if the worker has no identity")
			}
			cmd.Identity = text
		case limpetv1.LabelGeneration:
			cmd.Generation = text
		default:
			continue
		}
		if err := input.Text(field, text, maxIdentitySize); err != nil {
			return err
		}
	}
	return nil
}

// registerWhenFree registers a worker. If another process has the requested identity, registerWhenFree waits up to
// RegisterTimeout until the identity is free. Usually, the other process has just died, and its lease is about to end.
func (d *dispatcherService) registerWhenFree(ctx context.Context, cmd *limpetv1.RegisterWorker) (fsm.Result, error) {
	until := time.Now().Add(d.cfg.RegisterTimeout)
	for {
		res, err := d.cluster.Propose(ctx, "register worker "+cmd.GetName(), &limpetv1.Command{
			Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: cmd},
		})
		var refusal *fsm.Refusal
		if !errors.As(err, &refusal) || refusal.Code != fsm.CodeBusy {
			return res, err
		}
		if !d.waitUntilIdentityIsFree(ctx, state.TenantID(cmd.GetTenantId()), cmd.GetIdentity(), until) {
			return res, err
		}
	}
}

// waitUntilIdentityIsFree waits until no process holds the identity. It returns false if ctx ends or the time until is reached
// first.
func (d *dispatcherService) waitUntilIdentityIsFree(ctx context.Context, t state.TenantID, identity string, until time.Time) bool {
	const look = 50 * time.Millisecond
	tick := time.NewTicker(look)
	defer tick.Stop()
	for time.Now().Before(until) {
		select {
		case <-ctx.Done():
			return false
		case <-tick.C:
		}
		if w, ok := d.cfg.Backend.View().WorkerWithIdentity(t, identity); !ok || w.CanBeReplaced() {
			return true
		}
	}
	return false
}
