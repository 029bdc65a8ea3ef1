package workerdisk

// This file deletes folders. It must never destroy work by mistake, so these are the only reasons:
//
//   - The cluster reports the folder's ID as deleted, or its key as deleted after the folder's latest load (deleted_keys.go).
//     These are the only reasons for a HARD folder that a method can have used.
//   - The folder's first load never completed, or the cluster has never confirmed the folder, and doesn't know it.
//   - The folder is SOFT, and was set aside three days ago.
//   - The folder is SOFT, no instance has it, and the disk is nearly full.
//
// Each round begins with an answer of the cluster, and touches only the home in that answer. So a worker that is cut off, or
// is pointed at another cluster, changes nothing. "Not current" proves no deletion, because an older backup may have been
// restored. A HARD folder then even stays usable, for the case that a newer backup is restored next.
//
// The search takes no locks, so that it doesn't delay loads. Each finding is checked again under the key's lock. Only a folder
// that is set aside needs no lock: no instance has it or can get it, and the key's next instance may keep the lock for days.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

const (
	// pollInterval is the time between requests for the folders of deleted keys.
	pollInterval = 3 * time.Second
	// sweepInterval is the time between checks of all folders.
	sweepInterval = 10 * time.Minute
	// failedSweepInterval keeps a sweep that fails each time from loading the disk and the cluster.
	failedSweepInterval = time.Minute
	// lowSpaceInterval is the time between searches for folders to delete, while the disk stays nearly full.
	lowSpaceInterval = 30 * time.Second
	// checkTimeout limits a call to the cluster, during which a sweep can hold locks.
	checkTimeout = 5 * time.Second
	// checkBatch is the number of folders in one request. It also limits the locks that a sweep holds at once.
	checkBatch = 250

	setAsideLifetime = 72 * time.Hour
	// unconfirmedLifetime is far longer than a CREATE can be on its way.
	unconfirmedLifetime = 10 * time.Minute
	// maxReportedPaths limits the paths that one process names in warnings.
	maxReportedPaths = 100
)

// localFolder is a folder that a search has found.
type localFolder struct {
	record

	dir keyDir
}

// Run cleans up until ctx ends. It removes the folders of deleted keys within seconds, and checks all folders at the start
// and every ten minutes.
func (d *Disk) Run(ctx context.Context) {
	var nextSweep, nextSpaceSearch time.Time
	for !d.isKilled.Load() {
		home, err := d.removeDeletedFolders(ctx)
		if err == nil && !time.Now().Before(nextSweep) {
			interval := sweepInterval
			if err = d.checkAllFolders(ctx, home); err != nil {
				interval = failedSweepInterval
			}
			nextSweep = time.Now().Add(interval)
		}
		if err == nil && !time.Now().Before(nextSpaceSearch) && d.needsSpace(ctx) {
			err = d.freeSpace(ctx, home)
			nextSpaceSearch = time.Now().Add(lowSpaceInterval)
		}
		if err != nil && ctx.Err() == nil {
			d.cfg.Logger.Debug("failed to clean up the disk", "error", err) // the worker reports outages of the cluster itself
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(pollInterval):
		}
	}
}

// Sweep does all steps of [Disk.Run] once. It returns an error if the cluster doesn't answer. Failures with single folders
// are only logged.
func (d *Disk) Sweep(ctx context.Context) error {
	home, err := d.removeDeletedFolders(ctx)
	if err == nil {
		err = d.checkAllFolders(ctx, home)
	}
	if err == nil && d.needsSpace(ctx) {
		err = d.freeSpace(ctx, home)
	}
	return err
}

// check calls CheckFolders with a new measurement of the disk. It fails if the request is about another home than the cluster's.
// It also fails if the directory has become another disk, because the answer would call all folders of that disk outdated.
func (d *Disk) check(ctx context.Context, request *limpetv1.CheckFoldersRequest) (*limpetv1.CheckFoldersResponse, error) {
	request.DiskSpace = d.measure(ctx)
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	response, err := call(ctx, d, d.cfg.Cluster.CheckFolders, request)
	if err != nil {
		return nil, fmt.Errorf("ask the cluster which folders are needed: %w", err)
	}
	if err := d.rememberHome(response.GetHome()); err != nil {
		return nil, err
	}
	if request.GetHome() != "" && request.GetHome() != response.GetHome() {
		return nil, errOtherHome
	}
	if request.GetDiskSpace().GetShortage() == limpetv1.DiskSpace_REPLACED {
		return nil, errOtherID
	}
	return response, nil
}

