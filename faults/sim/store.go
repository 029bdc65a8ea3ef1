package sim

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/logstore/journal"
)

var errDiskFull = errors.New("no space left on device")

// disk contains the data that a node keeps when its process ends.
type disk struct {
	logs   *raft.InmemStore
	stable *raft.InmemStore
	// journals contains the data of the journal files. Log entries are written to them first, and later moved to logs.
	journals [journal.Files][]byte // guarded by mu

	mu          sync.Mutex
	snapshots   []*snapshot
	values      *valueFiles
	fault       diskFault
	accessEnded chan struct{} // closed when the process that uses the disk ends
}

// diskFault describes the current fault of a disk.
type diskFault struct {
	delay time.Duration // time that each write takes
	full  bool          // every write fails, including the current one
	// flaky, if not nil, decides randomly whether a write fails. In half of these cases, the data is written although
	// the write fails. This happens on real disks if only the last sync of a write fails.
	flaky *rand.Rand
}

func newDisk() *disk {
	return &disk{logs: raft.NewInmemStore(), stable: raft.NewInmemStore(), values: &valueFiles{MemFS: vfs.NewCrashableMem()}}
}

// open gives a new process access to the disk. The function onWrite is called for each log entry when the disk begins
// to write it.
func (d *disk) open(onWrite func(*raft.Log)) *openDisk {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.accessEnded = make(chan struct{})
	return &openDisk{disk: d, values: d.values, accessEnded: d.accessEnded, onWrite: onWrite, onWriteEnd: func(*raft.Log, bool) {}}
}

// endAccess ends the access of the process to the disk, so that nothing is stored that the process writes later. If
// keep is true, the disk completes the current write, and keeps a random part of the unsynced values.
func (o *openDisk) endAccess(keep bool) {
	o.disk.mu.Lock()
	defer o.disk.mu.Unlock()
	if !o.closed {
		o.closed, o.keepsCurrentWrite = true, keep
		close(o.accessEnded)
		keptPercent := 0
		if keep {
			keptPercent = []int{30, 70, 100}[o.crashSeed%3]
		}
		o.disk.values = o.values.afterCrash(keptPercent, o.crashSeed)
	}
}

// setFault sets the current fault of the disk.
func (d *disk) setFault(t diskFault) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.fault = t
}

// openDisk is the access of one process to a disk. It implements [raft.LogStore], [raft.StableStore] and
// [raft.SnapshotStore].
type openDisk struct {
	disk              *disk
	values            *valueFiles // after endAccess, they no longer belong to the disk
	crashSeed         uint64      // determines which unsynced values endAccess keeps
	accessEnded       chan struct{}
	onWrite           func(*raft.Log)                  // called when the write of an entry begins
	onWriteEnd        func(l *raft.Log, isStored bool) // called when an entry is stored, or lost in a crash
	minDelay          time.Duration                    // shortest time of a write
	closed            bool                             // guarded by disk.mu
	keepsCurrentWrite bool
}

func (o *openDisk) isClosed() bool {
	o.disk.mu.Lock()
	defer o.disk.mu.Unlock()
	return o.closed
}

// FirstIndex implements raft.LogStore.
func (o *openDisk) FirstIndex() (uint64, error) { return o.disk.logs.FirstIndex() }

// LastIndex implements raft.LogStore.
func (o *openDisk) LastIndex() (uint64, error) { return o.disk.logs.LastIndex() }

// GetLog implements raft.LogStore.
func (o *openDisk) GetLog(index uint64, log *raft.Log) error { return o.disk.logs.GetLog(index, log) }

// StoreLog implements raft.LogStore.
func (o *openDisk) StoreLog(log *raft.Log) error { return o.StoreLogs([]*raft.Log{log}) }

// StoreLogs implements raft.LogStore.
func (o *openDisk) StoreLogs(logs []*raft.Log) error {
	return o.write(func() error {
		copies := make([]*raft.Log, len(logs))
		for i, l := range logs {
			c := *l
			c.Data = append([]byte(nil), l.Data...)
			copies[i] = &c
		}
		return o.disk.logs.StoreLogs(copies)
	}, logs...)
}

// DeleteRange implements raft.LogStore.
func (o *openDisk) DeleteRange(low, high uint64) error {
	return o.write(func() error { return o.disk.logs.DeleteRange(low, high) })
}

// Set implements [raft.StableStore]. After endAccess has ended the access to the disk, it writes nothing and returns
// nil.
func (o *openDisk) Set(key, val []byte) error {
	if o.isClosed() {
		return nil
	}
	return o.write(func() error { return o.disk.stable.Set(key, val) })
}

