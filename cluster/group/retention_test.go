package group

import (
	"testing"

	"github.com/limpet-dev/limpet/cluster/logstore"
)

func TestLogIsLargeOnlyForAMemberThatNeedsIt(t *testing.T) {
	usual := logstore.Retention{Snapshot: 1000, Unneeded: 900, MaxBytes: 100}
	for name, c := range map[string]struct {
		index              uint64
		valueBytes         int64
		unneeded, maxBytes uint64
	}{
		"up to date":        {1000, 4000, 900, 100},
		"a little behind":   {999, 4000, 900, 1000},
		"far behind":        {500, 4000, 499, 1000},
		"new":               {0, 4000, 0, 1000},
		"few stored values": {500, 40, 499, 100},
	} {
		if got := keepForMember(usual, c.index, c.valueBytes); got != (logstore.Retention{Snapshot: 1000, Unneeded: c.unneeded, MaxBytes: c.maxBytes}) {
			t.Errorf("%s: got %+v, want %d unneeded entries and %d bytes", name, got, c.unneeded, c.maxBytes)
		}
	}
}
