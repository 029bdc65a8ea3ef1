package check_test

import (
	"slices"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/faults/check"
	"github.com/limpet-dev/limpet/faults/history"
)

func TestListsNamesEachAnomalyOnce(t *testing.T) {
	type calls = []history.ListCall
	// completed appends a value, or reads if the value is 0.
	completed := func(value int, began, ended time.Duration, list ...int) history.ListCall {
		return history.ListCall{Value: value, Began: began, Ended: ended, OK: true, List: list}
	}
	failed := func(value int, began, ended time.Duration) history.ListCall {
		return history.ListCall{Value: value, Began: began, Ended: ended}
	}
	accepted := func(at time.Duration, c history.ListCall) history.ListCall {
		c.Accepted = at
		return c
	}
	childOf := func(parent int, c history.ListCall) history.ListCall {
		c.Parent = parent
		return c
	}
	inDrain := func(c history.ListCall) history.ListCall {
		c.MayOvertake = true
		return c
	}
	rolledBack := func(c history.ListCall) history.ListCall {
		c.MustNotAppear = true
		return c
	}
	on := func(process string, fence int64, c history.ListCall) history.ListCall {
		c.Process, c.Fence = process, fence
		return c
	}
	// shared returns a shared call that has met the method of the value running.
	shared := func(running int, first, last string, c history.ListCall) history.ListCall {
		c.Running, c.Phases = running, []string{first, last}
		return c
	}
	const open = history.PhaseOpen
	slow, onA := completed(1, 1, 9, 1), on("a", 5, completed(1, 1, 2, 1))
	// A completed call appends 1, and sets a timer for 2.
	setter, timer := completed(1, 1, 2, 1), history.ListCall{Value: 2, Parent: 1, Began: 1, Ended: 2, MustAppear: true}
	failedSetter, unsetTimer := rolledBack(failed(1, 1, 2)), rolledBack(childOf(1, failed(2, 1, 2)))
	for _, c := range []struct {
		name  string
		calls calls
		want  string
	}{
		{"calls in turn", calls{completed(1, 1, 2, 1), completed(2, 3, 4, 1, 2), completed(0, 5, 6, 1, 2)}, ""},
		{"concurrent calls in any order", calls{completed(1, 1, 4, 2, 1), completed(2, 2, 5, 2), completed(0, 3, 6)}, ""},
		{"failed call without effect", calls{failed(1, 1, 2), completed(0, 3, 4)}, ""},
		{"failed call with a late effect", calls{failed(1, 1, 2), completed(2, 3, 4, 2), completed(0, 5, 6, 2, 1)}, ""},
		{"child of a failed call", calls{failed(1, 1, 2), childOf(1, failed(2, 1, 2)), completed(0, 3, 4, 2)}, ""},
		{"call of a draining worker overtakes", calls{accepted(2, completed(1, 1, 6, 2, 1)), inDrain(completed(2, 3, 5, 2))}, ""},
		{"timer fires late", calls{setter, timer, completed(0, 3, 4, 1), completed(0, 5, 6, 1, 2)}, ""},
		{"stored call and its timer without effect", calls{failedSetter, unsetTimer, completed(0, 3, 4)}, ""},
		{"shared call beside a running call", calls{slow, shared(1, open, open, completed(0, 2, 3))}, ""},
		{"shared call before the answer of a commit", calls{slow, shared(0, open, open, completed(0, 2, 3, 1))}, ""},
		{"key moves during a shared call", calls{onA, on("a", 5, completed(0, 3, 8, 1)), on("b", 6, completed(0, 4, 5, 1))}, ""},
		{"other keys", calls{completed(1, 1, 2, 1), {Key: "other", Began: 3, Ended: 4, OK: true}, {Class: "other", Began: 3, Ended: 4, OK: true}}, ""},

		{"completed append is missing", calls{completed(1, 1, 2, 1), completed(2, 3, 4, 2), completed(0, 5, 6, 2)}, check.Lost},
		{"failed append is seen and then missing", calls{failed(1, 1, 2), completed(0, 3, 4, 1), completed(0, 5, 6)}, check.Lost},
		{"stale read", calls{completed(1, 1, 2, 1), completed(0, 3, 4), completed(0, 5, 6, 1)}, check.Lost},
		{"completed append twice", calls{completed(1, 1, 2, 1, 1), completed(0, 3, 4, 1, 1)}, check.Repeated},
		{"failed append twice", calls{failed(1, 1, 2), completed(2, 3, 4, 1, 2), completed(0, 5, 6, 1, 2, 1)}, check.Repeated},
		{"values change places", calls{completed(1, 1, 2, 1), completed(2, 3, 4, 1, 2), completed(0, 5, 6, 2, 1)}, check.Reordered},
		{"accepted call is overtaken", calls{accepted(2, completed(1, 1, 6, 2, 1)), completed(2, 3, 5, 2)}, check.Reordered},
		{"call of a draining worker is overtaken", calls{inDrain(accepted(2, completed(1, 1, 6, 2, 1))), completed(2, 3, 5, 2)}, check.Reordered},
		{"child before its parent", calls{completed(1, 1, 5, 2, 1), childOf(1, completed(2, 2, 6, 2))}, check.Reordered},
		{"value appears before a known one", calls{failed(1, 1, 2), completed(2, 3, 4, 2), completed(0, 5, 6, 1, 2)}, check.Reordered},
		{"failed stored call takes effect", calls{failedSetter, unsetTimer, completed(0, 3, 4, 1), completed(0, 5, 6, 1)}, check.Uncommitted},
		{"timer of a failed call fires", calls{failedSetter, unsetTimer, completed(0, 3, 4, 2)}, check.Uncommitted},
		{"timer never fires", calls{setter, timer, completed(0, 3, 4, 1)}, check.LostTimer},
		{"timer fires twice", calls{setter, timer, completed(0, 3, 4, 1, 2, 2)}, check.Repeated},
		{"timer before its call", calls{completed(1, 1, 2, 2, 1), timer}, check.Reordered},
		{"shared call sees a running call", calls{slow, shared(1, open, open, completed(0, 2, 3, 1))}, check.Uncommitted},
		{"shared call sees a call that fails later", calls{rolledBack(failed(1, 1, 9)), shared(0, open, open, completed(0, 2, 3, 1))}, check.Uncommitted},
		{"shared call misses a commit", calls{onA, shared(0, open, open, completed(0, 3, 4))}, check.Lost},
		{"shared call on a loading instance", calls{shared(0, "loading", open, completed(0, 1, 2))}, check.UnreadyInstance},
		{"instance closes during a shared call", calls{shared(0, open, "closed", completed(0, 1, 2))}, check.UnreadyInstance},
		{"second worker without a fence", calls{on("b", 0, completed(0, 3, 4))}, check.SecondWorker},
		{"second worker with the same fence", calls{onA, on("b", 5, completed(0, 3, 4, 1))}, check.SecondWorker},
		{"second worker with an old fence", calls{onA, on("b", 4, completed(0, 3, 4, 1))}, check.SecondWorker},
		{"second worker with a new fence", calls{onA, on("b", 6, completed(0, 3, 4, 1)), on("a", 5, completed(0, 5, 6, 1))}, check.SecondWorker},
		{"value of no call", calls{completed(0, 1, 2, 7), completed(0, 3, 4, 7)}, check.WrongResult},
		{"value of a later call", calls{completed(0, 1, 2, 1), failed(1, 3, 4)}, check.WrongResult},
		{"append without its value", calls{completed(1, 1, 2)}, check.WrongResult},
	} {
		var got, want []string
		violations := check.Lists(c.calls)
		for _, v := range violations {
			got = append(got, v.Invariant)
		}
		if c.want != "" {
			want = []string{c.want}
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s: got %v, want %v", c.name, violations, want)
		}
	}
}
