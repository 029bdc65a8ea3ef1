package workerdisk

import (
	"errors"
	"io/fs"
	"os"

	"golang.org/x/sys/windows"
)

// lockFile opens a file so that others can read it, but can neither write nor delete it.
func lockFile(path string) (*os.File, error) {
	name, err := windows.UTF16PtrFromString(path)
	if err != nil {
		return nil, err
	}
	handle, err := windows.CreateFile(name, windows.GENERIC_READ|windows.GENERIC_WRITE, windows.FILE_SHARE_READ, nil,
		windows.OPEN_ALWAYS, windows.FILE_ATTRIBUTE_NORMAL|windows.FILE_FLAG_OPEN_REPARSE_POINT, 0)
	if errors.Is(err, windows.ERROR_SHARING_VIOLATION) {
		return nil, errLocked
	}
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: path, Err: err}
	}
	return os.NewFile(uintptr(handle), path), nil
}

func unlockFile(file *os.File) { _ = file.Close() }

// removeLockFile closes the file first. If another process locks the file in between, Windows refuses the deletion.
func removeLockFile(file *os.File) {
	unlockFile(file)
	_ = os.Remove(file.Name())
}

// usageOf returns no figures after an error.
func usageOf(path string) Usage {
	var free, total uint64
	if name, err := windows.UTF16PtrFromString(path); err != nil || windows.GetDiskFreeSpaceEx(name, &free, &total, nil) != nil {
		return Usage{}
	}
	return Usage{FreeBytes: int64(free), TotalBytes: int64(total)}
}

func isOutOfSpace(err error) bool {
	return errors.Is(err, windows.ERROR_DISK_FULL) || errors.Is(err, windows.ERROR_HANDLE_DISK_FULL) || errors.Is(err, windows.ERROR_DISK_QUOTA_EXCEEDED)
}

// isUnwritable leaves out denied access, which Windows also reports for a file that another process is deleting.
func isUnwritable(err error) bool { return errors.Is(err, windows.ERROR_WRITE_PROTECT) }
