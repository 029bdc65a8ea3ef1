package limpettest

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/google/uuid"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// This file decides which calls a later attempt of their parent finds again or continues, with the rules of a real cluster.

const (
	// maxTimerCalls limits the calls that a timer keeps between its tries.
	maxTimerCalls = 10_000
	stepIDLength  = 36
)

// childName identifies a child run in all attempts of its parent, by its key or else by its index.
type childName struct {
	// parent is the call ID of the parent, which the tries of a timer and the runs of a continued call share.
	parent, key string
	index       int32
}

func (n *node) childNameOf(request *compatv1.TriggerWorkflowRequest) childName {
	name := childName{parent: request.GetParentId(), key: request.GetChildKey()}
	if name.key == "" {
		name.index = request.GetChildIndex()
	}
	if parent := n.runs[name.parent]; parent != nil {
		name.parent = parent.callID
	}
	return name
}

// stepID returns the ID of the step that has started the child, or "".
func (name childName) stepID() string {
	if len(name.key) > stepIDLength && name.key[stepIDLength] == '-' && uuid.Validate(name.key[:stepIDLength]) == nil {
		return name.key[:stepIDLength]
	}
	return ""
}

// childrenOf returns the children that the attempts of r can find or continue.
func (n *node) childrenOf(r *run) map[childName]*run {
	children := map[childName]*run{}
	for name, child := range n.children {
		if name.parent == r.callID {
			children[name] = child
		}
	}
	return children
}

// reviewChildren lets the attempt that begins now continue some children, or start them anew. After a lost worker, a method finds
// its failed calls again, because it may have gone on to a fallback. It reports whether r still has children.
func (n *node) reviewChildren(r *run) bool {
	continuesCall := r.attempt == 0 && r.callID != r.id
	if r.attempt == 0 && !continuesCall {
		return false
	}
	children := n.childrenOf(r)
	if r.isMethod() && !r.isRetry && !continuesCall {
		return len(children) > 0
	}
	for name, child := range children {
		if child.failure != "" || continuesCall { // another attempt of the same run finds its cancelled children
			n.releaseChild(r, name, child)
		}
	}
	return len(n.childrenOf(r)) > 0
}

// releaseChild lets the next trigger of r continue a child that has ended without a result, or start it anew, unless r has gone on
// after its failure.
func (n *node) releaseChild(r *run, name childName, child *run) {
	switch {
	case !child.hasEnded || child.output != nil || r.steps.hasFailedCall(child.id):
	case r.isMethod() && child.isMethod() && !child.runsAtMostOnce():
		child.isContinued = true
	case !child.isSpent && !child.hasAtMostOnceWork(): // such work can begin after its end
		delete(n.children, name)
	}
}

// retryCall releases a failed call of a step that r retries.
func (n *node) retryCall(r *run, runID string) {
	for name, child := range n.childrenOf(r) {
		if child.id == runID && child.failure != "" {
			n.releaseChild(r, name, child)
		}
	}
}

// keepChildren drops the children that the next try of a timer doesn't find, after the try r has failed. It returns an error if too
// many remain.
func (n *node) keepChildren(r *run) error {
	children, finished := n.childrenOf(r), map[string]bool{}
	for _, step := range r.steps.steps {
		id := uuid.NewSHA1(uuid.MustParse(r.callID), fmt.Appendf(nil, "%d:%s", step.GetCount(), step.GetName()))
		finished[id.String()] = step.GetStatus() != limpetv1.MethodStep_STARTED
	}
	maps.DeleteFunc(children, func(name childName, child *run) bool {
		// A shared method only reads, and its result would be outdated.
		isDropped := child.isShared || strings.HasPrefix(name.key, limpetv1.HookChildKeyPrefix) || !child.isMethod() && name.stepID() == "" ||
			finished[name.stepID()] && !child.runsAtMostOnce()
		if isDropped {
			delete(n.children, name)
		}
		return isDropped
	})
	if len(children) > maxTimerCalls {
		return fmt.Errorf("the timer has halted, because its tries have made more than %d calls", maxTimerCalls)
	}
	return nil
}

// continueCall makes a new run take over the ID, the steps and the children of a failed call.
func (r *run) continueCall(failed *run) {
	r.callID, r.steps, r.children = failed.callID, failed.steps, slices.Clone(failed.children)
	r.metadata[limpetv1.MetadataPinCall] = r.callID
}

func (r *run) isMethod() bool { return r.key != keyName{} && !r.freesKey }

func (r *run) runsAtMostOnce() bool { return r.key != keyName{} && isAtMostOnce(r.task) }

func isAtMostOnce(task *compatv1.CreateTaskOpts) bool {
	limit := task.MaxReassignmentsAllowed
	return limit != nil && *limit == 0 && task.GetRetries() == 0
}

// hasAtMostOnceWork reports whether r or a call below it has begun work that a new run in the place of r would repeat.
func (r *run) hasAtMostOnceWork() bool {
	return r.steps.hasAtMostOnceStep || slices.ContainsFunc(r.children, func(child *run) bool {
		mayHaveEffect := child.output != nil || !child.hasEnded
		return child.isSpent || child.runsAtMostOnce() && mayHaveEffect || child.hasAtMostOnceWork()
	})
}

// LoadChildKeys returns all children in one page.
func (s memberService) LoadChildKeys(_ context.Context, request *limpetv1.LoadChildKeysRequest) (*limpetv1.LoadChildKeysResponse, error) {
	res := &limpetv1.LoadChildKeysResponse{}
	s.update(func() {
		r := s.runs[request.GetTaskRunId()]
		if res.IsStale = !r.isExecuting(request.GetAttempt()); res.GetIsStale() {
			return
		}
		for name, child := range s.childrenOf(r) {
			if strings.HasPrefix(name.key, limpetv1.HookChildKeyPrefix) {
				continue
			}
			res.Children = append(res.Children, &limpetv1.ChildKeyInfo{
				Workflow: child.workflow, Key: name.key, RunId: child.id, IsContinued: child.isContinued, IsAtMostOnce: child.runsAtMostOnce(),
			})
		}
	})
	slices.SortFunc(res.GetChildren(), func(a, b *limpetv1.ChildKeyInfo) int { return cmp.Compare(a.GetKey(), b.GetKey()) })
	return res, nil
}

func (s memberService) GetMethod(_ context.Context, request *limpetv1.GetMethodRequest) (*limpetv1.GetMethodResponse, error) {
	res := &limpetv1.GetMethodResponse{}
	s.update(func() {
		w := s.workflows[request.GetWorkflow()]
		res.IsAtMostOnce, res.IsShared = keySpaceOf(w) != "" && isAtMostOnce(w.GetTasks()[0]), s.classOptions[request.GetWorkflow()].GetShared()
	})
	return res, nil
}
