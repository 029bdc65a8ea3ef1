package sim

import (
	"context"
	"errors"
	"io"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/valuestore"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/class"
)

// This file watches and exports keys, and verifies the rows on the disks, while the calls of storedlist.go change their lists.

// readerTimeout is the length of a watch, and limits the other reads.
const readerTimeout = 3 * time.Second

var errWatchReset = errors.New("the cursor has become invalid")

// useStoredLists gives the stored class a stored list from now on. For the given time, it reads busy keys, and edits the two
// quiet keys that don't expire.
func (w *world) useStoredLists(host string, length time.Duration) {
	w.usesStoredLists.Store(true)
	repeat := func(do func()) {
		for end := time.Now().Add(length); sleep(w.ctx, w.drawDurationBetween(0, time.Second)) == nil && time.Now().Before(end); {
			if w.isClassStored.Load() {
				do()
			}
		}
	}
	for _, key := range []string{quietKey(0), quietKey(2)} {
		w.background.Go(func() { repeat(func() { w.editQuietKey(host, key) }) })
	}
	repeat(func() {
		read := []func(host, key string){w.watchKey, w.copyKey, w.verifyRows}[w.randomIndex(3)]
		w.background.Go(func() { read(host, w.randomStickyKey()) })
	})
}

// editQuietKey calls a watched key twice, and then releases, parks and exports it. So many cuts come just before or after
// the key is parked.
func (w *world) editQuietKey(host, key string) {
	w.background.Go(func() { w.watchKey(host, key) })
	for range 2 {
		w.startCall(w.ctx, host, &limpetv1.RunSpec{Workflow: sayMethod}, classInput{Key: key})
	}
	id := storedKeyID(key)
	for end := time.Now().Add(readerTimeout); time.Now().Before(end) && sleep(w.ctx, 200*time.Millisecond) == nil; {
		view := w.observer.latest().view
		if _, isBound := view.Binding(id); !isBound && view.Has(feature.ParkedKeys) {
			w.parkKeys(host, []string{string(id)})
			break
		}
		if !view.KeyHasRuns(id) {
			w.releaseStickyKey(host, key)
		}
	}
	w.background.Go(func() { w.copyKey(host, key) })
}

// watchKey watches a key at any node, until readerTimeout has passed, the node stops or a reset arrives.
func (w *world) watchKey(host, key string) {
	ctx, cancel := context.WithTimeout(w.ctx, readerTimeout)
	defer cancel()
	e := history.Event{Kind: history.EventsWatched, Key: keySpace + "/" + key, Client: host, Since: w.recorder.Since(time.Now()), Data: &history.KeyData{}}
	err := w.call(ctx, host, w.anyNode(), func(ctx context.Context, p *nodeProcess) error {
		watchers := class.NewWatchers(class.WatchConfig{Cluster: w.classServiceAt(p).Cluster, Hub: p.hub, Metrics: w.metrics})
		watcher, err := watchers.Open(ctx, &auth.Claims{Tenant: tenant}, class.WatchRequest{Class: keySpace, Key: key})
		if err != nil {
			return err
		}
		return watcher.Run(ctx, func(items []class.WatchItem) error {
			for _, item := range items {
				switch item.Kind { //nolint:exhaustive // without calls, all other items are events
				case limpetv1.WatchItem_START:
					e.Data.Cursor = item.Cursor
				case limpetv1.WatchItem_RESET:
					return errWatchReset
				default:
					e.Data.Events = append(e.Data.Events, string(item.Value))
				}
			}
			return nil
		})
	})
	if errors.Is(err, errWatchReset) {
		e.Status = history.WatchReset
	}
	if e.Due = w.recorder.Since(time.Now()); e.Data.Cursor != "" {
		w.recorder.Add(e)
	}
}

// copyKey exports a key, and sometimes imports its lists into a busy key, which can be the same one.
func (w *world) copyKey(host, source string) {
	info := w.exportKey(host, source)
	if info == nil {
		return
	}
	w.checkStoredList(history.OpExportKey, info)
	if w.chance(0.7) {
		return
	}
	key, isCut := w.randomStickyKey(), w.decodeStoredList(info.GetFields(), info.GetLists()).IsCut
	change := &history.KeyData{Destroys: true, List: w.decodeList(info.GetFields()), Keep: keepOf(key)}
	if w.importKey(host, key, change, info.GetLists()[0].GetItems()) && isCut {
		w.recordValues("", history.CutItemsImported)
	}
}

// exportKey reads a key like `limpet state export`: first its state, and then the pages of its stored list, at any nodes. It returns
// nil if the key has no stored list, a node doesn't answer, or the generation changes meanwhile. So a cut that kept the
// generation would give a mixture of two lists.
func (w *world) exportKey(host, key string) *limpetv1.StoredKeyInfo {
	ctx, cancel := context.WithTimeout(w.ctx, readerTimeout)
	defer cancel()
	var keys *limpetv1.ListStatesResponse
	err := w.call(ctx, host, w.anyNode(), func(ctx context.Context, p *nodeProcess) (err error) {
		keys, err = class.ListStoredKeys(ctx, w.classServiceAt(p).Cluster, tenant, &limpetv1.ListStatesRequest{Space: keySpace, Prefix: key, Limit: 1, WithValues: true})
		return err
	})
	if err != nil || len(keys.GetKeys()) == 0 || len(keys.GetKeys()[0].GetLists()) == 0 {
		return nil
	}
	info := keys.GetKeys()[0]
	for l := info.GetLists()[0]; int64(len(l.GetItems())) < l.GetLength(); {
		r := &limpetv1.ReadListRequest{Space: keySpace, Key: info.GetKey(), List: l.GetName(), Start: int64(len(l.GetItems()))}
		r.Limit = int32(1 + w.randomIndex(int(l.GetLength()-r.GetStart())))
		var page *limpetv1.ReadListResponse
		_ = sleep(ctx, w.drawDurationBetween(0, 200*time.Millisecond))
		err := w.call(ctx, host, w.anyNode(), func(ctx context.Context, p *nodeProcess) (err error) {
			page, err = w.classServiceAt(p).ReadList(withTenant(ctx, tenant), r)
			return err
		})
		if err != nil || page.GetGeneration() != l.GetGeneration() {
			return nil
		}
		if len(page.GetItems()) == 0 {
			w.fail("the generation %s of a stored list had %d items, and now has %d", l.GetGeneration(), l.GetLength(), page.GetLength())
			return nil
		}
		l.Items = append(l.Items, page.GetItems()...)
	}
	return info
}

// verifyRows compares the rows on the disk of any node with the checksum in its state. The check at the end of the scenario would
// miss a cut row that has gone with its list by then.
func (w *world) verifyRows(host, _ string) {
	ctx, cancel := context.WithTimeout(w.ctx, readerTimeout)
	defer cancel()
	node := w.anyNode()
	err := w.call(ctx, host, node, func(ctx context.Context, p *nodeProcess) error {
		r, err := p.node.ReadValues(ctx)
		if err != nil {
			return err
		}
		defer r.Close()
		if rows, ok := r.(*valuestore.Reader); ok {
			err = rows.WriteValues(io.Discard)
		}
		return err
	})
	if errors.Is(err, state.ErrWrongValues) && !w.plan.damages(node) {
		w.fail("the rows on the disk of %s: %v", node, err)
	}
}
