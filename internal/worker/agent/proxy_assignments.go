package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/internal/worker/nodes"
)

// The agent remembers at least the latest minRememberedAssignments assignments, to ignore repeated ones. A node repeats recent
// assignments when the worker has connected again.
const minRememberedAssignments = 50_000

// assignment identifies an attempt that the program was told to start. The program must return the proof in its
// reports. After the cluster was restored from a backup, it can assign the same attempt number again, but with another
// proof. A durable task that returns after an eviction also has the same attempt number and another proof.
type assignment struct {
	taskRun string
	attempt int32
	proof   string
}

// forwardAssignments keeps the program's assignment stream open. If a node fails, forwardAssignments opens a stream to
// another node. It forwards each assignment only once.
func (p *proxy) forwardAssignments(stream grpc.ServerStream, method string) error {
	var first rawMessage
	if err := stream.RecvMsg(&first); err != nil {
		return err
	}
	var r compat.WorkerListenRequest
	if err := proto.Unmarshal(first.data, &r); err != nil {
		return status.Error(codes.InvalidArgument, fmt.Sprintf("could not decode the listen request: %v", err))
	}
	ctx, stop := context.WithCancel(stream.Context())
	defer stop()
	incarnation, ok := p.replaceStream(r.GetWorkerId(), stop)
	if !ok {
		return status.Error(codes.Unavailable, "the program of this stream has exited")
	}
	if err := p.countStream(r.GetWorkerId(), incarnation, 1); err != nil {
		return err
	}
	defer p.countStream(r.GetWorkerId(), incarnation, -1) //nolint:errcheck // only a new stream is refused
	if len(metadata.ValueFromIncomingContext(ctx, limpetv1.HeaderPings)) > 0 {
		// With Listen, the node would take the agent's open stream for heartbeats, even after the machine has lost power.
		method = methodListenV2
		hasRead := netlimit.ConnOfCall(ctx).WatchReads()
		go p.sendHeartbeatsForPings(outgoingContext(ctx, limpetv1.HeaderIncarnation, incarnation), r.GetWorkerId(), hasRead)
	}
	l := &assignmentStream{proxy: p, stream: stream, method: method, request: first, worker: r.GetWorkerId(), forwarded: nodes.NewRecentKeys[assignment](minRememberedAssignments)}
	var b backoff
	for {
		conn, err := p.nodes.Get()
		if err != nil {
			return status.Error(codes.Unavailable, err.Error())
		}
		err = l.forwardAssignmentsFromNode(outgoingContext(ctx, limpetv1.HeaderIncarnation, incarnation), conn, &b)
		switch {
		case stream.Context().Err() != nil:
			return stream.Context().Err()
		case ctx.Err() != nil:
			return status.Error(codes.Unavailable, "a newer stream of the worker has replaced this stream, or its program has exited")
		case l.programErr != nil:
			return l.programErr
		case status.Code(err) == codes.FailedPrecondition:
			p.markFenced(incarnation)
			return err
		case status.Code(err) == codes.NotFound:
			p.recordForgotten(l.worker)
			return err
		case !isStreamBreak(err):
			return err
		case p.isUnsubscribed(l.worker):
			return status.Error(codes.Unavailable, "the worker has left the cluster")
		}
		// Only the first failure after a working stream is logged at level info, so that an outage of all nodes appears once.
		level := slog.LevelDebug
		if l.accepted {
			level = slog.LevelInfo
		}
		l.accepted = false
		p.log.Log(ctx, level, "assignment stream failed, connecting to another node", "worker", l.worker, "node", conn.Addr, "error", status.Convert(err).Message())
		p.nodes.MarkFailed(conn)
		if !b.wait(ctx) || !p.waitWhileFrozen(ctx) {
			return status.Error(codes.Unavailable, "the stream has ended")
		}
	}
}

// frozenAfter is the time without a heartbeat after which the agent takes its program for frozen. With the grace time of a
// broken stream, it adds up to a lease.
const frozenAfter = 10 * time.Second

func (p *proxy) recordHeartbeat() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.heardAt = time.Now()
}

// waitWhileFrozen waits until a program that has stopped sending heartbeats sends one again. A new stream would renew its
// lease, and bring it tasks that it can't start. It returns false if ctx ends first.
func (p *proxy) waitWhileFrozen(ctx context.Context) bool {
	const pollInterval = 100 * time.Millisecond
	for {
		p.mu.Lock()
		heardAt := p.heardAt
		p.mu.Unlock()
		if heardAt.IsZero() || time.Since(heardAt) < frozenAfter {
			return true
		}
		select {
		case <-ctx.Done():
			return false
		case <-time.After(pollInterval):
		}
	}
}

