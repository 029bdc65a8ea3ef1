package history

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"slices"
	"testing"
	"time"

	"go.etcd.io/bbolt"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/runindex"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// dropTags changes a closed file as release 0.1.0 does when it rewrites the pages that isRewritten selects.
func dropTags(tb testing.TB, path string, isRewritten func() bool) {
	tb.Helper()
	f, err := openFile(path, 0)
	must(tb, err)
	defer func() { must(tb, f.close()) }()
	if f.isStale.Load() || f.content().last == (state.RunEnd{}) {
		return
	}
	must(tb, f.db.Update(func(tx *bbolt.Tx) (err error) {
		pages, changed := tx.Bucket([]byte(rowsBucket)), map[string][]byte{}
		err = pages.ForEach(func(key, page []byte) error {
			if end := len(page) - trailerEndBytes; page[len(page)-1] == trailerMark && isRewritten() {
				changed[string(key)] = seal(bytes.Clone(page[:end-int(binary.LittleEndian.Uint16(page[end:]))]))
			}
			return nil
		})
		for key, page := range changed {
			err = cmp.Or(err, pages.Put([]byte(key), page))
		}
		s := f.content().indexState
		s.txID, s.untaggedUpTo = tx.ID(), state.RunEnd{}
		value := s.encode()
		const newerBytes = 3 // an empty position, and knowsRefusalsMark
		return cmp.Or(err, tx.Bucket([]byte(stateBucket)).Put([]byte(stateKey), seal(value[:len(value)-newerBytes])))
	}))
}

// searchKey returns the positions of a key's runs, and the numbers of the rows and the records that it has needed.
func searchKey(tb testing.TB, s *Store, key state.KeyID) (found []state.RunEnd, rows, records int) {
	tb.Helper()
	wants := func(tag runindex.KeyTag) bool { return isUnknown(tag) || tag.Hash == runindex.HashKey(key) }
	must(tb, s.VisitRows(state.RunEnd{}, wants, func(row *runindex.Row, read func() (*state.Archived, error)) bool {
		if rows++; !wants(row.Tag) {
			return true
		}
		a, err := read()
		must(tb, err)
		if records++; a.Run.Sticky != nil && a.Run.Sticky.ID == key {
			found = append(found, row.End)
		}
		return true
	}))
	return found, rows, records
}

func TestSearchByKeyBecomesQuickAfterARollback(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		const total = 10 * rowsPerPage
		dir, runs := t.TempDir(), runsEachSecond(1, total+1)
		rare := &state.RunKey{ID: "t/chat/rare"}
		runs[0].Run.Sticky, runs[total/2].Run.Sticky = rare, rare
		want := []state.RunEnd{state.EndOf(runs[total/2].Run), state.EndOf(runs[0].Run)}
		s := openStore(t, dir)
		defer func() { _ = s.Close() }()
		check := func(when string, wantRows, wantRecords int) {
			t.Helper()
			if found, rows, records := searchKey(t, s, rare.ID); !slices.Equal(found, want) || rows != wantRows || records != wantRecords || !s.disk.isIndexed() {
				t.Errorf("%s: found %v with %d rows and %d records, want %v with %d and %d", when, found, rows, records, want, wantRows, wantRecords)
			}
		}
		must(t, addAndFlush(s, runs))
		check("at first", 2*rowsPerPage, 2)
		path := s.disk.list()[0].path
		must(t, s.Close())

		dropTags(t, path, func() bool { return true })
		s = openStore(t, dir)
		check("without tags", total, total)
		s.disk.runsPerStep = 2 * rowsPerPage
		_, err := s.buildIndexStep()
		must(t, err)
		must(t, s.Close())
		s = openStore(t, dir)
		check("after one step and a restart", total-2*rowsPerPage, total-2*rowsPerPage)

		again := endedRun(total/2+1, 0, time.Hour, state.Completed) // marks a row without a tag
		again.Run.Sticky, want[0] = rare, state.EndOf(again.Run)
		must(t, addAndFlush(s, []*state.Archived{again}))
		buildIndex(t, s)
		check("with all tags", 2*rowsPerPage, 2)
	})
}

func TestSearchByKeyDoesNotSkipADamagedPage(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s, runs := openStore(t, t.TempDir()), runsEachSecond(1, 3*rowsPerPage)
		defer func() { _ = s.Close() }()
		runs[0].Run.Sticky = &state.RunKey{ID: "t/chat/rare"}
		must(t, addAndFlush(s, runs))
		must(t, s.disk.list()[0].db.Update(func(tx *bbolt.Tx) error {
			pages := tx.Bucket([]byte(rowsBucket))
			key, page := pages.Cursor().First()
			damaged := bytes.Clone(page)
			tagsOf(damaged).rest[0]++
			return pages.Put(key, damaged)
		}))
		if found, _, _ := searchKey(t, s, "t/chat/rare"); len(found) != 1 {
			t.Errorf("found %v, want one run", found)
		}
	})
}

// Stored tags depend on the hash.
func TestHashOfAKeyNeverChanges(t *testing.T) {
	if got := runindex.HashKey("123456789"); got != 0xcbf43926 {
		t.Errorf("got %#x", got)
	}
}
