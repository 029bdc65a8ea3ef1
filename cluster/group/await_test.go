package group

import (
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// pendingFuture is a Raft future without a result until end is closed.
type pendingFuture struct{ end chan struct{} }

func (f pendingFuture) Error() error { <-f.end; return nil }

// A node must be able to stop although Raft never completes some futures after its shutdown.
func TestAwaitEndsWithContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		f := pendingFuture{make(chan struct{})}
		got := make(chan error, 1)
		go func() { got <- Await(ctx, f) }()
		synctest.Wait()
		if len(got) != 0 {
			t.Fatalf("returned before the future had a result: %v", <-got)
		}
		cancel()
		if err := <-got; !errors.Is(err, context.Canceled) {
			t.Errorf("got %v, want context.Canceled", err)
		}
		close(f.end)
		if err := Await(t.Context(), f); err != nil {
			t.Errorf("completed future: got %v", err)
		}
	})
}

// A stopped Raft puts about half of these requests into a queue that it no longer reads. The test fails if a goroutine
// remains.
func TestAwaitLeavesNoGoroutineAfterShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg, store := raft.DefaultConfig(), raft.NewInmemStore()
		cfg.LocalID, cfg.LogOutput = "a", io.Discard
		_, transport := raft.NewInmemTransport("a")
		r, err := raft.NewRaft(cfg, &raft.MockFSM{}, store, store, raft.NewInmemSnapshotStore(), transport)
		if err != nil {
			t.Fatal(err)
		}
		if err := r.Shutdown().Error(); err != nil {
			t.Fatal(err)
		}
		for range 40 {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			if err := Await(ctx, r.VerifyLeader()); err == nil {
				t.Error("a stopped node has confirmed its leadership")
			}
			cancel()
		}
	})
}
