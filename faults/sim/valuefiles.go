package sim

import (
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/limpet-dev/limpet/cluster/logstore"
)

// valueFiles is the file system in which one process keeps the values of stored keys. The next process gets a copy.
type valueFiles struct {
	*vfs.MemFS

	// linking keeps Link and afterCrash apart. MemFS.Link takes a read lock twice, so CrashClone in between would deadlock.
	linking sync.Mutex
}

// Link implements vfs.FS.
func (f *valueFiles) Link(from, to string) error {
	f.linking.Lock()
	defer f.linking.Unlock()
	return f.MemFS.Link(from, to)
}

// afterCrash returns a copy with all synced data, and with the given percentage of the other blocks and directory entries.
func (f *valueFiles) afterCrash(keptPercent int, seed uint64) *valueFiles {
	f.linking.Lock()
	defer f.linking.Unlock()
	random := rand.New(rand.NewPCG(seed, 0)) //nolint:gosec // repeatable on purpose
	return &valueFiles{MemFS: f.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: keptPercent, RNG: random})}
}

// faultyFiles applies the faults of a disk to the syncs of tables, and of the folder that contains the checkpoints. So a
// crash can interrupt a checkpoint on a slow disk. Other syncs have no faults, because synctest would hang: pebble holds
// mutexes during some of them, and its goroutine never ends after an error in the manifest.
type faultyFiles struct {
	vfs.FS

	disk      *openDisk
	onReceive func() // called when the node begins a table with values from another node
	onDamage  func() // called when the node records damage
}

// Create implements vfs.FS.
func (f *faultyFiles) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := f.FS.Create(name, category)
	if f.PathBase(name) == "damaged" {
		f.onDamage()
	}
	if err != nil || !strings.HasSuffix(name, ".sst") {
		return file, err
	}
	if strings.HasPrefix(f.PathBase(name), "received-") {
		f.onReceive()
	}
	return faultyFile{file, f.disk}, nil
}

// OpenDir implements vfs.FS.
func (f *faultyFiles) OpenDir(name string) (vfs.File, error) {
	dir, err := f.FS.OpenDir(name)
	if err != nil || name != logstore.ValuesFolder {
		return dir, err
	}
	return faultyFile{dir, f.disk}, nil
}

type faultyFile struct {
	vfs.File

	disk *openDisk
}

// Sync implements vfs.File.
func (f faultyFile) Sync() error {
	err := f.disk.write(f.File.Sync)
	if err != nil {
		time.Sleep(10 * time.Millisecond) // pebble repeats a failed flush at once, so virtual time would stand still
	}
	return err
}

// SyncData implements vfs.File.
func (f faultyFile) SyncData() error { return f.Sync() }
