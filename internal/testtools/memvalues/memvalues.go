// Package memvalues keeps the values of stored keys in memory, for tests that have a state machine and no node.
package memvalues

import (
	"slices"
	"sync"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Store finds values by their checksums, and deletes none. So it can load the keys of every earlier state, and of every copy.
// But it has only the latest rows of parked keys and lists. The zero value is empty. The methods are safe for concurrent use.
type Store struct {
	writes sync.Map // each state.ValueWrite that has stored a part, by the checksum of its field afterwards
	rows   sync.Map // the value of each row of a parked key or a list
}

// Add records the writes of an entry.
func (s *Store) Add(writes []state.ValueWrite) {
	for _, w := range writes {
		switch {
		case w.DeletedItems > 0:
			for i := range w.DeletedItems {
				s.rows.Delete(state.ListRow(w.Row, w.KeptItems+i+1))
			}
		case w.Row != "" && w.Deleted == 0:
			s.rows.Store(w.Row, w.Part)
		case w.Row != "":
			s.rows.Delete(w.Row)
		case w.Deleted == 0:
			s.writes.Store(state.NextValueSum(w.SumBefore, w.Part), w)
		}
	}
}

// Clear deletes all values.
func (s *Store) Clear() {
	s.writes.Clear()
	s.rows.Clear()
}

// FirstRow implements state.RowReader.
func (s *Store) FirstRow(from, to string) (first string, value []byte, _ error) {
	for k, v := range s.rows.Range {
		if row, _ := k.(string); row >= from && row < to {
			text, _ := v.(string)
			first, to, value = row, row, []byte(text)
		}
	}
	return first, value, nil
}

// Load returns a copy of a key that contains its values.
func (s *Store) Load(k *state.StoredKey) (*state.StoredKey, error) {
	return k.WithValues(func(f *state.StoredField) (parts []string, _ error) {
		for sum := f.Disk.Sum; len(parts) < int(f.Disk.Count); {
			found, _ := s.writes.Load(sum)
			w, ok := found.(state.ValueWrite)
			if !ok {
				break
			}
			parts, sum = append(parts, w.Part), w.SumBefore
		}
		slices.Reverse(parts)
		return parts, nil
	})
}

// ReadItems returns items of a list of the key id.
func (s *Store) ReadItems(id state.KeyID, l *state.StoredList, page state.ItemRange) ([]string, error) {
	return l.ReadItems(s, id, page)
}

// PlanCut prepares a cut of a list of the key id.
func (s *Store) PlanCut(id state.KeyID, l *state.StoredList, kept int64) (*limpetv1.ListCut, error) {
	return l.PlanCut(s, id, kept)
}

// Reader implements clusterapi.ValueReader for one state.
type Reader struct {
	*Store

	State state.View
}

// View implements clusterapi.ValueReader.
func (r Reader) View() state.View { return r.State }

// Close implements clusterapi.ValueReader.
func (Reader) Close() {}
