package limpettest

import (
	"maps"
	"slices"

	"github.com/google/uuid"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
)

// This file decides which calls a later attempt of their parent finds again, with the rules of a real cluster.

// childName identifies a child run in all attempts of its parent, by its key or else by its index.
type childName struct {
	// parent is the ID of a run. For a call inside a step of a timer, it is the ID that all tries of the timer share.
	parent, key string
	index       int32
}

func (n *node) childNameOf(request *compatv1.TriggerWorkflowRequest) childName {
	name := childName{parent: request.GetParentId(), key: request.GetChildKey()}
	if name.key == "" {
		name.index = request.GetChildIndex()
	}
	if parent := n.runs[name.parent]; parent != nil && parent.timer != nil && beginsWithStepID(name.key) {
		name.parent = parent.timer.callID
	}
	return name
}

func beginsWithStepID(childKey string) bool {
	const length = 36
	return len(childKey) > length && childKey[length] == '-' && uuid.Validate(childKey[:length]) == nil
}

// forgetChildren lets the attempt that begins now start some children anew. After a lost worker, a method finds its failed calls
// again, because it may have gone on to a fallback.
func (n *node) forgetChildren(r *run) {
	isNewTry := r.timer != nil && r.attempt == 0
	isMethod := r.key != keyName{} && !r.freesKey
	if !isNewTry && !r.isRetry && (isMethod || r.attempt == 0) {
		return
	}
	maps.DeleteFunc(n.children, func(name childName, child *run) bool {
		isOwn := name.parent == r.id || r.timer != nil && name.parent == r.timer.callID
		switch {
		case !isOwn:
			return false
		case isNewTry && child.isShared: // it only reads, and its result would be outdated
			return true
		case !child.hasEnded || child.output != nil || child.isSpent || child.hasAtMostOnceWork(): // such work can begin after its end
			return false
		}
		return isNewTry || child.failure != ""
	})
}

func (r *run) runsAtMostOnce() bool {
	limit := r.task.MaxReassignmentsAllowed
	return r.key != keyName{} && limit != nil && *limit == 0 && r.task.GetRetries() == 0
}

// hasAtMostOnceWork reports whether r or a call below it has begun work that a new run in the place of r would repeat.
func (r *run) hasAtMostOnceWork() bool {
	return r.stepList().hasAtMostOnceStep || slices.ContainsFunc(r.children, func(child *run) bool {
		mayHaveEffect := child.output != nil || !child.hasEnded
		return child.isSpent || child.runsAtMostOnce() && mayHaveEffect || child.hasAtMostOnceWork()
	})
}
