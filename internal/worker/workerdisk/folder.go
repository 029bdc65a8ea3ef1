package workerdisk

// This file opens and closes the folder of a key. The order of the steps keeps the promise after a crash between any two:
//
//  1. The lock comes before the question to the cluster. Otherwise, the previous holder could change the folder after the answer.
//  2. A kept folder gets the new fence before the cluster does. In the other order, a crash would make the only copy look older.
//     Both happen before the instance can write, so each copy without the instance's changes has a lower fence than the cluster.
//  3. The cluster gives up a SOFT folder before a new one is made, so the key can't return to the old files.
//  4. A new folder becomes complete on the disk before the cluster learns its ID, so the cluster never names half a clone.
//     No method runs until the cluster has the ID, so a folder that the cluster never knew contains only the work of load.
//     A HARD folder's record says so until the cluster has answered. So it can be discarded if the cluster has refused it.

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	grpcstatus "google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/text/naming"
	"github.com/limpet-dev/limpet/internal/text/shell"
)

const (
	// reportWaitAfter is how long a wait for a lock lasts before the cluster is told, so that a usual handover costs no commit.
	reportWaitAfter = 200 * time.Millisecond
	// reportWaitTimeout limits each report about a wait.
	reportWaitTimeout = time.Second
)

var (
	// ErrStale means that the worker no longer holds the key with the given fence. The attempt must stop, and report nothing.
	ErrStale = errors.New("the worker no longer holds the key")
	// ErrHardFolderLost is wrapped by the error for a HARD folder that is older or missing. A retry can't help.
	ErrHardFolderLost = errors.New("the key's HARD folder is not available")

	errOtherHome = errors.New("the cluster has another home for folders than before")
	errClosed    = errors.New("the folder is closed")
)

// Folder is the locked folder of one instance. Its methods are safe for use by multiple goroutines.
type Folder struct {
	// Path is the absolute path of the directory.
	Path string
	// IsNew is true if the directory is empty, and its first load hasn't run.
	IsNew bool

	dir keyDir
	key *limpetv1.FencedKey

	mu     sync.Mutex // not held during calls to the cluster
	lock   *fileLock  // nil after Close
	record record
	// isKnown is true if the cluster has confirmed that it stores the folder's ID.
	isKnown bool
}

// OpenFolder returns the folder of a key that the worker holds with the given fence. It waits for the key's lock until ctx
// ends. The error can be [ErrStale], or wrap [ErrHardFolderLost]; other errors are worth a retry.
//
// The caller must call [Folder.Close]. If the folder is new, it must call [Folder.Loaded] before any method runs.
func (d *Disk) OpenFolder(ctx context.Context, space, key string, fence int64) (*Folder, error) {
	if _, ok := d.cfg.Classes[space]; !ok {
		return nil, fmt.Errorf("the class %q has no folder in this worker", space)
	}
	fenced := &limpetv1.FencedKey{Space: space, Key: key, Fence: fence}
	if d.home.Load() == nil {
		if _, err := d.getFolder(ctx, fenced); err != nil {
			return nil, err
		}
	}
	for {
		f := &Folder{dir: keyDir{d, *d.home.Load(), naming.HashKey(space, key)}, key: fenced}
		err := f.takeLock(ctx)
		if err == nil {
			if err = f.choose(ctx); err == nil {
				f.Path = f.dir.folderPath(f.record.ID)
				return f, nil
			}
			f.dir.unlock(f.lock)
		}
		switch {
		case isOutOfSpace(err), isUnwritable(err), errors.Is(err, errOtherID):
			return nil, f.declineAfter(ctx, err)
		case !errors.Is(err, errOtherHome):
			return nil, err
		}
	}
}

// declineAfter is called if the disk has refused a change with the error problem. It asks the cluster to take the key to another disk,
// and returns [ErrStale] if the cluster has. That costs a SOFT key its folder, which it couldn't use. A HARD key stays.
func (f *Folder) declineAfter(ctx context.Context, problem error) error {
	f.dir.disk.expireProbe()
	current, err := f.dir.disk.getFolder(ctx, f.key)
	if err == nil && current.isFull && !current.GetHard() {
		err = f.put(ctx, &limpetv1.FolderChange{Operation: limpetv1.FolderChange_DECLINE, FolderId: current.GetFolderId()})
	}
	if errors.Is(err, ErrStale) {
		return err
	}
	return fmt.Errorf("open the key's folder on the disk %s: %w", f.dir.disk.id, problem)
}

