package fsm_test

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/settings"
	"github.com/limpet-dev/limpet/fsm/state"
)

func describeWrites(writes []state.ValueWrite) string {
	return strings.Join(generate(len(writes), func(i int) string {
		w := writes[i]
		if w.Deleted > 0 {
			return fmt.Sprintf("-%s.%s[%d:%d]", w.Key.Key(), w.Field, w.Index, w.Index+w.Deleted)
		}
		return fmt.Sprintf("%s.%s[%d]=%s", w.Key.Key(), w.Field, w.Index, w.Part)
	}), " ")
}

// replayEntries applies entries to a copy of a state, as a follower does, and returns their writes.
func replayEntries(before state.View, entries []*fsm.Entry) (writes []state.ValueWrite) {
	m := fsm.Fork(before)
	for _, e := range entries {
		writes = append(writes, m.Apply(e).ValueWrites...)
	}
	return writes
}

func TestEntriesListTheirWrites(t *testing.T) {
	const stored = storedClass + `
		import c/1 l=[1] n=1
		trigger first c.a sticky=c/1
		commit first.a l+=[2,3] keep=1h
		trigger r c.a sticky=c/1
	`
	for lines, want := range map[string]string{
		"commit r.a":                         "",
		"commit r.a timer:t=a/1h":            "",
		"commit r.a n=2":                     "1.n[0]=2",
		"commit r.a l+=[4]":                  "1.l[2]=4",
		"commit r.a l+=[]":                   "",
		"commit r.a l=[4]":                   "1.l[0]=4 -1.l[1:2]",
		"commit r.a l=[]":                    "-1.l[0:2]",
		"commit r.a -l m=1":                  "1.m[0]=1 -1.l[0:2]",
		"commit r.a destroy":                 "-1.l[0:2] -1.n[0:1]",
		"commit r.a destroy l=[5]":           "1.l[0]=5 -1.l[1:2] -1.n[0:1]",
		"commit r.a n=2 n+=[1]":              "", // the call fails
		"commit r.a base=other n=2":          "",
		"import c/1 replace n=2":             "1.n[0]=2 -1.l[0:2]",
		"delete-key c/1":                     "-1.l[0:2] -1.n[0:1]",
		"commit r.a keep=1s\nsleep 2s":       "-1.l[0:2] -1.n[0:1]",
		"commit r.a n=2\nimport c/2 l=[1,2]": "1.n[0]=2 2.l[0]=1,2",
	} {
		t.Run(lines, func(t *testing.T) {
			p := newStoredPlayer(t, stored)
			before, applied := p.m.View(), len(p.entries)
			p.playText(lines)
			if got := describeWrites(replayEntries(before, p.entries[applied:])); got != want {
				t.Errorf("a follower writes %q, want %q", got, want)
			}
			var drafted []state.ValueWrite
			leader := fsm.Fork(before)
			for _, e := range p.entries[applied:] {
				d := leader.Draft(e.Stamp)
				d.Add(e.Commands...)
				drafted = append(drafted, d.Outcome().ValueWrites...)
			}
			if got := describeWrites(drafted); got != want {
				t.Errorf("the leader writes %q, want %q", got, want)
			}
			if changed := p.m.Peek().ValuesID() != before.ValuesID(); changed != (want != "") {
				t.Errorf("the ID of the values has changed: %t", changed)
			}
		})
	}
}

func TestStateHasNoValuesAndItsHashCoversThem(t *testing.T) {
	one, other := newStoredPlayer(t, `import c/1 version=v l=["first-text"]`), newStoredPlayer(t, `import c/1 version=v l=["other-text"]`)
	snapshot := new(bytes.Buffer)
	if err := one.m.View().WriteSnapshot(snapshot); err != nil || strings.Contains(snapshot.String(), "first-text") {
		t.Errorf("got the error %v, or the snapshot contains the value", err)
	}
	if id, err := state.ReadValuesID(snapshot); err != nil || id != one.m.Peek().ValuesID() || id.Bytes != int64(len(`"first-text"`)) {
		t.Errorf("the header has the ID %+v, %v; the state has %+v", id, err, one.m.Peek().ValuesID())
	}
	if one.m.View().Hash() == other.m.View().Hash() {
		t.Error("states with different values have the same hash")
	}
	if one.playText("delete-key c/1"); !one.m.Peek().ValuesID().IsZero() {
		t.Errorf("got the ID %+v without values", one.m.Peek().ValuesID())
	}
}

// stateBeforeValuesOnDisk returns a state of level 8 whose quota is full.
func stateBeforeValuesOnDisk(t *testing.T) state.View {
	t.Helper()
	s := newTestClusterAt(t, int32(feature.ValuesOnDisk.Level()-1)).m.View().Clone()
	s.SetStoredKey(&state.StoredKey{ID: testKeyID("c/1"), Version: "v", Values: []state.StoredField{
		{Name: "empty", IsList: true}, {Name: "l", IsList: true, Parts: []string{"1,2", "3"}}, {Name: "n", Parts: []string{"4"}},
	}})
	s.SetSettings(settings.Settings{MaxLiveBytes: 2 * int64(s.StoredTotal().Bytes)})
	if len(s.ValueWrites()) > 0 || !s.ValuesID().IsZero() {
		t.Fatal("a state of level 8 has values on the disk")
	}
	return s.View
}

