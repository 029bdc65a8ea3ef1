package quorum

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// If the leader's process is paused, another leader can be elected and accept writes. After the pause, the first one
// can still find answers in a buffer. They must not confirm its leadership, or a read would miss the writes.
func TestEarlierAnswersDoNotConfirmLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var a Acks
		servers := []raft.Server{{ID: "a"}, {ID: "b"}, {ID: "c"}, {ID: "guest", Suffrage: raft.Nonvoter}}
		sure := func(term uint64, since time.Time) bool {
			got, _ := a.WasLeaderAt("a", servers, term, since)
			return got
		}
		before := time.Now()
		time.Sleep(time.Minute) // the process is paused
		began := time.Now()
		a.RecordConfirmation("b", before, 7)
		a.RecordConfirmation("c", before, 7)
		if sure(7, began) {
			t.Error("answers to earlier messages confirmed the leader")
		}
		a.RecordConfirmation("guest", began, 7)
		if sure(7, began) {
			t.Error("a server without a vote confirmed the leader")
		}
		a.RecordConfirmation("b", began, 6)
		if sure(7, began) {
			t.Error("an answer of an earlier term confirmed the leader")
		}
		_, changed := a.WasLeaderAt("a", servers, 7, began)
		a.RecordConfirmation("b", began, 7)
		select {
		case <-changed:
		default:
			t.Error("an answer didn't close the channel")
		}
		if !sure(7, began) {
			t.Error("two of three voters, including the leader, didn't confirm the leader")
		}
		if got, _ := a.WasLeaderAt("a", servers[:1], 7, time.Now()); !got {
			t.Error("a leader without followers didn't confirm itself")
		}
	})
}

func TestOnlyAnswersOfItsTermConfirmLeader(t *testing.T) {
	servers, sent := []raft.Server{{ID: "a"}, {ID: "b"}, {ID: "c"}}, time.Unix(100, 0)
	for term, want := range map[uint64]bool{6: false, 7: true, 8: false} {
		var a Acks
		a.RecordConfirmation("b", sent, term)
		if got, _ := a.WasLeaderAt("a", servers, 7, sent); got != want {
			t.Errorf("an answer of term %d confirms the leader of term 7: %t, want %t", term, got, want)
		}
	}
}

// Heartbeats and entries use several connections, so a late answer to an older message must not replace a newer one.
func TestLateAnswerDoesNotReplaceNewerOne(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		var a Acks
		servers := []raft.Server{{ID: "a"}, {ID: "b"}, {ID: "c"}}
		began := time.Now()
		a.RecordConfirmation("b", began.Add(time.Second), 7)
		for _, older := range []ack{{began.Add(-time.Second), 7}, {began.Add(2 * time.Second), 6}} {
			a.RecordConfirmation("b", older.sentAt, older.term)
			if ok, _ := a.WasLeaderAt("a", servers, 7, began); !ok {
				t.Errorf("an answer of term %d to a message sent %v after the start replaced a newer one", older.term, older.sentAt.Sub(began))
			}
		}
		a.RecordConfirmation("b", began.Add(-time.Second), 8)
		if ok, _ := a.WasLeaderAt("a", servers, 7, began); ok {
			t.Error("an answer of a later term confirmed the leader of an earlier one")
		}
	})
}

// A refusal shows that a server is reachable, but not that it follows this leader.
func TestEveryAnswerProvesContact(t *testing.T) {
	var a Acks
	sent := time.Unix(100, 0)
	answered, changed := a.HasAnsweredSince("b", time.Time{})
	if answered {
		t.Error("got contact before the first answer")
	}
	a.RecordOtherAnswer("b", sent)
	select {
	case <-changed:
	default:
		t.Error("a refusal didn't close the channel")
	}
	a.RecordOtherAnswer("b", sent.Add(-time.Second)) // a late answer to an older message
	a.RecordConfirmation("c", sent, 7)
	for _, id := range []raft.ServerID{"b", "c"} {
		for after, want := range map[time.Duration]bool{0: true, 1: false} {
			if got, _ := a.HasAnsweredSince(id, sent.Add(after)); got != want {
				t.Errorf("server %s, %v after the message: got contact %t", id, after, got)
			}
		}
	}
	if got, _ := a.WasLeaderAt("a", []raft.Server{{ID: "a"}, {ID: "b"}, {ID: "c"}, {ID: "d"}}, 7, sent); got {
		t.Error("half of the voters and a refusal confirmed the leader")
	}
}
