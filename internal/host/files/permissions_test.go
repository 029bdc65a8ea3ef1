package files_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/internal/host/files"
)

// write creates a file with the given mode.
func write(t *testing.T, path string, mode fs.FileMode) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(path, mode); err != nil { // independent of the umask
		t.Fatal(err)
	}
}

func modeOf(t *testing.T, path string) fs.FileMode {
	t.Helper()
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	return info.Mode().Perm()
}

func TestDirRemovesPermissionsOfOthers(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "a [b]*")
	ours, theirs := filepath.Join(dir, "snapshots/1/state.bin"), filepath.Join(dir, "pictures/cat.png")
	linked := filepath.Join(t.TempDir(), "elsewhere")
	for _, path := range []string{ours, theirs, linked} {
		write(t, path, 0o644)
	}
	if err := os.Symlink(linked, filepath.Join(dir, "snapshots/link")); err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{dir, filepath.Dir(ours)} {
		if err := os.Chmod(path, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	open, err := files.RestrictDir(dir, "snapshots", "none*")
	if want := []string{filepath.Dir(ours), ours}; err != nil || !slices.Equal(open, want) {
		t.Errorf("got changed paths %q, error %v; want %q", open, err, want)
	}
	for path, want := range map[string]fs.FileMode{dir: 0o755, filepath.Dir(ours): 0o700, ours: 0o600, theirs: 0o644, linked: 0o644} {
		if got := modeOf(t, path); got != want {
			t.Errorf("%s: got mode %04o, want %04o", path, got, want)
		}
	}
	if open, err = files.RestrictDir(dir, "snapshots"); err != nil || len(open) > 0 {
		t.Errorf("got changed paths %q and error %v in the second call, want none", open, err)
	}
	if err := os.Chmod(dir, 0o777); err != nil {
		t.Fatal(err)
	}
	if _, err = files.RestrictDir(dir, "snapshots"); !errors.Is(err, files.ErrShared) || modeOf(t, dir) != 0o777 {
		t.Errorf("in a directory that all users write to: got %v and the mode %04o", err, modeOf(t, dir))
	}
	if _, err = files.RestrictDir(dir, "snapshots", "pictures"); err != nil || modeOf(t, dir) != 0o700 {
		t.Errorf("without entries of other programs: got %v and the mode %04o", err, modeOf(t, dir))
	}
}

func TestDirRejectsDirectoryWithStickyBit(t *testing.T) {
	dir := t.TempDir()
	if err := os.Chmod(dir, 0o777|fs.ModeSticky); err != nil {
		t.Fatal(err)
	}
	if _, err := files.RestrictDir(dir); err == nil || !strings.Contains(err.Error(), "use a separate directory") {
		t.Errorf("got error %v, want the advice to use a separate directory", err)
	}
	if got := modeOf(t, dir); got != 0o777 {
		t.Errorf("got mode %04o, want it unchanged", got)
	}
}

// Another user could create the data directory of a node in /tmp, with a known cluster key in it. The node must not use
// such a directory.
func TestDirRejectsDirectoryOfAnotherUserInSharedDirectory(t *testing.T) {
	const nobody = 65534
	shared := filepath.Join(t.TempDir(), "tmp")
	own, theirs, link := filepath.Join(shared, "own"), filepath.Join(shared, "theirs"), filepath.Join(shared, "link")
	for _, dir := range []string{own, theirs} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Symlink(own, link); err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{theirs, link} {
		if err := os.Lchown(path, nobody, nobody); err != nil {
			t.Skip("only root can change the owner of files: ", err)
		}
	}
	for _, mode := range []fs.FileMode{0o777 | fs.ModeSticky, 0o755} {
		if err := os.Chmod(shared, mode); err != nil {
			t.Fatal(err)
		}
		for dir, planted := range map[string]bool{own: false, filepath.Join(own, "new"): false, theirs: true, filepath.Join(theirs, "new"): true, link: true} {
			_, err := files.RestrictDir(dir)
			if want := planted && mode != 0o755; (err != nil) != want {
				t.Errorf("%s in a directory with mode %s: got error %v", filepath.Base(dir), mode, err)
			} else if want && !strings.Contains(err.Error(), "belongs to another user") {
				t.Errorf("%s: got error %v, want an error that it belongs to another user", filepath.Base(dir), err)
			}
		}
	}
}
