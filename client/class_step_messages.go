package limpet

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// This file explains to people why an attempt didn't run a step or a call, and how they can change that.

const (
	// maxStepWarnings limits the warnings of one attempt for each topic, because a loop can have many names.
	maxStepWarnings = 20
	// maxNamesInNote limits the steps and the calls that the note of a failure lists.
	maxNamesInNote = 3
)

// notePattern matches a note in the message of a failure. Names are quoted, so a note has one line.
var notePattern = regexp.MustCompile(`\n\(limpet: this attempt has got [^\n]*\.\)`)

// notedError is the error of a method that has got stored errors, or the outcomes of earlier calls.
type notedError struct {
	error
	note string
}

// Unwrap returns the error of the method.
func (e notedError) Unwrap() error { return e.error }

// appendTo adds the note to a message. Of the notes of called methods, only the first one stays, which is nearest to the cause.
func (e notedError) appendTo(message string) string {
	notes := 0
	return notePattern.ReplaceAllStringFunc(message, func(note string) string {
		if notes++; notes > 1 {
			return ""
		}
		return note
	}) + "\n(" + e.note + ")"
}

// noteStoredError remembers for the note that a step has returned an error from an earlier attempt.
func (s *methodSteps) noteStoredError(step *methodStep, record *limpetv1.MethodStep) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if record.GetOrder() <= s.loadedOrder && len(s.notedSteps) < maxNamesInNote && !slices.Contains(s.notedSteps, step.stepKey) {
		s.notedSteps = append(s.notedSteps, step.stepKey)
	}
}

// noteFoundCall remembers for the note that the method has got the outcome of a call from an earlier attempt.
func (s *methodSteps) noteFoundCall(call *childCall) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.notedCalls, call) { // the latest calls are nearest to the failure
		s.notedCalls = append(s.notedCalls[max(0, len(s.notedCalls)-maxNamesInNote+1):], call)
	}
}

// explainFailure writes a note into the call's log if the failed attempt has got stored answers, because its retries would otherwise
// fail for no visible reason. It returns the error for the report.
func (s *methodSteps) explainFailure(failure error) error {
	s.mu.Lock()
	steps, calls := slices.Clone(s.notedSteps), slices.Clone(s.notedCalls)
	s.mu.Unlock()
	var answers, cures []string
	for _, step := range steps {
		answers = append(answers, "the stored error of the step "+step.String())
	}
	for _, call := range calls {
		answers = append(answers, fmt.Sprintf("the outcome of the earlier call %s (run %s)", call.title, call.runID))
	}
	if len(steps) > 0 {
		cures = append(cures, "To run an ordinary step again in each retry, give it the option Independent. To run it once more, use "+s.forgetCommand(steps[0])+".")
	}
	if len(calls) > 0 {
		cures = append(cures, "To repeat a failed call in each retry, make it in a step with the option Independent. To call once more, use "+
			s.forgetCallCommand(calls[len(calls)-1].runID)+".")
	}
	isTimer := isTimerCall(s.task)
	if len(calls) > 0 && isTimer {
		cures = append(cures, "For a fresh answer in each try of a timer, call a shared method, or set the timer again and return.")
	}
	if len(answers) == 0 {
		return failure
	}
	note := "limpet: this attempt has got " + strings.Join(answers, ", and ") + ", so that it takes the path of earlier attempts. " + strings.Join(cures, " ")
	s.task.putLog("WARN", note, func(error) {}) // nodes can refuse the lines of an attempt that is over
	// The message of an AppError belongs to the program, but a timer has no caller that reads it.
	if _, isApp := errors.AsType[*AppError](failure); isApp && !isTimer {
		return failure
	}
	return notedError{failure, note}
}

// forgetCommand returns the command that removes a stored step.
func (s *methodSteps) forgetCommand(step stepKey) string {
	outer, own := limpetv1.SplitStepName(step.name)
	command := "limpet step forget " + quoteForShell(own)
	for _, countAndName := range outer {
		command += " --in " + quoteForShell(countAndName) //nolint:perfsprint,modernize // a step has few outer steps
	}
	if command += s.flagsForCall(); step.count > 1 {
		command += fmt.Sprintf(" --count %d", step.count)
	}
	return "`" + command + "`"
}

// forgetCallCommand returns the command after which a call of another key is made anew.
func (s *methodSteps) forgetCallCommand(runID string) string {
	return "`limpet step forget --call " + runID + s.flagsForCall() + "`"
}

// flagsForCall returns the flags that select the running call. A worker doesn't know the name of the timer that has made its call.
func (s *methodSteps) flagsForCall() string {
	if isTimerCall(s.task) {
		return fmt.Sprintf(" --key %s --timer TIMER", quoteForShell(s.task.scope.class+"/"+s.task.scope.key))
	}
	return " --run " + s.task.RunID()
}

// quoteForShell keeps a shell from expanding a name or a key, which can come from a user.
func quoteForShell(text string) string { return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'" }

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
