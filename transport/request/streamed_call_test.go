package request_test

import (
	"slices"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/transport/request"
)

func TestStreamedCallHasItsOwnHeadersAndWarnings(t *testing.T) {
	ctx := request.WithStreamedCall(t.Context(), &limpetv1.StreamedCall{RequestId: "id", Incarnation: "process", CallTimes: "1,2,3"})
	for name, want := range map[string]string{
		limpetv1.HeaderRequestID: "id", limpetv1.HeaderIncarnation: "process", limpetv1.HeaderCallTimes: "1,2,3", limpetv1.HeaderUserAgent: "",
	} {
		if got := request.Header(ctx, name); got != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
	request.Warn(request.WithGRPCWarnings(ctx), nil, "a", "b", "a")
	if got := request.Warnings(ctx); !slices.Equal(got, []string{"a", "b"}) {
		t.Errorf("got the warnings %q, want a and b", got)
	}
}
