package admin

import (
	"cmp"
	"context"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/classstats"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
)

// maxListedKeyRuns limits the unfinished runs that are listed for one sticky key.
const maxListedKeyRuns = 100

// UnboundKey is the state of a sticky key that no worker holds.
const UnboundKey = "unbound"

const earlierRunsOfKeyHint = "`limpet key get` shows a key that has left memory, `limpet key list` the keys in use, and `limpet key list --stored CLASS` the stored keys"

func unusedKeyError(field, name string) error {
	return notFoundError(field, name, "no worker holds this sticky key, and it has no unfinished run", earlierRunsOfKeyHint)
}

// keyState returns one of [KeyStates].
func keyState(v state.View, id state.KeyID) string {
	if b, ok := v.Binding(id); ok {
		return call.BindingState(b)
	}
	return UnboundKey
}

func stickyKeyInfo(v state.View, id state.KeyID, reasons *waitReasonCache) *limpetv1.StickyKeyInfo {
	out := &limpetv1.StickyKeyInfo{
		Name: id.Name(), Space: id.Space(), Key: id.Key(), State: UnboundKey, StartedRuns: int64(v.CountKeyRuns(id, state.KeyStaying)),
		WaitingRuns: int64(v.CountKeyRuns(id, state.KeyReady) + v.CountKeyRuns(id, state.KeyDeferred)), Resource: keyResource(v, id),
	}
	b, ok := v.Binding(id)
	if !ok {
		if r := cmp.Or(v.OldestKeyRun(id, state.KeyReady), v.OldestKeyRun(id, state.KeyDeferred)); r != nil {
			out.WaitsFor = reasons.reasonFor(v, r).code
		}
		return out
	}
	out.State, out.Worker, out.WorkerStatus, out.WorkerLost = call.BindingState(b), string(b.Worker), "unknown", true
	out.Warm, out.Fence, out.ClosingReason, out.FreeRun = v.IsWarm(b), b.Fence, b.ReportedEnd().String(), string(b.FreeRun)
	out.SinceMs, out.Traffic = nanosToMillis(v.Wall()-int64(v.Now().Sub(b.Since))), call.TrafficInfo(v, b)
	if b.Phase == state.BindingIdle {
		out.IdleSeconds = v.Now().Sub(b.IdleSince).Seconds()
	}
	var options definition.KeyOptions
	if w, ok := v.Worker(b.Worker); ok {
		out.WorkerName, out.WorkerStatus, options = w.Name, w.StatusText(), w.KeyOptions(id.Space())
		out.WorkerLost = classstats.IsAway(w)
		out.MovesWithNextRun = out.GetWorkerLost() && w.Identity == ""
	}
	out.IdleLimitSeconds = b.IdleTime(options).Seconds()
	return out
}

// GetStickyKey returns a sticky key that a worker holds or that has unfinished runs, and these runs.
func (s *Service) GetStickyKey(ctx context.Context, r *limpetv1.GetStickyKeyRequest) (out *limpetv1.GetStickyKeyResponse, err error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	id, err := call.ParseKeyName("name", tenant, r.GetName())
	if err != nil {
		return nil, err
	}
	err = s.findInUpToDateState(ctx, func(v state.View) error {
		if !v.HasStickyKey(id) {
			return unusedKeyError("name", r.GetName())
		}
		out = stickyKeyDetails(v, id)
		out.NotSaved = s.whyNotSaved(v, id)
		return nil
	})
	return out, err
}

// whyNotSaved returns why no free run would save the state of a key. It returns "" if one would, or if the key is unbound.
func (s *Service) whyNotSaved(v state.View, id state.KeyID) string {
	if b, ok := v.Binding(id); ok {
		return s.cfg.Explainer.WhyNotSaved(v, b)
	}
	return ""
}

func stickyKeyDetails(v state.View, id state.KeyID) *limpetv1.GetStickyKeyResponse {
	reasons := &waitReasonCache{}
	out := &limpetv1.GetStickyKeyResponse{Key: stickyKeyInfo(v, id, reasons)}
	addRun := func(r *state.Run) {
		info := runInfo(v, r)
		reasons.reasonFor(v, r).copyTo(info)
		out.Runs = append(out.Runs, info)
	}
	if b, ok := v.Binding(id); ok {
		if w, ok := v.Worker(b.Worker); ok {
			out.FreeWorkflow = w.KeyOptions(id.Space()).Free
		}
		if r, ok := v.Run(b.FreeRun); ok {
			addRun(r)
		}
	}
	for _, stage := range state.KeyStages() {
		for r := range v.KeyRuns(id, stage) {
			if len(out.GetRuns()) == maxListedKeyRuns {
				out.MoreRuns = true
				return out
			}
			addRun(r)
		}
	}
	return out
}

// ReleaseStickyKey frees a sticky key as soon as its started runs have ended.
func (s *Service) ReleaseStickyKey(ctx context.Context, r *limpetv1.ReleaseStickyKeyRequest) (*limpetv1.ReleaseStickyKeyResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	id, err := call.ParseKeyName("name", tenant, r.GetName())
	if err != nil {
		return nil, err
	}
	notSaved := s.whyNotSaved(s.view(), id) // the release can delete the binding at once
	res, err := s.calls.Propose(ctx, "release the sticky key", &limpetv1.Command{Kind: &limpetv1.Command_ReleaseStickyKey{ReleaseStickyKey: &limpetv1.ReleaseStickyKey{
		TenantId: string(tenant), Space: id.Space(), Key: id.Key(), Reason: request.CleanReason(r.GetReason()), Actor: call.CallerActor(ctx),
	}}})
	if err != nil {
		return nil, err
	}
	v := s.view()
	out := &limpetv1.ReleaseStickyKeyResponse{Key: stickyKeyInfo(v, id, &waitReasonCache{}), Already: res.Ignored, NotSaved: notSaved}
	if out.GetKey().GetClosingReason() != "" {
		out.NotSaved = s.whyNotSaved(v, id)
	}
	return out, nil
}
