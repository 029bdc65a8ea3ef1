package request

import (
	"context"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// streamedContext is the context of a call that shares a gRPC stream with other calls.
type streamedContext struct {
	warningContext
	call *limpetv1.StreamedCall
}

type streamedCallKey struct{}

// WithStreamedCall returns the context for a call within a stream. Such a call has no headers. So [Header] returns the
// fields of its message, and the caller must add the result of [Warnings] to the answer. ctx must not be the context of
// the stream, or the stream would get the warnings too.
func WithStreamedCall(ctx context.Context, call *limpetv1.StreamedCall) context.Context {
	return &streamedContext{warningContext: warningContext{Context: ctx}, call: call}
}

// Value implements [context.Context].
func (c *streamedContext) Value(key any) any {
	if key == (streamedCallKey{}) {
		return c.call
	}
	return c.warningContext.Value(key)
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
