// Package call connects the handlers of calls to the cluster. It finds the caller's tenant, adds request ids to
// commands, proposes them, and reads the state. Packages rpc, rest and admin all use it, so they follow the same rules.
package call

import (
	"context"
	"fmt"

	"github.com/google/uuid"
	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/clusterapi"
	"github.com/limpet-dev/limpet/internal/triggerexpr"
	"github.com/limpet-dev/limpet/transport/auth"
)

// Cluster proposes commands to the cluster and reads its state, through one node.
type Cluster struct {
	Backend clusterapi.Backend
	// Logger receives the warnings about requests. It can be nil.
	Logger hclog.Logger

	status    [2]statusCache        // by clusterapi.StatusDetail
	evaluator triggerexpr.Evaluator // for CheckSchedule
}

// Tenant returns the tenant of the call's token.
func Tenant(ctx context.Context) (state.TenantID, error) {
	claims, ok := auth.FromContext(ctx)
	if !ok {
		return "", &auth.Error{Kind: auth.Unauthenticated, Text: "the call has no token"}
	}
	return claims.Tenant, nil
}

// NewID returns a new id for a run, an event or another object. The node that handles a call creates the ids, because
// the state machine must be deterministic.
func NewID() (string, error) {
	id, err := uuid.NewV7()
	if err != nil {
		return "", fmt.Errorf("create an ID: %w", err)
	}
	return id.String(), nil
}
