// Package conditions evaluates expensive conditions of workflows, for example conditions on large outputs. The proposer
// doesn't evaluate them itself, because that would delay the log. On the leader, Run evaluates them in the background
// and proposes the results as commands.
package conditions

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expr/expression"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
)

const (
	// pollInterval is how often Run looks for conditions that wait for an evaluation.
	pollInterval = 50 * time.Millisecond
	// maxPerVersion limits how many conditions of one workflow version get their first attempt in a round while
	// conditions of other versions would have to wait for them.
	maxPerVersion = 16
	// A condition gets up to three attempts, and the last one is expensive. While many conditions wait for their first
	// attempt, last attempts are made only in every lastAttemptEvery-th round.
	lastAttemptEvery = 8
	// freeSteps is how many steps the first attempts of a round can take without a permit for expensive work: about 5 ms.
	// So a few cheap conditions don't wait for the calls of others.
	freeSteps = 50_000
)

// attemptBudget limits one attempt to evaluate a condition. steps is the maximum number of evaluation steps, and cases
// is how many conditions get this attempt in one round.
type attemptBudget struct{ steps, cases int }

// attemptBudgets returns the budgets of the first, second and last attempt. Cheap conditions end in the first attempt,
// so they don't wait for expensive ones.
func attemptBudgets() [3]attemptBudget {
	return [3]attemptBudget{{500, 256}, {expression.MaxSteps / 50, 8}, {expression.MaxSteps, 1}}
}

// Node is the node on which Run works.
type Node interface {
	// View returns the state that the node has applied.
	View() state.View
	// AwaitApplied blocks until the node has applied an entry with at least this cluster time, or ctx ends.
	AwaitApplied(ctx context.Context, until state.Instant) error
	// Leading reports whether the node is the leader.
	Leading() bool
	// Propose adds a command to the log and returns its result.
	Propose(ctx context.Context, cmd fsm.Command) (fsm.Result, error)
}

// Run evaluates open conditions while the node is the leader, until ctx ends. If ctx has a processor budget, see
// [cpubudget], expensive conditions wait for it. Conditions that a previous leader didn't finish are evaluated again,
// at the same limited cost.
func Run(ctx context.Context, n Node) {
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	r := &conditionEvaluator{node: n, attempts: map[caseID]int{}, stepsUsed: map[state.VersionID]int{}}
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		for more := true; more; {
			more = ctx.Err() == nil && n.Leading() && r.evaluateRound(ctx)
		}
		// Only an entry can open a condition, so an idle node needn't poll.
		if view := n.View(); view.Counts().Cases == 0 && n.AwaitApplied(ctx, view.Now()+1) != nil {
			return
		}
	}
}

type caseID struct {
	task      state.TaskRunID
	condition int
	event     string
}

func caseIDOf(x *state.Case) caseID { return caseID{x.Task, x.Cond, x.Event} }

type conditionEvaluator struct {
	node Node
	// attempts counts, for each open condition, the attempts that ended without a result.
	attempts   map[caseID]int
	roundCount int
	// stepsUsed is the number of evaluation steps that the conditions of each workflow version have used. If conditions
	// of several versions wait for a second or last attempt, the version with the fewest steps gets it.
	stepsUsed map[state.VersionID]int
}

// evaluateRound evaluates some open conditions, and reports whether there may be more.
func (r *conditionEvaluator) evaluateRound(ctx context.Context) bool {
	var evaluators expression.Evaluators
	view := r.node.View()
	if open := view.Counts().Cases; open == 0 || len(r.attempts) > 2*open+1000 {
		clear(r.attempts) // most of these conditions were closed without a result, for example because their run was cancelled
		clear(r.stepsUsed)
	}
	r.roundCount++
	var results []fsm.Command
	evaluated, steps := 0, 0
	var expensive bool // the current evaluation needs a permit
	var stopped error  // why the round must end without results
	yield := func() bool {
		if stopped == nil && expensive {
			stopped = cpubudget.Yield(ctx)
		}
		return stopped == nil
	}
	defer cpubudget.Release(ctx)
	all := attemptBudgets()
	for attempt, t := range all {
		if attempt > 0 && len(r.attempts) == 0 {
			break
		}
		if attempt == len(all)-1 && evaluated >= all[0].cases/2 && r.roundCount%lastAttemptEvery != 0 {
			break
		}
		for _, q := range r.selectQuestions(view, attempt, t.cases) {
			evaluated++
			expensive = attempt > 0 || steps > freeSteps || len(q.Output)+len(q.Payload)+len(q.Metadata) >= cpubudget.LargePayload
			scope := expression.Conditions
			if q.ForKey {
				scope = expression.Keys
			}
			e, err := evaluators.For(scope)
			if err != nil {
				return false // impossible: otherwise, no workflow with an expression could have been registered
			}
			e.YieldTo(yield)
			v := evaluateCase(view, e, &q, t.steps)
			again := v.Fault == expression.FaultCostly && attempt < len(all)-1
			if !again {
				results = append(results, newResultCommand(&q, v, func(formula string) string {
					part := q
					part.Expression = formula
					return evaluateCase(view, e, &part, t.steps).Text
				}))
			}
			if stopped != nil {
				return false // the conditions stay open until the next poll
			}
			steps += v.Steps
			r.stepsUsed[versionOfCase(view, q.Case)] += v.Steps
			if again {
				r.attempts[caseIDOf(q.Case)] = attempt + 1
				continue
			}
			delete(r.attempts, caseIDOf(q.Case))
		}
	}
	cpubudget.Release(ctx)
	return r.proposeResults(ctx, results) && evaluated > 0
}

