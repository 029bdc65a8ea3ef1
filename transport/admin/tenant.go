package admin

import (
	"context"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/transport/call"
)

// ListTenants returns all tenants of the cluster.
func (s *Service) ListTenants(ctx context.Context, _ *limpetv1.ListTenantsRequest) (*limpetv1.ListTenantsResponse, error) {
	all, err := s.calls.Tenants(ctx)
	if err != nil {
		return nil, err
	}
	return &limpetv1.ListTenantsResponse{Tenants: all}, nil
}

// CreateTenant creates a tenant.
func (s *Service) CreateTenant(ctx context.Context, r *limpetv1.CreateTenantRequest) (*limpetv1.CreateTenantResponse, error) {
	t, err := s.calls.CreateTenant(ctx, call.CallerActor(ctx), r.GetName(), r.GetLimits())
	if err != nil {
		return nil, err
	}
	return &limpetv1.CreateTenantResponse{Tenant: t}, nil
}

// SetTenant changes the name or the limits of a tenant.
func (s *Service) SetTenant(ctx context.Context, r *limpetv1.SetTenantRequest) (*limpetv1.SetTenantResponse, error) {
	t, err := s.calls.SetTenant(ctx, call.CallerActor(ctx), r.GetTenant(), r.GetName(), r.GetLimits())
	if err != nil {
		return nil, err
	}
	return &limpetv1.SetTenantResponse{Tenant: t}, nil
}

// DeleteTenant deletes a tenant with its workflows, workers and tokens.
func (s *Service) DeleteTenant(ctx context.Context, r *limpetv1.DeleteTenantRequest) (*limpetv1.DeleteTenantResponse, error) {
	t, err := s.calls.DeleteTenant(ctx, call.CallerActor(ctx), r.GetTenant(), r.GetCancelRuns())
	if err != nil {
		return nil, err
	}
	return &limpetv1.DeleteTenantResponse{Tenant: t}, nil
}
