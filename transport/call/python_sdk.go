package call

import (
	"strings"

	"github.com/limpet-dev/limpet/api/compat"
	"github.com/limpet-dev/limpet/fsm/state"
)

// UsesPythonSDK2 guesses whether the Python clients of a tenant use the SDK 2 or a later one. Both versions send the same
// requests, so the workers are the only sign: the tenant must have a worker of such an SDK, and no older Python worker.
func UsesPythonSDK2(view state.View, tenant state.TenantID) (found bool) {
	for _, w := range view.WorkersOf(tenant) {
		if w.SDK != compat.SDKS_PYTHON.String() {
			continue
		}
		if major, _, _ := strings.Cut(w.SDKVersion, "."); major == "" || major == "0" || major == "1" {
			return false
		}
		found = true
	}
	return found
}
