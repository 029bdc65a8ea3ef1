package state

import (
	"cmp"
	"iter"
	"math"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm/state/codec"
	"github.com/limpet-dev/limpet/internal/text/naming"
)

// WorkerClass contains the options that a class has in the code of one worker. fsm/class_options.go explains the rules.
type WorkerClass struct {
	Space                            string
	Version                          int32
	NeverEvicts, KeepsUntilIdle      bool
	Unrecorded                       bool
	SharedMethods, AtMostOnceMethods []string
	Folder                           *FolderOptions   // nil without a folder
	Ports                            *PortOptions     // nil without a port
	Resource                         *ResourceOptions // nil without a resource
	Keep                             time.Duration    // Forever if a stored class has no keep; 0 if the worker hasn't declared it
}

// Fields implements codec.Object.
func (x *WorkerClass) Fields(c *codec.Codec) {
	codec.Str(c, 1, &x.Space)
	codec.Num(c, 2, &x.Version)
	codec.Flag(c, 3, &x.NeverEvicts)
	codec.Flag(c, 4, &x.KeepsUntilIdle)
	codec.Strs(c, 5, &x.SharedMethods)
	codec.Strs(c, 6, &x.AtMostOnceMethods)
	codec.Flag(c, 7, &x.Unrecorded)
	codec.Opt(c, 8, &x.Folder)
	codec.Opt(c, 9, &x.Ports)
	codec.Opt(c, 10, &x.Resource)
	codec.Num(c, 11, &x.Keep)
}

func (x *WorkerClass) cost() int {
	n := len(x.Space)
	for _, name := range slices.Concat(x.SharedMethods, x.AtMostOnceMethods) {
		n += len(name)
	}
	return n
}

// Class returns the options that the worker has declared for a space of sticky keys, or the zero value.
func (w *Worker) Class(space string) WorkerClass {
	for i := range w.Classes {
		if w.Classes[i].Space == space {
			return w.Classes[i]
		}
	}
	return WorkerClass{}
}

// HasClassUntilIdle reports whether a drain would leave the keys of any class on the worker until they are idle.
func (w *Worker) HasClassUntilIdle() bool {
	return slices.ContainsFunc(w.Classes, func(c WorkerClass) bool { return c.KeepsUntilIdle })
}

// keysUntilBroken is the number of different keys whose loads must fail in a row before their worker is avoided.
const keysUntilBroken = 3

// LoadFailures describes the loads of one class that have failed on a worker since the last one completed. fsm/class_load.go has the rules.
type LoadFailures struct {
	Space string
	// Keys contains the hashes of the first keys that have failed. Since is the time of the first failure.
	Keys  []string
	Since Instant
	// AvoidedUntil is the end of the time in which new keys prefer other workers, or 0.
	AvoidedUntil Instant
}

// Fields implements codec.Object.
func (f *LoadFailures) Fields(c *codec.Codec) {
	codec.Name(c, 1, &f.Space)
	codec.Strs(c, 2, &f.Keys)
	codec.Num(c, 3, &f.Since)
	codec.Num(c, 4, &f.AvoidedUntil)
}

// IsBroken reports whether so many keys have failed that the worker is the likely cause. It accepts a nil receiver.
func (f *LoadFailures) IsBroken() bool {
	return f != nil && len(f.Keys) >= keysUntilBroken
}

// IsAvoided reports whether new keys prefer other workers now. It accepts a nil receiver.
func (f *LoadFailures) IsAvoided() bool { return f != nil && f.AvoidedUntil != 0 }

// LoadFailuresOf returns the worker's failures for a class, or nil.
func (w *Worker) LoadFailuresOf(space string) *LoadFailures {
	for i := range w.LoadFailures {
		if w.LoadFailures[i].Space == space {
			return &w.LoadFailures[i]
		}
	}
	return nil
}

// WithLoadFailures returns a copy of the worker with the failures f for a class. f can be nil.
func (w *Worker) WithLoadFailures(space string, f *LoadFailures) *Worker {
	n := *w
	n.LoadFailures = nil
	for _, other := range w.LoadFailures {
		if other.Space != space {
			n.LoadFailures = append(n.LoadFailures, other)
		}
	}
	if f != nil {
		n.LoadFailures = append(n.LoadFailures, *f)
	}
	return &n
}

