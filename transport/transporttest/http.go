package transporttest

import (
	"context"
	"errors"
	"net"
	"net/http"
	"testing"
)

// ServeHTTP starts an HTTP server that listens in memory, so that it works in virtual time. The returned client sends
// all requests to this server, whatever their host is. The server stops at the end of the test.
func ServeHTTP(tb testing.TB, h http.Handler) *http.Client {
	tb.Helper()
	const buffer = 1 << 16
	listener := ListenForHTTP(buffer)
	server := &http.Server{Handler: h, ReadHeaderTimeout: Timeout}
	served := make(chan error, 1)
	go func() { served <- server.Serve(listener) }()

	connections := &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return listener.DialContext(ctx) }}
	tb.Cleanup(func() {
		connections.CloseIdleConnections()
		_ = server.Close()
		if err := <-served; !errors.Is(err, http.ErrServerClosed) {
			tb.Error(err)
		}
	})
	return &http.Client{Transport: connections}
}
