//go:build unix

package workerdisk

import (
	"errors"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

// lockFile opens and locks a file. A holder can delete the file between these two steps, and a third process can then lock a
// new file with the same name. So the lock counts only if the path still leads to the locked file.
func lockFile(path string) (*os.File, error) {
	for {
		file, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR|unix.O_NOFOLLOW, 0o600)
		if err != nil {
			return nil, err
		}
		if err := unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
			_ = file.Close()
			if errors.Is(err, unix.EWOULDBLOCK) {
				return nil, errLocked
			}
			return nil, &fs.PathError{Op: "flock", Path: path, Err: err}
		}
		locked, err := file.Stat()
		var named fs.FileInfo
		if err == nil {
			named, err = os.Lstat(path)
		}
		if err == nil && os.SameFile(locked, named) {
			return file, nil
		}
		unlockFile(file)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
	}
}

// unlockFile unlocks before it closes, because a child process shares the open file between fork and exec.
func unlockFile(file *os.File) {
	_ = unix.Flock(int(file.Fd()), unix.LOCK_UN)
	_ = file.Close()
}

// removeLockFile deletes the file while it is still locked, as lockFile requires.
func removeLockFile(file *os.File) {
	_ = os.Remove(file.Name())
	unlockFile(file)
}

func freeBytes(path string) (uint64, error) {
	var stat unix.Statfs_t
	if err := unix.Statfs(path, &stat); err != nil {
		return 0, &fs.PathError{Op: "statfs", Path: path, Err: err}
	}
	if stat.Blocks == 0 { // some network and user-space file systems report no size
		return 0, errors.ErrUnsupported
	}
	return uint64(stat.Bavail) * uint64(stat.Bsize), nil //nolint:unconvert // the types differ between systems
}
