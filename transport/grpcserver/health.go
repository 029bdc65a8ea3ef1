package grpcserver

import (
	"context"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/transport/apierror"
)

const (
	// watchInterval is how often a node checks whether the health status of a watched service has changed.
	watchInterval = time.Second
	// maxWatches limits the health watches of one connection, because they need no token. A client usually has one for
	// each service.
	maxWatches = 8
)

// RegisterHealth registers gRPC's standard health service, which probes and load balancers call without a token. ready
// is the check behind /readyz. All services have the same status, because it describes the whole node.
func (s *Server) RegisterHealth(ready func() (ok bool, reason string)) {
	healthv1.RegisterHealthServer(s, &healthService{
		ready: ready, services: s.grpc.GetServiceInfo, stopping: s.stopping, watches: map[string]int{},
	})
}

type healthService struct {
	healthv1.UnimplementedHealthServer
	ready    func() (ok bool, reason string)
	services func() map[string]grpc.ServiceInfo
	stopping <-chan struct{}

	mu      sync.Mutex
	watches map[string]int // number of watches by the address and port of the client's connection
}

// status returns the status of a service, or of the whole node if service is empty.
func (h *healthService) status(service string) healthv1.HealthCheckResponse_ServingStatus {
	if _, ok := h.services()[service]; !ok && service != "" {
		return healthv1.HealthCheckResponse_SERVICE_UNKNOWN
	}
	select {
	case <-h.stopping:
		return healthv1.HealthCheckResponse_NOT_SERVING
	default:
	}
	if ok, _ := h.ready(); !ok {
		return healthv1.HealthCheckResponse_NOT_SERVING
	}
	return healthv1.HealthCheckResponse_SERVING
}

// Check returns the status of a service, or of the whole node if the request names no service.
func (h *healthService) Check(_ context.Context, r *healthv1.HealthCheckRequest) (*healthv1.HealthCheckResponse, error) {
	now := h.status(r.GetService())
	if now == healthv1.HealthCheckResponse_SERVICE_UNKNOWN {
		return nil, status.Error(codes.NotFound, "unknown service; leave the service empty to check the node")
	}
	return &healthv1.HealthCheckResponse{Status: now}, nil
}

// Watch sends the status immediately, and again after each change, until the node stops.
func (h *healthService) Watch(r *healthv1.HealthCheckRequest, to grpc.ServerStreamingServer[healthv1.HealthCheckResponse]) error {
	end, err := h.addWatch(to.Context())
	if err != nil {
		return err
	}
	defer end()
	tick := time.NewTicker(watchInterval)
	defer tick.Stop()
	said := healthv1.HealthCheckResponse_UNKNOWN
	for {
		if now := h.status(r.GetService()); now != said {
			if err := to.Send(&healthv1.HealthCheckResponse{Status: now}); err != nil {
				return fmt.Errorf("send the health status: %w", err)
			}
			said = now
		}
		select {
		case <-h.stopping:
			if said == healthv1.HealthCheckResponse_SERVING {
				continue // don't end the stream before it has reported NOT_SERVING
			}
			return apierror.Unavailable("%w", apierror.ErrShuttingDown)
		case <-to.Context().Done():
			return to.Context().Err()
		case <-tick.C:
		}
	}
}

// addWatch counts a new health watch of the connection that ctx belongs to. The caller must call end when the watch is
// over. addWatch returns an error if the connection already has maxWatches watches.
func (h *healthService) addWatch(ctx context.Context) (end func(), err error) {
	from := callerAddr(ctx)
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.watches[from] >= maxWatches {
		return nil, status.Errorf(codes.ResourceExhausted, "a connection can have %d health watches at a time; end one of them first", maxWatches)
	}
	h.watches[from]++
	return func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		if h.watches[from]--; h.watches[from] == 0 {
			delete(h.watches, from)
		}
	}, nil
}
