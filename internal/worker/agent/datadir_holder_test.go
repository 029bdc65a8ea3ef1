package agent

import "testing"

// A copy of an agent's directory can be started while the agent is running. The second agent must notice that, and must
// not report to the cluster that the worker has ended.
func TestProcessState(t *testing.T) {
	first := holder{Machine: "m1", Boot: "b1", Space: "pid:[1]", PID: 42, Start: 1000, Lock: "8:1"}
	copied := holder{Machine: "m1", Boot: "b1", Space: "pid:[1]", PID: 99, Start: 2000, Lock: "8:2"}
	with := func(h holder, change func(*holder)) holder {
		change(&h)
		return h
	}
	const hidden, gone = 0, -1
	for _, c := range []struct {
		name      string
		last, now holder
		start     int // start time of the process that has this PID now
		want      processState
	}{
		{"it runs", first, copied, 1000, stateRunning},
		{"it has ended", first, copied, gone, stateEnded},
		{"its number was given to another process", first, copied, 1500, stateEnded},
		{"its start is hidden", first, copied, hidden, stateUnknown},
		{"its lock is free", first, with(copied, func(h *holder) { h.Lock = "8:1" }), 1000, stateEnded},
		{"its lock is free, in another container", first, with(copied, func(h *holder) { h.Lock, h.Space = "8:1", "pid:[2]" }), gone, stateEnded},
		{"a copy in another container", first, with(copied, func(h *holder) { h.Space = "pid:[2]" }), gone, stateUnknown},
		{"another boot", first, with(copied, func(h *holder) { h.Boot = "b2" }), gone, stateUnknown},
		{"another boot, and the same lock file", first, with(copied, func(h *holder) { h.Boot, h.Lock = "b2", "8:1" }), gone, stateUnknown},
		{"another machine", first, with(copied, func(h *holder) { h.Machine, h.Boot = "m2", "b2" }), gone, stateUnknown},
		{"a file of an older build", holder{}, copied, gone, stateUnknown},
		{"a system without such ids", holder{PID: 42}, holder{PID: 99}, gone, stateUnknown},
	} {
		t.Run(c.name, func(t *testing.T) {
			got := c.last.processState(c.now, func(pid int) (uint64, bool) {
				if pid != first.PID {
					t.Errorf("process %d was checked, want only the previous one", pid)
				}
				return uint64(max(c.start, 0)), c.start != gone
			})
			if got != c.want {
				t.Errorf("got %d, want %d", got, c.want)
			}
		})
	}
}
