package history_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/cluster/configcheck"
	"github.com/limpet-dev/limpet/cluster/history"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// Each setting is valid at its limit, and invalid just beyond it.
func TestBoundsValidate(t *testing.T) {
	for _, c := range []struct {
		bounds history.Bounds
		wrong  string // the invalid setting, or "" if all are valid
	}{
		{history.Bounds{MaxAge: time.Minute, MaxBytes: 16 << 20}, ""},
		{history.Bounds{MaxAge: time.Minute - 1, MaxBytes: 16 << 20}, "History.MaxAge"},
		{history.Bounds{MaxAge: time.Minute, MaxBytes: 16<<20 - 1}, "History.MaxBytes"},
	} {
		var wrong *configcheck.Error
		if err := c.bounds.Validate(); errors.As(err, &wrong) != (c.wrong != "") || (wrong != nil && wrong.Field != c.wrong) {
			t.Errorf("%+v: got %v, want an error for %q", c.bounds, err, c.wrong)
		}
	}
}

func TestOpenOrMemoryUsesMemoryOnlyIfTheDirectoryIsUnusable(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "file")
		if err := os.WriteFile(file, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		for dir, files := range map[string]int{t.TempDir(): 1, file: 0} {
			s, want := history.OpenOrMemory(history.Config{Dir: dir, Bounds: history.Bounds{MaxAge: longAge, MaxBytes: largeSize}}), newRun(1)
			s.Add([]*state.Archived{want})
			flush(t, s)
			checkSameRun(t, get(t, s, string(want.Run.ID)), want)
			if got := s.Stats().Files; got != files {
				t.Errorf("%s: got %d files, want %d", dir, got, files)
			}
			if err := s.Close(); err != nil {
				t.Error(err)
			}
		}
	})
}
