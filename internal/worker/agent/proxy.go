package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	_ "google.golang.org/grpc/encoding/gzip" // some SDKs compress messages
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/internal/worker/nodes"
)

const (
	maxMessage = 64 << 20
	// maxPause limits the pause between two attempts to call a node.
	maxPause = 500 * time.Millisecond
)

// gRPC methods for which the agent does more than forward the call.
const (
	methodRegister    = "/Dispatcher/Register"
	methodListen      = "/Dispatcher/Listen"
	methodListenV2    = "/Dispatcher/ListenV2"
	methodHeartbeat   = "/Dispatcher/Heartbeat"
	methodUnsubscribe = "/Dispatcher/Unsubscribe"
	methodResults     = "/Dispatcher/SubscribeToWorkflowRuns"
	methodSteps       = "/v1.V1Dispatcher/DurableTask"
)

// proxy is the local gRPC server to which the program connects. It forwards the calls to the nodes.
type proxy struct {
	nodes   *nodes.Set
	log     *slog.Logger
	dataDir *dataDir
	token   string // token that the program must send
	// gossipName returns the name of this process in gossip.
	gossipName func() string
	// onServing is called when a worker can get tasks. It is nil, except in `limpet dev`.
	onServing func(workerName string)
	// attempts is nil, except in `limpet dev`.
	attempts *attemptObserver
	// streamingMethods contains the full names of all streaming methods. The proxy forwards all other calls as unary
	// calls.
	streamingMethods map[string]bool
	// stepStreams has the program's open streams for durable tasks as its keys.
	stepStreams sync.Map

	mu              sync.Mutex
	programHasEnded bool // the program has ended, so no more streams may be opened
	// heardAt is the time of the latest heartbeat since the start of the program. It is zero for SDKs that send none.
	heardAt     time.Time
	incarnation string
	generation  string
	workers     map[string]*localWorker
	// usedNumbers contains the numbers of the program's current workers: by the name of the worker, then by its number.
	// The values are the labels, actions and slots with which the worker has registered.
	usedNumbers map[string]map[int][]string
	// fenced is closed when another process has replaced the program.
	fenced     chan struct{}
	fencedOnce sync.Once
}

// localWorker is a worker that the program has registered since its latest start.
type localWorker struct {
	id           string
	unsubscribed bool
	// hasServedKeys is true if the worker has received a task with a sticky key.
	hasServedKeys bool
	// hasStateInMemory is true if the worker's labels make each drain hand over its keys.
	hasStateInMemory bool
	// mayExchangePins is true if the worker's pins survive a restart, and the agent has chosen its identity.
	mayExchangePins bool
	// name and number determine the identity of the worker.
	name   string
	number int
	// openStreams counts the worker's assignment streams. An old one can still be open when its replacement starts.
	openStreams int
	// stop ends the assignment stream of the worker.
	stop context.CancelFunc
}

func newProxy(set *nodes.Set, p *dataDir, token string, member func() string, log *slog.Logger) *proxy {
	x := &proxy{nodes: set, dataDir: p, token: token, gossipName: member, log: log, streamingMethods: map[string]bool{}, workers: map[string]*localWorker{}, usedNumbers: map[string]map[int][]string{}, fenced: make(chan struct{})}
	for _, d := range []*grpc.ServiceDesc{
		&compat.Dispatcher_ServiceDesc, &compat.WorkflowService_ServiceDesc, &compat.EventsService_ServiceDesc,
		&compatv1.AdminService_ServiceDesc, &compatv1.V1Dispatcher_ServiceDesc, &limpetv1.Member_ServiceDesc,
	} {
		for _, s := range d.Streams {
			x.streamingMethods["/"+d.ServiceName+"/"+s.StreamName] = true
		}
	}
	return x
}

// server returns the gRPC server for the program.
func (p *proxy) server() *grpc.Server {
	return grpc.NewServer(
		grpc.Creds(netlimit.Credentials(insecure.NewCredentials())),
		grpc.ForceServerCodecV2(rawCodec{}), grpc.UnknownServiceHandler(p.checkToken),
		grpc.MaxRecvMsgSize(maxMessage), grpc.MaxSendMsgSize(maxMessage),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: time.Second, PermitWithoutStream: true}),
	)
}

