package state

import (
	"encoding/binary"
	"iter"
	"slices"
	"strings"

	"github.com/cespare/xxhash/v2"

	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// This file has the records that remain in memory for parked keys. fsm/class_parking.go explains the rules, and
// class_parked_rows.go has the rows on the disk.

// ParkedClass adds up the parked keys of a class. It exists only while there are any.
type ParkedClass struct {
	// ID is the result of [KeyID.Class].
	ID KeyID
	// Cost and Size are the sums of [StoredKey.Cost] and [StoredKey.SizeWithLists].
	Keys, Cost, Size, Timers, FailingTimers int
	// DiskBytes and DiskSum are the part of the [ValuesID] that comes from the values and the rows of these keys.
	DiskBytes int
	DiskSum   uint64
}

// Fields implements codec.Object.
func (p *ParkedClass) Fields(c *codec.Codec) {
	codec.Str(c, 1, &p.ID)
	codec.Num(c, 2, &p.Keys)
	codec.Num(c, 3, &p.Cost)
	codec.Num(c, 4, &p.Size)
	codec.Num(c, 5, &p.Timers)
	codec.Num(c, 6, &p.FailingTimers)
	codec.Num(c, 7, &p.DiskBytes)
	codec.Num(c, 8, &p.DiskSum)
}

// addParked is like add, for all parked keys of a class.
func (t *StoredTotal) addParked(p *ParkedClass, sign int) Usage {
	t.Keys, t.ParkedKeys, t.Bytes = t.Keys+sign*p.Keys, t.ParkedKeys+sign*p.Keys, t.Bytes+sign*p.Cost
	t.Timers, t.FailingTimers = t.Timers+sign*p.Timers, t.FailingTimers+sign*p.FailingTimers
	t.DiskBytes, t.diskSum = t.DiskBytes+sign*p.DiskBytes, t.diskSum+uint64(sign)*p.DiskSum
	return Usage{StoredKeys: sign * p.Keys, StoredBytes: sign * p.Cost}
}

// ParkedClass returns the totals for the class of a key. ok is false if the class has no parked keys.
//
//go:noinline
func (v View) ParkedClass(id KeyID) (_ *ParkedClass, ok bool) {
	if tablesOf(v).storedTotal.ParkedKeys == 0 {
		return nil, false
	}
	return tablesOf(v).parkedClasses.Get(id.Class())
}

// ParkedClasses returns the classes of all tenants that have parked keys, in the order of their IDs.
//
//go:noinline
func (v View) ParkedClasses() []*ParkedClass { return tablesOf(v).parkedClasses.Values() }

// MayBeParked reports whether only the disk can tell if a key has stored data. Otherwise, [View.StoredKey] has the answer.
//
//go:noinline
func (v View) MayBeParked(id KeyID) bool {
	if _, hasParkedKeys := v.ParkedClass(id); !hasParkedKeys {
		return false
	}
	if _, isBound := v.Binding(id); isBound {
		return false
	}
	_, isResident := v.StoredKey(id)
	_, hasAdmittedRun := tablesOf(v).runsOfKeys.First(keyRunEntry{key: id, stage: KeyReady})
	return !isResident && !hasAdmittedRun
}

// IsAwaited reports whether the runs of a key wait until the leader has looked for the key on its disk.
func (v View) IsAwaited(id KeyID) bool { return v.MayBeParked(id) && v.KeyHasRuns(id) }

// ReindexAwaited must be called before the end of a command that may have changed the result of [View.IsAwaited]. It returns
// that result.
//
//go:noinline
func (s *State) ReindexAwaited(id KeyID) bool {
	isAwaited := s.IsAwaited(id)
	if awaited := &tablesOf(s.View).awaitedKeys; isAwaited {
		awaited.Set(id, struct{}{})
	} else {
		awaited.Delete(id)
	}
	return isAwaited
}

// CountAwaitedKeys returns the number of keys for which [View.IsAwaited] is true.
//
//go:noinline
func (v View) CountAwaitedKeys() int { return tablesOf(v).awaitedKeys.Len() }

// AwaitedKeys iterates over the awaited keys whose IDs begin with prefix, and are not less than from. The state must not change
// during the iteration.
func (v View) AwaitedKeys(prefix, from KeyID) iter.Seq[KeyID] {
	return func(yield func(KeyID) bool) { v.eachAwaitedKey(prefix, from, yield) }
}

func (v View) eachAwaitedKey(prefix, from KeyID, yield func(KeyID) bool) {
	tablesOf(v).awaitedKeys.Ascend(max(prefix, from), func(id KeyID, _ struct{}) bool {
		return strings.HasPrefix(string(id), string(prefix)) && yield(id)
	})
}

// ParkKeys moves resident keys from memory to the disk. No key may be in the list twice.
//
//go:noinline
func (s *State) ParkKeys(ids []KeyID) {
	heads := make([]Head, len(ids))
	for i, id := range ids {
		k, _ := tablesOf(s.View).storedKeys.Delete(id)
		s.reindexStoredKey(id, k, nil)
		heads[i] = s.encodeHead(k)
	}
	s.changeRows(heads, 1)
}

// UnparkKeys is the reverse of ParkKeys. The heads must be the current rows of different keys.
//
//go:noinline
func (s *State) UnparkKeys(heads []Head) {
	s.changeRows(heads, -1)
	for _, h := range heads {
		k := *h.Key
		k.LoadedAt = max(1, s.Now())
		tablesOf(s.View).storedKeys.Set(k.ID, &k)
		s.reindexStoredKey(k.ID, nil, &k)
	}
}

// changeRows writes the rows of parked keys if sign is 1, and deletes them if sign is -1.
func (s *State) changeRows(heads []Head, sign int) {
	if len(heads) == 0 {
		return
	}
	t, before := tablesOf(s.View), len(s.valueWrites)
	for _, h := range heads {
		var own StoredTotal
		own.add(h.Key, sign)
		for row, value := range h.rows() {
			own.DiskBytes, own.diskSum = own.DiskBytes+sign*len(value), own.diskSum+uint64(sign)*RowSum(row, value)
			if sign > 0 {
				s.valueWrites = append(s.valueWrites, ValueWrite{Row: row, Part: value})
			} else {
				s.valueWrites = append(s.valueWrites, ValueWrite{Row: row, Deleted: 1})
			}
		}
		s.addToParkedClass(&ParkedClass{h.Key.ID.Class(), own.Keys, own.Bytes, sign * h.Key.SizeWithLists(), own.Timers, own.FailingTimers, own.DiskBytes, own.diskSum})
	}
	t.valueChanges += uint64(len(s.valueWrites) - before)
	s.recordRowChange(heads, sign > 0)
}

// addToParkedClass adds the numbers in more, which can be negative, to all totals. It keeps more.
func (s *State) addToParkedClass(more *ParkedClass) {
	t := tablesOf(s.View)
	s.addUsage(more.ID.Tenant(), t.storedTotal.addParked(more, 1))
	if old, ok := t.parkedClasses.Get(more.ID); ok {
		*more = ParkedClass{
			old.ID, old.Keys + more.Keys, old.Cost + more.Cost, old.Size + more.Size, old.Timers + more.Timers,
			old.FailingTimers + more.FailingTimers, old.DiskBytes + more.DiskBytes, old.DiskSum + more.DiskSum,
		}
	}
	if more.Keys == 0 {
		t.parkedClasses.Delete(more.ID)
	} else {
		t.parkedClasses.Set(more.ID, more)
	}
}

// maxRowChanges is the number of records of the type RowChange that the state keeps. It is part of the log's meaning.
const maxRowChanges = 512

// RowChange records the keys that one command has parked or loaded. The latest records show whether an earlier read of the disk
// is still true.
type RowChange struct {
	Seq Seq
	// Hashes has four bytes for each key, so the names of deleted keys don't remain. A collision only causes another read.
	Hashes string
	// FirstDue has the lowest rank that the command has added to each of the [DueIndexes], or 0.
	FirstDue [3]int64
}

// Fields implements codec.Object.
func (r *RowChange) Fields(c *codec.Codec) {
	codec.Num(c, 1, &r.Seq)
	codec.Str(c, 2, &r.Hashes)
	codec.Num(c, 3, &r.FirstDue[0])
	codec.Num(c, 4, &r.FirstDue[1])
	codec.Num(c, 5, &r.FirstDue[2])
}

const keyHashBytes = 4

func appendKeyHash(b []byte, id KeyID) []byte {
	return binary.BigEndian.AppendUint32(b, uint32(xxhash.Sum64String(string(id))))
}

func (s *State) recordRowChange(heads []Head, areParked bool) {
	changes, r := &tablesOf(s.View).rowChanges, RowChange{Seq: s.Seq()}
	if earlier, ok := changes.Get(r.Seq); ok { // an import loads and parks
		r = *earlier
	}
	hashes := []byte(r.Hashes)
	for _, h := range heads {
		hashes = appendKeyHash(hashes, h.Key.ID)
		for i, rank := range h.dueRanks {
			if isFirst := r.FirstDue[i] == 0 || rank < r.FirstDue[i]; areParked && rank != 0 && isFirst {
				r.FirstDue[i] = rank
			}
		}
	}
	r.Hashes = string(hashes)
	if changes.Set(r.Seq, &r); changes.Len() > maxRowChanges {
		changes.PopMin()
	}
}

// RowChangesAfter returns the records of the commands after the command seq of an era. ok is false if some may be missing.
//
//go:noinline
func (v View) RowChangesAfter(era int64, seq Seq) (later []*RowChange, ok bool) {
	changes := &tablesOf(v).rowChanges
	oldest, _, _ := changes.Min()
	if mayLackRecords := changes.Len() == maxRowChanges && oldest > seq; mayLackRecords || era != v.Era() {
		return nil, false
	}
	changes.Ascend(seq+1, func(_ Seq, r *RowChange) bool {
		later = append(later, r)
		return true
	})
	return later, true
}

// AreRowsUnchanged reports whether it is certain that none of the keys was parked or loaded after the command seq of an era.
func (v View) AreRowsUnchanged(ids []KeyID, era int64, seq Seq) bool {
	later, ok := v.RowChangesAfter(era, seq)
	if len(later) == 0 {
		return ok
	}
	asked := make(map[string]bool, len(ids)) // never iterated, because the order of a map is random
	for _, id := range ids {
		asked[string(appendKeyHash(nil, id))] = true
	}
	return !slices.ContainsFunc(later, func(r *RowChange) bool {
		for rest := r.Hashes; len(rest) >= keyHashBytes; rest = rest[keyHashBytes:] {
			if asked[rest[:keyHashBytes]] {
				return true
			}
		}
		return false
	})
}

// rebuildParkedKeys needs the indexes of runs.
func (s *State) rebuildParkedKeys() {
	t := tablesOf(s.View)
	for _, p := range s.ParkedClasses() {
		s.addUsage(p.ID.Tenant(), t.storedTotal.addParked(p, 1))
	}
	t.runsOfKeys.AscendGroups("", func(id KeyID) bool {
		s.ReindexAwaited(id)
		return true
	})
}

// checkParkedKeys checks the index of awaited keys, and adds the parked keys to total and to the usage of tenants.
func (c *checker) checkParkedKeys(total *StoredTotal, used map[TenantID]Usage) {
	for _, p := range c.v.ParkedClasses() {
		used[p.ID.Tenant()] = used[p.ID.Tenant()].plus(total.addParked(p, 1))
	}
	var awaited []KeyID
	tablesOf(c.v).runsOfKeys.AscendGroups("", func(id KeyID) bool {
		if c.v.IsAwaited(id) {
			awaited = append(awaited, id)
		}
		return true
	})
	if indexed := slices.Collect(c.v.AwaitedKeys("", "")); !slices.Equal(awaited, indexed) {
		c.addProblem("indexes: \"awaitedKeys\" has %q instead of %q", indexed, awaited)
	}
}
