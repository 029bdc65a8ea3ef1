package rest

import (
	"context"
	"io"
	"net/http"
	"net/netip"

	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
)

// withBudget makes the handler of a route use the budget for expensive work, unless the policy in package auth lists
// the route as cheap. Until the token of a request is verified, the work is charged to the client's network.
func (s *server) withBudget(pattern string, h http.HandlerFunc) http.HandlerFunc {
	cost := auth.CostOf(pattern)
	if cost == auth.Cheap {
		return h
	}
	open := auth.RequiredPermissions(pattern) == auth.Open
	return func(w http.ResponseWriter, r *http.Request) {
		ctx, end := s.Budget.Begin(r.Context(), cpubudget.Caller{Address: clientNetwork(r)})
		defer end()
		r = r.WithContext(ctx)
		r.Body = &budgetBody{r.Body, ctx}
		if open && cost == auth.Expensive && r.Method == http.MethodGet {
			if err := cpubudget.Acquire(ctx); err != nil {
				s.sendError(w, r, err)
				return
			}
		}
		h(&budgetWriter{w, ctx}, r)
	}
}

// clientNetwork returns the network that a request comes from. It does not return the exact address, because a client
// can have many addresses in its network.
func clientNetwork(r *http.Request) string {
	at, err := netip.ParseAddrPort(r.RemoteAddr)
	if err != nil {
		return r.RemoteAddr
	}
	return netlimit.SiteOf(at.Addr()).String()
}

// budgetBody and budgetWriter give back the request's permit for expensive work while they wait for the network, so
// that a slow caller does not block others.
type budgetBody struct {
	io.ReadCloser
	ctx context.Context //nolint:containedctx // the context of the request
}

// Read implements [io.Reader].
func (b *budgetBody) Read(p []byte) (int, error) {
	cpubudget.Release(b.ctx)
	return b.ReadCloser.Read(p)
}

type budgetWriter struct {
	http.ResponseWriter
	ctx context.Context //nolint:containedctx // the context of the request
}

// Write implements [io.Writer].
func (w *budgetWriter) Write(p []byte) (int, error) {
	cpubudget.Release(w.ctx)
	return w.ResponseWriter.Write(p)
}

// Unwrap lets [http.ResponseController] find the original writer.
func (w *budgetWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// errBodyTooSlow is the error for a body that was not read within the time limit of the port. The client should repeat the
// request, because this node may have been the slow side.
var errBodyTooSlow = apierror.Unavailable("the body of the request did not arrive in time; send the request again")
