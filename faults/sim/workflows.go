package sim

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
)

// workflow is a workflow that simulated clients use. The action of each task begins with the name of the workflow, so
// that workers can find the workflow's sticky strategy.
type workflow struct {
	name   string
	sticky limpetv1.Strategy
	tasks  []task
	event  string // key of the event that starts runs
	// child is the name of the workflow that the first task triggers as a child run. In most cases, the task waits for
	// its result.
	child           string
	onParentWorker  bool // the child must use its parent's worker
	scheduleTimeout time.Duration
	onFailure       bool
	hasNoRuns       bool // clients start no runs of the workflow
	declaresKey     bool // the definition gives each run a sticky key
	hasKeyInInput   bool // like declaresKey, but as in a class
	isStored        bool // the workflow is a method of a stored class
	isShared        bool // the workflow is a shared method
	idempotency     *limpetv1.Idempotency
	limits          []*limpetv1.Concurrency
	filters         []*limpetv1.DefaultFilter // for the events that start runs
}

type task struct {
	name            string
	parents         []string
	retries         int32
	failureRate     float64
	event           string // key of an event that the task waits for; it starts after 3 seconds without the event
	conditional     bool   // expressions decide whether the task is skipped, and which events count
	timeout         time.Duration
	backoff         int64 // backoff factor of the retries, in thousandths
	defaultSlots    int32 // slots of the default type; 0 means 1
	secondTypeSlots int32 // number of slots of the second type
	labelWishes     []*limpetv1.LabelWish
	limits          []*limpetv1.Concurrency
	rates           []*limpetv1.RateLimit
	batch           *limpetv1.Batch
	durable         bool   // the task takes steps; see runDurableFunction
	reassignments   *int32 // limit on lost attempts
}

const (
	soft = limpetv1.Strategy_STRATEGY_SOFT
	hard = limpetv1.Strategy_STRATEGY_HARD
)

// keyExpression is the expression that returns the idempotency key of a run.
const keyExpression = "additional_metadata.key"

func singleTask(flaky float64) []task { return []task{{name: "only", retries: 2, failureRate: flaky}} }

func workflows() []workflow {
	diamond := []task{
		{name: "a"},
		{name: "b", parents: []string{"a"}, retries: 2, failureRate: 0.2},
		{name: "c", parents: []string{"a"}},
		{name: "d", parents: []string{"b", "c"}},
	}
	line := []task{{name: "a"}, {name: "b", parents: []string{"a"}, retries: 1, failureRate: 0.2}, {name: "c", parents: []string{"b"}}}
	spawning := slices.Clone(line)
	spawning[0].retries, spawning[0].failureRate = 2, 0.25
	large := []task{{name: "a"}, {name: "b", parents: []string{"a"}, defaultSlots: 2}, {name: "c", parents: []string{"a"}, secondTypeSlots: 1}}
	near := slices.Clone(line)
	near[0].labelWishes = []*limpetv1.LabelWish{newWish(labels("a", 1)[1], limpetv1.Comparator_COMPARATOR_EQUAL, false, 150)}
	near[2].labelWishes = []*limpetv1.LabelWish{newWish(labels("a", 1)[0], limpetv1.Comparator_COMPARATOR_GREATER, true, 0)}
	wide := []task{{name: "a"}, {name: "b"}, {name: "c"}, {name: "d", parents: []string{"a", "b", "c"}}}
	waiting := []task{{name: "a"}, {name: "b", parents: []string{"a"}, event: "go"}}
	limited := slices.Clone(line)
	limited[1].limits = []*limpetv1.Concurrency{newLimit(1, definition.GroupRoundRobin)}
	sharing := singleTask(0.1)
	sharing[0].limits = []*limpetv1.Concurrency{sharedLimit()}
	rated := []task{{name: "a", retries: 2, failureRate: 0.2}, {name: "b", parents: []string{"a"}}}
	rated[0].rates = []*limpetv1.RateLimit{{Key: rateLimitKey, Units: 2}}
	rated[1].rates = []*limpetv1.RateLimit{{KeyExpression: "'model'", Units: 1, LimitExpression: strconv.Itoa(rateUnits)}}
	return []workflow{
		{name: "plain", tasks: singleTask(0.1)},
		{name: "soft", sticky: soft, tasks: diamond},
		{name: "hard", sticky: hard, tasks: line},
		{name: "soft-one", sticky: soft, tasks: singleTask(0)},
		{name: "hard-one", sticky: hard, tasks: singleTask(0.1)},
		{name: "hard-wide", sticky: hard, tasks: wide},
		{name: "soft-wide", sticky: soft, tasks: wide},
		{name: "soft-wait", sticky: soft, tasks: waiting},
		{name: "by-event", sticky: hard, tasks: line, event: "ev"},
		{name: "soft-parent", sticky: soft, tasks: spawning, child: "hard-one", onParentWorker: true},
		{name: "hard-parent", sticky: hard, tasks: spawning, child: "soft-one"},
		{name: "fragile", sticky: soft, tasks: []task{{name: "a", retries: 1, failureRate: 0.7}}, onFailure: true},
		{name: "short", sticky: hard, tasks: line, scheduleTimeout: 6 * time.Second},
		{name: "upgraded", sticky: hard, tasks: line},
		{name: "conditional", sticky: soft, tasks: []task{{name: "a"}, {name: "b", parents: []string{"a"}, event: "go", conditional: true}}},
		{name: "timed", sticky: soft, tasks: []task{{name: "only", retries: 2, timeout: 1500 * time.Millisecond, backoff: 600}}},
		{name: "large", sticky: hard, tasks: large, scheduleTimeout: 6 * time.Second},
		{name: "near", sticky: hard, tasks: near, scheduleTimeout: 6 * time.Second},
		{name: "idempotent", sticky: hard, tasks: singleTask(0.4), idempotency: &limpetv1.Idempotency{Expression: keyExpression, Ttl: int64(time.Hour), Method: definition.IdempotencyStatus}},
		{name: hardSharedLimitFlow, sticky: hard, tasks: sharing},
		{name: plainSharedLimitFlow, tasks: sharing},
		{name: "debounced", tasks: singleTask(0.1), idempotency: &limpetv1.Idempotency{Expression: keyExpression, Ttl: int64(2 * time.Second)}},
		{name: "limited", sticky: hard, tasks: limited, limits: []*limpetv1.Concurrency{newLimit(2, definition.GroupRoundRobin)}},
		{name: "latest", sticky: soft, tasks: singleTask(0.2), limits: []*limpetv1.Concurrency{newLimit(1, definition.CancelInProgress)}},
		{name: "computed-limit", sticky: hard, tasks: singleTask(0.1), limits: []*limpetv1.Concurrency{computedLimit()}},
		{name: filteredFlow, tasks: singleTask(0.1), event: filteredEvent, filters: defaultFilters(1, 2)},
		{name: "rated", sticky: hard, tasks: rated},
		{name: "few-losses", sticky: soft, tasks: []task{{name: "a", reassignments: new(int32(0))}, {name: "b", retries: 1, failureRate: 0.2, reassignments: new(int32(1))}}, onFailure: true},
		{name: batchedFlow, sticky: hard, tasks: []task{{name: "only", retries: 2, failureRate: 0.1, batch: batchedFlowSettings}}},
		{name: durableFlow, sticky: soft, tasks: []task{{name: "a"}, {name: "b", parents: []string{"a"}, retries: 2, failureRate: 0.1, durable: true}}},
		{name: durableHardFlow, sticky: hard, tasks: []task{{name: "only", retries: 2, failureRate: 0.1, durable: true}}},
		{name: "idle", tasks: singleTask(0), hasNoRuns: true},
		{name: cleanupFlow, sticky: hard, tasks: singleTask(0.2), hasNoRuns: true},
		{name: forgetFlow, tasks: singleTask(0.2), hasNoRuns: true},
	}
}

