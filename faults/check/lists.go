package check

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
)

// The anomalies of lists. [Lists] returns them in [Violation.Invariant].
const (
	// Lost means that a client saw a value, and a later call didn't.
	Lost = "lost"
	// Repeated means that a list contains a value twice.
	Repeated = "repeated"
	// Reordered means that calls took effect in another order than the cluster received them, or that clients saw
	// different orders.
	Reordered = "reordered"
	// WrongResult means that a list contains a value that no call had sent, or that an append returned a list that
	// doesn't end with its value.
	WrongResult = "wrong result"
	// Uncommitted means that a list of a stored class contains the value of a failed or running call, or of a timer that
	// a failed call has set.
	Uncommitted = "uncommitted"
	// LostTimer means that the last list of a key lacks the value of a timer that a completed call has set.
	LostTimer = "lost timer"
)

// Lists returns the anomalies in the calls of classes that keep a list for each key. It reports each value once for
// each kind of anomaly. The calls of a key should end with a read, or the loss of its last values stays unnoticed.
func Lists(calls []history.ListCall) (out []Violation) {
	for _, ofKey := range history.ByKey(calls) {
		k := newKeyLists(ofKey)
		for _, c := range k.completed {
			k.checkValues(c)
			k.checkNothingLost(c)
			k.checkOrder(c)
			k.checkSharedCall(c)
		}
		k.checkProcesses()
		k.checkTimers(ofKey)
		if len(k.violations) == 0 { // each of the other anomalies also makes lists differ
			k.checkPrefixes()
		}
		out = append(out, k.violations...)
	}
	return out
}

// keyLists contains the calls of one key, and the anomalies that were found in them.
type keyLists struct {
	completed []history.ListCall       // sorted by their end
	appends   map[int]history.ListCall // by value
	firstSeen map[int]time.Duration    // value -> end of the first call that returned it

	reported   map[anomaly]bool
	violations []Violation
}

type anomaly struct {
	kind  string
	value int
}

func newKeyLists(calls []history.ListCall) *keyLists {
	k := &keyLists{appends: map[int]history.ListCall{}, firstSeen: map[int]time.Duration{}, reported: map[anomaly]bool{}}
	for _, c := range calls {
		if c.Value != 0 {
			k.appends[c.Value] = c
		}
		if c.OK {
			k.completed = append(k.completed, c)
		}
	}
	slices.SortStableFunc(k.completed, func(a, b history.ListCall) int { return cmp.Compare(a.Ended, b.Ended) })
	for _, c := range slices.Backward(k.completed) {
		for _, value := range c.List {
			k.firstSeen[value] = c.Ended
		}
	}
	return k
}

// isNew reports whether it is called for the first time with this kind of anomaly and this value.
func (k *keyLists) isNew(kind string, value int) bool {
	wasReported := k.reported[anomaly{kind, value}]
	k.reported[anomaly{kind, value}] = true
	return !wasReported
}

// add records an anomaly in the result of the call c.
func (k *keyLists) add(kind string, c history.ListCall, format string, args ...any) {
	const shown = 12
	k.violations = append(k.violations, Violation{
		Invariant: kind, At: c.Ended, Run: c.Run,
		Text: fmt.Sprintf("%s/%s: %s; the list from %s ends with %v", c.Class, c.Key, fmt.Sprintf(format, args...), c.Method, c.List[max(0, len(c.List)-shown):]),
	})
}

func (k *keyLists) checkValues(c history.ListCall) {
	if c.Value != 0 && (len(c.List) == 0 || c.List[len(c.List)-1] != c.Value) {
		k.add(WrongResult, c, "the call has appended %d", c.Value)
	}
	seen := map[int]bool{}
	for _, value := range c.List {
		sender, wasSent := k.appends[value]
		if (!wasSent || sender.Began > c.Ended) && k.isNew(WrongResult, value) {
			k.add(WrongResult, c, "no call had sent %d", value)
		}
		if sender.MustNotAppear && k.isNew(Uncommitted, value) {
			k.add(Uncommitted, c, "%d (%s) has taken effect despite the failure %q", value, sender.Method, sender.Error)
		}
		if seen[value] && k.isNew(Repeated, value) {
			k.add(Repeated, c, "%d (%s) has taken effect twice", value, sender.Method)
		}
		seen[value] = true
	}
}

func (k *keyLists) checkNothingLost(c history.ListCall) {
	var lost []int
	for value, seenAt := range k.firstSeen {
		if seenAt < c.Began && !slices.Contains(c.List, value) && k.isNew(Lost, value) {
			lost = append(lost, value)
		}
	}
	if len(lost) > 0 {
		slices.Sort(lost)
		k.add(Lost, c, "clients had seen %v, which are missing", lost)
	}
}

// checkTimers finds timers that have not changed the list by the end.
func (k *keyLists) checkTimers(calls []history.ListCall) {
	if len(k.completed) == 0 {
		return
	}
	last := k.completed[len(k.completed)-1]
	for _, c := range calls {
		if c.MustAppear && !slices.Contains(last.List, c.Value) {
			k.add(LostTimer, last, "the completed call of %d has set a timer for %d, which is missing", c.Parent, c.Value)
		}
	}
}

// checkOrder finds values that stand behind the value of a call that began after the cluster had received their call.
func (k *keyLists) checkOrder(c history.ListCall) {
	var latest history.ListCall // the call that began last, among the values so far that must keep their place
	seen := map[int]bool{}
	for i, value := range c.List {
		sender, wasSent := k.appends[value]
		if !wasSent || seen[value] {
			continue
		}
		seen[value] = true
		received := min(k.firstSeen[value], cmp.Or(sender.Accepted, k.firstSeen[value]))
		if received < latest.Began && k.isNew(Reordered, latest.Value) {
			k.add(Reordered, c, "%d (%s) has overtaken %d (%s), which the cluster had received %v earlier",
				latest.Value, latest.Method, value, sender.Method, latest.Began-received)
		}
		if sender.Parent != 0 && !seen[sender.Parent] && slices.Contains(c.List[i:], sender.Parent) && k.isNew(Reordered, value) {
			k.add(Reordered, c, "%d has overtaken %d, whose method has started it", value, sender.Parent)
		}
		if sender.Began > latest.Began && !sender.MayOvertake {
			latest = sender
		}
	}
}

// checkPrefixes finds the first list that is not the beginning of the longest list.
func (k *keyLists) checkPrefixes() {
	var longest []int
	for _, c := range k.completed {
		if len(c.List) > len(longest) {
			longest = c.List
		}
	}
	for _, c := range k.completed {
		for i, value := range c.List {
			if value != longest[i] {
				k.add(Reordered, c, "clients saw both %d and %d at position %d", value, longest[i], i)
				return
			}
		}
	}
}
