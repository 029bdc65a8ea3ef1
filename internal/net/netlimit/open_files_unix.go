//go:build unix

package netlimit

import "syscall"

// maxOpenFiles returns how many files and connections this process may have open. Go raises the soft limit to the hard
// limit when a process starts.
func maxOpenFiles() int {
	const most, unknown = 1 << 20, 1024
	var r syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &r); err != nil {
		return unknown
	}
	return int(min(uint64(r.Cur), most)) //nolint:unconvert,nolintlint // on some systems, r.Cur has another type
}
