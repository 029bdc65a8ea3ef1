package workerdisk

// This file reads and changes the directory of one key: its lock, its records and its folders.

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/internal/text/naming"
)

const (
	lockName     = "lock"
	recordSuffix = ".json"
	// shortNameDigits works where names ignore case. longNameBytes is the length of a name with a long path.
	shortNameDigits = "0123456789abcdefghjkmnpqrstvwxyz"
	longNameBytes   = 16
	homePrefixBytes = 4
	// statusBytes is the space for the changing fields at the start of a record. It lies within the first sector.
	statusBytes = 192
)

var (
	hashPattern = regexp.MustCompile(`^[0-9a-f]{40}$`)
	namePattern = regexp.MustCompile(`^([0-9a-f]{16}|[0-9a-z]{12})$`)
)

// record describes one folder. Later releases must be able to read it.
type record struct {
	status
	identity

	// isDamaged is true if the file is missing or malformed. Only ID is set then. Such a folder may contain work, so it is
	// neither used nor discarded.
	isDamaged bool
}

// status contains the fields of a record that change.
type status struct {
	// IsComplete is true after the folder's first load has returned.
	IsComplete bool `json:"complete"`
	IsHard     bool `json:"hard"`
	// IsUnconfirmed is true for a complete HARD folder until the cluster has confirmed its CREATE. No method has used it yet.
	IsUnconfirmed bool `json:"unconfirmed,omitzero"`
	// Fence is the key's fence at the latest load.
	Fence  int64     `json:"fence"`
	UsedAt time.Time `json:"used_at"`
	// SetAsideAt is set when the folder is found to be outdated. No instance gets it afterwards, and the record stays as it is.
	SetAsideAt time.Time `json:"set_aside_at,omitzero"`
}

type identity struct {
	ID    string `json:"id"`
	Class string `json:"class"` // with its namespace
	Key   string `json:"key"`
}

func (r record) isSetAside() bool { return !r.SetAsideAt.IsZero() }

func (r record) isUsable() bool { return r.IsComplete && !r.isSetAside() }

func (r record) isIncomplete() bool { return !r.IsComplete && !r.isDamaged }

// encode returns one line of JSON. Its length and all bytes after statusBytes are the same for each status.
func (r record) encode() ([]byte, error) {
	head, err := json.Marshal(r.status)
	if err != nil {
		return nil, err
	}
	var tail bytes.Buffer
	encoder := json.NewEncoder(&tail)
	encoder.SetEscapeHTML(false) // people search for the key
	if err := encoder.Encode(r.identity); err != nil {
		return nil, err
	}
	head[len(head)-1] = ','
	return fmt.Appendf(nil, "%-*s%s", statusBytes, head, tail.Bytes()[1:]), nil
}

// keyDir is the directory of one key. It need not exist.
type keyDir struct {
	disk       *Disk
	home, hash string
}

func (k keyDir) homePath() string { return filepath.Join(k.disk.path, k.home) }

func (k keyDir) path() string { return filepath.Join(k.homePath(), k.hash) }

func (k keyDir) lockPath() string { return filepath.Join(k.path(), lockName) }

// longPath returns the path of a folder of release 0.4.0, or of the link to a folder with a short path.
func (k keyDir) longPath(id string) string { return filepath.Join(k.path(), k.nameOf(id)) }

func (k keyDir) recordPath(id string) string { return k.longPath(id) + recordSuffix }

func (k keyDir) folderPath(id string) string {
	if naming.HasShortPath(id) {
		return filepath.Join(shortPathsOf(k.disk.path, k.home), k.nameOf(id))
	}
	return k.longPath(id)
}

func (k keyDir) nameOf(id string) string { return strings.TrimPrefix(id, k.hash+"-") }

// shortPathsOf returns the directory of a home's folders with short paths. Several homes can have the same one.
func shortPathsOf(disk, home string) string { return filepath.Join(disk, home[:homePrefixBytes]) }

