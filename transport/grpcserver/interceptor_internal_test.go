package grpcserver

import (
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/transport/auth"
)

func TestNodeOutsideClusterReturnsUnavailable(t *testing.T) {
	i := &interceptor{outsideReason: func() string { return "it was removed" }}
	for method, want := range map[string]codes.Code{
		"/limpet.v1.Admin/ListRuns": codes.Unavailable, "/Dispatcher/Heartbeat": codes.Unavailable, "/grpc.health.v1.Health/Check": codes.OK,
	} {
		_, err := i.authenticate(t.Context(), method, auth.RequiredPermissions(method))
		if status.Code(err) != want || err != nil && !strings.Contains(err.Error(), "it was removed") {
			t.Errorf("%s: %v, want %v", method, err, want)
		}
	}
}

func TestWaitsForState(t *testing.T) {
	for method, want := range map[string]bool{
		"/limpet.v1.Admin/ListRuns": true, "GET /api/v1/stable/tenants/{tenant}/filters": true,
		"/limpet.v1.Admin/GetClusterStatus": false, "GET /api/v1/cluster": false, "/limpet.v1.Admin/CancelRun": false, "/Dispatcher/Heartbeat": false,
	} {
		if got := NeedsCaughtUpState(method, auth.RequiredPermissions(method)); got != want {
			t.Errorf("%s waits for the state: %t, want %t", method, got, want)
		}
	}
}
