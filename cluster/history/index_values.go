package history

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math"
	"math/bits"
	"slices"
	"strings"

	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/runindex"
)

// This file encodes the values of the index. Each value begins with a checksum. Numbers are varints.

const (
	// rowsPerPage limits the rows in one value. Each flush rewrites the last page of a file.
	rowsPerPage = 128
	// A UUID has uuidBytes bytes in a file, and uuidLength characters as text.
	uuidBytes, uuidLength = 16, 36
)

// Flags of an encoded row.
const (
	rowIsReplaced = 1 << iota
	rowHasStarted
	rowHasFailure
	// rowHasNames is missing if the tenant, the workflow and the version are the same as in the previous row.
	rowHasNames
	// rowHasRefusal means that the row has a code in the list after the last row. Releases up to 0.2.0 ignore the flag and the list.
	rowHasRefusal
)

// refusedMark is the bucket under which the encoded durations store the number of refused calls. No duration falls into it. The
// entry has no runs, so it doesn't change the percentiles in releases up to 0.2.0.
const refusedMark = math.MaxUint16

// entry is a row as the index stores it.
type entry struct {
	runindex.Row

	isReplaced bool // the run has a later record
}

// newValue returns an empty value with space for its checksum.
func newValue(capacity int) []byte { return make([]byte, checksumSize, checksumSize+capacity) }

// seal sets the checksum of a value from newValue.
func seal(value []byte) []byte {
	binary.BigEndian.PutUint32(value, crc32.ChecksumIEEE(value[checksumSize:]))
	return value
}

// valueDecoder reads the fields of a value. After an error, it returns zeros.
type valueDecoder struct {
	value     []byte
	offset    int // of the next field
	isDamaged bool
}

func decoderOf(value []byte) valueDecoder {
	if !hasValidChecksum(value) {
		return valueDecoder{isDamaged: true}
	}
	return valueDecoder{value: value, offset: checksumSize}
}

func (d *valueDecoder) rest() []byte { return d.value[d.offset:] }

func (d *valueDecoder) fail() { d.offset, d.isDamaged = len(d.value), true }

// unsigned reads a varint. Long lists spend much of their time here, so it decodes up to 8 bytes without a loop.
func (d *valueDecoder) unsigned() uint64 {
	rest := d.rest()
	if len(rest) >= 8 {
		n := binary.LittleEndian.Uint64(rest)
		if lastBytes := ^n & 0x8080808080808080; lastBytes != 0 {
			d.offset += bits.TrailingZeros64(lastBytes)/8 + 1
			n &= lastBytes ^ (lastBytes - 1)
			n = n&0x007f007f007f007f | n&0x7f007f007f007f00>>1
			n = n&0x00003fff00003fff | n&0x3fff00003fff0000>>2
			return n&0x000000000fffffff | n&0x0fffffff00000000>>4
		}
	}
	n, size := binary.Uvarint(rest)
	if size <= 0 {
		d.fail()
		return 0
	}
	d.offset += size
	return n
}

func (d *valueDecoder) signed() int64 {
	n := d.unsigned()
	return int64(n>>1) ^ -int64(n&1)
}

// count reads the number of some following items, of which each has at least one byte.
func (d *valueDecoder) count() int {
	n := d.unsigned()
	if n > uint64(len(d.rest())) {
		d.fail()
		return 0
	}
	return int(n)
}

// text reads a string that appendText has written. The result shares the memory of all, so it needs no allocation.
func (d *valueDecoder) text(all *strings.Builder) string {
	start := all.Len()
	switch n := d.count(); {
	case n > 0:
		all.Write(d.rest()[:n-1])
		d.offset += n - 1
	case len(d.rest()) >= uuidBytes:
		var id [uuidLength]byte
		formatUUID(&id, d.rest())
		all.Write(id[:])
		d.offset += uuidBytes
	default:
		d.fail()
	}
	return all.String()[start:]
}

