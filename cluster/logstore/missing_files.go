package logstore

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/logstore/journal"
	"github.com/limpet-dev/limpet/cluster/logstore/syncsink"
	"github.com/limpet-dev/limpet/internal/host/files"
)

// This file finds out whether files of a data directory were deleted. Raft would start with the remaining files, and
// forget entries. These files may be the only copy of other entries, so they are set aside. Only an operator deletes them,
// because the node can't know whether the cluster that it joins afterwards is the one that wrote them.

const (
	// SnapshotFolder contains a directory for each of Raft's snapshots.
	SnapshotFolder = "snapshots"
	// ValuesFolder contains the values of stored keys. They belong to the snapshots, and are set aside with them.
	ValuesFolder = "state"
	// snapshotIndexKey is a key in the stable store. Its value is the index of the snapshot that was stored last.
	snapshotIndexKey = "limpet.snapshot-index"

	// asideFolder is the beginning of the names of subdirectories with files that were set aside. The name of such a
	// subdirectory is movingFolder until all files are in it.
	asideFolder  = "incomplete"
	movingFolder = asideFolder + ".moving"
	// findingFile is the file in such a subdirectory that says which file was missing. It is deleted when the node has
	// caught up.
	findingFile = "reason.txt"
)

// raftFiles returns the names of the files of the log in dir, and the names of the folders of snapshots and values
// if they aren't empty.
func raftFiles(dir string) (names []string, err error) {
	list, err := os.ReadDir(dir)
	for _, entry := range list {
		if strings.HasPrefix(entry.Name(), "raft.") {
			names = append(names, entry.Name())
		}
	}
	for _, folder := range []string{SnapshotFolder, ValuesFolder} {
		if content, _ := os.ReadDir(filepath.Join(dir, folder)); len(content) > 0 { // opening the folder reports errors
			names = append(names, folder)
		}
	}
	return names, err
}

// checkLogFile returns a [journal.MissingFileError] if the log file is missing or empty, although a journal, a snapshot or
// memberFile exists. A node creates these only after the log file.
func checkLogFile(dir, memberFile string) error {
	path := filepath.Join(dir, logFile)
	if info, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) && (err != nil || info.Size() > 0) {
		return nil //nolint:nilerr // opening the file reports the error
	}
	names, err := raftFiles(dir)
	hadLog := slices.ContainsFunc(names, func(name string) bool { return name == SnapshotFolder || strings.HasPrefix(name, "raft.journal.") })
	if memberFile != "" && len(openFindings(dir)) == 0 { // the file stays when the others are set aside
		_, absent := os.Stat(filepath.Join(dir, memberFile))
		hadLog = hadLog || absent == nil
	}
	if hadLog {
		return journal.MissingFileError{Finding: fmt.Sprintf("the log file %q is missing or empty", path)}
	}
	return err
}

// checkSnapshots returns a [journal.MissingFileError] if a snapshot is missing, and the log doesn't have its entries.
func checkSnapshots(stores Stores, snapshots syncsink.Store) error {
	needed, err := stores.Stable.GetUint64([]byte(snapshotIndexKey))
	if err != nil && !IsMissingKey(err) { // earlier releases didn't write the key
		return fmt.Errorf("read the index of the latest snapshot: %w", err)
	}
	known, present, err := snapshots.Newest()
	if err != nil {
		return fmt.Errorf("list the snapshots: %w", err)
	}
	needed = max(needed, known)
	first, err := stores.Logs.FirstIndex()
	if err != nil {
		return fmt.Errorf("read the first index of the log: %w", err)
	}
	isNotInLog := func(index uint64) bool {
		return errors.Is(stores.Logs.GetLog(index, new(raft.Log)), raft.ErrLogNotFound)
	}
	hasGapBeforeLog, lacksLatestSnapshot := first > present+1, present < needed
	if hasGapBeforeLog || (lacksLatestSnapshot && isNotInLog(needed)) {
		return journal.MissingFileError{Finding: fmt.Sprintf("a snapshot is missing in %q", filepath.Join(snapshots.Dir, SnapshotFolder))}
	}
	return nil
}

