package limpet

import (
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// WithStickyKey sends all runs with the same key to the same worker. The key is the value of a CEL expression over the
// input and the metadata of the run, such as "input.chat". If it is missing or empty, starting the run fails. Workflows
// with the same space share their keys.
//
// The runs of a key execute one at a time, in order, unless [WithRunsPerKey] allows more. They are [Hard], unless the
// workflow is [Soft]. A task gets its key from [StickyKeyOf], and [WithKeySpace] sets how long a worker keeps it.
func WithStickyKey(space, expression string) WorkflowOption {
	return workflowOption(func(w *workflow) {
		if err := checkKeySpace(space); err != nil {
			w.problems = append(w.problems, err)
		}
		limit := w.ensureKeyLimit()
		limit.Name, limit.Expression = new(limpetv1.StickyKeyPrefix+space), expression
	})
}

// WithRunsPerKey sets how many runs of one key can execute at the same time, at least 1. It needs [WithStickyKey]. The
// workflows of a space share this limit, so use the same number in all of them.
func WithRunsPerKey(n int32) WorkflowOption {
	return workflowOption(func(w *workflow) {
		if n < 1 {
			w.problems = append(w.problems, fmt.Errorf("runs per key is %d: must be at least 1", n))
		}
		w.ensureKeyLimit().MaxRuns = &n
	})
}

// ensureKeyLimit returns the shared concurrency limit that declares the key, and adds it at the first call.
func (w *workflow) ensureKeyLimit() *compatv1.Concurrency {
	if w.keyLimit == nil {
		w.keyLimit = &compatv1.Concurrency{
			IsTenantScoped: new(true), MaxRuns: new(int32(1)), LimitStrategy: new(compatv1.ConcurrencyLimitStrategy_GROUP_ROUND_ROBIN),
		}
		w.request.ConcurrencyArr = append(w.request.ConcurrencyArr, w.keyLimit)
	}
	return w.keyLimit
}

// checkKeySpace rejects the spaces that a node would misread. Nodes check the other rules.
func checkKeySpace(space string) error {
	if space == "" || strings.ContainsAny(space, "/ ") || !utf8.ValidString(space) {
		return fmt.Errorf("the key space is %q: must be UTF-8 text that is not empty, without slashes and spaces", space)
	}
	return nil
}

// WithRunStickyKey sets the sticky key of the run. If the workflow gives the run another key, the run is refused; see [WithStickyKey].
// The key has up to 256 bytes. It only selects the worker, so several runs of the key can execute at the same time.
func WithRunStickyKey(space, key string) RunOption {
	return func(t *runOptions) {
		t.metadata[limpetv1.MetadataKey] = space + "/" + key
		if err := checkKeySpace(space); err != nil {
			t.problem = err
		} else if !utf8.ValidString(key) { // JSON would replace the invalid bytes, and so make different keys equal
			t.problem = fmt.Errorf("the sticky key is %q: must be UTF-8 text", key)
		}
	}
}

// WithRunRelease frees the sticky key of the run when the run ends, for example at the end of a session.
func WithRunRelease() RunOption {
	return func(t *runOptions) { t.metadata[limpetv1.MetadataRelease] = "true" }
}

// KeyState reports whether the worker of a task has the state of its sticky key.
type KeyState string

// Values of [KeyState].
const (
	// KeyCold means that no task of the key has completed since this worker got the key.
	KeyCold KeyState = "cold"
	// KeyWarm means that a task of the key has completed on this worker, which has had the key ever since.
	KeyWarm KeyState = "warm"
	// KeyAway means that another worker has the key. The task belongs to a [Soft] run, and must keep no state.
	KeyAway KeyState = "away"
)

// StickyKey is the sticky key of a task.
type StickyKey struct {
	// Key is the key without its space.
	Key   string
	State KeyState
	// Fence grows whenever another process gets the key. State that was loaded with another fence is stale. A store can
	// reject the writes of earlier processes by comparing fences. It is 0 for [KeyAway].
	Fence int64
}

// StickyKeyOf returns the sticky key of a task. It returns false if the run has none.
func StickyKeyOf(ctx Context) (StickyKey, bool) { return decodeStickyKey(ctx.Metadata()) }

func decodeStickyKey(metadata map[string]json.RawMessage) (StickyKey, bool) {
	text := func(name string) (s string) {
		_ = json.Unmarshal(metadata[name], &s) // empty if the entry is missing
		return s
	}
	fence, _ := strconv.ParseInt(text(limpetv1.MetadataPinFence), 10, 64) // 0 if the entry is missing
	k := StickyKey{Key: text(limpetv1.MetadataPinKey), State: KeyState(text(limpetv1.MetadataPinState)), Fence: fence}
	return k, k.Key != ""
}
