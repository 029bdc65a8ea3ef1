package definition

import (
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/feature"
)

// gatedOption is an option of workflow definitions that nodes with an older build don't support.
type gatedOption struct {
	// name is stored in the state, so it must never change.
	name  string
	needs feature.Feature
	// usedByWorkflow and usedByTask report whether a definition uses the option. Either may be nil.
	usedByWorkflow func(*limpetv1.WorkflowDefinition) bool
	usedByTask     func(*limpetv1.TaskDefinition) bool
}

// ReassignmentsOption is the stored name of the option that limits the reassignments of a task. A node also adds it to the
// unserved options of the task, so that older builds don't run the task without its limit.
const ReassignmentsOption = "max_reassignments_allowed"

// gatedOptions lists all options that some release did not support. Never remove a row: a cluster at an older level
// must still reject workflows that use the option, and all nodes must agree on this.
var gatedOptions = []gatedOption{ //nolint:gochecknoglobals // a table that is never changed
	{
		"concurrency", feature.ConcurrencyLimits,
		func(d *limpetv1.WorkflowDefinition) bool { return len(d.GetConcurrency()) > 0 },
		func(t *limpetv1.TaskDefinition) bool { return len(t.GetConcurrency()) > 0 },
	},
	{"idempotency", feature.IdempotencyKeys, func(d *limpetv1.WorkflowDefinition) bool { return d.GetIdempotency() != nil }, nil},
	{
		"tenant-wide concurrency limits", feature.SharedConcurrencyLimits,
		func(d *limpetv1.WorkflowDefinition) bool {
			return slices.ContainsFunc(d.GetConcurrency(), (*limpetv1.Concurrency).GetTenantScoped)
		},
		func(t *limpetv1.TaskDefinition) bool {
			return slices.ContainsFunc(t.GetConcurrency(), (*limpetv1.Concurrency).GetTenantScoped)
		},
	},
	{
		"an old concurrency strategy", feature.Unsupported,
		func(d *limpetv1.WorkflowDefinition) bool {
			return slices.ContainsFunc(d.GetConcurrency(), hasUnsupportedStrategy)
		},
		func(t *limpetv1.TaskDefinition) bool {
			return slices.ContainsFunc(t.GetConcurrency(), hasUnsupportedStrategy)
		},
	},
	{"rate limits", feature.RateLimits, nil, func(t *limpetv1.TaskDefinition) bool { return len(t.GetRateLimits()) > 0 }},
	{"batch tasks", feature.BatchTasks, nil, func(t *limpetv1.TaskDefinition) bool { return t.GetBatch() != nil }},
	{"a batch task for failures", feature.Unsupported, func(d *limpetv1.WorkflowDefinition) bool { return d.GetOnFailure().GetBatch() != nil }, nil},
	{"durable tasks", feature.DurableTasks, nil, (*limpetv1.TaskDefinition).GetDurable},
	{StickyKeysOption, feature.StickyKeys, func(d *limpetv1.WorkflowDefinition) bool { return d.GetStickyKey() != nil }, nil},
	// All builds must list the options of a definition in the same order, so this one is found only among the unserved ones.
	{ReassignmentsOption, feature.ReassignmentLimits, nil, nil},
}

// hasUnsupportedStrategy reports whether a concurrency limit has a strategy that Limpet does not support.
func hasUnsupportedStrategy(c *limpetv1.Concurrency) bool {
	return !LimitStrategy(c.GetStrategy()).Supported()
}

// levelDependentFeatures returns the names of the features in a definition that not all cluster levels support. It also
// returns features whose settings the node removed from the definition, because the cluster did not support them at the
// time. This workflow version can never use those, even if the level of the cluster rises.
func levelDependentFeatures(d *limpetv1.WorkflowDefinition) []string {
	var out []string
	add := func(name string) {
		if !slices.Contains(out, name) {
			out = append(out, name)
		}
	}
	for _, f := range gatedOptions {
		if f.usedByWorkflow != nil && f.usedByWorkflow(d) {
			add(f.name)
		}
	}
	tasks := d.GetTasks()
	if d.GetOnFailure() != nil {
		tasks = append(slices.Clone(tasks), d.GetOnFailure())
	}
	for _, t := range tasks {
		for _, f := range gatedOptions {
			if f.usedByTask != nil && f.usedByTask(t) {
				add(f.name)
			}
		}
		for _, name := range t.GetUnserved() {
			add(name)
		}
	}
	return out
}

// GatedFeature returns the feature that the option with the given stored name needs. If the name is unknown, a newer
// build has added the option, and GatedFeature returns [feature.Unsupported].
func GatedFeature(name string) feature.Feature {
	if i := slices.IndexFunc(gatedOptions, func(o gatedOption) bool { return o.name == name }); i >= 0 {
		return gatedOptions[i].needs
	}
	return feature.Unsupported
}
