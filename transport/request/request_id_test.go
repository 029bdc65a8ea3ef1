package request_test

import (
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/request"
)

// An incarnation identifies one start of a worker's process. Published SDKs send none, so release 0.0.1 stored the
// worker's id in its place. The Go client of that release sends its incarnation only with some calls.
func TestCallsWithoutAnIncarnationNeedTheTokenOfTheWorker(t *testing.T) {
	for _, c := range []struct {
		name, token, incarnation string // as stored for the worker
		want                     bool
	}{
		{"a Go worker", "t1", "p1", true},
		{"a Go worker with another token", "t2", "p1", false},
		{"a worker of a published SDK", "t1", "", true},
		{"a worker that release 0.0.1 registered", "", "w", true},
		{"a worker of a published SDK with another token", "t2", "", false},
	} {
		ctx := auth.WithClaims(t.Context(), &auth.Claims{TokenID: "t1"})
		w := &state.Worker{ID: "w", Token: c.token, Incarnation: c.incarnation}
		if got := w.IsSameProcess(request.CallerForWorker(ctx, w)); got != c.want {
			t.Errorf("%s: got accepted %t, want %t", c.name, got, c.want)
		}
	}
}

// A client that repeats a call gets the result of the first call. The result must not be returned to another tenant,
// for another method with the same request id, or for another part of the same call.
func TestRequestIDsDifferByTenantMethodAndPart(t *testing.T) {
	type input struct {
		tenant     state.TenantID
		method, id string
		part       string
	}
	ids := func(r input) (out [2]string) {
		ctx := request.WithID(t.Context(), r.method, &auth.Claims{Tenant: r.tenant, TokenID: "any"}, r.id)
		if r.part != "" {
			ctx = request.WithPart(ctx, []string{r.part})
		}
		for i := range out { // each call has several commands, which need different ids
			var c limpetv1.Command
			request.SetID(ctx, &c)
			if out[i] = string(c.GetRequestId()); out[i] == "" || !c.GetRemember() {
				t.Fatalf("command %d of %+v has no request id, or its result is not stored", i, r)
			}
		}
		return out
	}
	seen := map[string]input{}
	for _, r := range []input{
		{"t", "m", "1", ""}, {"u", "m", "1", ""}, {"t", "n", "1", ""}, {"t", "m", "2", ""}, {"t", "m", "1", "a"}, {"t", "m", "1", "b"}, {"u", "m", "1", "a"},
	} {
		got := ids(r)
		if again := ids(r); again != got {
			t.Errorf("%+v gets other ids when it is repeated", r)
		}
		for _, id := range got {
			if other, ok := seen[id]; ok {
				t.Errorf("%+v has the same id as %+v", r, other)
			}
			seen[id] = r
		}
	}
}
