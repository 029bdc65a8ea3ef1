package definition

import (
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/cespare/xxhash/v2"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// LimitStrategy is what happens to runs when a concurrency limit is reached. The numbers match the SDKs' protocol.
type LimitStrategy uint8

// These are the strategies that the SDKs can send. Old SDKs may also send DROP_NEWEST (1) and QUEUE_NEWEST (2), which
// are not supported.
const (
	// CancelInProgress cancels the oldest run and starts the new one.
	CancelInProgress LimitStrategy = 0
	// GroupRoundRobin queues the new run.
	GroupRoundRobin LimitStrategy = 3
	// CancelNewest cancels the new run.
	CancelNewest LimitStrategy = 4
	// CancelQueuedExceptNewest queues only the newest run and cancels others in the queue.
	CancelQueuedExceptNewest LimitStrategy = 5
	// CancelQueuedExceptOldest queues one run and cancels all later ones.
	CancelQueuedExceptOldest LimitStrategy = 6
)

// String returns the name that the SDKs use.
func (s LimitStrategy) String() string {
	if name, ok := limitNames[s]; ok {
		return name
	}
	return "UNKNOWN"
}

var limitNames = map[LimitStrategy]string{ //nolint:gochecknoglobals // a table that is never changed
	CancelInProgress: "CANCEL_IN_PROGRESS", GroupRoundRobin: "GROUP_ROUND_ROBIN", CancelNewest: "CANCEL_NEWEST",
	CancelQueuedExceptNewest: "CANCEL_QUEUED_EXCEPT_NEWEST", CancelQueuedExceptOldest: "CANCEL_QUEUED_EXCEPT_OLDEST",
}

// Supported reports whether an SDK may use the strategy.
func (s LimitStrategy) Supported() bool {
	_, ok := limitNames[s]
	return ok
}

// Limit is a concurrency limit or a rate limit of a workflow or of one of its tasks. A concurrency limit allows up to
// Max runs at the same time for each value of Expression.
type Limit struct {
	Expression string
	Max        int32
	Strategy   LimitStrategy
	// Sum identifies the limit within the workflow. It is a checksum that is the same in all versions of the workflow,
	// so that their runs share the limit. For a limit that several workflows share, it depends only on the name.
	Sum uint64
	// MaxExpression computes Max for each run, or is empty if Max is fixed. The result for the newest run with a key
	// applies to all runs with this key.
	MaxExpression string
	// Name is the name of a limit that several workflows of the tenant share. It is empty if only this workflow uses
	// the limit.
	Name string
	// Rate is set for rate limits only. Their strategy is RateLimitUnits. If Expression is not empty, it computes the
	// units, the limit and the key.
	Rate *Rate
	// declaredParts lists the expressions from the workflow definition that are combined in Expression. Only rate
	// limits with expressions have it. It is a pointer because limits are compared with ==, which slices don't support.
	declaredParts *[]Part
}

// Part is one of the expressions that a workflow declares for a limit, such as the expression for the key or for the
// number of units.
type Part struct {
	Field string // name of the field in the registration
	Text  string
	// Formula is the part of [Limit.Formula] that evaluates Text. If the result is a number, Formula also converts it
	// to a string.
	Formula string
}

// Parts returns the expressions from the workflow definition that Formula combines. They are used to report which
// expression has failed. If an expression computes the key, it is the last one.
func (l *Limit) Parts() []Part {
	switch {
	case l.declaredParts != nil:
		return *l.declaredParts
	case l.Rate != nil:
		return nil
	case l.Strategy == BatchGroupKey:
		return []Part{{"batch_group_key", l.Expression, l.Expression}}
	case l.MaxExpression != "":
		return []Part{{"max_runs_expression", l.MaxExpression, NumberText(l.MaxExpression)}, {"concurrency expression", l.Expression, l.Expression}}
	}
	return []Part{{"concurrency expression", l.Expression, l.Expression}}
}

// parseLimits converts the concurrency limits of a workflow, or of the task with the given name. Definitions from
// releases that did not support limits may contain unknown strategies.
func (s *Spec) parseLimits(task string, in []*limpetv1.Concurrency) (out []Limit) {
	for _, c := range in {
		l := Limit{Expression: c.GetExpression(), Max: max(1, c.GetMaxRuns()), Strategy: LimitStrategy(c.GetStrategy()), MaxExpression: c.GetMaxRunsExpression()}
		of := task + "\x00" + strconv.Itoa(int(l.Strategy)) + "\x00" + l.Expression
		if c.GetTenantScoped() {
			l.Name = c.GetName()
			of = "\x00\x00" + l.Name
		}
		l.Sum = xxhash.Sum64String(of) | 1<<63 // sets the highest bit, so that all sums have the same number of digits
		if slices.ContainsFunc(out, func(o Limit) bool { return o.Sum == l.Sum }) {
			continue
		}
		if s.limitsBySum == nil {
			s.limitsBySum = map[uint64]Limit{}
		}
		s.limitsBySum[l.Sum] = l
		out = append(out, l)
	}
	return out
}

// Formula returns the expression that is evaluated for each run. If the size of the limit is an expression too, the
// formula combines both, and [Limit.ParseResult] splits the result.
func (l *Limit) Formula() string {
	if l.MaxExpression == "" {
		return l.Expression
	}
	return NumberText(l.MaxExpression) + "+' '+(" + l.Expression + "\n)" // the line break ends a comment in the expression
}

// ParseResult parses the result of the formula. It returns the key and the maximum number of runs with this key, which
// is at least 1, or 0 if Max is fixed.
func (l *Limit) ParseResult(value string) (key string, maxRuns int64) {
	if l.MaxExpression == "" {
		return value, 0
	}
	first, key, _ := strings.Cut(value, " ")
	maxRuns, _ = parseNumber(first)
	return key, min(max(1, maxRuns), math.MaxInt32)
}

// Shared returns the limits that the workflow and its tasks share with other workflows of the tenant.
func (s *Spec) Shared() (out []Limit) {
	add := func(limits []Limit) {
		for i := range limits {
			if limits[i].Name != "" {
				out = append(out, limits[i])
			}
		}
	}
	add(s.Limits)
	for i := range s.Tasks {
		add(s.Tasks[i].Limits)
	}
	return out
}

// LimitsRuns reports whether the limit with the given sum applies to the whole workflow and not to a task.
func (s *Spec) LimitsRuns(sum uint64) bool {
	return slices.ContainsFunc(s.Limits, func(l Limit) bool { return l.Sum == sum })
}

// Limit returns the concurrency limit with the given sum, of the workflow or of one of its tasks.
func (s *Spec) Limit(sum uint64) (l Limit, ok bool) {
	l, ok = s.limitsBySum[sum]
	return l, ok
}

// HasLimits reports whether the workflow or one of its tasks has a concurrency limit or a rate limit.
func (s *Spec) HasLimits() bool { return len(s.limitsBySum) > 0 || s.hasRateLimits }
