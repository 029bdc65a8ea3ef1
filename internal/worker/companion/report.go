package companion

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"log/slog"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/tlsfiles"
	"github.com/limpet-dev/limpet/internal/worker/nodes"
)

const (
	// reportTimeout limits how long a companion outlives its parent. Without a report, the lease expires.
	reportTimeout  = 10 * time.Second
	maxReportPause = 200 * time.Millisecond
)

// reportExit sends the report to all nodes at once, so that a dead or frozen node costs no time. The cluster ignores repeats.
// It returns when one node has accepted the report, when all nodes have refused it, or after reportTimeout.
func reportExit(ctx context.Context, set *nodes.Set, token string, report *limpetv1.ReportExitRequest) {
	ctx, cancel := context.WithTimeout(metadata.AppendToOutgoingContext(ctx, "authorization", "bearer "+token), reportTimeout)
	defer cancel()
	var calls sync.WaitGroup
	for _, conn := range set.All() { //nolint:contextcheck // the search for another node belongs to the connection
		calls.Go(func() {
			var backoff nodes.Backoff
			for {
				conn.ReconnectNow()
				_, err := limpetv1.NewMemberClient(conn).ReportExit(ctx, report)
				if err == nil {
					cancel()
				}
				// A refusal doesn't end the other calls: an address such as 127.0.0.1 can lead to another cluster from here.
				if isRefusal(err) || !backoff.Wait(ctx, maxReportPause) {
					return
				}
			}
		})
	}
	calls.Wait()
}

func isRefusal(err error) bool {
	switch status.Code(err) {
	case codes.NotFound, codes.Unauthenticated, codes.PermissionDenied, codes.InvalidArgument, codes.Unimplemented:
		return true
	default:
		return false
	}
}

// newNodes returns the nodes without connecting to them. Like the libraries, it ignores HTTP proxies.
func (c *config) newNodes(log *slog.Logger) (*nodes.Set, error) {
	addrs := make([]string, len(c.Addresses))
	for i, addr := range c.Addresses {
		addrs[i] = withPort(addr)
	}
	return nodes.New(addrs, tlsfiles.Credentials(c.TLS.loader(log)), grpc.WithNoProxy())
}

// withPort adds the default port of the libraries to an address without a port.
func withPort(addr string) string {
	if _, _, err := net.SplitHostPort(addr); err != nil {
		return addr + ":443"
	}
	return addr
}

// loader returns a function that reads the files for a new connection, or nil for plain text. Unreadable files fail only the
// connection, because a restarted companion must still answer pings.
func (s *tlsSettings) loader(log *slog.Logger) func() *tls.Config {
	if s == nil {
		return nil
	}
	files := tlsfiles.Settings{TLS: "true", CA: s.CA, ServerName: s.ServerName}
	if s.Cert != "" {
		files.Cert, files.Key = s.Cert, cmp.Or(s.Key, s.Cert) // Python accepts one file with both
	}
	defaultRoots := sync.OnceValue(func() *x509.CertPool {
		pool, err := x509.SystemCertPool()
		if err != nil {
			pool = x509.NewCertPool()
		}
		pool.AppendCertsFromPEM([]byte(s.Authorities))
		return pool
	})
	var mu sync.Mutex
	var load func() *tls.Config
	return func() *tls.Config {
		mu.Lock()
		defer mu.Unlock()
		if load == nil {
			var err error
			if load, err = files.Config(); err != nil {
				log.Warn("failed to read the TLS files", "error", err)
				return &tls.Config{RootCAs: x509.NewCertPool()} // trusts no server
			}
		}
		cfg := load().Clone()
		if s.CA == "" && s.Authorities != "" {
			cfg.RootCAs = defaultRoots()
		}
		cfg.MinVersion = tls.VersionTLS12 // the libraries accept a proxy with this version
		return cfg
	}
}
