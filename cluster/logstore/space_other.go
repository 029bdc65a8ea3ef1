//go:build !linux && !darwin

package logstore

import "io/fs"

// DiskSpace returns how many bytes this process can still write to the file system of a directory, and the size of that
// file system. Both are 0 if they are unknown.
func DiskSpace(string) (free, size uint64) { return 0, 0 }

// add returns 0, because the use of a disk of unknown size is never described.
func (fileSet) add(fs.DirEntry) uint64 { return 0 }
