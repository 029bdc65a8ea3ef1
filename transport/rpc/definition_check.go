package rpc

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/internal/expr/cronexpr"
	"github.com/limpet-dev/limpet/internal/expr/expression"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/internal/text/naming"
	"github.com/limpet-dev/limpet/transport/apierror"
)

// Published SDKs exit when a registration is refused, which stops the worker's other workflows too. So Limpet refuses a
// registration only if Hatchet, the engine that the SDKs were written for, refuses it too. If Limpet can't run another
// workflow, it stores an outline of the workflow, and refuses its runs with the reason. The exceptions are definitions
// and expressions that would cost the nodes too much: Limpet refuses them although Hatchet accepts them. It also refuses
// a wrong declaration of a sticky key.

const (
	// maxReasonSize limits the length of the reason that is stored with a workflow that Limpet can't run, in bytes.
	maxReasonSize = 500
	// maxCrons limits how many cron expressions are stored for a workflow that Limpet can't run.
	maxCrons = 100
)

// taskFields are the fields that the tasks of both registration formats have.
type taskFields interface {
	GetReadableId() string
	GetAction() string
}

// outlineDefinition returns the definition that is stored for a workflow that Limpet can't run. It contains the name,
// the triggers and the tasks of the registration, but no other settings.
func outlineDefinition[T taskFields](r workflowFields, tasks []T) *limpetv1.WorkflowDefinition {
	d := &limpetv1.WorkflowDefinition{
		Name: r.GetName(), Description: cleanDescription(r.GetDescription()), Version: cleanVersionName(r.GetVersion()), EventTriggers: validEventKeys(r.GetEventTriggers()),
	}
	for _, cron := range r.GetCronTriggers() {
		if _, err := cronexpr.Parse(cron); err == nil && len(d.GetCronTriggers()) < maxCrons && !slices.Contains(d.GetCronTriggers(), cron) {
			d.CronTriggers = append(d.CronTriggers, cron)
		}
	}
	seen := map[string]bool{}
	for _, t := range tasks[:min(len(tasks), maxOutlineTasks)] {
		name := input.Cut(t.GetReadableId(), input.MaxName)
		if !seen[naming.Fold(name)] {
			seen[naming.Fold(name)] = true
			d.Tasks = append(d.Tasks, &limpetv1.TaskDefinition{Name: name, Action: input.Cut(naming.Fold(t.GetAction()), input.MaxName)})
		}
	}
	return d
}

// maxOutlineTasks limits how many tasks are stored for a workflow that Limpet can't run. So the definition stays far below
// the size limit.
const maxOutlineTasks = 100

// withRefusalReason stores in the definition d that all runs of the workflow are refused because of err, and returns d.
func withRefusalReason(d *limpetv1.WorkflowDefinition, err error) *limpetv1.WorkflowDefinition {
	if len(d.GetTasks()) > 0 {
		no, _ := apierror.RefusalOf(err)
		want, hint := no.Sentence()
		if hint != "" {
			want += "; " + hint
		}
		d.Tasks[0].Unserved = []string{input.Cut(fmt.Sprintf("%s %q (%s)", no.Field, no.Got, want), maxReasonSize)}
	}
	return d
}

// cleanDescription returns a description in the form in which it is stored: valid UTF-8 of limited length.
func cleanDescription(text string) string { return input.Cut(input.Clean(text), input.MaxText) }

// cleanVersionName returns a version name in the form in which it is stored: valid UTF-8 of limited length.
func cleanVersionName(text string) string { return input.Cut(input.Clean(text), input.MaxName) }

// validEventKeys returns the keys without those that no event can have: empty keys, and keys that are too long.
func validEventKeys(keys []string) []string {
	return slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return input.Name("", key) != nil })
}

// indexPattern matches list indexes and map keys in the name of a field, such as [3] or ["key"].
var indexPattern = regexp.MustCompile(`\[("(\\.|[^"\\])*"|\d+)\]`)

// mustRefuseRegistration reports whether a registration must be refused because of err. This is so if Hatchet refuses it too, or if
// the definition is too large or too costly. It is also true for errors that are not refusals, such as a lost leader,
// because SDKs repeat the registration after them.
func mustRefuseRegistration(err error) bool {
	no, ok := apierror.RefusalOf(err)
	if isAboutDefinition := ok && (no.Code == fsm.CodeInvalid || no.Code == fsm.CodeConflict); !isAboutDefinition {
		return true
	}
	if no.Why.Code.Name() == cause.NodesTooOld.Name() { // the name of the workflow can't be stored yet
		return true
	}
	if no.Why.Code == cause.DefinitionTooLarge || no.Why.Code == cause.WorkflowTooLarge {
		return true
	}
	field := indexPattern.ReplaceAllString(no.Field, "")
	long := len(no.Got) >= refusal.MaxGot // the value was probably refused for its length, which Hatchet doesn't limit
	switch last := field[strings.LastIndexByte(field, '.')+1:]; last {
	case "name": // Limpet can't store a workflow without its name, and code that declares a sticky key was written for Limpet
		isInvalidStickyKey := no.Code == fsm.CodeInvalid && strings.HasPrefix(no.Got, limpetv1.StickyKeyPrefix)
		return field == "name" || field == "opts.name" || isInvalidStickyKey
	case "readable_id":
		return strings.TrimSpace(no.Got) == "" || no.Why.Code == cause.TaskNameTaken
	case "parents":
		return !long
	case "key":
		return strings.TrimSpace(no.Got) == ""
	case "action":
		return !long
	case "timeout", "schedule_timeout", "sleep_for":
		_, err := time.ParseDuration(no.Got)
		return err != nil
	case "ttl_ms":
		return strings.HasPrefix(no.Got, "-") || no.Got == "0"
	case "limit_strategy":
		return no.Code == fsm.CodeInvalid
	case "expression", "key_expr", "units_expr", "limit_values_expr", "max_runs_expression", "batch_group_key":
		unchecked := strings.Contains(field, "conditions.") || strings.HasPrefix(field, "default_filters.") || last == "batch_group_key"
		return mustRefuseExpression(err, unchecked)
	case "tasks", "jobs", "steps", "cron_triggers", "retries", "backoff_factor", "backoff_max_seconds", "sticky", "default_priority",
		"slot_requests", "slot_requests key", "batch_max_size", "batch_max_interval_ms", "batch_group_max_runs", "payload", "method", "comparator":
		return true
	}
	return false
}

// hatchetFunctionPattern matches the error for a function that Hatchet offers in expressions, but Limpet doesn't.
var hatchetFunctionPattern = regexp.MustCompile(`undeclared reference to '(format|quote|reverse|parents)'`)

// mustRefuseExpression is like mustRefuseRegistration, for an error in an expression. unchecked must be true for fields in which
// Hatchet accepts any text. In other fields, Hatchet checks the syntax and the names, but never the type of the result.
func mustRefuseExpression(err error, unchecked bool) bool {
	no, _ := apierror.RefusalOf(err)
	switch {
	case no.Got == "", errors.Is(err, expression.ErrSyntax):
		return !unchecked
	case errors.Is(err, expression.ErrUnsupported):
		return !unchecked && !hatchetFunctionPattern.MatchString(err.Error())
	}
	return !errors.Is(err, expression.ErrResult) // other errors mean that the expression is too long or too costly
}
