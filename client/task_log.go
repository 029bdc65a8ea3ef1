package limpet

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// maxLogWait limits how long a log line or the report of a failure waits for the earlier lines of its attempt.
const maxLogWait = 2 * time.Second

// logOrder lets the log lines of an attempt arrive in order, and before the report of its failure. After that report, the task
// can wait for a retry, and then nodes refuse the lines of this worker.
type logOrder struct {
	latest atomic.Pointer[sentLine]
}

// sentLine is closed when a node has answered a log line, or the line is lost.
type sentLine chan struct{}

// wait waits for the line, but at most for maxLogWait. s is nil if the attempt has no earlier line.
func (s *sentLine) wait() {
	if s == nil {
		return
	}
	select {
	case <-*s:
	case <-time.After(maxLogWait):
	}
}

func (c *taskContext) Log(format string, args ...any) {
	if c.TaskRunID() == "" { // a Save without a free run
		c.worker.log.Info(fmt.Sprintf(format, args...))
		return
	}
	c.putLog("INFO", fmt.Sprintf(format, args...), func(err error) {
		c.worker.log.Warn("failed to store a log line of a task", "task_run", c.TaskRunID(), "error", err)
	})
}

// putLog sends a line to the task's log in the background, and calls onFailure if the line is lost.
func (c *taskContext) putLog(level, text string, onFailure func(error)) {
	line := &compat.PutLogRequest{
		TaskRunExternalId: c.TaskRunID(), CreatedAt: timestamppb.Now(), Message: input.Clean(text), Level: &level,
		Metadata: "{}", TaskRetryCount: new(c.RetryCount()),
	}
	sent := make(sentLine)
	previous := c.logs.latest.Swap(&sent)
	c.worker.backgroundWork.Go(func() {
		defer close(sent)
		ctx, cancel := context.WithTimeout(c.worker.reportContext, tryTimeout)
		defer cancel()
		previous.wait()
		err := c.worker.client.call(ctx, "store a log line", func(ctx context.Context, conn grpc.ClientConnInterface) error {
			_, err := compat.NewEventsServiceClient(conn).PutLog(c.worker.withIncarnation(ctx), line)
			return err
		})
		if err != nil {
			onFailure(err)
		}
	})
}
