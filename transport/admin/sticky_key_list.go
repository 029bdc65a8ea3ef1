package admin

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/node/classstats"
	"github.com/limpet-dev/limpet/internal/text/choice"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
)

const (
	// Metadata can give each key a space of its own, so answers limit their counts by space. maxListedKeySpaces applies to
	// a list of sticky keys, and maxKeySpacesOfWorker to the description of a worker.
	maxListedKeySpaces   = 1000
	maxKeySpacesOfWorker = 100
	// maxSortedKeys is the number of keys of a worker up to which sorting them is cheaper than searching all keys.
	maxSortedKeys = 10_000
)

// KeyStates returns the states of sticky keys.
func KeyStates() []string { return []string{"idle", "busy", "closing", call.StuckKey, UnboundKey} }

// keyFilter selects sticky keys of a tenant. Other empty fields select all keys.
type keyFilter struct {
	tenant               state.TenantID
	space, prefix, state string
	worker               *state.Worker
}

// ListStickyKeys returns the sticky keys that workers hold or that have unfinished runs, sorted by name. The first page
// also counts them. sticky_key_recent.go has the list for by_last_use.
func (s *Service) ListStickyKeys(ctx context.Context, r *limpetv1.ListStickyKeysRequest) (*limpetv1.ListStickyKeysResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	v, f := s.view(), keyFilter{tenant: tenant, space: r.GetSpace(), prefix: r.GetPrefix(), state: strings.ToLower(r.GetState())}
	if why := definition.CheckKeySpace(f.space); f.space != "" && why != nil {
		return nil, refusal.New(fsm.CodeInvalid, "space", f.space, *why)
	}
	states := KeyStates()
	if r.GetByLastUse() {
		states = append(states, StoredKey)
	}
	if f.state != "" && !slices.Contains(states, f.state) {
		return nil, input.Invalid("state", r.GetState(), "must be "+choice.Or(states), "")
	}
	if err := input.OptionalName("prefix", f.prefix); err != nil {
		return nil, err
	}
	if r.GetWorker() != "" {
		if f.worker, err = findWorker(v, tenant, r.GetWorker()); err != nil {
			return nil, err
		}
	}
	spaces := v.SpacesOf(tenant)
	unbound := v.UsageOf(tenant).StickyKeys
	for _, c := range spaces {
		unbound -= c.Keys
	}
	var out *limpetv1.ListStickyKeysResponse
	if limit := rowLimit(r.GetLimit(), defaultLimit); r.GetByLastUse() {
		out, err = s.listKeysByLastUse(ctx, f, r.GetCursor(), limit)
	} else {
		out, err = f.listKeys(ctx, v, r.GetCursor(), limit, unbound > 0)
	}
	if err != nil || r.GetCursor() != "" {
		return out, err
	}
	switch {
	case f.worker != nil:
		spaces, unbound = v.SpacesOn(f.worker.ID), 0
	case f.space != "" && unbound > 0:
		if unbound, err = f.countUnboundInSpace(ctx, v); err != nil {
			return nil, err
		}
	}
	out.Unbound = int64(unbound)
	f.addSpaceCounts(out, spaces)
	out.Workers, out.MoreWorkers = f.countByWorker(v)
	return out, nil
}

func invalidKeyCursor(cursor string) error {
	return input.Invalid("cursor", cursor, "must be the value of `next` from an earlier answer", "omit it to start with the first key")
}

// listKeys returns up to limit keys whose names follow after. It checks a limited number of keys, so a page can have
// fewer rows although more follow. hasUnbound is false if all keys of the tenant are bound.
func (f keyFilter) listKeys(ctx context.Context, v state.View, after string, limit int, hasUnbound bool) (*limpetv1.ListStickyKeysResponse, error) {
	if _, err := call.ParseKeyName("cursor", f.tenant, after); after != "" && err != nil {
		return nil, invalidKeyCursor(after)
	}
	inSpace := ""
	if f.space != "" {
		inSpace = f.space + "/"
	}
	out, from := &limpetv1.ListStickyKeysResponse{}, max(after+"\x00", inSpace, f.prefix)
	last, looks, reasons := "", 0, &waitReasonCache{}
	for id := range f.candidates(v, from, hasUnbound) {
		if err := cpubudget.Yield(ctx); err != nil {
			return nil, err
		}
		name := id.Name()
		if name < from {
			continue
		}
		if !strings.HasPrefix(name, inSpace) || !strings.HasPrefix(name, f.prefix) {
			break
		}
		matches := f.matchesWorkerAndState(v, id)
		isPastPage := matches && len(out.GetKeys()) == limit
		if looks++; isPastPage || looks > maxListCost {
			out.More, out.Next = true, last
			break
		}
		if last = name; matches {
			out.Keys = append(out.Keys, stickyKeyInfo(v, id, reasons))
		}
	}
	return out, nil
}

func (f keyFilter) matchesWorkerAndState(v state.View, id state.KeyID) bool {
	if f.worker != nil {
		if b, ok := v.Binding(id); !ok || b.Worker != f.worker.ID {
			return false
		}
	}
	return f.state == "" || f.state == keyState(v, id)
}

