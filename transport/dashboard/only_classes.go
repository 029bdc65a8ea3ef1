package dashboard

import "github.com/limpet-dev/limpet/fsm/state"

// hasOnlyClasses reports whether a tenant has classes, and no other workflows. The page then speaks of calls, and folds the
// screens for workflows away. The session contains the result so that the first menu is right, and the stream keeps it current.
func hasOnlyClasses(v state.View, tenant state.TenantID) bool {
	hasClass := v.UsageOf(tenant).StoredKeys > 0 // imported keys need no method
	for flow := range v.Workflows(tenant) {
		latest := v.MustVersion(flow.Latest)
		if class, _ := v.MemberOf(tenant, latest); class != "" {
			hasClass = true
		} else if !hasShapeOfFreeWorkflow(latest) { // it can be registered before the methods of its class
			return false
		}
	}
	return hasClass
}

func hasShapeOfFreeWorkflow(version *state.Version) bool {
	_, hasName := state.FreedClass(version.Name)
	return hasName && len(version.Tasks) == 1 && version.Tasks[0].Name == "free"
}
