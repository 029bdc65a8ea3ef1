package valuestore

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// This file creates and shares the directories of the store.

// ErrNoCheckpoint means that the node doesn't have the values that a snapshot needs.
const ErrNoCheckpoint = clusterapi.SentinelError("this node doesn't have the stored state of the snapshot")

const (
	// checkpointName is the format of a checkpoint's directory. It contains the fields of the ID, and a serial number.
	checkpointName = "checkpoint-%d-%d-%016x.%d"
	// Directories with these prefixes are deleted at the next start.
	livePrefix, draftPrefix = "live-", "draft-"
)

// checkpoint is a complete and synced database that never changes. There can be several for the same values, and the
// newest replaces the others.
type checkpoint struct {
	id      state.ValuesID
	serial  uint64
	dir     string
	readers int
	// draftSerial is from the time when the rows began to arrive, or 0. It makes the erasures since then wait for the checkpoint.
	draftSerial uint64
	// keepUntil protects a received checkpoint until its snapshot arrives.
	keepUntil time.Time
	// verifiedUntil is set if the checkpoint was built from verified rows, and no live database shares its files. It is a
	// deadline, because the restore may never come, and erasure must be able to replace the checkpoint.
	verifiedUntil time.Time
}

// fileIndex knows the directories of a store, and why they are needed.
type fileIndex struct {
	snapshots raft.SnapshotStore
	pruning   chan struct{} // full while Prune runs

	mu               sync.Mutex
	lastSerial       uint64
	droppedSerial    uint64        // lastSerial at the latest call of DropReceived
	checkpoints      []*checkpoint // the oldest first
	holds            map[state.ValuesID]int
	valuesOfSnapshot map[string]state.ValuesID // by the ID of Raft's snapshot
	// hasUnreadableSnapshot is true from a start that couldn't read a snapshot until the next snapshot. No checkpoint is
	// deleted meanwhile, because the operator may repair that snapshot.
	hasUnreadableSnapshot bool
	// garbage contains the directories that have no use, and whose deletion hasn't succeeded yet.
	garbage []*checkpoint
	// serials contains the serial number of each live database and checkpoint that is on the disk.
	serials   map[uint64]bool
	mayDelete bool // whether a checkpoint may have lost its last use since the latest call of Prune
}

// newSerial returns the number for a new directory. The caller must call forgetSerial when the directory is gone.
func (x *fileIndex) newSerial() uint64 {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.lastSerial++
	x.serials[x.lastSerial] = true
	return x.lastSerial
}

func (x *fileIndex) forgetSerial(serial uint64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	delete(x.serials, serial)
}

// newest returns the latest checkpoint with the values id, or nil. The caller must hold mu.
func (x *fileIndex) newest(id state.ValuesID) *checkpoint {
	for _, c := range slices.Backward(x.checkpoints) {
		if c.id == id {
			return c
		}
	}
	return nil
}

// Hold keeps the checkpoint with the values id until release is called, even if the checkpoint is created later. exists
// reports whether it is there now. The zero ID needs no checkpoint, so it always exists.
func (s *Store) Hold(id state.ValuesID) (release func(), exists bool) {
	x := &s.files
	x.mu.Lock()
	defer x.mu.Unlock()
	x.holds[id]++
	return sync.OnceFunc(func() {
		x.mu.Lock()
		defer x.mu.Unlock()
		if x.holds[id]--; x.holds[id] == 0 {
			delete(x.holds, id)
		}
		x.mayDelete = true
	}), id.IsZero() || x.newest(id) != nil
}

// useCheckpoint returns the directory of the checkpoint with the values id, which stays until release is called.
func (s *Store) useCheckpoint(id state.ValuesID) (dir string, release func(), err error) {
	x := &s.files
	x.mu.Lock()
	defer x.mu.Unlock()
	c := x.newest(id)
	if c == nil {
		return "", nil, ErrNoCheckpoint
	}
	c.readers++
	return c.dir, func() {
		x.mu.Lock()
		defer x.mu.Unlock()
		c.readers--
		x.mayDelete = true
	}, nil
}

