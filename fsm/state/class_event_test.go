package state_test

import (
	"net/url"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/fsm/state"
)

var cursorKey = state.NewKeyID("tenant", "chat", "k")

func cursorAt(s *state.State, id state.KeyID, stream state.TaskRunID, index int64) state.KeyCursor {
	return s.KeyCursorAt(id, state.EventPosition{Stream: stream, Index: index})
}

func TestKeyCursorIsReadAsItWasWritten(t *testing.T) {
	for _, index := range []int64{0, 7, 1e18 - 1} {
		for _, stream := range []state.TaskRunID{"s", state.StreamOfRun("run")} {
			want := cursorAt(state.New(), cursorKey, stream, index)
			if got, ok := state.ParseKeyCursor(want.String()); got != want || !ok || url.QueryEscape(want.String()) != want.String() {
				t.Errorf("the cursor %s is read as %s, %t", want, got, ok)
			}
		}
	}
}

// Users store cursors, so they must stay valid in later releases.
func TestFormatOfKeyCursors(t *testing.T) {
	if got, want := cursorAt(state.New(), cursorKey, "s", 12).String(), "cfdbd78-7a08a8f914cc241d.12"; got != want {
		t.Errorf("got the cursor %s, want %s", got, want)
	}
	if got, want := cursorAt(state.New(), cursorKey, "", 0).String(), "cfdbd78_ef46db3751d8e999.0"; got != want {
		t.Errorf("without a position, got the cursor %s, want %s", got, want)
	}
}

func TestMalformedKeyCursorsAreRefused(t *testing.T) {
	for _, text := range []string{
		"", "7", "a-b", "a-b.", "-b.1", "a-.1", "a-b.-1", "a-b.+1", "a-b.1.2", "a-_b.1", "A-b.1", " a-b.1", "a-b.1\n", "a-b.١",
		"123456789-b.1", "a-" + strings.Repeat("f", 17) + ".1", "a-b." + strings.Repeat("9", 19),
	} {
		if got, ok := state.ParseKeyCursor(text); ok {
			t.Errorf("%q is read as %s", text, got)
		}
	}
}

func TestKeyCursorPrecedesOnlyItsOwnStream(t *testing.T) {
	s, earlier, otherKey := state.New(), state.New(), state.NewKeyID("tenant", "chat", "other")
	s.BeginEra(1_790_000_000_000_000_000)
	last := cursorAt(s, cursorKey, "s", 5)
	for name, c := range map[string]struct {
		cursor state.KeyCursor
		want   bool
	}{
		"the same event":                     {last, true},
		"an earlier event":                   {cursorAt(s, cursorKey, "s", 1), true},
		"before the first event":             {cursorAt(s, cursorKey, "", 0), true},
		"of a call that has not published":   {cursorAt(s, cursorKey, state.StreamOfRun("run"), 0), true},
		"of a call that has published":       {cursorAt(s, cursorKey, state.StreamOfRun("run"), 1), false},
		"the start of the stream":            {cursorAt(s, cursorKey, "s", 0), true},
		"the start of another stream":        {cursorAt(s, cursorKey, "other", 0), false},
		"a later event":                      {cursorAt(s, cursorKey, "s", 6), false},
		"another stream":                     {cursorAt(s, cursorKey, "other", 1), false},
		"another key":                        {cursorAt(s, otherKey, "", 0), false},
		"another tenant":                     {cursorAt(s, state.NewKeyID("other", "chat", "k"), "", 0), false},
		"before a restore":                   {cursorAt(earlier, cursorKey, "s", 1), false},
		"before a restore and before events": {cursorAt(earlier, cursorKey, "", 0), false},
	} {
		if got := c.cursor.Precedes(last); got != c.want {
			t.Errorf("%s: %s precedes %s: %t, want %t", name, c.cursor, last, got, c.want)
		}
	}
}

func TestCursorForCallAlsoFitsTheEventsOfTheCall(t *testing.T) {
	run := &state.Run{ID: "run", Sticky: &state.RunKey{ID: cursorKey}}
	for _, c := range []struct{ before, after state.EventPosition }{
		{state.EventPosition{}, state.EventPosition{Stream: state.StreamOfRun(run.ID), Index: 2}},
		{state.EventPosition{Stream: "s"}, state.EventPosition{Stream: "s", Index: 2}},
		{state.EventPosition{Stream: "s", Index: 3}, state.EventPosition{Stream: "s", Index: 5}},
	} {
		s := state.New()
		s.SetStoredKey(&state.StoredKey{ID: cursorKey, LastEvent: c.before})
		got := s.CursorForCall(run)
		got.Index += 2
		s.SetStoredKey(&state.StoredKey{ID: cursorKey, LastEvent: c.after})
		if want := s.CursorOfState(cursorKey); got != want {
			t.Errorf("after %+v and two events, the call has the cursor %s, want %s", c.before, got, want)
		}
	}
}
