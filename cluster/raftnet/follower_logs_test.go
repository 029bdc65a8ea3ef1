package raftnet

import (
	"testing"

	"github.com/hashicorp/raft"
)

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
