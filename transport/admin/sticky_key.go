package admin

import (
	"cmp"
	"context"
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
)

const (
	// maxListedKeyRuns limits the unfinished runs that are listed for one sticky key.
	maxListedKeyRuns = 100
	// maxListedKeySpaces limits the counts by worker and space in a list of sticky keys.
	maxListedKeySpaces = 1000
)

type keyFilter struct {
	tenant state.TenantID
	space  string        // empty for all spaces
	worker *state.Worker // nil for all workers
}

// ListStickyKeys returns the sticky keys that workers hold, sorted by name. The first page also counts them.
func (s *Service) ListStickyKeys(ctx context.Context, r *limpetv1.ListStickyKeysRequest) (*limpetv1.ListStickyKeysResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	v, f := s.view(), keyFilter{tenant: tenant, space: r.GetSpace()}
	if why := definition.CheckKeySpace(f.space); f.space != "" && why != nil {
		return nil, refusal.New(fsm.CodeInvalid, "space", f.space, *why)
	}
	if r.GetWorker() != "" {
		if f.worker, err = findWorker(v, tenant, r.GetWorker()); err != nil {
			return nil, err
		}
	}
	if r.GetCursor() != "" {
		if _, err := call.ParseKeyName("cursor", tenant, r.GetCursor()); err != nil {
			return nil, input.Invalid("cursor", r.GetCursor(), "must be the value of `next` from an earlier answer", "omit it to start with the first key")
		}
	}
	out := f.listKeys(v, r.GetCursor(), rowLimit(r.GetLimit(), defaultLimit))
	if r.GetCursor() == "" {
		out.Spaces = f.countBySpace(v)
		out.Workers, out.MoreWorkers = f.countByWorker(v)
	}
	return out, nil
}

// listKeys returns up to limit keys whose names follow after. It checks a limited number of keys, so a page can have
// fewer rows although more follow.
func (f keyFilter) listKeys(v state.View, after string, limit int) *limpetv1.ListStickyKeysResponse {
	out, from, looks := &limpetv1.ListStickyKeysResponse{}, after+"\x00", 0
	if f.worker != nil && !v.HasBindings(f.worker.ID) {
		return out
	}
	if f.space != "" {
		from = max(from, f.space+"/")
	}
	var last state.KeyID
	for b := range v.Bindings(f.tenant, from) {
		if f.space != "" && b.ID.Space() != f.space {
			break
		}
		matches := f.worker == nil || b.Worker == f.worker.ID
		if looks++; matches && len(out.GetKeys()) == limit || looks > maxListCost {
			out.More, out.Next = true, last.Name()
			break
		}
		if last = b.ID; matches {
			out.Keys = append(out.Keys, stickyKeyInfo(v, b.ID))
		}
	}
	return out
}

func (f keyFilter) countBySpace(v state.View) (out []*limpetv1.KeySpaceCount) {
	counts := v.SpacesOf(f.tenant)
	if f.worker != nil {
		counts = v.SpacesOn(f.worker.ID)
	}
	for _, c := range counts {
		if f.space == "" || c.Space == f.space {
			out = append(out, &limpetv1.KeySpaceCount{Space: c.Space, Keys: int64(c.Keys)})
		}
	}
	return out
}

func (f keyFilter) countByWorker(v state.View) (out []*limpetv1.WorkerKeySpace, more bool) {
	workers := []*state.Worker{f.worker}
	if f.worker == nil {
		workers = slices.Clone(v.WorkersOf(f.tenant))
		slices.SortStableFunc(workers, func(a, b *state.Worker) int { return cmp.Compare(a.Name, b.Name) })
	}
	for _, w := range workers {
		for _, x := range keySpacesOn(v, w) {
			switch {
			case f.space != "" && x.GetSpace() != f.space:
			case len(out) == maxListedKeySpaces:
				return out, true
			default:
				out = append(out, x)
			}
		}
	}
	return out, false
}

