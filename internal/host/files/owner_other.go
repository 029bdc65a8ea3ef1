//go:build !unix

package files

import (
	"io/fs"
	"os"
)

// ownerOf returns the user ID of this process, because files have no user IDs on this system.
func ownerOf(fs.FileInfo) int { return os.Geteuid() }

// AreOnSameDisk returns false, because the file system of a path is unknown on this system.
func AreOnSameDisk(_, _ string) bool { return false }
