package state

import (
	"cmp"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// StoredKey contains the state, the lists and the timers of one key of a stored class. It exists independently of the key's binding.
// fsm/class_commit.go explains the rules.
type StoredKey struct {
	ID KeyID
	// Version is the random name that the latest change of Values or Lists has given them. It is empty if there are only timers or a folder.
	Version     string
	Values      []StoredField // sorted by name
	Lists       []StoredList  // sorted by name
	Timers      []KeyTimer    // sorted by DueWall, and then by the order in which they were set
	UpdatedWall int64
	// ExpiresAt is 0 if the key is kept for ever. IsOverdue is true if that time has come while the key had unfinished runs.
	// The key can expire later; see [View.ExpiryOf].
	ExpiresAt Instant
	IsOverdue bool
	// Keep is the time from the key's latest use until ExpiresAt. It is 0 if that is unknown, as below level 11. It is Forever if an
	// import has set an expiry in a class that has none.
	Keep time.Duration
	// LastEvent outlives the key's topic. Its index is 0 until the key publishes an event.
	LastEvent EventPosition
	// LoadedAt is when the key came back from the disk, or 0 if a commit or an import was later. No rule reads it.
	LoadedAt Instant
	// Backlog is nil unless the key's due timers wait for their turn.
	Backlog *BacklogPlace
	// Folder is nil if the key has none. Read it with [View.FolderOf].
	Folder *KeyFolder
	// Note is nil unless a call has stored one, and hasn't committed since.
	Note *KeyNote
}

// KeyNote is JSON that a call has stored with its key; see fsm/class_note.go.
type KeyNote struct {
	CallID string
	JSON   string
}

// Fields implements codec.Object.
func (n *KeyNote) Fields(c *codec.Codec) {
	codec.Str(c, 1, &n.CallID)
	codec.Str(c, 2, &n.JSON)
}

// IsEmpty reports whether the key has nothing that is worth storing.
func (k *StoredKey) IsEmpty() bool {
	return k.Version == "" && len(k.Timers) == 0 && k.Folder == nil && k.Note == nil
}

// Fields implements codec.Object.
func (k *StoredKey) Fields(c *codec.Codec) {
	codec.Str(c, 1, &k.ID)
	codec.Str(c, 2, &k.Version)
	codec.Subs(c, 3, &k.Values)
	codec.Subs(c, 4, &k.Timers)
	codec.Num(c, 5, &k.UpdatedWall)
	codec.Num(c, 6, &k.ExpiresAt)
	codec.Flag(c, 7, &k.IsOverdue)
	codec.Str(c, 8, &k.LastEvent.Stream)
	codec.Num(c, 9, &k.LastEvent.Index)
	codec.Num(c, 10, &k.LoadedAt)
	codec.Opt(c, 11, &k.Backlog)
	codec.Subs(c, 12, &k.Lists)
	codec.Opt(c, 13, &k.Folder)
	codec.Num(c, 14, &k.Keep)
	codec.Opt(c, 15, &k.Note)
}

// StoredField is a top-level field of a state.
type StoredField struct {
	Name string
	// Parts has one element with the JSON of the value, unless IsList is true. Then each element has some items of the list,
	// with commas and without brackets. So an append doesn't copy the earlier items.
	Parts  []string
	IsList bool
	// Disk describes the parts that come before Parts. From level 9 on, the state has all its parts there; see class_values.go.
	Disk DiskParts
}

// Fields implements codec.Object.
func (f *StoredField) Fields(c *codec.Codec) {
	codec.Name(c, 1, &f.Name)
	codec.Strs(c, 2, &f.Parts)
	codec.Flag(c, 3, &f.IsList)
	codec.Sub(c, 4, &f.Disk)
}

// JSON returns the value. The field must come from [StoredKey.WithValues].
func (f *StoredField) JSON() string {
	switch {
	case f.Disk.Count > 0:
		panic("state: the value of a stored field is on the disk")
	case f.IsList:
		return "[" + strings.Join(f.Parts, ",") + "]"
	}
	return f.Parts[0]
}

// JSONLength returns the length of the result of JSON. It needs no values from the disk.
func (f *StoredField) JSONLength() int {
	if f.IsList {
		return f.partBytes() + max(len("[]"), int(f.Disk.Count)+len(f.Parts)+1)
	}
	return f.partBytes()
}

func (f *StoredField) partBytes() int {
	n := int(f.Disk.Bytes)
	for _, part := range f.Parts {
		n += len(part)
	}
	return n
}

// KeyTimer is a later call of a method. It exists until this call has committed.
type KeyTimer struct {
	Name, Method string
	// Argument and Hints are JSON, or empty.
	Argument, Hints string
	// DueWall is the date for which the timer was set, in Unix nanoseconds. It applies only to the first try.
	DueWall int64
	// DueAt is the end of the timer's delay or of its pause after a failure, or 0. A timer with a delay has both times, so that
	// neither an outage nor a wrong clock delays it.
	DueAt Instant
	// Run is the latest run of the timer, or empty. IsRunning is true until it has ended.
	Run       RunID
	IsRunning bool
	// Failures counts the runs that have not completed, and the tries that have started no run. Problem is the reason if the
	// latest try has started none.
	Failures int32
	Problem  *cause.Reason
	// CallID is the same in all tries. An imported timer, or a timer from below level 9, gets it with its next try.
	CallID string
	// WasTriedBeforeImport is true if the timer was exported after its first try.
	WasTriedBeforeImport bool
	// Steps contains the steps of the earlier tries. While a try is running, its task run has them instead.
	Steps []DurableStep
	// Calls is like Steps, for the calls of other keys; see fsm/class_kept_call.go.
	Calls []TimerCall
	// Doubt is like [Run.Doubt]. It includes all restores up to Era, in which the timer was set or last tried. Since level 11.
	Doubt time.Duration
	Era   int64
	// HasNewID is like [Run.HasNewID].
	HasNewID bool
}

// TimerCall is a call that an earlier try of a timer has made.
type TimerCall struct {
	// Key is the call's [ChildKey], without the task run at its beginning.
	Key string
	Run RunID
	// IsUnfinished is true until the run has ended. Until then, the run names the timer's key, and the key isn't parked.
	IsUnfinished bool
	// IsReplaceable is true if the run had failed or was cancelled when the timer last saw it, and a new run may take its place.
	IsReplaceable bool
	// HasBegun is true if such a run had steps or calls of its own.
	HasBegun bool
}

// Fields implements codec.Object.
func (x *TimerCall) Fields(c *codec.Codec) {
	codec.Str(c, 1, &x.Key)
	codec.Str(c, 2, &x.Run)
	codec.Flag(c, 3, &x.IsUnfinished)
	codec.Flag(c, 4, &x.IsReplaceable)
	codec.Flag(c, 5, &x.HasBegun)
}

// IsHalted reports whether the timer has no further try.
func (t *KeyTimer) IsHalted() bool {
	return t.Problem != nil && (t.Problem.Code == cause.TimerHalted || t.Problem.Code == cause.TimerCallsTooMany)
}

// KeepsFailing reports whether the timer needs an operator. It is part of the log's meaning, because of [ByFailingMethod].
func (t *KeyTimer) KeepsFailing() bool {
	const minFailures = 3 // a deploy can cause one or two
	return t.Failures >= minFailures || t.IsHalted()
}

// Fields implements codec.Object.
func (t *KeyTimer) Fields(c *codec.Codec) {
	codec.Name(c, 1, &t.Name)
	codec.Name(c, 2, &t.Method)
	codec.Str(c, 3, &t.Argument)
	codec.Str(c, 4, &t.Hints)
	codec.Num(c, 5, &t.DueWall)
	codec.Num(c, 6, &t.DueAt)
	codec.Str(c, 7, &t.Run)
	codec.Flag(c, 8, &t.IsRunning)
	codec.Num(c, 9, &t.Failures)
	codec.Opt(c, 10, &t.Problem)
	codec.Str(c, 11, &t.CallID)
	codec.Flag(c, 12, &t.WasTriedBeforeImport)
	codec.Subs(c, 13, &t.Steps)
	codec.Subs(c, 14, &t.Calls)
	codec.Num(c, 15, &t.Doubt)
	codec.Num(c, 16, &t.Era)
	codec.Flag(c, 17, &t.HasNewID)
}

// deadlines returns the cluster time and the date at which the timer must start a run. Each is 0 if it doesn't apply.
func (t *KeyTimer) deadlines() (at, date Instant) {
	switch {
	case t.IsRunning:
		return 0, 0
	case t.Failures > 0:
		return t.DueAt, 0
	}
	return t.DueAt, Instant(t.DueWall)
}

// deadlines returns the times of the key's StoredKeyTimer and KeyDateTimer. Each is 0 if the key needs no such timer.
func (k *StoredKey) deadlines() (at, date Instant) {
	if k.Backlog != nil {
		return 0, 0
	}
	if len(k.Timers) == 0 && !k.IsOverdue {
		return k.ExpiresAt, 0
	}
	for i := range k.Timers {
		ownAt, ownDate := k.Timers[i].deadlines()
		at, date = min(cmp.Or(at, ownAt), cmp.Or(ownAt, at)), cmp.Or(date, ownDate)
	}
	return at, date
}

// IsDueAt reports whether a timer of the key or its expiry is due at a time.
func (k *StoredKey) IsDueAt(now Stamp) bool {
	at, date := k.deadlines()
	return k.Backlog != nil || isDue(at, date, now)
}

// IsDueAt reports whether the timer must have started a run at a time.
func (t *KeyTimer) IsDueAt(now Stamp) bool {
	at, date := t.deadlines()
	return isDue(at, date, now)
}

func isDue(at, date Instant, now Stamp) bool {
	isDelayOver := at != 0 && at <= now.Instant
	isDateReached := date != 0 && int64(date) <= now.Wall
	return isDelayOver || isDateReached
}

// FindField returns the position of a field in Values, or the position at which it belongs.
func (k *StoredKey) FindField(name string) (i int, found bool) {
	return slices.BinarySearchFunc(k.Values, name, func(f StoredField, name string) int { return strings.Compare(f.Name, name) })
}

// Size returns the bytes that count towards the limit for one key.
func (k *StoredKey) Size() (n int) {
	for i := range k.Values {
		n += len(k.Values[i].Name) + k.Values[i].JSONLength()
	}
	for i := range k.Timers {
		n += len(k.Timers[i].Name) + len(k.Timers[i].Argument) + len(k.Timers[i].Hints)
	}
	return n
}

// SizeWithLists returns the size that users see.
func (k *StoredKey) SizeWithLists() int { return k.Size() + k.ListBytes() }

// ValueBytes returns the length of all values and stored lists, without the brackets around lists. It is 0 for nil.
func (k *StoredKey) ValueBytes() (n int) {
	for i := 0; k != nil && i < len(k.Values); i++ {
		f := &k.Values[i]
		n += f.partBytes() + max(int(f.Disk.Count)+len(f.Parts)-1, 0)
	}
	return n + k.ListBytes()
}

// Cost returns the approximate size of the key with its values, in bytes. It is 0 for nil.
func (k *StoredKey) Cost() int {
	const eachKey, eachField, eachList, eachTimer, eachCall, eachFolder = 320, 80, 96, 256, 80, 160
	if k == nil {
		return 0
	}
	n := eachKey + len(k.ID) + eachField*len(k.Values) + eachTimer*len(k.Timers) + k.SizeWithLists()
	if k.Folder != nil {
		n += eachFolder
	}
	if k.Note != nil {
		n += eachField + len(k.Note.JSON)
	}
	for i := range k.Lists {
		n += eachList + len(k.Lists[i].Name)
	}
	for i := range k.Timers {
		for j := range k.Timers[i].Steps {
			n += k.Timers[i].Steps[j].Size()
		}
		for _, call := range k.Timers[i].Calls {
			n += eachCall + len(call.Key)
		}
	}
	return n
}

// Memory returns the part of Cost that a resident key needs in memory from level 9 on. It is 0 for nil.
func (k *StoredKey) Memory() int { return k.Cost() - k.ValueBytes() }

// StoredTotal describes the stored keys of all tenants.
type StoredTotal struct {
	// Bytes is the sum of [StoredKey.Cost], with the uploads. FailingTimers counts the timers with at least one failure.
	Keys, Bytes, Timers, FailingTimers, RunningTimers int
	// DiskBytes is the size of the values and the parked heads on the disk. MemoryBytes is the part of Bytes that is in memory.
	DiskBytes, MemoryBytes int
	// ParkedKeys is the part of Keys that is only on the disk.
	ParkedKeys int

	diskSum uint64 // see [ValuesID.Sum]
}

// add counts a key if sign is 1, and removes it from the counts if sign is -1. It returns the change of the tenant's usage.
func (t *StoredTotal) add(k *StoredKey, sign int) Usage {
	more := Usage{StoredKeys: sign, StoredBytes: sign * k.Cost()}
	t.Keys, t.Bytes, t.Timers = t.Keys+sign, t.Bytes+more.StoredBytes, t.Timers+sign*len(k.Timers)
	onDisk, commas := sign*k.ListBytes(), 0
	for i := range k.Lists {
		t.diskSum += uint64(sign) * k.Lists[i].Sum
	}
	for i := range k.Values {
		onDisk += sign * int(k.Values[i].Disk.Bytes)
		commas += sign * max(int(k.Values[i].Disk.Count)-1, 0) // between the parts of a list; they are stored nowhere
		t.diskSum += uint64(sign) * k.Values[i].Disk.Sum
	}
	more.StoredMemory = more.StoredBytes - onDisk - commas
	t.DiskBytes, t.MemoryBytes = t.DiskBytes+onDisk, t.MemoryBytes+more.StoredMemory
	for i := range k.Timers {
		if k.Timers[i].Failures > 0 {
			t.FailingTimers += sign
		}
		if k.Timers[i].IsRunning {
			t.RunningTimers += sign
		}
	}
	return more
}

// StoredTotal returns the number and the size of all stored keys.
//
//go:noinline
func (v View) StoredTotal() StoredTotal { return tablesOf(v).storedTotal }

// StoredKey returns the stored data of a resident key, or nil. A key with a binding or a ready run is never parked. For other
// keys, check [View.MayBeParked], or use a [KeyReader].
//
//go:noinline
func (v View) StoredKey(id KeyID) (*StoredKey, bool) { return tablesOf(v).storedKeys.Get(id) }

// StoredVersion returns the version of a key's state, or an empty string if it has none.
func (v View) StoredVersion(id KeyID) string {
	if k, ok := v.StoredKey(id); ok {
		return k.Version
	}
	return ""
}

// ResidentKeys iterates over the keys in memory whose IDs begin with prefix, and are not less than from. The state must not change
// during the iteration.
func (v View) ResidentKeys(prefix, from KeyID) iter.Seq[*StoredKey] {
	return func(yield func(*StoredKey) bool) { v.eachStoredKey(prefix, from, yield) }
}

func (v View) eachStoredKey(prefix, from KeyID, yield func(*StoredKey) bool) {
	tablesOf(v).storedKeys.Ascend(max(prefix, from), func(id KeyID, k *StoredKey) bool {
		return strings.HasPrefix(string(id), string(prefix)) && yield(k)
	})
}

// HasStoredKeys reports whether any key of a class has stored data.
func (v View) HasStoredKeys(t TenantID, space string) (has bool) {
	if v.StoredTotal().Keys > 0 {
		class := NewKeyID(t, space, "")
		_, has = v.ParkedClass(class)
		v.eachStoredKey(class, "", func(*StoredKey) bool { has = true; return false })
	}
	return has
}

// SetStoredKey stores the data of a key. The caller must not change it afterwards. k.Values must be either the slice of the
// key's current data, or a new slice, from which SetStoredKey can move the values to the disk.
//
//go:noinline
func (s *State) SetStoredKey(k *StoredKey) {
	old, _ := tablesOf(s.View).storedKeys.Set(k.ID, k)
	s.moveValuesToDisk(old, k)
	s.deleteEndedLists(old, k)
	s.writeNewItems(k.Lists)
	s.reindexStoredKey(k.ID, old, k)
}

// DeleteStoredKey deletes the data of a key, if it has any.
//
//go:noinline
func (s *State) DeleteStoredKey(id KeyID) {
	old, _ := tablesOf(s.View).storedKeys.Delete(id)
	s.moveValuesToDisk(old, nil)
	s.deleteEndedLists(old, nil)
	s.reindexStoredKey(id, old, nil)
}

// DeleteStoredKeysOf deletes up to limit resident keys of a deleted tenant, and reports whether there were any.
func (s *State) DeleteStoredKeysOf(t TenantID, limit int) bool {
	var gone []KeyID
	s.eachStoredKey(KeyID(t+"/"), "", func(k *StoredKey) bool {
		gone = append(gone, k.ID)
		return len(gone) < limit
	})
	return deleteUpTo(gone, limit, s.DeleteStoredKey)
}

// reindexStoredKey updates the timers and the totals after next has replaced old. Each can be nil.
func (s *State) reindexStoredKey(id KeyID, old, next *StoredKey) {
	var usage Usage
	var oldAt, oldDate, at, date Instant
	if old != nil {
		usage = tablesOf(s.View).storedTotal.add(old, -1)
		oldAt, oldDate = old.deadlines()
	}
	if next != nil {
		usage = usage.plus(tablesOf(s.View).storedTotal.add(next, 1))
		at, date = next.deadlines()
	}
	if usage != (Usage{}) {
		s.addUsage(id.Tenant(), usage)
	}
	s.reindexBacklog(old, next)
	if at != oldAt {
		s.stopTimer(StoredKeyTimer, oldAt, string(id))
		s.setTimer(StoredKeyTimer, at, string(id))
	}
	if date != oldDate {
		s.stopTimer(KeyDateTimer, oldDate, string(id))
		s.setTimer(KeyDateTimer, date, string(id))
	}
}

func (s *State) rebuildStoredKeys() {
	tablesOf(s.View).storedKeys.Scan(func(id KeyID, k *StoredKey) bool {
		s.reindexStoredKey(id, nil, k)
		return true
	})
	for _, u := range s.ListUploads() {
		s.indexListUpload(u)
	}
}

// checkStoredKeys checks the stored keys, their timers and the runs of these timers, and adds the keys to the usage of tenants.
func (c *checker) checkStoredKeys(used map[TenantID]Usage) {
	s := tablesOf(c.v)
	var total StoredTotal
	s.storedKeys.Scan(func(id KeyID, k *StoredKey) bool {
		used[id.Tenant()] = used[id.Tenant()].plus(total.add(k, 1))
		at, date := k.deadlines()
		for _, t := range []Timer{{StoredKeyTimer, at, string(id)}, {KeyDateTimer, date, string(id)}} {
			if t.At == 0 {
				continue
			}
			c.timers++
			if _, ok := s.timers.Get(t); !ok {
				c.addProblem("indexes: stored key %s is not in \"timers\"", id)
			}
		}
		if x, ok := c.v.Topic(KeyTopicID(id)); ok && k.LastEvent != (EventPosition{x.Stream, x.Last}) {
			c.addProblem("stored key %s has the last event %+v, but its topic ends with %s %d", id, k.LastEvent, x.Stream, x.Last)
		}
		if k.IsOverdue && !c.v.KeyHasRuns(id) {
			c.addProblem("stored key %s has expired, and waits for no run", id)
		}
		for i := range k.Timers {
			t := &k.Timers[i]
			if r, ok := c.v.Run(t.Run); t.IsRunning != (ok && !r.Status.Final()) {
				c.addProblem("timer %q of %s is wrong about the end of its run %s", t.Name, id, t.Run)
			}
		}
		return true
	})
	c.checkBacklogs()
	c.checkListUploads(&total, used)
	c.checkParkedKeys(&total, used)
	if total != s.storedTotal {
		c.addProblem("sizes: stored keys %+v/%+v (true/counted)", total, s.storedTotal)
	}
	s.runs().Scan(func(id RunID, r *Run) bool {
		if r.IsTimerCall() && !r.Status.Final() {
			if k, ok := c.v.StoredKey(r.Sticky.ID); !ok || !slices.ContainsFunc(k.Timers, func(t KeyTimer) bool { return t.Run == id }) {
				c.addProblem("run %s is unfinished, although its timer %q is gone", id, r.Sticky.Timer)
			}
		}
		return true
	})
}
