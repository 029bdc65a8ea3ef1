package raftnet

import (
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// This file lets the followers write an entry while the leader writes it, as section 10.2.1 of the Raft thesis allows.
// Raft itself sends an entry only after the leader's write, so a commit would wait for two disks in a row.
//
//	leader                                         follower
//	StoreLogs begins  -- the entry, sent ahead --> writes the entry
//	                  <- answer, which is dropped
//	StoreLogs returns -- Raft's message ---------> finds the entry in its log, and may commit it
//	                  <- answer, which Raft counts
//
// Raft knows nothing of the first message, and still waits in StoreLogs. So the leader never counts, applies or votes with an
// entry that isn't on its own disk. Raft's message travels without the entries that the connection has carried already.
//
// If the leader's write fails or is lost, a follower has an uncommitted entry that the leader lacks. The next leader keeps or
// replaces it like any other. No second entry gets the same index and term, because a leader steps down after a failed
// write, and needs a new term to lead again.

// slowWriteTime is the duration of a write from which sending ahead saves more time than the second message costs.
const slowWriteTime = 500 * time.Microsecond

// MessagesInFlight is the value for MaxRPCsInFlight of Raft's transport. It is twice the default, so that messages that
// are sent ahead never make Raft's own wait for a round trip. [aheadPipeline] still allows Raft only two.
const MessagesInFlight = 4

// WatchLog returns the log store that Raft must use. It tells the transport when a write begins and ends.
func (t *Transport) WatchLog(store raft.LogStore) raft.LogStore {
	return &watchedLog{LogStore: store, transport: t}
}

type watchedLog struct {
	raft.LogStore
	transport *Transport
	// slowWrites counts the slow writes since the latest fast one. Only Raft's main goroutine writes entries.
	slowWrites uint64
}

// StoreLog implements raft.LogStore.
func (w *watchedLog) StoreLog(entry *raft.Log) error { return w.StoreLogs([]*raft.Log{entry}) }

// StoreLogs implements raft.LogStore.
func (w *watchedLog) StoreLogs(entries []*raft.Log) error {
	if len(entries) == 0 {
		return nil
	}
	if w.slowWrites >= 2 { // two in a row, because a fast disk has occasional slow writes
		w.transport.sendAhead(entries)
	}
	began := time.Now()
	if err := w.LogStore.StoreLogs(entries); err != nil {
		return err
	}
	if w.slowWrites++; time.Since(began) < slowWriteTime {
		w.slowWrites = 0
	}
	w.transport.cfg.Idle.entryStored(entries[len(entries)-1].Index)
	return nil
}

// sendAhead offers commands that this leader is about to write to all pipelines. It doesn't block.
func (t *Transport) sendAhead(entries []*raft.Log) {
	isOther := func(entry *raft.Log) bool { return entry.Type != raft.LogCommand }
	if !t.leadsIn(entries[0].Term) || slices.ContainsFunc(entries, isOther) {
		return
	}
	entries = entries[:countEntriesThatFit(entries)]
	for p := range t.pipelines.Range {
		select {
		case p.(*aheadPipeline).unsynced <- entries: //nolint:forcetypeassert // the only type of keys
		default: // the follower is behind, and gets the entries from Raft
		}
	}
}

// aheadPipeline is a pipeline that also carries entries that the leader is still writing.
type aheadPipeline struct {
	raft.AppendPipeline
	unsynced chan []*raft.Log // capacity 1
	// originals has Raft's request for each unanswered message that was shortened, and nil for each that was sent ahead.
	originals sync.Map
	// unanswered has capacity 1, and blocks Raft's sender after its second unanswered message. A slow follower then gets many
	// entries in the next message, instead of falling behind by a write for each.
	unanswered chan struct{}
	closed     chan struct{}
	closeOnce  sync.Once

	sendLock chan struct{}             // capacity 1; allows one sender at a time, and protects next
	next     raft.AppendEntriesRequest // a request that continues after all sent entries; it has no entries and no commit index
}

func newAheadPipeline(inner raft.AppendPipeline) *aheadPipeline {
	return &aheadPipeline{
		AppendPipeline: inner, unsynced: make(chan []*raft.Log, 1), unanswered: make(chan struct{}, 1),
		closed: make(chan struct{}), sendLock: make(chan struct{}, 1),
	}
}

// Close implements raft.AppendPipeline.
func (p *aheadPipeline) Close() error {
	p.closeOnce.Do(func() { close(p.closed) })
	return p.AppendPipeline.Close()
}

// run sends the offered entries until the pipeline is closed.
func (p *aheadPipeline) run() {
	for {
		select {
		case entries := <-p.unsynced:
			p.sendUnsynced(entries)
		case <-p.closed:
			return
		}
	}
}

// sendUnsynced sends entries if they are the next ones for this follower. The message commits nothing, because the follower
// may store the only copy.
func (p *aheadPipeline) sendUnsynced(entries []*raft.Log) {
	select {
	case p.sendLock <- struct{}{}:
		defer func() { <-p.sendLock }()
	default: // Raft's sender waits for this follower
		return
	}
	if entries[0].Term != p.next.Term || entries[0].Index != p.next.PrevLogEntry+1 {
		return
	}
	req := p.next
	req.Entries = entries
	p.originals.Store(&req, nil)
	_, _ = p.send(&req, new(raft.AppendEntriesResponse)) // an error closes the connection, so Raft's own message fails too
}

// AppendEntries implements raft.AppendPipeline. It leaves out the entries that were sent ahead. The message then names the
// last of them as its previous entry, so a follower that hasn't stored them refuses it.
func (p *aheadPipeline) AppendEntries(req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	p.sendLock <- struct{}{}
	defer func() { <-p.sendLock }()
	sent := 0
	for sent < len(req.Entries) && req.Entries[sent].Index <= p.next.PrevLogEntry {
		sent++
	}
	message := req
	if sent > 0 {
		message = subRequest(req, sent, len(req.Entries))
		p.originals.Store(message, req)
	}
	future, err := p.send(message, resp)
	if err != nil {
		return nil, err
	}
	select {
	case p.unanswered <- struct{}{}:
		return future, nil
	case <-p.closed:
		return nil, raft.ErrPipelineShutdown
	}
}

// send sends a message, and records where its entries end. The caller must hold sendLock.
func (p *aheadPipeline) send(req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	end := EntryID{req.PrevLogEntry, req.PrevLogTerm}
	if n := len(req.Entries); n > 0 {
		end = EntryID{req.Entries[n-1].Index, req.Entries[n-1].Term}
	}
	if end.Index > p.next.PrevLogEntry {
		p.next = raft.AppendEntriesRequest{RPCHeader: req.RPCHeader, Term: req.Term, PrevLogEntry: end.Index, PrevLogTerm: end.Term}
	}
	return p.AppendPipeline.AppendEntries(req, resp)
}

// answerForRaft returns an answer with the request that Raft has made, or nil if the message was sent ahead.
func (p *aheadPipeline) answerForRaft(answer raft.AppendFuture) raft.AppendFuture {
	if original, isChanged := p.originals.LoadAndDelete(answer.Request()); isChanged {
		req, isFromRaft := original.(*raft.AppendEntriesRequest)
		if !isFromRaft {
			return nil
		}
		answer = answerTo{answer, req}
	}
	select {
	case <-p.unanswered:
	case <-p.closed:
	}
	return answer
}

// answerTo is the answer to a shortened message. Raft counts the entries of its request as stored.
type answerTo struct {
	raft.AppendFuture
	request *raft.AppendEntriesRequest
}

// Request implements raft.AppendFuture.
func (a answerTo) Request() *raft.AppendEntriesRequest { return a.request }
