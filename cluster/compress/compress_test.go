package compress

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"slices"
	"testing"

	"github.com/klauspost/compress/s2"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// Decoding must return the original entry, whether it is compressed or not. The same Packer must work for entries of
// all sizes.
func TestDecodeReturnsEncodedEntry(t *testing.T) {
	var p Packer
	testkit.Check(t, func(t *rapid.T) {
		e := &fsm.Entry{Stamp: state.Stamp{Instant: state.Instant(rapid.Int64Range(1, 1<<40).Draw(t, "instant"))}}
		for range rapid.IntRange(0, 40).Draw(t, "commands") {
			e.Commands = append(e.Commands, &limpetv1.Command{
				RequestId: rapid.SliceOfN(rapid.Byte(), 1, 16).Draw(t, "request"),
				Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{
					TaskRunId: rapid.StringN(0, 8, 40).Draw(t, "task"), Output: rapid.SliceOf(rapid.Byte()).Draw(t, "output"),
				}},
			})
		}
		plain, err := e.Encode()
		if err != nil {
			t.Fatal(err)
		}
		data, err := p.Encode(e)
		if err != nil {
			t.Fatal(err)
		}
		if len(data) > len(plain) || (len(plain) < minCompressed && !bytes.Equal(data, plain)) {
			t.Fatalf("encoded %d bytes as %d", len(plain), len(data))
		}
		if got := EntrySize(data); got != len(plain) {
			t.Fatalf("EntrySize = %d, want %d", got, len(plain))
		}
		kept := slices.Clone(data)
		got, err := p.Decode(data)
		if err != nil || got.Stamp != e.Stamp {
			t.Fatalf("got %+v, %v", got, err)
		}
		if _, err := p.Decode(kept); err != nil { // this reuses the buffer, to which the first result must not refer
			t.Fatal(err)
		}
		if !proto.Equal(&limpetv1.Entry{Commands: got.Commands}, &limpetv1.Entry{Commands: e.Commands}) {
			t.Fatalf("got %v, want %v", got.Commands, e.Commands)
		}
	})
}

// A node must stop at an entry that it can't read.
func TestDecodeRefusesDamagedEntry(t *testing.T) {
	var p Packer
	e := &fsm.Entry{Stamp: state.Stamp{Instant: 1}}
	for range 100 {
		e.Commands = append(e.Commands, &limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{TaskRunId: "t"}}})
	}
	good, err := p.Encode(e)
	if err != nil {
		t.Fatal(err)
	}
	if good[0] != compressedMark {
		t.Fatalf("an entry of %d bytes isn't compressed", EntrySize(good))
	}
	if got, err := p.Decode(good); err != nil || len(got.Commands) != len(e.Commands) {
		t.Fatalf("valid entry: %v", err)
	}
	withChecksum := func(block []byte) []byte {
		return append(binary.LittleEndian.AppendUint32([]byte{compressedMark}, checksum(block)), block...)
	}
	noise := bytes.Repeat([]byte{0xff}, 600)
	for what, c := range map[string]struct {
		bad []byte
		why error
	}{
		"truncated":      {good[:len(good)/2], errChecksum},
		"one byte":       {good[:1], errChecksum},
		"no block":       {withChecksum(noise), s2.ErrCorrupt},
		"random block":   {withChecksum(s2.Encode(nil, noise)), proto.Error},
		"an empty block": {withChecksum(nil), s2.ErrCorrupt},
		"huge":           {withChecksum(protowire.AppendVarint(nil, maxDecompressed+1)), errTooLarge},
		"newer format":   {append([]byte{compressedMark + 1}, good[1:]...), proto.Error},
	} {
		if _, err := p.Decode(c.bad); !errors.Is(err, c.why) {
			t.Errorf("%s: got %v, want %v", what, err, c.why)
		}
	}
	for i := range good {
		bad := slices.Clone(good)
		bad[i] ^= 1
		if _, err := p.Decode(bad); err == nil {
			t.Errorf("no error with byte %d of %d changed", i, len(good))
		}
	}
}

// Compressing short entries saves almost nothing. Builds without compression can read them.
func TestOnlyLongEntriesAreCompressed(t *testing.T) {
	var p Packer
	for _, size := range []int{minCompressed - 1, minCompressed} {
		e := &fsm.Entry{Stamp: state.Stamp{Instant: 1}}
		for n, output := 0, 0; n != size; {
			output += size - n // assumes that the other fields of the entry keep their size
			e.Commands = []fsm.Command{{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{Output: make([]byte, output)}}}}
			plain, err := e.Encode()
			if err != nil {
				t.Fatal(err)
			}
			n = len(plain)
		}
		if data, err := p.Encode(e); err != nil || (data[0] == compressedMark) != (size >= minCompressed) {
			t.Errorf("encoded an entry of %d bytes as %d, %v", size, len(data), err)
		}
	}
	for _, short := range [][]byte{nil, {compressedMark}, {compressedMark, 0, 0, 0, 0}} {
		if got := EntrySize(short); got != len(short) {
			t.Errorf("%v: got size %d", short, got)
		}
	}
}

// Older builds write snapshots without compression.
func TestReadSnapshotWithAndWithoutCompression(t *testing.T) {
	plain := bytes.Repeat([]byte("\x01snapshot"), snapshotBlockSize)
	var out bytes.Buffer
	w := Snapshot(&out)
	if _, err := w.Write(plain); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil || out.Len() > len(plain)/10 {
		t.Fatalf("compressed %d bytes to %d, %v", len(plain), out.Len(), err)
	}
	for name, c := range map[string][2][]byte{"compressed": {out.Bytes(), plain}, "not compressed": {plain, plain}, "empty": {nil, nil}} {
		if got, err := io.ReadAll(ReadSnapshot(bytes.NewReader(c[0]))); err != nil || !bytes.Equal(got, c[1]) {
			t.Errorf("%s: got %d bytes, %v; want %d", name, len(got), err, len(c[1]))
		}
	}
}
