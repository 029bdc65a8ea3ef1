package callstream

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/outbox"
)

// idleInterval is the time between two checks whether a stream is used. A stream that has received no answer since the
// previous check is closed. Proxies often end a silent stream after a minute.
const idleInterval = 20 * time.Second

// stuckAfter is how long a call may wait without any message from the node before its timeout ends the stream. A node
// without a leader answers after 8 s.
const stuckAfter = 10 * time.Second

// maxUnsentBytes limits the requests that wait for the stream. A node lets one stream send only 64 KiB per round trip, so
// further calls are faster if they are made separately.
const maxUnsentBytes = 128 << 10

// stream is one call of Member.StreamCalls. It is used once: it opens, accepts calls, and ends.
type stream struct {
	unsent *outbox.Outbox[*limpetv1.StreamedCall]

	mu sync.Mutex
	// openCalls contains the calls without an answer, also cancelled ones, because the node still counts them. It is nil
	// until the node has confirmed the stream, and after the end.
	openCalls map[uint64]chan *limpetv1.StreamedAnswer
	lastID    uint64
	// unsentBytes is the size of the requests in unsent.
	unsentBytes int
	// isClosing is true after the node was unavailable for a call. The stream then only waits for its open calls, because
	// separate calls can reach another node behind a load balancer.
	isClosing bool
	// hasProgress is true if an answer has arrived since the latest check, or if the stream was unused and got a call.
	hasProgress bool
	lastMessage time.Time
	cancel      context.CancelFunc // ends the gRPC stream; set before the stream opens
	endError    error              // set before the channels in openCalls are closed
}

func newStream() *stream { return &stream{unsent: outbox.New[*limpetv1.StreamedCall]()} }

func (s *stream) isOpen() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.openCalls != nil && !s.isClosing
}

// send gives a call its ID, queues it, and returns the channel for await. It returns nil if the stream is not open or
// is full.
func (s *stream) send(call *limpetv1.StreamedCall) <-chan *limpetv1.StreamedAnswer {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.openCalls == nil || s.isClosing || len(s.openCalls) == limpetv1.MaxStreamedCalls || s.unsentBytes >= maxUnsentBytes {
		return nil
	}
	s.hasProgress = s.hasProgress || len(s.openCalls) == 0
	s.lastID++
	call.Id = s.lastID
	answered := make(chan *limpetv1.StreamedAnswer, 1)
	s.openCalls[s.lastID] = answered
	s.unsentBytes += len(call.GetRequest())
	s.unsent.Put(call)
	return answered
}

// await waits for the answer to a call. If ctx ends first, it cancels the call at the node.
func (s *stream) await(ctx context.Context, id uint64, answered <-chan *limpetv1.StreamedAnswer) (*limpetv1.StreamedAnswer, error) {
	sentAt := time.Now()
	select {
	case answer, ok := <-answered:
		if !ok {
			return nil, s.endError
		}
		return answer, nil
	case <-ctx.Done():
		s.unsent.Put(&limpetv1.StreamedCall{Id: id, Kind: limpetv1.StreamedCall_CANCEL})
		s.endIfSilentSince(sentAt)
		return nil, status.FromContextError(ctx.Err()).Err()
	}
}

// endIfSilentSince ends a stuck stream, so that repeated calls can reach another node behind a load balancer.
func (s *stream) endIfSilentSince(sentAt time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(sentAt) >= stuckAfter && !s.lastMessage.After(sentAt) {
		s.end("the node does not answer")
	}
}

// run opens the stream, and passes answers to their callers. It returns the error that has ended the stream.
func (s *stream) run(conn *grpc.ClientConn, onFollower func()) error {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	s.cancel = cancel
	wire, err := limpetv1.NewMemberClient(conn).StreamCalls(ctx)
	if err != nil {
		return err
	}
	go s.sendCalls(ctx, wire)
	go s.waitUntilIdle(ctx)
	for {
		response, err := wire.Recv()
		if err != nil {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.end(status.Convert(err).Message())
			return err
		}
		s.deliver(response.GetAnswers())
		if onFollower != nil && !response.GetIsLeader() {
			onFollower()
		}
	}
}

func (s *stream) sendCalls(ctx context.Context, wire limpetv1.Member_StreamCallsClient) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.unsent.Ready():
			if wire.Send(&limpetv1.StreamCallsRequest{Calls: s.takeUnsent()}) != nil {
				return // Recv returns the error of the stream
			}
		}
	}
}

func (s *stream) takeUnsent() []*limpetv1.StreamedCall {
	calls := s.unsent.Take()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range calls {
		s.unsentBytes -= len(c.GetRequest())
	}
	return calls
}

// waitUntilIdle ends the stream when it is unused or stuck. It returns then, or when ctx ends.
func (s *stream) waitUntilIdle(ctx context.Context) {
	for isUsed := true; isUsed; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(idleInterval):
		}
		s.mu.Lock()
		if isUsed, s.hasProgress = s.hasProgress, false; !isUsed {
			s.end("the node does not answer")
		}
		s.mu.Unlock()
	}
}

// deliver passes the answers in a message to their callers. The first message confirms the stream.
func (s *stream) deliver(answers []*limpetv1.StreamedAnswer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.openCalls == nil && s.endError == nil {
		s.openCalls = map[uint64]chan *limpetv1.StreamedAnswer{}
	}
	s.hasProgress, s.lastMessage = true, time.Now()
	for _, answer := range answers {
		if answered, ok := s.openCalls[answer.GetId()]; ok {
			delete(s.openCalls, answer.GetId())
			answered <- answer
		}
		s.isClosing = s.isClosing || status.Code(errorOf(answer)) == codes.Unavailable
	}
	if s.isClosing && len(s.openCalls) == 0 {
		s.end("the node is unavailable")
	}
}

// end fails the open calls with Unavailable, whatever the reason is, because their outcome is unknown. The caller must
// hold mu.
func (s *stream) end(reason string) {
	if s.endError != nil {
		return
	}
	s.endError = status.Error(codes.Unavailable, "the stream for calls has ended: "+reason)
	for _, answered := range s.openCalls {
		close(answered)
	}
	s.openCalls = nil
	s.cancel()
}
