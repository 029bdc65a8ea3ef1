package call

import (
	"fmt"
	"slices"
	"strings"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Require returns a refusal that names the old nodes if the cluster doesn't have a feature yet. A handler needs it only
// if [fsm.FeatureOf] doesn't return the feature for its command, because the node checks each command before it
// proposes it.
func (d *Cluster) Require(f feature.Feature) error {
	if no := d.Backend.CheckFeature(f); no != nil {
		return no
	}
	return nil
}

// DescribeUnserved returns why the cluster can't run a version of a workflow, or an empty string if it can.
func DescribeUnserved(view state.View, v *state.Version) string {
	features := view.Unserved(v)
	isUnsupported := func(name string) bool { return definition.GatedFeature(name) == feature.Unsupported }
	return say.Unserved(features, !slices.ContainsFunc(features, isUnsupported))
}

// refusalError returns the error for a refused command. The rules of an older level refuse some newer features in their
// own ways, which must never change. Callers get the same refusal for them as for all other features.
func (d *Cluster) refusalError(no *fsm.Refusal) error {
	f, ok := missingFeature(no.Why)
	if !ok {
		return no
	}
	err := d.Require(f)
	switch {
	case err == nil:
		return no
	case no.Why.Code == cause.WorkflowNotServed:
		return fmt.Errorf("workflow %q: %w", no.Got, err)
	}
	// The caller can also avoid the feature, and the refusal of the state machine says how.
	return fmt.Errorf("%w. Until then: %s", err, no.Error())
}

// missingFeature returns the feature with which the state machine would not have refused a command for this reason. It
// returns false if no upgrade to this build removes the reason. All these refusals have a workflow's name as their value.
func missingFeature(why cause.Reason) (f feature.Feature, ok bool) {
	switch {
	case why.Code == cause.WorkflowHasRuns:
		return feature.DeleteWithRuns, true
	case why.Code == cause.WorkflowNameAlike:
		return feature.CaseSensitiveNames, true
	case why.Code == cause.WorkflowNotServed && len(why.Args) > 0:
		// The argument lists the stored names of the workflow's options. Runs can start when the cluster has the newest.
		for name := range strings.SplitSeq(why.Args[0], ", ") {
			if needs := definition.GatedFeature(name); needs.Level() > f.Level() {
				f = needs
			}
		}
		return f, f.Level() <= state.NewestLevel
	}
	return f, false
}
