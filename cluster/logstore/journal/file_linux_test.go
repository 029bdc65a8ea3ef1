package journal

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
)

func openTestFile(t *testing.T) *diskFile {
	t.Helper()
	f, err := openFile(filepath.Join(t.TempDir(), "journal"), 16*pageSize, true)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = f.Close() })
	file, _ := f.(*diskFile)
	if file.direct == nil {
		t.Skip("the file system has no direct writes")
	}
	return file
}

// Sync does nothing after direct writes. Without O_DSYNC, a power cut would lose entries that are in the disk's cache.
func TestDirectWritesAreSynced(t *testing.T) {
	info, err := os.ReadFile(fmt.Sprintf("/proc/self/fdinfo/%d", openTestFile(t).direct.Fd()))
	if err != nil {
		t.Skip(err)
	}
	_, rest, _ := strings.Cut(string(info), "flags:")
	if flags, err := strconv.ParseInt(strings.Fields(rest)[0], 8, 64); err != nil || flags&syscall.O_DSYNC == 0 {
		t.Errorf("got flags %o, %v; want O_DSYNC", flags, err)
	}
}

func TestFileKeepsWritesOfAnySize(t *testing.T) {
	f := openTestFile(t)
	want := NewFileContent(16 * pageSize)
	write := func(offset, size int) {
		t.Helper()
		data := bytes.Repeat([]byte{byte(offset/pageSize + 1)}, size)
		copy(want[offset:], data)
		if n, err := f.WriteAt(data, int64(offset)); n != size || err != nil {
			t.Fatalf("write of %d bytes at %d: got %d, %v", size, offset, n, err)
		}
		if err := f.Sync(); err != nil {
			t.Fatal(err)
		}
		got := make([]byte, len(want))
		if _, err := f.ReadAt(got, 0); err != nil || !bytes.Equal(got, want) {
			t.Fatalf("the file has other content after a write of %d bytes at %d, or the error %v", size, offset, err)
		}
	}
	write(pageSize, pageSize)
	write(2*pageSize, 5*pageSize)
	write(7*pageSize, pageSize)
	if f.direct == nil {
		t.Error("whole pages were not written directly")
	}
	write(8*pageSize, 100) // is refused like a page on a disk with larger blocks
	write(9*pageSize, pageSize)
}
