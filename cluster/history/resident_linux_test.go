package history_test

import (
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/cluster/history"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestPagesOfFilesLeaveTheResidentMemory(t *testing.T) {
	const releaseInterval = 5 * time.Second
	testkit.Within(t, releaseInterval, func(t *testing.T) {
		dir := t.TempDir()
		path := filepath.Join(dir, "0000000001.history")
		s, a := open(t, history.Config{Dir: dir}), newRun(1)
		s.Add([]*state.Archived{a})
		flush(t, s)
		if !testkit.IsResident(t, path) {
			t.Fatal("no page is resident after a write")
		}
		time.Sleep(releaseInterval)
		synctest.Wait()
		if testkit.IsResident(t, path) {
			t.Errorf("pages are still resident after %v", releaseInterval)
		}
		checkSameRun(t, get(t, s, string(a.Run.ID)), a)
	})
}
