package member

import (
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// ErrKilledByTest ends the stream of a worker that package limpettest has killed. The worker stops without a drain, and saves
// nothing.
var ErrKilledByTest = status.Error(codes.PermissionDenied, "limpettest: the worker was killed")
