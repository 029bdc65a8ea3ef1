package compress

import (
	"bytes"
	"encoding/binary"
	"io"
	"testing"

	"github.com/klauspost/compress/s2"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// FuzzEntries decodes arbitrary data, as it could come from a damaged disk or from another node. If hasChecksum is
// true, the data gets a correct checksum first.
func FuzzEntries(f *testing.F) {
	var p Packer
	e := &fsm.Entry{Stamp: state.Stamp{Instant: 1, Wall: 2}}
	for range 40 {
		data, err := p.Encode(e)
		if err != nil {
			f.Fatal(err)
		}
		if len(e.Commands)%13 == 0 {
			f.Add(data, false)
			if data[0] == compressedMark {
				f.Add(data[1+checksumSize:], true)
			}
		}
		e.Commands = append(e.Commands, &limpetv1.Command{RequestId: []byte("0123456789abcdef"), Kind: &limpetv1.Command_ReportCompleted{
			ReportCompleted: &limpetv1.ReportCompleted{TaskRunId: "00000000-0000-7000-8000-000000000001", Output: []byte(`{"a":1}`)},
		}})
	}
	f.Fuzz(func(t *testing.T, data []byte, hasChecksum bool) {
		if hasChecksum {
			data = append(binary.LittleEndian.AppendUint32([]byte{compressedMark}, checksum(data)), data...)
		}
		size := EntrySize(data)
		e, err := p.Decode(data)
		if err != nil {
			return
		}
		if size > maxDecompressed && data[0] == compressedMark {
			t.Errorf("decoded an entry of %d bytes", size)
		}
		again, err := p.Encode(e)
		if err != nil {
			t.Fatal(err)
		}
		same, err := p.Decode(again)
		if err != nil || same.Stamp != e.Stamp || !proto.Equal(&limpetv1.Entry{Commands: same.Commands}, &limpetv1.Entry{Commands: e.Commands}) {
			t.Errorf("after encoding it again: got %+v, %v; want %+v", same, err, e)
		}
	})
}

// FuzzPackedSnapshot decompresses arbitrary data. The memory use must not depend on sizes in the data.
func FuzzPackedSnapshot(f *testing.F) {
	var b bytes.Buffer
	w := Snapshot(&b)
	_, _ = w.Write(bytes.Repeat([]byte("a snapshot "), 1000))
	if err := w.Close(); err != nil {
		f.Fatal(err)
	}
	f.Add(b.Bytes())
	f.Add([]byte{1, 2, 3})
	f.Add(s2.Encode(nil, []byte("a block without a stream")))
	f.Fuzz(func(t *testing.T, data []byte) {
		plain, err := io.ReadAll(io.LimitReader(ReadSnapshot(bytes.NewReader(data)), 16<<20))
		if err != nil {
			return
		}
		var again bytes.Buffer
		w := Snapshot(&again)
		if _, err := w.Write(plain); err != nil {
			t.Fatal(err)
		}
		if err := w.Close(); err != nil {
			t.Fatal(err)
		}
		if same, err := io.ReadAll(ReadSnapshot(&again)); err != nil || !bytes.Equal(same, plain) {
			t.Errorf("after compressing %d bytes: got %d, %v", len(plain), len(same), err)
		}
	})
}
