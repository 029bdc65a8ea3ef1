package state

import (
	"encoding/binary"
	"fmt"
	"iter"
	"math"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// A parked key has these rows on the disk, beside its values. They are part of the log's meaning, and of the format of backups.
//
//	"k" ID                  its head: the [StoredKey] without its ID
//	INDEX CLASS RANK KEY    an empty row in some of the indexes
//
// INDEX is a [KeyIndex], CLASS comes from [KeyID.Class], and RANK has eight bytes, with the highest first. All rows follow from
// the head, so the rule that loads a head can delete them without a read.
//
// A restore moves all cluster times of the state forward. Rows have their times without these moves, so it rewrites no row.

// All rows of parked keys are in the range from FirstParkedRow to before AfterParkedRows.
const (
	FirstParkedRow  = headRows
	AfterParkedRows = "s"

	headRows  = "k"
	rankBytes = 8
)

// KeyIndex is an order of the parked keys of each class. The lowest rank comes first.
type KeyIndex string

// The indexes of parked keys.
const (
	// ByDelay ranks keys by the cluster time of their next timer, and ByDate by its date.
	ByDelay KeyIndex = "l"
	ByDate  KeyIndex = "m"
	// ByExpiry has the keys that expire, unless they have timers.
	ByExpiry KeyIndex = "n"
	// BySize has all keys, the largest first.
	BySize KeyIndex = "o"
	// ByFullness has the keys that use at least minIndexedPercent of a limit for one key, the fullest first.
	ByFullness KeyIndex = "p"
	// ByFailingMethod has a key once for each method whose timers keep failing. The rank is a hash of the method.
	ByFailingMethod KeyIndex = "q"
	// failingByName has the keys with a timer that has failed, all with the rank 0.
	failingByName KeyIndex = "r"

	minIndexedPercent = 10
	aboveAllSizes     = 1 << 62
)

// DueIndexes returns the indexes whose ranks are times; see [View.DueTimeOfRank].
func DueIndexes() [3]KeyIndex { return [...]KeyIndex{ByDelay, ByDate, ByExpiry} }

// DueTimeOfRank returns the cluster time for a rank in one of the [DueIndexes], if the wall clock doesn't jump.
//
//go:noinline
func (v View) DueTimeOfRank(index KeyIndex, rank int64) Instant {
	if index == ByDate {
		return v.Now().Add(time.Duration(rank - v.Wall()))
	}
	return Instant(Instant(rank).Moved(tablesOf(v).movedByRestores))
}

// IndexEntry is the place of a key in an index of its class. The zero value is before all keys.
type IndexEntry struct {
	Rank int64
	Key  string // without the class
}

func indexRow(index KeyIndex, class KeyID, e IndexEntry) string {
	var rank [rankBytes]byte
	binary.BigEndian.PutUint64(rank[:], uint64(e.Rank))
	return string(index) + string(class) + string(rank[:]) + e.Key
}

// RowSum returns the checksum that a row of a parked key or a list adds to [ValuesID.Sum].
func RowSum[T string | []byte](row string, value T) uint64 {
	return NextValueSum(xxhash.Sum64String(row), value)
}

// Head is a stored key together with its form on the disk.
type Head struct {
	Key *StoredKey

	encoded  string
	dueRanks [3]int64 // for each of the DueIndexes; 0 if the key isn't in it
}

// encodeHead returns the head for a resident key.
func (v View) encodeHead(k *StoredKey) Head {
	onDisk := *k
	onDisk.ID, onDisk.LoadedAt, onDisk.Backlog = "", 0, nil
	encoded := codec.Encode(nil, &onDisk)
	if moved := tablesOf(v).movedByRestores; moved != 0 {
		onDisk, _ = decodeStoredKey(encoded, -moved) // it was encoded just now
		encoded = codec.Encode(nil, &onDisk)
	}
	return Head{k, string(encoded), onDisk.dueRanks()}
}

// DecodeHead returns the head of the key id from the value of its row.
//
//go:noinline
func (v View) DecodeHead(id KeyID, encoded []byte) (Head, error) {
	k, err := decodeStoredKey(encoded, 0)
	h := Head{&k, string(encoded), k.dueRanks()}
	if moved := tablesOf(v).movedByRestores; moved != 0 {
		k, err = decodeStoredKey(encoded, moved)
	}
	if k.ID = id; err != nil {
		return Head{}, fmt.Errorf("%w: the parked key %q is invalid: %w", ErrWrongValues, id.Name(), err)
	}
	return h, nil
}

func decodeStoredKey(encoded []byte, moveBy int64) (k StoredKey, err error) {
	var c codec.Codec
	c.Move(moveBy)
	err = c.Decode(encoded, &k)
	return k, err
}

func (k *StoredKey) dueRanks() [3]int64 {
	at, date := k.deadlines()
	if len(k.Timers) == 0 {
		return [...]int64{0, 0, int64(at)}
	}
	if date < 0 { // a date before 1970
		date = 1
	}
	return [...]int64{int64(at), int64(date), 0}
}

func (k *StoredKey) hasFailedTimer() bool {
	return slices.ContainsFunc(k.Timers, func(t KeyTimer) bool { return t.Failures > 0 })
}

// rows iterates over the keys and the values of all rows that exist while the key is parked.
func (h Head) rows() iter.Seq2[string, string] {
	k := h.Key
	var indexRows []string
	add := func(index KeyIndex, rank int64) {
		if row := indexRow(index, k.ID.Class(), IndexEntry{rank, k.ID.Key()}); !slices.Contains(indexRows, row) {
			indexRows = append(indexRows, row)
		}
	}
	for i, index := range DueIndexes() {
		if h.dueRanks[i] != 0 {
			add(index, h.dueRanks[i])
		}
	}
	add(BySize, aboveAllSizes-int64(k.SizeWithLists()))
	percent := max(100*k.Size()/limpetv1.MaxStoredKeyBytes, 100*len(k.Values)/limpetv1.MaxStoredFields, 100*len(k.Timers)/limpetv1.MaxKeyTimers)
	if percent >= minIndexedPercent {
		add(ByFullness, math.MaxInt32-int64(percent))
	}
	if k.hasFailedTimer() {
		add(failingByName, 0)
	}
	for i := range k.Timers {
		if t := &k.Timers[i]; t.KeepsFailing() {
			add(ByFailingMethod, int64(uint32(xxhash.Sum64String(t.Method))))
		}
	}
	return func(yield func(string, string) bool) {
		more := yield(headRows+string(k.ID), h.encoded)
		for i := 0; more && i < len(indexRows); i++ {
			more = yield(indexRows[i], "")
		}
	}
}