// keySpacesOn describes the spaces in which a worker holds keys. Unless the worker is lost, it also describes the spaces
// for which the worker only has a label.
func keySpacesOn(v state.View, w *state.Worker) (out []*limpetv1.WorkerKeySpace) {
	var spaces []string
	for _, c := range v.SpacesOn(w.ID) {
		spaces = append(spaces, c.Space)
	}
	for i := range w.Labels {
		if space, ok := strings.CutPrefix(w.Labels[i].Key, limpetv1.StickyKeyPrefix); ok && space != "" && w.Lease.State != state.LeaseLost {
			spaces = append(spaces, space)
		}
	}
	slices.Sort(spaces)
	for _, space := range slices.Compact(spaces) {
		options, keys := w.KeyOptions(space), v.CountKeysOn(w.ID, space)
		idle, busy := v.CountInPhase(w.ID, state.BindingIdle, space), v.CountInPhase(w.ID, state.BindingBusy, space)
		out = append(out, &limpetv1.WorkerKeySpace{
			Worker: string(w.ID), WorkerName: w.Name, WorkerStatus: w.StatusText(), Space: space,
			Keys: int64(keys), Idle: int64(idle), Closing: int64(keys - idle - busy), Max: int64(options.Max), FreeWorkflow: options.Free,
		})
	}
	return out
}

func stickyKeyInfo(v state.View, id state.KeyID) *limpetv1.StickyKeyInfo {
	out := &limpetv1.StickyKeyInfo{
		Name: id.Name(), Space: id.Space(), Key: id.Key(), State: "unbound", StartedRuns: int64(v.CountKeyRuns(id, state.KeyStarted)),
		WaitingRuns: int64(v.CountKeyRuns(id, state.KeyReady) + v.CountKeyRuns(id, state.KeyHeld)),
	}
	b, ok := v.Binding(id)
	if !ok {
		return out
	}
	out.State, out.Worker, out.WorkerStatus = call.BindingState(b), string(b.Worker), "unknown"
	out.Warm, out.Fence, out.ClosingReason, out.FreeRun = v.IsWarm(b), b.Fence, b.End.String(), string(b.FreeRun)
	out.SinceMs = nanosToMillis(v.Wall() - int64(v.Now().Sub(b.Since)))
	if b.Phase == state.BindingIdle {
		out.IdleSeconds = v.Now().Sub(b.IdleSince).Seconds()
	}
	var options definition.KeyOptions
	if w, ok := v.Worker(b.Worker); ok {
		out.WorkerName, out.WorkerStatus, options = w.Name, w.StatusText(), w.KeyOptions(id.Space())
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
			return notFoundError("name", r.GetName(), "no worker holds this sticky key, and it has no unfinished run", "see `limpet key list`, or its earlier runs with `limpet run list --key`")
		}
		out = stickyKeyDetails(v, id)
		return nil
	})
	return out, err
}

func stickyKeyDetails(v state.View, id state.KeyID) *limpetv1.GetStickyKeyResponse {
	out, reasons := &limpetv1.GetStickyKeyResponse{Key: stickyKeyInfo(v, id)}, &waitReasonCache{}
	addRun := func(r *state.Run) {
		info, why := runInfo(v, r), reasons.reasonFor(v, r)
		info.WaitsFor, info.WaitsDetail = why.code, why.detail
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
	for _, stage := range []state.KeyStage{state.KeyStarted, state.KeyReady, state.KeyHeld} {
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
	res, err := s.calls.Propose(ctx, "release the sticky key", &limpetv1.Command{Kind: &limpetv1.Command_ReleaseStickyKey{ReleaseStickyKey: &limpetv1.ReleaseStickyKey{
		TenantId: string(tenant), Space: id.Space(), Key: id.Key(), Reason: request.CleanReason(r.GetReason()), Actor: callerActor(ctx),
	}}})
	if err != nil {
		return nil, err
	}
	return &limpetv1.ReleaseStickyKeyResponse{Key: stickyKeyInfo(s.view(), id), Already: res.Ignored}, nil
}
