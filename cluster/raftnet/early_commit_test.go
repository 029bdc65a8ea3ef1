package raftnet

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
)

// fixedServers is a configuration of Raft that never changes.
type fixedServers []raft.Server

func (s fixedServers) GetConfiguration() raft.ConfigurationFuture { return s }
func (s fixedServers) Configuration() raft.Configuration          { return raft.Configuration{Servers: s} }
func (fixedServers) Index() uint64                                { return 1 }
func (fixedServers) Error() error                                 { return nil }

// serversOf returns a configuration with the given voters and nonvoters, which are separated by spaces.
func serversOf(voters, nonvoters string) (servers fixedServers) {
	for id := range strings.FieldsSeq(voters) {
		servers = append(servers, raft.Server{ID: raft.ServerID(id), Suffrage: raft.Voter})
	}
	for id := range strings.FieldsSeq(nonvoters) {
		servers = append(servers, raft.Server{ID: raft.ServerID(id), Suffrage: raft.Nonvoter})
	}
	return servers
}

// receivedCommitIndex returns the commit index in the next request that the follower has received.
func receivedCommitIndex(t *testing.T, p *testPair) uint64 {
	t.Helper()
	req, ok := (<-p.received).Command.(*raft.AppendEntriesRequest)
	if !ok {
		t.Fatal("the follower received another kind of request")
	}
	return req.LeaderCommitIndex
}

// A follower may apply an entry at once only if no later leader can replace the entry.
func TestFollowerCommitsOnlyWhatAMajorityHasStored(t *testing.T) {
	const term, committed, index = 7, 3, 5
	command := raft.Log{Index: index, Term: term, Type: raft.LogCommand}
	for _, c := range []struct {
		name              string
		voters, nonvoters string
		entry             raft.Log
		termNow           uint64
		want              uint64
	}{
		{"three voters", "leader follower c", "", command, term, index},
		{"two voters", "leader follower", "", command, term, index},
		{"three voters and new nodes", "leader follower c", "d e", command, term, index},
		{"the leader is the only voter", "leader", "follower", command, term, index},
		{"four voters", "leader follower c d", "", command, term, committed},
		{"five voters", "leader follower c d e", "", command, term, committed},
		{"the follower has no vote", "leader b c", "follower", command, term, committed},
		{"the follower was removed", "leader b", "", command, term, committed},
		{"the leader is removing itself", "follower b c", "", command, term, committed},
		{"an entry of an earlier term", "leader follower c", "", raft.Log{Index: index, Term: term - 1, Type: raft.LogCommand}, term, committed},
		{"a change of the voters", "leader follower c", "", raft.Log{Index: index, Term: term, Type: raft.LogConfiguration}, term, committed},
		{"the servers of a later leader", "leader follower c", "", command, term + 1, committed},
		{"a follower that is catching up", "leader follower c", "", raft.Log{Index: committed - 1, Term: term, Type: raft.LogCommand}, term, committed - 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			p, end := newTestPair(answerAsFollower)
			defer end()
			p.SetNode(&fixedNode{state: raft.Leader, term: c.termNow, fixedServers: serversOf(c.voters, c.nonvoters)})
			req := &raft.AppendEntriesRequest{
				RPCHeader: raft.RPCHeader{ID: []byte("leader")}, Term: term, PrevLogEntry: c.entry.Index - 1,
				Entries: []*raft.Log{&c.entry}, LeaderCommitIndex: committed,
			}
			pipe, err := p.AppendEntriesPipeline("follower", "b:1")
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = pipe.Close() }()
			if _, err := pipe.AppendEntries(req, &raft.AppendEntriesResponse{}); err != nil {
				t.Fatal(err)
			}
			<-pipe.Consumer()
			if err := p.AppendEntries("follower", "b:1", req, &raft.AppendEntriesResponse{}); err != nil {
				t.Fatal(err)
			}
			for _, way := range []string{"pipeline", "single call"} {
				if got := receivedCommitIndex(t, p); got != c.want {
					t.Errorf("%s, %s: got commit index %d, want %d", c.name, way, got, c.want)
				}
			}
			if got, want := p.matches.needsNotification("follower", c.entry.Index), c.want < c.entry.Index; got != want {
				t.Errorf("%s: the follower needs a notification: got %t, want %t", c.name, got, want)
			}
		})
	}
}

// If a request is split, a follower must not commit entries of a later message, because its log may still have outdated
// entries there.
func TestEarlyCommitEndsWithEachMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, end := newTestPair(answerAsFollower)
		defer end()
		p.SetNode(&fixedNode{state: raft.Leader, term: 7, fixedServers: serversOf("leader follower c", "")})
		req := &raft.AppendEntriesRequest{RPCHeader: raft.RPCHeader{ID: []byte("leader")}, Term: 7, PrevLogEntry: 4, LeaderCommitIndex: 4}
		for index := uint64(5); index <= 6; index++ {
			req.Entries = append(req.Entries, &raft.Log{Index: index, Term: 7, Data: make([]byte, maxMessageBytes)})
		}
		if err := p.AppendEntries("follower", "b:1", req, &raft.AppendEntriesResponse{}); err != nil {
			t.Fatal(err)
		}
		for want := uint64(5); want <= 6; want++ {
			if got := receivedCommitIndex(t, p); got != want {
				t.Errorf("got commit index %d, want %d", got, want)
			}
		}
	})
}

// Answers arrive over several connections, in any order. Only a successful answer proves that the follower has stored
// the entries.
func TestMatchesRecordStoredEntries(t *testing.T) {
	m := newMatches()
	for _, c := range []struct {
		name                 string
		term, index, answers uint64
		refused              bool
		want                 matchedEntry
	}{
		{"the first entry", 7, 5, 7, false, matchedEntry{term: 7, index: 5}},
		{"a refused entry", 7, 9, 7, true, matchedEntry{term: 7, index: 5}},
		{"an answer with a later term", 7, 9, 8, false, matchedEntry{term: 7, index: 5}},
		{"a late answer", 7, 3, 7, false, matchedEntry{term: 7, index: 5}},
		{"the same again", 7, 5, 7, false, matchedEntry{term: 7, index: 5}},
		{"fewer entries from a later leader", 8, 2, 8, false, matchedEntry{term: 8, index: 2}},
		{"a late answer to the previous leader", 7, 99, 7, false, matchedEntry{term: 8, index: 2}},
	} {
		before, _ := m.get("n2")
		m.record("n2", &raft.AppendEntriesRequest{Term: c.term, Entries: []*raft.Log{{Index: 1}, {Index: c.index}}}, &raft.AppendEntriesResponse{Term: c.answers, Success: !c.refused})
		got, _ := m.get("n2")
		if got != c.want {
			t.Errorf("%s: got %+v, want %+v", c.name, got, c.want)
		}
		if woken := len(m.newMatch) == 1; woken != (got != before) {
			t.Errorf("%s: got signal %v", c.name, woken)
		}
		for len(m.newMatch) > 0 {
			<-m.newMatch
		}
	}
}