// cleanupFlow is the name of the workflow that frees the state of other workflows' runs; see workflowSettings.
const cleanupFlow = "free"

// newLimit returns a concurrency limit that all runs share, because they have the same key. It allows n runs at a time.
func newLimit(n int32, s definition.LimitStrategy) *limpetv1.Concurrency {
	return &limpetv1.Concurrency{Expression: "'all'", MaxRuns: n, Strategy: int32(s)}
}

// computedLimitMax is the maximum of the limit that computedLimit returns. An expression computes it.
const computedLimitMax = 2

func computedLimit() *limpetv1.Concurrency {
	l := newLimit(1, definition.GroupRoundRobin)
	l.MaxRunsExpression = "1 + 1"
	return l
}

// Names of two workflows that share a concurrency limit.
const (
	hardSharedLimitFlow  = "shared-limit-hard"
	plainSharedLimitFlow = "shared-limit-plain"
)

func sharedLimit() *limpetv1.Concurrency {
	l := newLimit(2, definition.GroupRoundRobin)
	l.Name, l.TenantScoped = "shared", true
	return l
}

// workflowsWithRuns returns the workflows of which clients start runs.
func workflowsWithRuns() []workflow {
	return slices.DeleteFunc(workflows(), func(f workflow) bool { return f.hasNoRuns })
}

// taskOf returns the workflow and the task for an action.
func taskOf(action string) (workflow, task) {
	action = strings.TrimSuffix(action, limpetv1.StoredActionSuffix)
	for _, f := range slices.Concat(workflows(), parallelWorkflows(), keyedWorkflows(), classWorkflows(), storedMethods(), liveMethods(), modelWorkflows()) {
		for _, s := range f.tasks {
			if f.name+":"+s.name == action {
				return f, s
			}
		}
		if f.name+":fail" == action {
			return f, task{name: "fail"}
		}
	}
	return workflow{}, task{}
}

func (f workflow) strategy() string {
	switch f.sticky {
	case soft:
		return definition.StrategySoft.String()
	case hard:
		return definition.StrategyHard.String()
	case limpetv1.Strategy_STRATEGY_NONE:
	}
	return ""
}

