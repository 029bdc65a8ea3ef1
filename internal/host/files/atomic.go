package files

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
)

// TemporarySuffix is the end of the names of files that are being written. Their names begin with a dot
// and the name of the file. They remain after a crash.
const TemporarySuffix = ".part"

// WriteAtomically stores data in the file at path. Only the owner can read the file. When WriteAtomically returns nil,
// the data is on the disk. After an error, the file is usually unchanged, and never contains only a part of the data.
// The directory must exist.
func WriteAtomically(path string, data []byte) error {
	return WriteAtomicallyFunc(path, func(f *os.File) error {
		_, err := f.Write(data)
		return err
	})
}

// WriteAtomicallyFunc is like [WriteAtomically], but calls write to fill the file. If write fails, the error wraps the
// error of write. The function write must not close the file.
//
// The data first goes to a file with a random name, so two processes that write to the same path don't mix their data.
func WriteAtomicallyFunc(path string, write func(*os.File) error) error {
	f, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".*"+TemporarySuffix) // creates the file with mode 0600
	if err != nil {
		return err
	}
	err = write(f)
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = Move(f.Name(), path)
	}
	if err != nil {
		// If only the sync of the directory has failed, the temporary file already has its final name.
		if removeErr := os.Remove(f.Name()); !errors.Is(removeErr, os.ErrNotExist) {
			err = errors.Join(err, removeErr)
		}
	}
	return err
}

// Move renames a file whose content is on the disk. It returns when the new name is on the disk
// too. It replaces an existing file.
func Move(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return SyncDir(filepath.Dir(to))
}

// SyncDir returns when the names of the files in a directory are on the disk. It does nothing on
// file systems that can't sync directories.
func SyncDir(dir string) error {
	if runtime.GOOS == "windows" {
		return nil // a directory can't be opened for writing on Windows
	}
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	err = d.Sync()
	if errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) {
		err = nil
	}
	if err = errors.Join(err, d.Close()); err != nil {
		return fmt.Errorf("sync directory %q: %w", dir, err)
	}
	return nil
}
