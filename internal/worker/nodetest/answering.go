package nodetest

import (
	"context"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/limpet-dev/limpet/internal/worker/nodes"
)

// AnsweringNodes returns nodes whose calls do not leave the process, for tests in virtual time. The
// function answer fills in the reply of a call to a node, or returns the error of the call.
func AnsweringNodes(t *testing.T, answer func(node string, request, reply any) error, addrs ...string) *nodes.Set {
	t.Helper()
	set, err := nodes.New(addrs, insecure.NewCredentials(),
		grpc.WithUnaryInterceptor(func(_ context.Context, _ string, request, reply any, cc *grpc.ClientConn, _ grpc.UnaryInvoker, _ ...grpc.CallOption) error {
			return answer(strings.TrimPrefix(cc.Target(), "passthrough:///"), request, reply)
		}))
	if err != nil {
		t.Fatal(err)
	}
	return set
}

// Connect returns a set with the given nodes of the network, which is closed at the end of the test. The first node is
// the current one.
func (w *Network) Connect(t *testing.T, list ...*Node) *nodes.Set {
	t.Helper()
	set, err := nodes.New([]string{list[0].Addr}, insecure.NewCredentials(), w.DialOption())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(set.Close)
	var addrs []string
	for _, n := range list {
		addrs = append(addrs, n.Addr)
	}
	set.SetAddrs(addrs)
	return set
}
