package raftnet

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// slowLog is a log store whose writes take some time, and then return the result of fault.
type slowLog struct {
	raft.LogStore
	writeTime time.Duration
	fault     func([]*raft.Log) error // may be nil
}

func (l *slowLog) StoreLogs(entries []*raft.Log) error {
	time.Sleep(l.writeTime)
	if l.fault != nil {
		if err := l.fault(entries); err != nil {
			return err
		}
	}
	return l.LogStore.StoreLogs(entries)
}

func TestWhatALeaderSendsDuringItsWrite(t *testing.T) {
	const slow = 5 * time.Millisecond
	const ahead = "0s: 1 entries after 100, commit 0"
	type setup struct {
		earlierWrites []time.Duration
		entries       []*raft.Log
		writeError    error
		refuses       bool // whether the follower refuses all messages
		voters        string
	}
	for name, c := range map[string]struct {
		change func(*setup)
		want   []string
	}{
		"slow disk":      {func(*setup) {}, []string{ahead, "5ms: 0 entries after 101, commit 100", "5ms: Raft counts 101"}},
		"one slow write": {func(s *setup) { s.earlierWrites[0] = 0 }, []string{"5ms: 1 entries after 100, commit 100", "5ms: Raft counts 101"}},
		"fast again": {
			func(s *setup) { s.earlierWrites = append(s.earlierWrites, slowWriteTime-1) },
			[]string{"5ms: 1 entries after 100, commit 100", "5ms: Raft counts 101"},
		},
		"three voters": { // only the message after the leader's write commits early
			func(s *setup) { s.voters = "n1 n2 n3" }, []string{ahead, "5ms: 0 entries after 101, commit 101", "5ms: Raft counts 101"},
		},
		"failed write":     {func(s *setup) { s.writeError = errors.New("no space") }, []string{ahead}},
		"follower refuses": {func(s *setup) { s.refuses = true }, []string{ahead, "5ms: 0 entries after 101, commit 100", "5ms: Raft gets a refusal"}},
		"change of voters": {
			func(s *setup) { s.entries[0].Type = raft.LogConfiguration }, []string{"5ms: 1 entries after 100, commit 100", "5ms: Raft counts 101"},
		},
		"another leader's entry": {func(s *setup) { s.entries[0].Term = 8 }, []string{"5ms: 1 entries after 100, commit 100", "5ms: Raft counts 101"}},
		"follower is behind":     {func(s *setup) { s.entries[0].Index = 102 }, []string{"5ms: 1 entries after 101, commit 100", "5ms: Raft counts 102"}},
		"more than one message": {
			func(s *setup) { s.entries = newEntries(101, 2, maxMessageBytes) },
			[]string{ahead, "5ms: 0 entries after 101, commit 100", "5ms: 1 entries after 101, commit 100", "5ms: Raft counts 101", "5ms: Raft counts 102"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := setup{earlierWrites: []time.Duration{slowWriteTime, slowWriteTime}, entries: newEntries(101, 1, 10), voters: "n1 n2 n3 n4 n5"}
				c.change(&s)
				began, events := time.Now().Add(time.Second), make(chan string, 10)
				record := func(format string, args ...any) {
					if since := time.Since(began); since >= 0 {
						events <- since.String() + ": " + fmt.Sprintf(format, args...)
					}
				}
				p, end := newTestPair(func(call raft.RPC) any {
					req, _ := call.Command.(*raft.AppendEntriesRequest)
					record("%d entries after %d, commit %d", len(req.Entries), req.PrevLogEntry, req.LeaderCommitIndex)
					return &raft.AppendEntriesResponse{Term: 7, Success: !s.refuses || req.PrevLogEntry < 100}
				})
				defer end()
				p.SetNode(&fixedNode{state: raft.Leader, term: 7, fixedServers: serversOf(s.voters, "")})
				disk := &slowLog{LogStore: raft.NewInmemStore()}
				log := p.WatchLog(disk)
				for _, disk.writeTime = range s.earlierWrites {
					_ = log.StoreLogs(newEntries(100, 1, 10))
				}
				pipe, err := p.AppendEntriesPipeline("n2", "b:1")
				if err != nil {
					t.Fatal(err)
				}
				defer func() { _ = pipe.Close() }()
				go func() { // the steps of Raft
					_, _ = pipe.AppendEntries(newAppendRequest(newEntries(100, 1, 10), 99), new(raft.AppendEntriesResponse))
					time.Sleep(time.Until(began))
					disk.writeTime, disk.fault = slow, func([]*raft.Log) error { return s.writeError }
					if log.StoreLogs(s.entries) == nil {
						req := newAppendRequest(s.entries, 100)
						req.ID = []byte("n1")
						_, _ = pipe.AppendEntries(req, new(raft.AppendEntriesResponse))
					}
				}()
				var got []string
				for isQuiet := false; !isQuiet; {
					select {
					case answer := <-pipe.Consumer():
						if entries := answer.Request().Entries; answer.Response().Success {
							record("Raft counts %d", entries[len(entries)-1].Index)
						} else {
							record("Raft gets a refusal")
						}
					case event := <-events:
						got = append(got, event)
					case <-time.After(2 * time.Second):
						isQuiet = true
					}
				}
				if slices.Sort(got); !slices.Equal(got, c.want) {
					t.Errorf("got %q, want %q", got, c.want)
				}
			})
		})
	}
}

