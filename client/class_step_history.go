package limpet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// This file makes a later attempt take the same path as the earlier one, and reports an attempt that hasn't.
//
// A method can react to the error of an ordinary step, for example by paying with a wallet after the card has failed. If its worker
// then dies, the next attempt must get the same error, or it charges the card too. Storing each error at once would cost a write
// in each round of a retry loop. So errors stay in memory until the method goes on to other work: a step with another name, or a
// call. The cluster forgets these errors when an attempt fails, so a retry of the method still retries the step.
//
// A stored error isn't an outcome. The step keeps its count and its ID, so a retry keeps its idempotency key. A later attempt gets
// one error for each use of the step, and then the outcome.
//
// A run of an outer function is to its inner steps what an attempt is to the steps of the method. When it ends, its inner errors
// are obsolete: kept ones are dropped, and a later attempt that skips the run also skips the stored ones. So if a failed run has
// stored inner errors, its own error is stored before the next run begins. Otherwise, a later attempt would get the card's error
// from the first run, and pay with the wallet, although the second run has charged the card.

const (
	// maxUnusedReportTime limits how long the report of unused steps delays the completion of a call.
	maxUnusedReportTime = 5 * time.Second
	// maxStepWarnings limits the warnings of one attempt, because a loop can have many names.
	maxStepWarnings = 20
	// maxNamesInWarning limits the unused steps that a warning lists.
	maxNamesInWarning = 10
)

// keptErrors contains the errors of one step that aren't stored yet.
type keptErrors struct {
	records []*limpetv1.MethodStep
	bytes   int
	// problem is the reason why an error is missing from records, or "".
	problem string
}

