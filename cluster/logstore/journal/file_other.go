//go:build !linux

package journal

import "os"

// newDiskFile returns f as a file of the journal. Its syncs also write metadata.
func newDiskFile(f *os.File) File { return f }
