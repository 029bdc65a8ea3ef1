package raftnet

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// newTestNotifier returns a notifier with one follower, node-2.
func newTestNotifier(send func(*raft.AppendEntriesRequest) (*raft.AppendEntriesResponse, error)) *Notifier {
	return &Notifier{
		send:         func(_ raft.Server, r *raft.AppendEntriesRequest) (*raft.AppendEntriesResponse, error) { return send(r) },
		otherServers: func() []raft.Server { return []raft.Server{{ID: "node-2"}} },
		spawn:        func(f func()) { go f() },
		matches:      newMatches(), wake: make(chan struct{}, 1), followers: map[raft.ServerID]*followerState{},
	}
}

// A follower that lacks many entries refuses each notification and logs a warning, so it must get only a few.
func TestFollowerFarBehindGetsFewNotifications(t *testing.T) {
	for _, c := range []struct {
		name        string
		acceptAll   bool
		behind      uint64
		err         error
		least, most int // limits for the number of notifications in a minute
	}{
		{"up to date", true, 0, nil, 5000, 6100},
		{"a little behind", false, maxMissingEntries, nil, 300, 601},
		{"unreachable", false, 900_000, errors.New("no connection"), 300, 601},
		{"far behind", false, maxMissingEntries + 1, nil, 5, 7},
	} {
		synctest.Test(t, func(t *testing.T) {
			told := 0
			a := newTestNotifier(func(r *raft.AppendEntriesRequest) (*raft.AppendEntriesResponse, error) {
				told++
				return &raft.AppendEntriesResponse{Success: c.acceptAll, LastLog: r.PrevLogEntry - c.behind}, c.err
			})
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			go func() { _ = a.Run(ctx) }()
			for i := uint64(0); ctx.Err() == nil; i++ {
				a.Committed(1_000_000+i, 1)
				time.Sleep(10 * time.Millisecond)
			}
			synctest.Wait()
			if told < c.least || told > c.most {
				t.Errorf("%s: got %d notifications in a minute, want %d to %d", c.name, told, c.least, c.most)
			}
		})
	}
}

// A follower refuses the notification of a commit if it doesn't have the entry yet. So it must be notified as soon as
// it has the entry, and not before. Otherwise, its clients would have to wait for Raft's next message.
func TestFollowerIsNotifiedAsSoonAsItHasTheEntry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var told []uint64
		a := newTestNotifier(func(r *raft.AppendEntriesRequest) (*raft.AppendEntriesResponse, error) {
			told = append(told, r.LeaderCommitIndex)
			return &raft.AppendEntriesResponse{Success: true}, nil
		})
		stored := func(index uint64) {
			a.matches.record("node-2", &raft.AppendEntriesRequest{Entries: []*raft.Log{{Index: index}}}, &raft.AppendEntriesResponse{Success: true})
			synctest.Wait()
		}
		go func() { _ = a.Run(t.Context()) }()
		stored(7)
		a.Committed(8, 1)
		synctest.Wait()
		if len(told) > 0 {
			t.Fatalf("got a notification of entry %d before the follower had it", told[0])
		}
		began := time.Now()
		stored(8)
		if len(told) != 1 || told[0] != 8 || time.Since(began) > 0 {
			t.Errorf("got notifications of %d after %s, want 8 at once", told, time.Since(began))
		}
		stored(9)
		a.Committed(9, 1)
		synctest.Wait()
		if len(told) != 2 || told[1] != 9 {
			t.Errorf("got notifications of %d, want 8 and 9", told)
		}
	})
}

// A slow follower gets only the latest commit after each answer.
func TestFollowerGetsOneNotificationAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		var told []uint64
		busy := 0
		a := newTestNotifier(func(r *raft.AppendEntriesRequest) (*raft.AppendEntriesResponse, error) {
			told = append(told, r.LeaderCommitIndex)
			if busy++; busy > 1 {
				t.Errorf("got %d concurrent calls, want 1", busy)
			}
			time.Sleep(1050 * time.Millisecond)
			busy--
			return &raft.AppendEntriesResponse{Success: true}, nil
		})
		go func() { _ = a.Run(ctx) }()
		for i := range uint64(15) {
			a.Committed(i+1, 1)
			time.Sleep(100 * time.Millisecond)
		}
		cancel()
		time.Sleep(time.Minute)
		synctest.Wait()
		if want := []uint64{1, 11}; !slices.Equal(told, want) { // no notifications after ctx has ended
			t.Errorf("got notifications of %d, want %d", told, want)
		}
	})
}
