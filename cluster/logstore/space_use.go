package logstore

import (
	"cmp"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// DescribeDiskUse lists what fills the disk of the data directory dir, the largest part first. It tells an operator whether
// deleting keys can help. historyFolder is the name of the folder with finished runs.
func DescribeDiskUse(dir, historyFolder string) string {
	free, size := DiskSpace(dir)
	parts, counted := map[string]uint64{}, fileSet{}
	inside := uint64(0)
	entries, _ := os.ReadDir(dir) // unreadable files count as outside
	for _, entry := range entries {
		name, path := entry.Name(), filepath.Join(dir, entry.Name())
		part := fmt.Sprintf("%q", path)
		switch {
		case name == ValuesFolder:
			part = "stored state"
		case name == SnapshotFolder:
			part = "snapshots"
		case name == historyFolder:
			part = "finished runs (history-bytes)"
		case strings.HasPrefix(name, "raft."):
			part = "the log"
		case strings.HasPrefix(name, asideFolder+"-"):
			part = "the set-aside folder " + part
		}
		_ = filepath.WalkDir(path, func(_ string, file fs.DirEntry, err error) error {
			if err == nil && file.Type().IsRegular() {
				bytes := counted.add(file)
				parts[part], inside = parts[part]+bytes, inside+bytes
			}
			return nil // the node deletes files meanwhile
		})
	}
	parts["files outside the data directory (such as local backups)"] = size - min(size, free+inside)
	var listed []string
	for _, part := range slices.SortedFunc(maps.Keys(parts), func(a, b string) int { return cmp.Or(cmp.Compare(parts[b], parts[a]), cmp.Compare(a, b)) }) {
		const maxListed, minListedShare = 6, 200
		if parts[part] > size/minListedShare && len(listed) < maxListed {
			listed = append(listed, fmt.Sprintf("%s for %s", clusterapi.Size(parts[part]), part))
		}
	}
	return fmt.Sprintf("the disk of %s has %s free, and uses %s", clusterapi.Size(size), clusterapi.Size(free), strings.Join(listed, ", "))
}

// fileSet contains the numbers of files' inodes. Checkpoints share their tables through hard links, which must count once.
type fileSet map[uint64]bool
