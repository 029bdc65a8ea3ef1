package request

import (
	"context"
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// StreamedContext is the context of a call that shares a gRPC stream with other calls. Such a call has no headers, so
// [Header] returns the fields of its message, and the context collects the texts of [Warn] for its answer.
type StreamedContext struct {
	warningContext
	call *limpetv1.StreamedCall
}

type streamedCallKey struct{}

// NewStreamedContext returns the context for a call. The parent must not be the context of the stream.
func NewStreamedContext(parent context.Context, call *limpetv1.StreamedCall) *StreamedContext {
	return &StreamedContext{warningContext: warningContext{Context: parent}, call: call}
}

// Value implements [context.Context].
func (c *StreamedContext) Value(key any) any {
	if key == (streamedCallKey{}) {
		return c.call
	}
	return c.warningContext.Value(key)
}

// Warnings returns the warnings for the answer.
func (c *StreamedContext) Warnings() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.texts)
}

// streamedHeader returns the field of a call that replaces a header, or "" if no field does.
func streamedHeader(call *limpetv1.StreamedCall, name string) string {
	switch name {
	case limpetv1.HeaderRequestID:
		return call.GetRequestId()
	case limpetv1.HeaderIncarnation:
		return call.GetIncarnation()
	case limpetv1.HeaderCallTimes:
		return call.GetCallTimes()
	}
	return ""
}