// keepError remembers the error of an ordinary step's function for storeKeptErrors. items is the JSON array of a yielding step, or "".
func (s *methodSteps) keepError(step *methodStep, outcome *limpetv1.MethodStep, failure error, items string) {
	record := &limpetv1.MethodStep{Status: limpetv1.MethodStep_RAISED, DurationUs: outcome.GetDurationUs(), Order: outcome.GetOrder()}
	var lacks string
	record.Error, record.Value, lacks = encodeStepError(failure, s.counters(step))
	if record.Value = withItems(record.GetValue(), items); items != "" && len(record.GetValue()) > limpetv1.MaxCallStepErrorBytes {
		lacks = cmp.Or(lacks, lackOfItems)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if step.scope.isOutlived() {
		return
	}
	kept := cmp.Or(s.kept[step], new(keptErrors))
	s.kept[step] = kept
	switch {
	case lacks != "":
		kept.problem = "its copy would lack " + lacks
	case len(kept.records) >= limpetv1.MaxCallStepErrors || kept.bytes > limpetv1.MaxCallStepErrorBytes:
		kept.problem = fmt.Sprintf("a call can store only %d errors, with %d bytes together", limpetv1.MaxCallStepErrors, limpetv1.MaxCallStepErrorBytes)
	default:
		kept.records, kept.bytes = append(kept.records, record), kept.bytes+len(record.GetValue())
	}
}

// keepCancellation makes storeKeptErrors warn of a function that has failed after the end of its context. The usual cause is a
// deadline around Step, and a fallback after it.
func (s *methodSteps) keepCancellation(step *methodStep) {
	if s.isCancelled() {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if step.scope.isOutlived() {
		return
	}
	s.kept[step] = cmp.Or(s.kept[step], new(keptErrors))
	s.kept[step].problem = "the step's context had ended; set a deadline inside the function instead"
}

// storeKeptErrors stores the kept errors of the steps for which isDue returns true. It warns of errors that can't be stored.
func (s *methodSteps) storeKeptErrors(isDue func(*methodStep) bool) error {
	// A goroutine must also wait for the errors that another goroutine is storing, because its own work may depend on them.
	s.storingErrors <- struct{}{}
	defer func() { <-s.storingErrors }()
	for {
		step, record, problem := s.firstKeptError(isDue)
		if step == nil {
			return nil
		}
		if record == nil {
			s.warnOfUnstoredError(step, problem)
			continue
		}
		if _, err := s.storeError(step, record); err != nil {
			return err
		}
		s.mu.Lock()
		if kept := s.kept[step]; kept != nil && len(kept.records) > 0 && kept.records[0] == record { // another goroutine can have dropped it
			kept.records = kept.records[1:]
		}
		s.mu.Unlock()
	}
}

// firstKeptError returns a step that isDue selects, with its oldest kept error. The error stays kept, so that it isn't lost if its
// request fails. If the step has only errors that can't be stored, firstKeptError removes them, and returns the reason.
func (s *methodSteps) firstKeptError(isDue func(*methodStep) bool) (_ *methodStep, _ *limpetv1.MethodStep, problem string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for step, kept := range s.kept {
		switch {
		case !isDue(step):
		case len(kept.records) > 0:
			return step, kept.records[0], ""
		default:
			if delete(s.kept, step); kept.problem != "" {
				return step, nil, kept.problem
			}
		}
	}
	return nil, nil, ""
}

// storeErrorsBeforeCall stores the kept errors if ctx belongs to a method, because the fallback of a step can be a call. In a step,
// it leaves out the errors of that step and its outer steps. A cancelled attempt can store nothing, but it can still try to clean
// up with a call.
//
//nolint:contextcheck // requests use the context of the method; see class_step_store.go
func storeErrorsBeforeCall(ctx context.Context) error {
	if task := parentOf(ctx); task != nil && task.scope != nil {
		if steps := task.scope.steps.Load(); steps != nil && steps.task.Err() == nil {
			return steps.storeKeptErrors(func(failed *methodStep) bool { return task.step == nil || !task.step.retries(failed) })
		}
	}
	return nil
}

// warnOfCallAfterFailedStep warns if ctx belongs to a function that has failed, which has usually left a job in a queue. It doesn't
// refuse the call, because a program can also clean up with this context.
//
//nolint:contextcheck // requests use the context of the method; see class_step_store.go
func warnOfCallAfterFailedStep(ctx context.Context) {
	if task := taskOf(ctx); task != nil && task.step != nil && task.step.hasFailed.Load() && ctx.Err() == nil {
		methodStepsOf(task).warnOnce("leftover", task.step.name, fmt.Sprintf("a call uses the context of the step %s after its function has failed, "+
			"so a retry of the step can repeat this call. Before the function returns, wait for its jobs, or cancel their context", task.step.title()))
	}
}

// storeError stores an error with the status RAISED or UNSTORABLE. If the cluster refuses it, storeError only warns, because the
// method needs the error only after a lost worker.
func (s *methodSteps) storeError(step *methodStep, record *limpetv1.MethodStep) (isStored bool, _ error) {
	s.noteStoredError(step) // a request that fails can still have stored the error
	_, err := s.sendStep(step, record)
	if refusal, ok := errors.AsType[*StateError](err); ok {
		s.warnOfUnstoredError(step, refusal.Message)
		return false, nil
	}
	return err == nil, err
}

// noteStoredError sets hasInnerErrors in the outer steps of a step.
func (s *methodSteps) noteStoredError(step *methodStep) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for outer := step.outer; outer != nil; outer = outer.outer {
		outer.hasInnerErrors = true
	}
}

func (s *methodSteps) warnOfUnstoredError(step *methodStep, problem string) {
	s.warnOnce("unstored", step.name, fmt.Sprintf("the error of the step %s isn't stored, because %s. If the worker is lost, the step's function runs again, "+
		"and the method may take another path. Catch the error inside the function, and return a value that describes it", step.title(), problem))
}

// storeUnstorable records that the result of an ordinary step's function can't be stored, so that later attempts don't repeat its
// effect. It returns failure with advice, unless the request fails.
func (s *methodSteps) storeUnstorable(step *methodStep, outcome *limpetv1.MethodStep, failure *StateError) error {
	record := &limpetv1.MethodStep{Status: limpetv1.MethodStep_UNSTORABLE, DurationUs: outcome.GetDurationUs(), Order: outcome.GetOrder()}
	record.Error, record.Value, _ = encodeStepError(failure, s.counters(step))
	if isStored, err := s.storeError(step, record); !isStored {
		return cmp.Or[error](err, failure)
	}
	return &StateError{failure.Code, fmt.Sprintf("%s; the function has run, so later attempts get this error until you remove it with %s",
		failure.Message, s.forgetCommand(step.stepKey))}
}

// takeStoredError returns the next error that the step had in earlier attempts, or nil. items is the JSON array of the items that
// the function has yielded before the error, or "".
func (s *methodSteps) takeStoredError(step *methodStep) (items string, _ error) {
	record := s.nextStoredError(step)
	if record == nil {
		return "", nil
	}
	stored := readStoredError(record)
	s.markReplayed(step)
	s.noteStoredError(step)
	s.restoreCounters(step, stored.Go.Counters)
	if record.GetStatus() == limpetv1.MethodStep_RAISED {
		s.logStoredError(step)
		return string(stored.Items), stored.rebuild()
	}
	code := CodeBadState
	if stored.Go.State != nil {
		code = stored.Go.State.Code
	}
	return "", &StateError{code, fmt.Sprintf("%s; this error is from an earlier attempt, and the function didn't run again; to run it again, remove the error with %s",
		stored.Message, s.forgetCommand(step.stepKey))}
}

// nextStoredError removes and returns the oldest stored error of a step, or nil. It also removes the errors that inner steps had
// in the failed run of the function.
func (s *methodSteps) nextStoredError(step *methodStep) *limpetv1.MethodStep {
	s.mu.Lock()
	defer s.mu.Unlock()
	queue := s.storedErrors[step.stepKey]
	if len(queue) == 0 {
		return nil
	}
	s.storedErrors[step.stepKey] = queue[1:]
	prefix := step.innerName("")
	for key, inner := range s.storedErrors {
		if strings.HasPrefix(key.name, prefix) {
			s.storedErrors[key] = slices.DeleteFunc(inner, func(e *limpetv1.MethodStep) bool { return e.GetOrder() < queue[0].GetOrder() })
		}
	}
	return queue[0]
}

// markReplayed notes that a step was answered without its function, which therefore can't ask for its inner steps.
func (s *methodSteps) markReplayed(step *methodStep) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.replayed[step.innerName("")] = true
}

