package fsm_test

import (
	"bytes"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/golden"
)

// recordedStates applies a recorded log, and returns up to limit of the states on the way. next contains the log entry
// that follows each state. every is the number of entries between two states.
func recordedStates(f *testing.F, every, limit int) (views []state.View, next [][]byte) {
	f.Helper()
	l, err := golden.Read("testdata/golden/level-5/seed-1")
	if err != nil {
		f.Fatal(err)
	}
	m := fsm.NewMachine()
	for i, raw := range l.Entries {
		if i%every == 1 && len(views) < limit {
			views, next = append(views, m.View()), append(next, raw)
		}
		e, err := fsm.DecodeEntry(raw)
		if err != nil {
			f.Fatal(err)
		}
		m.Apply(e)
	}
	return views, next
}

// An entry with any content is refused, or has the same effect on all nodes. It never breaks an invariant, and
// snapshots contain its effect.
func FuzzCommands(f *testing.F) {
	views, next := recordedStates(f, 12, 40)
	for i, raw := range next {
		f.Add(uint8(i), raw)
	}
	f.Fuzz(func(t *testing.T, at uint8, raw []byte) {
		e, err := fsm.DecodeEntry(raw)
		if err != nil {
			return
		}
		again, err := e.Encode()
		if err != nil {
			t.Fatalf("the entry can be decoded, but not encoded: %v", err)
		}
		var said, kept limpetv1.Entry
		if err := proto.Unmarshal(again, &kept); err != nil || proto.Unmarshal(raw, &said) != nil {
			t.Fatal(err)
		}
		for i, c := range said.GetCommands() {
			if !proto.Equal(c, kept.GetCommands()[i]) {
				t.Fatalf("command %d is decoded as %v and encoded as %v, want no difference", i, c, kept.GetCommands()[i])
			}
		}
		// Use a valid level and time, because the leader sets them for each entry. Only the commands come from
		// clients.
		view := views[int(at)%len(views)]
		stamp := view.Stamp()
		kept.Format, kept.Instant, kept.Wall = uint32(view.Level()), int64(stamp.Instant)+1e6, stamp.Wall+1
		if raw, err = proto.Marshal(&kept); err != nil {
			t.Fatal(err)
		}
		hashes := [2]uint64{}
		for i := range hashes {
			if e, err = fsm.DecodeEntry(raw); err != nil {
				t.Fatal(err)
			}
			m := fsm.Fork(view)
			m.Apply(e)
			hashes[i] = m.View().Hash()
			if i > 0 {
				checkInvariants(t, m.View())
			}
		}
		if hashes[0] != hashes[1] {
			t.Error("two machines have different states after the same entry")
		}
	})
}

// checkInvariants checks the invariants of a state, and that a snapshot restores the same state.
func checkInvariants(t *testing.T, view state.View) {
	t.Helper()
	if bad := view.Check(); len(bad) > 0 {
		t.Fatalf("invariants do not hold: %s", strings.Join(bad, "; "))
	}
	var b bytes.Buffer
	if err := view.WriteSnapshot(&b); err != nil {
		t.Fatal(err)
	}
	m, err := fsm.ReadSnapshot(&b)
	if err != nil {
		t.Fatalf("the snapshot cannot be read: %v", err)
	}
	if m.View().Hash() != view.Hash() {
		t.Error("the snapshot restores another state")
	}
}
