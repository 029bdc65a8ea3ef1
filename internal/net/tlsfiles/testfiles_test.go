package tlsfiles_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/limpet-dev/limpet/internal/net/tlsfiles"
)

const day = 24 * time.Hour

// testFiles is a directory with the files of an authority, a node and a client.
type testFiles struct {
	dir       string
	authority *tlsfiles.Authority
	log       logBuffer
}

func newTestFiles(t *testing.T) *testFiles {
	t.Helper()
	b := &testFiles{dir: t.TempDir()}
	a, files, err := tlsfiles.NewAuthority("test", time.Now().Add(-day), time.Now().Add(1000*day))
	if err != nil {
		t.Fatal(err)
	}
	b.authority = a
	b.write(t, "ca", files)
	b.issue(t, "node", 100*day, "127.0.0.1", "localhost")
	b.issue(t, "client", 100*day)
	return b
}

func (b *testFiles) file(name string) string { return filepath.Join(b.dir, name) }

func (b *testFiles) write(t *testing.T, name string, f tlsfiles.Files) {
	t.Helper()
	for ending, text := range map[string][]byte{".crt": f.Cert, ".key": f.Key} {
		if err := os.WriteFile(b.file(name+ending), text, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// issue creates a certificate that expires after life. With addresses, it is for a node.
func (b *testFiles) issue(t *testing.T, name string, life time.Duration, addresses ...string) {
	t.Helper()
	f, err := b.authority.Issue(name, addresses, time.Now().Add(-2*day), time.Now().Add(life))
	if err != nil {
		t.Fatal(err)
	}
	b.write(t, name, f)
}

func (b *testFiles) files() tlsfiles.ServerFiles {
	return tlsfiles.ServerFiles{Cert: b.file("node.crt"), Key: b.file("node.key")}
}

func (b *testFiles) server(t *testing.T, files tlsfiles.ServerFiles) *tlsfiles.Server {
	t.Helper()
	s, err := tlsfiles.NewServer(files, hclog.New(&hclog.LoggerOptions{Output: &b.log}), time.Now)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// listen starts a gRPC server without any methods and returns its address. The server uses TLS unless config is nil.
func listen(t *testing.T, config *tls.Config) string {
	t.Helper()
	var opts []grpc.ServerOption
	if config != nil {
		opts = append(opts, grpc.Creds(tlsfiles.ServerCredentials(config, hclog.NewNullLogger())))
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := grpc.NewServer(opts...)
	go func() { _ = s.Serve(l) }()
	t.Cleanup(s.Stop)
	return l.Addr().String()
}

// call makes a gRPC call. If the connection works, the servers from listen return the code Unimplemented.
func call(t *testing.T, addr string, creds credentials.TransportCredentials) error {
	t.Helper()
	conn, err := grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(creds))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	return conn.Invoke(ctx, "/a.Service/Method", &emptypb.Empty{}, &emptypb.Empty{})
}

// logBuffer is a buffer for log output that is safe for concurrent use.
type logBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

// Write implements io.Writer.
func (l *logBuffer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

// String returns the output so far.
func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}
