package raftnet

import (
	"errors"
	"reflect"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// newEntries returns count entries of term 7 with size bytes each. The first one has the index from.
func newEntries(from uint64, count, size int) (out []*raft.Log) {
	for i := range count {
		out = append(out, &raft.Log{Index: from + uint64(i), Term: 7, Data: make([]byte, size)})
	}
	return out
}

// newAppendRequest returns a request to append list after an entry of term 6.
func newAppendRequest(list []*raft.Log, commit uint64) *raft.AppendEntriesRequest {
	return &raft.AppendEntriesRequest{Term: 7, PrevLogEntry: list[0].Index - 1, PrevLogTerm: 6, Entries: list, LeaderCommitIndex: commit}
}

// requestSummary contains the parts of a request that a follower checks: the entry before it and its term, the first
// and last entry, and the commit index.
type requestSummary struct{ before, beforeTerm, first, last, commit uint64 }

func summarizeRequest(c raft.RPC) requestSummary {
	r := c.Command.(*raft.AppendEntriesRequest) //nolint:forcetypeassert // only these requests are sent
	return requestSummary{r.PrevLogEntry, r.PrevLogTerm, r.Entries[0].Index, r.Entries[len(r.Entries)-1].Index, r.LeaderCommitIndex}
}

// Raft puts up to 64 entries into one message. On a slow connection, a message with large entries would time out, and
// would be sent again and again.
func TestMessagesAreLimitedInBytes(t *testing.T) {
	const mib = 1 << 20
	for _, c := range []struct {
		name        string
		count, size int
		commit      uint64
		want        []requestSummary
	}{
		{"small entries", 64, 1000, 200, []requestSummary{{100, 6, 101, 164, 164}}},
		{"entries of a quarter", 10, mib / 4, 105, []requestSummary{{100, 6, 101, 104, 104}, {104, 7, 105, 108, 105}, {108, 7, 109, 110, 105}}},
		{"entries that fill a message", 3, mib, 200, []requestSummary{{100, 6, 101, 101, 101}, {101, 7, 102, 102, 102}, {102, 7, 103, 103, 103}}},
		{"entries longer than a message", 2, 4 * mib, 50, []requestSummary{{100, 6, 101, 101, 50}, {101, 7, 102, 102, 50}}},
	} {
		for _, way := range []string{"call", "pipeline"} {
			t.Run(c.name+" in a "+way, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					p, end := newTestPair(answerAsFollower)
					defer end()
					req := newAppendRequest(newEntries(101, c.count, c.size), c.commit)
					last := req.Entries[c.count-1].Index
					if way == "call" {
						var resp raft.AppendEntriesResponse
						if err := p.AppendEntries("n2", "b:1", req, &resp); err != nil || !resp.Success || len(req.Entries) != c.count {
							t.Errorf("got error %v, response %+v and %d entries, want %d", err, resp, len(req.Entries), c.count)
						}
					} else {
						pipe, err := p.AppendEntriesPipeline("n2", "b:1")
						if err != nil {
							t.Fatal(err)
						}
						counted := make(chan uint64)
						go func() { // Raft reads the answers in the same way
							for range c.want {
								f := <-pipe.Consumer()
								if r := f.Request(); f.Response().Success {
									counted <- r.Entries[len(r.Entries)-1].Index
								}
							}
						}()
						if _, err := pipe.AppendEntries(req, &raft.AppendEntriesResponse{}); err != nil || len(req.Entries) != c.count {
							t.Errorf("got error %v and %d entries, want %d", err, len(req.Entries), c.count)
						}
						for _, w := range c.want {
							if got := <-counted; got != w.last {
								t.Errorf("got entries up to %d, want %d", got, w.last)
							}
						}
						_ = pipe.Close()
					}
					var got []requestSummary
					for range c.want {
						got = append(got, summarizeRequest(<-p.received))
					}
					if !reflect.DeepEqual(got, c.want) || len(p.received) != 0 {
						t.Errorf("got messages %v and %d more, want %v", got, len(p.received), c.want)
					}
					if missing, known := p.Behind("n2", last); missing != 0 || !known {
						t.Errorf("got %d missing entries; known: %v", missing, known)
					}
				})
			})
		}
	}
}

// When the answer to a request is a success, Raft counts all entries of the request as stored. So the request must be
// shortened to the entries that the follower has stored.
func TestRequestIsShortenedToTheStoredEntries(t *testing.T) {
	const size = maxMessageBytes // each entry fills a message
	for _, c := range []struct {
		name    string
		answer  func(number int) *raft.AppendEntriesResponse // answer to the message with this number
		counted int                                          // number of entries, of 4, that Raft counts as stored
		success bool
		term    uint64
	}{
		{"all entries are stored", func(int) *raft.AppendEntriesResponse { return &raft.AppendEntriesResponse{Term: 7, Success: true} }, 4, true, 7},
		{"the first entry is refused", func(int) *raft.AppendEntriesResponse { return &raft.AppendEntriesResponse{Term: 7} }, 4, false, 7},
		{"the third entry is refused", func(n int) *raft.AppendEntriesResponse {
			return &raft.AppendEntriesResponse{Term: 7, Success: n < 3}
		}, 2, true, 7},
		{"the follower has a new leader from the third entry on", func(n int) *raft.AppendEntriesResponse {
			return &raft.AppendEntriesResponse{Term: 7 + uint64(n/3), Success: n < 3}
		}, 4, false, 8},
		{"each entry takes two seconds", func(int) *raft.AppendEntriesResponse {
			time.Sleep(2 * time.Second)
			return &raft.AppendEntriesResponse{Term: 7, Success: true}
		}, 2, true, 7},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				number := 0
				p, end := newTestPair(func(raft.RPC) any {
					number++
					return c.answer(number)
				})
				defer end()
				req := newAppendRequest(newEntries(101, 4, size), 0)
				var resp raft.AppendEntriesResponse
				if err := p.AppendEntries("n2", "b:1", req, &resp); err != nil {
					t.Fatal(err)
				}
				if resp.Success != c.success || resp.Term != c.term || len(req.Entries) != c.counted {
					t.Errorf("got response %+v for %d entries; want success %v, term %d, %d entries", resp, len(req.Entries), c.success, c.term, c.counted)
				}
			})
		})
	}
}

func TestEntriesStoredBeforeAFailureAreNotResent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var once sync.Once
		number := 0
		var p *testPair
		p, end := newTestPair(func(c raft.RPC) any {
			if number++; number == 2 {
				once.Do(func() { p.network.setUnreachable(true) })
				return errors.New("not an answer") // breaks the connection
			}
			return answerAsFollower(c)
		})
		defer end()
		req := newAppendRequest(newEntries(101, 4, maxMessageBytes), 0)
		var resp raft.AppendEntriesResponse
		if err := p.AppendEntries("n2", "b:1", req, &resp); err != nil || !resp.Success || len(req.Entries) != 1 {
			t.Errorf("got error %v and response %+v for %d entries, want a success for 1", err, resp, len(req.Entries))
		}
	})
}
