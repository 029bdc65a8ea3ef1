package rest

import (
	"net/http"
	"net/http/pprof"

	"github.com/limpet-dev/limpet/transport/auth"
)

// registerProfiles adds routes for the runtime's profiles under /debug/pprof, the settings without secrets and the last
// lines of the log. Only operators of the cluster have access: a CPU profile slows the node down, and all of these
// routes reveal data of all tenants.
func (s *server) registerProfiles(handle func(pattern string, h http.HandlerFunc)) {
	text := func(tell func() []byte) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) { s.writeText(w, http.StatusOK, string(tell())) }
	}
	for path, h := range map[string]http.HandlerFunc{
		"/debug/pprof/": pprof.Index, "/debug/pprof/cmdline": pprof.Cmdline, "/debug/pprof/profile": pprof.Profile,
		"/debug/pprof/symbol": pprof.Symbol, "/debug/pprof/trace": pprof.Trace,
		"/debug/log": text(s.LastLines), "/debug/settings": text(s.Settings),
	} {
		handle("GET "+path, func(w http.ResponseWriter, r *http.Request) {
			c, err := s.verifyToken(r)
			if err == nil {
				_, err = s.calls.OperatorTenant(auth.WithClaims(r.Context(), c))
			}
			if err != nil {
				s.sendError(w, r, err)
				return
			}
			h(w, r)
		})
	}
}
