package admin

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/transport/call"
)

// This file lists keys by their last use. The state has no index for this order, because each call would pay for it. So each page
// reads all matching keys once, and keeps only the best ones. The history would be no help: a single busy key can put millions of
// runs in front of all other keys.
//
// A key's time comes from the first of these sources that it has:
//
//	unfinished runs or active traffic   inUse
//	a worker                            the end of its last run or traffic
//	stored data                         its latest commit or import

const (
	// StoredKey is the state of a key that has stored data, but no worker and no unfinished run.
	StoredKey = "stored"
	// inUse is the time of the keys that are being used, which come before all others.
	inUse = math.MaxInt64
	// maxSortedParkedKeys limits the keys that one page reads from the disk.
	maxSortedParkedKeys = 20_000
)

// keyUse is the position of a key in the list.
type keyUse struct {
	wall int64 // Unix nanoseconds, or inUse
	id   state.KeyID
}

func compareLatestFirst(a, b keyUse) int {
	if a.wall != b.wall {
		return cmp.Compare(b.wall, a.wall)
	}
	return cmp.Compare(a.id, b.id)
}

// recentKeys collects one page.
type recentKeys struct {
	filter keyFilter
	view   state.View
	// hidesStored leaves out the keys that are only stored. Their names are often users' IDs, so they count as stored state.
	hidesStored bool
	// prefix begins the IDs of all matching keys.
	prefix state.KeyID
	// clockOffset converts cluster times to dates. It differs a little between views, so the cursor passes it on. Otherwise, the
	// last key of a page could come again, or its successor could be skipped.
	clockOffset int64
	// after is the last key of the previous page. Its ID is empty for the first page.
	after keyUse
	// best contains the size first keys so far, among others. Once that many are known, worst is the last of them.
	best  []keyUse
	size  int
	worst keyUse
	reads int
}

// listKeysByLastUse returns up to limit keys after the cursor.
func (s *Service) listKeysByLastUse(ctx context.Context, f keyFilter, cursor string, limit int) (*limpetv1.ListStickyKeysResponse, error) {
	values, err := s.calls.ReadValues(ctx)
	if err != nil {
		return nil, err
	}
	defer values.Close()
	v, out := values.View, &limpetv1.ListStickyKeysResponse{IsByLastUse: true}
	l := &recentKeys{filter: f, view: v, clockOffset: v.Wall() - int64(v.Now()), size: limit + 1, worst: keyUse{wall: math.MinInt64}}
	l.hidesStored = l.wantsStoredKeys() && !mayReadStoredState(ctx)
	out.HidesStoredKeys = l.hidesStored
	if cursor != "" && !l.parseCursor(cursor) {
		return nil, invalidKeyCursor(cursor)
	}
	if !l.setPrefix() {
		return out, nil
	}
	if err := l.addKeysInMemory(ctx); err != nil {
		return nil, err
	}
	if out.LacksParkedKeys, err = l.addParkedKeys(ctx, values.Keys(), s.maxParkedKeys); err != nil {
		return nil, err
	}
	if l.keepBest(); len(l.best) > limit {
		last := l.best[limit-1]
		l.best, out.More, out.Next = l.best[:limit], true, fmt.Sprintf("%d %d %s", l.clockOffset, last.wall, last.id.Name())
	}
	reasons := &waitReasonCache{}
	for _, k := range l.best {
		info := stickyKeyInfo(v, k.id, reasons)
		if !v.HasStickyKey(k.id) {
			info.State = StoredKey
		}
		if k.wall != inUse {
			info.LastUseMs = nanosToMillis(k.wall)
		}
		out.Keys = append(out.Keys, info)
	}
	return out, nil
}

func (l *recentKeys) parseCursor(cursor string) (ok bool) {
	offset, rest, _ := strings.Cut(cursor, " ")
	wall, name, _ := strings.Cut(rest, " ")
	var offsetErr, wallErr error
	l.clockOffset, offsetErr = strconv.ParseInt(offset, 10, 64)
	l.after.wall, wallErr = strconv.ParseInt(wall, 10, 64)
	l.after.id = state.KeyID(string(l.filter.tenant) + "/" + name)
	return offsetErr == nil && wallErr == nil && strings.Contains(name, "/")
}

// setPrefix combines the filter's space and prefix. It returns false if they contradict each other.
func (l *recentKeys) setPrefix() bool {
	inSpace := ""
	if l.filter.space != "" {
		inSpace = l.filter.space + "/"
	}
	longer := max(inSpace, l.filter.prefix)
	l.prefix = state.KeyID(string(l.filter.tenant) + "/" + longer)
	return strings.HasPrefix(longer, inSpace) && strings.HasPrefix(longer, l.filter.prefix)
}

