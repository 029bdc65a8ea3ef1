package raftnet

import (
	"context"
	"io"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/awake"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

const (
	// snapshotStallTimeout is how long a transfer of a snapshot may make no progress: no data is read from the snapshot
	// or, after all of it has been sent, the node answers no heartbeats. A node may need minutes to restore a large
	// snapshot, but answers heartbeats during that time.
	snapshotStallTimeout = 10 * time.Second
	// snapshotCheckInterval is the time between two checks whether the transfer makes progress.
	snapshotCheckInterval = time.Second

	errTransferStalled = clusterapi.SentinelError("the transfer of the snapshot makes no progress")
	errAddressChanged  = clusterapi.SentinelError("the address of the node changed during the snapshot transfer")
)

// InstallSnapshot implements raft.Transport. It ends a transfer that makes no progress. Raft's own deadline for a
// snapshot of 64 MiB is 43 minutes, and Raft sends the node nothing else in that time. So a node that is disconnected
// during the transfer would have to wait for that long after its return.
func (t *Transport) InstallSnapshot(id raft.ServerID, target raft.ServerAddress, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	to := t.cfg.Target(id, target)
	data, err := t.sendValues(id, target, args, data)
	if err != nil {
		t.waitUntilReachable(id, args.Term, time.Now())
		return err
	}
	from := &watchedReader{reader: data, lastRead: time.Now()}
	theirs := *resp // the answer may arrive after this method has returned
	ended := make(chan error, 1)
	go func() { ended <- t.NetworkTransport.InstallSnapshot(id, to, args, &theirs, from) }()
	ticker := time.NewTicker(snapshotCheckInterval)
	defer ticker.Stop()
	for {
		select {
		case err := <-ended:
			if *resp = theirs; err != nil {
				t.waitUntilReachable(id, args.Term, time.Now())
			}
			return err
		case <-ticker.C:
		}
		if err := t.checkTransfer(id, target, to, from); err != nil {
			from.stop(err)
			t.waitUntilReachable(id, args.Term, time.Now())
			return err
		}
	}
}

// sendValues calls Config.SendValues, and ends it when this node stops leading or the other node moves.
func (t *Transport) sendValues(id raft.ServerID, target raft.ServerAddress, args *raft.InstallSnapshotRequest, data io.Reader) (io.Reader, error) {
	if t.cfg.SendValues == nil {
		return data, nil
	}
	to := t.cfg.Target(id, target)
	ctx, cancel := context.WithCancelCause(context.Background())
	defer cancel(nil)
	go func() {
		for range awake.Ticks(ctx, leaderCheckInterval) {
			switch {
			case !t.leadsIn(args.Term):
				cancel(raft.ErrLeadershipLost)
			case t.cfg.Target(id, target) != to:
				cancel(errAddressChanged)
			}
		}
	}()
	return t.cfg.SendValues(ctx, to, args.LastLogIndex, data)
}

// checkTransfer returns why the transfer of a snapshot must end, or nil if it makes progress.
func (t *Transport) checkTransfer(id raft.ServerID, target, to raft.ServerAddress, from *watchedReader) error {
	if t.cfg.Target(id, target) != to {
		return errAddressChanged
	}
	last, sent := from.progress()
	if time.Since(last) < snapshotStallTimeout {
		return nil
	}
	if lives, _ := t.cfg.Acks.HasAnsweredSince(id, time.Now().Add(-snapshotStallTimeout)); sent && lives {
		return nil
	}
	return errTransferStalled
}

// watchedReader records when a snapshot was last read. Its methods may be called by any goroutine.
type watchedReader struct {
	mu       sync.Mutex
	reader   io.Reader
	lastRead time.Time
	endErr   error // io.EOF after the whole snapshot was read
}

// Read implements io.Reader.
func (r *watchedReader) Read(b []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.endErr != nil {
		return 0, r.endErr
	}
	n, err := r.reader.Read(b)
	r.lastRead, r.endErr = time.Now(), err
	return n, err
}

// progress returns when data was last read, and whether the snapshot was read completely.
func (r *watchedReader) progress() (last time.Time, complete bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.lastRead, r.endErr != nil
}

// stop makes all further reads fail, because the caller closes the snapshot.
func (r *watchedReader) stop(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.endErr = err
}
