package history

import (
	"encoding/binary"
	"slices"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/runindex"
)

// # Searches by sticky key
//
// Each row has a [runindex.KeyTag]: a hash of the run's key, and the number of its last log line. The tags of a page are in
// a trailer after its rows, so a search can skip the page without decoding the rows:
//
//	tags     for each row, 4 bytes of the hash and a varint; empty if no row has a key
//	length   of the tags, in 2 bytes
//	mark     the byte trailerMark
//
// Release 0.1.0 ignores the trailer, and drops it when it rewrites the page. The rows of such a page have unknown keys, so
// searches read their records. That release also drops [indexState.untaggedUpTo] in each of its transactions. The store
// then checks all pages of the file in small steps, and adds the missing tags. The index stays in use meanwhile.
// The same steps add [runindex.Row.Refusal] after release 0.2.0 has written to the file.

const (
	// trailerMark can't be the last byte of a page without a trailer, because such a page ends with a varint.
	trailerMark byte = 0xff
	// The sizes of a hash, and of the length with the mark.
	hashBytes, trailerEndBytes = 4, 3
	// maxSkippedPages limits the pages that a search skips at once. The visitor then gets the rows of a page, so that it can
	// pause or end the search.
	maxSkippedPages = 128
)

// appendTrailer appends the tags of the rows to their page.
func appendTrailer(page []byte, rows []entry) []byte {
	start := len(page)
	if slices.ContainsFunc(rows, func(e entry) bool { return e.Tag != runindex.KeyTag{Hash: runindex.NoKey} }) {
		for i := range rows {
			page = binary.LittleEndian.AppendUint32(page, uint32(rows[i].Tag.Hash))
			page = binary.AppendUvarint(page, uint64(rows[i].Tag.LastLine))
		}
	}
	page = binary.LittleEndian.AppendUint16(page, uint16(len(page)-start))
	return append(page, trailerMark)
}

// tagDecoder reads the tags of a page, in the order of the rows.
type tagDecoder struct {
	rest []byte
	// fallback is the tag of all rows after the end of rest.
	fallback runindex.KeyTag
}

// tagsOf returns a decoder for a page with a valid checksum. If the page has no trailer, all keys are unknown.
func tagsOf(page []byte) tagDecoder {
	end := len(page) - trailerEndBytes
	if end < 0 || page[len(page)-1] != trailerMark {
		return tagDecoder{}
	}
	length := int(binary.LittleEndian.Uint16(page[end:]))
	if length == 0 {
		return tagDecoder{fallback: runindex.KeyTag{Hash: runindex.NoKey}}
	}
	if length > end {
		return tagDecoder{}
	}
	return tagDecoder{rest: page[end-length : end]}
}

func (d *tagDecoder) next() runindex.KeyTag {
	if len(d.rest) > hashBytes {
		if line, size := binary.Uvarint(d.rest[hashBytes:]); size > 0 {
			hash := binary.LittleEndian.Uint32(d.rest)
			d.rest = d.rest[hashBytes+size:]
			return runindex.KeyTag{Hash: runindex.KeyHash(hash), LastLine: state.Seq(line)}
		}
	}
	d.rest = nil
	return d.fallback
}

// canSkipPage reports whether a page is intact, and wants rejects the tags of all its rows.
func canSkipPage(page []byte, wants runindex.TagFilter) bool {
	if !hasValidChecksum(page) {
		return false
	}
	for tags := tagsOf(page); !wants(tags.next()); {
		if len(tags.rest) == 0 {
			return true
		}
	}
	return false
}

// skipPages lowers a bound, so that it excludes up to maxSkippedPages of its last pages, in which wants rejects all tags.
func (r *fileReader) skipPages(b bound, wants runindex.TagFilter) bound {
	if r.rows == nil {
		return b
	}
	r.guard(func() error {
		var skipped []byte // the key of the earliest skipped page
		c := r.rows.Cursor()
		key, page := seekLast(c, b)
		for n := 0; n < maxSkippedPages && key != nil && canSkipPage(page, wants); n++ {
			skipped = key
			key, page = c.Prev()
		}
		if skipped != nil {
			b = before(decodePosition(skipped))
		}
		return nil
	})
	return b
}

func isUnknown(tag runindex.KeyTag) bool { return tag.Hash == runindex.UnknownKey }

func mayHaveKey(tag runindex.KeyTag) bool { return tag.Hash != runindex.NoKey }

func mayLackRefusal(e *entry) bool {
	return e.Status == state.Failed && e.Refusal == "" && mayHaveKey(e.Tag)
}

// addTags adds the missing tags and refusals to the latest pages of a file that the store has not checked yet. If a record
// can't be read, its key stays unknown, so that searches report the error.
func (d *databaseFiles) addTags(f *historyFile) error {
	rows, rest, err := findUntaggedRows(f, d.runsPerStep)
	if err != nil {
		return err
	}
	var block blockCache
	refusals := make([]string, len(rows))
	for i, size := 0, 0; i < len(rows); i++ {
		if size >= indexStepBytes {
			rows, rest = rows[:i], rows[i].End
			break
		}
		if record, _ := f.readRecord(rows[i].End, &block); record.run != nil {
			rows[i].Tag, refusals[i] = runindex.TagOf(record.run), state.RefusalOf(record.run.Run, record.run.Tasks)
			size += record.run.Size()
		}
	}
	return d.update(f, func(w *indexWriter) error {
		w.state.untaggedUpTo = rest
		for i, e := range slices.Backward(rows) {
			if w.state.unindexedUpTo.Before(e.End) { // the update may have deleted a stale index
				w.setRefusal(&e, refusals[i])
				w.rows = append(w.rows, e)
			}
		}
		return nil
	})
}

// setRefusal adds a missing code to a stored row, and corrects the counts. It does nothing if code is empty.
func (w *indexWriter) setRefusal(e *entry, code string) {
	if code == "" || e.Refusal != "" {
		return
	}
	e.Refusal = code
	if !e.isReplaced {
		w.countsOf(&e.Row).At(runindex.MinuteOf(e.FinishedWall)).Refused++
	}
}

// findUntaggedRows checks about limit rows; skipped pages don't count. It returns the rows that may lack a tag or a refusal,
// the latest first, and the next value of [indexState.untaggedUpTo].
func findUntaggedRows(f *historyFile, limit int) (rows []entry, rest state.RunEnd, err error) {
	g := newReading([]*historyFile{f})
	defer g.close()
	r, b := g.reader(0), upTo(f.content().untaggedUpTo)
	for checked := 0; checked < limit; {
		c := r.lastChunk(r.skipPages(b, mayHaveKey))
		if len(c.rows) == 0 || c.runs != nil { // there are no more pages
			return rows, state.RunEnd{}, g.err()
		}
		for _, e := range slices.Backward(c.rows) {
			if isUnknown(e.Tag) || mayLackRefusal(&e) {
				rows = append(rows, e)
			}
		}
		b, checked = c.rest, checked+len(c.rows)
	}
	return rows, b.end, g.err()
}
