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

	// repeatsEffect is the warning that precedes the advice to forget a step or a call that may have run.
	repeatsEffect = "may have taken effect, and forgetting it repeats the effect"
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

// notedStep is a step whose stored error an attempt has got.
type notedStep struct {
	stepKey
	isAtMostOnce bool
}

// noteStoredError remembers for the note that a step has returned an error from an earlier attempt.
func (s *methodSteps) noteStoredError(step *methodStep, record *limpetv1.MethodStep) {
	s.mu.Lock()
	defer s.mu.Unlock()
	noted := notedStep{step.stepKey, isAtMostOnceRecord(record)}
	if record.GetOrder() <= s.loadedOrder && len(s.notedSteps) < maxNamesInNote && !slices.Contains(s.notedSteps, noted) {
		s.notedSteps = append(s.notedSteps, noted)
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
	if len(steps) == 0 && len(calls) == 0 {
		return failure
	}
	note := "limpet: this attempt has got " + describeAnswers(steps, calls) + ". " + strings.Join(s.listCures(steps, calls), ". ") + "."
	s.task.putLog("WARN", note, func(error) {}) // nodes can refuse the lines of an attempt that is over
	// The message of an AppError belongs to the program, but a timer has no caller that reads it.
	if _, isApp := errors.AsType[*AppError](failure); isApp && !isTimerCall(s.task) {
		return failure
	}
	return notedError{failure, note}
}

// describeAnswers names the steps and the calls of a note.
func describeAnswers(steps []notedStep, calls []*childCall) string {
	var answers, stepNames, callNames []string
	for _, step := range steps {
		stepNames = append(stepNames, step.String())
	}
	for _, call := range calls {
		callNames = append(callNames, fmt.Sprintf("%s (run %s)", call.title, call.runID))
	}
	if len(steps) > 0 {
		answers = append(answers, listAnswers("stored error", "step", stepNames))
	}
	if len(calls) > 0 {
		answers = append(answers, listAnswers("earlier outcome", "call", callNames))
	}
	return strings.Join(answers, ", and ") + ", which didn't run again"
}

func listAnswers(answer, kind string, names []string) string {
	if len(names) > 1 {
		answer, kind = answer+"s", kind+"s"
	}
	return "the " + answer + " of the " + kind + " " + strings.Join(names, ", ")
}

// listCures returns the advice of a note as sentences. The safe ways come first, because the others can repeat a payment.
func (s *methodSteps) listCures(steps []notedStep, calls []*childCall) []string {
	cures := []string{"If the failure has another cause, a retry is enough"}
	isTimer := isTimerCall(s.task)
	if isTimer {
		cures = append(cures, "To start from the top, set the timer again and return")
	}
	if isTimer && len(calls) > 0 {
		cures = append(cures, "To poll, call a shared method")
	}
	if slices.ContainsFunc(steps, func(step notedStep) bool { return step.isAtMostOnce }) {
		cures = append(cures, "An at-most-once step "+repeatsEffect)
	}
	var ways []string
	work, answer := "step", "error"
	if len(calls) > 0 {
		work, answer = "work", "outcome"
		ways = append(ways, "the option Independent (for a failed call, on a step around it)", s.bareForgetCallCommand(calls[len(calls)-1].runID))
	} else if slices.ContainsFunc(steps, func(step notedStep) bool { return !step.isAtMostOnce }) {
		ways = append(ways, "the option Independent")
	}
	if len(steps) > 0 {
		ways = append(ways, s.bareForgetCommand(steps[0].stepKey))
	}
	cures = append(cures, "Use "+strings.Join(ways, " or ")+" only if the "+work+" has had no effect "+
		"and no later step, such as a fallback or an undo, depends on its "+answer)
	if isTimer {
		cures = append(cures, s.timerHint())
	}
	return cures
}

// forgetCommand is like bareForgetCommand. In a timer, it also says how to complete the command.
func (s *methodSteps) forgetCommand(step stepKey) string {
	return s.addTimerHint(s.bareForgetCommand(step))
}

// bareForgetCommand returns the command that removes a stored step.
func (s *methodSteps) bareForgetCommand(step stepKey) string {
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

// bareForgetCallCommand returns the command after which a call of another key is made anew.
func (s *methodSteps) bareForgetCallCommand(runID string) string {
	return "`limpet step forget --call " + runID + s.flagsForCall() + "`"
}

// flagsForCall returns the flags that select the running call.
func (s *methodSteps) flagsForCall() string {
	if isTimerCall(s.task) {
		return " --key " + s.quoteKey() + " --timer NAME"
	}
	return " --run " + s.task.RunID()
}

// addTimerHint appends timerHint to a command if a timer has made the running call.
func (s *methodSteps) addTimerHint(command string) string {
	if isTimerCall(s.task) {
		return command + " (" + s.timerHint() + ")"
	}
	return command
}

// timerHint returns the command that shows the timer's name, because an assignment doesn't contain that name.
func (s *methodSteps) timerHint() string {
	return "`limpet key get " + s.quoteKey() + "` shows the timer's name"
}

func (s *methodSteps) quoteKey() string {
	return quoteForShell(s.task.scope.class + "/" + s.task.scope.key)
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