func TestEachWayToLevel9MovesTheValues(t *testing.T) {
	level := feature.ValuesOnDisk.Level()
	for name, raise := range map[string]func(state.View) (state.View, []state.ValueWrite){
		"command": func(v state.View) (state.View, []state.ValueWrite) {
			m := fsm.Fork(v)
			out := m.Apply(&fsm.Entry{Stamp: m.Stamp(), Commands: []fsm.Command{{Kind: &limpetv1.Command_RaiseLevel{RaiseLevel: &limpetv1.RaiseLevel{Level: int32(level)}}}}})
			return m.View(), out.ValueWrites
		},
		"different states": func(v state.View) (state.View, []state.ValueWrite) { return fsm.WithLevel(v, level) },
		"restore": func(v state.View) (state.View, []state.ValueWrite) {
			m := fsm.Fork(v)
			writes := m.ContinueAfterRestore(fsm.RestoreOptions{ClusterID: "c", Era: 2, Level: level})
			return m.View(), writes
		},
	} {
		t.Run(name, func(t *testing.T) {
			before := stateBeforeValuesOnDisk(t)
			hash := before.Hash()
			after, writes := raise(before)
			if got, want := describeWrites(writes), "1.l[0]=1,2 1.l[1]=3 1.n[0]=4"; got != want {
				t.Errorf("got the writes %q, want %q", got, want)
			}
			writtenValues.Add(writes)
			k, _ := after.StoredKey(testKeyID("c/1"))
			if got := describeFields(k); got != "empty=[] l=[1,2,3] n=4" || before.Hash() != hash || len(after.Check()) > 0 {
				t.Errorf("got %q and the problems %q, or the old state has changed", got, after.Check())
			}
			if was, is := before.StoredTotal(), after.StoredTotal(); is.Bytes != was.Bytes || is.MemoryBytes != was.MemoryBytes-len("1,2,34") {
				t.Errorf("got the sizes %+v after %+v", is, was)
			}
			if _, again := raise(after); len(again) > 0 {
				t.Errorf("a second raise writes %q", describeWrites(again))
			}
		})
	}
}

func TestDiskAndMemoryLimitStoredKeys(t *testing.T) {
	const mebibyte = 1 << 20
	large, manyFields := "a="+jsonText(100_000), strings.Join(generate(900, func(i int) string { return fmt.Sprintf("f%d=1", i) }), " ")
	for name, c := range map[string]struct {
		settings      *limpetv1.Settings
		changes, want string
	}{
		"values beyond the memory":         {&limpetv1.Settings{MaxLiveBytes: 100_000, SmallestDisk: mebibyte}, large, ""},
		"more than a third of the disk":    {&limpetv1.Settings{MaxLiveBytes: 100_000, SmallestDisk: 300_000}, large, "NO_ROOM/STORED_STATE"},
		"the earlier quota of a tiny disk": {&limpetv1.Settings{MaxLiveBytes: mebibyte, SmallestDisk: 300_000}, large, ""},
		"the operator's lower limit":       {&limpetv1.Settings{MaxStoredBytes: 100_000, SmallestDisk: mebibyte}, large, "NO_ROOM/STORED_STATE"},
		"the operator's higher limit":      {&limpetv1.Settings{MaxLiveBytes: 100_000, MaxStoredBytes: mebibyte, SmallestDisk: 300_000}, large, ""},
		"names beyond the memory":          {&limpetv1.Settings{MaxLiveBytes: 100_000, SmallestDisk: mebibyte}, manyFields, "NO_ROOM/STORED_MEMORY"},
		"a value that moves into a timer":  {&limpetv1.Settings{MaxLiveBytes: 100_000, SmallestDisk: mebibyte}, "-a timer:t=a/1h/" + jsonText(55_000), "NO_ROOM/STORED_MEMORY"},
		"growth on a full disk":            {&limpetv1.Settings{IsDiskNearlyFull: true}, large, "NO_ROOM/DISK"},
		"equal size on a full disk":        {&limpetv1.Settings{IsDiskNearlyFull: true}, "a=" + jsonText(60_000), ""},
		"deletion on a full disk":          {&limpetv1.Settings{IsDiskNearlyFull: true}, "destroy", ""},
	} {
		t.Run(name, func(t *testing.T) {
			p := newStoredPlayer(t, storedClass+"import c/1 a="+jsonText(60_000))
			p.applyAll(settingsCommand(c.settings))
			imported, want := importKeys(true, p.importedKey("c/1", strings.Fields(strings.TrimPrefix(c.changes, "-a "))...)), ""
			if no := p.m.Clone().Draft(p.m.Stamp()).Try(imported); (no != nil) != (c.want != "") {
				t.Errorf("the import: got the refusal %v", no)
			}
			if c.want != "" {
				want = "STATE_LIMIT[" + c.want + "(..."
			}
			p.playText("trigger r c.b sticky=c/1\n? refusal => none\ncommit r.b " + c.changes + "\n? error r.b => " + want)
		})
	}
}

func TestSettingsOfTheDiskNeedLevel9(t *testing.T) {
	put := settingsCommand(&limpetv1.Settings{EraseWithin: int64(time.Hour), MaxStoredBytes: 1})
	m := fsm.Fork(stateBeforeValuesOnDisk(t))
	m.ApplyCommands([]fsm.Command{put})
	if got := m.View().Settings().Disk; got != (settings.Disk{}) || fsm.FeatureOf(put) != feature.ValuesOnDisk {
		t.Errorf("at level 8, got the settings %+v from a command that needs %q", got, fsm.FeatureOf(put))
	}
	if got := fsm.FeatureOf(settingsCommand(&limpetv1.Settings{MaxLiveRuns: 1})); got.Level() > 0 {
		t.Errorf("another setting needs %q", got)
	}
}