// selectNewQuestions returns conditions that have had no attempt yet. It selects up to maxPerVersion conditions of each
// workflow version first. Then it fills the list up to limit, because each round reads all open conditions.
func (r *conditionEvaluator) selectNewQuestions(view state.View, limit int) []state.Question {
	countByVersion := map[state.VersionID]int{}
	var surplus []*state.Case
	selected := view.Questions(limit, func(x *state.Case) bool {
		if r.attempts[caseIDOf(x)] > 0 {
			return false
		}
		v := versionOfCase(view, x)
		countByVersion[v]++
		if countByVersion[v] > maxPerVersion && len(surplus) < limit {
			surplus = append(surplus, x)
		}
		return countByVersion[v] <= maxPerVersion
	})
	for _, x := range surplus[:min(len(surplus), limit-len(selected))] {
		selected = append(selected, view.QuestionOf(x))
	}
	return selected
}

// selectQuestions returns up to limit conditions to evaluate next, among those that have already had the given number
// of attempts.
func (r *conditionEvaluator) selectQuestions(view state.View, attempts, limit int) []state.Question {
	if attempts == 0 {
		return r.selectNewQuestions(view, limit)
	}
	var next state.VersionID
	least := math.MaxInt
	view.Questions(1, func(x *state.Case) bool {
		if v := versionOfCase(view, x); r.attempts[caseIDOf(x)] == attempts && r.stepsUsed[v] < least {
			next, least = v, r.stepsUsed[v]
		}
		return false
	})
	return view.Questions(limit, func(x *state.Case) bool { return r.attempts[caseIDOf(x)] == attempts && versionOfCase(view, x) == next })
}

func versionOfCase(view state.View, x *state.Case) state.VersionID {
	if t, ok := view.TaskRun(x.Task); ok {
		return t.Version
	}
	return ""
}

// newResultCommand creates the command that records the result of a condition. An expression can combine several
// expressions of a workflow. So that the command can name the one that failed, fails must evaluate one of them and
// return its error, or "" if there is none.
func newResultCommand(q *state.Question, v expression.Result, fails func(formula string) string) fsm.Command {
	return fsm.NewAnswer(q, v.Holds, v.Key, v.Text, v.Fault == expression.FaultCostly, fails)
}

// evaluateCase evaluates the expression of a condition with a limited number of steps.
func evaluateCase(view state.View, e *expression.Evaluator, q *state.Question, steps int) expression.Result {
	about := &expression.Event{ID: string(q.Run), Key: q.EventKey, Payload: q.Payload, Metadata: q.Metadata}
	v := e.Evaluate(q.Expression, q.Output, about, steps)
	if v.Fault == expression.FaultNone && q.ForKey {
		v.Key = view.ChooseKey(q, v.Key, e.EarlierKey(q.Expression, v.Key, about, steps))
	}
	return v
}

// proposeResults proposes the results, and waits until this node has applied them. A refused result means that the
// condition is already closed. It returns false if a proposal failed. Then the conditions stay open, and the next poll
// finds them again.
func (r *conditionEvaluator) proposeResults(ctx context.Context, results []fsm.Command) bool {
	var all sync.WaitGroup
	var failed atomic.Bool
	for _, v := range results {
		all.Go(func() {
			if _, err := r.node.Propose(ctx, v); err != nil {
				failed.Store(true)
			}
		})
	}
	all.Wait()
	return !failed.Load()
}
