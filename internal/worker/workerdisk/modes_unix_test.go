//go:build unix

package workerdisk

import (
	"io/fs"
	"os"
	"path/filepath"
	"testing"
)

func TestOpenRestrictsOnlyTheDirectoriesOfLimpet(t *testing.T) {
	const home = "01234567-89ab-cdef-0123-456789abcdef"
	disk := t.TempDir()
	want := map[string]fs.FileMode{
		".": 0o755, "other": 0o755, home: 0o700, home + "/trash": 0o700, home + "/hash": 0o700, home + "/hash/folder": 0o700, home + "/hash/folder/src": 0o755,
	}
	for name := range want {
		must(t, os.MkdirAll(filepath.Join(disk, name), 0o700))
		must(t, os.Chmod(filepath.Join(disk, name), 0o755))
	}
	d, err := Open(disk, Config{SkipsSync: true})
	must(t, err)
	const newHome = "11234567-89ab-cdef-0123-456789abcdef"
	must(t, d.createHome(t.Context(), newHome))
	want[newHome], want[idFileName] = 0o700, 0o600
	for name, mode := range want {
		info, err := os.Stat(filepath.Join(disk, name))
		must(t, err)
		if got := info.Mode().Perm(); got != mode {
			t.Errorf("%s has the mode %04o, want %04o", name, got, mode)
		}
	}
}
