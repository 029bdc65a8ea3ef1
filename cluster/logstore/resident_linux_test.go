package logstore

import (
	"testing"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestDeletedEntriesLeaveTheResidentMemory(t *testing.T) {
	m, _ := openModelLog(t, 200)
	if err := m.deleteOldest(100); err != nil {
		t.Fatal(err)
	}
	if testkit.IsResident(t, m.store.path) {
		t.Error("pages of the log are resident after a deletion")
	}
	m.compare(t, "after the deletion")
}
