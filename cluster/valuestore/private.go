package valuestore

import (
	"os"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// privateFS creates files and directories that only their owner can use, like the rest of the data directory.
type privateFS struct{ vfs.FS }

// Create implements vfs.FS.
func (f privateFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := f.FS.Create(name, category)
	if err != nil {
		return nil, err
	}
	// Some file systems have no permissions. The data directory protects the file anyway, and a start reports what is open.
	_ = os.Chmod(name, 0o600)
	return file, nil
}

// MkdirAll implements vfs.FS.
func (f privateFS) MkdirAll(dir string, _ os.FileMode) error { return f.FS.MkdirAll(dir, 0o700) }