// newID returns the ID for a new folder.
func (k keyDir) newID(needsLongPath bool) (string, error) {
	digits, size := shortNameDigits, naming.ShortFolderNameBytes
	if needsLongPath {
		digits, size = hexDigits, longNameBytes
	}
	for {
		name, err := k.disk.randomName(digits, size)
		id := k.hash + "-" + name
		if _, missing := os.Lstat(k.folderPath(id)); err != nil || missing != nil { // a record must never lead to another key's folder
			return id, err
		}
	}
}

// createDirectory creates the directory of a folder that has its record.
func (k keyDir) createDirectory(id string) error {
	return k.disk.change(func() error {
		path := k.folderPath(id)
		if naming.HasShortPath(id) {
			if err := ensureDirectory(filepath.Dir(path)); err != nil {
				return err
			}
			target, _ := filepath.Rel(k.path(), path) // both are absolute
			_ = os.Symlink(target, k.longPath(id))    // Windows allows links only to some users
		}
		return os.Mkdir(path, directoryMode)
	})
}

// tryLock takes the key's lock, and creates the directory if necessary. It returns errLocked if the lock is taken.
func (k keyDir) tryLock(ctx context.Context) (*fileLock, error) {
	err := k.disk.change(func() error { return ensureDirectory(k.path()) })
	if errors.Is(err, fs.ErrNotExist) {
		if err = k.disk.createHome(ctx, k.home); err == nil {
			err = k.disk.change(func() error { return ensureDirectory(k.path()) })
		}
	}
	if err != nil {
		return nil, err
	}
	lock, err := k.disk.tryLock(k.lockPath())
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errLocked // the lock's holder has just removed the empty directory
	}
	return lock, err
}

// ensureDirectory creates a directory, unless it exists. It accepts no link to one.
func ensureDirectory(path string) error {
	if err := os.Mkdir(path, directoryMode); !errors.Is(err, fs.ErrExist) {
		return err
	}
	if info, err := os.Lstat(path); err == nil && !info.IsDir() {
		return fmt.Errorf("%s is a link or a file, but must be a directory", path)
	}
	return nil
}

// unlock releases the key's lock. If the key has no folder, it also removes the directory.
func (k keyDir) unlock(lock *fileLock) {
	if lock.isShared.Load() { // only a new lock proves that no copy is left
		lock.release()
		var err error
		if lock, err = k.disk.tryLock(k.lockPath()); err != nil {
			return
		}
	}
	if entries, err := os.ReadDir(k.path()); err != nil || len(entries) > 1 {
		lock.release()
		return
	}
	lock.remove()
	_ = k.disk.change(func() error { return os.Remove(k.path()) }) // it fails if the next holder has created its lock file
}

// readAll returns the records of all folders of the key. Without the lock, a record that is being written can look damaged.
func (k keyDir) readAll() ([]record, error) {
	entries, err := os.ReadDir(k.path())
	if err != nil {
		return nil, err
	}
	var records []record
	for _, entry := range entries {
		name := strings.TrimSuffix(entry.Name(), recordSuffix)
		id := k.hash + "-" + name
		if !namePattern.MatchString(name) || slices.ContainsFunc(records, func(r record) bool { return r.ID == id }) {
			continue
		}
		r, err := k.read(id)
		if err != nil {
			return nil, err
		}
		records = append(records, r)
	}
	return records, nil
}

// read returns the record of a folder. An error of the disk is returned as such, because it doesn't prove any damage.
func (k keyDir) read(id string) (record, error) {
	data, err := os.ReadFile(k.recordPath(id))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return record{}, err
	}
	// A record that lacks these fields must not look incomplete or SOFT.
	r := record{status: status{IsComplete: true, IsHard: true}}
	if json.Unmarshal(data, &r) != nil || r.ID != id || naming.HashKey(r.Class, r.Key) != k.hash {
		r = record{identity: identity{ID: id}, isDamaged: true}
	}
	return r, nil
}

