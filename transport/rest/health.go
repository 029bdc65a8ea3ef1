package rest

import (
	"cmp"
	"fmt"
	"net/http"
	"net/http/pprof"
	"strings"

	"github.com/limpet-dev/limpet/transport/auth"
)

// serveLiveness answers 200 as long as the process runs.
func (s *server) serveLiveness(w http.ResponseWriter, _ *http.Request) {
	s.writeText(w, http.StatusOK, "ok\n")
}

// serveReadiness answers 200 while the node can serve requests. With ?leader, only the leader answers 200. With
// ?verbose, the answer lists all checks.
func (s *server) serveReadiness(w http.ResponseWriter, r *http.Request) {
	query := r.URL.Query()
	var report strings.Builder
	fault := ""
	check := func(name, wrong string) {
		writeCheck(&report, name, wrong)
		fault = cmp.Or(fault, wrong)
	}
	ok, reason := s.Ready()
	if !ok && reason == "" {
		reason = "the node gave no reason"
	}
	if ok {
		reason = ""
	}
	if query.Has("verbose") {
		for _, c := range s.Checks() {
			wrong := c.Wrong
			if wrong != "" && c.Next != "" {
				wrong += "; next: " + c.Next
			}
			writeCheck(&report, c.Name, wrong)
		}
	}
	check("ready", reason)
	if query.Has("leader") {
		check("leader", s.notLeaderReason(r))
	}
	status, text := http.StatusOK, "ok\n"
	if fault != "" {
		status, text = http.StatusServiceUnavailable, "not ready: "+fault+"\n"
	}
	if query.Has("verbose") {
		fmt.Fprintf(&report, "node %s\nversion %s\nseq %d\n", s.Backend.Name(), s.Version, s.Backend.View().Seq())
		text = report.String() + text
	}
	s.writeText(w, status, text)
}

// writeCheck writes the line for one check. wrong describes why the check failed, and is empty if it succeeded.
func writeCheck(to *strings.Builder, name, wrong string) {
	if wrong == "" {
		fmt.Fprintf(to, "[+] %s ok\n", name)
		return
	}
	fmt.Fprintf(to, "[-] %s: %s\n", name, wrong)
}

// notLeaderReason returns why this node does not count as the leader, or "" if it is the leader.
func (s *server) notLeaderReason(r *http.Request) string {
	status, err := s.clusterStatus.get(r.Context())
	switch {
	case err != nil:
		return "could not find out which node is the leader: " + err.Error()
	case status.Leader == "":
		return "the cluster has no leader"
	case status.Leader != s.Backend.Name():
		return fmt.Sprintf("the leader is %s, and this node is %s", status.Leader, s.Backend.Name())
	default:
		return ""
	}
}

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