// recordStart prepares the proxy for a new start of the program. It forgets the workers of the previous start, which
// must have ended. The incarnation identifies the new start, and the generation the state that the workers keep between
// tasks.
func (p *proxy) recordStart(incarnation, generation string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.heardAt = time.Time{}
	p.programHasEnded, p.incarnation, p.generation = false, incarnation, generation
	p.workers, p.usedNumbers = map[string]*localWorker{}, map[string]map[int][]string{}
}

// closeStreams closes the assignment streams after the program has ended. Otherwise, the agent would open them again at
// another node, and the cluster would believe that the workers are alive.
func (p *proxy) closeStreams() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.programHasEnded = true
	for _, w := range p.workers {
		if w.stop != nil {
			w.stop()
		}
	}
}

func (p *proxy) currentIncarnation() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.incarnation
}

// activeWorkers returns the IDs of the workers that the program has registered since its latest start and that have not
// unsubscribed. It also returns the incarnation, which identifies this start.
func (p *proxy) activeWorkers() (incarnation string, workers []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for id, w := range p.workers {
		if !w.unsubscribed {
			workers = append(workers, id)
		}
	}
	slices.Sort(workers)
	return p.incarnation, workers
}

// handle forwards any call of the program to the nodes.
func (p *proxy) handle(_ any, stream grpc.ServerStream) error {
	method, ok := grpc.MethodFromServerStream(stream)
	if !ok {
		return status.Error(codes.Internal, "the agent could not find the name of the called method")
	}
	if p.attempts != nil {
		stream = &observedStream{ServerStream: stream, method: method, attempts: p.attempts}
	}
	switch {
	case method == methodListenV2 || method == methodListen:
		return p.forwardAssignments(stream, method)
	case method == methodResults:
		return p.forwardResults(stream, method)
	case method == methodSteps:
		return p.forwardSteps(stream)
	case method == limpetv1.Member_StreamCalls_FullMethodName:
		// The agent must add its incarnation to each call.
		return status.Error(codes.Unimplemented, "the agent forwards only separate calls")
	case method == limpetv1.Member_OpenTunnel_FullMethodName:
		return p.forwardTunnel(stream, method)
	case p.streamingMethods[method]:
		return p.forwardStream(stream, method)
	default:
		return p.forwardUnary(stream, method)
	}
}

// outgoingContext returns the context for a call to a node. It contains the headers of the program's call, except those
// about the connection. The parameter extra contains names and values of additional headers.
func outgoingContext(ctx context.Context, extra ...string) context.Context {
	in, _ := metadata.FromIncomingContext(ctx)
	out := metadata.MD{}
	for k, v := range maps.All(in) {
		if k == "user-agent" || k == "content-type" || strings.HasPrefix(k, ":") || strings.HasPrefix(k, "grpc-") {
			continue
		}
		out[k] = v
	}
	// Nodes answer some SDKs differently, and identify them by this header.
	if agent := in.Get("user-agent"); len(agent) > 0 {
		out.Set(limpetv1.HeaderUserAgent, agent[0])
	}
	for i := 0; i+1 < len(extra); i += 2 {
		if extra[i+1] != "" {
			out.Set(extra[i], extra[i+1])
		}
	}
	return metadata.NewOutgoingContext(ctx, out)
}

// isRetryable reports whether a call that failed with err should be repeated at another node.
func isRetryable(err error) bool {
	switch status.Code(err) {
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.Aborted:
		return true
	default:
		return false
	}
}

// isStreamBreak reports whether a long stream that ended with err should be opened again. Load balancers end streams
// with other codes than nodes do: gRPC reports most resets of a stream as Internal, and most HTTP errors as Unknown or
// Internal.
func isStreamBreak(err error) bool {
	return isRetryable(err) || status.Code(err) == codes.Internal || status.Code(err) == codes.Unknown
}

