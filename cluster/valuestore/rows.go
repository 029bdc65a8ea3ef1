package valuestore

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/limpet-dev/limpet/fsm/state"
)

// This file defines the rows of a database, and the stream of rows in transfers and backups. Both are formats of level 9.
//
// The first byte of a row's key is its kind:
//
//	"i"                     the values that the database had when it was sealed; see appendID
//	"k" to "r"              the head of a parked key, or an entry of an index; see fsm/state/class_parked_rows.go
//	"u"                     some items of a stored list; see fsm/state/class_list.go
//	"v" KEY FIELD INDEX     one part of a field
//
// KEY and FIELD begin with their length as a varint, so no key's rows are among the rows of another. INDEX has four bytes,
// with the highest first.
//
// A stream contains the key and the value of each row except "i", in the order of their keys. Both begin with their
// length as a varint. A key of length 0 ends the stream. It needs no checksum, because the reader knows the
// [state.ValuesID] that the rows must add up to.
const (
	idRow       = "i"
	afterIDRow  = "j"
	valueRows   = "v"
	afterValues = "w"
	indexBytes  = 4

	// maxRowBytes limits a key or a value in a stream, so that a damaged length causes no large allocation.
	maxRowBytes = 16 << 20
	// maxSingleDeletions is the number of parts or items up to which each is deleted by itself. Deleted ranges slow down all reads until
	// they are compacted.
	maxSingleDeletions = 64
)

// appendRowKey appends the key of one part of a field to b.
func appendRowKey(b []byte, key state.KeyID, field string, index int32) []byte {
	b = append(b, valueRows...)
	b = append(binary.AppendUvarint(b, uint64(len(key))), key...)
	b = append(binary.AppendUvarint(b, uint64(len(field))), field...)
	return binary.BigEndian.AppendUint32(b, uint32(index))
}

// parseRowKey is the reverse of appendRowKey. The index is negative if b is invalid.
func parseRowKey(b []byte) (key state.KeyID, field string, index int32) {
	b, ok := bytes.CutPrefix(b, []byte(valueRows))
	var names [2]string
	for i := range names {
		length, n := binary.Uvarint(b)
		if !ok || n <= 0 || length > uint64(len(b)-n) {
			return "", "", -1
		}
		names[i], b = string(b[n:][:length]), b[n:][length:]
	}
	if len(b) != indexBytes {
		return "", "", -1
	}
	return state.KeyID(names[0]), names[1], int32(binary.BigEndian.Uint32(b))
}

// idBytes is the length of an encoded [state.ValuesID].
const idBytes = 24

func appendID(b []byte, id state.ValuesID) []byte {
	for _, n := range [...]uint64{id.Changes, uint64(id.Bytes), id.Sum} {
		b = binary.BigEndian.AppendUint64(b, n)
	}
	return b
}

func parseID(b [idBytes]byte) state.ValuesID {
	number := func(i int) uint64 { return binary.BigEndian.Uint64(b[8*i:]) }
	return state.ValuesID{Changes: number(0), Bytes: int64(number(1)), Sum: number(2)}
}

// addToBatch adds a write to a batch. It uses buffer for the keys of rows, and returns it for the next call.
func addToBatch(batch *pebble.Batch, w *state.ValueWrite, buffer []byte) (_ []byte, err error) {
	rowKey := func(index int32) []byte {
		if w.Row != "" {
			buffer = append(buffer[:0], w.Row...)
		} else {
			buffer = appendRowKey(buffer[:0], w.Key, w.Field, index)
		}
		return buffer
	}
	switch {
	case w.DeletedItems > maxSingleDeletions:
		err = batch.DeleteRange([]byte(state.ListRow(w.Row, w.KeptItems+1)), []byte(state.ListRow(w.Row, w.KeptItems+w.DeletedItems+1)), nil)
	case w.DeletedItems > 0:
		for i := range w.DeletedItems { // a row can end after each item
			err = errors.Join(err, batch.Delete([]byte(state.ListRow(w.Row, w.KeptItems+i+1)), nil))
		}
	case w.Deleted == 0:
		row := batch.SetDeferred(len(rowKey(w.Index)), len(w.Part))
		copy(row.Key, buffer)
		copy(row.Value, w.Part)
		err = row.Finish()
	case w.Deleted > maxSingleDeletions:
		err = batch.DeleteRange(slices.Clone(rowKey(w.Index)), rowKey(w.Index+w.Deleted), nil)
	default:
		for i := range w.Deleted {
			err = errors.Join(err, batch.Delete(rowKey(w.Index+i), nil))
		}
	}
	return buffer, err
}

// newValueIterator returns an iterator over the values and parked keys that the database has now. Later writes don't change its rows.
func (d *database) newValueIterator() (*pebble.Iterator, error) {
	return d.NewIter(&pebble.IterOptions{LowerBound: []byte(state.FirstParkedRow), UpperBound: []byte(afterValues)})
}

