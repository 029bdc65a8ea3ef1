package logstore

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
)

// readAll returns the current term, in the first element, and all entries of a store.
func readAll(s checkedStore) ([]raft.Log, error) {
	if err := new(entryCache).readSizes(s); err != nil {
		return nil, err
	}
	first, err := s.FirstIndex()
	last, err2 := s.LastIndex()
	term, err3 := s.GetUint64([]byte("CurrentTerm"))
	out := []raft.Log{{Term: term}}
	for i := first; i <= last && last > 0 && err == nil; i++ {
		var l raft.Log
		err = s.GetLog(i, &l)
		out = append(out, l)
	}
	return out, errors.Join(err, err2, err3)
}

// Damage must be found when the file is opened or read. bbolt panics on a goroutine of its own if a page is damaged,
// and a single wrong bit could change a command.
func TestDamagedFileIsDetected(t *testing.T) {
	path := filepath.Join(t.TempDir(), "raft.db")
	options := &bbolt.Options{NoFreelistSync: true, FreelistType: bbolt.FreelistMapType, NoGrowSync: true}
	s, err := openChecked(path, options)
	if err != nil {
		t.Fatal(err)
	}
	for i := range 20 {
		var logs []*raft.Log
		for k := range 20 {
			at := uint64(20*i + k + 1)
			logs = append(logs, &raft.Log{Index: at, Term: 3, Data: bytes.Repeat([]byte{byte(at)}, 20+30*k)})
		}
		if err := errors.Join(s.StoreLogs(logs), s.SetUint64([]byte("CurrentTerm"), uint64(i)+3)); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.DeleteRange(1, 99); err != nil {
		t.Fatal(err)
	}
	want, err := readAll(s)
	if err = errors.Join(err, s.Close()); err != nil || len(want) != 302 {
		t.Fatalf("got %d entries, %v", len(want), err)
	}
	whole, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	r := rand.New(rand.NewPCG(1, 2))
	page := os.Getpagesize()
	damages := map[string]func(b []byte, at int) []byte{
		"cut short": func(b []byte, at int) []byte { return b[:at+1] },
		"zeroed": func(b []byte, at int) []byte {
			clear(b[at : at+page])
			return b
		},
		"another page": func(b []byte, at int) []byte {
			copy(b[at:at+page], b[len(b)/page/2*page:])
			return b
		},
		"foreign": func(b []byte, at int) []byte {
			copy(b[at:at+page], bytes.Repeat([]byte("GIF89a"), page/6))
			return b
		},
		"one wrong bit": func(b []byte, at int) []byte {
			b[at+r.IntN(page)] ^= 1 << r.IntN(8)
			return b
		},
		"one wrong bit near the start of the page": func(b []byte, at int) []byte {
			b[at+r.IntN(200)] ^= 1 << r.IntN(8)
			return b
		},
	}
	found := 0
	for at := 0; at+page <= len(whole); at += page {
		for name, damage := range damages {
			what := fmt.Sprintf("page %d: %s", at/page, name)
			if err := os.WriteFile(path, damage(slices.Clone(whole), at), 0o600); err != nil {
				t.Fatal(err)
			}
			s, err := openChecked(path, options)
			var got []raft.Log
			if err == nil {
				got, err = readAll(s)
				err = errors.Join(err, s.Close())
			}
			switch {
			case err != nil && !errors.Is(err, ErrDamaged):
				t.Errorf("%s: %v", what, err)
			case err != nil:
				found++
			case !slices.EqualFunc(got, want, func(a, b raft.Log) bool {
				return a.Index == b.Index && a.Term == b.Term && a.Type == b.Type && bytes.Equal(a.Data, b.Data)
			}):
				t.Errorf("%s: got other entries without an error", what)
			}
		}
	}
	if found < 100 {
		t.Errorf("got %d errors, want at least 100", found)
	}
}

// Earlier releases use raft-boltdb and write no checksums. A node can also return to such a release.
func TestFileIsCompatibleWithEarlierReleases(t *testing.T) {
	path := filepath.Join(t.TempDir(), "raft.db")
	old, err := raftboltdb.NewBoltStore(path)
	if err != nil {
		t.Fatal(err)
	}
	appended := time.Unix(1_700_000_000, 5).UTC()
	if err := errors.Join(old.StoreLog(&raft.Log{Index: 1, Term: 1, Data: []byte("old"), AppendedAt: appended}), old.SetUint64([]byte("CurrentTerm"), 7), old.Close()); err != nil {
		t.Fatal(err)
	}
	s, err := openChecked(path, &bbolt.Options{NoFreelistSync: true})
	if err != nil {
		t.Fatal(err)
	}
	if got, err := readAll(s); err != nil || got[0].Term != 7 || string(got[1].Data) != "old" || !got[1].AppendedAt.Equal(appended) {
		t.Errorf("%+v, %v", got, err)
	}
	if err := errors.Join(s.StoreLog(&raft.Log{Index: 2, Term: 8, Type: raft.LogNoop, Data: []byte("new"), AppendedAt: appended}), s.SetUint64([]byte("CurrentTerm"), 8), s.Close()); err != nil {
		t.Fatal(err)
	}
	if old, err = raftboltdb.NewBoltStore(path); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = old.Close() }()
	var l raft.Log
	term, err := old.GetUint64([]byte("CurrentTerm"))
	if err := errors.Join(err, old.GetLog(2, &l)); err != nil || term != 8 || l.Term != 8 || l.Type != raft.LogNoop || string(l.Data) != "new" || !l.AppendedAt.Equal(appended) {
		t.Errorf("an earlier release got term %d and %+v, %v", term, l, err)
	}
}
