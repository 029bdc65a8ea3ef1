package files

import (
	"errors"
	"strings"
	"syscall"
)

// RestoreErrno returns an error for which [errors.Is] finds the errno at the end of the text of err. For
// example, bbolt formats the error of a file that can't grow with %s. Only errnos of disks and
// files are restored.
func RestoreErrno(err error) error {
	if err == nil {
		return nil
	}
	if HasErrno(err) {
		return err
	}
	text := strings.TrimRight(err.Error(), `"'`) // some libraries quote the text
	for _, no := range []syscall.Errno{
		syscall.EIO, syscall.ENOSPC, syscall.EDQUOT, syscall.EROFS, syscall.EFBIG, syscall.EACCES, syscall.EPERM, syscall.ENOMEM,
		syscall.EMFILE, syscall.ENFILE,
	} {
		if strings.HasSuffix(text, no.Error()) {
			return &restoredError{err, no}
		}
	}
	return err
}

// HasErrno reports whether err wraps an errno.
func HasErrno(err error) bool {
	_, ok := errors.AsType[syscall.Errno](err)
	return ok
}

// restoredError is an error with the errno from its text.
type restoredError struct {
	error

	errno syscall.Errno
}

// Unwrap returns the original error and the errno.
func (r *restoredError) Unwrap() []error { return []error{r.error, r.errno} }
