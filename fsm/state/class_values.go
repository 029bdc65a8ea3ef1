package state

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state/codec"
	"github.com/limpet-dev/limpet/fsm/state/frame"
)

// From level 9 on, the values of stored keys are on the nodes' disks, and the state has only their sizes and checksums. The
// state machine does no I/O for that:
//
//  1. A rule builds a key whose new values are in [StoredField.Parts], at every level.
//  2. [State.SetStoredKey] turns these parts into a list of [ValueWrite], and counts them in [StoredField.Disk]. It adds
//     deletions for the parts that the key has lost.
//  3. The outcome of the entry contains the writes. The node passes them to its disk when the entry is committed.
//  4. A reader gets the parts from the disk, and [StoredKey.WithValues] verifies them.
//
// The checksums are part of the log's meaning, and of the format of backups.

// DiskParts describes the parts of a field that are on the disk.
type DiskParts struct {
	// Count is the number of parts, and Bytes their total length.
	Count, Bytes int32
	// Sum is a checksum of the names of the key and the field, and of all parts in their order.
	Sum uint64
}

// Fields implements codec.Object.
func (d *DiskParts) Fields(c *codec.Codec) {
	codec.Num(c, 1, &d.Count)
	codec.Num(c, 2, &d.Bytes)
	codec.Num(c, 3, &d.Sum)
}

// FirstValueSum returns the checksum of a field before its first part.
func FirstValueSum(key KeyID, field string) uint64 {
	return NextValueSum(xxhash.Sum64String(string(key)), field)
}

// NextValueSum returns the checksum of a field after one more part.
func NextValueSum[T string | []byte](sum uint64, part T) uint64 {
	var d xxhash.Digest
	d.ResetWithSeed(sum)
	switch part := any(part).(type) {
	case string:
		_, _ = d.WriteString(part)
	case []byte:
		_, _ = d.Write(part)
	}
	return d.Sum64()
}

// ValueWrite stores one part of a field on the disk, or deletes some parts.
type ValueWrite struct {
	// Row is set instead of Key, Field and Index if the write stores or deletes a row of a parked key or of a stored list; see
	// class_parked_rows.go and class_list.go.
	Row string
	// If DeletedItems isn't 0, the write deletes the rows of a list that end after its first KeptItems items. The two numbers add
	// up to the list's length. Row is then the prefix for [ListRow].
	KeptItems, DeletedItems int64

	Key   KeyID
	Field string
	// Index is the number of the part, from 0.
	Index int32
	// Deleted is the number of parts to delete, from Index on. If it is 0, the write stores Part.
	Deleted int32
	Part    string
	// SumBefore is the checksum of the field before Part.
	SumBefore uint64
}

// ValuesID identifies all values that a state has on the disk. It is zero without values. It contains no time, so a
// restored backup has the same ID as the saved state.
type ValuesID struct {
	// Changes counts the writes since the cluster was formed. So equal checksums alone never make two IDs equal.
	Changes uint64
	// Bytes and Sum add up these numbers of all [DiskParts], and of the rows of parked keys and lists.
	Bytes int64
	Sum   uint64
}

// IsZero reports whether there are no values.
func (id ValuesID) IsZero() bool { return id == ValuesID{} }

// ValuesID returns the ID of the values on the disk.
//
//go:noinline
func (v View) ValuesID() ValuesID {
	t := tablesOf(v)
	return newValuesID(t.valueChanges, int64(t.storedTotal.DiskBytes), t.storedTotal.diskSum)
}

func newValuesID(changes uint64, bytes int64, sum uint64) ValuesID {
	if bytes == 0 && sum == 0 {
		return ValuesID{}
	}
	return ValuesID{changes, bytes, sum}
}

// ReadValuesID returns the ID of the values that a snapshot needs. It reads only the snapshot's header.
func ReadValuesID(snapshot io.Reader) (ValuesID, error) {
	kind, body, err := frame.NewReader(snapshot, kindFooter).Next()
	if err == nil && kind != kindHeader {
		err = errors.New("this is not a snapshot")
	}
	var h snapshotHeader
	if err == nil {
		err = codec.Decode(body, &h)
	}
	if err != nil {
		return ValuesID{}, fmt.Errorf("read the header of a snapshot: %w", err)
	}
	return newValuesID(h.ValueChanges, h.ValueBytes, h.ValueSum), nil
}

