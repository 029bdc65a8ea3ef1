package call

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// statusCache lets concurrent calls of ClusterStatus share one answer of the cluster. Its zero value is ready to use.
type statusCache struct {
	once              sync.Once
	requestsStarted   atomic.Int64  // number of requests to the nodes that have begun
	lock              chan struct{} // holds one value; a goroutine must receive it to use lastStatus and lastRequestNumber
	lastStatus        clusterapi.ClusterStatus
	lastRequestNumber int64 // number of the request that returned lastStatus
}

// ClusterStatus asks every node for its status. Concurrent callers share an answer, but only if the nodes were asked
// after the caller's own call began.
func (d *Cluster) ClusterStatus(ctx context.Context, detail clusterapi.StatusDetail) (out clusterapi.ClusterStatus, err error) {
	s := &d.status[detail]
	before := s.requestsStarted.Load()
	s.once.Do(func() {
		s.lock = make(chan struct{}, 1)
		s.lock <- struct{}{}
	})
	err = cpubudget.Wait(ctx, func() error {
		select {
		case <-s.lock: // take the lock even if ctx has ended, because an answer to share may be ready
		default:
			select {
			case <-s.lock:
			case <-ctx.Done():
				return fmt.Errorf("get the status of the cluster: %w", ctx.Err())
			}
		}
		defer func() { s.lock <- struct{}{} }()
		if s.lastRequestNumber <= before {
			number := s.requestsStarted.Add(1)
			status, err := d.Backend.ClusterStatus(ctx, detail)
			if err != nil {
				return err
			}
			s.lastRequestNumber, s.lastStatus = number, status
		}
		out = s.lastStatus
		return nil
	})
	return out, err
}
