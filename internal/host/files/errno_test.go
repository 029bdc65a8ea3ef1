package files_test

import (
	"errors"
	"fmt"
	"os"
	"syscall"
	"testing"

	"github.com/limpet-dev/limpet/internal/host/files"
)

// A node must recognize a full disk and input/output errors, but bbolt returns only their text if a
// file can't grow.
func TestRestoreErrno(t *testing.T) {
	for _, no := range []syscall.Errno{syscall.EIO, syscall.ENOSPC, syscall.EDQUOT, syscall.EROFS, syscall.EACCES, syscall.EPERM, syscall.EFBIG} {
		cause := &os.PathError{Op: "truncate", Path: "/data/raft.db", Err: no}
		for _, err := range []error{
			cause,
			fmt.Errorf("file resize error: %s", cause),                                //nolint:errorlint // like bbolt
			fmt.Errorf("store entries: %w", fmt.Errorf("file sync error: %v", cause)), //nolint:errorlint // like bbolt
			fmt.Errorf("unable to store logs, err: %q", cause),                        //nolint:errorlint // like raft
		} {
			got := files.RestoreErrno(err)
			if !errors.Is(got, no) || !errors.Is(got, err) || got.Error() != err.Error() {
				t.Errorf("%q: got %q; errors.Is finds %v: %v", err, got, no, errors.Is(got, no))
			}
			for _, other := range []syscall.Errno{syscall.EIO, syscall.ENOSPC} {
				if other != no && errors.Is(got, other) {
					t.Errorf("%q: errors.Is also finds %v", got, other)
				}
			}
		}
	}
	for _, err := range []error{nil, errors.New("the log is damaged"), errors.New("open /input/output error/x: no such file or directory")} {
		if got := files.RestoreErrno(err); got != err { //nolint:errorlint // the same value
			t.Errorf("%v: got %v", err, got)
		}
	}
}
