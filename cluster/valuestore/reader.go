package valuestore

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"sync"

	"github.com/cockroachdb/pebble/v2"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Reader is one state together with its values. Later entries change neither. Only one goroutine may use it.
type Reader struct {
	store *Store
	view  state.View
	db    *database // nil if the state has no values on the disk
	rows  *pebble.Iterator
	// bounded is a copy of rows for FirstRow, which changes its bounds. It is nil until the first call.
	bounded *pebble.Iterator
}

// Read returns the newest state with its values. The caller must close the reader, because it keeps deleted files on the disk.
func (s *Store) Read(ctx context.Context) (*Reader, error) {
	s.mu.Lock()
	newest := s.view
	s.mu.Unlock()
	if view := newest(); view.ValuesID().IsZero() {
		return &Reader{store: s, view: view}, nil
	}
	return s.readLive(ctx)
}

// readLive is like Read, but the reader has the live database even if all values were deleted.
func (s *Store) readLive(ctx context.Context) (*Reader, error) {
	var (
		mu          sync.Mutex
		reader      *Reader
		hasReturned bool
	)
	err := s.startTask(func(view state.View) (err error) {
		mu.Lock()
		defer mu.Unlock()
		if !hasReturned {
			reader, err = s.newReader(view)
		}
		return err
	})(ctx)
	mu.Lock()
	defer mu.Unlock()
	if hasReturned = true; reader != nil {
		return reader, nil
	}
	return nil, err
}

// newReader returns a reader for the live database, which must have the values of view. Only the writer may call it.
func (s *Store) newReader(view state.View) (r *Reader, err error) {
	if s.isLiveLost {
		return nil, s.damageError(errLiveLost)
	}
	r = &Reader{store: s, view: view, db: s.live.Load()}
	if r.db != nil {
		if r.rows, err = r.db.newValueIterator(); err != nil {
			return nil, err
		}
		r.db.users.Add(1)
	}
	return r, nil
}

// View returns the state that the reader has the values of.
func (r *Reader) View() state.View { return r.view }

// Load returns a copy of a key of [Reader.View] that contains its values. It has compared them with their checksums.
func (r *Reader) Load(k *state.StoredKey) (*state.StoredKey, error) {
	var want []byte
	loaded, err := k.WithValues(func(f *state.StoredField) (parts []string, _ error) {
		if r.rows == nil {
			return nil, nil
		}
		for i := range f.Disk.Count {
			if want = appendRowKey(want[:0], k.ID, f.Name, i); i == 0 {
				r.rows.SeekGE(want)
			} else {
				r.rows.Next()
			}
			if !r.rows.Valid() || !bytes.Equal(r.rows.Key(), want) {
				break
			}
			parts = append(parts, string(r.rows.Value()))
		}
		return parts, r.rows.Error()
	})
	if r.rows != nil && r.rows.Error() != nil { // the next seek would forget the error
		err = r.db.failRead(r.rows.Error())
	}
	if err != nil {
		return nil, fmt.Errorf("read the stored key %q: %w", k.ID.Name(), r.store.noteWrongValues(err))
	}
	return loaded, nil
}

// FirstRow implements [state.RowReader].
func (r *Reader) FirstRow(from, to string) (row string, value []byte, err error) {
	if r.rows == nil {
		return "", nil, r.store.noteWrongValues(state.ErrWrongValues) // callers ask only if the state has parked keys or lists
	}
	if r.bounded == nil {
		if r.bounded, err = r.rows.Clone(pebble.CloneOptions{}); err != nil {
			return "", nil, err
		}
	}
	// Without the upper bound, a seek would pass over all deleted rows that follow the range.
	r.bounded.SetBounds([]byte(state.FirstParkedRow), []byte(to))
	if r.bounded.SeekGE([]byte(from)) {
		row, value = string(r.bounded.Key()), bytes.Clone(r.bounded.Value())
	}
	if err := r.bounded.Error(); err != nil {
		return "", nil, fmt.Errorf("read a parked key or a list: %w", r.db.failRead(err))
	}
	return row, value, nil
}

// ReadItems is like [state.StoredList.ReadItems].
func (r *Reader) ReadItems(id state.KeyID, l *state.StoredList, page state.ItemRange) ([]string, error) {
	items, err := l.ReadItems(r, id, page)
	return items, r.store.noteWrongValues(err)
}

// PlanCut is like [state.StoredList.PlanCut].
func (r *Reader) PlanCut(id state.KeyID, l *state.StoredList, kept int64) (*limpetv1.ListCut, error) {
	cut, err := l.PlanCut(r, id, kept)
	return cut, r.store.noteWrongValues(err)
}

// WriteValues writes all values of [Reader.View] as a stream for [Store.Receive]. Without values, it writes nothing.
func (r *Reader) WriteValues(w io.Writer) error {
	if r.view.ValuesID().IsZero() {
		return nil
	}
	return writeStream(w, r.visitAll)
}

// visitAll passes all rows to visit, and verifies them. The state must have values.
func (r *Reader) visitAll(visit rowVisitor) error {
	if r.rows == nil {
		return r.store.noteWrongValues(state.ErrWrongValues)
	}
	err := visitRows(r.rows, r.view.ValuesID(), visit)
	if r.rows.Error() != nil {
		return r.db.failRead(r.rows.Error())
	}
	return r.store.noteWrongValues(err)
}

// Close ends the use of the reader. Further calls do nothing.
func (r *Reader) Close() {
	db, rows, bounded := r.db, r.rows, r.bounded
	if r.db, r.rows, r.bounded = nil, nil, nil; db == nil {
		return
	}
	if err := rows.Error(); err != nil {
		_ = db.failRead(err)
	}
	db.cleanUp(func() {
		if bounded != nil {
			_ = bounded.Close() // FirstRow has reported its errors
		}
		_ = rows.Close() // returns the error above
		db.release()
	})
}