// SetUint64 implements [raft.StableStore]. After endAccess has ended the access to the disk, it writes nothing and
// returns nil.
func (o *openDisk) SetUint64(key []byte, val uint64) error {
	if o.isClosed() {
		return nil
	}
	return o.write(func() error { return o.disk.stable.SetUint64(key, val) })
}

// write waits for the delay of the disk, and then calls do while it holds disk.mu. The current fault of the disk can
// make it fail. A write that begins after endAccess always fails.
func (o *openDisk) write(do func() error, logs ...*raft.Log) error {
	if o.isClosed() {
		return errDiskFull
	}
	before, after, delay := o.disk.nextWrite()
	if before {
		return errDiskFull
	}
	for _, l := range logs {
		o.onWrite(l)
	}
	if delay = max(delay, o.minDelay); delay > 0 {
		timer := time.NewTimer(delay)
		defer timer.Stop()
		select {
		case <-timer.C:
		case <-o.accessEnded:
		}
	}
	// Hold the lock during the write, so that the next process reads all of its data or none.
	o.disk.mu.Lock()
	defer o.disk.mu.Unlock()
	if isLost := o.closed && !o.keepsCurrentWrite; isLost || o.disk.fault.full {
		return errDiskFull
	}
	if err := do(); err != nil || !after {
		return err
	}
	return errDiskFull
}

// nextWrite returns the delay of the next write, and whether the write fails before or after the data is written.
func (d *disk) nextWrite() (before, after bool, delay time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	const kinds = 6 // a third of the writes fail: the cases 0 and 1 of 6
	if d.fault.flaky != nil {
		switch d.fault.flaky.IntN(kinds) {
		case 0:
			before = true
		case 1:
			after = true
		}
	}
	return before || d.fault.full, after, d.fault.delay
}

// Get implements raft.StableStore.
func (o *openDisk) Get(key []byte) ([]byte, error) { return o.disk.stable.Get(key) }

// GetUint64 implements raft.StableStore.
func (o *openDisk) GetUint64(key []byte) (uint64, error) { return o.disk.stable.GetUint64(key) }

// snapshot is a completely written snapshot of a node's state.
type snapshot struct {
	meta raft.SnapshotMeta
	data []byte
}

// Create implements raft.SnapshotStore.
func (o *openDisk) Create(version raft.SnapshotVersion, index, term uint64, configuration raft.Configuration,
	configurationIndex uint64, _ raft.Transport,
) (raft.SnapshotSink, error) {
	s := &snapshot{meta: raft.SnapshotMeta{
		Version: version, ID: time.Now().Format(time.RFC3339Nano), Index: index, Term: term,
		Configuration: configuration, ConfigurationIndex: configurationIndex,
	}}
	return &snapshotSink{disk: o, snapshot: s}, nil
}

// List implements [raft.SnapshotStore]. It returns up to two snapshots, the newest first.
func (o *openDisk) List() ([]*raft.SnapshotMeta, error) {
	o.disk.mu.Lock()
	defer o.disk.mu.Unlock()
	var out []*raft.SnapshotMeta
	for _, s := range slices.Backward(o.disk.snapshots) {
		meta := s.meta
		out = append(out, &meta)
	}
	return out, nil
}

// Open implements raft.SnapshotStore.
func (o *openDisk) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	o.disk.mu.Lock()
	defer o.disk.mu.Unlock()
	for _, s := range o.disk.snapshots {
		if s.meta.ID == id {
			meta := s.meta
			return &meta, io.NopCloser(bytes.NewReader(s.data)), nil
		}
	}
	return nil, nil, errors.New("no such snapshot")
}

// snapshotSink is a snapshot that a node is writing.
type snapshotSink struct {
	disk     *openDisk
	snapshot *snapshot
	closed   bool
}

// Write implements io.Writer.
func (s *snapshotSink) Write(b []byte) (int, error) {
	s.snapshot.data = append(s.snapshot.data, b...)
	return len(b), nil
}

// Close implements [io.Closer]. It adds the snapshot to the disk. Later calls do nothing, as with files.
func (s *snapshotSink) Close() error {
	if s.closed {
		return nil
	}
	s.closed = true
	return s.disk.write(func() error {
		d := s.disk.disk
		s.snapshot.meta.Size = int64(len(s.snapshot.data))
		d.snapshots = append(d.snapshots, s.snapshot)
		if len(d.snapshots) > 2 {
			d.snapshots = d.snapshots[1:]
		}
		return nil
	})
}

// ID implements raft.SnapshotSink.
func (s *snapshotSink) ID() string { return s.snapshot.meta.ID }

// Cancel implements raft.SnapshotSink.
func (*snapshotSink) Cancel() error { return nil }
