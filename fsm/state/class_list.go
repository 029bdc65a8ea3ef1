package state

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// The items of stored lists are only on the disks. fsm/class_list.go explains the rules. An append writes new rows, and never
// changes an earlier one. A cut deletes the last rows. If it falls inside a row, it writes a shorter row instead. The rows are part of the log's meaning, and of the format of backups:
//
//	key    "u" KEY NAME FIRSTGENERATION END
//	value  CHECKSUM ITEMS
//
// KEY, NAME and FIRSTGENERATION begin with their length as a varint. END is the position after the row's last item, so one seek
// finds the row of any item. END and CHECKSUM have eight bytes, with the highest first. CHECKSUM covers the row's key and ITEMS, so a
// reader can verify a page without the rest of the list. Line breaks separate the items, whose JSON has no white space.
const (
	// ListRows begins the keys of all rows of lists.
	ListRows = "u"

	listNumberBytes = 8
	itemSeparator   = "\n"
	// maxListRowBytes limits a row with more than one item.
	maxListRowBytes = 16 << 10
)

// StoredList describes a list of a key, which has at least one item.
type StoredList struct {
	Name string
	// Generation is the same as long as the list only grows, except in a restore; see [View.GenerationForReaders].
	Generation string
	// FirstGeneration is the generation from before the list's first cut, which stays in the keys of its rows. It is empty if the
	// list was never cut.
	FirstGeneration string
	Length          int64
	// Bytes and Sum are the list's part of the [ValuesID].
	Bytes int64
	Sum   uint64

	// unwritten has the rows from Append. It is nil for the lists in a state.
	unwritten *unwrittenRows
}

// unwrittenRows contains the rows that follow or replace the stored ones. The stored rows stay up to the position start.
type unwrittenRows struct {
	start  int64
	writes []ValueWrite
}

// Fields implements codec.Object.
func (l *StoredList) Fields(c *codec.Codec) {
	codec.Name(c, 1, &l.Name)
	codec.Str(c, 2, &l.Generation)
	codec.Num(c, 3, &l.Length)
	codec.Num(c, 4, &l.Bytes)
	codec.Num(c, 5, &l.Sum)
	codec.Str(c, 6, &l.FirstGeneration)
}

// GenerationForReaders returns a generation that also changes in a restore, after which other items can follow the restored ones.
// Workers don't need it, because a restore ends their attempts.
func (v View) GenerationForReaders(l *StoredList) string {
	return fmt.Sprint(l.Generation, ".", v.Era())
}

// Append adds items to a copy of a list of the key id. They reach the disk when the copy is stored in the state.
func (l *StoredList) Append(id KeyID, items []string) {
	if l.unwritten == nil {
		l.unwritten = &unwrittenRows{start: l.Length}
	}
	for prefix := l.rowPrefix(id); len(items) > 0; {
		n, size := 1, len(items[0])
		for ; n < len(items) && size+len(items[n]) < maxListRowBytes; n++ {
			size += len(itemSeparator) + len(items[n])
		}
		l.Length += int64(n)
		row, text := ListRow(prefix, l.Length), strings.Join(items[:n], itemSeparator)
		value := encodeListNumber(RowSum(row, text)) + text
		l.Bytes, l.Sum = l.Bytes+int64(len(value)), l.Sum+RowSum(row, value)
		l.unwritten.writes, items = append(l.unwritten.writes, ValueWrite{Row: row, Part: value}), items[n:]
	}
}

func (l *StoredList) generationOfRows() string { return cmp.Or(l.FirstGeneration, l.Generation) }

func (l *StoredList) rowPrefix(id KeyID) string {
	b := []byte(ListRows)
	for _, name := range [...]string{string(id), l.Name, l.generationOfRows()} {
		b = append(binary.AppendUvarint(b, uint64(len(name))), name...)
	}
	return string(b)
}

// ListRow returns the key of the row that ends before the position end, in the list whose rows begin with prefix.
func ListRow(prefix string, end int64) string { return prefix + encodeListNumber(uint64(end)) }

func encodeListNumber(n uint64) string {
	var b [listNumberBytes]byte
	binary.BigEndian.PutUint64(b[:], n)
	return string(b[:])
}

