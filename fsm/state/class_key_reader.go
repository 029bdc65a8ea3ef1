package state

import (
	"encoding/binary"
	"iter"
	"slices"
	"strings"
)

// RowReader reads the rows of the parked keys and the lists of one state.
type RowReader interface {
	// FirstRow returns the first row in the range from from to before to. row is empty if the range has none. The caller owns value.
	FirstRow(from, to string) (row string, value []byte, err error)
}

// KeyReader reads stored keys, whether they are resident or parked. No rule may use it. An error never means that a key has no data.
type KeyReader struct {
	View View
	Rows RowReader // must belong to View
}

// afterPrefix is higher than any byte of a name, which is UTF-8, and than the first byte of a rank.
const afterPrefix = "\xff"

// EncodedHead returns the input for [View.DecodeHead], or nil if the key isn't parked.
func (r KeyReader) EncodedHead(id KeyID) ([]byte, error) {
	if !r.View.MayBeParked(id) {
		return nil, nil
	}
	_, value, err := r.Rows.FirstRow(headRows+string(id), headRows+string(id)+"\x00")
	return value, err
}

// Get returns the stored data of a key, or nil if it has none.
func (r KeyReader) Get(id KeyID) (*StoredKey, error) {
	encoded, err := r.EncodedHead(id)
	if err != nil || encoded == nil {
		k, _ := r.View.StoredKey(id)
		return k, err
	}
	h, err := r.View.DecodeHead(id, encoded)
	return h.Key, err
}

// ViewWith returns a copy of the view in which [View.StoredKey] finds the key id even if it is parked.
func (r KeyReader) ViewWith(id KeyID) (View, error) {
	k, err := r.Get(id)
	if k == nil || !r.View.MayBeParked(id) {
		return r.View, err
	}
	return r.View.WithStoredKey(k), nil
}

// WithStoredKey returns a copy of the view in which [View.StoredKey] finds the parked key k. No rule may use the copy.
//
//go:noinline
func (v View) WithStoredKey(k *StoredKey) View {
	v = v.Clone().View
	tablesOf(v).storedKeys.Set(k.ID, k)
	return v
}

// List iterates over the stored keys whose IDs begin with prefix, and are not less than from. An error ends the iteration.
func (r KeyReader) List(prefix, from KeyID) iter.Seq2[*StoredKey, error] {
	return r.merge(prefix, from, r.firstParked, func(*StoredKey) bool { return true })
}

// ListFailing is like List, for the keys with a timer that has failed. prefix must contain the class.
func (r KeyReader) ListFailing(prefix, from KeyID) iter.Seq2[*StoredKey, error] {
	return r.merge(prefix, from, r.firstFailing, (*StoredKey).hasFailedTimer)
}

// merge iterates over the parked keys that findParked returns, and the resident keys that match, in the order of their IDs.
func (r KeyReader) merge(prefix, from KeyID, findParked func(prefix, from KeyID) (*StoredKey, error), matches func(*StoredKey) bool) iter.Seq2[*StoredKey, error] {
	return func(yield func(*StoredKey, error) bool) {
		parked, err := findParked(prefix, max(prefix, from))
		yieldParkedBefore := func(end KeyID) bool {
			for parked != nil && parked.ID < end {
				if !yield(parked, nil) {
					return false
				}
				parked, err = findParked(prefix, parked.ID+"\x00")
			}
			if err != nil {
				yield(nil, err)
			}
			return err == nil
		}
		for k := range r.View.ResidentKeys(prefix, from) {
			if !matches(k) {
				continue
			}
			if !yieldParkedBefore(k.ID) || !yield(k, nil) {
				return
			}
		}
		yieldParkedBefore(afterPrefix)
	}
}

func (r KeyReader) firstParked(prefix, from KeyID) (*StoredKey, error) {
	if r.View.StoredTotal().ParkedKeys == 0 || from >= prefix+afterPrefix {
		return nil, nil //nolint:nilnil // there is no such key
	}
	row, value, err := r.Rows.FirstRow(headRows+string(from), headRows+string(prefix)+afterPrefix)
	if row == "" {
		return nil, err
	}
	h, err := r.View.DecodeHead(KeyID(row[len(headRows):]), value)
	return h.Key, err
}

func (r KeyReader) firstFailing(prefix, from KeyID) (*StoredKey, error) {
	class, ok := r.View.ParkedClass(prefix)
	if !ok || class.FailingTimers == 0 {
		return nil, nil //nolint:nilnil // there is no such key
	}
	e, ok, err := r.FirstInIndex(failingByName, class.ID, IndexEntry{Key: from.Key()})
	if !ok || !strings.HasPrefix(e.Key, prefix.Key()) {
		return nil, err
	}
	return r.Get(class.ID + KeyID(e.Key))
}

// FirstInIndex returns the first entry of a class's index that is not before from. ok is false if there is none.
func (r KeyReader) FirstInIndex(index KeyIndex, class KeyID, from IndexEntry) (_ IndexEntry, ok bool, _ error) {
	if _, hasRows := r.View.ParkedClass(class); !hasRows {
		return IndexEntry{}, false, nil
	}
	prefix := string(index) + string(class)
	row, _, err := r.Rows.FirstRow(indexRow(index, class, from), prefix+afterPrefix)
	if len(row) < len(prefix)+rankBytes {
		return IndexEntry{}, false, err
	}
	row = row[len(prefix):]
	return IndexEntry{int64(binary.BigEndian.Uint64([]byte(row[:rankBytes]))), row[rankBytes:]}, true, nil
}

// Notable is like List, but has only the parked keys that are among the first of their class in an index, up to limit. From
// [ByFailingMethod], it takes one key for each method. An empty tenant means all tenants.
func (r KeyReader) Notable(tenant TenantID, index KeyIndex, limit int) iter.Seq2[*StoredKey, error] {
	ids, err := r.firstOfEachClass(tenant, index, limit)
	slices.Sort(ids)
	return r.merge(KeyID(tenant), "", func(_, from KeyID) (*StoredKey, error) {
		if i, _ := slices.BinarySearch(ids, from); i < len(ids) {
			return r.Get(ids[i])
		}
		return nil, err
	}, func(*StoredKey) bool { return true })
}

func (r KeyReader) firstOfEachClass(tenant TenantID, index KeyIndex, limit int) (ids []KeyID, _ error) {
	for _, class := range r.View.ParkedClasses() {
		if tenant != "" && class.ID.Tenant() != tenant {
			continue
		}
		var from IndexEntry
		for range limit {
			e, ok, err := r.FirstInIndex(index, class.ID, from)
			if err != nil {
				return nil, err
			}
			if !ok {
				break
			}
			ids, from = append(ids, class.ID+KeyID(e.Key)), IndexEntry{e.Rank, e.Key + "\x00"}
			if index == ByFailingMethod {
				from = IndexEntry{Rank: e.Rank + 1}
			}
		}
	}
	return ids, nil
}
