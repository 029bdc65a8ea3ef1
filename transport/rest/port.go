package rest

import (
	"cmp"
	"net/http"
	"net/url"
	"strings"

	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/metrics"
	"github.com/limpet-dev/limpet/transport/port"
)

const (
	portPrefix    = "/api/v1/port/"
	portRoute     = "ANY " + portPrefix + "{class}/{key}/{port}/{path}" // its row in the policy
	portRouteHint = "use " + portPrefix + "CLASS/KEY/PORT/PATH with an escaped key"
)

// servePort forwards a request with a token to the port of an instance. It ignores the dashboard's cookie, because any page could
// make a browser send it.
func (s *server) servePort(w http.ResponseWriter, r *http.Request) {
	to, err := s.admitToPort(r)
	if err == nil {
		s.Ports.Forward(w, r, to)
		return
	}
	s.Metrics.Ports.CountRequest(metrics.PortRefused)
	h := w.Header()
	port.MarkRefused(h)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cache-Control", "no-store")
	s.sendError(w, r, err)
}

func (s *server) admitToPort(r *http.Request) (port.Request, error) {
	if why := s.Outside(); why != "" {
		return port.Request{}, apierror.Unavailable("%s", why)
	}
	r.Pattern = portRoute
	claims, err := s.verifyToken(r)
	if err != nil {
		return port.Request{}, err
	}
	p, err := parsePortPath(port.RawPath(r.URL))
	return port.Request{
		Key: state.NewKeyID(claims.Tenant, p.class, p.key), Port: p.port, Path: p.rest, Prefix: p.prefix,
		Scheme: schemeAt(r.Host, s.ServerURL), CheckCaller: func() error { return s.Verifier.CheckValid(claims) },
	}, err
}

// schemeAt returns the scheme of serverURL if host, from a request, names the same host and TCP port. Otherwise, it returns "".
func schemeAt(host, serverURL string) string {
	u, err := url.Parse(serverURL)
	if err != nil || (u.Scheme != "http" && u.Scheme != "https") {
		return ""
	}
	defaultPort := ":80"
	if u.Scheme == "https" {
		defaultPort = ":443"
	}
	if !strings.EqualFold(strings.TrimSuffix(host, defaultPort), strings.TrimSuffix(u.Host, defaultPort)) {
		return ""
	}
	return u.Scheme
}

// portPath is the path of a request for a port.
type portPath struct {
	class, key, port string
	// prefix ends with the port's name, and rest is the path that the server gets. Both are escaped as the caller has sent them.
	prefix, rest string
}

// parsePortPath splits an escaped path that begins with portPrefix. It cleans nothing, because the server decides what its paths mean.
func parsePortPath(escaped string) (portPath, error) {
	var names [3]string
	rest := escaped[len(portPrefix)-1:]
	for i := range names {
		segment, _, _ := strings.Cut(strings.TrimPrefix(rest, "/"), "/")
		if segment == "" || segment == "." || segment == ".." {
			return portPath{}, input.Invalid("path", escaped, `must name a class, a key and a port, none of which is "." or ".."`, portRouteHint)
		}
		names[i], _ = url.PathUnescape(segment) // the server has already checked the escapes
		rest = rest[1+len(segment):]
	}
	p := portPath{class: names[0], key: names[1], port: names[2], prefix: escaped[:len(escaped)-len(rest)], rest: cmp.Or(rest, "/")}
	if strings.Contains(p.class, "/") { // it would move the border between the class and the key in a [state.KeyID]
		return portPath{}, input.Invalid("class", p.class, "must not contain a slash", portRouteHint)
	}
	return p, cmp.Or(input.Name("class", p.class), input.Text("key", p.key, definition.MaxStickyKeyBytes), input.Name("port", p.port))
}
