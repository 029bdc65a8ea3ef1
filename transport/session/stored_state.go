package session

import (
	"context"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
)

// This file sends the small state of a stored key with the first call on its worker, which then needn't call LoadState.
//
// The values are on the disk, and the session never waits for the disk. It holds back the attempts of such keys, reads their values
// in the background, and sends all other tasks meanwhile. The state is optional: after a failed or slow read, the attempts leave
// without it, and the worker asks a node as it does for a large state.

const (
	// maxSentStateBytes limits the state in an assignment, because later tasks wait behind it in the worker's stream.
	maxSentStateBytes = 16 << 10
	// maxKeysPerRead limits the memory and the time of one read.
	maxKeysPerRead = 256
	// maxReadWait limits how long attempts wait for one read.
	maxReadWait = 100 * time.Millisecond
)

// stateRead is a read of the values of some keys. A session has at most one, so a disk that hangs blocks only one goroutine.
type stateRead struct {
	began time.Time
	done  chan struct{}
	// keys has an entry for each key of the read. It is nil if the key couldn't be read. Only the read uses keys until done is closed.
	keys map[state.KeyID]*state.StoredKey
}

// keyToSend returns the stored key of an attempt if its assignment should contain the state, or else nil.
func keyToSend(view state.View, t *state.TaskRun) *state.StoredKey {
	if !t.Commits || t.Status != state.Assigned || (t.KeyState != state.KeyCold && !t.HasNewFence) {
		return nil
	}
	run := view.MustRun(t.Run)
	k, isStored := view.StoredKey(run.Sticky.ID)
	if !isStored || k.Version == "" || k.Size() > maxSentStateBytes {
		return nil
	}
	// Shared calls leave HasNewFence set after they have loaded the instance. Of calls that run together, the oldest loads it.
	if isLoaded := t.KeyState == state.KeyWarm && view.IsSharedCall(run); isLoaded || view.OldestKeyRun(k.ID, state.KeyStaying) != run {
		return nil
	}
	return k
}

// readStates returns the keys whose values were read since its last call, and the keys whose attempts must still wait. All unsent
// attempts of a key wait together, so that a shared call doesn't overtake an earlier call.
func (s *session) readStates(ctx context.Context, view state.View, unsent []*state.TaskRun) (read map[state.KeyID]*state.StoredKey, waiting map[state.KeyID]bool) {
	if s.stream.EncodeState == nil {
		return nil, nil
	}
	if s.reading != nil {
		select {
		case <-s.reading.done:
			read, s.reading = s.reading.keys, nil
		default:
			if time.Since(s.reading.began) >= maxReadWait {
				return nil, nil
			}
		}
	}
	for _, t := range unsent {
		if k := keyToSend(view, t); k != nil {
			if _, wasRead := read[k.ID]; wasRead {
				continue
			}
			if waiting == nil {
				waiting = map[state.KeyID]bool{}
			}
			waiting[k.ID] = true
		}
	}
	if s.reading == nil && len(waiting) > 0 {
		s.reading = s.startRead(ctx, waiting)
	}
	return read, waiting
}

// startRead begins to read up to maxKeysPerRead of the keys. It wakes the session when the read ends, and after maxReadWait.
func (s *session) startRead(ctx context.Context, ids map[state.KeyID]bool) *stateRead {
	r := &stateRead{began: time.Now(), done: make(chan struct{}), keys: map[state.KeyID]*state.StoredKey{}}
	for id := range ids {
		if r.keys[id] = nil; len(r.keys) == maxKeysPerRead {
			break
		}
	}
	overdue := time.AfterFunc(maxReadWait, s.notify)
	go func() {
		defer s.notify()
		defer close(r.done)
		defer overdue.Stop()
		values, err := s.hub.cfg.Backend.ReadValues(ctx)
		if err != nil {
			return // LoadState reports the error
		}
		defer values.Close()
		for id := range r.keys {
			if k, ok := values.View().StoredKey(id); ok && k.Size() <= maxSentStateBytes {
				r.keys[id], _ = values.Load(k)
			}
		}
	}()
	return r
}

// encodeState returns the state for the assignment of t, or nil. The read may have seen another version than view has.
func (s *session) encodeState(view state.View, t *state.TaskRun, read map[state.KeyID]*state.StoredKey) []byte {
	if len(read) == 0 {
		return nil
	}
	k := keyToSend(view, t)
	if k == nil || read[k.ID] == nil || read[k.ID].Version != k.Version {
		return nil
	}
	return s.stream.EncodeState(view, view.MustRun(t.Run), read[k.ID])
}
