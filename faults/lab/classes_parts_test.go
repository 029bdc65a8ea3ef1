package lab

import (
	"slices"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
)

func TestALateWriteErasesLaterOnesUnlessTheFenceStopsIt(t *testing.T) {
	for _, c := range []struct {
		name         string
		ignoresFence bool
		nextFence    int64
		want         []int
	}{
		{"new fence", false, 2, []int{1, 2}},
		{"same fence", false, 1, []int{1}},
		{"store without the check", true, 2, []int{1}},
	} {
		s := newListStore(c.ignoresFence)
		s.load(storedList{Fence: 1})
		s.setTrap(writeTrap{isLate: true, overtakers: 1})
		if isAccepted, isCaught := s.save(storedList{Fence: 1, List: []int{1}}); isAccepted || !isCaught {
			t.Errorf("%s: the write is accepted: %v, and caught: %v, want only caught", c.name, isAccepted, isCaught)
		}
		if early := s.load(storedList{Fence: c.nextFence}); len(early.List) > 0 {
			t.Errorf("%s: got %v before the write is due", c.name, early.List)
		}
		s.save(storedList{Fence: c.nextFence, List: []int{1, 2}})
		if got := s.load(storedList{Fence: 3}).List; !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
}

func TestOnlyAwaitedCallsDuringADrainOfTheirClassMayOvertake(t *testing.T) {
	for _, c := range []struct {
		name, fault, class, method string
		began, ended               time.Duration
		want                       bool
	}{
		{"drain", workerDrain, "go", relayedAppend, 12, 13, true},
		{"stop", workersRestart, "go", relayedAppend, 12, 13, true},
		{"around the drain", workerDrain, "go", relayedAppend, 5, 25, true},
		{"kill", workersKill, "go", relayedAppend, 12, 13, false},
		{"other class", workerDrain, "python", relayedAppend, 12, 13, false},
		{"call of a client", workerDrain, "go", methodAppend, 12, 13, false},
		{"before the drain", workerDrain, "go", relayedAppend, 5, 9, false},
		{"after the drain", workerDrain, "go", relayedAppend, 21, 25, false},
	} {
		calls := []history.ListCall{{Class: c.class, Method: c.method, Began: c.began, Ended: c.ended}}
		markCallsInDrains(calls, history.History{
			{Kind: history.FaultBegin, Op: c.fault, Call: "f1", Detail: "go-1", Since: 10, At: 15},
			{Kind: history.FaultEnd, Op: c.fault, Call: "f1", Detail: "go-1", At: 20},
		})
		if calls[0].MayOvertake != c.want {
			t.Errorf("%s: got %t, want %t", c.name, calls[0].MayOvertake, c.want)
		}
	}
}

func TestLongestWaitOfAKey(t *testing.T) {
	const s = time.Second
	call := func(began, ended time.Duration, ok bool) history.ListCall {
		return history.ListCall{Began: began * s, Ended: ended * s, OK: ok} //nolint:durationcheck // the arguments are numbers of seconds
	}
	for _, c := range []struct {
		name        string
		calls       []history.ListCall
		began, wait time.Duration
	}{
		{"slowest call", []history.ListCall{call(1, 2, true), call(5, 9, true)}, 5 * s, 4 * s},
		{"other calls complete", []history.ListCall{call(1, 9, true), call(2, 6, true)}, s, 5 * s},
		{"failed calls in a row", []history.ListCall{call(1, 4, false), call(4, 7, false), call(7, 8, true)}, s, 7 * s},
		{"nobody waits after a failure", []history.ListCall{call(1, 4, false), call(60, 61, true)}, s, 3 * s},
	} {
		if began, wait := longestWait(c.calls); began != c.began || wait != c.wait {
			t.Errorf("%s: got %v from %v, want %v from %v", c.name, wait, began, c.wait, c.began)
		}
	}
}
