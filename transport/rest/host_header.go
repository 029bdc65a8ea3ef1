package rest

import (
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
)

// checkHost rejects requests whose Host header is not in the Hosts setting, if there is one. This prevents DNS
// rebinding: a foreign web page makes its own name resolve to this node, and reads the paths that need no token through
// the browser of somebody inside the network. The attack does not work with IP addresses or localhost, so they are
// always accepted.
func (s *server) checkHost(next http.Handler) http.Handler {
	if len(s.Hosts) == 0 {
		return next
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		host := r.Host
		if h, _, err := net.SplitHostPort(host); err == nil {
			host = h
		}
		host = strings.TrimSuffix(strings.ToLower(host), ".")
		_, err := netip.ParseAddr(strings.Trim(host, "[]"))
		if err != nil && host != "localhost" && !slices.ContainsFunc(s.Hosts, func(h string) bool { return strings.EqualFold(h, host) }) {
			s.sendError(w, r, &httpError{http.StatusMisdirectedRequest, "this node does not accept the host name in the Host header; add the name to the setting http-hosts, or use the node's IP address"})
			return
		}
		next.ServeHTTP(w, r)
	})
}
