package workerdisk

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"

	"github.com/limpet-dev/limpet/internal/host/files"
)

// restrictHomes removes the permissions of other users from the homes of a disk that have any, down to their folders. Earlier
// releases made such homes, and so does fsGroup in Kubernetes. The disk's own directory and the files in the folders belong to the
// user, and keep their modes.
func restrictHomes(disk string) error {
	if runtime.GOOS == "windows" {
		return nil
	}
	entries, err := os.ReadDir(disk)
	for _, e := range entries {
		if err == nil && e.IsDir() && homePattern.MatchString(e.Name()) {
			const depthOfLongPaths = 2
			err = errors.Join(restrictIfOpen(filepath.Join(disk, e.Name()), depthOfLongPaths), restrictIfOpen(shortPathsOf(disk, e.Name()), 1))
		}
	}
	return err
}

func restrictIfOpen(dir string, depth int) error {
	if info, gone := os.Lstat(dir); gone == nil && info.IsDir() && info.Mode().Perm()&files.OtherUsers != 0 {
		return restrictDirectories(dir, depth)
	}
	return nil
}

// restrictDirectories restricts dir last, so that the next start continues after an interruption.
func restrictDirectories(dir string, depth int) error {
	if depth > 0 {
		entries, _ := os.ReadDir(dir) // another process may have removed the directory
		for _, e := range entries {
			if e.IsDir() {
				_ = restrictDirectories(filepath.Join(dir, e.Name()), depth-1) // a container may own a folder; the home's mode protects it
			}
		}
	}
	return files.Restrict(dir)
}
