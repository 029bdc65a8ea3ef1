package fsm_test

import (
	"bytes"
	"flag"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/golden"
)

var logDir = flag.String("logs", "testdata/golden", "replay the recorded logs in this folder")

// TestRecordedLogsLeadToTheSameState replays logs that earlier builds have recorded. An upgraded node does the same
// with the log on its disk, and must reach the state of the other nodes. Never record the logs of a released level
// again to make this test pass: the effect of a command may only change with the level.
func TestRecordedLogsLeadToTheSameState(t *testing.T) {
	dirs, err := filepath.Glob(filepath.Join(*logDir, "level-*", "*"))
	if err != nil || len(dirs) == 0 {
		t.Fatalf("no recorded logs: %v", err)
	}
	current := false
	for _, dir := range dirs {
		current = current || filepath.Base(filepath.Dir(dir)) == fmt.Sprintf("level-%d", state.NewestLevel)
		t.Run(dir, func(t *testing.T) {
			l, err := golden.Read(dir)
			if err != nil {
				t.Fatal(err)
			}
			m := replayGolden(t, l)
			if bad := m.View().Check(); len(bad) > 0 {
				t.Errorf("invariants do not hold: %q", bad)
			}
			restored, err := fsm.ReadSnapshot(bytes.NewReader(l.Snapshot))
			if err != nil {
				t.Fatal(err)
			}
			if got, want := restored.View().Hash(), m.View().Hash(); got != want {
				t.Errorf("the recorded snapshot has the hash %x, but the log leads to %x", got, want)
			}
			var again bytes.Buffer
			if err := m.View().WriteSnapshot(&again); err != nil {
				t.Fatal(err)
			}
			if !bytes.Equal(again.Bytes(), l.Snapshot) {
				t.Error("the snapshot has other bytes than the recorded one")
			}
		})
	}
	if !current {
		t.Errorf("no log of level %d is recorded: run `make golden`", state.NewestLevel)
	}
}

// If the logs of a released level were recorded again, they would agree with changed rules, and hide the change.
func TestLogsOfReleasedLevelsAreUnchanged(t *testing.T) {
	const root = "testdata/golden"
	released, err := golden.Released(root)
	if err != nil {
		t.Fatal(err)
	}
	// The level before the newest one is always released, so the list must have it.
	previous := fmt.Sprintf("level-%d", state.NewestLevel-1)
	if _, ok := released[previous]; !ok {
		released[previous] = ""
	}
	for folder, want := range released {
		if got, err := golden.Checksum(filepath.Join(root, folder)); err != nil || got != want {
			t.Errorf("%s has the checksum %s, %v; %s has %q", folder, got, err, golden.ReleasedFile, want)
		}
	}
}

func replayGolden(t *testing.T, l *golden.Log) *fsm.Machine {
	t.Helper()
	m := fsm.NewMachine()
	for i, b := range l.Entries {
		e, err := fsm.DecodeEntry(b)
		if err != nil {
			t.Fatalf("entry %d: %v", i, err)
		}
		m.Apply(e)
		if want, ok := l.Hash(i); ok {
			if got := m.View().Hash(); got != want {
				t.Fatalf("after entry %d the state has the hash %x, want the recorded %x", i, got, want)
			}
		}
	}
	return m
}