func (f workflow) definition() *limpetv1.WorkflowDefinition {
	d := &limpetv1.WorkflowDefinition{Name: f.name, Sticky: f.sticky, Idempotency: f.idempotency, Concurrency: f.limits, DefaultFilters: f.filters}
	if f.declaresKey {
		d.StickyKey = &limpetv1.StickyKeyDeclaration{Space: keySpace, Expression: stickyKeyExpression}
	}
	if f.hasKeyInInput {
		d.StickyKey = &limpetv1.StickyKeyDeclaration{Space: spaceOf(f.name), Expression: classKeyExpression}
	}
	if f.event != "" {
		d.EventTriggers = []string{f.event}
	}
	for _, s := range f.tasks {
		t := &limpetv1.TaskDefinition{
			Name: s.name, Action: f.name + ":" + s.name, Parents: s.parents, Retries: s.retries, ScheduleTimeout: int64(f.scheduleTimeout),
			ExecutionTimeout: int64(s.timeout), BackoffFactorMilli: s.backoff, Slots: slotsOf(max(1, s.defaultSlots), s.secondTypeSlots), Labels: s.labelWishes,
			Conditions: s.conditions(), Concurrency: s.limits, RateLimits: s.rates, Batch: s.batch, Durable: s.durable,
		}
		if f.isStored {
			t.Action, d.ClassOptions = t.GetAction()+limpetv1.StoredActionSuffix, &limpetv1.ClassOptions{Stored: true, Shared: f.isShared}
		}
		if f.isShared {
			t.Slots = []*limpetv1.SlotRequest{{Type: limpetv1.SharedSlotType, Units: 1}}
		}
		if s.durable {
			t.ExecutionTimeout = int64(durableTimeout)
		}
		if s.reassignments != nil {
			t.MaxReassignments, t.Unserved = s.reassignments, []string{definition.ReassignmentsOption}
		}
		d.Tasks = append(d.Tasks, t)
	}
	if f.onFailure {
		d.OnFailure = &limpetv1.TaskDefinition{Name: "fail", Action: f.name + ":fail", Slots: slotsOf(1, 0)}
	}
	return d
}

// slotsOf returns a request for slots of the types "chip" and "default".
func slotsOf(units, chips int32) []*limpetv1.SlotRequest {
	out := []*limpetv1.SlotRequest{{Type: "default", Units: units}}
	if chips > 0 {
		out = slices.Insert(out, 0, &limpetv1.SlotRequest{Type: "chip", Units: chips})
	}
	return out
}

// eventScope is the scope of half of the events. The other events have no scope.
const eventScope = "here"

func (s task) conditions() []*limpetv1.Condition {
	if s.event == "" {
		return nil
	}
	event := &limpetv1.Condition{Kind: limpetv1.ConditionKind_CONDITION_KIND_EVENT, Group: "g", Key: "event", EventKey: s.event}
	out := []*limpetv1.Condition{
		event,
		{Kind: limpetv1.ConditionKind_CONDITION_KIND_SLEEP, Group: "g", Key: "time", Sleep: int64(3 * time.Second)},
	}
	if s.conditional {
		event.EventScope, event.Expression = eventScope, "input.n > 1"
		out = append(out, &limpetv1.Condition{
			Kind: limpetv1.ConditionKind_CONDITION_KIND_PARENT, Action: limpetv1.ConditionAction_CONDITION_ACTION_SKIP,
			Group: "s", Key: "again", Parent: s.parents[0], Expression: "output.attempt > 0",
		})
	}
	return out
}

// newestAction is the action of a task that old versions of the worker program can't execute. It is the last task of
// its workflow.
const newestAction = "upgraded:c"

// actions returns the actions that a worker registers. An old version of the worker program doesn't register
// newestAction and newestKeyedAction.
func actions(old bool) []string {
	var out []string
	for _, f := range slices.Concat(workflows(), keyedWorkflows(), classWorkflows()) {
		for _, s := range f.tasks {
			out = append(out, f.name+":"+s.name)
		}
		if f.onFailure {
			out = append(out, f.name+":fail")
		}
	}
	if old {
		out = slices.DeleteFunc(out, func(a string) bool { return a == newestAction || a == newestKeyedAction })
	}
	slices.Sort(out)
	return out
}

func (w *world) putWorkflow(f workflow) (fsm.Command, error) { return w.putTenantWorkflow(tenant, f) }

func (w *world) putTenantWorkflow(tenant string, f workflow) (fsm.Command, error) {
	def, err := proto.Marshal(f.definition())
	if err != nil {
		return nil, err
	}
	return &limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
		TenantId: tenant, WorkflowId: w.uuid(), VersionId: w.uuid(), Definition: def,
	}}}, nil
}

// newestWorkflow returns a command that registers the workflow with the task of newestAction. Old versions of the
// worker program register this workflow without the task.
func (w *world) newestWorkflow(tenant string, old bool) (fsm.Command, error) {
	f, _ := taskOf(newestAction)
	if old {
		f.tasks = f.tasks[:len(f.tasks)-1]
	}
	return w.putTenantWorkflow(tenant, f)
}
