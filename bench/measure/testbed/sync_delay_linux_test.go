package testbed

import (
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

func TestOnlyWritesToSyncedFilesCountAsSyncs(t *testing.T) {
	for flag, want := range map[int]bool{0: false, unix.O_DSYNC: true, unix.O_SYNC: true} {
		f, err := os.OpenFile(filepath.Join(t.TempDir(), "file"), os.O_CREATE|os.O_WRONLY|flag, 0o600)
		if err != nil {
			t.Fatal(err)
		}
		call := blockedCall{thread: uint32(os.Getpid()), number: unix.SYS_PWRITE64, args: [6]uint64{uint64(f.Fd())}}
		if got := call.isSync(); got != want {
			t.Errorf("flag %#o: got %t, want %t", flag, got, want)
		}
		_ = f.Close()
	}
}
