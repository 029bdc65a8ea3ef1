package main

import (
	"context"
	"io"
	"net"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// fakeConn answers all calls with the same code.
type fakeConn struct {
	grpc.ClientConnInterface

	code codes.Code
	ids  []string
}

func (c *fakeConn) Invoke(ctx context.Context, _ string, _, _ any, _ ...grpc.CallOption) error {
	md, _ := metadata.FromOutgoingContext(ctx)
	c.ids = append(c.ids, md.Get(limpetv1.HeaderRequestID)...)
	if c.code == codes.OK {
		return nil
	}
	return status.Error(c.code, c.code.String())
}

func TestCallsFallBackToNextNode(t *testing.T) {
	for _, c := range []struct {
		codes []codes.Code
		want  codes.Code
		asked int
	}{
		{[]codes.Code{codes.OK, codes.OK}, codes.OK, 1},
		{[]codes.Code{codes.Unavailable, codes.OK}, codes.OK, 2},
		{[]codes.Code{codes.Unavailable, codes.NotFound, codes.OK}, codes.NotFound, 2},
		{[]codes.Code{codes.InvalidArgument, codes.OK}, codes.InvalidArgument, 1},
		{[]codes.Code{codes.Unavailable, codes.Unavailable}, codes.Unavailable, 2},
	} {
		n := failoverConns{}
		var fakes []*fakeConn
		for _, code := range c.codes {
			f := &fakeConn{code: code}
			fakes, n = append(fakes, f), append(n, f)
		}
		err := n.Invoke(t.Context(), "/limpet.v1.Admin/TriggerRun", nil, nil)
		asked, ids := 0, map[string]bool{}
		for _, f := range fakes {
			asked += len(f.ids)
			for _, id := range f.ids {
				ids[id] = true
			}
		}
		if status.Code(err) != c.want || asked != c.asked || len(ids) != 1 {
			t.Errorf("%v: got %v after calls to %d nodes with %d request IDs", c.codes, err, asked, len(ids))
		}
	}
	f := &fakeConn{}
	n := failoverConns{f}
	for range 2 {
		if err := n.Invoke(t.Context(), "/limpet.v1.Admin/TriggerRun", nil, nil); err != nil {
			t.Fatal(err)
		}
	}
	if f.ids[0] == f.ids[1] {
		t.Error("two calls have the same request ID")
	}
}

func TestHintAboutTLSSurvivesAFailedPreface(t *testing.T) {
	t.Parallel()
	for reason, want := range map[string]string{
		"remote error: tls: certificate required; set --tls-cert": "node:1: remote error: tls: certificate required; set --tls-cert",
		"http2: frame too large":                                  "node:1: the server does not speak gRPC; use the gRPC port of a node, which is 7077 by default, not its HTTP port",
	} {
		failure := status.Errorf(codes.Unavailable, "connection error: desc = %q", "error reading server preface: "+reason)
		if got := errorFromStatus(failure, []string{"node:1"}).Error(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// A proxy ends its connections to a node that it has found frozen.
func TestCommandConnectsAgainIfAProxyEndsTheFirstConnection(t *testing.T) {
	t.Parallel()
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer()
	t.Cleanup(server.Stop)
	limpetv1.RegisterAdminServer(server, &leveledNode{})
	go func() {
		if first, err := listener.Accept(); err == nil {
			const greetingBytes = 24 + 9 // the preface of HTTP/2, and the header of its first frame
			_, _ = io.ReadAtLeast(first, make([]byte, 1024), greetingBytes)
			_ = first.Close()
		}
		_ = server.Serve(listener)
	}()
	runSuccessfully(t, "cluster", "status", "--addr", listener.Addr().String(), "--token", "x")
}
