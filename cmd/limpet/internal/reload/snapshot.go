package reload

import (
	"crypto/sha256"
	"io/fs"
	"os"
	"path/filepath"
	"time"
)

const (
	// A scan hashes files of up to maxHashedFile bytes, and up to maxHashedPerScan bytes together.
	maxHashedFile, maxHashedPerScan = 4 << 20, 32 << 20
	// coarsestFileTime is the resolution of the coarsest file systems. A file can change for this long without a new time.
	coarsestFileTime = 2 * time.Second
)

// snapshot is the result of a scan.
type snapshot struct {
	began time.Time
	files map[string]file
	// leftOut contains the folders that exceeded a limit. The value is true for a watched folder.
	leftOut map[string]bool
}

type file struct {
	fs.FileInfo

	// isWatched is false if a change causes only a message.
	isWatched bool
	// hash is empty if the content wasn't read.
	hash string
}

// isReadable reports whether the file can be read quickly. A named pipe, for example, would block.
func (f file) isReadable() bool { return f.Mode().IsRegular() && f.Size() <= maxHashedFile }

func (f file) hasSameTimeAndSize(other file) bool {
	return f.ModTime().Equal(other.ModTime()) && f.Size() == other.Size()
}

// addHashes reads the watched files that may have changed since an earlier scan.
func (s snapshot) addHashes(before snapshot) {
	budget := int64(maxHashedPerScan)
	for path, f := range s.files {
		old, existed := before.files[path]
		looksUnchanged := existed && f.hasSameTimeAndSize(old) && os.SameFile(f.FileInfo, old.FileInfo)
		switch {
		case looksUnchanged && before.began.Sub(f.ModTime()).Abs() > coarsestFileTime:
			f.hash = old.hash
		case f.isWatched && f.isReadable() && budget > 0:
			budget -= f.Size()
			f.hash = hashOf(path, f)
		}
		s.files[path] = f
	}
}

// hashOf returns "" if the file can't be read, or has changed since the scan. The next scan then finds that change.
func hashOf(path string, scanned file) string {
	content, err := os.ReadFile(path)
	if err != nil {
		return ""
	}
	if info, err := os.Stat(path); err != nil || !scanned.hasSameTimeAndSize(file{FileInfo: info}) {
		return ""
	}
	sum := sha256.Sum256(content)
	return string(sum[:])
}

// change describes a file that was written, replaced, created or deleted.
type change struct {
	path                                 string
	at                                   time.Time
	isWatched, isDeleted, hasSameContent bool
}

func (s snapshot) changesSince(before snapshot) (changes []change) {
	for path, now := range s.files {
		old, existed := before.files[path]
		areHashed := old.hash != "" && now.hash != ""
		hasOtherHash := areHashed && old.hash != now.hash
		hasChanged := existed && (!now.hasSameTimeAndSize(old) || hasOtherHash)
		if isNew := !existed && !before.hasLeftOut(path); !isNew && !hasChanged {
			continue
		}
		at := now.ModTime()
		if !(period{before.began, time.Now()}).contains(at) { // a moved or copied file can keep its time
			at = s.began
		}
		changes = append(changes, change{path: path, at: at, isWatched: now.isWatched, hasSameContent: areHashed && old.hash == now.hash})
	}
	for path, old := range before.files {
		if _, exists := s.files[path]; !exists && !s.hasLeftOut(path) {
			changes = append(changes, change{path: path, at: s.began, isWatched: old.isWatched, isDeleted: true})
		}
	}
	return changes
}

// hasLeftOut reports whether the scan has not read the folder of a file.
func (s snapshot) hasLeftOut(path string) bool {
	for ; path != filepath.Dir(path); path = filepath.Dir(path) {
		if _, isLeftOut := s.leftOut[filepath.Dir(path)]; isLeftOut {
			return true
		}
	}
	return false
}
