package transport_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/transport"
)

func TestWarningsOfHTTPAnswerAreLimited(t *testing.T) {
	header := http.Header{}
	ctx := transport.WithHTTPWarnings(t.Context(), header)
	for i := range 100 {
		transport.Warn(ctx, nil, "repeated", fmt.Sprint(i, strings.Repeat("ä", 1000)))
	}
	got := header.Values(limpetv1.HeaderWarning)
	if all := strings.Join(got, ""); len(got) != 8 || len(all) > 8*400 || strings.Count(all, "repeated") != 1 {
		t.Errorf("got %q, want 8 different warnings of up to 400 bytes", got)
	}
}