// FindList returns the position of a list among lists that are sorted by name, or the position at which it belongs.
func FindList(lists []StoredList, name string) (i int, found bool) {
	return slices.BinarySearchFunc(lists, name, func(l StoredList, name string) int { return strings.Compare(l.Name, name) })
}

// List returns a list of the key, or nil if it has no items. k can be nil.
func (k *StoredKey) List(name string) *StoredList {
	if k != nil {
		if i, found := FindList(k.Lists, name); found {
			return &k.Lists[i]
		}
	}
	return nil
}

// ListBytes returns the size of the rows of all lists. It is 0 for nil.
func (k *StoredKey) ListBytes() (n int) {
	for i := 0; k != nil && i < len(k.Lists); i++ {
		n += int(k.Lists[i].Bytes)
	}
	return n
}

// deleteEndedLists deletes the rows of the lists of old that next doesn't keep. Each key can be nil.
func (s *State) deleteEndedLists(old, next *StoredKey) {
	for i := 0; old != nil && i < len(old.Lists); i++ {
		l := &old.Lists[i]
		if kept := next.List(l.Name).keptItemsOf(l); kept < l.Length {
			s.addValueWrites(ValueWrite{Row: l.rowPrefix(old.ID), KeptItems: kept, DeletedItems: l.Length - kept})
		}
	}
}

// keptItemsOf returns the number of items that l has kept from old, the same list in the previous state. l can be nil.
func (l *StoredList) keptItemsOf(old *StoredList) int64 {
	switch {
	case l == nil || l.generationOfRows() != old.generationOfRows():
		return 0
	case l.unwritten == nil:
		return old.Length
	}
	return l.unwritten.start // it is 0 if a faulty worker has used a generation twice
}

// writeNewItems writes the rows from [StoredList.Append]. It changes only the lists that have such rows.
func (s *State) writeNewItems(lists []StoredList) {
	for i := range lists {
		if l := &lists[i]; l.unwritten != nil {
			s.addValueWrites(l.unwritten.writes...)
			l.unwritten = nil
		}
	}
}

func (s *State) addValueWrites(writes ...ValueWrite) {
	s.valueWrites = append(s.valueWrites, writes...)
	tablesOf(s.View).valueChanges += uint64(len(writes))
}

// ItemRange selects up to Limit items with up to MaxBytes together, from the position Start on.
type ItemRange struct {
	Start           int64
	Limit, MaxBytes int
}

// ReadItems returns items of the list, which belongs to the key id. The error is [ErrWrongValues] if a row is missing or wrong. No
// rule may use it.
func (l *StoredList) ReadItems(rows RowReader, id KeyID, r ItemRange) (page []string, _ error) {
	for r.Start < l.Length && len(page) < r.Limit {
		row, err := l.readRow(rows, id, r.Start)
		if err != nil {
			return nil, err
		}
		for _, item := range row.items[r.Start-row.start:] {
			if r.MaxBytes -= len(item); r.MaxBytes < 0 || len(page) == r.Limit {
				return page, nil
			}
			page, r.Start = append(page, item), r.Start+1
		}
	}
	return page, nil
}

// listRow is a row from the disk. start is the position of its first item.
type listRow struct {
	key, value string
	start      int64
	items      []string
}

// readRow returns the row with the item at a position. The error is [ErrWrongValues] if the row is missing or wrong.
func (l *StoredList) readRow(rows RowReader, id KeyID, position int64) (listRow, error) {
	prefix := l.rowPrefix(id)
	key, value, err := rows.FirstRow(ListRow(prefix, position+1), ListRow(prefix, l.Length+1))
	if err != nil {
		return listRow{}, err
	}
	row := listRow{key: key, value: string(value)}
	if len(value) >= listNumberBytes && row.value[:listNumberBytes] == encodeListNumber(RowSum(key, row.value[listNumberBytes:])) {
		row.items = strings.Split(row.value[listNumberBytes:], itemSeparator)
		row.start = int64(binary.BigEndian.Uint64([]byte(key[len(key)-listNumberBytes:]))) - int64(len(row.items))
	}
	if row.items == nil || row.start > position {
		return listRow{}, fmt.Errorf("read item %d of the list %q of the key %q: %w", position, l.Name, id.Name(), ErrWrongValues)
	}
	return row, nil
}
