package logstore

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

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

func TestLogIsReadAheadAfterEachNewMapping(t *testing.T) {
	m, _ := openModelLog(t, 10)
	for name, remap := range map[string]func() error{
		"growth":     func() error { return m.store.StoreLogs([]*raft.Log{{Index: 11, Data: make([]byte, 4<<20)}}) },
		"compaction": func() error { return m.store.compact(t.Context()) },
	} {
		if err := remap(); err != nil {
			t.Fatal(err)
		}
		mappings, err := os.ReadFile("/proc/self/smaps")
		match := regexp.MustCompile(regexp.QuoteMeta(m.store.path) + `\n(?s:.*?)VmFlags:(.*)`).FindStringSubmatch(string(mappings))
		if match == nil || !strings.Contains(match[1], " sr") {
			t.Errorf("after the %s, the mapping lacks the flag sr for sequential reads: %q (%v)", name, match, err)
		}
	}
}
