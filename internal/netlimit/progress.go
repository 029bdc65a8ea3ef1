package netlimit

import (
	"context"
	"time"

	"github.com/limpet-dev/limpet/internal/grpcframe"
)

// progressInterval is the shortest time between two pings about slow messages.
const progressInterval = 500 * time.Millisecond

// ReportProgress sends [grpcframe.ProgressPing] to the client of a gRPC call. It doesn't block.
func ReportProgress(ctx context.Context) {
	if info := authInfoOfCall(ctx); info != nil && info.frames != nil {
		info.frames.reportProgress()
	}
}

// reportProgress sends the ping in the background. It drops the ping if the server is in the middle of a frame or of
// headers, because the client is then receiving other data.
func (c *countingConn) reportProgress() {
	if c.owner == nil || !c.owner.IsAuthenticated() || c.isReporting.Swap(true) {
		return
	}
	go func() {
		defer c.isReporting.Store(false)
		c.writing.Lock()
		defer c.writing.Unlock()
		if c.out.AllowsAnyFrame() {
			_, _ = c.Conn.Write([]byte(grpcframe.ProgressPing)) // gRPC notices a broken connection itself
		}
	}()
}