// takeLock waits for the key's lock. During a long wait, the cluster knows the holder, for `limpet explain`.
func (f *Folder) takeLock(ctx context.Context) (err error) {
	report := func(ctx context.Context, holder string) error {
		ctx, cancel := context.WithTimeout(ctx, reportWaitTimeout)
		defer cancel()
		return f.put(ctx, &limpetv1.FolderChange{Operation: limpetv1.FolderChange_WAIT, Holder: holder})
	}
	var holder string
	var isReported bool
	nextReport := time.Now().Add(reportWaitAfter)
	f.lock, err = waitForLock(ctx, func() (*fileLock, error) { return f.dir.tryLock(ctx) }, func() error {
		if time.Now().Before(nextReport) {
			return nil
		}
		nextReport = time.Now().Add(reportWaitTimeout)
		if current := readHolder(f.dir.lockPath()); current != holder || !isReported {
			err := report(ctx, current)
			if errors.Is(err, ErrStale) {
				return err
			}
			holder, isReported = current, err == nil
		}
		return nil
	})
	if holder == "" || errors.Is(err, ErrStale) {
		return err
	}
	_ = report(context.WithoutCancel(ctx), "") // a failure only leaves an outdated explanation
	if err != nil {
		return fmt.Errorf("wait for the key's folder, which %s has locked: %w", holder, err)
	}
	return nil
}

// choose compares the key's folders on this disk with the cluster's record, and keeps one of them or creates a new one.
func (f *Folder) choose(ctx context.Context) error {
	d := f.dir.disk
	current, err := d.getFolder(ctx, f.key)
	if err != nil {
		return err
	}
	if current.GetHome() != f.dir.home {
		return errOtherHome
	}
	records, err := f.dir.readAll()
	if err != nil {
		return err
	}
	for _, r := range records {
		isCurrent := r.ID == current.GetFolderId() && current.GetDisk() == d.id && r.Fence >= current.GetFence()
		// The CREATE of an earlier instance with this fence has failed, or is still on its way.
		isUnconfirmed := current.GetFolderId() == "" && r.Fence == f.key.GetFence()
		if !r.isUsable() || (!isCurrent && !isUnconfirmed) {
			continue
		}
		exists, err := f.dir.hasDirectory(r.ID)
		switch {
		case err != nil:
			return err
		case exists && isCurrent:
			r.IsHard = current.GetHard() // the folder stays HARD at least until the cluster has learned that it is SOFT
			r.IsUnconfirmed = false
			return f.keep(ctx, r, limpetv1.FolderChange_KEEP)
		case exists:
			return f.keep(ctx, r, limpetv1.FolderChange_CREATE)
		}
	}
	switch id := current.GetFolderId(); {
	case id != "" && current.GetHard():
		return f.refuse(current.GetFolderResponse, records)
	case current.isFull:
		err = f.put(ctx, &limpetv1.FolderChange{Operation: limpetv1.FolderChange_DECLINE, FolderId: id})
	case id != "":
		err = f.put(ctx, &limpetv1.FolderChange{Operation: limpetv1.FolderChange_DROP, FolderId: id})
	}
	if err == nil {
		err = d.writeID(ctx)
	}
	if err != nil {
		return err
	}
	return f.create(records, current.GetNeedsLongPath())
}

// keep stores the new fence in an existing folder, and then in the cluster.
func (f *Folder) keep(ctx context.Context, r record, operation limpetv1.FolderChange_Operation) error {
	r.Fence, r.IsHard, r.UsedAt = max(r.Fence, f.key.GetFence()), f.dir.disk.isHard(r), time.Now().UTC()
	if err := f.dir.write(r, true); err != nil {
		return err
	}
	f.record = r
	if operation == limpetv1.FolderChange_CREATE { // the earlier instance may have failed before this step
		if err := f.syncPath(); err != nil {
			return err
		}
	}
	if err := f.put(ctx, &limpetv1.FolderChange{Operation: operation, FolderId: r.ID}); err != nil {
		return err
	}
	return f.markConfirmed()
}

// markConfirmed is called when the cluster has stored the folder's ID, and before any method runs. The caller must have f.mu, or be
// the only user of f.
func (f *Folder) markConfirmed() error {
	if confirmed := f.record; confirmed.IsUnconfirmed {
		confirmed.IsUnconfirmed = false
		if err := f.dir.write(confirmed, true); err != nil {
			return err
		}
		f.record = confirmed
	}
	f.isKnown = true
	return nil
}