// removeDeletedFolders removes the folders of deleted keys, confirms that, and returns the cluster's home.
func (d *Disk) removeDeletedFolders(ctx context.Context) (home string, err error) {
	var removed []string
	for {
		after := d.deletions.position()
		response, err := d.check(ctx, &limpetv1.CheckFoldersRequest{Home: home, Removed: removed, DeletedAfter: &after})
		if err != nil {
			return "", err
		}
		confirmed := removed
		home, removed = response.GetHome(), nil
		hasMoreKeys := d.removeFoldersOfDeletedKeys(ctx, after, response)
		for _, id := range response.GetDeleted() {
			if !slices.Contains(confirmed, id) && d.removeDeletedFolder(ctx, home, id) {
				removed = append(removed, id)
			}
		}
		d.emptyTrash(ctx, home, false)
		if len(removed) == 0 && !hasMoreKeys {
			return home, nil
		}
	}
}

// removeDeletedFolder reports whether the disk no longer has the folder. It doesn't wait for an instance that still has it.
func (d *Disk) removeDeletedFolder(ctx context.Context, home, id string) bool {
	hash, name, _ := strings.Cut(id, "-")
	if !hashPattern.MatchString(hash) || !namePattern.MatchString(name) {
		return true
	}
	dir := keyDir{d, home, hash}
	if info, err := os.Lstat(dir.path()); err != nil || !info.IsDir() {
		return err == nil || errors.Is(err, fs.ErrNotExist)
	}
	records, err := dir.readAll()
	if err != nil {
		d.reportFailure(dir.path(), err)
		return false
	}
	i := slices.IndexFunc(records, func(r record) bool { return r.ID == id })
	return i < 0 || localFolder{records[i], dir}.removeIf(ctx, func(record) bool { return true })
}

// removeIf moves the folder to the trash if no instance has it, and if its record meets the condition under the lock.
// It reports whether it has done so.
func (f localFolder) removeIf(ctx context.Context, condition func(record) bool) bool {
	lock, err := f.dir.tryLock(ctx)
	if err == nil {
		defer f.dir.unlock(lock)
	} else if f.isSetAside() && errors.Is(err, errLocked) {
		err = nil
	}
	var r record
	if err == nil {
		r, err = f.dir.read(f.ID)
	}
	if err == nil {
		if !condition(r) {
			return false
		}
		err = f.dir.moveToTrash(f.ID)
	}
	f.dir.disk.reportFailure(f.path(), err)
	return err == nil
}

func (f localFolder) path() string { return f.dir.folderPath(f.ID) }

// isGone reports whether nothing is left of the folder but its record, for example because a person has removed it.
func (f localFolder) isGone() bool {
	_, err := os.Lstat(f.path())
	return errors.Is(err, fs.ErrNotExist)
}