// rowVisitor gets the rows of a database or a stream. It must not keep its arguments.
type rowVisitor func(key, value []byte) error

// tally adds up rows in the same way as the state adds up its fields.
type tally struct {
	want     state.ValuesID
	lastKey  []byte
	fieldSum uint64 // checksum of the parts of the current field so far
	sum      uint64 // sum of the checksums of the earlier fields
	bytes    int64
}

// add counts the next row. It returns an error if a row before it is missing.
func (t *tally) add(key, value []byte) error {
	id, field, index := parseRowKey(key)
	isOfParkedKey := string(key) >= state.FirstParkedRow && string(key) < state.AfterParkedRows
	hasOwnSum := isOfParkedKey || bytes.HasPrefix(key, []byte(state.ListRows))
	if isValid := index >= 0 || hasOwnSum; !isValid || bytes.Compare(key, t.lastKey) <= 0 {
		return fmt.Errorf("%w: a row is invalid or out of order", state.ErrWrongValues)
	}
	if hasOwnSum {
		t.lastKey, t.sum, t.bytes = append(t.lastKey[:0], key...), t.sum+state.RowSum(string(key), value), t.bytes+int64(len(value))
		return nil
	}
	if index == 0 {
		t.sum, t.fieldSum = t.sum+t.fieldSum, state.FirstValueSum(id, field)
	} else if !bytes.Equal(t.lastKey, appendRowKey(nil, id, field, index-1)) {
		return fmt.Errorf("%w: a part of a list is missing", state.ErrWrongValues)
	}
	t.lastKey, t.fieldSum, t.bytes = append(t.lastKey[:0], key...), state.NextValueSum(t.fieldSum, value), t.bytes+int64(len(value))
	return nil
}

// finish returns an error unless the rows were exactly the wanted values.
func (t *tally) finish() error {
	if sum := t.sum + t.fieldSum; sum != t.want.Sum || t.bytes != t.want.Bytes {
		return fmt.Errorf("%w: found %d bytes with the checksum %x instead of %d bytes with %x", state.ErrWrongValues, t.bytes, sum, t.want.Bytes, t.want.Sum)
	}
	return nil
}

// visitRows passes all rows of an iterator to visit. Then it returns an error unless they were the values id.
func visitRows(rows *pebble.Iterator, id state.ValuesID, visit rowVisitor) error {
	t := tally{want: id}
	for rows.First(); rows.Valid(); rows.Next() {
		value, err := rows.ValueAndErr()
		if err == nil {
			err = t.add(rows.Key(), value)
		}
		if err == nil {
			err = visit(rows.Key(), value)
		}
		if err != nil {
			return explainDamage(err)
		}
	}
	if err := rows.Error(); err != nil {
		return explainDamage(err)
	}
	return t.finish()
}

// appendRowHead appends the bytes that precede the value of a row in a stream.
func appendRowHead(b, key, value []byte) []byte {
	b = append(binary.AppendUvarint(b, uint64(len(key))), key...)
	return binary.AppendUvarint(b, uint64(len(value)))
}

// writeStream writes the rows that source passes to its visitor. If source fails, the stream has no end, so no reader accepts it.
func writeStream(w io.Writer, source func(rowVisitor) error) error {
	var head []byte
	err := source(func(key, value []byte) error {
		head = appendRowHead(head[:0], key, value)
		if _, err := w.Write(head); err != nil {
			return err
		}
		_, err := w.Write(value)
		return err
	})
	if err == nil {
		_, err = w.Write([]byte{0})
	}
	return err
}

// readStream passes the rows of a stream to visit. Then it returns an error unless they were the values id.
func readStream(r io.Reader, id state.ValuesID, visit rowVisitor) error {
	in, t := bufio.NewReader(r), tally{want: id}
	var key, value []byte
	for {
		var err error
		if key, err = readWithLength(in, key); err == nil && len(key) == 0 {
			return t.finish()
		}
		if err == nil {
			value, err = readWithLength(in, value)
		}
		if err == nil {
			err = t.add(key, value)
		}
		if err == nil {
			err = visit(key, value)
		}
		if err != nil {
			return err
		}
	}
}

// readWithLength reads a length, and as many bytes into buffer.
func readWithLength(in *bufio.Reader, buffer []byte) ([]byte, error) {
	length, err := binary.ReadUvarint(in)
	if err == nil && length > maxRowBytes {
		return nil, fmt.Errorf("%w: a row has %d bytes", state.ErrWrongValues, length)
	}
	if err == nil {
		buffer = slices.Grow(buffer[:0], int(length))[:length]
		_, err = io.ReadFull(in, buffer)
	}
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	return buffer, err
}

// VerifyStream reads a stream from [Reader.WriteValues], and returns an error unless it contains exactly the values id.
func VerifyStream(id state.ValuesID, r io.Reader) error {
	return readStream(r, id, func(_, _ []byte) error { return nil })
}
