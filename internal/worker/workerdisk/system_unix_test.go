//go:build unix

package workerdisk

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/limpet-dev/limpet/internal/text/naming"
)

func TestDeletingFollowsNoLink(t *testing.T) {
	for name, linkPath := range map[string]func(folder string) string{
		"in the folder":       func(folder string) string { return filepath.Join(folder, "link") },
		"the folder":          func(folder string) string { return folder },
		"the folder's parent": filepath.Dir,
		"the key's directory": func(folder string) string {
			return filepath.Join(folder, "..", "..", firstHome, naming.HashKey(hard, "k"))
		},
		"the trash": func(folder string) string { return filepath.Join(folder, "..", "..", firstHome, trashName) },
	} {
		t.Run(name, func(t *testing.T) {
			c, outside := newCluster(), t.TempDir()
			w := c.start(t, t.TempDir())
			folder := w.use(hard, "k", "", "1")
			namesake := filepath.Join(outside, filepath.Base(folder))
			must(t, os.Mkdir(namesake, 0o700))
			writeText(t, namesake, "outside")
			must(t, os.RemoveAll(linkPath(folder)))
			must(t, os.Symlink(outside, linkPath(folder)))
			c.deleteKey(hard, "k")
			w.sweep()
			wantTexts(t, namesake, "outside")
			if len(c.deleted) > 0 {
				t.Errorf("got unconfirmed folders %v", c.deleted)
			}
		})
	}
}

func TestLinkIsNotAFolder(t *testing.T) {
	w := newCluster().start(t, t.TempDir())
	folder := w.use(hard, "k", "", "1")
	must(t, os.RemoveAll(folder))
	must(t, os.Symlink(t.TempDir(), folder))
	_, err := w.tryOpen(hard, "k")
	wantError(t, err, ErrHardFolderLost)
}

// Modes don't restrict root, so this test needs another user to be of value.
func TestReadOnlyDirectoriesAreDeleted(t *testing.T) {
	c, outside := newCluster(), t.TempDir()
	w := c.start(t, t.TempDir())
	folder := w.use(soft, "k", "", "1")
	deep := filepath.Join(folder, "mod", "cache")
	must(t, os.MkdirAll(deep, 0o700))
	writeText(t, deep, "2")
	must(t, os.Symlink(outside, filepath.Join(deep, "link")))
	must(t, os.Chmod(deep, 0))
	for _, path := range []string{filepath.Dir(deep), folder, outside} {
		must(t, os.Chmod(path, 0o500))
	}
	c.deleteKey(soft, "k")
	w.sweep()
	wantNoKeys(t, w.path)
	if info, err := os.Stat(outside); err != nil || info.Mode().Perm() != 0o500 {
		t.Errorf("got %v and error %v for the target of a link", info, err)
	}
}

func TestChildProcessDoesNotInheritTheLock(t *testing.T) {
	f := newCluster().start(t, t.TempDir()).open(soft, "k")
	child := exec.CommandContext(t.Context(), "cat")
	input, err := child.StdinPipe()
	must(t, err)
	must(t, child.Start())
	must(t, f.lock.file.Close()) // as at the end of the process, without an unlock
	_, err = f.dir.tryLock(t.Context())
	must(t, err)
	must(t, input.Close())
	must(t, child.Wait())
}

func TestUsage(t *testing.T) {
	if got := usageOf(t.TempDir()); got.FreeBytes == 0 || got.TotalBytes < got.FreeBytes {
		t.Errorf("got %+v", got)
	}
}

// shareLock returns a copy of the folder's lock, as a supervisor has one.
func shareLock(t *testing.T, f *Folder) *os.File {
	t.Helper()
	descriptor, err := unix.FcntlInt(f.LockFile().Fd(), unix.F_DUPFD_CLOEXEC, 0)
	must(t, err)
	return os.NewFile(uintptr(descriptor), "copy")
}

func TestSharedLockOutlastsItsFolder(t *testing.T) {
	for name, end := range map[string]func(*Folder){
		"failed first load": (*Folder).Close,
		"close":             func(f *Folder) { must(t, f.Loaded(t.Context())); f.Close() },
		"kill":              func(f *Folder) { f.dir.disk.Kill() },
	} {
		c, path := newCluster(), t.TempDir()
		f := c.start(t, path).open(soft, "k")
		shared := shareLock(t, f)
		end(f)
		successor := f.dir
		successor.disk = c.start(t, path).Disk
		if _, err := successor.tryLock(t.Context()); !errors.Is(err, errLocked) {
			t.Errorf("%s: got error %v, want %v", name, err, errLocked)
		}
		must(t, shared.Close())
		lock, err := waitForLock(t.Context(), func() (*fileLock, error) { return successor.tryLock(t.Context()) }, nil)
		must(t, err)
		lock.release()
	}
}

func TestFolderWhoseLockWasSharedLeavesNothing(t *testing.T) {
	w := newCluster().start(t, t.TempDir())
	f := w.open(soft, "k")
	must(t, shareLock(t, f).Close())
	f.Close()
	if _, err := os.Stat(f.dir.path()); err == nil || f.LockFile() != nil {
		t.Error("the key's directory or its lock is left")
	}
}
