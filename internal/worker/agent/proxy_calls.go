package agent

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/internal/worker/member"
	"github.com/limpet-dev/limpet/internal/worker/nodes"
)

const (
	// callTimeout limits a call for which the program has set no shorter deadline.
	callTimeout = 60 * time.Second
	// attemptTimeout limits one attempt. During an election, a node can hold a call for up to 8 s.
	attemptTimeout = 12 * time.Second
	// progressInterval is how often a program with a waiting call learns that the agent is transferring data.
	progressInterval = 2 * time.Second
	// registerTimeout limits one attempt to register. The node holds the call until the identity of the worker is free.
	registerTimeout = 28 * time.Second
	// heartbeatTimeout limits how long a heartbeat tries to find a node that answers.
	heartbeatTimeout = 2 * time.Second
)

// call is a unary call that the agent forwards.
type call struct {
	method         string
	request        rawMessage
	reply          rawMessage
	header         metadata.MD
	trailer        metadata.MD
	attemptTimeout time.Duration
	// For a registration, name and number identify the worker, and incarnation identifies the start of the program that
	// has sent it.
	name, incarnation string
	number            int
	// identity is the value of the label that contains the identity of the worker.
	identity string
	// hasStateInMemory is true if a label of the worker has the option state=memory.
	hasStateInMemory bool
	// mayExchangePins is true if the worker's pins survive a restart, and the agent has chosen its identity.
	mayExchangePins bool
}

// forwardUnary forwards a call, and repeats it at other nodes until one answers. All attempts have the same request ID,
// so that the cluster executes the call only once.
func (p *proxy) forwardUnary(stream grpc.ServerStream, method string) error {
	c := &call{method: method, attemptTimeout: attemptTimeout}
	if err := stream.RecvMsg(&c.request); err != nil {
		return err
	}
	extra := []string{limpetv1.HeaderIncarnation, p.currentIncarnation()}
	if len(metadata.ValueFromIncomingContext(stream.Context(), limpetv1.HeaderRequestID)) == 0 { // the program can repeat a call too
		extra = append(extra, limpetv1.HeaderRequestID, uuid.NewString())
	}
	limit, withTimeout := callTimeout, p.nodes.Transfers.WithTimeout
	switch method {
	case methodRegister:
		if err := p.addIdentity(c); err != nil {
			return err
		}
		if conn, err := p.nodes.Get(); err == nil {
			member.WarnIdentityInUse(outgoingContext(stream.Context()), conn, p.log, c.identity, "start this agent with another --identity")
		}
		extra = append(extra, limpetv1.HeaderMember, p.gossipName())
		c.attemptTimeout = registerTimeout
	case methodHeartbeat:
		p.recordHeartbeat()
		p.nodes.CopyHeartbeat(outgoingContext(context.WithoutCancel(stream.Context()), extra...), func(ctx context.Context, conn grpc.ClientConnInterface) {
			_ = conn.Invoke(ctx, method, &c.request, &rawMessage{}, grpc.ForceCodecV2(rawCodec{}))
		})
		limit, withTimeout = heartbeatTimeout, context.WithTimeout
	}
	ctx, cancel := withTimeout(outgoingContext(stream.Context(), extra...), limit)
	defer cancel()
	defer time.AfterFunc(progressInterval, func() { p.forwardProgress(ctx) }).Stop()
	err := p.invoke(ctx, c)
	if err != nil && method == methodRegister {
		p.releaseWorkerNumber(c.incarnation, c.name, c.number) // free the number, so that the worker gets it again when the program repeats the registration
	}
	switch {
	case err != nil && method == methodHeartbeat && isRetryable(err):
		// A heartbeat succeeds even if no node answers. The program and the agent are alive, and the program should not
		// stop because of an outage.
		c.reply.data = nil
		err = nil
	case err == nil && method == methodRegister:
		p.recordWorker(c)
	case err == nil && method == methodUnsubscribe:
		p.recordUnsubscribe(c.request.data)
	case err == nil && (method == limpetv1.Member_GetNodes_FullMethodName || method == limpetv1.Member_DescribeCluster_FullMethodName):
		c.reply.data, err = withoutGRPCAddresses(c.reply.data)
	}
	if len(c.header) > 0 {
		_ = stream.SetHeader(c.header)
	}
	stream.SetTrailer(c.trailer)
	if err != nil {
		return err
	}
	return stream.SendMsg(&c.reply)
}

