package frozennode

import (
	"context"
	"net"
	"sync"
	"time"

	"github.com/limpet-dev/limpet/internal/net/grpcframe"
)

const (
	// largeMessageBytes is the size from which a sent message may fill the link. It takes half a second at 1 Mbit/s.
	largeMessageBytes = 64 << 10
	// transferPause is the longest pause between two signs of progress of one transfer.
	transferPause = 5 * time.Second
	// maxExtension limits how long transfers extend a time limit, because they may belong to other calls.
	maxExtension = 10 * time.Minute
)

// Transfers records when slow messages have last made progress. The zero value is ready to use.
type Transfers struct {
	mu           sync.Mutex
	progressAt   time.Time
	largeWriteAt time.Time // extends no time limit, because the link may be fast
	lateAnswerAt time.Time // of a health check
}

func (t *Transfers) recordProgress() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.progressAt = time.Now()
}

func (t *Transfers) sinceProgress() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return time.Since(t.progressAt)
}

// IsActive reports whether a transfer has made progress in the last seconds.
func (t *Transfers) IsActive() bool { return t.sinceProgress() < transferPause }

func (t *Transfers) recordLateAnswer() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lateAnswerAt = time.Now()
}

func (t *Transfers) recordLargeWrite() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.largeWriteAt = time.Now()
}

// IsLinkFull is like IsActive, but also notices other data that can delay health checks: a large message that may still be
// in a buffer, and the transfers of other programs.
func (t *Transfers) IsLinkFull() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return min(time.Since(t.progressAt), time.Since(t.largeWriteAt)) < transferPause || time.Since(t.lateAnswerAt) < 2*transferPause
}

// WithTimeout is like [context.WithTimeout], but the limit counts from the latest progress of a transfer. At the limit,
// the context is cancelled with the cause [context.DeadlineExceeded].
func (t *Transfers) WithTimeout(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	timer := time.AfterFunc(limit, func() {
		defer cancel(context.DeadlineExceeded)
		for began := time.Now(); time.Since(began) < maxExtension && t.sinceProgress() < limit; {
			select {
			case <-ctx.Done():
				return
			case <-time.After(limit - t.sinceProgress()):
			}
		}
	})
	return ctx, func() {
		timer.Stop()
		cancel(nil)
	}
}

// transferConn finds the progress of transfers in the frames of a connection. It wraps the connection above TLS.
type transferConn struct {
	net.Conn
	transfers *Transfers

	mu          sync.Mutex
	prefaceLeft int
	in, out     grpcframe.Reader
	// received and sent contain the incomplete messages by stream.
	received, sent map[uint32]grpcframe.Message
}

func newTransferConn(conn net.Conn, transfers *Transfers) *transferConn {
	return &transferConn{
		Conn: conn, transfers: transfers, prefaceLeft: grpcframe.PrefaceSize,
		received: map[uint32]grpcframe.Message{}, sent: map[uint32]grpcframe.Message{},
	}
}

// Read implements [net.Conn].
func (c *transferConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.scan(b[:n], &c.in, c.received)
	return n, err
}

// Write implements [net.Conn].
func (c *transferConn) Write(b []byte) (int, error) {
	began := time.Now()
	n, err := c.Conn.Write(b)
	if err == nil && time.Since(began) >= grpcframe.SlowAfter { // many small messages can fill the link too
		c.transfers.recordProgress()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	skip := min(c.prefaceLeft, n)
	c.prefaceLeft -= skip
	if largest := c.scan(b[skip:n], &c.out, c.sent); largest > largeMessageBytes {
		c.transfers.recordLargeWrite()
	}
	return n, err
}

// scan processes the data of one direction, and returns the bytes so far of the largest message in it. The caller must hold mu.
func (c *transferConn) scan(b []byte, frames *grpcframe.Reader, open map[uint32]grpcframe.Message) (largest int64) {
	for len(b) > 0 {
		content, rest, ended := frames.Next(b)
		b = rest
		id := frames.Stream()
		switch {
		case frames.IsProgressPing(content):
			c.transfers.recordProgress()
		case len(content) > 0 && frames.Kind() == grpcframe.Data:
			m := open[id]
			if m.Add(content); m.IsSlow() {
				c.transfers.recordProgress()
			}
			largest = max(largest, m.Kept)
			if m.IsComplete() {
				delete(open, id)
			} else {
				open[id] = m
			}
		case ended && frames.EndsStream():
			delete(c.received, id)
			delete(c.sent, id)
		}
	}
	return largest
}
