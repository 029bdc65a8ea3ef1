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
		lacksResource := c.Resource != nil && c.Resource.Total == 0
		if c.Version > 0 && !w.IsLostOrDraining() && !lacksResource {
			keys = append(keys, classVersionKey{w.Tenant, c.Space, c.Version, w.ID})
		}
	}
	return keys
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

// IsOutdated reports whether a worker gets no keys of a class, because another worker has a higher version.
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
