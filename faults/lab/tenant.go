package lab

import (
	"context"
	"fmt"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc/metadata"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// When the lab injects random faults, there is a second tenant with one client and one worker process. Both tenants use
// the same names for their workflows.
const (
	secondTenant        = "second-tenant"
	secondTenantWorkers = 2
)

// createSecondTenant creates the second tenant and its token.
func (l *Lab) createSecondTenant(ctx context.Context) error {
	const patience = 15 * time.Second
	ctx = metadata.AppendToOutgoingContext(ctx, limpetv1.HeaderRequestID, uuid.NewString()) // with a request id, a repeated call creates no second object
	err := l.callAnyNode(ctx, patience, func(ctx context.Context, a limpetv1.AdminClient) error {
		_, err := a.CreateTenant(ctx, &limpetv1.CreateTenantRequest{Name: secondTenant})
		return err
	})
	if err == nil {
		err = l.callAnyNode(ctx, patience, func(ctx context.Context, a limpetv1.AdminClient) error {
			made, err := a.CreateToken(ctx, &limpetv1.CreateTokenRequest{Tenant: secondTenant, Role: "sdk"})
			l.secondToken = made.GetToken()
			return err
		})
	}
	if err != nil {
		return fmt.Errorf("create the second tenant: %w", err)
	}
	return nil
}

// secondTenantReady reports whether the workers of the second tenant are live. Without a second tenant, it returns
// true.
func (l *Lab) secondTenantReady(ctx context.Context) bool {
	if l.secondToken == "" {
		return true
	}
	ctx, cancel := context.WithTimeout(withToken(ctx, l.secondToken), time.Second)
	defer cancel()
	res, err := l.nodes[0].admin().ListWorkers(ctx, &limpetv1.ListWorkersRequest{})
	live := 0
	for _, w := range res.GetWorkers() {
		if w.GetLease() == "live" {
			live++
		}
	}
	return err == nil && live >= secondTenantWorkers
}
