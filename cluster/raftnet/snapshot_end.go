package raftnet

import "github.com/hashicorp/raft"

// This file lets a follower continue after a received snapshot, whatever its log contains.
//
// A follower can have uncommitted entries at the index of the snapshot. Raft keeps them, and compares the leader's next
// request with them instead of with the snapshot. So it would refuse that request, and get the snapshot again and again.

// EntryID identifies an entry of the log.
type EntryID struct{ Index, Term uint64 }

// OnSnapshotInstalled sets a function that gets the last entry of each snapshot that Raft has received and restored. The
// sender gets its answer after the function has returned. Call OnSnapshotInstalled before Raft starts.
func (t *Transport) OnSnapshotInstalled(installed func(EntryID) error) {
	t.snapshotInstalled = installed
}

// SetSnapshotEnd makes the node accept entries that directly follow end, the last entry of one of its snapshots. The caller
// must have removed all entries up to end that the snapshot contradicts.
func (t *Transport) SetSnapshotEnd(end EntryID) {
	for {
		old := t.snapshotEnd.Load()
		if isOutdated := old != nil && old.Index > end.Index; isOutdated || t.snapshotEnd.CompareAndSwap(old, &end) {
			return
		}
	}
}

// connectToSnapshot returns the call that Raft gets in the place of c.
func (t *Transport) connectToSnapshot(c raft.RPC) raft.RPC {
	switch req := c.Command.(type) {
	case *raft.InstallSnapshotRequest:
		answer := make(chan raft.RPCResponse, 1)
		go t.finishInstallation(EntryID{req.LastLogIndex, req.LastLogTerm}, answer, c.RespChan)
		c.RespChan = answer
	case *raft.AppendEntriesRequest:
		if end := t.snapshotEnd.Load(); end != nil && *end == (EntryID{req.PrevLogEntry, req.PrevLogTerm}) {
			checked := *req
			checked.PrevLogEntry, checked.PrevLogTerm = 0, 0 // Raft then skips its own comparison
			// Raft would also commit old entries that follow the entries of the request.
			checked.LeaderCommitIndex = min(req.LeaderCommitIndex, end.Index+uint64(len(req.Entries)))
			c.Command = &checked
		}
	}
	return c
}

// finishInstallation passes Raft's answer about a snapshot on to the sender.
func (t *Transport) finishInstallation(end EntryID, fromRaft <-chan raft.RPCResponse, toSender chan<- raft.RPCResponse) {
	select {
	case answer := <-fromRaft:
		if resp, ok := answer.Response.(*raft.InstallSnapshotResponse); ok && resp.Success && t.snapshotInstalled != nil {
			answer.Error = t.snapshotInstalled(end)
		}
		toSender <- answer
	case <-t.closed:
	}
}
