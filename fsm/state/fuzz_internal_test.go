package state

import (
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/cespare/xxhash/v2"

	"github.com/limpet-dev/limpet/fsm/state/codec"
	"github.com/limpet-dev/limpet/fsm/state/frame"
)

// recordedSnapshot returns a recorded snapshot at level 5.
func recordedSnapshot(tb testing.TB) []byte {
	tb.Helper()
	f, err := os.Open("../tests/testdata/golden/level-5/seed-1/snapshot.gz")
	if err != nil {
		tb.Fatal(err)
	}
	defer func() { _ = f.Close() }()
	r, err := gzip.NewReader(f)
	if err != nil {
		tb.Fatal(err)
	}
	out, err := io.ReadAll(r)
	if err != nil {
		tb.Fatal(err)
	}
	return out
}

// someFrames returns the first ofEach frames of each kind in the recorded snapshot, without the footer.
func someFrames(tb testing.TB, ofEach int) (out []byte) {
	tb.Helper()
	seen := map[byte]int{}
	for rest := recordedSnapshot(tb); len(rest) > 0; {
		_, next, err := frame.Cut(rest)
		if err != nil {
			tb.Fatal(err)
		}
		if kind := rest[0]; kind != kindFooter && seen[kind] < ofEach {
			seen[kind]++
			out = append(out, rest[:len(rest)-len(next)]...)
		}
		rest = next
	}
	return out
}

// withFooter appends the footer that matches frames, so that even a damaged snapshot has a valid checksum.
func withFooter(frames []byte) []byte {
	sum, count := xxhash.New(), int64(0)
	for rest := frames; len(rest) > 0; count++ {
		body, next, err := frame.Cut(rest)
		if err != nil {
			break
		}
		_, _ = sum.Write(rest[:1])
		_, _ = sum.Write(body)
		rest = next
	}
	var c codec.Codec
	return frame.Append(slices.Clone(frames), kindFooter, &c, &frame.Footer{Count: count, Hash: int64(sum.Sum64())})
}

func snapshotOf(t *testing.T, v View) []byte {
	t.Helper()
	var b bytes.Buffer
	if err := v.WriteSnapshot(&b); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// Snapshots come from disks, from other nodes, and from operators as backups. Reading one must never crash a node.
func FuzzSnapshot(f *testing.F) {
	for _, each := range []int{1, 3} {
		f.Add(someFrames(f, each))
	}
	f.Fuzz(func(t *testing.T, frames []byte) {
		if _, err := ReadSnapshot(bytes.NewReader(frames)); err == nil {
			t.Error("a snapshot without a footer was accepted")
		}
		whole := withFooter(frames)
		s, err := ReadSnapshot(bytes.NewReader(whole))
		if err != nil {
			if !strings.HasPrefix(err.Error(), "read snapshot") {
				t.Errorf("the error does not begin with 'read snapshot': %v", err)
			}
			return
		}
		_ = s.Check()
		first := snapshotOf(t, s.View)
		again, err := ReadSnapshot(bytes.NewReader(first))
		if err != nil {
			t.Fatalf("cannot read what was written: %v", err)
		}
		if second := snapshotOf(t, again.View); !bytes.Equal(first, second) {
			t.Errorf("the snapshot has %d bytes, and %d different ones after reading and writing it again", len(first), len(second))
		}
		if _, err := ReadSnapshotAfter(bytes.NewReader(whole), Stamp{Instant: 1 << 50, Wall: 1}, 1<<40); err != nil {
			t.Errorf("cannot read the snapshot for a later time: %v", err)
		}
	})
}

// Archived runs come from disks and from other nodes.
func FuzzArchived(f *testing.F) {
	s, err := ReadSnapshot(bytes.NewReader(recordedSnapshot(f)))
	if err != nil {
		f.Fatal(err)
	}
	few := 8
	tablesOf(s.View).runs().Scan(func(_ RunID, r *Run) bool {
		f.Add(s.Archive(r).Encode(nil))
		few--
		return few > 0
	})
	f.Fuzz(func(t *testing.T, raw []byte) {
		a, err := DecodeArchived(raw)
		if err != nil {
			if !strings.Contains(err.Error(), "archived run") {
				t.Errorf("the error does not contain 'archived run': %v", err)
			}
			return
		}
		first := a.Encode(nil)
		again, err := DecodeArchived(first)
		if err != nil {
			t.Fatalf("cannot read what was written: %v", err)
		}
		if second := again.Encode(nil); !bytes.Equal(first, second) {
			t.Errorf("%x was read and written as %x", first, second)
		}
		_ = a.Size()
		for _, id := range a.Run.Tasks {
			_, _ = s.Past(a).TaskRun(id)
		}
	})
}

// Indexes are not in snapshots, so their kind is 0. A record of kind 0 must not be loaded into an index.
func TestReadSnapshotRejectsRecordsWithoutKind(t *testing.T) {
	var c codec.Codec
	frames := frame.Append(nil, kindHeader, &c, &snapshotHeader{Format: SnapshotFormat, Level: FirstLevel})
	frames = frame.Append(frames, 0, &c, &frame.Footer{})
	if _, err := ReadSnapshot(bytes.NewReader(withFooter(frames))); !errors.Is(err, ErrNewer) {
		t.Errorf("got error %v, want %v", err, ErrNewer)
	}
}
