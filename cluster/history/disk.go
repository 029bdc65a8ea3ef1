package history

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/cluster/boltfile"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/files"
)

const (
	fileSuffix    = ".history"
	damagedSuffix = ".damaged"
	// copyPrefix begins the names of the files with records from other nodes. Earlier releases take these files for the
	// oldest ones, and don't add runs to them.
	copyPrefix = "0000000000-"
	// filesPerStore is the approximate number of files of a full history. The history deletes its oldest runs one file
	// at a time.
	filesPerStore = 16
	minFileBytes  = 1 << 20
	maxFileBytes  = 256 << 20
)

// databaseFiles contains the database files of a Store. Only the holder of the store's flushMu may change the files, or
// add or close one.
type databaseFiles struct {
	cfg      Config
	log      hclog.Logger
	coverage *coverageTracker

	// files is ordered by name: first the files for copies, then the others by age. New runs go to the last file. The
	// slice is never changed, so readers need no lock.
	files                      atomic.Pointer[[]*historyFile]
	nextNumber, nextCopyNumber int  // numbers for the names of the next files
	runsPerStep                int  // indexStepRuns, except in tests
	isIndexing                 bool // the log says that the index is being built

	mu            sync.Mutex // protects unopenedFiles
	unopenedFiles []unopenedFile
}

// unopenedFile is a file that could not be opened, although its content may be good. It stays where it is, and isn't
// renamed like a damaged file.
type unopenedFile struct {
	path    string
	cause   error
	pause   time.Duration // time until the next attempt; 0 if only another release can open the file
	retryAt time.Time
}

const (
	// lockTimeout is how long the start of a node waits for files that another process has open. It applies to all
	// files together.
	lockTimeout = time.Second
	// The pause between attempts to open a file doubles from minReopenPause to maxReopenPause.
	minReopenPause = time.Second
	maxReopenPause = time.Minute
)

func openDisk(cfg Config, coverage *coverageTracker) (*databaseFiles, error) {
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, err
	}
	d := &databaseFiles{cfg: cfg, log: cfg.Logger, coverage: coverage, nextNumber: 1, nextCopyNumber: 1, runsPerStep: indexStepRuns}
	d.files.Store(new([]*historyFile))
	entries, err := os.ReadDir(cfg.Dir)
	if err != nil {
		return nil, err
	}
	timeout := lockTimeout
	for _, e := range entries {
		number, ok := fileNumber(e.Name())
		if !ok {
			continue
		}
		d.nextNumber = max(d.nextNumber, number+1)
		if number, ok := fileNumber(strings.TrimPrefix(e.Name(), copyPrefix)); ok && strings.HasPrefix(e.Name(), copyPrefix) {
			d.nextCopyNumber = max(d.nextCopyNumber, number+1)
		}
		path := filepath.Join(cfg.Dir, e.Name())
		began := time.Now()
		f, err := openFile(path, timeout)
		timeout -= min(timeout, time.Since(began))
		if err != nil {
			d.handleOpenError(path, err)
			continue
		}
		d.addToList(f)
		coverage.keepFrom(f.content().keptFrom)
	}
	if slices.ContainsFunc(d.list(), func(f *historyFile) bool { return f.isStale.Load() }) {
		d.markAllStale()
	}
	return d, nil
}

// list returns the open files, which the caller must not change. d is nil if the store has no directory.
func (d *databaseFiles) list() []*historyFile {
	if d == nil {
		return nil
	}
	return *d.files.Load()
}

func (d *databaseFiles) addToList(f *historyFile) {
	list := append(slices.Clone(d.list()), f)
	slices.SortFunc(list, func(a, b *historyFile) int { return strings.Compare(a.path, b.path) })
	d.files.Store(&list)
}

func (d *databaseFiles) removeFromList(f *historyFile) {
	d.files.Store(new(slices.DeleteFunc(slices.Clone(d.list()), func(o *historyFile) bool { return o == f })))
}

// createFile creates a file whose name contains the next number.
func (d *databaseFiles) createFile(format string, next *int) (*historyFile, error) {
	f, err := openFile(filepath.Join(d.cfg.Dir, fmt.Sprintf(format, *next)+fileSuffix), lockTimeout)
	if err != nil {
		return nil, err
	}
	*next++
	d.addToList(f)
	return f, nil
}

