package agent

import (
	"context"
	"errors"
	"io"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	"github.com/limpet-dev/limpet/internal/worker/nodes"
)

// resultStream is the program's subscription to the results of runs. If a node fails, the agent subscribes to the
// remaining runs at another node.
type resultStream struct {
	proxy  *proxy
	stream grpc.ServerStream

	changed chan struct{} // has capacity 1; signals that queue or requestsEnded has changed

	mu            sync.Mutex
	openRequests  map[string]rawMessage // requests without a result, by run ID
	runOrder      []string              // run IDs in the order of their requests
	queue         []rawMessage          // requests that are not yet sent on the current stream
	isConnected   bool
	requestsEnded bool // the program sends no more requests
}

// forwardResults keeps the program's stream of results open when nodes fail.
func (p *proxy) forwardResults(stream grpc.ServerStream, method string) error {
	ctx, cancel := context.WithCancel(outgoingContext(stream.Context()))
	defer cancel()
	w := &resultStream{proxy: p, stream: stream, openRequests: map[string]rawMessage{}, changed: make(chan struct{}, 1)}
	go w.readRequests() // returns when the program's stream has ended
	var b backoff
	for {
		conn, err := p.nodes.Get()
		if err != nil {
			return status.Error(codes.Unavailable, err.Error())
		}
		err = w.forwardResultsFromNode(ctx, conn, method, &b)
		switch {
		case stream.Context().Err() != nil:
			return stream.Context().Err()
		case err == nil, !isStreamBreak(err):
			return err
		case w.isDone():
			return nil
		}
		p.nodes.MarkFailed(conn)
		if !b.wait(ctx) {
			return stream.Context().Err()
		}
	}
}

// readRequests receives the program's requests for results, until the program closes its side of the stream.
func (w *resultStream) readRequests() {
	for {
		var f rawMessage
		err := w.stream.RecvMsg(&f)
		w.mu.Lock()
		if err != nil {
			w.requestsEnded = true
			w.mu.Unlock()
			w.signalChange()
			return
		}
		var r compat.SubscribeToWorkflowRunsRequest
		if proto.Unmarshal(f.data, &r) == nil {
			if _, asked := w.openRequests[r.GetWorkflowRunId()]; !asked {
				w.runOrder = append(w.runOrder, r.GetWorkflowRunId())
			}
			w.openRequests[r.GetWorkflowRunId()] = f
		}
		if w.isConnected {
			w.queue = append(w.queue, f)
		}
		w.mu.Unlock()
		w.signalChange()
	}
}

func (w *resultStream) signalChange() {
	select {
	case w.changed <- struct{}{}:
	default:
	}
}

// forwardResultsFromNode forwards results from one node until its stream ends.
func (w *resultStream) forwardResultsFromNode(ctx context.Context, conn *nodes.Conn, method string, b *backoff) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	up, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, method, grpc.ForceCodecV2(rawCodec{}))
	if err != nil {
		return err
	}
	w.queueOpenRequests()
	sent := make(chan struct{})
	go func() {
		defer close(sent)
		w.sendQueuedRequests(ctx, up)
	}()
	defer func() {
		cancel()
		<-sent
		w.markDisconnected()
	}()
	for {
		var f rawMessage
		if err := up.RecvMsg(&f); err != nil {
			if errors.Is(err, io.EOF) && w.isDone() {
				return nil
			}
			if errors.Is(err, io.EOF) {
				return status.Error(codes.Unavailable, "the node ended the stream")
			}
			return err
		}
		b.Reset()
		w.removeRun(&f)
		if err := w.stream.SendMsg(&f); err != nil {
			return err
		}
	}
}

// queueOpenRequests queues all requests that have no result yet. The agent calls it for each new stream, because the new node
// doesn't know these requests.
func (w *resultStream) queueOpenRequests() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.queue, w.isConnected = nil, true
	for _, run := range w.runOrder {
		if f, open := w.openRequests[run]; open {
			w.queue = append(w.queue, f)
		}
	}
	w.signalChange()
}

// sendQueuedRequests sends the queued requests to a node. It has a goroutine of its own, so that the agent can receive
// results in the meantime. Otherwise, the node and the agent could wait for each other.
func (w *resultStream) sendQueuedRequests(ctx context.Context, up grpc.ClientStream) {
	for {
		w.mu.Lock()
		queue, closed := w.queue, w.requestsEnded
		w.queue = nil
		w.mu.Unlock()
		for i := range queue {
			if up.SendMsg(&queue[i]) != nil {
				return // forwardResultsFromNode returns the error of this stream
			}
		}
		if len(queue) > 0 {
			continue
		}
		if closed {
			_ = up.CloseSend()
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-w.changed:
		}
	}
}

func (w *resultStream) markDisconnected() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.queue, w.isConnected = nil, false
}

// removeRun removes the request for a run whose result has arrived.
func (w *resultStream) removeRun(f *rawMessage) {
	var e compat.WorkflowRunEvent
	if proto.Unmarshal(f.data, &e) != nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.openRequests, e.GetWorkflowRunId())
	const compact = 1024
	if len(w.runOrder) > compact && len(w.runOrder) > 2*len(w.openRequests) {
		var order []string
		for _, run := range w.runOrder {
			if _, open := w.openRequests[run]; open {
				order = append(order, run)
			}
		}
		w.runOrder = order
	}
}

// isDone reports whether the program sends no more requests and has received all results.
func (w *resultStream) isDone() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.requestsEnded && len(w.openRequests) == 0
}