// findFolders calls visit for each folder of a home, until visit fails. It also removes the directories of keys without folders.
func (d *Disk) findFolders(ctx context.Context, home string, visit func(localFolder) error) error {
	entries, err := os.ReadDir(filepath.Join(d.path, home))
	d.reportFailure(filepath.Join(d.path, home), err)
	for _, entry := range entries {
		if err := ctx.Err(); err != nil {
			return err
		}
		if !entry.IsDir() || !hashPattern.MatchString(entry.Name()) {
			continue
		}
		dir := keyDir{d, home, entry.Name()}
		records, err := dir.readAll()
		d.reportFailure(dir.path(), err)
		if err == nil && len(records) == 0 {
			if lock, err := dir.tryLock(ctx); err == nil {
				dir.unlock(lock)
			}
		}
		for _, r := range records {
			if err := visit(localFolder{r, dir}); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkAllFolders discards incomplete folders, sets outdated SOFT folders aside, and deletes them after three days.
func (d *Disk) checkAllFolders(ctx context.Context, home string) error {
	d.reportOtherHomes(home)
	var batch []localFolder
	err := d.findFolders(ctx, home, func(f localFolder) (err error) {
		switch {
		case f.isUsable(), f.IsComplete && d.isHard(f.record):
			if batch = append(batch, f); len(batch) == checkBatch {
				err, batch = d.setAsideOutdated(ctx, home, batch), nil
			}
		case f.isIncomplete():
			f.removeIf(ctx, record.isIncomplete)
		case f.isDamaged:
			f.removeIf(ctx, func(r record) bool {
				isGone := f.isGone()
				if r.isDamaged && !isGone {
					d.warnOnce(f.path(), "a folder has a missing or damaged record, so it is not used; remove it if you don't need its files")
				}
				return r.isDamaged && isGone
			})
		case time.Since(f.SetAsideAt) >= setAsideLifetime:
			f.removeIf(ctx, func(r record) bool { return r.isSetAside() && !d.isHard(r) })
		}
		return err
	})
	if err == nil {
		err = d.setAsideOutdated(ctx, home, batch)
	}
	d.emptyTrash(ctx, home, true)
	return err
}

// setAsideOutdated asks the cluster about complete folders. It sets the outdated SOFT ones aside, and logs the HARD ones.
// It asks a second time with the locks, because an instance may have been about to report its new folder.
func (d *Disk) setAsideOutdated(ctx context.Context, home string, folders []localFolder) error {
	suspects, err := d.findOutdated(ctx, home, folders)
	if err != nil {
		return err
	}
	var locked []localFolder
	locks := map[keyDir]*fileLock{}
	defer func() {
		for dir, lock := range locks {
			dir.unlock(lock)
		}
	}()
	for _, f := range suspects {
		if f.isSetAside() {
			locked = append(locked, f)
			continue
		}
		if locks[f.dir] == nil {
			lock, err := f.dir.tryLock(ctx)
			if err != nil {
				d.reportFailure(f.path(), err)
				continue
			}
			locks[f.dir] = lock
		}
		r, err := f.dir.read(f.ID)
		d.reportFailure(f.path(), err)
		if r.isUsable() {
			locked = append(locked, localFolder{r, f.dir})
		}
	}
	outdated, err := d.findOutdated(ctx, home, locked)
	for _, f := range outdated {
		switch {
		case f.isGone():
			d.reportFailure(f.path(), f.dir.moveToTrash(f.ID))
		case f.IsUnconfirmed:
			if time.Since(f.UsedAt) >= unconfirmedLifetime {
				d.reportFailure(f.path(), f.dir.moveToTrash(f.ID))
			}
		case d.isHard(f.record):
			d.warnOnce(f.path(), "the cluster doesn't know this HARD folder as its key's folder on this disk; it stays, "+
				"because it may be the only copy of its files", "class", f.Class, "key", f.Key)
		default:
			d.reportFailure(f.path(), f.dir.setAside(f.record))
		}
	}
	return err
}

// findOutdated returns the folders that aren't their key's folder on this disk. It omits the folders of deleted keys, which
// the next poll removes.
func (d *Disk) findOutdated(ctx context.Context, home string, folders []localFolder) ([]localFolder, error) {
	if len(folders) == 0 {
		return nil, nil
	}
	request := &limpetv1.CheckFoldersRequest{Home: home}
	for _, f := range folders {
		request.Folders = append(request.Folders, &limpetv1.LocalFolder{Space: f.Class, Key: f.Key, FolderId: f.ID})
	}
	response, err := d.check(ctx, request)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(folders, func(f localFolder) bool {
		return !slices.Contains(response.GetNotCurrent(), f.ID) || slices.Contains(response.GetDeleted(), f.ID)
	}), nil
}

// freeSpace deletes SOFT folders until the disk has enough space: first the folders that are set aside, then the longest unused.
// The cluster learns of a deletion when the key returns.
func (d *Disk) freeSpace(ctx context.Context, home string) error {
	var setAside, usable []localFolder
	err := d.findFolders(ctx, home, func(f localFolder) error {
		switch {
		case !f.IsComplete || d.isHard(f.record):
		case f.isSetAside():
			setAside = append(setAside, f)
		default:
			usable = append(usable, f)
		}
		return nil
	})
	if err != nil {
		return err
	}
	slices.SortStableFunc(setAside, func(a, b localFolder) int { return a.SetAsideAt.Compare(b.SetAsideAt) })
	slices.SortFunc(usable, func(a, b localFolder) int { return cmp.Or(a.UsedAt.Compare(b.UsedAt), cmp.Compare(a.Fence, b.Fence)) })
	for _, f := range slices.Concat(setAside, usable) {
		if ctx.Err() != nil || !d.needsSpace(ctx) {
			return ctx.Err()
		}
		if f.removeIf(ctx, func(r record) bool { return r.IsComplete && !d.isHard(r) && r.UsedAt.Equal(f.UsedAt) }) {
			d.cfg.Logger.Info("deleted a SOFT folder, because the disk is nearly full", "class", f.Class, "key", f.Key)
			d.emptyTrash(ctx, home, false)
		}
	}
	if d.needsSpace(ctx) {
		d.warnOnce(d.path, "the disk is nearly full, so SOFT folders are deleted soon after their instances have closed")
	}
	return nil
}

// emptyTrash deletes the files of removed folders. Unless retriesFailures is set, it skips the folders whose failure is in the log.
func (d *Disk) emptyTrash(ctx context.Context, home string, retriesFailures bool) {
	trash := filepath.Join(d.path, home, trashName)
	if info, err := os.Lstat(trash); err != nil || !info.IsDir() {
		return
	}
	entries, err := os.ReadDir(trash)
	d.reportFailure(trash, err)
	for _, entry := range entries {
		path := filepath.Join(trash, entry.Name())
		if ctx.Err() == nil && (retriesFailures || !d.isReported(path)) {
			d.reportFailure(path, d.change(func() error { return RemoveTree(path) }))
		}
	}
}

// RemoveTree is like [os.RemoveAll], and follows no link either. It also deletes the contents of read-only
// directories, such as Go's module cache. A process that is still running could replace a directory with a link, so
// [os.Root] confines the changes of modes.
func RemoveTree(path string) error {
	if os.RemoveAll(path) == nil {
		return nil
	}
	parent, name := filepath.Dir(path), filepath.Base(path)
	root, err := os.OpenRoot(parent)
	if err != nil {
		return err
	}
	defer func() { _ = root.Close() }()
	_ = filepath.WalkDir(path, func(inner string, entry fs.DirEntry, walkErr error) error {
		if relative, err := filepath.Rel(parent, inner); err == nil && walkErr == nil && entry.IsDir() {
			_ = root.Chmod(relative, 0o700)
		}
		return nil // RemoveAll reports what remains
	})
	return root.RemoveAll(name)
}

func (d *Disk) reportOtherHomes(home string) {
	entries, _ := os.ReadDir(d.path)
	for _, entry := range entries {
		if entry.Name() != home && homePattern.MatchString(entry.Name()) {
			d.warnOnce(filepath.Join(d.path, entry.Name()), "the disk has folders of another cluster or tenant, which this worker never uses or deletes")
		}
	}
}

// reportFailure logs an error of the disk. It ignores nil, and the errors that other processes on the disk cause by their usual work.
func (d *Disk) reportFailure(path string, err error) {
	if err != nil && !errors.Is(err, errLocked) && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, ErrKilled) {
		d.warnOnce(path, "failed to clean up a directory of the disk", "error", err)
	}
}

// warnOnce logs at most one warning for each path, and for at most maxReportedPaths paths.
func (d *Disk) warnOnce(path, text string, attributes ...any) {
	d.mu.Lock()
	_, isReported := d.reported[path]
	count := len(d.reported)
	if !isReported && count <= maxReportedPaths {
		d.reported[path] = struct{}{}
	}
	d.mu.Unlock()
	switch {
	case isReported || count > maxReportedPaths:
	case count == maxReportedPaths:
		d.cfg.Logger.Warn("more folders need attention, but the log names no more until the worker restarts", "disk", d.path)
	default:
		d.cfg.Logger.Warn(text, append(attributes, "path", path)...)
	}
}

func (d *Disk) isReported(path string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	_, ok := d.reported[path]
	return ok
}
