package class

import (
	"context"
	"math"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// RequireLevel lets a library check that the cluster knows all its options, before its worker registers.
func (s *Service) RequireLevel(ctx context.Context, r *limpetv1.RequireLevelRequest) (*limpetv1.RequireLevelResponse, error) {
	if err := input.Range("level", r.GetLevel(), 1, math.MaxInt32); err != nil {
		return nil, err
	}
	if r.GetLevel() > state.NewestLevel {
		return nil, status.Errorf(codes.Unimplemented, "this node supports the levels up to %d", state.NewestLevel)
	}
	if err := s.requireCurrent(ctx, feature.OfLevel(int(r.GetLevel()))); err != nil {
		return nil, err
	}
	return &limpetv1.RequireLevelResponse{}, nil
}

// requireCurrent is like Require of the cluster, also for a node that has just started, and may not know the cluster's level yet.
func (s *Service) requireCurrent(ctx context.Context, needed feature.Feature) error {
	if s.Cluster.Require(needed) == nil {
		return nil
	}
	if err := s.Cluster.WaitUpToDate(ctx); err != nil {
		return err
	}
	return s.Cluster.Require(needed)
}