// sendHeartbeatsForPings sends a heartbeat for a worker whenever hasRead reports new data from its program, until ctx ends.
// Python's gRPC library sends pings even while the interpreter is blocked, but they don't reach the node.
func (p *proxy) sendHeartbeatsForPings(ctx context.Context, worker string, hasRead func() bool) {
	request, _ := proto.Marshal(&compat.HeartbeatRequest{WorkerId: worker}) // the ID was decoded before, so it is valid
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Second):
		}
		if hasRead() {
			p.recordHeartbeat()
			try, cancel := context.WithTimeout(context.WithoutCancel(ctx), heartbeatTimeout)                                      // a cancelled call would count as a failure of the node
			_ = p.invoke(try, &call{method: methodHeartbeat, request: rawMessage{data: request}, attemptTimeout: attemptTimeout}) // the stream gets the same error
			cancel()
		}
	}
}

// replaceStream stops the worker's previous assignment stream. It stores the function stop, which stops the new one.
// The result incarnation identifies the current start of the program. If the program has ended, ok is false, and the
// new stream must not be opened.
func (p *proxy) replaceStream(worker string, stop context.CancelFunc) (incarnation string, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.programHasEnded {
		return "", false
	}
	if w := p.workers[worker]; w != nil {
		if w.stop != nil {
			w.stop()
		}
		w.stop, w.unsubscribed = stop, false
	}
	return p.incarnation, true
}

// countStream adds change to a worker's open streams, unless the program was restarted since its start incarnation.
// It refuses the stream of a worker that equals a listening one.
func (p *proxy) countStream(worker, incarnation string, change int) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if w := p.workers[worker]; w != nil && p.incarnation == incarnation {
		// Equal workers that start together have both registered before either listens.
		if change > 0 && w.mayExchangePins && p.hasListeningWorker(w.name, p.usedNumbers[w.name][w.number], worker) {
			return equalWorkerError(w.name)
		}
		w.openStreams += change
	}
	return nil
}

// markFenced records that another process has replaced the program, so that the agent ends it. The incarnation
// identifies the start of the program that was replaced. If the program has been restarted since, markFenced does
// nothing.
func (p *proxy) markFenced(incarnation string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.incarnation == incarnation {
		p.fencedOnce.Do(func() { close(p.fenced) })
	}
}

func (p *proxy) reportServing(worker string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if w := p.workers[worker]; w != nil && p.onServing != nil {
		p.onServing(w.name)
	}
}

func (p *proxy) isUnsubscribed(worker string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.workers[worker]
	return w != nil && w.unsubscribed
}

// assignmentStream forwards assignments of one worker from the nodes to the program.
type assignmentStream struct {
	proxy      *proxy
	stream     grpc.ServerStream
	method     string
	request    rawMessage
	worker     string
	forwarded  *nodes.RecentKeys[assignment]
	headerSent bool
	accepted   bool  // the current node has accepted the stream
	programErr error // error of the connection to the program
}

// forwardAssignmentsFromNode forwards assignments from one node until the stream ends. It returns the error that ended the stream.
func (l *assignmentStream) forwardAssignmentsFromNode(ctx context.Context, conn *nodes.Conn, b *backoff) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	up, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, l.method, grpc.ForceCodecV2(rawCodec{}))
	if err != nil {
		return err
	}
	if err := up.SendMsg(&l.request); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if err := up.CloseSend(); err != nil {
		return err
	}
	md, err := up.Header()
	if err == nil && md != nil {
		l.accepted = true
		l.proxy.log.Info("opened assignment stream", "worker", l.worker, "node", conn.Addr)
		l.proxy.reportServing(l.worker)
	}
	if err == nil && md != nil && !l.headerSent {
		l.headerSent = true
		if err := l.stream.SendHeader(md); err != nil {
			l.programErr = err
			return err
		}
	}
	for {
		var f rawMessage
		if err := up.RecvMsg(&f); err != nil {
			if errors.Is(err, io.EOF) {
				return status.Error(codes.Unavailable, "the node ended the stream")
			}
			return err
		}
		b.Reset()
		if l.isDuplicate(&f) {
			continue
		}
		if err := l.stream.SendMsg(&f); err != nil {
			l.programErr = err
			return err
		}
	}
}

// isDuplicate reports whether the program has already received this assignment. It also records the assignment, and
// whether it has a sticky key.
func (l *assignmentStream) isDuplicate(f *rawMessage) bool {
	var a compat.AssignedAction
	if proto.Unmarshal(f.data, &a) != nil || a.GetActionType() != compat.ActionType_START_STEP_RUN {
		return false
	}
	o := assignment{a.GetTaskRunExternalId(), a.GetRetryCount(), a.GetJobRunId()}
	if l.forwarded.Add(o) {
		l.proxy.log.Debug("ignoring duplicate assignment", "task_run", o.taskRun, "attempt", o.attempt)
		return true
	}
	if strings.Contains(a.GetAdditionalMetadata(), `"`+limpetv1.MetadataPinKey+`"`) {
		l.proxy.markServedKeys(l.worker)
	}
	return false
}
