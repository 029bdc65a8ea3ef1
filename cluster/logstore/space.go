//go:build linux || darwin

package logstore

import (
	"io/fs"
	"syscall"

	"golang.org/x/sys/unix"
)

// DiskSpace returns how many bytes this process can still write to the file system of a directory, and the size of that
// file system. Both are 0 if they are unknown.
func DiskSpace(dir string) (free, size uint64) {
	var fs unix.Statfs_t
	if dir == "" || unix.Statfs(dir, &fs) != nil {
		return 0, 0
	}
	block := uint64(fs.Bsize)
	return fs.Bavail * block, fs.Blocks * block
}

// add returns the disk space of a file in bytes, or 0 if the set has the file already.
func (s fileSet) add(file fs.DirEntry) uint64 {
	info, err := file.Info()
	if err != nil {
		return 0
	}
	stat, ok := info.Sys().(*syscall.Stat_t)
	if !ok || s[stat.Ino] {
		return 0
	}
	s[stat.Ino] = true
	const blockBytes = 512
	return uint64(stat.Blocks) * blockBytes
}
