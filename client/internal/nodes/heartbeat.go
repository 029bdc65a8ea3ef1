package nodes

import (
	"context"
	"time"

	"google.golang.org/grpc"
)

const (
	// heartbeatCopies is the number of copies, one each second, until the next heartbeat.
	heartbeatCopies = 4
	copyTimeout     = 5 * time.Second
)

// CopyHeartbeat sends copies of a heartbeat over a second connection if the link is full. The heartbeat itself can then
// wait behind an upload, and gossip gets no answers either. CopyHeartbeat doesn't block.
func (s *Set) CopyHeartbeat(ctx context.Context, send func(context.Context, grpc.ClientConnInterface)) {
	if !s.Transfers.IsLinkFull() {
		return
	}
	for i := range heartbeatCopies {
		time.AfterFunc(time.Duration(i)*time.Second, func() {
			ctx, cancel := context.WithTimeout(ctx, copyTimeout)
			defer cancel()
			if conn, err := s.Get(); err == nil {
				send(ctx, conn.spare)
			}
		})
	}
}
