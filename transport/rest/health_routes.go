package rest

import (
	"cmp"
	"fmt"
	"net/http"
	"strings"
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
