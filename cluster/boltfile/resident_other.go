//go:build !linux

package boltfile

// ReleasePages does nothing on this system. On Linux, it removes the pages of open databases from the resident memory
// of the process.
func ReleasePages(...string) {}

// ReadAhead does nothing on this system. On Linux, it makes the system read an open database in large steps.
func ReadAhead(string) {}