// candidates iterates over keys in the order of their names, using the smallest index that contains all matching keys.
// The keys of a worker can come before from.
func (f keyFilter) candidates(v state.View, from string, hasUnbound bool) iter.Seq[state.KeyID] {
	bound := func(yield func(state.KeyID) bool) {
		for b := range v.Bindings(f.tenant, from) {
			if !yield(b.ID) {
				return
			}
		}
	}
	switch {
	case f.state == UnboundKey && (!hasUnbound || f.worker != nil):
		return slices.Values([]state.KeyID(nil))
	case f.state == UnboundKey:
		return v.KeysWithRuns(f.tenant, from)
	case f.worker != nil && countKeysOn(v, f.worker.ID) <= maxSortedKeys:
		var ids []state.KeyID
		for b := range v.BindingsOn(f.worker.ID, state.BindingIdle) {
			ids = append(ids, b.ID)
		}
		slices.Sort(ids)
		return slices.Values(ids)
	case f.worker != nil || f.state != "" || !hasUnbound:
		return bound
	}
	return mergeKeys(bound, v.KeysWithRuns(f.tenant, from))
}

// mergeKeys merges two sorted sequences. A key that is in both comes once.
func mergeKeys(a, b iter.Seq[state.KeyID]) iter.Seq[state.KeyID] {
	return func(yield func(state.KeyID) bool) {
		next, stop := iter.Pull(a)
		defer stop()
		x, ok := next()
		for y := range b {
			for ; ok && x <= y; x, ok = next() {
				if x < y && !yield(x) {
					return
				}
			}
			if !yield(y) {
				return
			}
		}
		for ok && yield(x) {
			x, ok = next()
		}
	}
}

func (f keyFilter) countUnboundInSpace(ctx context.Context, v state.View) (n int, err error) {
	for id := range v.KeysWithRuns(f.tenant, f.space+"/") {
		if err := cpubudget.Yield(ctx); err != nil {
			return 0, err
		}
		if id.Space() != f.space {
			break
		}
		if _, isBound := v.Binding(id); !isBound {
			n++
		}
	}
	return n, nil
}

func (f keyFilter) addSpaceCounts(to *limpetv1.ListStickyKeysResponse, counts []state.SpaceCount) {
	for _, c := range counts {
		if f.space != "" && c.Space != f.space {
			continue
		}
		if to.Bound += int64(c.Keys); len(to.GetSpaces()) < maxListedKeySpaces {
			to.Spaces = append(to.Spaces, &limpetv1.KeySpaceCount{Space: c.Space, Keys: int64(c.Keys)})
		}
	}
}

func (f keyFilter) countByWorker(v state.View) (out []*limpetv1.WorkerKeySpace, more bool) {
	workers := []*state.Worker{f.worker}
	if f.worker == nil {
		workers = slices.Clone(v.WorkersOf(f.tenant))
		slices.SortStableFunc(workers, func(a, b *state.Worker) int { return cmp.Compare(a.Name, b.Name) })
	}
	for _, w := range workers {
		if out = append(out, keySpacesOn(v, w, f.space, maxListedKeySpaces+1)...); len(out) > maxListedKeySpaces {
			return out[:maxListedKeySpaces], true
		}
	}
	return out, false
}

// countKeysOn returns the number of sticky keys that a worker holds.
func countKeysOn(v state.View, w state.WorkerID) (n int) {
	if !v.HasBindings(w) {
		return 0
	}
	for phase := state.BindingIdle; phase <= state.BindingStuck; phase++ {
		n += v.CountInPhase(w, phase, "")
	}
	return n
}

// keySpacesOn describes up to limit spaces in which a worker holds keys. Unless the worker is lost, this includes the
// spaces for which it only has a label. If only is not empty, other spaces are left out.
func keySpacesOn(v state.View, w *state.Worker, only string, limit int) (out []*limpetv1.WorkerKeySpace) {
	var spaces []string
	if only == "" {
		for _, c := range v.SpacesOn(w.ID) {
			spaces = append(spaces, c.Space)
		}
	} else if v.CountKeysOn(w.ID, only) > 0 {
		spaces = []string{only}
	}
	for i := range w.Labels {
		space, ok := strings.CutPrefix(w.Labels[i].Key, limpetv1.StickyKeyPrefix)
		if ok && space != "" && (only == "" || space == only) && w.Lease.State != state.LeaseLost {
			spaces = append(spaces, space)
		}
	}
	slices.Sort(spaces)
	spaces = slices.Compact(spaces)
	for _, space := range spaces[:min(len(spaces), limit)] {
		options, keys := w.KeyOptions(space), v.CountKeysOn(w.ID, space)
		idle, busy := v.CountInPhase(w.ID, state.BindingIdle, space), v.CountInPhase(w.ID, state.BindingBusy, space)
		class := w.Class(space)
		held, _ := v.HeldByClass(w.ID, space)
		out = append(out, &limpetv1.WorkerKeySpace{
			Worker: string(w.ID), WorkerName: w.Name, WorkerStatus: w.StatusText(), WorkerLost: classstats.IsAway(w), Space: space,
			Keys: int64(keys), Idle: int64(idle), Closing: int64(keys - idle - busy), Max: int64(options.Max), FreeWorkflow: options.Free,
			Version: class.Version, NeverEvicts: class.NeverEvicts, KeepsUntilIdle: class.KeepsUntilIdle,
			Resource: workerResource(v, w, class.Resource), Amount: held.Units(),
		})
	}
	return out
}
