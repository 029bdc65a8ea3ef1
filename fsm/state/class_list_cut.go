package state

import limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"

// PlanCut reads from the disk what [StoredList.Cut] needs in order to keep the first kept items of the list, which belongs to the
// key id. kept must be less than the length. The error is [ErrWrongValues] if a row is missing or wrong. No rule may use it.
//
// The size and the checksum of a list are sums over its rows, so PlanCut reads either the rows that go or the rows that stay,
// whichever have fewer items.
func (l *StoredList) PlanCut(rows RowReader, id KeyID, kept int64) (*limpetv1.ListCut, error) {
	split, err := l.readRow(rows, id, kept)
	if err != nil {
		return nil, err
	}
	cut := &limpetv1.ListCut{ListSum: l.Sum, Items: split.items[:kept-split.start]}
	if split.start < l.Length-split.start {
		cut.Bytes, cut.Sum, err = l.addUpRows(rows, id, 0, split.start)
		return cut, err
	}
	bytes, sum, err := l.addUpRows(rows, id, split.start, l.Length)
	cut.Bytes, cut.Sum = l.Bytes-bytes, l.Sum-sum
	return cut, err
}

// addUpRows returns the size and the checksum of the rows between two positions, at which rows must begin or end.
func (l *StoredList) addUpRows(rows RowReader, id KeyID, start, end int64) (bytes int64, sum uint64, _ error) {
	for start < end {
		row, err := l.readRow(rows, id, start)
		if err != nil {
			return 0, 0, err
		}
		bytes, sum, start = bytes+int64(len(row.value)), sum+RowSum(row.key, row.value), start+int64(len(row.items))
	}
	return bytes, sum, nil
}

// Cut keeps the first kept items in a copy of a list of the key id, and gives the copy a new generation. cut must be the result of
// [StoredList.PlanCut] for this list. The other items leave the disk when the copy is stored in the state.
func (l *StoredList) Cut(id KeyID, kept int64, cut *limpetv1.ListCut, generation string) {
	l.FirstGeneration, l.Generation = l.generationOfRows(), generation
	l.Length, l.Bytes, l.Sum = kept-int64(len(cut.GetItems())), cut.GetBytes(), cut.GetSum()
	l.unwritten = &unwrittenRows{start: kept}
	l.Append(id, cut.GetItems())
}