// SkipSnapshot reads a snapshot without decoding it, and returns the data that follows it.
func SkipSnapshot(r io.Reader) (rest io.Reader, err error) {
	frames := frame.NewReader(r, kindFooter)
	for err == nil {
		_, _, err = frames.Next()
	}
	if !errors.Is(err, io.EOF) {
		return nil, fmt.Errorf("read snapshot: %w", err)
	}
	return frames.Rest(), nil
}

// ErrWrongValues means that values from the disk or from a backup are not those that the state describes.
var ErrWrongValues = errors.New("the stored values don't match their checksums")

// WithValues returns a copy of the key that has all parts in memory. read must return the parts of a field that are on the
// disk. The error is [ErrWrongValues] if a part is missing or wrong.
func (k *StoredKey) WithValues(read func(*StoredField) ([]string, error)) (*StoredKey, error) {
	loaded := *k
	loaded.Values = slices.Clone(k.Values)
	for i := range loaded.Values {
		f := &loaded.Values[i]
		if f.Disk.Count == 0 {
			continue
		}
		parts, err := read(f)
		if err != nil {
			return nil, err
		}
		var found DiskParts
		for _, part := range parts {
			found.add(k.ID, f.Name, part)
		}
		if found != f.Disk {
			return nil, ErrWrongValues
		}
		f.Parts, f.Disk = append(parts, f.Parts...), DiskParts{}
	}
	return &loaded, nil
}

// add counts one more part of a field, and returns the write that stores it.
func (d *DiskParts) add(key KeyID, field, part string) ValueWrite {
	w := ValueWrite{Key: key, Field: field, Index: d.Count, Part: part, SumBefore: d.Sum}
	if d.Count == 0 {
		w.SumBefore = FirstValueSum(key, field)
	}
	*d = DiskParts{d.Count + 1, d.Bytes + int32(len(part)), NextValueSum(w.SumBefore, part)}
	return w
}

// moveValuesToDisk records the writes with which the disk follows when next replaces old. Each can be nil. It changes
// next.Values, unless that is the slice of old.
func (s *State) moveValuesToDisk(old, next *StoredKey) {
	if !s.Has(feature.ValuesOnDisk) || hasSameValues(old, next) {
		return
	}
	before := len(s.valueWrites)
	for i := 0; next != nil && i < len(next.Values); i++ {
		f := &next.Values[i]
		for _, part := range f.Parts {
			s.valueWrites = append(s.valueWrites, f.Disk.add(next.ID, f.Name, part))
		}
		f.Parts = nil
	}
	for i := 0; old != nil && i < len(old.Values); i++ {
		f, kept := &old.Values[i], int32(0)
		if next != nil {
			if j, exists := next.FindField(f.Name); exists {
				kept = next.Values[j].Disk.Count
			}
		}
		if f.Disk.Count > kept {
			s.valueWrites = append(s.valueWrites, ValueWrite{Key: old.ID, Field: f.Name, Index: kept, Deleted: f.Disk.Count - kept})
		}
	}
	tablesOf(s.View).valueChanges += uint64(len(s.valueWrites) - before)
}

// hasSameValues reports whether two keys share the slice of their fields.
func hasSameValues(a, b *StoredKey) bool {
	return a != nil && b != nil && len(a.Values) > 0 && len(a.Values) == len(b.Values) && &a.Values[0] == &b.Values[0]
}

// MoveAllValuesToDisk is called when the cluster reaches the level whose values are on the disk.
func (s *State) MoveAllValuesToDisk() {
	for _, k := range tablesOf(s.View).storedKeys.Values() {
		moved := *k
		moved.Values = slices.Clone(k.Values)
		s.SetStoredKey(&moved)
	}
}

// ValueWrites returns the writes since the last call of ForgetValueWrites. A copy of the state has none.
func (s *State) ValueWrites() []ValueWrite { return slices.Clip(s.valueWrites) }

// ForgetValueWrites begins a new list of writes.
func (s *State) ForgetValueWrites() { s.valueWrites = nil }