func (s *methodSteps) logStoredError(step *methodStep) {
	if s.isFirstWarning("stored", step.name) {
		s.task.worker.log.Warn(fmt.Sprintf("limpet: stored error of the step %s from an earlier attempt; its function didn't run again", step.title()),
			"key", s.task.scope.key, "run", s.task.RunID())
	}
}

// forgetCommand returns the command that removes a stored step. A worker doesn't know the name of the timer that has made its call.
func (s *methodSteps) forgetCommand(step stepKey) string {
	outer, own := limpetv1.SplitStepName(step.name)
	command := "limpet step forget " + quoteForShell(own)
	for _, countAndName := range outer {
		command += " --in " + quoteForShell(countAndName) //nolint:perfsprint,modernize // a step has few outer steps
	}
	if timerCallID(s.task) != "" {
		command += fmt.Sprintf(" --key %s --timer TIMER", quoteForShell(s.task.scope.class+"/"+s.task.scope.key))
	} else {
		command += " --run " + s.task.RunID()
	}
	if step.count > 1 {
		command += fmt.Sprintf(" --count %d", step.count)
	}
	return "`" + command + "`"
}

// quoteForShell keeps a shell from expanding a name or a key, which can come from a user.
func quoteForShell(text string) string { return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'" }

// hasStoredSteps reports whether the assignment announces steps of earlier attempts. Most calls have none, and skip the decoding.
func hasStoredSteps(task *taskContext) bool {
	return strings.Contains(task.action.GetAdditionalMetadata(), limpetv1.MetadataPinSteps) && task.Metadata()[limpetv1.MetadataPinSteps] != nil
}

// reportUnused reports the stored steps that a method has never asked for, after it has returned its result. They have had their
// effect, and the method may have repeated it under another name. A failure of the report doesn't fail the call.
func (s *methodSteps) reportUnused() {
	ctx, cancel := context.WithTimeout(s.task, maxUnusedReportTime)
	defer cancel()
	if ctx.Err() != nil || hasStoredSteps(s.task) && s.load(ctx) != nil {
		return
	}
	unused := s.unusedSteps()
	if len(unused) == 0 {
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

// unusedSteps returns the stored steps that this attempt hasn't reserved, sorted. Errors with the status RAISED don't count, because
// their functions have had no effect. Neither do the inner steps of a step whose function was skipped.
func (s *methodSteps) unusedSteps() []stepKey {
	s.mu.Lock()
	defer s.mu.Unlock()
	keys := slices.Collect(maps.Keys(s.stored))
	for key, queue := range s.storedErrors {
		if slices.ContainsFunc(queue, func(e *limpetv1.MethodStep) bool { return e.GetStatus() == limpetv1.MethodStep_UNSTORABLE }) {
			keys = append(keys, key)
		}
	}
	keys = slices.DeleteFunc(keys, func(key stepKey) bool {
		outer, _ := limpetv1.SplitStepName(key.name)
		for depth := range outer {
			if s.replayed[limpetv1.JoinStepName(outer[:depth+1], "")] {
				return true
			}
		}
		return s.used[key]
	})
	slices.SortFunc(keys, func(a, b stepKey) int { return cmp.Or(cmp.Compare(a.name, b.name), cmp.Compare(a.count, b.count)) })
	return slices.Compact(keys)
}

// warnOnce writes a warning into the logs of the worker and of the call, once for each topic and name of a step.
func (s *methodSteps) warnOnce(topic, name, text string) {
	if s.isFirstWarning(topic, name) {
		s.task.worker.client.cfg.warningLogger().Warn("limpet: "+text, "key", s.task.scope.key, "run", s.task.RunID())
		s.task.putLog("WARN", "limpet: "+text, func(error) {}) // nodes can refuse the lines of an attempt that is over
	}
}

func (s *methodSteps) isFirstWarning(topic, name string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	names := s.warned[topic]
	if len(names) >= maxStepWarnings || slices.Contains(names, name) {
		return false
	}
	s.warned[topic] = append(names, name)
	return true
}
