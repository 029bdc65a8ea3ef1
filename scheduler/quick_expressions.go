package scheduler

import (
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expr/expression"
)

// The next log entry has to wait while the scheduler evaluates expressions, so it evaluates only cheap ones. Package
// cluster/conditions evaluates the others in the background, and proposes their results as commands.
const (
	// maxQuickEvaluationSteps limits the steps of one evaluation, and maxQuickInputBytes the size of its input. At
	// either limit, an evaluation takes about 0.1 ms.
	maxQuickEvaluationSteps = 1000
	maxQuickInputBytes      = 4096
	// maxQuickExpressionLength limits the length of an expression that is compiled here. Compiling takes 0.1 ms for
	// most of them, and 3 ms for nine nested loops.
	maxQuickExpressionLength = 128
	// maxConditionSteps limits the steps of all evaluations for one entry: about 2 ms, or three expressions with nested
	// loops.
	maxConditionSteps = 20_000
)

// evaluateConditions evaluates the expressions that the draft's commands need: conditions of tasks, and keys of limits.
// A result can lead to further expressions, for example when a task is skipped and its children become ready. These are
// evaluated too. The log entry contains the results, so other nodes evaluate nothing.
func (d *decider) evaluateConditions(questions []state.Question) {
	if len(questions) == 0 {
		return
	}
	var evaluators expression.Evaluators
	left := maxConditionSteps
	for ; len(questions) > 0; questions = d.draft.Questions() {
		for _, q := range questions {
			if left <= 0 || d.reachedMaxAssignments() {
				return
			}
			if len(q.Expression) > maxQuickExpressionLength || len(q.Output)+len(q.Payload)+len(q.Metadata) > maxQuickInputBytes {
				continue
			}
			scope := expression.Conditions
			if q.ForKey {
				scope = expression.Keys
			}
			e, err := evaluators.For(scope)
			if err != nil {
				return // package cluster/conditions will report the error
			}
			about := &expression.Event{ID: string(q.Run), Key: q.EventKey, Payload: q.Payload, Metadata: q.Metadata}
			v := e.Evaluate(q.Expression, q.Output, about, maxQuickEvaluationSteps)
			if v.Fault == expression.FaultNone && q.ForKey {
				v.Key = d.view.ChooseKey(&q, v.Key, e.EarlierKey(q.Expression, v.Key, about, maxQuickEvaluationSteps))
			}
			if left -= v.Steps; v.Fault != expression.FaultCostly {
				// An expression that failed gets an answer too: the error message.
				d.draft.Add(fsm.NewAnswer(&q, v.Holds, v.Key, v.Text, false, func(formula string) string {
					part := e.Evaluate(formula, q.Output, about, maxQuickEvaluationSteps)
					left -= part.Steps
					return part.Text
				}))
				d.addedCommands++
			}
		}
	}
}