// CheckLoaded returns an error if Raft has started with less than the newest snapshot contains. last is the index of
// Raft's newest entry. If Raft can't read a snapshot, it only logs that, and uses an older one.
func (s *Store) CheckLoaded(last uint64) error {
	list, err := s.Snapshots.List()
	if err != nil {
		return fmt.Errorf("list the snapshots: %w", err)
	}
	if len(list) > 0 && list[0].Index > last {
		return fmt.Errorf("snapshot %s cannot be read, and the log lacks its entries %d to %d", list[0].ID, last+1, list[0].Index)
	}
	return nil
}

// setAside moves the log and the snapshots in dir to a new subdirectory. finding says which file is missing.
func setAside(dir, finding string) error {
	moving := filepath.Join(dir, movingFolder)
	err := os.MkdirAll(moving, 0o700)
	if err == nil {
		err = errors.Join(files.WriteAtomically(filepath.Join(moving, findingFile), []byte(finding+"\n")), files.SyncDir(dir))
	}
	if err != nil {
		return fmt.Errorf("%s; create a directory for the remaining files: %w", finding, err)
	}
	return finishSettingAside(dir)
}

// finishSettingAside completes the work of setAside, also after a crash. It does nothing if no files are being set aside.
func finishSettingAside(dir string) error {
	moving := filepath.Join(dir, movingFolder)
	if _, err := os.Lstat(filepath.Join(moving, findingFile)); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	names, err := raftFiles(dir)
	for _, name := range names {
		err = errors.Join(err, files.Move(filepath.Join(dir, name), filepath.Join(moving, name)))
	}
	if err == nil {
		err = files.SyncDir(dir)
	}
	if err == nil {
		err = files.Move(moving, newAsidePath(dir))
	}
	if err != nil {
		return fmt.Errorf("move the files of an incomplete data directory to %q: %w", moving, err)
	}
	return nil
}

// newAsidePath returns an unused path for a subdirectory with files that were set aside.
func newAsidePath(dir string) string {
	for number := 1; ; number++ {
		path := filepath.Join(dir, fmt.Sprintf("%s-%d", asideFolder, number))
		if _, err := os.Lstat(path); err != nil {
			return path
		}
	}
}

// openFindings returns the paths of the findings in dir since the node has last caught up.
func openFindings(dir string) (paths []string) {
	names, _ := fs.Glob(os.DirFS(dir), asideFolder+"-*/"+findingFile) // only a bad pattern is an error
	for _, name := range names {
		paths = append(paths, filepath.Join(dir, name))
	}
	return paths
}

// readLostFiles returns the value for [Store.LostFiles].
func readLostFiles(dir string) string {
	paths := openFindings(dir)
	if len(paths) == 0 {
		return ""
	}
	finding, err := os.ReadFile(paths[0])
	if err != nil {
		finding = []byte("a file of the data directory was missing")
	}
	return fmt.Sprintf("%s, so this node has moved the rest of its log to %q", strings.TrimSpace(string(finding)), filepath.Dir(paths[0]))
}

// LostFiles explains which file of the data directory was missing, and where the remaining files are. It returns "" if
// the node had lost no file when the store was opened, or had caught up since.
func (s *Store) LostFiles() string { return s.lostFiles }

// SetAsideFolders returns the paths of the subdirectories with files that were set aside.
func (s *Store) SetAsideFolders() (paths []string) {
	if s.dir == "" {
		return nil
	}
	names, _ := fs.Glob(os.DirFS(s.dir), asideFolder+"-*") // only a bad pattern is an error
	for _, name := range names {
		paths = append(paths, filepath.Join(s.dir, name))
	}
	return paths
}

// MarkComplete records that the node has caught up after the loss of files.
func (s *Store) MarkComplete() (err error) {
	if s.lostFiles == "" {
		return nil
	}
	for _, path := range openFindings(s.dir) {
		s.log.Warn("this node no longer needs the rest of its incomplete log; delete it when you have checked the cluster's data", "directory", filepath.Dir(path))
		err = errors.Join(err, os.Remove(path))
	}
	return err
}
