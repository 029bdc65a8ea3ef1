package member

import (
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// This file has the ways in which package limpettest controls a worker.

// ErrKilledByTest ends the stream of a worker that package limpettest has killed. The worker stops without a drain, and saves
// nothing.
var ErrKilledByTest = status.Error(codes.PermissionDenied, "limpettest: the worker was killed")

// ReloadsKey is a key in the context of a worker that package limpettest runs. Its value is a func(instance any, callNumber int) bool,
// which reports whether the state of a stored class must be decoded again before a call. The first call has the number 1.
type ReloadsKey struct{}

// DiskKey is a key in the context of a worker that package limpettest runs. Its value replaces workerdisk.Open.
type DiskKey struct{}
