package fsm_test

import (
	"bytes"
	"testing"

	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/tables"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// restoreView writes a snapshot of v and reads it again. The result has the same content, but shares no memory with v.
func restoreView(tb testing.TB, v state.View) state.View {
	tb.Helper()
	var buf bytes.Buffer
	if err := v.WriteSnapshot(&buf); err != nil {
		tb.Fatal(err)
	}
	m, err := fsm.ReadSnapshot(&buf)
	if err != nil {
		tb.Fatal(err)
	}
	return m.View()
}

// Readers may keep a view for as long as they like. Later commands must not change any of its fields, including derived
// fields.
func TestViewsAreImmutable(t *testing.T) {
	testkit.Check(t, func(r *rapid.T) {
		l := &randomCommands{testCluster: newTestCluster(t), r: r}
		l.apply(settingsCommand(&limpetv1.Settings{RetentionRuns: 3, CancelChildren: true}))
		for i := range 3 {
			l.putWorkflow(i)
			l.addWorker()
		}
		for range rapid.IntRange(1, 20).Draw(r, "steps before") {
			l.applyRandomCommand()
		}
		view := l.m.View()
		before := restoreView(t, view)
		for range rapid.IntRange(1, 20).Draw(r, "steps after") {
			l.applyRandomCommand()
		}
		if diff := tables.Differences(before, view); len(diff) > 0 {
			r.Fatalf("the view has changed (-before +after): %s", diff)
		}
	})
}