// formatUUID writes the first 16 bytes of b as text. It is several times as fast as package hex.
func formatUUID(id *[uuidLength]byte, b []byte) {
	order := binary.BigEndian
	second, third := hexDigits(order.Uint32(b[4:])), hexDigits(order.Uint32(b[8:]))
	order.PutUint64(id[0:], hexDigits(order.Uint32(b)))
	order.PutUint32(id[9:], uint32(second>>32))
	order.PutUint32(id[14:], uint32(second))
	order.PutUint32(id[19:], uint32(third>>32))
	order.PutUint32(id[24:], uint32(third))
	order.PutUint64(id[28:], hexDigits(order.Uint32(b[12:])))
	id[8], id[13], id[18], id[23] = '-', '-', '-', '-'
}

// hexDigits returns the eight hexadecimal digits of n, one in each byte.
func hexDigits(n uint32) uint64 {
	const eachByte = 0x0101010101010101
	x := uint64(n)
	x = (x | x<<16) & 0x0000ffff0000ffff
	x = (x | x<<8) & 0x00ff00ff00ff00ff
	x = (x | x<<4) & (0x0f * eachByte)
	isLetter := (x + 6*eachByte) >> 4 & eachByte
	return x + '0'*eachByte + isLetter*('a'-'0'-10)
}

func (d *valueDecoder) err() error {
	if d.isDamaged {
		return fmt.Errorf("%w: a value has a wrong checksum or is incomplete", errDamagedIndex)
	}
	return nil
}

// appendText appends 0 and the bytes of a UUID, or else the length of the text plus 1 and the text. At least one
// more byte must follow in the value, or else the length counts as damaged.
func appendText(b []byte, text string) []byte {
	if ids.Valid(text) {
		return appendUUID(append(b, 0), text)
	}
	return append(binary.AppendUvarint(b, uint64(len(text))+1), text...)
}

// appendUUID appends the 16 bytes of a valid UUID.
func appendUUID(b []byte, id string) []byte {
	digit := func(c byte) byte { return c&15 + 9*(c>>6) }
	for i := 0; i < uuidLength; i += 2 {
		if id[i] == '-' {
			i++
		}
		b = append(b, digit(id[i])<<4|digit(id[i+1]))
	}
	return b
}

// encodeID encodes an id as a key of the database. A UUID becomes 16 bytes instead of 36.
func encodeID(id string) []byte {
	if ids.Valid(id) {
		return appendUUID(make([]byte, 0, uuidBytes), id)
	}
	return []byte(id)
}

// encodePage encodes rows that are ordered by position. A page contains the total length of its texts, a dictionary of
// the texts that rows share, the rows, the codes of their refusals, and a trailer with their tags.
// Times are differences from a related time.
func encodePage(rows []entry) []byte {
	var dictionary []string
	body := binary.AppendUvarint(make([]byte, 0, 56*len(rows)), uint64(len(rows)))
	textBytes := 0
	appendShared := func(text string) {
		i := slices.Index(dictionary, text)
		if i < 0 {
			i, dictionary, textBytes = len(dictionary), append(dictionary, text), textBytes+len(text)
		}
		body = binary.AppendUvarint(body, uint64(i))
	}
	previous := &entry{}
	for i := range rows {
		r := &rows[i]
		flags := flagsOf(r, previous)
		body = append(appendText(body, string(r.End.Run)), flags)
		textBytes += len(r.End.Run)
		body = binary.AppendUvarint(body, uint64(r.Status))
		body = binary.AppendVarint(body, int64(r.End.At-previous.End.At))
		body = binary.AppendVarint(body, r.FinishedWall-previous.FinishedWall)
		body = binary.AppendVarint(body, r.FinishedWall-r.CreatedWall)
		if flags&rowHasStarted != 0 {
			body = binary.AppendVarint(body, r.StartedWall-r.CreatedWall)
		}
		if flags&rowHasNames != 0 {
			appendShared(string(r.Tenant))
			appendShared(string(r.Workflow))
			appendShared(string(r.Version))
		}
		if flags&rowHasFailure != 0 {
			body = binary.AppendVarint(body, int64(r.FailedTask))
			appendShared(r.Error)
		}
		previous = r
	}
	for i := range rows {
		if rows[i].Refusal != "" {
			appendShared(rows[i].Refusal)
		}
	}
	body = appendTrailer(body, rows)
	value := binary.AppendUvarint(newValue(len(body)+32*len(dictionary)+8), uint64(textBytes))
	value = binary.AppendUvarint(value, uint64(len(dictionary)))
	for _, text := range dictionary {
		value = appendText(value, text)
	}
	return seal(append(value, body...))
}