// refuse returns the error for a HARD folder that this disk lacks. It sets older copies aside, so that they don't become
// current again when an older backup is restored.
func (f *Folder) refuse(current *limpetv1.GetFolderResponse, records []record) error {
	d := f.dir.disk
	found := "is missing in " + f.dir.path()
	if i := slices.IndexFunc(records, func(r record) bool { return r.ID == current.GetFolderId() }); i >= 0 {
		switch r, path := records[i], f.dir.folderPath(records[i].ID); {
		case r.isDamaged:
			found = "has a missing or damaged record, " + f.dir.recordPath(r.ID)
		case !r.isUsable() || r.Fence < current.GetFence():
			found = "is an older copy, " + path
		default:
			found = "is missing at " + path
		}
	}
	if current.GetDisk() != d.id {
		found, records = "belongs to the disk "+current.GetDisk(), nil
	}
	for _, r := range records {
		if r.isUsable() && r.Fence < current.GetFence() {
			r.IsHard = true
			if err := f.dir.setAside(r); err != nil {
				return err
			}
		}
	}
	return fmt.Errorf("%w: on the disk %s, it %s. If a volume with the newer files exists, run the disk's workers on that volume, and on no copy "+
		"of it. To continue with a new, empty folder instead, run `limpet disk forget %s --key %s`",
		ErrHardFolderLost, d.id, found, current.GetDisk(), shell.Quote(f.key.GetSpace()+"/"+f.key.GetKey()))
}

// create retires the key's other folders, and makes an empty one. The new folder needs no sync, because a crash discards it.
func (f *Folder) create(others []record, needsLongPath bool) error {
	for _, r := range others {
		var err error
		if r.isIncomplete() || r.IsUnconfirmed { // a CREATE with an earlier fence can't count anymore
			err = f.dir.moveToTrash(r.ID)
		} else if r.isUsable() {
			err = f.dir.setAside(r)
		}
		if err != nil {
			return err
		}
	}
	d := f.dir.disk
	id, err := f.dir.newID(needsLongPath)
	if err != nil {
		return err
	}
	f.IsNew, f.record = true, record{
		status:   status{IsHard: d.cfg.Classes[f.key.GetSpace()], Fence: f.key.GetFence(), UsedAt: time.Now().UTC()},
		identity: identity{ID: id, Class: f.key.GetSpace(), Key: f.key.GetKey()},
	}
	// The record comes first, because a directory without a record is never discarded.
	if err = f.dir.write(f.record, false); err == nil {
		err = f.dir.createDirectory(id)
	}
	if err != nil {
		_ = f.dir.moveToTrash(id) // the next sweep tries again
	}
	return err
}

// Loaded reports that the first load of a new folder has returned, and makes the folder the key's folder in the cluster.
// For a kept folder, it does nothing. After an error, which can be [ErrStale], no method may run. A repeated call is safe.
func (f *Folder) Loaded(ctx context.Context) error {
	// A complete HARD folder stays for some time. So if the key was deleted or has left during the load, or its tenant has no more room,
	// the folder must not become complete. Any other failure of this call is left to the next one.
	if f.IsNew && f.dir.disk.cfg.Classes[f.key.GetSpace()] {
		if _, err := f.dir.disk.getFolder(ctx, f.key); errors.Is(err, ErrStale) || grpcstatus.Code(err) == codes.ResourceExhausted {
			return err
		}
	}
	id, isKnown, err := f.markComplete()
	if isKnown || err != nil {
		return err
	}
	if err := f.put(ctx, &limpetv1.FolderChange{Operation: limpetv1.FolderChange_CREATE, FolderId: id}); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.lock == nil {
		return errClosed
	}
	return f.markConfirmed()
}

func (f *Folder) markComplete() (id string, isKnown bool, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.lock == nil {
		return "", false, errClosed
	}
	if f.isKnown {
		return f.record.ID, true, nil
	}
	exists, err := f.dir.hasDirectory(f.record.ID)
	if err != nil {
		return "", false, err
	}
	if !exists {
		return "", false, fmt.Errorf("load has removed the folder %s, or replaced it with a link or a file; change only its contents", f.Path)
	}
	complete := f.record
	if !complete.IsComplete {
		complete.IsComplete, complete.IsUnconfirmed, complete.UsedAt = true, complete.IsHard, time.Now().UTC()
	}
	if err := f.dir.write(complete, true); err != nil {
		return "", false, err
	}
	f.record = complete
	return complete.ID, false, f.syncPath()
}

