package boltfile

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

// ReleasePages removes the pages of open databases from the resident memory of the process. bbolt maps its files, so
// each page that it has read would stay there, together with its neighbours. The pages remain in the system's cache,
// and readers may continue. Errors are ignored, because they only leave the pages where they are.
//
// The caller must prevent that the databases are written or closed during the call. Both can end a mapping, and the
// release of an address that the runtime has reused would erase its content.
func ReleasePages(paths ...string) { advise(syscall.MADV_DONTNEED, paths...) }

// ReadAhead makes the system read an open database in large steps. bbolt asks for single pages, so copying a large value that
// has left the system's cache takes hundreds of reads. Go can't interrupt the copy, so a garbage collection would stop all
// goroutines for that long.
//
// The effect ends when a write makes bbolt map the file again. The caller must prevent writes and Close during the call.
func ReadAhead(path string) { advise(syscall.MADV_SEQUENTIAL, path) }

// advise calls madvise for the mappings of open databases.
func advise(advice uintptr, paths ...string) {
	// raft-boltdb doesn't expose its database, so the addresses come from the system.
	mappings, err := os.ReadFile("/proc/self/maps")
	if err != nil {
		return
	}
	for _, path := range paths {
		if name, err := canonicalPath(path); err == nil {
			adviseMappings(advice, string(mappings), name)
		}
	}
}

// canonicalPath returns the name by which the system lists a mapped file.
func canonicalPath(path string) (string, error) {
	absolute, err := filepath.Abs(path)
	if err != nil {
		return "", err
	}
	return filepath.EvalSymlinks(absolute)
}

// adviseMappings calls madvise for the shared, read-only mappings of the file name. Each line of mappings has the form
// "7f3a10000000-7f3a20000000 r--s 00000000 fe:00 4711    /data/raft.db".
func adviseMappings(advice uintptr, mappings, name string) {
	for line := range strings.Lines(mappings) {
		fields, isOfFile := strings.CutSuffix(line, " "+name+"\n")
		if !isOfFile || strings.Contains(fields, "/") { // the name of another file can end with this name
			continue
		}
		var start, end uintptr
		if _, err := fmt.Sscanf(fields, "%x-%x r--s", &start, &end); err == nil {
			_, _, _ = syscall.Syscall(syscall.SYS_MADVISE, start, end-start, advice)
		}
	}
}
