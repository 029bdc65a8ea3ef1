package fsm_test

import (
	"bytes"
	"errors"
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// Commands that arrive encoded are copied into their entry without encoding them again. The entry must have the same
// bytes either way.
func TestEncodedCommandsAreCopied(t *testing.T) {
	testkit.Check(t, func(t *rapid.T) {
		stamp := state.Stamp{Instant: state.Instant(rapid.Int64Range(1, 1<<40).Draw(t, "instant")), Wall: rapid.Int64().Draw(t, "wall")}
		want := &limpetv1.Entry{Format: state.FirstLevel, Instant: int64(stamp.Instant), Wall: stamp.Wall}
		draft := fsm.NewMachine().Draft(stamp)
		for range rapid.IntRange(0, 4).Draw(t, "additions") {
			var cmds []fsm.Command
			var data [][]byte
			for range rapid.IntRange(0, 3).Draw(t, "commands") {
				c := &limpetv1.Command{
					RequestId: rapid.SliceOfN(rapid.Byte(), 0, 20).Draw(t, "request"),
					Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{
						TaskRunId: rapid.String().Draw(t, "task"), Output: rapid.SliceOf(rapid.Byte()).Draw(t, "output"),
					}},
				}
				b, err := proto.Marshal(c)
				if err != nil {
					t.Fatal(err)
				}
				if rapid.Bool().Draw(t, "made here") {
					b = nil
				}
				cmds, data = append(cmds, c), append(data, b)
			}
			if rapid.Bool().Draw(t, "none encoded") {
				data = nil
			}
			if got := draft.AddEncoded(cmds, data); len(got) != len(cmds) {
				t.Fatalf("got %d results of %d commands", len(got), len(cmds))
			}
			want.Commands = append(want.Commands, cmds...)
		}
		got, err := draft.Entry().Encode()
		if err != nil {
			t.Fatal(err)
		}
		if b, err := proto.Marshal(want); err != nil || !bytes.Equal(got, b) {
			t.Fatalf("encoded as\n%x, want\n%x (%v)", got, b, err)
		}
		if e, err := fsm.DecodeEntry(got); err != nil || len(e.Commands) != len(want.Commands) || e.Stamp != stamp {
			t.Fatalf("decoded as %+v, %v", e, err)
		}
	})
}

// A node must stop at an entry that it cannot read, with an error that says what to do. If it skipped a command, its
// state would differ from the state of the other nodes.
func TestDecodeEntryOfNewerBuild(t *testing.T) {
	encode := func(e *limpetv1.Entry) []byte {
		raw, err := proto.Marshal(e)
		if err != nil {
			t.Fatal(err)
		}
		return raw
	}
	known := &limpetv1.Command{Kind: &limpetv1.Command_PutSettings{}}
	for _, c := range []struct {
		name string
		raw  []byte
		want error
	}{
		{"of this level", encode(&limpetv1.Entry{Format: state.NewestLevel, Commands: []fsm.Command{known}}), nil},
		{"of an earlier one", encode(&limpetv1.Entry{Format: 1, Commands: []fsm.Command{known}}), nil},
		{"without commands", encode(&limpetv1.Entry{Format: state.NewestLevel, Instant: 5}), nil},
		{"of a later one", encode(&limpetv1.Entry{Format: state.NewestLevel + 1, Commands: []fsm.Command{known}}), state.ErrNewer},
		{"with a later command", encode(&limpetv1.Entry{Format: state.NewestLevel, Commands: []fsm.Command{known, {RequestId: []byte("x")}}}), state.ErrNewer},
		{"torn", encode(&limpetv1.Entry{Commands: []fsm.Command{known}})[:1], proto.Error},
	} {
		e, err := fsm.DecodeEntry(c.raw)
		if !errors.Is(err, c.want) || (e == nil) != (c.want != nil) {
			t.Errorf("an entry %s is decoded as %+v with the error %v, want %v", c.name, e, err, c.want)
		}
	}
}

// Encode must return an error if a command can't be encoded, so that the command doesn't get into the log.
func TestEncodeInvalidEntry(t *testing.T) {
	bad := &limpetv1.Command{Kind: &limpetv1.Command_RecordAct{RecordAct: &limpetv1.RecordAct{Action: "\xff"}}} // not UTF-8
	if b, err := (&fsm.Entry{Commands: []fsm.Command{bad, settingsCommand(nil)}}).Encode(); !errors.Is(err, proto.Error) {
		t.Errorf("the entry is encoded as %x (%v), want an error", b, err)
	}
}
