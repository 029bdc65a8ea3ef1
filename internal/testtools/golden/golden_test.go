package golden_test

import (
	"os"
	"path/filepath"
	"reflect"
	"testing"

	"github.com/limpet-dev/limpet/internal/testtools/golden"
)

func TestReadReturnsTheWrittenLog(t *testing.T) {
	for _, n := range []int{1, golden.HashEvery - 1, golden.HashEvery, golden.HashEvery + 1, 3 * golden.HashEvery} {
		dir := filepath.Join(t.TempDir(), "log")
		l := &golden.Log{Snapshot: []byte("snapshot")}
		want := map[int]uint64{}
		for i := range n {
			l.Entries = append(l.Entries, make([]byte, i*7))
			if (i+1)%golden.HashEvery == 0 || i == n-1 {
				want[i] = uint64(i) << 40
				l.Hashes = append(l.Hashes, want[i])
			}
		}
		if err := l.Write(dir); err != nil {
			t.Fatal(err)
		}
		got, err := golden.Read(dir)
		if err != nil {
			t.Fatal(err)
		}
		if !reflect.DeepEqual(got, l) {
			t.Errorf("%d entries: got %+v, want %+v", n, got, l)
		}
		for i := range n {
			if h, ok := got.Hash(i); ok != (want[i] != 0 || i == n-1) || h != want[i] {
				t.Errorf("%d entries: after entry %d, got hash %x, %t", n, i, h, ok)
			}
		}
	}
}

func TestReadRejectsDamagedLog(t *testing.T) {
	dir := t.TempDir()
	l := &golden.Log{Entries: [][]byte{{1}, {2}}, Hashes: []uint64{1}}
	if err := l.Write(dir); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "hashes"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := golden.Read(dir); err == nil {
		t.Error("Read accepted a log without hashes")
	}
	if err := os.Remove(filepath.Join(dir, "log.gz")); err != nil {
		t.Fatal(err)
	}
	if _, err := golden.Read(dir); err == nil {
		t.Error("Read accepted a directory without a log")
	}
}