// withoutGRPCAddresses removes the gRPC addresses from a list of nodes. A program that knew them could turn to a node after a
// late answer. The node would refuse its calls, because the agent has registered the workers with its own incarnation.
func withoutGRPCAddresses(reply []byte) ([]byte, error) {
	var r limpetv1.GetNodesResponse
	if err := proto.Unmarshal(reply, &r); err != nil {
		return nil, status.Error(codes.Internal, fmt.Sprintf("could not decode the list of nodes: %v", err))
	}
	for _, node := range r.GetNodes() {
		node.Grpc = ""
	}
	return proto.Marshal(&r)
}

// forwardProgress reports transfers to the program until the call of ctx ends, so that the program doesn't repeat the call.
func (p *proxy) forwardProgress(ctx context.Context) {
	for {
		if p.nodes.Transfers.IsActive() {
			netlimit.ReportProgress(ctx)
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(progressInterval):
		}
	}
}

// invoke makes the call to one node after another, until one of them answers or ctx is done.
func (p *proxy) invoke(ctx context.Context, c *call) error {
	var b backoff
	for {
		conn, err := p.nodes.Get()
		if err != nil {
			return status.Error(codes.Unavailable, err.Error())
		}
		err = c.tryNode(ctx, conn)
		if err == nil || !isRetryable(err) {
			return err
		}
		p.nodes.MarkFailed(conn)
		if ctx.Err() != nil || !b.wait(ctx) {
			return status.Error(codes.Unavailable, "no node answered in time; last error: "+status.Convert(err).Message())
		}
		p.log.Debug("call failed, retrying with another node", "method", c.method, "node", conn.Addr, "error", err)
	}
}

func (c *call) tryNode(ctx context.Context, conn *nodes.Conn) error {
	c.header, c.trailer = nil, nil
	return conn.Try(ctx, c.attemptTimeout, func(ctx context.Context, to grpc.ClientConnInterface) error {
		return to.Invoke(ctx, c.method, &c.request, &c.reply, grpc.ForceCodecV2(rawCodec{}), grpc.Header(&c.header), grpc.Trailer(&c.trailer))
	})
}

// addIdentity adds two labels to the registration of a worker, unless the program has set them: the identity, which
// stays the same after a restart, and the generation, which changes when the worker has lost its state. The identity
// contains the name of the worker, because a program can have several workers.
func (p *proxy) addIdentity(c *call) error {
	var r compat.WorkerRegisterRequest
	if err := proto.Unmarshal(c.request.data, &r); err != nil {
		return status.Error(codes.InvalidArgument, fmt.Sprintf("could not decode the registration: %v", err))
	}
	if r.Labels == nil {
		r.Labels = map[string]*compat.WorkerLabels{}
	}
	c.hasStateInMemory = hasStateInMemory(r.GetLabels())
	marks := labelsActionsAndSlots(&r)
	p.mu.Lock()
	c.name, c.incarnation = r.GetWorkerName(), p.incarnation
	if p.usedNumbers[c.name] == nil {
		p.usedNumbers[c.name] = map[int][]string{}
	}
	// Pins survive a restart only if the state does, and they follow the identity.
	c.mayExchangePins = r.Labels[limpetv1.LabelIdentity] == nil &&
		!strings.HasPrefix(cmp.Or(r.Labels[limpetv1.LabelGeneration].GetStrValue(), p.generation), limpetv1.MemoryGenerationPrefix)
	if c.mayExchangePins && p.hasListeningWorker(c.name, marks, "") {
		p.mu.Unlock()
		return equalWorkerError(c.name)
	}
	number, note, err := p.dataDir.assignWorkerNumber(c.name, marks, p.usedNumbers[c.name])
	c.number, p.usedNumbers[c.name][number] = number, marks
	identity := p.dataDir.identity + "/" + numberedName(c.name, number)
	generation := p.generation
	p.mu.Unlock()
	if err != nil {
		p.log.Warn("failed to save the identity of the worker, it may change after a restart", "worker", numberedName(c.name, number), "error", err)
	}
	if note != "" {
		p.log.Warn("two workers of the program may exchange their identities and pinned runs after a restart: give each its own name",
			"worker", numberedName(c.name, number), "because", "it "+note)
	}
	if r.Labels[limpetv1.LabelIdentity] == nil {
		r.Labels[limpetv1.LabelIdentity] = &compat.WorkerLabels{StrValue: &identity}
	}
	c.identity = r.Labels[limpetv1.LabelIdentity].GetStrValue()
	// A program's own generation could be the same after a restart, although the state in its memory is gone.
	if r.Labels[limpetv1.LabelGeneration] == nil || strings.HasPrefix(generation, limpetv1.MemoryGenerationPrefix) {
		r.Labels[limpetv1.LabelGeneration] = &compat.WorkerLabels{StrValue: &generation}
	}
	if c.request.data, err = proto.Marshal(&r); err != nil {
		return status.Error(codes.Internal, fmt.Sprintf("encode the registration: %v", err))
	}
	return nil
}

