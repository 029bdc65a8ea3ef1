package workerdisk

import "golang.org/x/sys/unix"

// blockBytes returns the unit of a file system's numbers of blocks. Bsize is only the best size of a write, and can be far larger.
func blockBytes(stat *unix.Statfs_t) uint64 { return uint64(stat.Frsize) }
