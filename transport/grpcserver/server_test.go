package grpcserver_test

import (
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// If the method name of a call is malformed, gRPC itself answers the call, without checking the token. Its answer
// contains the name. HTTP/2 compresses a repeated name to a few bytes, so a client could get 60 KiB for each of these
// small calls.
func TestMalformedMethodNameClosesConnection(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := transporttest.New(t, transporttest.Config{})
		for _, method := range []string{"x", "/x", strings.Repeat("x", 10_000)} {
			err := c.Nodes[0].Dial(t, "").Invoke(transporttest.Context(t), method, &emptypb.Empty{}, &emptypb.Empty{})
			if got := status.Convert(err); got.Code() != codes.Unavailable {
				t.Errorf("method %.20q: got %s, %.100s; want a closed connection", method, got.Code(), got.Message())
			}
		}
	})
}
