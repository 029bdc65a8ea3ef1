package limpettest

import (
	"cmp"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/google/uuid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/client/internal/statejson"
	"github.com/limpet-dev/limpet/internal/text/taskerror"
)

// This file has the stored keys of the fake cluster, with the rules and limits of a real one.

const minTimerPause, maxTimerPause, maxChosenPause = 2 * time.Second, 10 * time.Minute, 24 * time.Hour

// Timer is a timer whose call hasn't completed.
type Timer struct {
	Name, Method string
	// Argument is empty if the method has none.
	Argument json.RawMessage
	// Due is the time of the next try, on the clock of the cluster. It is zero if the timer has halted.
	Due time.Time
	// Failures counts the calls of the timer that have failed or were cancelled. Error is the message of the latest one.
	Failures int
	Error    string
}

// Now returns the time on the cluster's clock. It begins at the time of [New].
func (c *Cluster) Now() (now time.Time) {
	c.node.update(func() { now = c.node.now })
	return now
}

// Advance moves the cluster's clock. It stops at each timer that becomes due, and waits until its call has ended. It also
// deletes the keys that expire. Advance(0) only waits for the timers that are due already. If the call of a timer pauses between two
// attempts, the clock can move further than d.
func (c *Cluster) Advance(d time.Duration) {
	c.tb.Helper()
	c.requireWorker()
	if d < 0 {
		c.tb.Fatalf("limpettest: the time for Advance is %v: must not be negative", d)
	}
	n, end := c.node, c.Now().Add(d)
	for {
		c.awaitOwnRuns()
		if !c.Now().Before(end) {
			return
		}
		n.update(func() {
			if n.now.Before(end) { // the pause of a call can move the clock too
				n.moveClock(n.nextDeadline(end))
			}
		})
	}
}

// awaitOwnRuns waits for the runs that the cluster has started by itself, unless they wait for room.
func (c *Cluster) awaitOwnRuns() {
	c.tb.Helper()
	isOwn := func(r *run) bool { return r.timer != nil && !c.node.lacksRoom(r.key) || r.freesKey }
	if err := c.node.await(c.tb.Context(), func() bool { return !slices.ContainsFunc(c.node.unfinished, isOwn) }); err != nil {
		c.tb.Fatal(err)
	}
	c.node.removeDeletedFolders(c.tb.Context())
}

// Timers returns the timers of a key, the earliest first.
func (c *Cluster) Timers(class, key string) (timers []Timer) {
	c.node.update(func() {
		for _, t := range c.node.storedKey(keyName{class, key}).timers {
			timers = append(timers, t.Timer)
		}
	})
	slices.SortStableFunc(timers, func(a, b Timer) int { return a.Due.Compare(b.Due) })
	return timers
}

// SetState replaces the state of a key and removes its lists, timers and events, like `limpet key import`. state is a struct, a map, or an
// object in a [json.RawMessage]. It needn't fit the class, so a test can show how new code meets old state. The key keeps its folder.
func (c *Cluster) SetState(class, key string, state any) {
	c.tb.Helper()
	fields, err := statejson.Encode(reflect.ValueOf(state))
	next := &storedKey{version: rand.Text(), fields: fields}
	if err = cmp.Or(err, next.checkLimits(key)); err != nil {
		c.tb.Fatalf("limpettest: %v", err)
	}
	c.node.update(func() {
		next.folder = c.node.storedKey(keyName{class, key}).folder
		c.node.replace(keyName{class, key}, next)
		c.node.eventLog(keyName{class, key}).replace(true)
	})
}

// DeleteState deletes the state, lists, timers, events and folder of a key, like `limpet key delete`. The key then leaves the worker.
func (c *Cluster) DeleteState(class, key string) {
	c.node.update(func() { c.node.deleteKey(keyName{class, key}) })
	c.node.removeDeletedFolders(c.tb.Context())
}