func equalWorkerError(name string) error {
	return status.Errorf(codes.InvalidArgument, "worker_name: the program has another worker %q with the same labels, actions and slots, "+
		"so the two could exchange their pinned runs after a restart; give each its own name, such as %q and %q", name, name+"-1", name+"-2")
}

// hasListeningWorker reports whether a worker with this name and these marks has an open assignment stream. It ignores the worker with
// the ID except. A worker without a stream may have died, and the caller may be its successor. The caller must hold p.mu.
func (p *proxy) hasListeningWorker(name string, marks []string, except string) bool {
	for _, w := range p.workers {
		if w.id != except && w.name == name && w.openStreams > 0 && !w.unsubscribed && slices.Equal(p.usedNumbers[name][w.number], marks) {
			return true
		}
	}
	return false
}

// releaseWorkerNumber frees the number of a worker, so that the next worker with this name can get it. The incarnation
// identifies the start of the program that registered the worker. If the program was restarted since,
// releaseWorkerNumber does nothing.
func (p *proxy) releaseWorkerNumber(incarnation, name string, number int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.incarnation == incarnation {
		delete(p.usedNumbers[name], number)
	}
}

// recordWorker records a worker that the cluster has registered.
func (p *proxy) recordWorker(c *call) {
	var r compat.WorkerRegisterResponse
	if proto.Unmarshal(c.reply.data, &r) != nil {
		return
	}
	p.mu.Lock()
	if p.incarnation != c.incarnation {
		p.mu.Unlock()
		return // the program was restarted after it had sent this registration
	}
	p.workers[r.GetWorkerId()] = &localWorker{id: r.GetWorkerId(), name: c.name, number: c.number, hasStateInMemory: c.hasStateInMemory, mayExchangePins: c.mayExchangePins}
	p.mu.Unlock()
	if err := p.dataDir.recordWorker(r.GetWorkerId()); err != nil {
		p.log.Warn("failed to save the worker ID; if this agent crashes, the lease of the worker must expire first", "error", err)
	}
	p.log.Info("worker registered", "worker", r.GetWorkerId(), "name", r.GetWorkerName())
}

// recordForgotten frees the number of a worker that the cluster doesn't know, as after a restore, so that it can register again.
func (p *proxy) recordForgotten(id string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if w := p.workers[id]; w != nil && !w.unsubscribed {
		delete(p.usedNumbers[w.name], w.number)
		w.number = 0 // a later call for this ID must not free the number again
	}
}

// recordUnsubscribe records that a worker has unsubscribed, so that the agent does not open its stream again.
func (p *proxy) recordUnsubscribe(request []byte) {
	var r compat.WorkerUnsubscribeRequest
	if proto.Unmarshal(request, &r) != nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if w := p.workers[r.GetWorkerId()]; w != nil && !w.unsubscribed {
		w.unsubscribed = true
		delete(p.usedNumbers[w.name], w.number)
	}
}
