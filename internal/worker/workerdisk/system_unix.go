//go:build unix

package workerdisk

import (
	"errors"
	"io/fs"
	"math"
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

// usageOf returns no figures after an error. Some network and user-space file systems report none either.
func usageOf(path string) Usage {
	var stat unix.Statfs_t
	if unix.Statfs(path, &stat) != nil {
		return Usage{}
	}
	// Some file systems report the highest possible number for "no limit".
	count := func(n, unit uint64) int64 { return int64(min(n, math.MaxInt64/max(unit, 1)) * unit) }
	block := blockBytes(&stat)
	//nolint:unconvert // the types differ between systems
	return Usage{count(uint64(stat.Bavail), block), count(stat.Blocks, block), count(uint64(stat.Ffree), 1), count(stat.Files, 1)}
}

func isOutOfSpace(err error) bool { return errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) }

func isUnwritable(err error) bool {
	return errors.Is(err, unix.EROFS) || errors.Is(err, unix.EIO) || errors.Is(err, fs.ErrPermission)
}
