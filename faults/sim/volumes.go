package sim

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
)

// This file contains the volumes of workers, which are real directories, and their faults. A fault never changes a volume. It gives
// workers another one instead, so that the checkers can see at the end which folders the workers have removed.

// volumes is the set of all volumes of a scenario.
type volumes struct {
	world *world
	root  string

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