// syncPath returns when the names that lead to the folder and its record are on the disk.
func (f *Folder) syncPath() error {
	return f.dir.disk.syncDirs(slices.Compact([]string{filepath.Dir(f.dir.folderPath(f.record.ID)), f.dir.path(), f.dir.homePath(), f.dir.disk.path})...)
}

// LockFile returns the open file that has the folder's lock, or nil after Close. The caller must not close it. Each copy of its
// descriptor, also in another process, keeps the folder locked after Close and after the end of this process.
func (f *Folder) LockFile() *os.File {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.lock == nil {
		return nil
	}
	f.lock.isShared.Store(true)
	return f.lock.file
}

// Close releases the lock, and discards a new folder whose first load hasn't completed. It doesn't wait for the deletion of
// the files, which [Disk.Run] does. Further calls do nothing.
func (f *Folder) Close() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.lock == nil {
		return
	}
	if f.record.IsComplete {
		f.record.UsedAt = time.Now().UTC()
		_ = f.dir.write(f.record, false) // the time only orders the deletions on a full disk
	} else if err := f.dir.moveToTrash(f.record.ID); err != nil {
		f.dir.disk.reportFailure(f.Path, err)
	}
	f.dir.unlock(f.lock)
	f.lock = nil
}

// ReopenFolder locks a folder again for an instance that has outlived the lock's process. It tries at least once, and then
// until ctx ends. It fails if another instance has had the folder in between, or the folder is gone. It doesn't call the cluster.
func (d *Disk) ReopenFolder(ctx context.Context, space, key string, fence int64, path string) (*Folder, error) {
	dir, id, isFound := d.findRecord(naming.HashKey(space, key), path)
	if !isFound {
		return nil, fmt.Errorf("%q is not a folder of the key %q on the disk %s, or was deleted", path, key, d.path)
	}
	lock, err := waitForLock(ctx, func() (*fileLock, error) { return dir.tryLock(ctx) }, nil)
	if err != nil {
		return nil, fmt.Errorf("lock the folder %s again: %w", path, err)
	}
	r, err := dir.read(id)
	var exists bool
	if err == nil {
		exists, err = dir.hasDirectory(id)
	}
	if err == nil && (!exists || r.isDamaged || r.isSetAside() || r.Fence != fence) {
		err = fmt.Errorf("the folder %s was used or deleted while it wasn't locked", path)
	}
	if err != nil {
		dir.unlock(lock)
		return nil, err
	}
	fenced := &limpetv1.FencedKey{Space: space, Key: key, Fence: fence}
	return &Folder{Path: path, IsNew: !r.IsComplete, dir: dir, key: fenced, lock: lock, record: r}, nil
}

// findRecord searches all homes for the record of the folder at path, among the records of the key with a hash.
func (d *Disk) findRecord(hash, path string) (dir keyDir, id string, isFound bool) {
	id = hash + "-" + filepath.Base(path)
	entries, _ := os.ReadDir(d.path)
	for _, entry := range entries {
		dir = keyDir{d, entry.Name(), hash}
		if homePattern.MatchString(dir.home) && namePattern.MatchString(dir.nameOf(id)) && dir.folderPath(id) == path {
			if _, err := os.Lstat(dir.recordPath(id)); err == nil {
				return dir, id, true
			}
		}
	}
	return dir, id, false
}

// currentFolder is the cluster's record of a key's folder. isFull is true if the request has reported the disk as full.
type currentFolder struct {
	*limpetv1.GetFolderResponse

	isFull bool
}

func (d *Disk) getFolder(ctx context.Context, key *limpetv1.FencedKey) (currentFolder, error) {
	space := d.measure(ctx)
	response, err := call(ctx, d, d.cfg.Cluster.GetFolder, &limpetv1.GetFolderRequest{Key: key, DiskSpace: space})
	if err != nil {
		return currentFolder{}, fmt.Errorf("ask the cluster for the key's folder: %w", err)
	}
	if response.GetIsStale() {
		return currentFolder{}, ErrStale
	}
	return currentFolder{response, space.GetShortage() != limpetv1.DiskSpace_NONE}, d.rememberHome(response.GetHome())
}

func (f *Folder) put(ctx context.Context, change *limpetv1.FolderChange) error {
	d := f.dir.disk
	response, err := call(ctx, d, d.cfg.Cluster.PutFolder, &limpetv1.PutFolderRequest{Key: f.key, Change: change})
	if err != nil {
		return fmt.Errorf("tell the cluster about the key's folder: %w", err)
	}
	if response.GetIsStale() {
		return ErrStale
	}
	return nil
}
