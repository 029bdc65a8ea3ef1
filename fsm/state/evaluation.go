package state

import (
	"fmt"

	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// Case is an expression that the leader must evaluate for a task run: either a condition, or the key of a limit. A
// condition with an Event is evaluated on the payload of that event, and any other condition on the output of a parent
// task. The state contains the case until a command delivers the result. For a cheap expression, this happens within
// the same log entry.
type Case struct {
	Task    TaskRunID
	Cond    int
	Event   string
	Payload []byte
	// Metadata is a copy of the event's metadata, because the event may be deleted before the expression is evaluated.
	Metadata []byte
	// Step is the position of a step of a durable task, such as 1/7. If it is set, Cond is the index of a condition of
	// this step, and not of the task.
	Step string
	// EventSeq is the sequence number of the event, if the condition reads a mailbox; see [StepCond.ReadsMailbox].
	EventSeq Seq
}

// Fields implements codec.Object.
func (x *Case) Fields(c *codec.Codec) {
	codec.Str(c, 1, &x.Task)
	codec.Num(c, 2, &x.Cond)
	codec.Str(c, 3, &x.Event)
	codec.Raw(c, 4, &x.Payload)
	codec.Raw(c, 5, &x.Metadata)
	codec.Str(c, 6, &x.Step)
	codec.Num(c, 7, &x.EventSeq)
}

func (x *Case) key() string {
	if x.Step != "" {
		return fmt.Sprintf("%s%s/%04d/%s", stepCasePrefix(x.Task), x.Step, x.Cond, x.Event)
	}
	return fmt.Sprintf("%s/%04d/%s", x.Task, x.Cond, x.Event)
}

// stepCasePrefix returns the beginning of the keys of all cases for the steps of a durable task.
func stepCasePrefix(t TaskRunID) string { return string(t) + "/step/" }

// Question is an expression that the leader must evaluate, with the data that the expression needs.
type Question struct {
	Case       *Case
	Expression string
	// Output is the output of the parent task, as JSON. If the condition waits for an event, Output is nil, and
	// Payload, Metadata and EventKey belong to the event. For keys, Payload and Metadata belong to the run.
	Output, Payload, Metadata []byte
	EventKey                  string
	// ForKey is true if the expression computes the key of a limit.
	ForKey bool
	// ForBatch is true if the key is the group key of a batch task.
	ForBatch bool
	Run      RunID
	// Parts contains the expressions from the workflow definition that are combined in Expression. Only keys of limits
	// have them.
	Parts []definition.Part
}

// FailedPart finds out which expression of the workflow definition has failed, if the question combines several. It
// returns the field of the definition that contains the expression, and the error. text is the error of the combined
// expression. fails evaluates a formula, and returns the error message or an empty string.
func (q *Question) FailedPart(text string, fails func(formula string) string) (field, reason string) {
	if len(q.Parts) == 0 {
		return "", text
	}
	if len(q.Parts) > 1 {
		for _, p := range q.Parts {
			if why := fails(p.Formula); why != "" {
				return p.Field, why
			}
		}
	}
	return q.Parts[len(q.Parts)-1].Field, q.Fault(text)
}

// Fault returns the error message for an expression that cannot be evaluated. text is the message from the evaluation.
// For the group key of a batch task, the result starts with the words that programs and the test suites of the SDKs
// look for.
func (q *Question) Fault(text string) string {
	if text == "" || !q.ForBatch {
		return text
	}
	return "failed to parse batch group key expression: " + text
}

// Questions returns up to limit expressions that the leader must still evaluate, and for which wanted returns true.
func (v View) Questions(limit int, wanted func(*Case) bool) []Question {
	var out []Question
	tablesOf(v).cases.Scan(func(_ string, x *Case) bool {
		if wanted(x) {
			out = append(out, v.QuestionOf(x))
		}
		return len(out) < limit
	})
	return out
}

// QuestionOf returns the expression of a case, with the data that the expression needs.
func (v View) QuestionOf(x *Case) Question {
	q := Question{Case: x, Payload: x.Payload, Metadata: x.Metadata}
	if x.ForKey() {
		return v.limitKeyQuestion(x)
	}
	if x.Step != "" {
		if step, ok := v.StepOfCase(x); ok {
			c := &step.Conds[x.Cond]
			q.Expression, q.EventKey = c.Expression, c.EventKey
		}
		return q
	}
	if t, ok := v.TaskRun(x.Task); ok {
		c := &v.Task(t).Conditions[x.Cond]
		q.Expression, q.EventKey = c.Expression, c.EventKey
		if r, ok := v.Run(t.Run); ok && c.Kind == definition.CondParent {
			p, _ := v.TaskRun(r.Tasks[c.Parent])
			q.Output = parentOutput(p)
		}
	}
	return q
}

// limitKeyQuestion is like QuestionOf, for an expression that computes the key of a limit.
func (v View) limitKeyQuestion(x *Case) Question {
	q := Question{Case: x, ForKey: true}
	if l, c, _ := v.LimitOf(x); l != nil {
		r, _ := v.Run(c.Run)
		q.Expression, q.Payload, q.Metadata, q.Run = l.Formula(), r.Input, r.Metadata, r.ID
		q.ForBatch, q.Parts = l.Strategy == definition.BatchGroupKey, l.Parts()
	}
	return q
}

// parentOutput returns the JSON on which a condition about a parent task is evaluated.
func parentOutput(p *TaskRun) []byte {
	if p.Status == Skipped {
		return []byte(`{"skipped":true}`)
	}
	return p.Output
}

// OpenCase returns the stored case for the same task run, condition and event as like. It returns false if the
// expression has already been evaluated, so that the state no longer contains the case.
func (v View) OpenCase(like *Case) (*Case, bool) { return tablesOf(v).cases.Get(like.key()) }

// SetCase stores an expression that the leader must evaluate for a task run.
func (s *State) SetCase(x *Case) { tablesOf(s.View).cases.Set(x.key(), x) }

// DeleteCase deletes an expression that the leader need not evaluate any more.
func (s *State) DeleteCase(x *Case) { tablesOf(s.View).cases.Delete(x.key()) }

// DeleteCases deletes the expressions that the leader would still have to evaluate for the conditions and limits of a
// task run. Those for the steps of a durable task stay, because its next attempt continues with these steps.
func (s *State) DeleteCases(t TaskRunID) {
	for key := s.anyCaseKey(t); key != ""; key = s.anyCaseKey(t) {
		tablesOf(s.View).cases.Delete(key)
	}
}

// HasOpenCase reports whether the leader must still evaluate an expression for the task run.
func (v View) HasOpenCase(t TaskRunID) bool { return v.anyCaseKey(t) != "" }
