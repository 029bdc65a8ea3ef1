package rpc_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/limpet-dev/limpet/api/compat"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// openCall starts a call of any method and sends no message.
func openCall(ctx context.Context, tb testing.TB, conn *grpc.ClientConn, method string) grpc.ClientStream {
	tb.Helper()
	stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, method)
	if err != nil {
		tb.Fatal(err)
	}
	return stream
}

func TestTokenIsCheckedBeforeMessage(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		node := transporttest.New(t, transporttest.Config{}).Nodes[0]
		for token, header := range map[string]string{"": "", "a.b": "Bearer a.b"} {
			conn := node.Dial(t, token)
			for _, method := range []string{"/Dispatcher/Heartbeat", "/Dispatcher/ListenV2", "/Dispatcher/SubscribeToWorkflowRuns", "/Dispatcher/None"} {
				err := openCall(transporttest.Context(t), t, conn, method).RecvMsg(&compat.HeartbeatResponse{})
				if want := tokenError(node, header); !want.Matches(err) {
					t.Errorf("%s with the token %q: %v, want %+v", method, token, err, want)
				}
			}
		}
	})
}

func TestConnectionsAreCountedByToken(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		node := transporttest.New(t, transporttest.Config{}).Nodes[0]
		for _, token := range []string{node.Token(t, auth.RoleSDK), "a.b", ""} {
			_, _ = compat.NewDispatcherClient(node.Dial(t, token)).GetVersion(transporttest.Context(t), &compat.GetVersionRequest{})
		}
		if c := node.Connections.Counts(); c.Open != 3 || c.Unauthenticated != 2 {
			t.Errorf("got %d connections, %d of them without a valid token; want 3 and 2", c.Open, c.Unauthenticated)
		}
	})
}

func TestUnknownMethodNamesAreNotStored(t *testing.T) {
	testkit.Within(t, 5*time.Second, func(t *testing.T) { // each read from a connection without a token waits for a millisecond
		node := transporttest.New(t, transporttest.Config{}).Nodes[0]
		for _, token := range []string{"", node.Token(t, auth.RoleSDK)} {
			conn := node.Dial(t, token)
			for i := range 50 {
				method := fmt.Sprintf("/MadeUp%d/%s", i, strings.Repeat("x", 10_000))
				if err := openCall(transporttest.Context(t), t, conn, method).RecvMsg(&compat.HeartbeatResponse{}); len(err.Error()) > 1000 {
					t.Fatalf("got an error of %d bytes", len(err.Error()))
				}
			}
		}
		if page := transporttest.MetricsText(t, node.Metrics); strings.Contains(page, "MadeUp") {
			t.Errorf("an invented name is in\n%s", page)
		}
		for _, code := range []string{"Unauthenticated", "Unimplemented"} {
			if n := transporttest.MetricValue(t, node.Metrics, `limpet_calls_total{code="`+code+`",method="unregistered"}`); n != 50 {
				t.Errorf("got %v calls that ended with %s, want 50", n, code)
			}
		}
	})
}

func TestHeaderSizeIsLimited(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		node := transporttest.New(t, transporttest.Config{}).Nodes[0]
		client := node.Client(t)
		for size, ok := range map[int]bool{30 << 10: true, 100 << 10: false} {
			ctx := metadata.AppendToOutgoingContext(transporttest.Context(t), "x-large", strings.Repeat("x", size))
			if _, err := client.Dispatcher.GetVersion(ctx, &compat.GetVersionRequest{}); (err == nil) != ok {
				t.Errorf("headers of %d bytes: %v", size, err)
			}
		}
	})
}
