package history

import (
	"slices"
	"testing"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/runindex"
)

func TestTheIndexKeepsRefusals(t *testing.T) {
	var buffer []entry
	var counts runindex.Counts
	// The second page and its counts reuse the memory of the first.
	for _, codes := range [][]string{{"too_fast", "", "banned", "too_fast"}, {"", "", ""}} {
		var rows []entry
		var sum runindex.Summary
		var refused int64
		for i, code := range codes {
			row := runindex.RowOfRecord(newTestRun(i + 1))
			row.Status, row.Error, row.Refusal = state.Failed, "no", code
			rows = append(rows, entry{Row: row})
			if sum.AddEnd(&row, 1); code != "" {
				refused++
			}
		}
		var err error
		if buffer, err = decodePage(encodePage(rows), buffer); err != nil || !slices.Equal(buffer, rows) {
			t.Errorf("got %v and %v, want %v", buffer, err, rows)
		}
		err = decodeCounts(encodeCounts(sum.At(1)), &counts)
		if err != nil || counts.Refused != refused || !slices.Equal(counts.Durations, sum.At(1).Durations) {
			t.Errorf("got %+v and %v, want %d refused calls and the durations %v", counts, err, refused, sum.At(1).Durations)
		}
	}
}
