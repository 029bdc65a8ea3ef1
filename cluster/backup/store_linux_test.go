package backup_test

import (
	"crypto/sha256"
	"errors"
	"io"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/cluster/backup"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

func TestBackupFailsOnlyBeforeItFillsTheDiskOfTheData(t *testing.T) {
	const diskBytes = 16 << 20
	dir := t.TempDir()
	if err := syscall.Mount("limpet-test", dir, "tmpfs", 0, "size=16m"); err != nil {
		t.Skipf("a file system of its own needs root: %v", err)
	}
	defer func() { _ = syscall.Unmount(dir, syscall.MNT_DETACH) }()
	var log strings.Builder
	open := func(dataDir string) backup.Store {
		return &backup.SharedDirectory{Directory: backup.Directory(dir), DataDir: dataDir, Log: hclog.New(&hclog.LoggerOptions{Output: &log})}
	}
	create := func(store backup.Store, name string, size int, want error) (hasBegun bool) {
		t.Helper()
		content := make([]byte, size)
		_, err := store.Create(t.Context(), name, func(w io.Writer) (clusterapi.Snapshot, error) {
			hasBegun = true
			_, err := w.Write(content)
			return clusterapi.Snapshot{Bytes: int64(size), Sum: sha256.Sum256(content)}, err
		})
		if names, _ := store.Names(t.Context(), name); !errors.Is(err, want) || (len(names) == 1) != (want == nil) {
			t.Fatalf("%s: got the error %v and the files %q, want %v", name, err, names, want)
		}
		return hasBegun
	}
	shared := open(dir)
	create(shared, "old", diskBytes-1<<20, nil)
	if !strings.Contains(log.String(), "nearly full") {
		t.Errorf("got the log %q after a backup that has taken the reserve", &log)
	}
	const almostTheRest = 1<<20 - 50<<10
	create(shared, "new", almostTheRest, clusterapi.ErrNoRoom)
	if create(shared, "new", almostTheRest, clusterapi.ErrNoRoom) {
		t.Error("the next try has filled the disk again")
	}
	create(open(t.TempDir()), "of another disk's data", almostTheRest, nil)
	if err := shared.Remove(t.Context(), "old"); err != nil {
		t.Fatal(err)
	}
	create(shared, "new", almostTheRest, nil)
}
