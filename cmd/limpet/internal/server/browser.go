package server

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/internal/net/tlsfiles"
	"github.com/limpet-dev/limpet/internal/net/weborigin"
	"github.com/limpet-dev/limpet/transport/rest"
)

const (
	// maxBrowserConnections leaves room for all watchers and waiting callers of the port.
	maxBrowserConnections = 25_000
	// maxBrowserHeaderBytes leaves room for a ticket, a key, and the cookies that a proxy at the page's own address passes on.
	maxBrowserHeaderBytes = 32 << 10
	// browserSendBuffer limits the kernel's memory for a browser that doesn't read; see limitUnsentBytes.
	browserSendBuffer = 64 << 10
)

// checkBrowser checks the settings of the port for browsers, and completes browser-url. checkAddresses must run first.
func (s *Settings) checkBrowser() error {
	for _, origin := range s.BrowserOrigins {
		if err := s.origins.Add(origin); err != nil {
			return s.invalidSetting("browser-origins", origin, err.Error())
		}
	}
	if s.Browser != "" && len(s.BrowserOrigins) == 0 && s.PortDomain == "" {
		return s.invalidSetting("browser", s.Browser, "needs browser-origins or port-domain; list the origins of your pages, such as https://example.com")
	}
	if s.BrowserURL != "" && s.Browser == "" {
		s.Warnings = append(s.Warnings, "browser-url is set without browser, so this node creates tickets, but only other nodes can accept them")
	}
	if s.BrowserURL == "" && s.Browser != "" {
		s.BrowserURL = s.httpScheme() + s.advertiseBrowser
	}
	if s.BrowserURL == "" {
		if s.PortDomain != "" {
			return s.invalidSetting("port-domain", s.PortDomain, "needs browser, because the port for browsers serves the pages")
		}
		return nil
	}
	u, err := url.Parse(s.BrowserURL)
	isHTTP := err == nil && (u.Scheme == "http" || u.Scheme == "https")
	if !isHTTP || u.Host == "" || u.User != nil || strings.ContainsAny(s.BrowserURL, "?#") {
		return s.invalidSetting("browser-url", s.BrowserURL, "must be a URL with http or https, and without a user or a query, such as https://live.example.com")
	}
	s.BrowserURL = strings.TrimRight(s.BrowserURL, "/")
	isSecure := func(origin string) bool { return strings.HasPrefix(origin, "https://") }
	if u.Scheme == "http" && !tlsfiles.OnLoopback(net.JoinHostPort(u.Hostname(), "0")) && slices.ContainsFunc(s.BrowserOrigins, isSecure) {
		s.Warnings = append(s.Warnings, "browser-url is "+s.BrowserURL+", but browsers don't let pages with https use http; set it to a proxy with TLS")
	}
	return s.checkPortDomain(u)
}

// checkPortDomain checks that browsers can store the cookie of a page, and that no other address of the settings is under the domain.
func (s *Settings) checkPortDomain(browserURL *url.URL) (err error) {
	if s.PortDomain == "" {
		return nil
	}
	if s.portDomain, err = weborigin.ParsePortDomain(s.PortDomain); err != nil {
		return s.invalidSetting("port-domain", s.PortDomain, err.Error())
	}
	if browserURL.Scheme != "https" && !s.portDomain.IsLocal() {
		return s.invalidSetting("port-domain", s.PortDomain,
			"needs a browser-url with https, because browsers store the cookie of a page only with TLS or under localhost; browser-url is "+s.BrowserURL)
	}
	for _, address := range append([]string{browserURL.Host}, s.BrowserOrigins...) {
		if s.portDomain.Contains(strings.TrimRight(address, "/ ")) {
			return s.invalidSetting("port-domain", s.PortDomain,
				"must not contain "+address+" from browser-url or browser-origins, because all hosts under it belong to ports; use a domain that serves nothing else")
		}
	}
	return nil
}

// browserPort is the port for browsers. It has its own connections, so that strangers can't displace workers or backends.
type browserPort struct {
	conns  *netlimit.Pool
	server *http.Server
}

// browserConnections returns the limit for the connections of browsers, which the other ports can't use.
func (s *Settings) browserConnections() int {
	if s.Browser == "" {
		return 0
	}
	return max(1, min(maxBrowserConnections, netlimit.DivideDescriptors().Callers/2))
}

// newBrowserPort returns nil if the port is off.
func (p *program) newBrowserPort(cfg rest.Config) *browserPort {
	if p.settings.Browser == "" {
		return nil
	}
	cfg.Logger = p.log.Named("browser")
	port := &browserPort{
		conns:  netlimit.New(netlimit.Config{Connections: p.settings.browserConnections(), Unauthenticated: p.settings.MaxUnauthenticated, Logger: cfg.Logger}),
		server: netlimit.NewHTTP(rest.NewBrowser(cfg, p.settings.origins), cfg.Logger),
	}
	port.server.MaxHeaderBytes = maxBrowserHeaderBytes
	p.metrics.BrowserConnections.Store(port.conns)
	return port
}

// serveBrowsers accepts connections until the node stops.
func (p *program) serveBrowsers(l net.Listener) error {
	l = p.browser.conns.Listener(smallBufferListener{l})
	if p.certificate != nil {
		l = tls.NewListener(l, p.certificate.PublicConfig("http/1.1"))
	}
	return p.browser.server.Serve(l)
}

// stop closes the port, if it is on. It waits only briefly, because browsers open connections that they never use.
func (b *browserPort) stop(ctx context.Context) {
	const patience = 200 * time.Millisecond
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	if b != nil && b.server.Shutdown(ctx) != nil {
		b.conns.CloseAll()
	}
}

type smallBufferListener struct{ net.Listener }

// Accept implements [net.Listener].
func (l smallBufferListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if tcp, ok := conn.(*net.TCPConn); ok && limitUnsentBytes(tcp, browserSendBuffer) != nil {
		_ = tcp.SetWriteBuffer(browserSendBuffer)
	}
	return conn, err
}
