package agent

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/worker/nodes"
	"github.com/limpet-dev/limpet/internal/worker/nodetest"
)

// programCall is a call of the program. It ends when ctx is done.
type programCall struct {
	grpc.ServerStream
	ctx     context.Context //nolint:containedctx // the method Context must return it
	request []byte
	// Headers, trailers and content of the response that the program receives.
	header, trailer metadata.MD
	reply           []byte
}

func (c *programCall) Context() context.Context  { return c.ctx }
func (c *programCall) SetTrailer(md metadata.MD) { c.trailer = md }
func (c *programCall) SetHeader(md metadata.MD) error {
	c.header = md
	return nil
}

func (c *programCall) SendMsg(reply any) error {
	c.reply = reply.(*rawMessage).data //nolint:forcetypeassert // the proxy sends only this type
	return nil
}

func (c *programCall) RecvMsg(into any) error {
	into.(*rawMessage).data = c.request //nolint:forcetypeassert // the proxy receives all messages as this type
	return nil
}

// If the program finds no node, it registers again, and must get the same identity.
func TestFailedRegistrationFreesNumber(t *testing.T) {
	testkit.Within(t, 50*time.Millisecond, func(t *testing.T) {
		b := newTestBed(t)
		for _, n := range b.nodes {
			n.FailCalls("Register", slices.Repeat([]error{nodetest.UnavailableError()}, 1000)...)
		}
		request, err := proto.Marshal(&compat.WorkerRegisterRequest{WorkerName: "w"})
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		if err := b.proxy.forwardUnary(&programCall{ctx: ctx, request: request}, methodRegister); status.Code(err) != codes.Unavailable {
			t.Fatalf("a registration without a node got the error %v, want Unavailable", err)
		}
		if len(b.proxy.usedNumbers["w"]) != 0 {
			t.Errorf("numbers are still in use: %v", b.proxy.usedNumbers)
		}
	})
}

// newTestProxy returns a proxy for two nodes. The function node handles their calls.
func newTestProxy(t *testing.T, node grpc.UnaryClientInterceptor) *proxy {
	t.Helper()
	set, err := nodes.New([]string{"a:1", "b:1"}, insecure.NewCredentials(), grpc.WithUnaryInterceptor(node))
	if err != nil {
		t.Fatal(err)
	}
	p := openTestDir(t, t.TempDir(), "gpu-1")
	t.Cleanup(func() {
		set.Close()
		_ = p.close()
	})
	return newProxy(set, p, "t", func() string { return "" }, discardLogger())
}

// A node holds a registration until the identity is free, and other calls during an election. A heartbeat must end
// soon, because a late one is useless.
func TestCallTimeouts(t *testing.T) {
	const s = time.Second
	for method, c := range map[string]struct {
		try, all time.Duration
		code     codes.Code
	}{
		methodRegister:                    {28 * s, 60 * s, codes.Unavailable},
		methodHeartbeat:                   {2 * s, 2 * s, codes.OK},
		"/Dispatcher/SendStepActionEvent": {12 * s, 60 * s, codes.Unavailable},
	} {
		t.Run(method, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var began time.Time
				var tries []time.Duration
				p := newTestProxy(t, func(ctx context.Context, called string, _, _ any, _ *grpc.ClientConn, _ grpc.UnaryInvoker, _ ...grpc.CallOption) error {
					if called != method { // ignore GetPlace, with which the agent asks which process uses the identity
						return nodetest.UnavailableError()
					}
					if len(tries) == 0 {
						began = time.Now()
					}
					tried := time.Now()
					<-ctx.Done()
					tries = append(tries, time.Since(tried))
					return status.FromContextError(ctx.Err()).Err()
				})
				program := &programCall{ctx: t.Context()}
				if err := p.forwardUnary(program, method); status.Code(err) != c.code || len(program.reply) > 0 {
					t.Errorf("got the error %v and the response %q", err, program.reply)
				}
				if took := time.Since(began); took != c.all || tries[0] != c.try {
					t.Errorf("the attempts had the timeouts %v, and all took %v; want %v and %v", tries, took, c.try, c.all)
				}
			})
		})
	}
}