// Flush moves the earlier writes from memory to files. A checkpoint that follows then delays reads and writes only briefly.
func (s *Store) Flush(ctx context.Context) error {
	if err := s.refuseIfBroken(); err != nil {
		return err
	}
	r, err := s.Read(ctx)
	if err != nil || r.db == nil {
		return err
	}
	return r.db.run(func() error {
		defer r.Close()
		return r.db.flush(ctx)
	})
}

// Checkpoint starts to save the values of the newest state, whose ID is id. It doesn't block, and wait returns when the
// checkpoint is on the disk. The caller must call release when a snapshot has been stored, or will never be.
func (s *Store) Checkpoint(id state.ValuesID) (wait func(context.Context) error, release func()) {
	if id.IsZero() {
		return func(context.Context) error { return nil }, func() {}
	}
	release, _ = s.Hold(id)
	return s.startTask(func(state.View) error {
		if s.needsRepair() && s.files.isVerified(id) {
			return nil // links to the damaged files would replace the received checkpoint
		}
		if err := s.refuseIfBroken(); err != nil {
			return err
		}
		if s.needsRepair() {
			s.createDamageFile() // the previous snapshot may have had intact files
		}
		db := s.live.Load()
		if db == nil {
			return s.noteWrongValues(state.ErrWrongValues)
		}
		draft, err := s.saveLive(db, id, draftPrefix)
		if err != nil {
			return err
		}
		return s.publish(draft, &checkpoint{id: id})
	}), release
}

// saveLive writes a checkpoint of the live database to a new directory whose name begins with prefix. Only the writer may
// call it.
func (s *Store) saveLive(db *database, id state.ValuesID, prefix string) (dir string, err error) {
	dir = s.newPath(prefix)
	if err = db.seal(id); err == nil {
		err = db.Checkpoint(dir)
	}
	if isDamage(err) {
		db.noteDamage(err)
		err = s.damageError(err)
	}
	if err != nil {
		return "", fmt.Errorf("save the stored state: %w", err)
	}
	return dir, nil
}

// newPath returns an unused path in the store's directory. The name is random, because a reader can outlive its store.
func (s *Store) newPath(prefix string) string {
	return s.fs.PathJoin(s.dir, prefix+strings.ToLower(rand.Text()[:10]))
}

// publish turns a closed database into the checkpoint c, and sets its serial number and directory. After an error, it
// deletes the database.
func (s *Store) publish(draft string, c *checkpoint) error {
	x, id := &s.files, c.id
	c.serial = x.newSerial()
	c.dir = s.fs.PathJoin(s.dir, fmt.Sprintf(checkpointName, id.Changes, id.Bytes, id.Sum, c.serial))
	err := errors.Join(s.stop.err(), s.syncDir(draft))
	if err == nil {
		err = s.fs.Rename(draft, c.dir)
	}
	if err == nil {
		err = s.syncDir(s.dir)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("save the stored state: %w", err), s.fs.RemoveAll(draft), s.discard(c))
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	x.checkpoints, x.mayDelete = append(x.checkpoints, c), true
	return nil
}

// Restore replaces all values with the checkpoint of a snapshot, whose state is view. Readers keep their values.
// It returns [ErrNoCheckpoint], and changes nothing, if the store has never had the checkpoint. If the checkpoint is damaged
// and the node has peers, the live database is lost. After other errors, the store has stopped.
func (s *Store) Restore(view state.View) error {
	var db *database
	var damage error
	if id := view.ValuesID(); !id.IsZero() {
		var err error
		switch db, err = s.openCopy(id, asLive); {
		case err == nil:
		case s.cfg.HasPeers && (isDamage(err) || errors.Is(err, ErrNoCheckpoint) && id == s.lostAtStart):
			damage = err
		case errors.Is(err, ErrNoCheckpoint):
			return cmp.Or(s.stop.err(), err)
		default:
			s.fail(err)
			return s.stop.err()
		}
	}
	isRepair := s.files.takeVerified(view.ValuesID())
	var handOver sync.Once
	s.mu.Lock() // a read must get either the old state with the old database, or the new state with the new one
	s.view = func() state.View { return view }
	wait := s.startTaskLocked(func(state.View) error {
		handOver.Do(func() { s.replaceLive(db) })
		if p := s.spool.Load(); p != nil {
			p.fail(errStateReplaced)
		}
		if s.isLiveLost = false; damage != nil {
			s.loseLive(damage)
		} else if isRepair {
			s.forgetDamage(BrokenFile)
		}
		return nil
	})
	s.mu.Unlock()
	err := wait(context.Background())
	if db != nil {
		handOver.Do(db.release) // the store has stopped before the task
	}
	return err
}

