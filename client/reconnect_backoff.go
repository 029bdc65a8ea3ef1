package limpet

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/worker/nodes"
)

const (
	// maxPause limits the pause between two tries.
	maxPause = time.Second
	// tryTimeout limits one try at one node. During an election, a node delays a call for up to 8 s.
	tryTimeout = 12 * time.Second
)

// isRetryable reports whether another node may accept a call that failed with err.
func isRetryable(err error) bool {
	switch status.Code(err) {
	case codes.Unavailable, codes.DeadlineExceeded, codes.Aborted:
		return true
	default:
		return false
	}
}

// outageLogDelay is the time without an answer from any node after which the client logs a warning.
const outageLogDelay = 3 * time.Second

// backoff computes growing pauses between tries, and decides when an outage is logged.
type backoff struct {
	nodes.Backoff

	outageStart    time.Time // time of the first failure since a node last answered
	outageReported bool
}

// endOutage records that a node has answered.
func (b *backoff) endOutage() { b.outageStart, b.outageReported = time.Time{}, false }

// shouldReportOutage records a failure. It returns true once per outage, when no node has answered
// for outageLogDelay.
func (b *backoff) shouldReportOutage() bool {
	if b.outageStart.IsZero() {
		b.outageStart = time.Now()
	}
	if b.outageReported || time.Since(b.outageStart) < outageLogDelay {
		return false
	}
	b.outageReported = true
	return true
}

// wait pauses before the next try. It returns false if ctx ends first.
func (b *backoff) wait(ctx context.Context) bool { return b.Wait(ctx, maxPause) }

// call makes a unary call, and repeats it at the next node until a node answers or ctx ends. All
// tries have the same request id, so the call takes effect only once. The action describes the call
// in errors and logs.
func (c *Client) call(ctx context.Context, action string, do func(context.Context, grpc.ClientConnInterface) error) error {
	return c.callWithTryTimeout(ctx, action, tryTimeout, do)
}

// callWithTryTimeout does the same as call, but each try can take up to limit.
func (c *Client) callWithTryTimeout(ctx context.Context, action string, limit time.Duration, do func(context.Context, grpc.ClientConnInterface) error) error {
	ctx = metadata.AppendToOutgoingContext(ctx, limpetv1.HeaderRequestID, uuid.NewString())
	var b backoff
	hasFailedTry := false
	for {
		conn, err := c.nodes.Get()
		if err != nil {
			return fmt.Errorf("%s: %w", action, err)
		}
		err = conn.Try(ctx, limit, do)
		if err == nil {
			return nil
		}
		// A node that rejects a try because of overload has not executed it. But it does not know
		// whether an earlier try at another node took effect, so the call is repeated.
		isOverloadAfterFailure := hasFailedTry && status.Code(err) == codes.ResourceExhausted
		repeat := isRetryable(err) || isOverloadAfterFailure
		hasFailedTry = true
		if !repeat || ctx.Err() != nil {
			return fmt.Errorf("%s: %w", action, err)
		}
		c.cfg.log.Debug("call failed, retrying with another node", "call", action, "node", conn.Addr, "error", err)
		c.nodes.MarkFailed(conn)
		if status.Code(err) == codes.Unavailable && b.shouldReportOutage() {
			c.warnOfOutage(action, err)
		}
		if !b.wait(ctx) {
			return fmt.Errorf("%s: %w; last error: %w", action, context.Cause(ctx), err)
		}
	}
}

// warnOfOutage logs that no node answers. The reason may be a wrong address, so users must see it
// without a logger too.
func (c *Client) warnOfOutage(action string, err error) {
	c.cfg.warningLogger().Warn("limpet: no node answers, retrying", "doing", action, "nodes", strings.Join(c.cfg.endpoints, ","), "error", err)
}