func TestProgramReceivesWholeResponse(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		for _, fails := range []error{nil, status.Error(codes.NotFound, "no such run")} {
			p := newTestProxy(t, func(_ context.Context, _ string, request, reply any, _ *grpc.ClientConn, _ grpc.UnaryInvoker, opts ...grpc.CallOption) error {
				for _, o := range opts {
					switch o := o.(type) {
					case grpc.HeaderCallOption:
						*o.HeaderAddr = metadata.Pairs("h", "1")
					case grpc.TrailerCallOption:
						*o.TrailerAddr = metadata.Pairs("t", "2")
					}
				}
				reply.(*rawMessage).data = append([]byte("to "), request.(*rawMessage).data...) //nolint:forcetypeassert // the proxy sends only this type
				return fails
			})
			program, want := &programCall{ctx: t.Context(), request: []byte("a question")}, "to a question"
			if fails != nil {
				want = ""
			}
			err := p.forwardUnary(program, "/a.Service/Method")
			if status.Code(err) != status.Code(fails) || string(program.reply) != want || !slices.Equal(program.header.Get("h"), []string{"1"}) || !slices.Equal(program.trailer.Get("t"), []string{"2"}) {
				t.Errorf("got the error %v, the response %q, the header %v and the trailer %v", err, program.reply, program.header, program.trailer)
			}
		}
	})
}

func TestUnaryCallKeepsTheRequestIDOfTheProgram(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var sent metadata.MD
		p := newTestProxy(t, func(ctx context.Context, _ string, _, _ any, _ *grpc.ClientConn, _ grpc.UnaryInvoker, _ ...grpc.CallOption) error {
			sent, _ = metadata.FromOutgoingContext(ctx)
			return nil
		})
		ctx := metadata.NewIncomingContext(t.Context(), metadata.Pairs(limpetv1.HeaderRequestID, "own"))
		err := p.forwardUnary(&programCall{ctx: ctx}, "/Dispatcher/SendStepActionEvent")
		if ids := sent.Get(limpetv1.HeaderRequestID); err != nil || len(ids) != 1 || ids[0] != "own" {
			t.Errorf("got the request IDs %q and the error %v, want the program's ID", ids, err)
		}
	})
}

// Nodes refuse a claim with the program's own incarnation, or with the incarnation of an earlier start.
func TestClaimHasTheIncarnationOfTheCurrentStart(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		var sent metadata.MD
		p := newTestProxy(t, func(ctx context.Context, _ string, _, _ any, _ *grpc.ClientConn, _ grpc.UnaryInvoker, _ ...grpc.CallOption) error {
			sent, _ = metadata.FromOutgoingContext(ctx)
			return status.Error(codes.FailedPrecondition, "the larger amount doesn't fit")
		})
		ctx := metadata.NewIncomingContext(t.Context(), metadata.Pairs(limpetv1.HeaderIncarnation, "own"))
		for _, incarnation := range []string{"first", "restarted"} {
			p.recordStart(incarnation, "generation")
			err := p.forwardUnary(&programCall{ctx: ctx}, limpetv1.Member_ClaimResource_FullMethodName)
			if got := sent.Get(limpetv1.HeaderIncarnation); status.Code(err) != codes.FailedPrecondition || !slices.Equal(got, []string{incarnation}) {
				t.Errorf("got the incarnations %q and the error %v, want %q and the node's error", got, err, incarnation)
			}
		}
		select {
		case <-p.fenced:
			t.Error("a failed claim has ended the program")
		default:
		}
	})
}

func TestProgramLearnsNoAddressOfANode(t *testing.T) {
	answer := func(grpcAddr string) *limpetv1.GetNodesResponse {
		return &limpetv1.GetNodesResponse{
			MaxMessage: 7, AcceptsHints: true,
			Nodes: []*limpetv1.MemberNode{{Name: "a", Grpc: grpcAddr, Gossip: "a:4"}, {Name: "b", Grpc: grpcAddr, Http: "b:2"}},
		}
	}
	for _, method := range []string{limpetv1.Member_GetNodes_FullMethodName, limpetv1.Member_DescribeCluster_FullMethodName} {
		t.Run(method, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newTestProxy(t, func(_ context.Context, _ string, _, reply any, _ *grpc.ClientConn, _ grpc.UnaryInvoker, _ ...grpc.CallOption) (err error) {
					reply.(*rawMessage).data, err = proto.Marshal(answer("node:1")) //nolint:forcetypeassert // the proxy receives all messages as this type
					return err
				})
				program := &programCall{ctx: t.Context()}
				if err := p.forwardUnary(program, method); err != nil {
					t.Fatal(err)
				}
				got := &limpetv1.GetNodesResponse{}
				if err := proto.Unmarshal(program.reply, got); err != nil || !proto.Equal(got, answer("")) {
					t.Errorf("got %v and the error %v, want %v", got, err, answer(""))
				}
			})
		})
	}
}