func (l *recentKeys) hasPrefix(id state.KeyID) bool {
	return strings.HasPrefix(string(id), string(l.prefix))
}

func (l *recentKeys) wantsStoredKeys() bool {
	return !l.hidesStored && l.filter.worker == nil && (l.filter.state == "" || l.filter.state == StoredKey)
}

// addKeysInMemory adds the keys with a worker, the keys that wait for one, and the resident stored keys. It checks a key's time
// before the conditions that need a lookup, because the time excludes most keys.
func (l *recentKeys) addKeysInMemory(ctx context.Context) error {
	v, f := l.view, l.filter
	for b := range v.Bindings(f.tenant, l.prefix.Name()) {
		if !l.hasPrefix(b.ID) {
			break
		}
		if k := (keyUse{l.lastUseOf(b), b.ID}); (f.worker == nil || b.Worker == f.worker.ID) && l.fits(k) && (f.state == "" || f.state == call.BindingState(b)) {
			l.add(k)
		}
		if err := l.yield(ctx); err != nil {
			return err
		}
	}
	for id := range v.KeysWithRuns(f.tenant, l.prefix.Name()) {
		if !l.hasPrefix(id) {
			break
		}
		if k := (keyUse{inUse, id}); l.fits(k) && keyState(v, id) == UnboundKey && f.matchesWorkerAndState(v, id) {
			l.add(k)
		}
		if err := l.yield(ctx); err != nil {
			return err
		}
	}
	if !l.wantsStoredKeys() {
		return nil
	}
	for stored := range v.ResidentKeys(l.prefix, "") {
		l.addStored(keyUse{stored.UpdatedWall, stored.ID})
		if err := l.yield(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (l *recentKeys) lastUseOf(b *state.Binding) int64 {
	if b.Phase == state.BindingIdle || (b.IdleSince != 0 && !l.view.IsInUse(b)) {
		return int64(b.IdleSince) + l.clockOffset
	}
	return inUse // a key that has begun to close while it was busy stays here until it has left
}

// addParkedKeys adds the keys on the disk. If more than limit match, it adds none of them, so that the order has no unknown gaps.
func (l *recentKeys) addParkedKeys(ctx context.Context, keys state.KeyReader, limit int) (areTooMany bool, _ error) {
	if !l.wantsStoredKeys() {
		return false, nil
	}
	// The totals of the classes can show that the keys are too many, unless the prefix selects only a part of a class.
	var ranges []state.KeyID
	known := 0
	for _, class := range l.view.ParkedClasses() {
		if l.hasPrefix(class.ID) {
			ranges, known = append(ranges, class.ID), known+class.Keys
		} else if strings.HasPrefix(string(l.prefix), string(class.ID)) {
			ranges = append(ranges, l.prefix)
		}
	}
	if known > limit {
		return true, nil
	}
	var parked []keyUse
	for _, prefix := range ranges {
		for stored, err := range keys.List(prefix, "") {
			if err = cmp.Or(err, l.yield(ctx)); err != nil {
				return false, err
			}
			if _, isResident := l.view.StoredKey(stored.ID); isResident {
				continue
			}
			if parked = append(parked, keyUse{stored.UpdatedWall, stored.ID}); len(parked) > limit {
				return true, nil
			}
		}
	}
	for _, k := range parked {
		l.addStored(k)
	}
	return false, nil
}

// addStored adds a stored key, unless it has a time from its worker or its runs.
func (l *recentKeys) addStored(k keyUse) {
	if l.fits(k) && !l.view.HasStickyKey(k.id) {
		l.add(k)
	}
}

// fits reports whether a key's position can be on the page.
func (l *recentKeys) fits(k keyUse) bool {
	return compareLatestFirst(k, l.worst) < 0 && (l.after.id == "" || compareLatestFirst(k, l.after) > 0)
}

func (l *recentKeys) add(k keyUse) {
	if l.best = append(l.best, k); len(l.best) == 2*l.size {
		l.keepBest()
		l.worst = l.best[l.size-1]
	}
}

func (l *recentKeys) keepBest() {
	slices.SortFunc(l.best, compareLatestFirst)
	l.best = l.best[:min(len(l.best), l.size)]
}

// yield counts a key. A call of [cpubudget.Yield] for each key would take longer than the key itself.
func (l *recentKeys) yield(ctx context.Context) error {
	if l.reads++; l.reads%keysPerYield != 0 {
		return nil
	}
	return cpubudget.Yield(ctx)
}
