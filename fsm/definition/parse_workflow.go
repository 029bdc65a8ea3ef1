package definition

import (
	"fmt"
	"slices"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/label"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/internal/text/naming"
)

// Spec is a parsed workflow definition.
type Spec struct {
	Name            string
	Sticky          Strategy
	DefaultPriority int32
	Tasks           []Task
	// OnFailure is the index in Tasks of the task that runs after a failure, or -1.
	OnFailure int
	// EventTriggers are the keys of events that start a run, or patterns for keys with a *. If the workflow has
	// filters, an event must also pass one of them. Filters contains only those from the definition.
	EventTriggers []string
	Filters       []Filter
	// Crons are cron expressions that start runs, each with CronInput as its input.
	Crons     []string
	CronInput []byte
	// Idempotency is nil if the workflow has no idempotency keys.
	Idempotency *Idempotency
	// KeySpace and KeyExpression give runs their sticky key. They are empty if the code of the workflow declares none.
	KeySpace, KeyExpression string
	// Stored is true for a method of a stored class. If Unrecorded is true, the history keeps no contents of the runs.
	Stored, Unrecorded bool
	// SharedMethod is true for a method whose calls run beside the other calls of their key.
	SharedMethod bool
	// TimerOnly is true for a method that only the timers of its key can call.
	TimerOnly bool
	// GatedFeatures lists the features of the definition that clusters support only from a certain level of their rules
	// on. [GatedFeature] returns the feature for a name.
	GatedFeatures []string
	// Limits are the concurrency limits of the whole workflow. Tasks can have their own.
	Limits []Limit

	Conditional   bool             // whether a task has conditions
	limitsBySum   map[uint64]Limit // all concurrency limits by sum, including those of tasks
	hasRateLimits bool             // whether a task has rate limits
}

// Read replaces the contents of s with a definition. It returns a refusal if the definition is invalid.
func (s *Spec) Read(d *limpetv1.WorkflowDefinition) *refusal.Refusal {
	s.Name, s.Sticky, s.DefaultPriority, s.OnFailure = d.GetName(), Strategy(d.GetSticky()), d.GetDefaultPriority(), -1
	s.Tasks, s.GatedFeatures, s.limitsBySum, s.hasRateLimits = nil, levelDependentFeatures(d), nil, false
	s.Limits = s.parseLimits("", d.GetConcurrency())
	s.EventTriggers, s.Filters, s.Crons = d.GetEventTriggers(), parseFilters(d.GetDefaultFilters()), d.GetCronTriggers()
	if s.CronInput = nil; d.GetCronInput() != "" {
		s.CronInput = []byte(d.GetCronInput())
	}
	s.KeySpace, s.KeyExpression = d.GetStickyKey().GetSpace(), d.GetStickyKey().GetExpression()
	s.Stored, s.Unrecorded = d.GetClassOptions().GetStored(), d.GetClassOptions().GetUnrecorded()
	s.SharedMethod, s.TimerOnly = d.GetClassOptions().GetShared(), d.GetClassOptions().GetTimerOnly()
	s.Idempotency = nil
	if x := d.GetIdempotency(); x != nil {
		s.Idempotency = &Idempotency{Expression: x.GetExpression(), TTL: time.Duration(x.GetTtl()), WhileLive: x.GetMethod() == IdempotencyStatus}
	}
	defs := d.GetTasks()
	switch {
	case strings.TrimSpace(s.Name) == "":
		return refusal.New(refusal.Invalid, "name", s.Name, cause.Because(cause.WorkflowNameEmpty))
	case len(defs) == 0:
		return refusal.New(refusal.Invalid, "tasks", s.Name, cause.Because(cause.TasksMissing))
	case d.GetSticky() < 0 || d.GetSticky() > limpetv1.Strategy(StrategyHard):
		return refusal.New(refusal.Invalid, "sticky", fmt.Sprint(d.GetSticky()), cause.Because(cause.StickyUnknown))
	}
	if d.GetOnFailure() != nil {
		s.OnFailure = len(defs)
		defs = append(slices.Clone(defs), d.GetOnFailure())
	}
	names := make(map[string]int, len(defs)) // never iterated, because the order of a map is random
	for i, t := range defs {
		if _, taken := names[t.GetName()]; taken && t.GetName() != "" {
			return refusal.New(refusal.Invalid, fmt.Sprintf("tasks[%d].readable_id", i), t.GetName(), cause.Because(cause.TaskNameTaken))
		}
		names[t.GetName()] = i
	}
	for i, t := range defs {
		if no := s.addTask(i, t, names); no != nil {
			return no
		}
	}
	s.Conditional = false
	for i := range s.Tasks {
		s.Tasks[i].limited = len(s.Limits)+len(s.Tasks[i].Limits) > 0 || s.Tasks[i].Batch != nil
		s.Conditional = s.Conditional || len(s.Tasks[i].Conditions) > 0
		for _, p := range s.Tasks[i].Parents {
			s.Tasks[p].Children = append(s.Tasks[p].Children, i)
		}
	}
	return s.checkCycles()
}

