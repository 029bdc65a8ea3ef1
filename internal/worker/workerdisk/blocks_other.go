//go:build unix && !linux

package workerdisk

import "golang.org/x/sys/unix"

// blockBytes returns the unit of a file system's numbers of blocks.
func blockBytes(stat *unix.Statfs_t) uint64 { return uint64(stat.Bsize) }