// classVersionKey orders workers by tenant and class, and then the highest version first.
type classVersionKey struct {
	tenant  TenantID
	space   string
	version int32
	worker  WorkerID
}

func lessClassVersion(a, b classVersionKey) bool {
	return cmp.Or(cmp.Compare(a.tenant, b.tenant), cmp.Compare(a.space, b.space), cmp.Compare(b.version, a.version), cmp.Compare(a.worker, b.worker)) < 0
}

// classVersionKeys returns the worker's entries in the index classVersions. A suspect worker has entries too, because keys
// would otherwise go to older code whenever a node fails.
func (w *Worker) classVersionKeys() (keys []classVersionKey) {
	for _, c := range w.Classes {
		if w.countedVersion(c) > 0 {
			keys = append(keys, classVersionKey{w.Tenant, c.Space, c.Version, w.ID})
		}
	}
	return keys
}

// countedVersion returns the version of the worker's class c, or 0 if the worker can't make other workers outdated.
func (w *Worker) countedVersion(c WorkerClass) int32 {
	if lacksResource := c.Resource != nil && c.Resource.Total == 0; lacksResource || w.IsLostOrDraining() {
		return 0
	}
	return c.Version
}

// NewestClassVersion returns the highest version of a class among the workers that have a lease and aren't draining. If it is
// above 0, it also returns one of the workers with this version.
//
//go:noinline
func (v View) NewestClassVersion(t TenantID, space string) (int32, WorkerID) {
	k, ok := tablesOf(v).classVersions.First(classVersionKey{tenant: t, space: space, version: math.MaxInt32})
	if !ok || k.tenant != t || k.space != space {
		return 0, ""
	}
	return k.version, k.worker
}

// IsOutdatedFor reports whether a worker's version of a class is too old for a key. A key whose folder is on the worker's disk can't
// go to the newer workers of other disks. So these count only if newer code has had the key, and may have changed its state or files.
func (v View) IsOutdatedFor(w *Worker, id KeyID) bool {
	space := id.Space()
	if !v.IsOutdated(w, space) {
		return false
	}
	own, f := w.Class(space).Version, v.ResidentFolder(id)
	if f == nil || f.Disk != w.Disk || !f.Code.IsKnown || f.Code.Version > own {
		return true
	}
	for other := range v.WorkersOfDisk(w.Tenant, w.Disk) {
		if other.countedVersion(other.Class(space)) > own {
			return true
		}
	}
	return false
}

// IsOutdated reports whether a worker gets no new keys of a class, because another worker has a higher version.
func (v View) IsOutdated(w *Worker, space string) bool {
	newest, _ := v.NewestClassVersion(w.Tenant, space)
	return w.Class(space).Version < newest
}

// WorkersOfClass iterates over the workers that serve a class, including lost ones. The state must not change during the
// iteration.
func (v View) WorkersOfClass(t TenantID, space string) iter.Seq[*Worker] {
	return func(yield func(*Worker) bool) { v.eachWorkerOfClass(t, space, yield) }
}

func (v View) eachWorkerOfClass(t TenantID, space string, yield func(*Worker) bool) {
	first := workerNameKey{tenant: t, name: naming.Fold(space + freeSuffix)}
	tablesOf(v).workersByFreeWorkflow.Ascend(first, func(k workerNameKey) bool {
		if k.tenant != t || k.name != first.name {
			return false
		}
		w := v.MustWorker(k.worker)
		return !w.servesClass(space) || yield(w)
	})
}

// servesClass reports whether the worker has the label that the libraries set for a class.
func (w *Worker) servesClass(name string) bool {
	options := w.KeyOptions(name)
	return options.InMemory && options.Free == name+freeSuffix
}

// FreesClassWith reports whether a workflow frees the keys of one of the worker's classes.
func (w *Worker) FreesClassWith(flow *Workflow) bool {
	name, hasSuffix := FreedClass(flow.Name)
	return hasSuffix && w.servesClass(name)
}