func flagsOf(r, previous *entry) (flags byte) {
	set := func(flag byte, isSet bool) {
		if isSet {
			flags |= flag
		}
	}
	set(rowIsReplaced, r.isReplaced)
	set(rowHasStarted, r.StartedWall != 0)
	set(rowHasFailure, r.FailedTask != 0 || r.Error != "")
	set(rowHasRefusal, r.Refusal != "")
	set(rowHasNames, r.Tenant != previous.Tenant || r.Workflow != previous.Workflow || r.Version != previous.Version)
	return flags
}

// decodePage returns the rows of a page. It reuses the memory of buffer. All texts of the page share one allocation.
func decodePage(value []byte, buffer []entry) ([]entry, error) {
	d := decoderOf(value)
	var texts strings.Builder
	texts.Grow(int(min(d.unsigned(), 3*uint64(len(value)))))
	dictionary := make([]string, 0, 64)
	for range d.count() {
		dictionary = append(dictionary, d.text(&texts))
	}
	shared := func() string {
		if i := d.unsigned(); i < uint64(len(dictionary)) {
			return dictionary[i]
		}
		d.isDamaged = true
		return ""
	}
	n := d.count()
	if n == 0 || n > rowsPerPage {
		d.isDamaged = true
		return nil, d.err()
	}
	rows := slices.Grow(buffer[:0], n)[:n]
	previous, tags := &entry{}, tagsOf(value)
	refused := make([]*entry, 0, rowsPerPage)
	for i := range rows {
		r := &rows[i]
		r.End.Run = state.RunID(d.text(&texts))
		flags := d.unsigned()
		r.isReplaced, r.Tag = flags&rowIsReplaced != 0, tags.next()
		r.Status = state.Status(d.unsigned())
		r.End.At = previous.End.At + state.Instant(d.signed())
		r.FinishedWall = previous.FinishedWall + d.signed()
		r.CreatedWall = r.FinishedWall - d.signed()
		r.StartedWall, r.FailedTask, r.Error, r.Refusal = 0, 0, "", ""
		if flags&rowHasRefusal != 0 {
			refused = append(refused, r)
		}
		if flags&rowHasStarted != 0 {
			r.StartedWall = r.CreatedWall + d.signed()
		}
		if flags&rowHasNames != 0 {
			r.Tenant, r.Workflow, r.Version = state.TenantID(shared()), state.WorkflowID(shared()), state.VersionID(shared())
		} else {
			r.Tenant, r.Workflow, r.Version = previous.Tenant, previous.Workflow, previous.Version
		}
		if flags&rowHasFailure != 0 {
			r.FailedTask, r.Error = int(d.signed()), shared()
		}
		previous = r
	}
	for _, r := range refused {
		r.Refusal = shared()
	}
	return rows, d.err()
}

// tenantPrefix returns the beginning of all keys of a tenant in countsBucket.
func tenantPrefix(tenant state.TenantID) []byte {
	id := encodeID(string(tenant))
	return append(binary.AppendUvarint(nil, uint64(len(id))), id...)
}

// minuteSign makes the keys of negative minutes sort first.
const minuteSign = 1 << 63

// countsKey returns a key of countsBucket. Keys sort by tenant, then by minute.
func countsKey(tenant state.TenantID, m runindex.Minute, workflow state.WorkflowID) []byte {
	return append(binary.BigEndian.AppendUint64(tenantPrefix(tenant), uint64(m)^minuteSign), encodeID(string(workflow))...)
}

