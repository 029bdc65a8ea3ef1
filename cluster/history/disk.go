package history

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/boltfile"
	"github.com/limpet-dev/limpet/internal/files"
)

const (
	fileSuffix    = ".history"
	damagedSuffix = ".damaged"
	// filesPerStore is the approximate number of files of a full history. The history deletes its oldest runs one file
	// at a time.
	filesPerStore = 16
	minFileBytes  = 1 << 20
	maxFileBytes  = 256 << 20
)

// databaseFiles contains the database files of a Store.
type databaseFiles struct {
	cfg Config
	log hclog.Logger

	mu            sync.RWMutex   // protects the fields below; not held while visit functions run
	files         []*historyFile // oldest first; new runs go to the last one
	unopenedFiles []unopenedFile
	nextNumber    int // number for the name of the next file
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

func openDisk(cfg Config, log hclog.Logger) (*databaseFiles, error) {
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, err
	}
	d := &databaseFiles{cfg: cfg, log: log, nextNumber: 1}
	entries, err := os.ReadDir(cfg.Dir)
	if err != nil {
		return nil, err
	}
	timeout := lockTimeout
	for _, e := range entries { // the names sort by age, the oldest file first
		number, ok := fileNumber(e.Name())
		if !ok {
			continue
		}
		d.nextNumber = max(d.nextNumber, number+1)
		path := filepath.Join(cfg.Dir, e.Name())
		began := time.Now()
		f, err := openFile(path, timeout)
		timeout -= min(timeout, time.Since(began))
		if err != nil {
			d.handleOpenError(path, err)
			continue
		}
		d.files = append(d.files, f)
	}
	return d, nil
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
	d.mu.RLock()
	list := slices.Clone(d.unopenedFiles)
	d.mu.RUnlock()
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
			d.files = append(d.files, f)
			slices.SortFunc(d.files, func(a, b *historyFile) int { return strings.Compare(a.path, b.path) })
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
func (d *databaseFiles) lastPosition() runPosition {
	d.mu.RLock()
	defer d.mu.RUnlock()
	var p runPosition
	for _, f := range d.files {
		if p.before(f.lastPosition) {
			p = f.lastPosition
		}
	}
	return p
}

// write stores runs in the newest file and syncs the file. If the file is damaged, write sets it aside and stores the
// runs in a new one.
func (d *databaseFiles) write(runs []*state.Archived) error {
	f, err := d.currentFile()
	if err != nil {
		return err
	}
	err = f.write(runs)
	if isDamaged(err) {
		d.removeFromList(f)
		d.renameDamagedFile(f.path, errors.Join(err, returnPanicsAsErrors(f.close)))
		if f, err = d.currentFile(); err != nil {
			return err
		}
		err = f.write(runs)
	}
	if err != nil {
		return fmt.Errorf("write history file %q: %w", f.path, err)
	}
	d.deleteExcessFiles()
	return nil
}

func (d *databaseFiles) removeFromList(f *historyFile) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.files = slices.DeleteFunc(d.files, func(o *historyFile) bool { return o == f })
}

// currentFile returns the file for new runs. It creates one if necessary. Only one goroutine may call it.
func (d *databaseFiles) currentFile() (*historyFile, error) {
	d.mu.RLock()
	var f *historyFile
	if len(d.files) > 0 {
		f = d.files[len(d.files)-1]
	}
	d.mu.RUnlock()
	if f != nil && !f.isFull(d.targetFileSize(), d.cfg.MaxAge/filesPerStore, time.Now()) {
		return f, nil
	}
	f, err := openFile(filepath.Join(d.cfg.Dir, fmt.Sprintf("%010d%s", d.nextNumber, fileSuffix)), lockTimeout)
	if err != nil {
		return nil, err
	}
	d.nextNumber++
	d.mu.Lock()
	defer d.mu.Unlock()
	d.files = append(d.files, f)
	return f, nil
}

func (d *databaseFiles) targetFileSize() int64 {
	return min(max(d.cfg.MaxBytes/filesPerStore, minFileBytes), maxFileBytes)
}

func (d *databaseFiles) size() (files int, bytes int64) {
	d.mu.RLock()
	defer d.mu.RUnlock()
	for _, f := range d.files {
		bytes += f.size()
	}
	return len(d.files), bytes
}

// get searches all files, beginning with the newest. If the run is not found, it returns the errors of files that may
// contain it.
func (d *databaseFiles) get(id string) (*state.Archived, error) {
	d.mu.RLock()
	defer d.mu.RUnlock()
	var errs []error
	for _, f := range slices.Backward(d.files) {
		a, err := f.get(id)
		if a != nil {
			return a, nil
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("history file %q: %w", f.path, err))
		}
	}
	for _, c := range d.unopenedFiles {
		if c.pause > 0 { // the file can be opened later, and may contain the run
			errs = append(errs, fmt.Errorf("history file %q: %w", c.path, c.cause))
		}
	}
	return nil, errors.Join(errs...)
}

// has reports whether a run is stored and can be read.
func (d *databaseFiles) has(id string) bool {
	d.mu.RLock()
	defer d.mu.RUnlock()
	for _, f := range slices.Backward(d.files) {
		if ok, err := f.has(id); ok && err == nil {
			return true
		}
	}
	return false
}

// visitNewest visits the runs that ended before upTo, latest first, until visit returns false. visit may block for
// long, because no lock is held and no transaction is open while it runs. If a file is deleted in the meantime, its
// runs are skipped.
func (d *databaseFiles) visitNewest(upTo runPosition, visit func(*state.Archived) bool) error {
	d.mu.RLock()
	files := slices.Clone(d.files)
	d.mu.RUnlock()
	var errs []error
	for _, f := range slices.Backward(files) {
		more, err := f.visitNewest(upTo, visit)
		if err != nil {
			errs = append(errs, fmt.Errorf("history file %q: %w", f.path, err))
		}
		if !more {
			break
		}
	}
	return errors.Join(errs...)
}

func (d *databaseFiles) close() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	var errs []error
	for _, f := range d.files {
		errs = append(errs, f.close())
	}
	d.files = nil
	return errors.Join(errs...)
}
