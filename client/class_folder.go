package limpet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/client/internal/jsontype"
	"github.com/limpet-dev/limpet/internal/worker/member"
	"github.com/limpet-dev/limpet/internal/worker/workerdisk"
)

// This file gives an instance the folder of its key. Package workerdisk has the locks and all rules.
//
//	final fence --> open --> newInstance, Load --> mark a new folder as loaded --> methods --> Close --> unlock
//
// A new folder is marked before any method runs, because an unmarked folder is discarded with its files. An abandoned shared
// method can outlive Close and still write files, so it keeps the lock until it returns.

const (
	// defaultFolderWait outlasts a drain, so that a restart of the worker loses no folder.
	defaultFolderWait = 40 * time.Second
	maxFolderWait     = 24 * time.Hour
)

// Folder is a directory for each key of a stored class, on the disk of a worker; see [WithDisk]. It has the files that the key's
// previous instance left there. Otherwise, it is empty, and [Folder.IsNew] is true. It never has older files.
//
// Declare it as an exported field of a class that embeds [Stored], with the tag sticky. A class can have one folder.
//
//	type Workspace struct {
//		limpet.Stored[Project]
//		Folder limpet.Folder `sticky:"SOFT" wait:"40s"`
//	}
//
// SOFT is for files that can be made again. If no worker of the key's disk can take a call, the call waits for the time in
// the tag wait, and then gets a new folder elsewhere. That time is from 0s to 24h, and 40s by default. HARD is for files that
// exist only there: calls wait for the disk until their [WithScheduleTimeout], and fail if the folder is older or missing.
//
// One instance has the folder at a time, from Load until Close has returned. If the first Load of a folder fails, the folder
// is discarded. A failed call rolls back the state, but not the files. Deleting the key deletes its folder.
type Folder struct{ opened *workerdisk.Folder }

// Path returns the absolute path of the directory. It panics unless a worker has loaded the instance, because an empty path
// would lead into the current directory.
func (f Folder) Path() string { return f.mustBeOpen().Path }

// IsNew reports whether the directory was new and empty when this instance got it. It panics like [Folder.Path].
func (f Folder) IsNew() bool { return f.mustBeOpen().IsNew }

func (f Folder) mustBeOpen() *workerdisk.Folder {
	if f.opened == nil {
		panic("limpet: this Folder belongs to no key: declare it as a field of a class that embeds limpet.Stored, " +
			"use it only in methods and hooks, and don't assign to it")
	}
	return f.opened
}

// WithDisk sets the directory for the folders of keys; see [Folder]. It must outlast the worker's process. Workers with the same
// directory share their folders. The default is the value of LIMPET_DISK, which `limpet dev` sets. A worker without such a
// class ignores the disk.
func WithDisk(path string) WorkerOption { return func(w *Worker) { w.diskPath = path } }

// folderField is the field of an instance whose type is [Folder].
type folderField struct {
	name   string
	index  []int
	isHard bool
	wait   time.Duration
}

// findFolderField returns the folder of instances of the type t, or nil. It also searches embedded structs.
func findFolderField(t reflect.Type, isStored bool) (folder *folderField, _ error) {
	if t = jsontype.WithoutPointers(t); t.Kind() != reflect.Struct {
		return nil, nil //nolint:nilnil // the class has no folder
	}
	for _, f := range reflect.VisibleFields(t) {
		if jsontype.WithoutPointers(f.Type) != reflect.TypeFor[Folder]() {
			continue
		}
		found, err := readFolderTags(f)
		switch unsettable := checkSettable(t, f); {
		case !isStored:
			err = errors.New("the class stores nothing: embed limpet.Stored")
		case unsettable != nil:
			err = unsettable
		case folder != nil:
			err = fmt.Errorf("the class also has the folder %s, but the limit is one: use subdirectories", folder.name)
		}
		if err != nil {
			return nil, fmt.Errorf("the Folder in the field %s: %w", f.Name, err)
		}
		folder = found
	}
	return folder, nil
}

// checkSettable returns an error unless the worker can set the field f in a new instance of the struct t.
func checkSettable(t reflect.Type, f reflect.StructField) error {
	switch _, nilEmbedded := reflect.Zero(t).FieldByIndexErr(f.Index); {
	case f.Type.Kind() == reflect.Pointer:
		return errors.New("the field is a pointer: remove the *")
	case nilEmbedded != nil:
		return errors.New("the field is in an embedded pointer: embed the struct itself")
	case !f.IsExported():
		return errors.New("the field must be exported")
	}
	return nil
}

func readFolderTags(f reflect.StructField) (_ *folderField, err error) {
	sticky := f.Tag.Get("sticky")
	wait, hasWait := f.Tag.Lookup("wait")
	folder := &folderField{name: f.Name, index: f.Index, isHard: sticky == "HARD"}
	switch {
	case sticky != "SOFT" && sticky != "HARD":
		return nil, fmt.Errorf(`the tag sticky is %q: must be sticky:"SOFT" for files that can be made again, or else sticky:"HARD"`, sticky)
	case folder.isHard && hasWait:
		return nil, fmt.Errorf("the tag wait is %q: must not be set with HARD, whose calls wait until their schedule timeout", wait)
	case hasWait:
		if folder.wait, err = time.ParseDuration(wait); err != nil || folder.wait < 0 || folder.wait > maxFolderWait {
			return nil, fmt.Errorf("the tag wait is %q: must be a duration from 0s to 24h, such as 40s", wait)
		}
	case !folder.isHard:
		folder.wait = defaultFolderWait
	}
	return folder, nil
}

