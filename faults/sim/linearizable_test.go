package sim

import (
	"testing"

	"github.com/limpet-dev/limpet/faults/history"
)

func callEvent(kind history.Kind, op, call, status string) history.Event {
	return history.Event{Kind: kind, Op: op, Call: call, Run: "r", Status: status}
}

func TestLinearizableReads(t *testing.T) {
	write, written := callEvent(history.Invoke, history.OpTrigger, "1", ""), callEvent(history.OK, history.OpTrigger, "1", "QUEUED")
	unknown := callEvent(history.Unknown, history.OpTrigger, "1", "")
	read := func(call, status string) []history.Event {
		return []history.Event{callEvent(history.Invoke, history.OpRead, call, ""), callEvent(history.OK, history.OpRead, call, status)}
	}
	for _, c := range []struct {
		name string
		h    []history.Event
		bad  int
	}{
		{"after the write", append([]history.Event{write, written}, read("2", "RUNNING")...), 0},
		{"a stale read", append([]history.Event{write, written}, read("2", "")...), 1},
		{"during the write", append(append([]history.Event{write}, read("2", "")...), written), 0},
		{"out of nothing", append(read("2", "RUNNING"), write, written), 1},
		{"late, after an unknown outcome", append([]history.Event{write, unknown}, append(read("2", ""), read("3", "QUEUED")...)...), 0},
		{"never, after an unknown outcome", append([]history.Event{write, unknown}, read("2", "")...), 0},
		{"there and gone", append([]history.Event{write, unknown}, append(read("2", "QUEUED"), read("3", "")...)...), 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			got, undecided := checkLinearizableReads(c.h)
			if len(got) != c.bad || undecided != 0 {
				t.Errorf("got %v and %d undecided runs, want %d violations and 0 undecided runs", got, undecided, c.bad)
			}
		})
	}
}