func encodeCounts(c *runindex.Counts) []byte {
	value := newValue(8 + 8*len(c.Durations))
	for _, n := range [...]int64{c.Completed, c.Failed, c.Cancelled, c.Active, c.Running} {
		value = binary.AppendVarint(value, n)
	}
	for _, d := range c.Durations {
		if d.Runs != 0 {
			value = appendDurations(value, d)
		}
	}
	if c.Refused != 0 {
		value = appendDurations(value, runindex.Durations{Bucket: refusedMark, Micro: c.Refused})
	}
	return seal(value)
}

func appendDurations(value []byte, d runindex.Durations) []byte {
	return binary.AppendVarint(binary.AppendVarint(binary.AppendUvarint(value, uint64(d.Bucket)), d.Runs), d.Micro)
}

// decodeCounts overwrites c, and reuses the memory of its durations.
func decodeCounts(value []byte, c *runindex.Counts) error {
	d := decoderOf(value)
	c.Completed, c.Failed, c.Cancelled, c.Active, c.Running = d.signed(), d.signed(), d.signed(), d.signed(), d.signed()
	c.Durations, c.Refused = c.Durations[:0], 0
	for len(d.rest()) > 0 {
		next := runindex.Durations{Bucket: uint16(d.unsigned()), Runs: d.signed(), Micro: d.signed()}
		if next.Bucket == refusedMark {
			c.Refused = next.Micro
		} else {
			c.Durations = append(c.Durations, next)
		}
	}
	return d.err()
}

// indexState is the value that each transaction of this release stores in stateBucket.
type indexState struct {
	// txID is the ID of the transaction. If the file has a later ID, an earlier release has written to it.
	txID int
	// isTrusted is false if rows in other files may lack the marks for the records of this file.
	isTrusted bool
	// unindexedUpTo is the key of the latest block that the index doesn't contain, or zero if it contains all blocks.
	unindexedUpTo state.RunEnd
	// latestWall is a time, in Unix nanoseconds, at which all runs of the file had ended.
	latestWall int64
	// keptFrom is the value of [coverage.keptFrom] at the time of the transaction.
	keptFrom state.Instant
	// untaggedUpTo is a position after which all rows have their tags and refusals, or zero if all rows have them.
	untaggedUpTo state.RunEnd
}

// knowsRefusalsMark ends an encoded [indexState]. Release 0.2.0 drops it.
const knowsRefusalsMark byte = 1

func (s indexState) encode() []byte {
	value := appendText(newValue(64), string(s.unindexedUpTo.Run))
	trusted := int64(0)
	if s.isTrusted {
		trusted = 1
	}
	for _, n := range [...]int64{int64(s.unindexedUpTo.At), int64(s.txID), trusted, s.latestWall, int64(s.keptFrom)} {
		value = binary.AppendVarint(value, n)
	}
	value = appendText(value, string(s.untaggedUpTo.Run))
	return seal(append(binary.AppendVarint(value, int64(s.untaggedUpTo.At)), knowsRefusalsMark))
}

func decodeIndexState(value []byte) (s indexState, err error) {
	d := decoderOf(value)
	s.unindexedUpTo.Run = state.RunID(d.text(&strings.Builder{}))
	s.unindexedUpTo.At, s.txID, s.isTrusted = state.Instant(d.signed()), int(d.signed()), d.signed() == 1
	s.latestWall, s.keptFrom = d.signed(), state.Instant(d.signed())
	if len(d.rest()) == 0 { // release 0.1.0 has written the state
		s.untaggedUpTo = maxPosition()
		return s, d.err()
	}
	s.untaggedUpTo.Run = state.RunID(d.text(&strings.Builder{}))
	s.untaggedUpTo.At = state.Instant(d.signed())
	if len(d.rest()) == 0 { // knowsRefusalsMark is missing
		s.untaggedUpTo = maxPosition()
	}
	return s, d.err()
}
