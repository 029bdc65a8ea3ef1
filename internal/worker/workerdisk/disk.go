// Package workerdisk keeps the folders of keys on a worker's disk. Go workers, the companion and the simulator use it.
//
// It promises that a folder has the files that the key's previous instance left there, or else is empty and new. The cluster
// and the folder's record both store the folder's random ID and the fence of its latest load. A clone or a rolled-back
// copy of the disk has another ID or a lower fence, so it is never handed to an instance. folder.go argues the order of the
// steps, cleanup.go has the rules for deleting, and space.go notices a full disk.
//
// A disk has this layout:
//
//	disk-id                   the random ID of the disk
//	reserve/                  space for the records on a full disk
//	HOME/                     the records of one tenant of one cluster; the cluster chooses the name
//	HOME/HASH/                the records of one key; HASH is computed from the class and the key
//	HOME/HASH/lock            locked by the process that uses or changes a folder of the key
//	HOME/HASH/RANDOM.json     the record of the folder with the ID HASH-RANDOM, with the class and the key
//	HOME/HASH/RANDOM          a link to the folder, only for people
//	HOME/trash/               folders that are being deleted
//	PREFIX/RANDOM/            the user's files; PREFIX is the first four characters of HOME
//
// The path of a folder is short, because the path of a Unix socket can have only about 100 bytes. It has no link, because programs
// compare it with resolved paths. Only a key's record leads to a folder, and RANDOM has 60 bits, so no two keys meet in one folder.
//
// In release 0.4.0, RANDOM had 16 hexadecimal digits, and the files were in HOME/HASH/RANDOM/. Such folders keep this long path. The
// cluster also asks for it while a worker of that release uses the disk. These workers take the same locks, and skip the shorter names.
//
// Several processes can use one disk. The package waits only with timers and channels, so it works in testing/synctest.
package workerdisk

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/host/files"
)

const (
	idFileName = "disk-id"
	idBytes    = 32
	trashName  = "trash"
	hexDigits  = "0123456789abcdef"
	// idLockTimeout limits the wait for another process that is writing the disk's ID.
	idLockTimeout = 10 * time.Second
	// directoryMode keeps other users out of the folders, also if the disk's own directory is a volume that all users can read.
	directoryMode = 0o700
)

var (
	diskIDPattern = regexp.MustCompile(`^[a-z0-9-]{1,64}$`)
	homePattern   = regexp.MustCompile(`^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$`)
)

var (
	// ErrKilled is returned by all calls after [Disk.Kill].
	ErrKilled = errors.New("the process of this disk was killed")

	errOtherID = errors.New("the directory has become another disk")
)

// Cluster has the calls of the service Member for folders. An implementation fills in the worker's ID, and tries other
// nodes if one fails. All three calls are safe to repeat.
type Cluster interface {
	GetFolder(ctx context.Context, request *limpetv1.GetFolderRequest) (*limpetv1.GetFolderResponse, error)
	PutFolder(ctx context.Context, request *limpetv1.PutFolderRequest) (*limpetv1.PutFolderResponse, error)
	CheckFolders(ctx context.Context, request *limpetv1.CheckFoldersRequest) (*limpetv1.CheckFoldersResponse, error)
}

// Config contains the settings of a [Disk]. Only Classes and Cluster are required.
type Config struct {
	// Holder describes this process to people who wait for one of its locks. See [DescribeHolder].
	Holder string
	// Classes has an entry for each of the worker's classes with a folder, by its name with the namespace. True means HARD.
	Classes map[string]bool
	Cluster Cluster
	Logger  *slog.Logger
	// ID is the ID with which the worker has already registered, or empty. The disk keeps it even if the directory was emptied.
	ID string

	// Usage returns the figures of the disk's file system. The default asks the operating system.
	Usage func() Usage
	// Random is the source of IDs. The default is crypto/rand.
	Random io.Reader
	// SkipsSync turns off fsync, and SkipsProbe the files with which the disk tests and reserves its space. Both are for tests.
	SkipsSync, SkipsProbe bool
}

// DescribeHolder returns the value of [Config.Holder] for a worker on this machine.
func DescribeHolder(workerName string, pid int) string {
	host, _ := os.Hostname()
	return fmt.Sprintf("worker %q (process %d on %s)", workerName, pid, cmp.Or(host, "an unknown host"))
}

// Disk is a directory with folders of keys. It is safe for use by multiple goroutines.
type Disk struct {
	cfg  Config
	path string // absolute
	id   string
	// wasFullAtStart is true if the disk had no space for its ID, and perhaps none for its directory.
	wasFullAtStart bool
	// home is the name that the cluster has last reported, or nil.
	home atomic.Pointer[string]
	// deletions is the progress in the cluster's list of deleted keys.
	deletions deletionProgress

	// space is locked during a measurement, and protects its latest result and the time of the latest successful probe.
	space    sync.Mutex
	shortage limpetv1.DiskSpace_Shortage
	probedAt time.Time

	// alive is locked for reading during each change of the disk, so that no change overlaps or follows Kill.
	alive    sync.RWMutex
	isKilled atomic.Bool
	// beforeChange lets tests kill the process between any two steps.
	beforeChange func()

	mu       sync.Mutex // also protects cfg.Random
	locks    map[*fileLock]struct{}
	reported map[string]struct{} // paths that the log has named
}

