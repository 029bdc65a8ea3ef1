package rest_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/rest"
)

// Nobody can call a route without a row in the policy. A row without a route hides that a call is no longer served.
func TestEveryRouteHasPolicyRow(t *testing.T) {
	served := rest.AllRoutePatterns()
	for call := range auth.Calls() {
		if !strings.HasPrefix(call, "/") && !slices.Contains(served, call) {
			t.Errorf("the policy has a row for %s, which is not served", call)
		}
	}
	rows := map[string]bool{}
	for call := range auth.Calls() {
		rows[call] = true
	}
	for _, pattern := range served {
		if !rows[pattern] {
			t.Errorf("transport/auth/role_permissions.go lacks a row for %s", pattern)
		}
	}
}