// handleOpenError handles a file that could not be opened. A damaged file is set aside. Any other file is tried again
// later, because another process may have it open, or the disk may have failed. Files of a newer release stay
// untouched.
func (d *databaseFiles) handleOpenError(path string, cause error) {
	if cause = boltfile.Explain(path, cause); isDamaged(cause) {
		d.renameDamagedFile(path, cause)
		return
	}
	c := unopenedFile{path: path, cause: cause}
	if errors.Is(cause, errNewer) {
		d.log.Error("failed to read history file, using the other nodes for its runs", "file", path, "error", cause)
	} else {
		c.pause, c.retryAt = minReopenPause, time.Now().Add(minReopenPause)
		d.log.Error("failed to open history file, retrying and using the other nodes for its runs", "file", path, "error", cause)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.unopenedFiles = append(d.unopenedFiles, c)
}

// reopen tries to open files that could not be opened before. The caller must prevent writes.
func (d *databaseFiles) reopen(now time.Time) {
	d.mu.Lock()
	list := slices.Clone(d.unopenedFiles)
	d.mu.Unlock()
	for _, c := range list {
		if c.pause == 0 || now.Before(c.retryAt) {
			continue
		}
		f, err := openFile(c.path, 0)
		d.mu.Lock()
		at := slices.IndexFunc(d.unopenedFiles, func(o unopenedFile) bool { return o.path == c.path })
		if err != nil && !isDamaged(err) {
			d.unopenedFiles[at].pause = min(2*c.pause, maxReopenPause)
			d.unopenedFiles[at].retryAt = now.Add(d.unopenedFiles[at].pause)
			d.mu.Unlock()
			continue
		}
		d.unopenedFiles = slices.Delete(d.unopenedFiles, at, at+1)
		if err == nil {
			f.isStale.Store(true)
			d.addToList(f)
			d.markAllStale()
		}
		d.mu.Unlock()
		if err != nil {
			d.handleOpenError(c.path, err)
			continue
		}
		d.log.Info("opened history file again", "file", c.path)
	}
}

func fileNumber(name string) (int, bool) {
	stem, ok := strings.CutSuffix(name, fileSuffix)
	if !ok {
		return 0, false
	}
	var n int
	_, err := fmt.Sscanf(stem, "%d", &n)
	return n, err == nil
}

// renameDamagedFile renames a damaged file, so that an operator can examine it. It never replaces a file that was set
// aside earlier.
func (d *databaseFiles) renameDamagedFile(path string, cause error) {
	d.coverage.noteGap(0)
	aside := path + damagedSuffix
	for n := 2; fileExists(aside); n++ {
		aside = fmt.Sprintf("%s%s.%d", path, damagedSuffix, n)
	}
	err := files.Move(path, aside)
	d.log.Error("history file is damaged, using the other nodes for its runs",
		"file", path, "moved_to", aside, "error", errors.Join(cause, err))
}

func fileExists(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, os.ErrNotExist)
}

// lastPosition returns the position of the newest run on the disk.
func (d *databaseFiles) lastPosition() (p state.RunEnd) {
	for _, f := range d.list() {
		p = laterOf(p, f.content().last)
	}
	return p
}

func (d *databaseFiles) targetFileSize() int64 {
	return min(max(d.cfg.MaxBytes/filesPerStore, minFileBytes), maxFileBytes)
}

func (d *databaseFiles) size() (files int, bytes int64) {
	list := d.list()
	for _, f := range list {
		bytes += f.content().bytes
	}
	return len(list), bytes
}

// get returns the latest record with the id of a run or of a task run. unwritten is the latest such record in memory,
// or nil. The error names the files that can't be read and may contain a later record, so there can be both results.
//
// If the record is marked as replaced, its successor has been deleted or is still to be written, and get returns nil.
func (d *databaseFiles) get(id string, unwritten *state.Archived) (*state.Archived, error) {
	latest, errs := unwritten, []error{d.unopenedError()}
	var source *historyFile
	for _, f := range slices.Backward(d.list()) {
		if latest != nil && f.content().last.Before(state.EndOf(latest.Run)) {
			continue
		}
		a, err := f.get(id)
		if err != nil {
			errs = append(errs, fmt.Errorf("history file %q: %w", f.path, err))
		}
		if a != nil && (latest == nil || !state.EndOf(a.Run).Before(state.EndOf(latest.Run))) {
			latest, source = a, f
		}
	}
	if source != nil {
		r := fileReader{file: source}
		r.begin()
		defer r.close()
		if p := state.EndOf(latest.Run); r.isIndexed(p) {
			if e, _ := r.rowAt(p); e.isReplaced {
				latest = nil
			}
		}
	}
	return latest, errors.Join(errs...)
}

// unopenedError returns the errors of the files that are not open, but may be opened later.
func (d *databaseFiles) unopenedError() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	var errs []error
	for _, c := range d.unopenedFiles {
		if c.pause > 0 {
			errs = append(errs, fmt.Errorf("history file %q: %w", c.path, c.cause))
		}
	}
	return errors.Join(errs...)
}

// has reports whether a run is stored and can be read.
func (d *databaseFiles) has(id string) bool {
	for _, f := range slices.Backward(d.list()) {
		if ok, err := f.has(id); ok && err == nil {
			return true
		}
	}
	return false
}

func (d *databaseFiles) close() error {
	var errs []error
	for _, f := range *d.files.Swap(new([]*historyFile)) {
		errs = append(errs, f.close())
	}
	return errors.Join(errs...)
}
