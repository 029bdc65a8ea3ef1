package apierror

import (
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/protoadapt"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/refusal"
)

// Collision contains the ids of two runs with the same idempotency key: the run that was not started because of this,
// and the run that holds the key.
type Collision struct{ RefusedRunID, HolderRunID string }

// CollisionError means that runs were not started because other runs have their idempotency keys. The gRPC status has
// the ids in its details, which SDKs convert to an exception.
type CollisionError struct {
	Workflow string
	// IsBulkCall is true if the call can start several runs. Started contains the ids of the runs that were started.
	IsBulkCall bool
	Started    []string
	Collisions []Collision
}

// Error returns a sentence for the caller. It names only the first collision. The details of the status contain all of
// them.
func (e *CollisionError) Error() string { return e.refusal().Error() }

// Unwrap returns the first collision as a refusal, for code that handles all refusals in the same way.
func (e *CollisionError) Unwrap() error { return e.refusal() }

func (e *CollisionError) refusal() *fsm.Refusal {
	return refusal.New(fsm.CodeConflict, "name", e.Workflow, cause.Because(cause.IdempotencyKeyTaken, e.Collisions[0].HolderRunID))
}

// GRPCStatus implements the interface with which gRPC finds the status of an error. SDKs read the ids from the details.
// The text is the same as in Hatchet, the engine that the SDKs were written for.
func (e *CollisionError) GRPCStatus() *status.Status {
	st := status.New(codes.AlreadyExists, "idempotency key collision")
	if e.IsBulkCall {
		all := &compatv1.BulkTriggerIdempotencyCollisionError{SuccessfulWorkflowRunExternalIds: e.Started}
		for _, c := range e.Collisions {
			all.Collisions = append(all.Collisions, &compatv1.IdempotencyCollisionError{ExistingRunExternalId: c.HolderRunID, CollidingRunExternalId: c.RefusedRunID})
		}
		return addStatusDetail(st, all)
	}
	return addStatusDetail(st, &compatv1.IdempotencyCollisionError{ExistingRunExternalId: e.Collisions[0].HolderRunID})
}

func addStatusDetail(st *status.Status, detail protoadapt.MessageV1) *status.Status {
	if full, err := st.WithDetails(detail); err == nil {
		return full
	}
	return st
}