// Open returns the disk at path, and creates the directory and its ID if necessary. It reads no folder, and doesn't call
// the cluster. A disk without any space opens too, so that the cluster learns of it. A Disk needs no closing, but its folders do.
func Open(path string, cfg Config) (*Disk, error) {
	if path == "" {
		return nil, errors.New("the path of the disk is empty; it must name a directory")
	}
	absolute, err := filepath.Abs(path)
	if err != nil {
		return nil, fmt.Errorf("open the disk %q: %w", path, err)
	}
	if slices.Contains(strings.Split(absolute, string(filepath.Separator)), "~") {
		return nil, fmt.Errorf("the path of the disk is %q: must not contain ~, which only a shell expands; write the whole path", path)
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.Usage == nil {
		cfg.Usage = func() Usage { return usageOf(nearestDirectory(absolute)) }
	}
	if cfg.Random == nil {
		cfg.Random = rand.Reader
	}
	d := &Disk{cfg: cfg, path: absolute, locks: map[*fileLock]struct{}{}, reported: map[string]struct{}{}}
	if err = d.chooseID(); err == nil {
		err = restrictHomes(absolute)
	}
	if d.wasFullAtStart = isOutOfSpace(err); err != nil && !d.wasFullAtStart {
		return nil, fmt.Errorf("open the disk %q: %w", path, err)
	}
	return d, nil
}

// chooseID sets d.id, even if it then fails to write the ID.
func (d *Disk) chooseID() error {
	proposal, err := d.randomName(hexDigits, idBytes)
	if err != nil {
		return err
	}
	d.id = cmp.Or(d.cfg.ID, proposal)
	stored, err := d.readOrCreateID(context.Background(), d.id)
	if err == nil {
		d.id = cmp.Or(d.cfg.ID, stored)
	}
	return err
}

// ID returns the random ID of the disk, with which its workers register.
func (d *Disk) ID() string { return d.id }

// Kill models the death of the process, for tests. It releases all locks. Afterwards, d and its folders change no file, and
// don't call the cluster.
func (d *Disk) Kill() {
	d.alive.Lock()
	defer d.alive.Unlock()
	d.isKilled.Store(true)
	d.mu.Lock()
	defer d.mu.Unlock()
	for lock := range d.locks {
		lock.close(unlockFile)
	}
	clear(d.locks)
}

// change runs one step that changes the disk. The step must not call change.
func (d *Disk) change(step func() error) error {
	if d.beforeChange != nil {
		d.beforeChange()
	}
	d.alive.RLock()
	defer d.alive.RUnlock()
	if d.isKilled.Load() {
		return ErrKilled
	}
	return step()
}

// call sends a request to the cluster, unless the process was killed.
func call[Request, Response any](
	ctx context.Context, d *Disk, method func(context.Context, *Request) (*Response, error), request *Request,
) (*Response, error) {
	if err := d.change(ctx.Err); err != nil {
		return nil, err
	}
	response, err := method(ctx, request)
	if d.isKilled.Load() {
		return nil, ErrKilled
	}
	return response, err
}

// readOrCreateID returns the ID in the disk's file. If the file is missing, it stores proposal there. The lock lets two
// workers that start together agree on one ID.
func (d *Disk) readOrCreateID(ctx context.Context, proposal string) (string, error) {
	path := filepath.Join(d.path, idFileName)
	if id, err := readID(path); !errors.Is(err, fs.ErrNotExist) {
		return id, err
	}
	if err := d.change(func() error { return os.MkdirAll(d.path, 0o700) }); err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, idLockTimeout)
	defer cancel()
	lock, err := waitForLock(ctx, func() (*fileLock, error) { return d.tryLock(path + ".lock") }, nil)
	if err != nil {
		return "", fmt.Errorf("lock %s.lock: %w", path, err)
	}
	defer lock.remove()
	if id, err := readID(path); !errors.Is(err, fs.ErrNotExist) {
		return id, err
	}
	return proposal, d.change(func() error {
		if d.cfg.SkipsSync {
			return errors.Join(os.WriteFile(path+files.TemporarySuffix, []byte(proposal+"\n"), 0o600), os.Rename(path+files.TemporarySuffix, path))
		}
		_ = files.SyncDir(filepath.Dir(d.path)) // the worker may have no right to read the parent
		return files.WriteAtomically(path, []byte(proposal+"\n"))
	})
}

func readID(path string) (string, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	id := strings.TrimSpace(string(data))
	if !diskIDPattern.MatchString(id) {
		return "", fmt.Errorf("%s contains %.80q, but an ID has 1 to 64 lower-case letters, digits and hyphens; "+
			"write the disk's ID from `limpet disk list` into the file, or delete the file to begin a new disk", path, id)
	}
	return id, nil
}

// rememberHome checks the name that the cluster has reported, because it becomes part of paths.
func (d *Disk) rememberHome(home string) error {
	if !homePattern.MatchString(home) {
		return fmt.Errorf("the cluster calls the directory of its folders %.80q, which is not a UUID in lower case", home)
	}
	d.home.Store(&home)
	return nil
}

// createHome creates the directory of a home.
func (d *Disk) createHome(ctx context.Context, home string) error {
	if err := d.writeID(ctx); err != nil {
		return err
	}
	// The trash is created now, because a full disk has no room for it.
	return d.change(func() error { return os.MkdirAll(filepath.Join(d.path, home, trashName), directoryMode) })
}

func (d *Disk) syncDirs(paths ...string) error {
	if d.cfg.SkipsSync {
		return nil
	}
	for _, path := range paths {
		if err := files.SyncDir(path); err != nil {
			return err
		}
	}
	return nil
}

// randomName returns size random characters of an alphabet, whose length must divide 256.
func (d *Disk) randomName(alphabet string, size int) (string, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	data := make([]byte, size)
	_, err := io.ReadFull(d.cfg.Random, data)
	for i, b := range data {
		data[i] = alphabet[int(b)%len(alphabet)]
	}
	return string(data), err
}
