package admin

import (
	"slices"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/classstats"
	"github.com/limpet-dev/limpet/internal/naming"
)

// findClassesWithoutWorker returns a problem for each class whose stored keys no worker can load, for example because the
// class has a new name or namespace, or is no longer stored. It returns up to one more than maxProblems.
func findClassesWithoutWorker(v state.View) (out []*limpetv1.WorkflowProblem) {
	for from := state.KeyID(""); len(out) <= maxProblems; {
		first, ok := firstStoredKey(v, from)
		if !ok {
			break
		}
		prefix := state.NewKeyID(first.Tenant(), first.Space(), "")
		from = prefix[:len(prefix)-1] + "0" // skips the class, because this character follows the slash
		tenant, isLive := v.LiveTenant(first.Tenant())
		if !isLive || hasStoringWorker(v, first.Tenant(), first.Space()) {
			continue
		}
		p := &limpetv1.WorkflowProblem{Tenant: tenant.Name, Workflow: first.Space(), Code: limpetv1.ProblemClassWithoutWorker}
		for k := range v.StoredKeys(prefix, "") {
			p.StoredKeys++
			p.Timers += int64(len(k.Timers))
		}
		out = append(out, p)
	}
	return out
}

// findBlockedKeys returns a problem for each class with a key that an interrupted method seems to block.
// It ignores keys without recent calls, because only a call can show that the method has returned.
func findBlockedKeys(v state.View) (out []*limpetv1.WorkflowProblem) {
	isInUse := func(b *state.Binding) bool { return b.IdleSince == 0 || v.Now().Sub(b.IdleSince) < time.Minute }
	for _, t := range v.Tenants() {
		reported := "" // the keys of a class are adjacent
		for b := range v.Bindings(t.ID, "") {
			if b.SeemsBlocked && isInUse(b) && b.ID.Space() != reported {
				reported = b.ID.Space()
				out = append(out, &limpetv1.WorkflowProblem{Tenant: t.Name, Workflow: reported, Code: limpetv1.ProblemCallsTimeOut, Run: string(b.Interrupted)})
			}
		}
	}
	return out
}

func firstStoredKey(v state.View, from state.KeyID) (state.KeyID, bool) {
	for k := range v.StoredKeys("", from) {
		return k.ID, true
	}
	return "", false
}

// hasStoringWorker reports whether a worker has a class as a stored class. Paused workers count, and so do disconnected
// workers until they are lost.
func hasStoringWorker(v state.View, tenant state.TenantID, class string) bool {
	prefix := naming.Fold(class + ".")
	isStoredMethod := func(action string) bool {
		return strings.HasSuffix(action, limpetv1.StoredActionSuffix) && strings.HasPrefix(naming.Fold(action), prefix)
	}
	for w := range v.WorkersOfClass(tenant, class) {
		if !classstats.IsAway(w) && slices.ContainsFunc(w.Actions, isStoredMethod) {
			return true
		}
	}
	return false
}
