package state

import limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"

// removedBytesFirst is how much of the removed rows [StoredList.PlanCut] reads before it reads any row that stays.
const removedBytesFirst = 256 << 10

// PlanCut returns the size and the checksum of the first kept items of the list, which belongs to the key id. kept must be less than
// the length. The error is [ErrWrongValues] if a row is missing or wrong. No rule may use it.
//
// Both numbers are sums over the rows, so either the removed rows or the kept rows are enough to find them. The size of neither side
// is known, so PlanCut reads both in turns, until one ends. Then neither a pop nor a cut to a few items reads a long list.
func (l *StoredList) PlanCut(rows RowReader, id KeyID, kept int64) (*limpetv1.ListCut, error) {
	split, err := l.readRow(rows, id, kept)
	if err != nil {
		return nil, err
	}
	cut := &limpetv1.ListCut{ListSum: l.Sum, Items: split.items[:kept-split.start]}
	front, back := rowTotal{}, rowTotal{end: split.start}
	back.add(split)
	for front.end < split.start {
		if back.end == l.Length {
			front = rowTotal{bytes: l.Bytes - back.bytes, sum: l.Sum - back.sum}
			break
		}
		side := &back
		if back.bytes > front.bytes+removedBytesFirst {
			side = &front
		}
		row, err := l.readRow(rows, id, side.end)
		if err != nil {
			return nil, err
		}
		side.add(row)
	}
	cut.Bytes, cut.Sum = front.bytes, front.sum
	return cut, nil
}

// rowTotal adds up successive rows of a list. end is the position after the last one.
type rowTotal struct {
	end, bytes int64
	sum        uint64
}

func (t *rowTotal) add(row listRow) {
	t.end, t.bytes, t.sum = t.end+int64(len(row.items)), t.bytes+int64(len(row.value)), t.sum+RowSum(row.key, row.value)
}

// Cut keeps the first kept items in a copy of a list of the key id, and gives the copy a new generation. cut must be the result of
// [StoredList.PlanCut] for this list. The other items leave the disk when the copy is stored in the state.
func (l *StoredList) Cut(id KeyID, kept int64, cut *limpetv1.ListCut, generation string) {
	l.FirstGeneration, l.Generation = l.generationOfRows(), generation
	l.Length, l.Bytes, l.Sum = kept-int64(len(cut.GetItems())), cut.GetBytes(), cut.GetSum()
	l.unwritten = &unwrittenRows{start: kept}
	l.Append(id, cut.GetItems())
}