// folderOptions returns the options with which a worker registers the class's folder, or nil.
func (c *class) folderOptions() *limpetv1.FolderOptions {
	if c.folder == nil {
		return nil
	}
	return &limpetv1.FolderOptions{Hard: c.folder.isHard, WaitMs: c.folder.wait.Milliseconds(), KeepMs: c.options.Keep.Milliseconds()}
}

// chooseDisk sets the path of the disk, which stays empty unless a class has a folder.
func (w *Worker) chooseDisk() error {
	path := cmp.Or(w.diskPath, os.Getenv("LIMPET_DISK"), w.client.cfg.devDisk)
	w.diskPath = ""
	for _, c := range w.classes {
		if c.folder == nil {
			continue
		}
		if path == "" {
			return fmt.Errorf("limpet: class %q has a Folder, but worker %q has no disk: "+
				"pass a directory that outlasts the worker to WithDisk, or set LIMPET_DISK", c.name, w.name)
		}
		w.diskPath = path
	}
	return nil
}

// openDisk opens the worker's disk, if it needs one.
func (w *Worker) openDisk(ctx context.Context) (err error) {
	if w.diskPath == "" {
		return nil
	}
	cfg := workerdisk.Config{
		Holder: workerdisk.DescribeHolder(w.name, os.Getpid()), Classes: map[string]bool{},
		Cluster: member.FolderCalls{Nodes: w.client.nodes, Headers: []string{limpetv1.HeaderIncarnation, w.incarnation}, WorkerID: w.ID},
		Logger:  w.client.cfg.warningLogger().With("worker", w.name),
	}
	for _, c := range w.classes {
		if c.folder != nil {
			cfg.Classes[c.name] = c.folder.isHard
		}
	}
	open, isFake := ctx.Value(member.DiskKey{}).(func(string, workerdisk.Config) (*workerdisk.Disk, error))
	if !isFake {
		open = workerdisk.Open
	}
	if w.disk, err = open(w.diskPath, cfg); err != nil {
		return fmt.Errorf("limpet: worker %q: %w", w.name, err)
	}
	return nil
}

// cleanDisk removes unneeded folders until ctx ends. The deletion of a large folder can't be interrupted, so it waits at most
// shutdownTimeout for that.
func (w *Worker) cleanDisk(ctx context.Context) {
	var cleaning sync.WaitGroup
	cleaning.Go(func() { w.disk.Run(ctx) })
	<-ctx.Done()
	waitAtMost(&cleaning, shutdownTimeout)
}

// heldFolder is a folder that stays locked while its instance or one of its shared methods uses it. Its methods accept nil.
type heldFolder struct {
	*workerdisk.Folder

	users atomic.Int32
}

func (f *heldFolder) retain() {
	if f != nil {
		f.users.Add(1)
	}
}

func (f *heldFolder) release() {
	if f != nil && f.users.Add(-1) == 0 {
		f.Close()
	}
}

// openFolder waits for the folder of a new instance, if the class has one. removeInstance releases it.
func (s *instanceSet) openFolder(task *taskContext, e *instanceEntry, fence int64) error {
	if s.class.folder == nil {
		return nil
	}
	folder, err := s.worker.disk.OpenFolder(task, s.class.name, e.key, fence)
	if err != nil {
		return s.folderError(task, e, err)
	}
	e.folder = &heldFolder{Folder: folder}
	e.folder.retain()
	return nil
}

// bindFolder sets the field of a new instance.
func (s *instanceSet) bindFolder(e *instanceEntry) {
	if e.folder != nil {
		reflect.ValueOf(e.instance).Elem().FieldByIndex(s.class.folder.index).Set(reflect.ValueOf(Folder{e.folder.Folder}))
	}
}

// markFolderLoaded makes a new folder the key's folder. It goes on after the end of the attempt, so that the next attempt can
// use the work of a Load that has taken too long.
func (s *instanceSet) markFolderLoaded(task *taskContext, e *instanceEntry) error {
	if e.folder == nil {
		return nil
	}
	if err := e.folder.Loaded(s.worker.reportContext); err != nil {
		return s.folderError(task, e, err)
	}
	return nil
}

// folderError returns the error of an attempt that has no folder. If the key has another fence by now, it also ends the attempt.
func (s *instanceSet) folderError(task *taskContext, e *instanceEntry, err error) error {
	if errors.Is(err, workerdisk.ErrStale) {
		s.worker.takeBack(task.execution, ErrCancelled)
		return ErrCancelled
	}
	if err = fmt.Errorf("%s: %w", s.title(e), err); task.Err() == nil {
		s.log.Error("limpet: failed to get the folder of a key", "key", e.key, "error", err)
	}
	if errors.Is(err, workerdisk.ErrHardFolderLost) {
		return NonRetryable(err)
	}
	return err
}
