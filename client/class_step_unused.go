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

// This file reports the stored steps that a completed method has never asked for.

const (
	// maxUnusedReportTime limits how long the report of unused steps delays the completion of a call.
	maxUnusedReportTime = 5 * time.Second
	// maxNamesInWarning limits the unused steps that a warning lists.
	maxNamesInWarning = 10
)

// reportUnused reports the stored steps that a method has never asked for, after it has returned its result. They have had their
// effect, and the method may have repeated it under another name. A failure of the report doesn't fail the call.
func (s *methodSteps) reportUnused() {
	ctx, cancel := context.WithTimeout(s.task, maxUnusedReportTime)
	defer cancel()
	unused := s.unusedSteps()
	if len(unused) == 0 || ctx.Err() != nil {
		return
	}
	a := s.task.action
	request := &limpetv1.ReportUnusedStepsRequest{TaskRunId: a.GetTaskRunExternalId(), Attempt: a.GetRetryCount(), Proof: a.GetJobRunId()}
	var names []string
	for i, step := range unused[:min(len(unused), limpetv1.MaxUnusedSteps)] {
		request.Steps = append(request.Steps, &limpetv1.StepName{Name: step.name, Count: step.count})
		if i < maxNamesInWarning {
			names = append(names, step.String())
		}
	}
	if more := len(unused) - len(names); more > 0 {
		names = append(names, fmt.Sprintf("and %d more", more))
	}
	s.task.worker.client.cfg.warningLogger().Warn("limpet: the method has completed without using these steps of an earlier attempt: "+strings.Join(names, ", ")+
		". It has taken another path, or a step was renamed, so check whether an effect has happened twice", "key", s.task.scope.key, "run", s.task.RunID())
	err := s.send(ctx, "report unused steps", func(ctx context.Context, node limpetv1.MemberClient) (isStale bool, err error) {
		_, err = node.ReportUnusedSteps(ctx, request)
		return false, err
	})
	if err != nil {
		s.task.worker.log.Debug("failed to report unused steps", "run", s.task.RunID(), "error", err)
	}
}

// unusedSteps returns the stored steps that this attempt hasn't reserved, sorted. Errors of functions don't count, because
// they have had no effect. Neither do the inner steps of a step whose function was skipped.
func (s *methodSteps) unusedSteps() []stepKey {
	s.mu.Lock()
	defer s.mu.Unlock()
	keys := slices.Collect(maps.Keys(s.stored))
	for key, queue := range s.storedErrors {
		if slices.ContainsFunc(queue, func(e *limpetv1.MethodStep) bool { return e.GetStatus() == limpetv1.MethodStep_UNSTORABLE }) {
			keys = append(keys, key)
		}
	}
	keys = slices.DeleteFunc(keys, func(key stepKey) bool { return s.used[key] || s.isAnswered(key.name) })
	slices.SortFunc(keys, stepKey.compare)
	return slices.Compact(keys)
}