type storedKey struct {
	version string
	fields  statejson.Fields
	lists   storedLists
	timers  []*keyTimer
	folder  string    // the ID, or empty
	expires time.Time // zero if the key is kept for ever
}

type keyTimer struct {
	Timer

	callID string
	hints  json.RawMessage
	steps  stepList
	run    *run // set while its call is unfinished
}

// pause counts a call of the timer that has ended without a commit.
func (t *keyTimer) pause(now time.Time, failed *run) {
	const maxDoublings = 10
	t.Failures++
	t.run, t.Error = nil, cmp.Or(taskerror.Message(failed.failure), "the call was cancelled")
	t.Due = now.Add(min(time.Second<<min(t.Failures, maxDoublings), maxTimerPause))
	if failed.retryAfter != nil {
		t.Due = now.Add(min(max(*failed.retryAfter, minTimerPause), maxChosenPause))
	}
}

func (k *storedKey) hasData() bool { return k.version != "" || len(k.timers) > 0 || k.folder != "" }

func (k *storedKey) stateFields() (fields []*limpetv1.StateField) {
	for _, name := range slices.Sorted(maps.Keys(k.fields)) {
		fields = append(fields, &limpetv1.StateField{Name: name, Value: k.fields[name]})
	}
	return fields
}

func (k *storedKey) checkLimits(key string) error {
	size := k.fields.Size()
	for _, t := range k.timers {
		size += len(t.Name) + len(t.Argument) + len(t.hints)
	}
	check := func(count, limit int, unit string) error {
		if count > limit {
			return fmt.Errorf("the key %q would have %d %s, but the limit is %d", key, count, unit, limit)
		}
		return nil
	}
	return cmp.Or(
		check(size, limpetv1.MaxStoredKeyBytes, "bytes of state and timers"),
		check(len(k.fields), limpetv1.MaxStoredFields, "top-level fields"),
		check(len(k.timers), limpetv1.MaxKeyTimers, "timers"),
	)
}

func compareKeys(a, b keyName) int {
	return cmp.Or(cmp.Compare(a.space, b.space), cmp.Compare(a.key, b.key))
}

// storedKey returns the data of a key, which is empty if the key has none.
func (n *node) storedKey(key keyName) *storedKey { return cmp.Or(n.stored[key], &storedKey{}) }

// commit completes a call of a stored class together with its changes, or ends its attempt without them.
func (n *node) commit(r *run, output string, c *limpetv1.Commit) {
	old := n.storedKey(r.key)
	switch {
	case c == nil:
		n.fail(r, "the call of a stored class has completed without a commit", true)
		return
	case c.GetIsShared():
		next := *old
		next.timers = n.changeTimers(old.timers, r, c)
		n.eventLog(r.key).commit(nil, next.hasData(), n.now)
		r.output = &output
		n.end(r)
		n.replace(r.key, &next)
		return
	case c.GetBaseVersion() != old.version, n.hasLostFolder(r):
		n.reassign(r)
		return
	case c.GetDestroy():
		old = &storedKey{}
	}
	next := &storedKey{version: cmp.Or(c.GetVersion(), old.version), fields: statejson.Fields{}, lists: storedLists{}, timers: n.changeTimers(old.timers, r, c)}
	next.folder = old.folder
	maps.Copy(next.fields, old.fields)
	maps.Copy(next.lists, old.lists)
	for _, change := range c.GetChanges() {
		if change.IsOfList() {
			next.lists.apply(change, next.version)
		} else {
			next.fields.Apply(change)
		}
	}
	if c.GetKeepMs() > 0 {
		next.expires = n.now.Add(time.Duration(c.GetKeepMs()) * time.Millisecond)
	}
	if err := next.checkLimits(r.key.key); err != nil {
		n.fail(r, taskerror.Mark(taskerror.StateLimit, err.Error(), ""), true)
		return
	}
	if c.GetDestroy() {
		n.deleteFolder(r.key)
	}
	n.eventLog(r.key).commit(c, next.hasData(), n.now)
	r.output = &output
	n.end(r)
	n.replace(r.key, next)
	if c.GetDestroy() {
		n.release(r.key, "released")
	}
}

