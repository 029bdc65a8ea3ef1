package fsm_test

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

func raiseLevel(to int32) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_RaiseLevel{RaiseLevel: &limpetv1.RaiseLevel{Level: to}}}
}

// levelOfEntryWith returns the level that a log entry with the given commands names.
func levelOfEntryWith(t *testing.T, m *fsm.Machine, cmds ...fsm.Command) int {
	t.Helper()
	d := m.Draft(state.Stamp{Instant: m.Stamp().Instant + 1})
	d.Add(cmds...)
	b, err := d.Entry().Encode()
	if err != nil {
		t.Fatal(err)
	}
	e, err := fsm.DecodeEntry(b)
	if err != nil {
		t.Fatal(err)
	}
	return e.Level()
}

// Each log entry contains the level of the rules that apply to it. A node whose build doesn't know these rules stops at
// the entry, instead of applying other rules. The entry that raises the level already contains the new level.
func TestEntriesNameTheLevelOfTheirRules(t *testing.T) {
	b := newTestClusterAt(t, state.FirstLevel)
	for _, c := range []struct {
		cmds []fsm.Command
		want int
	}{
		{nil, 2},
		{[]fsm.Command{recordAct(testTenant, "ops", "x")}, 2},
		{[]fsm.Command{recordAct(testTenant, "ops", "x"), raiseLevel(5)}, 5},
		{nil, 5},
	} {
		if got := levelOfEntryWith(t, b.m, c.cmds...); got != c.want {
			t.Errorf("an entry of %d commands is of level %d, want %d", len(c.cmds), got, c.want)
		}
	}
}

// The level is never lowered, because the state may depend on the newer rules.
func TestLevelIsNeverLowered(t *testing.T) {
	b := newTestClusterAt(t, state.FirstLevel)
	b.expectRefusal(raiseLevel(state.NewestLevel+1), fmt.Sprintf("INVALID level \"%d\": LEVEL_UNKNOWN(%d)", state.NewestLevel+1, state.NewestLevel))
	if got := b.m.View().Level(); got != state.FirstLevel {
		t.Fatalf("after a refused command the level is %d, want the first", got)
	}
	for _, c := range []struct {
		to      int32
		ignored bool
		want    int
	}{{2, true, 2}, {5, false, 5}, {5, true, 5}, {2, true, 5}, {0, true, 5}} {
		if res := b.apply(raiseLevel(c.to)); res.Ignored != c.ignored || b.m.View().Level() != c.want {
			t.Errorf("after raising the level to %d it is %d, and the command was ignored: %v", c.to, b.m.View().Level(), res.Ignored)
		}
	}
	verifyReplay(t, b)
}

// Builds that do not know levels must be able to read snapshots during an upgrade. So a snapshot contains a level only
// after it was raised.
func TestSnapshotContainsRaisedLevel(t *testing.T) {
	b := newTestClusterAt(t, state.FirstLevel)
	for _, level := range []int{2, 5} {
		b.apply(raiseLevel(int32(level)))
		var out bytes.Buffer
		if err := b.m.View().WriteSnapshot(&out); err != nil {
			t.Fatal(err)
		}
		m, err := fsm.ReadSnapshot(&out)
		if err != nil {
			t.Fatal(err)
		}
		if got := m.View().Level(); got != level {
			t.Errorf("a state of level %d has level %d after a restore", level, got)
		}
	}
	later := b.m.View().Clone()
	later.SetLevel(state.NewestLevel + 1)
	var out bytes.Buffer
	if err := later.WriteSnapshot(&out); err != nil {
		t.Fatal(err)
	}
	if _, err := fsm.ReadSnapshot(&out); !errors.Is(err, state.ErrNewer) || !strings.Contains(err.Error(), fmt.Sprint("level ", state.NewestLevel+1)) {
		t.Errorf("a snapshot of a later level returns the error %v, want it to ask for an upgrade", err)
	}
}
