package tunnel_test

import (
	"context"
	"io"
	"net"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/tunnel"
)

type grpcNode struct {
	limpetv1.UnimplementedMemberServer

	sessions chan *tunnel.Session
}

func (n grpcNode) OpenTunnel(stream grpc.BidiStreamingServer[limpetv1.TunnelData, limpetv1.TunnelData]) error {
	session, err := tunnel.NewOpener(tunnel.NewConn(stream, nil))
	if err == nil {
		n.sessions <- session
		<-session.Done()
	}
	return err
}

// connectThroughGRPC returns the two ends of a connection through a tunnel on loopback, with the windows of a node and a worker.
func connectThroughGRPC(b *testing.B) (caller, server net.Conn) {
	b.Helper()
	listener, err := new(net.ListenConfig).Listen(b.Context(), "tcp", "127.0.0.1:0")
	check(b, err)
	node, service := grpc.NewServer(grpc.StaticStreamWindowSize(64<<10), grpc.StaticConnWindowSize(4<<20)), grpcNode{sessions: make(chan *tunnel.Session)}
	limpetv1.RegisterMemberServer(node, service)
	go func() { _ = node.Serve(listener) }()
	b.Cleanup(node.Stop)
	conn, err := grpc.NewClient("passthrough:///"+listener.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy(),
		grpc.WithStaticStreamWindowSize(4<<20), grpc.WithStaticConnWindowSize(4<<20))
	check(b, err)
	b.Cleanup(func() { _ = conn.Close() })
	stream, err := limpetv1.NewMemberClient(conn).OpenTunnel(b.Context())
	check(b, err)
	acceptor, err := tunnel.NewAcceptor(tunnel.NewConn(stream, nil))
	check(b, err)
	near, server := tcpPairs(b)()
	b.Cleanup(func() { _ = server.Close() })
	go func() {
		_ = acceptor.Serve(func(context.Context, *limpetv1.PortRequest) (*limpetv1.PortAnswer, net.Conn) {
			return &limpetv1.PortAnswer{Outcome: limpetv1.PortAnswer_CONNECTED}, near
		})
	}()
	caller, _, err = (<-service.sessions).Open(b.Context(), &limpetv1.PortRequest{})
	check(b, err)
	return caller, server
}

func BenchmarkRoundTrip(b *testing.B) {
	caller, server := connectThroughGRPC(b)
	go func() { _, _ = tunnel.Copy(server, server) }()
	for data := make([]byte, 200); b.Loop(); {
		_, err := caller.Write(data)
		check(b, err)
		_, err = io.ReadFull(caller, data)
		check(b, err)
	}
}

func BenchmarkDownload(b *testing.B) {
	caller, server := connectThroughGRPC(b)
	benchmarkBulk(b, caller, server)
}

func BenchmarkUpload(b *testing.B) {
	caller, server := connectThroughGRPC(b)
	benchmarkBulk(b, server, caller)
}

func benchmarkBulk(b *testing.B, reader, writer net.Conn) {
	b.Helper()
	const size = 1 << 20
	go func() {
		for data := make([]byte, size); ; {
			if _, err := writer.Write(data); err != nil {
				return
			}
		}
	}()
	b.SetBytes(size)
	for data := make([]byte, size); b.Loop(); {
		_, err := io.ReadFull(reader, data)
		check(b, err)
	}
}
