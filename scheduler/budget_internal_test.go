package scheduler

import (
	"testing"

	"github.com/limpet-dev/limpet/fsm/state"
)

// The leader calls Decide again until it has examined each worker and each waiting task run since the last change.
func TestStartOfNextPass(t *testing.T) {
	at, to := state.QueueHead{Cohort: "a"}, state.QueueHead{Cohort: "b"}
	done := state.CursorPosition{Done: true}
	for _, c := range []struct {
		name  string
		from  state.CursorPosition
		added int
		cut   bool
		end   bool // whether the pass reached the end of the queue
		want  state.CursorPosition
	}{
		{"whole queue examined, nothing to assign", state.CursorPosition{}, 0, false, true, done},
		{"whole queue examined, everything assigned", state.CursorPosition{}, 3, false, true, done},
		{"whole queue examined, some work skipped", state.CursorPosition{}, 3, true, true, state.CursorPosition{RemainingRounds: 1}},
		{"whole queue examined, entry is full", state.CursorPosition{}, MaxAssignments, false, true, state.CursorPosition{RemainingRounds: 1}},
		{"part examined", state.CursorPosition{}, 0, false, false, state.CursorPosition{Head: to, RemainingRounds: 1}},
		{"part examined, something assigned", state.CursorPosition{}, 1, false, false, state.CursorPosition{Head: to, RemainingRounds: 2}},
		{"rest examined", state.CursorPosition{Head: at, RemainingRounds: 1}, 0, false, true, done},
		{"rest examined, something assigned", state.CursorPosition{Head: at, RemainingRounds: 1}, 1, false, true, state.CursorPosition{RemainingRounds: 1}},
		{"rest examined, assigned in an earlier pass", state.CursorPosition{Head: at, RemainingRounds: 2}, 0, false, true, state.CursorPosition{RemainingRounds: 1}},
		{"next part examined, assigned in an earlier pass", state.CursorPosition{Head: at, RemainingRounds: 2}, 0, false, false, state.CursorPosition{Head: to, RemainingRounds: 2}},
		{"queue was done", done, 0, false, false, done},
		{"queue was done, other queue had assignments", done, 1, false, false, state.CursorPosition{}},
		{"queue was done, other queue skipped some work", done, 0, true, false, state.CursorPosition{}},
	} {
		d := &decider{addedCommands: c.added, budget: budget{incomplete: c.cut}}
		next := state.CursorPosition{Head: to}
		if c.end {
			next = state.CursorPosition{}
		}
		if got := d.nextPosition(c.from, next, c.end); got != c.want {
			t.Errorf("%s: next pass starts at %+v, want %+v", c.name, got, c.want)
		}
	}
}

// Each part of a call of Decide starts with a full budget of steps. The budget must remember that an earlier part has
// used up its steps.
func TestBudgetStaysIncompleteAfterRefill(t *testing.T) {
	b := budget{remainingSteps: 10}
	if b.spend(9); b.isExhausted() || b.incomplete {
		t.Error("budget with a step left: spent or cut is true, want false")
	}
	if b.spend(1); !b.isExhausted() || !b.incomplete {
		t.Error("budget without steps: spent or cut is false, want true")
	}
	if b.remainingSteps = 10; b.isExhausted() || !b.incomplete {
		t.Error("refilled budget: spent is true or cut is false")
	}
}
