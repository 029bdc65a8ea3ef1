package sim

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/internal/worker/workerdisk"
)

// This file contains the volumes of workers, which are real directories, and their faults. A fault never changes the files of a volume.
// It gives workers another volume or other figures of free space instead, so that the checkers can see at the end which folders the
// workers have removed.

// volumes is the set of all volumes of a scenario.
type volumes struct {
	world *world
	root  string
	// isFull has an entry for each volume that was ever filled.
	isFull sync.Map
	// isProbed is true while no load may fail by chance.
	isProbed atomic.Bool

	mu      sync.Mutex
	names   []string
	mounted map[string]string // by the host of a worker
}

func newVolumes(w *world) *volumes {
	root, err := os.MkdirTemp("", "limpet-sim-")
	if err != nil {
		panic(err)
	}
	v := &volumes{world: w, root: root, mounted: map[string]string{}}
	for i, p := range w.plan.Workers {
		name := v.of("w1")
		if !p.SharesVolume {
			name = v.create()
		}
		v.mount("w"+strconv.Itoa(i+1), name)
	}
	return v
}

func (v *volumes) path(name string) string { return filepath.Join(v.root, name) }

// create returns the name of a new, empty volume.
func (v *volumes) create() string {
	v.mu.Lock()
	defer v.mu.Unlock()
	name := "v" + strconv.Itoa(len(v.names)+1)
	v.names = append(v.names, name)
	if err := os.Mkdir(v.path(name), 0o700); err != nil {
		v.world.fail("%v", err)
	}
	return name
}

// of returns the volume that the next process of a worker uses.
func (v *volumes) of(host string) string {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.mounted[host]
}

func (v *volumes) mount(host, name string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.mounted[host] = name
}

// usage returns the figures of a volume. A volume for HARD folders starts nearly full, because the cleanup must not cost any of them.
func (v *volumes) usage(name string, isHard bool) workerdisk.Usage {
	u := workerdisk.Usage{FreeBytes: 1000, TotalBytes: 1000}
	if isFull, wasFilled := v.isFull.Load(name); isFull == true {
		u.FreeBytes = 0
	} else if isHard && !wasFilled {
		u.FreeBytes = 75
	}
	return u
}

// fill takes all free space of a volume, until the returned function is called.
func (v *volumes) fill(name string) (free func()) {
	v.world.recorder.Add(history.Event{Kind: history.VolumeFilled, Folder: &history.Folder{Volume: name}})
	v.isFull.Store(name, true)
	return func() {
		v.isFull.Store(name, false)
		v.world.recorder.Add(history.Event{Kind: history.VolumeFreed, Folder: &history.Folder{Volume: name}})
	}
}

// clone returns the name of a new copy of a volume. The copy must show one moment, like the snapshot of a real volume. So clone
// first sleeps until a random nanosecond, in which all other goroutines are waiting.
func (v *volumes) clone(from string) string {
	w, name := v.world, v.create()
	time.Sleep(w.drawDurationBetween(time.Microsecond, time.Millisecond))
	if err := os.CopyFS(v.path(name), os.DirFS(v.path(from))); err != nil {
		w.fail("copy the volume %s: %v", from, err)
	}
	w.recorder.Add(history.Event{Kind: history.VolumeCopied, From: from, Folder: &history.Folder{Volume: name}})
	return name
}

// recordAndRemove records the folders on all volumes, and deletes the volumes. All workers must have ended.
func (v *volumes) recordAndRemove() {
	w := v.world
	for _, name := range v.names {
		err := filepath.WalkDir(v.path(name), func(path string, entry fs.DirEntry, err error) error {
			if err == nil && entry.Name() == "trash" {
				return fs.SkipDir
			}
			if err == nil && entry.Name() == linesFile {
				w.recorder.Add(history.Event{Kind: history.FolderFound, Folder: &history.Folder{Volume: name, Lines: w.readFolder(filepath.Dir(path))}})
			}
			return err
		})
		if err != nil {
			w.fail("read the volume %s: %v", name, err)
		}
	}
	if err := os.RemoveAll(v.root); err != nil {
		w.fail("%v", err)
	}
}

// volumeFault returns functions that begin and end a fault of folders.
func (w *world) volumeFault(s Step) (begin, end func()) {
	v, other := w.volumes, ""
	switch s.Operation {
	case KillDuringLoad:
		return func() { w.killsDuringLoad.Store(true) }, func() { w.killsDuringLoad.Store(false) }
	case RollBackVolume:
		return func() { other = v.clone(v.of(s.Targets[0])) }, func() { w.replaceVolume(v.of(s.Targets[0]), other) }
	case FillVolume:
		var free func()
		return func() { free = v.fill(v.of(s.Targets[0])) }, func() { free() }
	case CloneVolume:
		own := v.of(s.Targets[1])
		return func() { w.restartWithVolume(v.clone(v.of(s.Targets[0])), s.Targets[1]) }, func() { w.restartWithVolume(own, s.Targets[1]) }
	default:
		return func() { w.replaceVolume(v.of(s.Targets[0]), v.create()) }, nil
	}
}

// replaceVolume restarts all workers of the volume old with the volume next.
func (w *world) replaceVolume(old, next string) {
	w.volumes.mu.Lock()
	mounted := maps.Clone(w.volumes.mounted)
	w.volumes.mu.Unlock()
	maps.DeleteFunc(mounted, func(_, name string) bool { return name != old })
	w.restartWithVolume(next, slices.Collect(maps.Keys(mounted))...)
}

func (w *world) restartWithVolume(name string, hosts ...string) {
	for _, k := range w.workers {
		if slices.Contains(hosts, k.host) {
			w.volumes.mount(k.host, name)
			k.crash()
			k.start()
		}
	}
}