// backoff waits between attempts, for at most maxPause. The method wait returns false if ctx is done.
type backoff struct{ nodes.Backoff }

func (b *backoff) wait(ctx context.Context) bool { return b.Wait(ctx, maxPause) }

// forwardStream forwards a stream of any kind to one node. If the node fails, the program's stream ends too.
func (p *proxy) forwardStream(stream grpc.ServerStream, method string) error {
	ctx, cancel := context.WithCancel(outgoingContext(stream.Context()))
	defer cancel()
	conn, err := p.nodes.Get()
	if err != nil {
		return status.Error(codes.Unavailable, err.Error())
	}
	up, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, method, grpc.ForceCodecV2(rawCodec{}), grpc.WaitForReady(true))
	if err != nil {
		p.nodes.MarkFailed(conn)
		return err
	}
	return p.copyMessages(stream, up, conn)
}

// forwardTunnel forwards a tunnel to the current node, on a connection of its own, so that its bytes can't delay heartbeats. It doesn't
// wait for a node that is down, because the program tries again.
func (p *proxy) forwardTunnel(stream grpc.ServerStream, method string) error {
	ctx, cancel := context.WithCancel(outgoingContext(stream.Context(), limpetv1.HeaderIncarnation, p.currentIncarnation()))
	defer cancel()
	node, err := p.nodes.Get()
	if err != nil {
		return status.Error(codes.Unavailable, err.Error())
	}
	conn, err := p.nodes.DialTunnel(node.Addr)
	if err != nil {
		return status.Error(codes.Unavailable, err.Error())
	}
	defer func() { _ = conn.Close() }()
	up, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, method, grpc.ForceCodecV2(rawCodec{}))
	if err != nil {
		if ctx.Err() == nil {
			p.nodes.MarkFailed(node)
		}
		return err
	}
	return p.copyMessages(stream, up, node)
}

// copyMessages copies messages in both directions between the program's stream and the stream to a node, until the node's stream ends.
func (p *proxy) copyMessages(stream grpc.ServerStream, up grpc.ClientStream, node *nodes.Conn) error {
	go func() {
		for {
			var f rawMessage
			if err := stream.RecvMsg(&f); err != nil {
				_ = up.CloseSend()
				return
			}
			if err := up.SendMsg(&f); err != nil {
				return
			}
		}
	}()
	if md, err := up.Header(); err == nil {
		_ = stream.SendHeader(md)
	}
	for {
		var f rawMessage
		err := up.RecvMsg(&f)
		if errors.Is(err, io.EOF) {
			stream.SetTrailer(up.Trailer())
			return nil
		}
		if err != nil {
			stream.SetTrailer(up.Trailer())
			if isRetryable(err) && stream.Context().Err() == nil {
				p.nodes.MarkFailed(node)
				return status.Error(codes.Unavailable, status.Convert(err).Message())
			}
			return err
		}
		if err := stream.SendMsg(&f); err != nil {
			return err
		}
	}
}

// rawMessage is a gRPC message that is not decoded.
type rawMessage struct{ data []byte }

// rawCodec sends and receives messages without decoding them. The agent decodes only the few messages that it needs to
// read.
type rawCodec struct{}

// Name returns the name of the protobuf codec, because the messages are encoded with protobuf.
func (rawCodec) Name() string { return "proto" }

// Marshal implements [encoding.CodecV2]. The value must be a *rawMessage.
func (rawCodec) Marshal(v any) (mem.BufferSlice, error) {
	f, ok := v.(*rawMessage)
	if !ok {
		return nil, fmt.Errorf("the agent cannot send a %T", v)
	}
	return mem.BufferSlice{mem.SliceBuffer(f.data)}, nil
}

// Unmarshal implements [encoding.CodecV2]. The value must be a *rawMessage.
func (rawCodec) Unmarshal(data mem.BufferSlice, v any) error {
	f, ok := v.(*rawMessage)
	if !ok {
		return fmt.Errorf("the agent cannot receive a %T", v)
	}
	f.data = data.Materialize()
	return nil
}
