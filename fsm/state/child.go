package state

import (
	"iter"
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// ChildKey is the dedupe key by which a task finds a run again that it has spawned. The key begins with the ID of the task
// run and a slash.
type ChildKey struct {
	Key string
	Run RunID
}

// Fields implements codec.Object.
func (x *ChildKey) Fields(c *codec.Codec) {
	codec.Str(c, 1, &x.Key)
	codec.Str(c, 2, &x.Run)
}

// A mark follows the ID of the task run in a second key of a failed child run. The run gets this key when it leaves the state, or
// when its calling method may continue it (fsm/class_continued_call.go). If only the marked key is left, the task's next trigger
// starts a new run. A retry of the parent's run continues the failed one.
const (
	failedMark = "failed/"
	// begunMark replaces failedMark for a call with steps or calls of its own, which a new run needs.
	begunMark = "begun/"
)

// Continuation links the runs of a call that has failed, and was continued in a new run.
type Continuation struct {
	// CallID is the ID of the first run.
	CallID string
	// Next is the run that continues this one, or empty.
	Next RunID
}

// Fields implements codec.Object.
func (x *Continuation) Fields(c *codec.Codec) {
	codec.Str(c, 1, &x.CallID)
	codec.Str(c, 2, &x.Next)
}

// ContinuedBy returns the run that continues r, or an empty ID.
func (r *Run) ContinuedBy() RunID {
	if r.Continuation == nil {
		return ""
	}
	return r.Continuation.Next
}

// HasStepsOrCalls reports whether a call has stored a step, or has started a run outside of its hooks.
func (a *Archived) HasStepsOrCalls() bool {
	return len(a.Steps) > 0 || slices.ContainsFunc(a.Children, func(x *ChildKey) bool { return !x.IsOfHook() })
}

// IsOfHook reports whether a hook of a class has started the run.
func (x *ChildKey) IsOfHook() bool {
	_, given := x.Split()
	return strings.HasPrefix(given, limpetv1.HookChildKeyPrefix)
}

// Parent returns the task run that has spawned the run.
func (x *ChildKey) Parent() TaskRunID {
	parent, _, _ := strings.Cut(x.Key, "/")
	return TaskRunID(parent)
}

// Unmarked returns the key by which a trigger finds the run.
func (x *ChildKey) Unmarked() string {
	parent, rest, _ := strings.Cut(x.Key, "/")
	return parent + "/" + strings.TrimPrefix(strings.TrimPrefix(rest, failedMark), begunMark)
}

// IsMarked reports whether the key is the second key of a failed run.
func (x *ChildKey) IsMarked() bool { return x.Key != x.Unmarked() }

// HasBegun reports whether the key is marked, and its call had steps or calls.
func (x *ChildKey) HasBegun() bool { return x.Key == markedChildKey(x.Unmarked(), begunMark) }

// Split returns the run's workflow, and the part of the key that the parent has chosen.
func (x *ChildKey) Split() (workflow WorkflowID, given string) {
	_, rest, _ := strings.Cut(x.Unmarked(), "/")
	flow, given, _ := strings.Cut(rest, "/")
	return WorkflowID(flow), given
}

// ChildKeys iterates in their order over the keys of a task run's child runs that follow the key after, which can be empty. The
// state must not change during the iteration.
func (v View) ChildKeys(parent TaskRunID, after string) iter.Seq[ChildKey] {
	return func(yield func(ChildKey) bool) { v.eachChildKey(parent, after, yield) }
}

//go:noinline
func (v View) eachChildKey(parent TaskRunID, after string, yield func(ChildKey) bool) {
	if tablesOf(v).runsByDedupeKey.Len() == 0 {
		return
	}
	prefix := string(parent) + "/"
	tablesOf(v).runsByDedupeKey.Ascend(max(prefix, after+"\x00"), func(k string, run RunID) bool {
		return strings.HasPrefix(k, prefix) && yield(ChildKey{k, run})
	})
}

// HasChildKeys reports whether [View.ChildKeys] finds any key.
func (v View) HasChildKeys(parent TaskRunID) (found bool) {
	v.eachChildKey(parent, "", func(ChildKey) bool {
		found = true
		return false
	})
	return found
}

// KeepsCalls reports whether a task run follows the rules in fsm/class_kept_call.go.
func (v View) KeepsCalls(t *TaskRun) bool { return v.Has(feature.KeptCalls) && v.IsCall(t) }

// MoveChildRun changes the parent of a run, so that the run can borrow the new parent's slots. The caller must store the new dedupe
// key. The IDs of both parents must have the same length, because MoveChildRun doesn't update the counts of bytes.
func (s *State) MoveChildRun(old *Run, parent *TaskRun) {
	r := *old
	r.ParentRun, r.ParentTaskRun, r.KeptBy = parent.Run, parent.ID, ""
	r.ChildKey = string(parent.ID) + strings.TrimPrefix(old.ChildKey, string(old.ParentTaskRun))
	s.eachQueuedTask(old, s.leaveQueue)
	tablesOf(s.View).indexChildRun(old, false)
	s.SetRun(&r)
	tablesOf(s.View).indexChildRun(&r, true)
	s.eachQueuedTask(&r, s.enterQueue)
}

func (s *State) eachQueuedTask(r *Run, visit func(*TaskRun)) {
	for _, id := range r.Tasks {
		if t, ok := s.TaskRun(id); ok && t.Status == Queued {
			visit(t)
		}
	}
}

// GivenChildKey returns the part of a run's dedupe key that its parent has chosen.
func (r *Run) GivenChildKey() string {
	return strings.TrimPrefix(r.ChildKey, string(r.ParentTaskRun)+"/"+string(r.Workflow)+"/")
}

func markedChildKey(key, mark string) string { return strings.Replace(key, "/", "/"+mark, 1) }

// FailedChild returns the marked key that belongs to an unmarked one, which can be empty.
func (v View) FailedChild(key string) (ChildKey, bool) {
	if key == "" {
		return ChildKey{}, false
	}
	for _, mark := range [...]string{failedMark, begunMark} {
		if run, ok := v.ChildRun(markedChildKey(key, mark)); ok {
			return ChildKey{markedChildKey(key, mark), run}, true
		}
	}
	return ChildKey{}, false
}

// MarkChildKey stores or replaces the marked key that belongs to key. It leaves key itself as it is.
func (s *State) MarkChildKey(key string, run RunID, hasBegun bool) {
	if old, ok := s.FailedChild(key); ok {
		s.deleteChildKey(old.Key)
	}
	if hasBegun {
		s.AddChildKey(markedChildKey(key, begunMark), run)
	} else {
		s.AddChildKey(markedChildKey(key, failedMark), run)
	}
}

// DeleteMarkedChildKeys deletes all keys of a task run's failed child runs that have left the state.
func (s *State) DeleteMarkedChildKeys(t TaskRunID) {
	hasFailed := map[RunID]bool{} // never iterated, because the order of a map is random
	s.visitSpawnedRuns(t, func(key string, run RunID) {
		if strings.HasPrefix(key[len(t)+1:], failedMark) {
			hasFailed[run] = true
		}
	})
	s.DeleteChildKeys(t, func(run RunID) bool { return hasFailed[run] })
}

// childRunKey orders child runs by their parent task run.
type childRunKey struct {
	parent TaskRunID
	run    RunID
}

func lessChildRun(a, b childRunKey) bool {
	if a.parent != b.parent {
		return a.parent < b.parent
	}
	return a.run < b.run
}

// indexChildRun adds a run to the children of its parent task run, or removes it. It ignores runs without a parent.
//
//go:noinline
func (t *tables) indexChildRun(r *Run, add bool) {
	if r.ParentTaskRun != "" {
		updateIndex(&t.childRuns, childRunKey{r.ParentTaskRun, r.ID}, add)
	}
}

// CountChildRuns returns the number of runs in the state that a task run has started, with or without a dedupe key.
func (v View) CountChildRuns(parent TaskRunID) (n int) {
	tablesOf(v).childRuns.Ascend(childRunKey{parent: parent}, func(k childRunKey) bool {
		if k.parent == parent {
			n++
		}
		return k.parent == parent
	})
	return n
}

// NextChildRun returns the child run of a task run whose ID follows after, or nil.
func (v View) NextChildRun(parent TaskRunID, after RunID) *Run {
	k, ok := tablesOf(v).childRuns.First(childRunKey{parent, after + "\x00"})
	if !ok || k.parent != parent {
		return nil
	}
	return v.MustRun(k.run)
}

// SpawnedTaskRuns returns the task runs of all runs that a task run has spawned.
func (v View) SpawnedTaskRuns(parent TaskRunID) []*TaskRun {
	var out []*TaskRun
	v.visitSpawnedRuns(parent, func(_ string, id RunID) {
		r, ok := v.Run(id)
		if !ok {
			return
		}
		for _, t := range r.Tasks {
			if tr, ok := v.TaskRun(t); ok {
				out = append(out, tr)
			}
		}
	})
	return out
}

// childKeyBytes returns the total length of the dedupe keys of all child runs. If a retried task starts a run with the
// same dedupe key again, it gets the existing run.
func (v View) childKeyBytes() (n int) {
	tablesOf(v).runsByDedupeKey.Scan(func(key string, _ RunID) bool {
		n += len(key)
		return true
	})
	return n
}

func (s *State) deleteChildKey(key string) {
	if _, had := tablesOf(s.View).runsByDedupeKey.Delete(key); had {
		tablesOf(s.View).payloadBytes -= len(key)
	}
}

// visitSpawnedRuns visits the runs that a task run has spawned, ordered by dedupe key.
func (v View) visitSpawnedRuns(parent TaskRunID, visit func(key string, run RunID)) {
	v.eachChildKey(parent, "", func(x ChildKey) bool {
		visit(x.Key, x.Run)
		return true
	})
}

// ChildRun returns the run that was spawned with a dedupe key. The key begins with the ID of the parent task run.
func (v View) ChildRun(key string) (RunID, bool) { return tablesOf(v).runsByDedupeKey.Get(key) }

// ChildRunsWithKey returns the runs that a task run has spawned with a key, one for each workflow. It doesn't visit the
// other child runs.
func (v View) ChildRunsWithKey(parent TaskRunID, key string) []RunID {
	var out []RunID
	prefix := string(parent) + "/"
	for from := prefix; ; {
		var next string
		tablesOf(v).runsByDedupeKey.Ascend(from, func(k string, _ RunID) bool {
			next = k
			return false
		})
		rest, ok := strings.CutPrefix(next, prefix)
		if !ok {
			return out
		}
		workflow, _, _ := strings.Cut(rest, "/")
		if run, ok := v.ChildRun(prefix + workflow + "/" + key); ok {
			out = append(out, run)
		}
		from = prefix + workflow + "0" // "0" follows "/", so this skips all keys of the workflow
	}
}

// AddChildKey stores the dedupe key of a spawned run.
func (s *State) AddChildKey(key string, run RunID) {
	tablesOf(s.View).runsByDedupeKey.Set(key, run)
	tablesOf(s.View).payloadBytes += len(key)
}

// RestoreChildKey stores the dedupe key of a spawned run again, unless another run has the key.
func (s *State) RestoreChildKey(key string, run RunID) {
	if _, isTaken := s.ChildRun(key); !isTaken {
		s.AddChildKey(key, run)
	}
}

// ForgetChildKey deletes the dedupe key of a spawned run, unless another run has the key. Its parent can then spawn it again.
func (s *State) ForgetChildKey(key string, run RunID) {
	for _, k := range []string{key, markedChildKey(key, failedMark), markedChildKey(key, begunMark)} {
		if holder, _ := s.ChildRun(k); holder == run {
			s.deleteChildKey(k)
		}
	}
}

// DeleteChildKeys deletes the dedupe keys of the runs that a task run has spawned and for which matches returns true, so
// that it can spawn them again. If matches is nil, it deletes all keys.
func (s *State) DeleteChildKeys(t TaskRunID, matches func(RunID) bool) {
	var keys []string
	s.visitSpawnedRuns(t, func(k string, id RunID) {
		if matches == nil || matches(id) {
			keys = append(keys, k)
		}
	})
	for _, k := range keys {
		s.deleteChildKey(k)
	}
}
