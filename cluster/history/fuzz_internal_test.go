package history

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"slices"
	"testing"

	"github.com/limpet-dev/limpet/internal/node/runindex"
)

// A damaged disk can return any data. The test adds a correct checksum, so that the data is also decoded.
func FuzzValues(f *testing.F) {
	var b block
	b.add(newRecord{run: newTestRun(1)})
	f.Add(b.compress()[checksumSize:])
	for _, a := range runsFrom(1, 9) {
		b.add(newRecord{run: a})
	}
	f.Add(b.compress()[checksumSize:])
	f.Add(newTestRun(3).Encode(nil))
	f.Fuzz(func(t *testing.T, body []byte) {
		value := append(binary.BigEndian.AppendUint32(nil, crc32.ChecksumIEEE(body)), body...)
		list, err := decodeRuns(value)
		if err != nil {
			return
		}
		var again block
		for _, p := range list {
			again.append(p.record, p.position)
		}
		if len(list) == 0 {
			return
		}
		runs, err := decodeRuns(again.compress())
		if err != nil {
			t.Fatalf("encoded again, it could not be decoded: %v", err)
		}
		if !slices.EqualFunc(list, runs, func(a, b storedRun) bool { return a.position == b.position }) {
			t.Errorf("encoded again, got %d runs, want %d", len(runs), len(list))
		}
	})
}

// A few bytes can claim an unpacked size of 4 GiB, which must not be allocated.
func TestUnpackedSizeIsLimited(t *testing.T) {
	body := append([]byte{compressedMark}, binary.AppendUvarint(nil, maxDecompressedBytes+1)...)
	value := append(binary.BigEndian.AppendUint32(nil, crc32.ChecksumIEEE(body)), body...)
	if _, err := decodeRuns(value); !errors.Is(err, errDamaged) {
		t.Errorf("got error %v, want errDamaged", err)
	}
}

// Like FuzzValues, for the values of the index.
func FuzzIndexValues(f *testing.F) {
	f.Add(encodePage([]entry{{Row: runindex.RowOf(newTestRun(1).Run, nil)}, {Row: runindex.Row{Error: "e"}}})[checksumSize:])
	f.Add(encodeCounts(&runindex.Counts{Failed: 1, Durations: []runindex.Durations{{Bucket: 3, Runs: 1, Micro: 3}}})[checksumSize:])
	f.Add(indexState{txID: 3}.encode()[checksumSize:])
	f.Fuzz(func(t *testing.T, body []byte) {
		value := seal(append(newValue(len(body)), body...))
		_ = decodeCounts(value, &runindex.Counts{})
		_, _ = decodeIndexState(value)
		_, _ = decodeDigest(value)
		rows, err := decodePage(value, nil)
		if err != nil {
			return
		}
		if again, err := decodePage(encodePage(rows), nil); err != nil || !slices.Equal(again, rows) {
			t.Errorf("encoded again, got %v, %v; want %v", again, err, rows)
		}
	})
}
