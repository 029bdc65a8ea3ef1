package fsm

import (
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// checkSharedLimits refuses shared limits without a name, and shared limits that a workflow declares in two different
// ways.
func checkSharedLimits(d *limpetv1.WorkflowDefinition) *Refusal {
	seen, limitsRuns := map[string]*limpetv1.Concurrency{}, map[string]bool{} // never iterated, because the order of a map is random
	checkList := func(path string, list []*limpetv1.Concurrency) *Refusal {
		expressions := map[string]string{} // expressions of the limits in this list, by the name of the limit; never iterated
		for i, l := range list {
			name, field := l.GetName(), path+"concurrency["+itoa(i)+"]."
			earlier, seenBefore := seen[name]
			expression, seenInList := expressions[name]
			switch {
			case !l.GetTenantScoped():
				continue
			case strings.TrimSpace(name) == "":
				return refuse(CodeInvalid, field+"name", name, cause.LimitUnnamed)
			case seenBefore && path != "" && limitsRuns[name]:
				return refuse(CodeInvalid, field+"name", name, cause.LimitOfBoth)
			case seenBefore && !sameLimit(earlier, l), seenInList && expression != l.GetExpression():
				return refuse(CodeInvalid, field+"name", name, cause.LimitTwice)
			}
			seen[name], limitsRuns[name], expressions[name] = l, path == "", l.GetExpression()
		}
		return nil
	}
	if refusal := checkList("", d.GetConcurrency()); refusal != nil {
		return refusal
	}
	for i, t := range d.GetTasks() {
		if refusal := checkList("tasks["+itoa(i)+"].", t.GetConcurrency()); refusal != nil {
			return refusal
		}
	}
	return checkList("on_failure_task.", d.GetOnFailure().GetConcurrency())
}

func sameLimit(a, b *limpetv1.Concurrency) bool {
	return a.GetStrategy() == b.GetStrategy() && a.GetMaxRuns() == b.GetMaxRuns() && a.GetMaxRunsExpression() == b.GetMaxRunsExpression()
}

// checkSharedLimitConflicts refuses a definition if another workflow declares a shared limit with another strategy, or
// for tasks instead of runs. Otherwise two runs could wait for each other. The sizes of the limit may differ: the
// workflow that was registered last determines the size.
func checkSharedLimitConflicts(s state.View, v *state.Version, w state.WorkflowID) *Refusal {
	for _, l := range v.Shared() {
		for _, other := range s.VersionsDeclaring(v.Tenant, &l) {
			theirs, _ := other.Limit(l.Sum)
			switch {
			case other.Workflow == w:
			case theirs.Strategy != l.Strategy:
				return refuse(CodeConflict, "concurrency.limit_strategy", l.Strategy.String(), cause.LimitAtOdds, other.Name, l.Name, theirs.Strategy.String())
			case v.LimitsRuns(l.Sum) != other.LimitsRuns(l.Sum) && !hasKeyLimitOnOnlyTask(s, other, v, l.Name):
				return refuse(CodeConflict, "concurrency.name", l.Name, cause.LimitLevel, other.Name)
			}
		}
	}
	return nil
}

// hasKeyLimitOnOnlyTask reports whether the limit with this name declares the sticky key of v, and the version old has
// only one task and no key. A node of an older release leaves this limit on a standalone task, and newer nodes move it to
// the workflow. Workers register such workflows again one by one, so both forms must be able to share the limit.
func hasKeyLimitOnOnlyTask(s state.View, old, v *state.Version, limit string) bool {
	hasOneTask := len(old.Tasks) == 1 || (len(old.Tasks) == 2 && old.OnFailure >= 0)
	return s.Has(feature.StickyKeys) && v.KeyExpression != "" && limit == limpetv1.StickyKeyPrefix+v.KeySpace && old.KeyExpression == "" && hasOneTask
}