// openCopy opens a new database with the files of a checkpoint, or an empty one for the zero ID. A live database is deleted
// when it is closed.
func (s *Store) openCopy(id state.ValuesID, r role) (*database, error) {
	prefix := draftPrefix
	if r == asLive {
		prefix = livePrefix
	}
	dir := s.newPath(prefix)
	err := s.createDir(dir)
	if err == nil && !id.IsZero() {
		err = s.linkCheckpoint(id, dir)
	}
	if err != nil {
		return nil, errors.Join(err, s.fs.RemoveAll(dir))
	}
	return s.openWritable(dir, id, r)
}

// openWritable opens the database in a new directory. After an error, it deletes the directory.
func (s *Store) openWritable(dir string, id state.ValuesID, r role) (*database, error) {
	db, err := s.openDatabase(dir, id, r)
	if err != nil {
		return nil, errors.Join(err, s.fs.RemoveAll(dir))
	}
	if r == asLive {
		serial := s.files.newSerial()
		db.onClose = func() { s.removeDraft(dir, serial) }
	}
	return db, nil
}

// moveToDraft moves a file into the draft directory dir, under a name that includes its former directory. It needs no sync, because
// a start deletes all drafts.
func (s *Store) moveToDraft(file, dir string) (path string, err error) {
	path = s.fs.PathJoin(dir, s.fs.PathBase(s.fs.PathDir(file))+"-"+s.fs.PathBase(file))
	return path, s.fs.Rename(file, path)
}

// createDir creates a directory in the store's directory, and the store's directory too.
func (s *Store) createDir(dir string) error {
	if err := s.fs.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return s.syncDir(s.fs.PathDir(s.dir))
}

func (s *Store) syncDir(path string) error {
	dir, err := s.fs.OpenDir(path)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

// linkCheckpoint fills dir with links to the tables of a checkpoint, and with copies of the other files, which pebble changes.
func (s *Store) linkCheckpoint(id state.ValuesID, dir string) error {
	source, release, err := s.useCheckpoint(id)
	if err != nil {
		return err
	}
	defer release()
	names, err := s.fs.List(source)
	for _, name := range names {
		if err != nil {
			break
		}
		from, to := s.fs.PathJoin(source, name), s.fs.PathJoin(dir, name)
		if strings.HasSuffix(name, tableSuffix) {
			err = s.linkOrCopy(from, to)
		} else {
			err = s.copyFile(from, to)
		}
	}
	return err
}

// linkOrCopy creates a hard link. It copies the file if the file system has no hard links.
func (s *Store) linkOrCopy(from, to string) error {
	s.progress.Add(1)
	linkErr := s.fs.Link(from, to)
	if linkErr == nil || errors.Is(linkErr, fs.ErrNotExist) || errors.Is(linkErr, fs.ErrExist) {
		return linkErr
	}
	if err := s.copyFile(from, to); err != nil {
		return err
	}
	s.copyWarning.Do(func() {
		s.cfg.Log.Warn("the file system of the data directory makes no hard links, so each snapshot and each start copies all stored state; "+
			"use another file system if you store much", "error", linkErr)
	})
	return nil
}

// copyFile copies a file, and syncs the copy.
func (s *Store) copyFile(from, to string) error {
	source, err := s.fs.Open(from)
	if err != nil {
		return err
	}
	defer func() { _ = source.Close() }()
	file, err := s.fs.Create(to, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	file = vfs.NewSyncingFile(file, vfs.SyncingFileOptions{BytesPerSync: bytesPerSync})
	for err == nil {
		_, err = io.CopyN(file, source, bytesPerSync)
		s.progress.Add(1)
	}
	if errors.Is(err, io.EOF) {
		err = file.Sync()
	}
	return errors.Join(err, file.Close())
}

// bytesPerSync limits the unsynced data of a new file, because the log would have to wait for one large sync.
const bytesPerSync = 512 << 10
