package admin

import (
	"fmt"
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/request"
)

// maxLabelWarnings limits the warnings about the labels of one worker.
const maxLabelWarnings = 3

// labelChecker finds misspelled labels of the workers of one tenant. It reads the workflows only once.
type labelChecker struct {
	spaces []string // in which workflows compute sticky keys; sorted, and nil until a label needs them
}

// warnings returns a warning for each label of a worker that is meant for the cluster, but probably has no effect. Lost
// workers have none.
func (c *labelChecker) warnings(v state.View, w *state.Worker) (out []string) {
	for i := 0; i < len(w.Labels) && len(out) < maxLabelWarnings && w.Lease.State != state.LeaseLost; i++ {
		key := w.Labels[i].Key
		space, isForKeys := strings.CutPrefix(key, limpetv1.StickyKeyPrefix)
		if !isForKeys {
			out = append(out, request.WorkerLabelWarnings([]*limpetv1.Label{{Key: key}})...)
			continue
		}
		if v.CountKeysOf(w.Tenant, space) > 0 {
			continue
		}
		if _, isUsed := slices.BinarySearch(c.spacesOfWorkflows(v, w.Tenant), space); isUsed {
			continue
		}
		text := fmt.Sprintf("no workflow has keys in the space %q, so the label %q applies only to keys from metadata", space, key)
		if len(c.spaces) > 0 {
			text += "; workflows use: " + joinFirstEight(c.spaces)
		}
		out = append(out, text)
	}
	return out
}

func (c *labelChecker) spacesOfWorkflows(v state.View, tenant state.TenantID) []string {
	if c.spaces != nil {
		return c.spaces
	}
	c.spaces = []string{}
	for w := range v.Workflows(tenant) {
		if latest, ok := v.Version(w.Latest); ok {
			if rule := w.KeyRule(latest); rule.Expression != "" {
				c.spaces = append(c.spaces, rule.Space)
			}
		}
	}
	slices.Sort(c.spaces)
	c.spaces = slices.Compact(c.spaces)
	return c.spaces
}
