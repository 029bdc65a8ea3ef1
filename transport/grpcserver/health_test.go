package grpcserver_test

import (
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/grpcserver"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestHealthCheckNeedsNoToken(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		ok := true
		c := transporttest.New(t, transporttest.Config{Services: func(_ *transporttest.Node, to grpc.ServiceRegistrar) {
			to.(*grpcserver.Server).RegisterHealth(func() (bool, string) { return ok, "" }) //nolint:forcetypeassert // test nodes always use this server
		}})
		health := healthv1.NewHealthClient(c.Nodes[0].Dial(t, ""))
		ask := func(service string) (healthv1.HealthCheckResponse_ServingStatus, error) {
			got, err := health.Check(transporttest.Context(t), &healthv1.HealthCheckRequest{Service: service})
			return got.GetStatus(), err
		}
		for _, service := range []string{"", "Dispatcher"} {
			if got, err := ask(service); err != nil || got != healthv1.HealthCheckResponse_SERVING {
				t.Errorf("service %q: got status %s and error %v, want SERVING", service, got, err)
			}
		}
		if _, err := ask("none"); status.Code(err) != codes.NotFound {
			t.Errorf("unknown service: got error %v, want NotFound", err)
		}
		ok = false
		if got, err := ask(""); err != nil || got != healthv1.HealthCheckResponse_NOT_SERVING {
			t.Errorf("node that is not ready: got status %s and error %v, want NOT_SERVING", got, err)
		}
	})
}
