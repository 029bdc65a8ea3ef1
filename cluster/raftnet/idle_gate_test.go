package raftnet

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// The follower has confirmed that entry 5 is committed. Then Raft sends another message.
func TestIdleGateDelaysOnlyRepetitions(t *testing.T) {
	const ms = time.Millisecond
	const duringTransfer = "right after the answer"
	repetition := raft.AppendEntriesRequest{Term: 7, PrevLogEntry: 5, PrevLogTerm: 7, LeaderCommitIndex: 5}
	newCommit, newEntry := repetition, repetition
	newCommit.PrevLogEntry, newCommit.LeaderCommitIndex = 6, 6
	newEntry.Entries = []*raft.Log{{Index: 6, Term: 6}}
	beat := func(p *testPair, to raft.ServerID, term uint64) {
		_ = p.AppendEntries(to, "b:1", &raft.AppendEntriesRequest{Term: term}, &raft.AppendEntriesResponse{})
	}
	for name, c := range map[string]struct {
		stored    uint64
		message   raft.AppendEntriesRequest
		every50ms func(*testPair)
		delay     time.Duration
		isSent    bool
	}{
		"idle":                   {5, repetition, func(p *testPair) { beat(p, "b", 7) }, time.Second, true},
		"only another answers":   {5, repetition, func(p *testPair) { beat(p, "c", 7) }, 75 * ms, true},
		"leadership has ended":   {5, repetition, func(p *testPair) { beat(p, "b", 6) }, 50 * ms, true},
		"entry during the delay": {5, repetition, func(p *testPair) { p.cfg.Idle.entryStored(6) }, 50 * ms, false},
		"entry before the delay": {6, repetition, nil, 0, true},
		duringTransfer:           {5, repetition, nil, 0, true},
		"new commit":             {6, newCommit, nil, 0, true},
		"new entry":              {5, newEntry, nil, 0, true},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, minIdleTime+c.delay, func(t *testing.T) {
				p, end := newTestPair(answerAsFollower)
				defer end()
				p.cfg.Idle = NewIdleGate(300 * ms)
				p.cfg.Idle.entryStored(c.stored)
				pipe, err := p.AppendEntriesPipeline("b", "b:1")
				if err != nil {
					t.Fatal(err)
				}
				defer func() { _ = pipe.Close() }()
				_, _ = pipe.AppendEntries(new(repetition), &raft.AppendEntriesResponse{})
				<-pipe.Consumer()
				if name != duringTransfer {
					time.Sleep(minIdleTime)
				}
				beat(p, "b", 7)
				go func() {
					for range c.delay / (50 * ms) {
						time.Sleep(50 * ms)
						c.every50ms(p)
					}
				}()
				testkit.Takes(t, c.delay, func() { _, err = pipe.AppendEntries(&c.message, &raft.AppendEntriesResponse{}) })
				synctest.Wait()
				isSent := false
				select {
				case <-pipe.Consumer():
					isSent = true
				default:
				}
				if err != nil || isSent != c.isSent {
					t.Errorf("sent: %v, %v, want %v", isSent, err, c.isSent)
				}
			})
		})
	}
}
