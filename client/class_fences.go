package limpet

import (
	"context"
	"fmt"
	"sync"

	"google.golang.org/grpc"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// fenceRenewals keeps the write of a failed Save from erasing later calls. Such a write can still reach the store, and passes
// its check as long as the key has the same fence. So the worker asks the cluster for a higher fence before it loads the key
// again.
//
// The fence also tells callers which instance they have met. So the worker renews it in the same way after it has closed an
// instance whose key stays. A key has a record from a failed Save or a close until it leaves.
type fenceRenewals struct {
	mu    sync.Mutex
	byKey map[string]fenceRenewal
}

type fenceRenewal struct {
	// Tasks that were assigned before a renewal have a fence from first to current.
	first, current int64
	isNeeded       bool
	// isRequested is true while the cluster may have renewed the fence without the worker knowing the result.
	isRequested bool
}

// find returns the record that applies to a task with this fence. Without a record, the task's own fence is the current one.
func (f *fenceRenewals) find(key string, fence int64) fenceRenewal {
	f.mu.Lock()
	defer f.mu.Unlock()
	if r, ok := f.byKey[key]; ok && r.first <= fence && fence <= r.current {
		return r
	}
	return fenceRenewal{first: fence, current: fence}
}

// hasMoved reports whether the fence of a key has grown from older to newer for another reason than this worker's renewal.
func (f *fenceRenewals) hasMoved(key string, older, newer int64) bool {
	r := f.find(key, older)
	return newer > r.current && !r.isRequested
}

// store sets the record of a key, unless the key has a record with a higher fence.
func (f *fenceRenewals) store(key string, r fenceRenewal) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.byKey[key].current <= r.current {
		f.byKey[key] = r
	}
}

// require makes the next load with this fence renew it first.
func (f *fenceRenewals) require(key string, fence int64) {
	r := f.find(key, fence)
	r.isNeeded = true
	f.store(key, r)
}

// forget removes the record of a key that has left with this fence.
func (f *fenceRenewals) forget(key string, fence int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.byKey[key].current <= fence {
		delete(f.byKey, key)
	}
}

func (f *fenceRenewals) list(space string) (keys []*limpetv1.FencedKey) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for key, r := range f.byKey {
		keys = append(keys, &limpetv1.FencedKey{Space: space, Key: key, Fence: r.current})
	}
	return keys
}

// fenceForLoad returns the fence for a new instance. After a failed Save or a close, it renews the fence first.
func (s *instanceSet) fenceForLoad(task *taskContext, key string, fence int64) (int64, error) {
	r := s.renewals.find(key, fence)
	if !r.isNeeded {
		return r.current, nil
	}
	r.isRequested = true
	s.renewals.store(key, r)
	w := s.worker
	err := w.client.call(task, "get a fence for a new instance", func(ctx context.Context, conn grpc.ClientConnInterface) error {
		request := &limpetv1.RenewFenceRequest{WorkerId: w.ID(), TaskRunId: task.TaskRunID(), Fence: r.current}
		res, err := limpetv1.NewMemberClient(conn).RenewFence(w.withIncarnation(ctx), request)
		r.current = max(r.current, res.GetFence())
		return err
	})
	if err != nil {
		return 0, fmt.Errorf("%s %q: %w", s.class.name, key, err)
	}
	r.isNeeded, r.isRequested = false, false
	s.renewals.store(key, r)
	return r.current, nil
}
