package raftnet

import (
	"time"

	"github.com/hashicorp/raft"
)

const (
	// maxMessageBytes limits the size of the entries in one message, in bytes. A single entry may be larger. Raft would
	// put up to 64 entries into a message, whatever their size. A slow connection could need minutes for them, and Raft
	// would notice no progress in that time.
	maxMessageBytes = 1 << 20
	// maxSendTime is how long a call continues to send messages before it returns to Raft and reports the entries that
	// the follower has stored.
	maxSendTime = 3 * time.Second
)

// countEntriesThatFit returns how many of the entries fit into one message. The first entry always fits, whatever its
// size.
func countEntriesThatFit(entries []*raft.Log) (count int) {
	size := 0
	for i, e := range entries {
		if size += len(e.Data) + len(e.Extensions); i > 0 && size > maxMessageBytes {
			return i
		}
	}
	return len(entries)
}

// subRequest returns a request for the entries args.Entries[from:to]. A follower commits all entries in its log up to
// the leader's commit index, even outdated ones that a later request would replace. So the commit index isn't higher
// than the request's last entry.
//
// Whole requests need this limit too. After a leader has stepped down, its sender can still build a request with the next
// leader's commit index, and the follower must not commit an entry that was only sent ahead.
func subRequest(args *raft.AppendEntriesRequest, from, to int) *raft.AppendEntriesRequest {
	lastIndex := args.PrevLogEntry + uint64(to)
	if from == 0 && to == len(args.Entries) && args.LeaderCommitIndex <= lastIndex {
		return args
	}
	p := *args
	p.Entries = args.Entries[from:to]
	if from > 0 {
		before := args.Entries[from-1]
		p.PrevLogEntry, p.PrevLogTerm = before.Index, before.Term
	}
	p.LeaderCommitIndex = min(p.LeaderCommitIndex, lastIndex)
	return &p
}

// sendInMessages sends the entries of a request in messages of limited size. Raft reads up to 64 entries from the disk
// for each call, so the call continues until all of them are sent, a message fails, or maxSendTime has passed. Then it
// shortens args.Entries to those that the follower has stored. Raft counts these, and continues after the last one.
func (t *Transport) sendInMessages(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	began := time.Now()
	for stored := 0; ; {
		next := stored + countEntriesThatFit(args.Entries[stored:])
		var answer raft.AppendEntriesResponse
		err := t.appendEntries(id, target, subRequest(args, stored, next), &answer)
		failed := err != nil || !answer.Success
		if failed && stored > 0 && answer.Term <= args.Term {
			args.Entries = args.Entries[:stored] // if the error persists, the next call returns it
			return nil
		}
		*resp = answer
		if stored = next; failed || stored == len(args.Entries) {
			return err
		}
		if time.Since(began) >= maxSendTime {
			args.Entries = args.Entries[:stored]
			return nil
		}
	}
}
