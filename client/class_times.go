package limpet

import (
	"context"
	"strconv"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/metadata"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// callPart is a field of [limpetv1.CallTimes], which defines the parts.
type callPart int

const (
	loadPart callPart = iota
	methodPart
	savePart
)

// callTimes contains the microseconds that an attempt of a call or of a free run has spent on each part. Other work has a nil
// *callTimes, whose methods do nothing.
type callTimes [savePart + 1]atomic.Int64

// addSince adds a step that has just ended.
func (t *callTimes) addSince(part callPart, began time.Time) { t.add(part, time.Since(began)) }

// add adds a step, which counts as at least a microsecond.
func (t *callTimes) add(part callPart, d time.Duration) {
	if t != nil {
		t[part].Add(max(1, d.Microseconds()))
	}
}

// withHeader returns the context for the report that ends the attempt.
func (t *callTimes) withHeader(ctx context.Context) context.Context {
	if t == nil {
		return ctx
	}
	text := make([]byte, 0, 32)
	for part := range t {
		text = append(strconv.AppendInt(text, t[part].Load(), 10), ',')
	}
	return metadata.AppendToOutgoingContext(ctx, limpetv1.HeaderCallTimes, string(text[:len(text)-1]))
}