// write stores a record. The caller must have the lock.
//
// It overwrites the file in place. Only bytes of the first sector change, which a disk writes completely or not at all. A new
// file and a rename would need a second sync at each load, and would fail on a full disk.
func (k keyDir) write(r record, isDurable bool) error {
	data, err := r.encode()
	if err != nil {
		return err
	}
	return k.disk.changeWithReserve(func() (err error) {
		file, err := os.OpenFile(k.recordPath(r.ID), os.O_WRONLY|os.O_CREATE, 0o600)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, file.Close()) }()
		if _, err := file.Write(data); err != nil {
			return err
		}
		info, err := file.Stat()
		if err == nil && info.Size() > int64(len(data)) { // a person has edited the file
			err = file.Truncate(int64(len(data)))
		}
		if err == nil && isDurable && !k.disk.cfg.SkipsSync {
			err = file.Sync()
		}
		return err
	})
}

// statFolder describes a folder. A folder is missing if its parent is a link, which could lead out of the disk.
func (k keyDir) statFolder(id string) (fs.FileInfo, error) {
	path := k.folderPath(id)
	if parent, err := os.Lstat(filepath.Dir(path)); err == nil && !parent.IsDir() {
		return nil, &fs.PathError{Op: "lstat", Path: path, Err: fs.ErrNotExist}
	}
	return os.Lstat(path)
}

// hasDirectory reports whether the directory of a folder exists. A link doesn't count.
func (k keyDir) hasDirectory(id string) (bool, error) {
	info, err := k.statFolder(id)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil && info.IsDir(), err
}

// setAside marks a folder as outdated for good. The caller must have the lock.
func (k keyDir) setAside(r record) error {
	r.SetAsideAt, r.IsHard = time.Now().UTC(), k.disk.isHard(r)
	if err := k.write(r, true); err != nil {
		return err
	}
	text := "set aside an outdated SOFT folder, which is deleted after three days"
	if r.IsHard {
		text = "set aside an outdated HARD folder" // its key may have been deleted, so only a sweep warns
	}
	k.disk.cfg.Logger.Info(text, "class", r.Class, "key", r.Key, "path", k.folderPath(r.ID))
	return nil
}

// moveToTrash removes a folder from its key in one step, so that a crash can't leave half a folder that looks complete. The
// slow deletion of the files then needs no lock. The caller must have the lock, unless the folder is set aside.
func (k keyDir) moveToTrash(id string) error {
	path, trash := k.folderPath(id), filepath.Join(k.homePath(), trashName)
	err := k.disk.changeWithReserve(func() error {
		info, err := k.statFolder(id)
		if err != nil {
			return err
		}
		if info.IsDir() && info.Mode().Perm()&0o200 == 0 {
			_ = os.Chmod(path, 0o700) //nolint:gosec // a read-only directory can't get another parent
		}
		if err := os.MkdirAll(trash, directoryMode); err != nil {
			return err
		}
		if err := os.Rename(path, filepath.Join(trash, id)); err != nil {
			return err
		}
		return k.disk.syncDirs(filepath.Dir(path))
	})
	switch {
	case isOutOfSpace(err): // even a new name needs space. Without its record, half a folder counts as damaged, and is never used.
		return k.disk.change(func() error {
			if err := removeIfExists(k.recordPath(id)); err != nil {
				return err
			}
			_ = k.disk.syncDirs(k.path()) // it can need space too
			if err := RemoveTree(path); err != nil {
				return err
			}
			return RemoveTree(k.longPath(id))
		})
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return err
	}
	// A program that follows links, such as scp, replaces the link with a copy of the folder. If the folder is missing, that copy stays.
	removeLink := removeIfExists
	if err == nil {
		removeLink = RemoveTree
	}
	return k.disk.change(func() error { return errors.Join(removeLink(k.longPath(id)), removeIfExists(k.recordPath(id))) })
}

func removeIfExists(path string) error {
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// isHard reports whether a folder was HARD at its latest load, or its class is HARD in this worker.
func (d *Disk) isHard(r record) bool { return r.IsHard || d.cfg.Classes[r.Class] }
