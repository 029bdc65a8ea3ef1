//go:build unix

package files

import (
	"io/fs"
	"os"
	"syscall"
)

// ownerOf returns the ID of the user who owns a file.
func ownerOf(info fs.FileInfo) int {
	if s, ok := info.Sys().(*syscall.Stat_t); ok {
		return int(s.Uid)
	}
	return os.Geteuid()
}

// AreOnSameDisk reports whether two paths are on the same file system. It is false if that is unknown.
func AreOnSameDisk(a, b string) bool {
	var statA, statB syscall.Stat_t
	return syscall.Stat(a, &statA) == nil && syscall.Stat(b, &statB) == nil && statA.Dev == statB.Dev
}
