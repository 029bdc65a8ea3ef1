package backup_test

import (
	"crypto/sha256"
	"errors"
	"io"
	"syscall"
	"testing"

	"github.com/limpet-dev/limpet/cluster/backup"
	"github.com/limpet-dev/limpet/internal/clusterapi"
)

func TestBackupLeavesRoomOnlyOnTheDiskOfTheData(t *testing.T) {
	dir, content := t.TempDir(), make([]byte, 15<<20)
	if err := syscall.Mount("limpet-test", dir, "tmpfs", 0, "size=16m"); err != nil {
		t.Skipf("a file system of its own needs root: %v", err)
	}
	defer func() { _ = syscall.Unmount(dir, syscall.MNT_DETACH) }()
	for _, c := range []struct {
		dataDir string
		want    error
		files   int
	}{{dir, clusterapi.ErrNoRoom, 0}, {t.TempDir(), nil, 1}} {
		store := backup.LimitStalls(backup.SharedDirectory{Directory: backup.Directory(dir), DataDir: c.dataDir})
		_, err := store.Create(t.Context(), "mine", func(w io.Writer) (clusterapi.Snapshot, error) {
			_, err := w.Write(content)
			return clusterapi.Snapshot{Bytes: int64(len(content)), Sum: sha256.Sum256(content)}, err
		})
		if names, _ := store.Names(t.Context(), ""); !errors.Is(err, c.want) || len(names) != c.files {
			t.Errorf("got the error %v and the files %q, want %v and %d files", err, names, c.want, c.files)
		}
	}
}