func TestACommitWaitsForOneSlowWrite(t *testing.T) {
	const ms = time.Millisecond
	for _, x := range []struct {
		voters                     int
		writeTime, roundTrip, want time.Duration
	}{
		{1, 20 * ms, 2 * ms, 20 * ms},
		{2, 20 * ms, 2 * ms, 22 * ms},
		{3, 20 * ms, 2 * ms, 22 * ms},
		{5, 20 * ms, 2 * ms, 22 * ms},
		{2, 2 * ms, 40 * ms, 42 * ms},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := newCommitCluster(t, x.voters, 64, x.roundTrip/2, func() time.Duration { return x.writeTime })
			defer c.stop()
			time.Sleep(3 * time.Second)
			leader := c.leaders()[0].raft
			for i := range 20 {
				time.Sleep(time.Duration(i) * 4 * ms) // Raft's repetition of the commit index may be in flight
				began := time.Now()
				err := leader.Apply([]byte("command"), 0).Error()
				if took, knowsDisk := time.Since(began), i >= 2; err != nil || knowsDisk && took != x.want {
					t.Errorf("%v: commit %d took %v with error %v, want %v", x, i, took, err, x.want)
				}
			}
		})
	}
}

// An entry waits for the follower's two unanswered messages, and then for its own write.
func TestASlowFollowerIsAtMostThreeWritesBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const fast, slow = 2 * time.Millisecond, 100 * time.Millisecond
		c := newCommitCluster(t, 1, 64, time.Millisecond, func() time.Duration { return fast })
		defer c.stop()
		leader, follower := c.nodes[0].raft, c.nodes[1]
		follower.log.writeTime = slow
		if err := leader.AddNonvoter(follower.server.ID, follower.server.Address, 0, 0).Error(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		const interval = 10 * time.Millisecond
		for i := range 200 {
			c.propose()
			time.Sleep(interval)
			lag := time.Duration(leader.LastIndex()-follower.raft.LastIndex()) * interval
			if isSteady := i > 100; isSteady && lag > 3*slow+interval {
				t.Fatalf("the follower is %v behind, want at most %v", lag, 3*slow+interval)
			}
		}
	})
}

// A former leader's sender can wake up late, and read the commit index that its node has learned from the next leader.
func TestARequestWithoutEntriesCommitsNoLaterEntry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, end := newTestPair(answerAsFollower)
		defer end()
		late := &raft.AppendEntriesRequest{Term: 7, PrevLogEntry: 100, PrevLogTerm: 7, LeaderCommitIndex: 101}
		if err := p.AppendEntries("n2", "b:1", late, new(raft.AppendEntriesResponse)); err != nil {
			t.Fatal(err)
		}
		if got, _ := (<-p.received).Command.(*raft.AppendEntriesRequest); got.LeaderCommitIndex != 100 {
			t.Errorf("got commit index %d, want 100", got.LeaderCommitIndex)
		}
	})
}

// openPipelineWithEntryAhead returns a pipeline that has carried Raft's entry 100, and then entry 101 ahead.
func openPipelineWithEntryAhead(t *testing.T, p *testPair) raft.AppendPipeline {
	t.Helper()
	pipe, err := p.AppendEntriesPipeline("n2", "b:1")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := pipe.AppendEntries(newAppendRequest(newEntries(100, 1, 10), 99), new(raft.AppendEntriesResponse)); err != nil {
		t.Fatal(err)
	}
	<-pipe.Consumer()
	<-p.received
	p.sendAhead(newEntries(101, 1, 10))
	synctest.Wait()
	return pipe
}

// The leader of term 7 has lost its entry 101, and the leader of term 8 has replaced and committed it. A late request of the
// former leader must not make the follower commit the lost entry.
func TestALateRequestCommitsNoEntryThatWasOnlySentAhead(t *testing.T) {
	for name, c := range map[string]struct {
		entries []*raft.Log
		want    string
	}{
		"without entries":              {nil, "0 entries after 100 of term 7, commit 100"},
		"with the next leader's entry": {[]*raft.Log{{Index: 101, Term: 8}}, "0 entries after 101 of term 8, commit 101"}, // the follower refuses it
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p, end := newTestPair(answerAsFollower)
				defer end()
				pipe := openPipelineWithEntryAhead(t, p)
				defer func() { _ = pipe.Close() }()
				<-p.received
				late := &raft.AppendEntriesRequest{Term: 7, PrevLogEntry: 100, PrevLogTerm: 7, Entries: c.entries, LeaderCommitIndex: 101}
				if _, err := pipe.AppendEntries(late, new(raft.AppendEntriesResponse)); err != nil {
					t.Fatal(err)
				}
				req, _ := (<-p.received).Command.(*raft.AppendEntriesRequest)
				got := fmt.Sprintf("%d entries after %d of term %d, commit %d", len(req.Entries), req.PrevLogEntry, req.PrevLogTerm, req.LeaderCommitIndex)
				if got != c.want {
					t.Errorf("got %q, want %q", got, c.want)
				}
			})
		})
	}
}

func TestAFollowerThatHangsAtAnEntrySentAheadEndsItsPipeline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		released := make(chan struct{})
		p, end := newTestPair(func(call raft.RPC) any {
			if req, _ := call.Command.(*raft.AppendEntriesRequest); req.PrevLogEntry >= 100 {
				<-released
			}
			return answerAsFollower(call)
		})
		defer end()
		defer close(released)
		pipe, began := openPipelineWithEntryAhead(t, p), time.Now()
		var err error
		for index := uint64(101); err == nil; index++ {
			_, err = pipe.AppendEntries(newAppendRequest(newEntries(index, 1, 10), 100), new(raft.AppendEntriesResponse))
		}
		if took := time.Since(began); took != time.Minute {
			t.Errorf("Raft's sender got %q after %v, want an error at the connection's timeout of a minute", err, took)
		}
		_ = pipe.Close() // as Raft does after an error
		synctest.Wait()
		for range p.pipelines.Range {
			t.Error("the closed pipeline still gets entries")
		}
	})
}
