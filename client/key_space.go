package limpet

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// KeySpace contains the options of a worker for the sticky keys of one space. Zero values select the defaults.
type KeySpace struct {
	// Max is the number of keys that the worker has room for. If all workers are full, a new key evicts the key that has
	// been idle longest. The default is no limit.
	Max int
	// Idle is the time without an unfinished run after which a key is freed, from one second to 7 days. The default is 15
	// minutes, unless an operator has set another time for the workflow.
	Idle time.Duration
	// Age is the time after which even a busy key is freed, at least one second. The default is no limit.
	Age time.Duration
	// Free saves and frees the state of a key that leaves the worker. It is called after the key's tasks on this worker
	// have returned, and the key starts on no other worker until Free has returned. It must accept keys that it doesn't
	// know, because a task may have failed before it loaded the state. If the worker is lost, Free is not called.
	//
	// A call uses one slot, and can take up to an hour. If it returns an error, it is repeated up to three times, and then
	// the key moves anyway. In the cluster, each call is a run of the workflow that has the name of the space with the
	// suffix "-free".
	Free func(ctx context.Context, key FreedKey) error
	// InMemory must be true if the state of the keys ends with the process. A stopping worker then frees all its keys, also
	// under an agent that would keep them, or if an operator's drain keeps them until they are idle.
	InMemory bool
}

// FreedKey is a sticky key that leaves its worker. See [KeySpace].
type FreedKey struct {
	Space string `json:"space"`
	Key   string `json:"key"`
	// Fence is the latest fence that a task of the key has received; see [StickyKey].
	Fence int64 `json:"fence,string"`
	// Reason is "idle", "evicted", "aged", "drained", "released" or "moved".
	Reason string `json:"reason"`
}

// WithKeySpace sets the options of the worker for the sticky keys of a space; see [WithStickyKey]. If a number is out of
// range, the cluster rejects the worker, and [Worker.Run] returns the error.
func WithKeySpace(space string, options KeySpace) WorkerOption {
	return func(w *Worker) { w.keySpaces[space] = options }
}

// addKeySpaces adds the label and the free workflow of each key space to the worker.
func (w *Worker) addKeySpaces() error {
	for _, space := range slices.Sorted(maps.Keys(w.keySpaces)) {
		if err := checkKeySpace(space); err != nil {
			return fmt.Errorf("limpet: worker %q: %w", w.name, err)
		}
		var words []string
		o := w.keySpaces[space]
		if o.Max != 0 {
			words = append(words, fmt.Sprint("max=", o.Max))
		}
		if o.Idle != 0 {
			words = append(words, "idle="+o.Idle.String())
		}
		if o.Age != 0 {
			words = append(words, "age="+o.Age.String())
		}
		if o.Free != nil {
			name := space + "-free"
			words = append(words, "free="+name)
			isUsedBy := FreedKey.isUsedBy
			if w.instances[space] != nil { // the lock of the key makes the free run wait
				isUsedBy = func(FreedKey, *execution) bool { return false }
			}
			free := newCleanupWorkflow(w.client, name, "free", isUsedBy, o.Free)
			if set := w.instances[space]; set != nil {
				set.class.configureFreeWorkflow(free)
			}
			w.definitions = append(w.definitions, free)
		}
		if o.InMemory {
			words = append(words, "state=memory")
		}
		if len(words) > 0 {
			w.labels[limpetv1.StickyKeyPrefix+space] = strings.Join(words, " ")
		}
	}
	return nil
}

// isUsedBy reports whether an attempt uses the state of the key. Attempts don't know their space, but equal keys of two
// spaces have different fences.
func (k FreedKey) isUsedBy(e *execution) bool {
	used, ok := decodeStickyKey(decodeMetadata(e.metadata))
	return ok && used.Key == k.Key && used.Fence == k.Fence
}