func (s *Spec) addTask(i int, t *limpetv1.TaskDefinition, names map[string]int) *refusal.Refusal {
	field := fmt.Sprintf("tasks[%d]", i)
	if t.GetName() == "" {
		return refusal.New(refusal.Invalid, field+".readable_id", "", cause.Because(cause.TaskNameEmpty))
	}
	if t.GetAction() == "" {
		return refusal.New(refusal.Invalid, field+".action", "", cause.Because(cause.ActionNameEmpty))
	}
	if t.GetRetries() < 0 {
		return refusal.New(refusal.Invalid, field+".retries", fmt.Sprint(t.GetRetries()), cause.Because(cause.MustNotBeNegative))
	}
	task := Task{
		Name: t.GetName(), Action: naming.Fold(t.GetAction()), Retries: t.GetRetries(), MaxReassignments: t.MaxReassignments,
		BackoffFactor: t.GetBackoffFactorMilli(), BackoffMax: time.Duration(t.GetBackoffMax()),
		ExecutionTimeout: time.Duration(t.GetExecutionTimeout()), ScheduleTimeout: time.Duration(t.GetScheduleTimeout()),
		Slots: SlotsFrom(t.GetSlots()), Labels: label.Wishes(t.GetLabels()), UserData: t.GetUserData(), Durable: t.GetDurable(),
	}
	if len(task.Slots) == 0 {
		task.Slots = []Slots{{Type: DefaultSlotType, Units: 1}}
	}
	for _, x := range task.Slots {
		if x.Units < 1 {
			return refusal.New(refusal.Invalid, field+".slot_requests."+x.Type, fmt.Sprint(x.Units), cause.Because(cause.MustBePositive))
		}
	}
	parent := make(map[int]bool, len(t.GetParents())) // never iterated, because the order of a map is random
	for _, p := range t.GetParents() {
		j, ok := names[p]
		if !ok || j == s.OnFailure {
			return refusal.New(refusal.Invalid, field+".parents", p, cause.Because(cause.TaskParentUnknown))
		}
		if !parent[j] {
			parent[j] = true
			task.Parents = append(task.Parents, j)
		}
	}
	task.Limits = slices.Concat(s.parseLimits(task.Name, t.GetConcurrency()), parseRateLimits(t.GetRateLimits()), parseBatchGroup(t.GetBatch()))
	task.Batch = parseBatch(t.GetBatch())
	s.hasRateLimits = s.hasRateLimits || len(t.GetRateLimits()) > 0
	var no *refusal.Refusal
	if task.Conditions, no = parseConditions(field, t, parent, names); no != nil {
		return no
	}
	s.Tasks = append(s.Tasks, task)
	return nil
}

// checkCycles returns a refusal that names the cycle if tasks wait for each other in a cycle.
func (s *Spec) checkCycles() *refusal.Refusal {
	waiting := make([]int, len(s.Tasks))
	var ready []int
	for i := range s.Tasks {
		if waiting[i] = len(s.Tasks[i].Parents); waiting[i] == 0 {
			ready = append(ready, i)
		}
	}
	done := 0
	for ; len(ready) > 0; done++ {
		i := ready[0]
		ready = ready[1:]
		for _, c := range s.Tasks[i].Children {
			if waiting[c]--; waiting[c] == 0 {
				ready = append(ready, c)
			}
		}
	}
	if done == len(s.Tasks) {
		return nil
	}
	at := slices.IndexFunc(waiting, func(n int) bool { return n > 0 })
	var path []int
	for !slices.Contains(path, at) {
		path = append(path, at)
		parents := s.Tasks[at].Parents
		at = parents[slices.IndexFunc(parents, func(p int) bool { return waiting[p] > 0 })]
	}
	path = append(path[slices.Index(path, at):], at)
	names := make([]string, len(path))
	for i, p := range path {
		names[i] = s.Tasks[p].Name
	}
	return refusal.New(refusal.Invalid, "tasks", strings.Join(names, " <- "), cause.Because(cause.ParentsInCircle))
}

// Strategy is a workflow's sticky strategy.
type Strategy uint8

// Strategies. See "Pins" in docs/reference/rules.md.
const (
	// StrategyNone lets each task run on any eligible worker.
	StrategyNone Strategy = iota
	// StrategySoft prefers the pinned worker and uses another one if it is unavailable.
	StrategySoft
	// StrategyHard uses only the pinned worker.
	StrategyHard
)

// String returns "NONE", "SOFT" or "HARD".
func (s Strategy) String() string {
	switch s {
	case StrategySoft:
		return "SOFT"
	case StrategyHard:
		return "HARD"
	case StrategyNone:
	}
	return "NONE"
}

// Filter is a filter that a workflow declares for the events that start its runs.
type Filter struct {
	Scope, Expression string
	Payload           []byte // JSON object or empty
}

func parseFilters(all []*limpetv1.DefaultFilter) (out []Filter) {
	for _, f := range all {
		out = append(out, Filter{Scope: f.GetScope(), Expression: f.GetExpression(), Payload: f.GetPayload()})
	}
	return out
}

// IdempotencyStatus is the SDKs' number for the method that releases an idempotency key when its run ends.
const IdempotencyStatus = 1

// Idempotency configures idempotency keys: triggers with the same key start only one run.
type Idempotency struct {
	Expression string
	TTL        time.Duration
	// WhileLive is true if a key is released when its run ends, even before the TTL is over.
	WhileLive bool
}