// changeTimers returns the timers of a key after the commit of a run.
func (n *node) changeTimers(timers []*keyTimer, r *run, c *limpetv1.Commit) []*keyTimer {
	timers = slices.DeleteFunc(slices.Clone(timers), func(t *keyTimer) bool {
		isReplacement := func(x *limpetv1.TimerSetting) bool { return x.GetName() == t.Name }
		return t.run == r || slices.Contains(c.GetCancelledTimers(), t.Name) || slices.ContainsFunc(c.GetTimers(), isReplacement)
	})
	for _, x := range c.GetTimers() {
		due := n.now.Add(time.Duration(x.GetAfterMs()) * time.Millisecond)
		if x.GetAtUnixMs() != 0 {
			due = time.UnixMilli(x.GetAtUnixMs())
		}
		timers = append(timers, &keyTimer{
			Timer:  Timer{Name: x.GetName(), Method: x.GetMethod(), Argument: []byte(x.GetArgument()), Due: due},
			callID: uuid.NewString(), hints: []byte(x.GetHints()),
		})
	}
	return timers
}

// replace stores the data of a key, or deletes the key if next is empty. It cancels the calls of the removed timers.
func (n *node) replace(key keyName, next *storedKey) {
	for _, t := range n.storedKey(key).timers {
		if r := t.run; r != nil && !r.hasEnded && !slices.Contains(next.timers, t) {
			n.interrupt(r)
			n.end(r)
		}
	}
	n.stored[key] = next
	if !next.hasData() {
		delete(n.stored, key)
	}
}

func (n *node) deleteKey(key keyName) {
	n.deleteFolder(key)
	n.replace(key, &storedKey{})
	n.eventLog(key).replace(false)
	n.release(key, "released")
}

// startDueTimers queues a call for each timer that is due, the earliest first. isAfterPause is true if an earlier pause has made them due.
func (n *node) startDueTimers(isAfterPause bool) {
	var due []*run
	for key, k := range n.stored {
		for _, t := range k.timers {
			if t.run == nil && !t.Due.IsZero() && !t.Due.After(n.now) {
				t.run = n.newRun(key.space+"."+t.Method, encode(struct {
					Key   string          `json:"key"`
					Input json.RawMessage `json:"input,omitempty"`
					Hints json.RawMessage `json:"hints,omitempty"`
				}{key.key, t.Argument, t.hints}))
				t.run.key, t.run.timer, t.run.timerBegan = key, t, n.now
				t.run.wasDueInPause = isAfterPause || slices.ContainsFunc(n.unfinished, (*run).isPaused)
				t.run.callID, t.run.steps, t.run.metadata[limpetv1.MetadataPinCall] = t.callID, &t.steps, t.callID
				due = append(due, t.run)
			}
		}
	}
	slices.SortStableFunc(due, func(a, b *run) int { return cmp.Or(a.timer.Due.Compare(b.timer.Due), compareKeys(a.key, b.key)) })
	n.unfinished = append(n.unfinished, due...)
}

func (n *node) deleteExpiredKeys() {
	for key, k := range n.stored {
		hasExpired := !k.expires.IsZero() && !k.expires.After(n.now) && len(k.timers) == 0
		if hasExpired && !slices.ContainsFunc(n.unfinished, func(r *run) bool { return r.key == key }) {
			n.deleteKey(key)
		}
	}
}

// nextDeadline returns the earliest future time at which a timer is due, a pause ends or a key expires, but at most limit.
func (n *node) nextDeadline(limit time.Time) time.Time {
	consider := func(t time.Time) {
		if t.After(n.now) && t.Before(limit) {
			limit = t
		}
	}
	for _, r := range n.unfinished {
		consider(r.resumes)
	}
	for _, k := range n.stored {
		consider(k.expires)
		for _, t := range k.timers {
			consider(t.Due)
		}
	}
	return limit
}
