package sim

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file makes the stored class of storedclass.go a live class: it gets shared and at-most-once methods, and its workers
// declare options. liveoptions.go observes these options.

// Names of the methods that only the live class has.
const (
	peekMethod       = keySpace + ".peek"     // shared; sometimes calls another key
	watchMethod      = keySpace + ".watch"    // shared; never ends by itself
	sharedRingMethod = ringMethod + "-shared" // shared; timers call it
	onceMethod       = keySpace + ".once"
	removedMethod    = keySpace + ".removed" // has a workflow, but no worker has it
)

const (
	// watchTimeout is much longer than the time for which a closing key waits for shared calls.
	watchTimeout = 16 * time.Second
	// sharedSlots is so low that shared calls sometimes wait for a slot.
	sharedSlots = 4
)

// liveMethods returns the methods that the live class has in addition to storedMethods.
func liveMethods() []workflow {
	shared := func(name string, t task) workflow {
		t.name = strings.TrimPrefix(name, keySpace+".")
		return workflow{name: name, hasKeyInInput: true, isShared: true, tasks: []task{t}}
	}
	all := []workflow{
		shared(peekMethod, task{retries: 1, failureRate: 0.1}),
		shared(watchMethod, task{timeout: watchTimeout}),
		shared(sharedRingMethod, task{failureRate: 0.3}),
		inTurn(onceMethod, task{name: "once", reassignments: new(int32(0))}),
		inTurn(removedMethod, task{name: "removed"}),
	}
	for i := range all {
		all[i].isStored = true
	}
	return all
}

// callMode returns the Mode of the RunCreated event for a run of a workflow.
func callMode(workflow string) string {
	switch {
	case workflow == peekMethod, workflow == watchMethod, workflow == sharedRingMethod:
		return history.SharedMethod
	case workflow == onceMethod:
		return history.OnceMethod
	case workflow == removedMethod:
		return history.RemovedMethod
	case isCallOfClass(workflow):
		return history.Method
	}
	return ""
}

// makeClassLive is like [Plan.StoreClass], for a live class. In half of the plans, the first processes differ in their version.
func (d randomizer) makeClassLive(p *Plan) {
	p.StoreClass()
	isMixed := d.chance(0.5)
	for i := range p.Workers {
		w := &p.Workers[i]
		w.Class = &history.ClassOptions{Version: 1, NeverEvicts: d.chance(0.4), KeepsUntilIdle: d.chance(0.4)}
		if isMixed && d.chance(0.3) {
			w.Class.Version = 0
		}
		if w.Class.NeverEvicts && !strings.Contains(w.Keys, "idle=") { // other keys would never get the room
			w.Keys += " idle=1s"
		}
	}
}

func (p *Plan) hasLiveClass() bool { return len(p.Workers) > 0 && p.Workers[0].Class != nil }

// classOfNextProcess returns the options of the worker's next process, or nil. Many restarts are deploys or rollbacks.
func (k *worker) classOfNextProcess() *history.ClassOptions {
	if k.plan.Class == nil {
		return nil
	}
	class := *k.plan.Class
	if k.startCount > 1 {
		class.Version = int32(k.world.randomIndex(3))
	}
	return &class
}

// labels returns all labels with which the process registers, sorted by key.
func (in *workerProcess) labels() []*limpetv1.Label {
	list := in.plan.withModelLabel(in.plan.labels())
	if c := in.class; c != nil {
		list = append(list, &limpetv1.Label{Key: labelClass, Text: fmt.Sprint(c.Version, c.NeverEvicts, c.KeepsUntilIdle)})
		slices.SortFunc(list, func(a, b *limpetv1.Label) int { return cmp.Compare(a.GetKey(), b.GetKey()) })
	}
	return list
}

// classes returns the classes that the process declares.
func (in *workerProcess) classes() []*limpetv1.WorkerClass {
	if in.class == nil && in.disk == nil && in.plan.Resource == nil && !in.world.plan.hasPorts() {
		return nil
	}
	declared := &limpetv1.WorkerClass{Space: keySpace}
	if c := in.class; c != nil {
		declared.Version, declared.NeverEvicts, declared.KeepsUntilIdle = c.Version, c.NeverEvicts, c.KeepsUntilIdle
	}
	if in.world.plan.hasPorts() {
		declared.Ports = &limpetv1.PortOptions{}
	}
	switch in.plan.Folder {
	case history.Soft:
		declared.Folder = &limpetv1.FolderOptions{WaitMs: folderWait.Milliseconds()}
	case history.Hard:
		declared.Folder = &limpetv1.FolderOptions{Hard: true}
	}
	return in.plan.withModelClass(declared)
}

// withClasses adds the header with the classes of the process to the context of a registration.
func (in *workerProcess) withClasses(ctx context.Context) context.Context {
	if in.classes() == nil {
		return ctx
	}
	encoded, err := proto.Marshal(&limpetv1.WorkerClasses{Classes: in.classes(), Disk: in.diskID()})
	if err != nil {
		in.world.fail("%v", err)
	}
	return metadata.AppendToOutgoingContext(ctx, limpetv1.HeaderClasses, string(encoded))
}

// slots returns the slots with which the worker registers, sorted by type.
func (w WorkerPlan) slots() []*limpetv1.SlotRequest {
	list := slotsOf(int32(w.Slots), int32(w.Chips))
	if w.Class != nil {
		list = append(list, &limpetv1.SlotRequest{Type: limpetv1.SharedSlotType, Units: sharedSlots})
	}
	return list
}

// units returns the same slots for a WorkerStart event.
func (w WorkerPlan) units() map[string]int {
	units := map[string]int{}
	for _, x := range w.slots() {
		units[x.GetType()] = int(x.GetUnits())
	}
	return units
}

// useLiveClass is like useStoredClass, and also calls the methods of liveMethods.
func (w *world) useLiveClass(host string, length time.Duration) {
	end := time.Now().Add(length)
	free := slices.DeleteFunc(classWorkflows(), func(f workflow) bool { return f.name != classFreeFlow })
	if !w.registerClassBy(end, func() bool { return w.registerWorkflows(host, free) && w.registerStored(host, liveMethods()) }) {
		return
	}
	w.background.Go(func() { w.useStoredClass(host, time.Until(end)) })
	for sleep(w.ctx, w.drawDurationBetween(0, 800*time.Millisecond)) == nil && time.Now().Before(end) {
		w.background.Go(func() { w.callLiveMethod(host) })
	}
}

// callLiveMethod calls a random method of liveMethods, mostly for a key that is running a call or closing.
func (w *world) callLiveMethod(host string) {
	view, key := w.observer.latest().view, w.randomStickyKey()
	busy := slices.DeleteFunc(boundKeys(view), func(b *state.Binding) bool { return b.Phase == state.BindingIdle })
	if len(busy) > 0 && w.chance(0.6) {
		key = busy[w.randomIndex(len(busy))].ID.Key()
	}
	call := func(method string) {
		if run := w.startCall(w.ctx, host, &limpetv1.RunSpec{Workflow: method}, classInput{Key: key}); run != "" && w.chance(0.3) {
			w.clients.subscribe(host, run)
		}
	}
	switch n := w.randomIndex(20); {
	case n < 1:
		call(removedMethod)
	case n < 5:
		call(onceMethod)
	case n < 8:
		if call(watchMethod); w.chance(0.7) && sleep(w.ctx, w.drawDurationBetween(0, time.Second)) == nil {
			w.releaseStickyKey(host, key)
		}
	default:
		call(peekMethod)
	}
}

// callSharedMethod is like callStoredMethod, but doesn't wait for the key's turn. It reads the version that its assignment
// names from the memory of the process, and otherwise the latest state from a node.
func (b *execution) callSharedMethod() (e history.Event) {
	w := b.world
	f, s := taskOf(b.action)
	key, version := b.keyAndVersion()
	release, ok := b.useFolder()
	if !ok {
		return e
	}
	defer release()
	b.mu.Lock()
	seen, isKnown := b.versions[version]
	b.mu.Unlock()
	e = b.event(history.SharedMethodBegan)
	if e.Detail = StateKept; !isKnown && version != "" {
		stored, ok := b.loadState(key)
		if !ok {
			return e
		}
		seen, e.Detail = stored, StateLoaded
	}
	e.Key, e.Call, e.Data = keySpace+"/"+key, b.run, &history.KeyData{List: seen.list, Cursor: b.cursor}
	if f.name == sharedRingMethod {
		e.Call, e.Mode = b.input().Timer, history.Timer
	}
	w.recorder.Add(e)

	took, isCalm := w.drawDurationBetween(0, 300*time.Millisecond), w.faultsEnded.Load()
	if f.name == watchMethod && !isCalm {
		took = time.Hour
	}
	if sleep(b.ctx, took) == nil && b.waitThawed() {
		b.runClassCode(f)
	}
	if !b.readSomeItems("a shared method", seen.stored) || !b.waitThawed() || b.ctx.Err() != nil {
		return e
	}
	if fails := !isCalm && w.chance(s.failureRate); fails {
		return e
	}
	b.commit = &limpetv1.Commit{IsShared: true}
	e.Kind, e.Data, e.Detail = history.MethodReturned, &history.KeyData{}, w.chooseFateOfReport(isCalm)
	w.recorder.Add(e)
	return e
}

// shareVersion lets shared calls read a committed or pending state, if their assignment names its version. It accepts nil.
func (in *workerProcess) shareVersion(c *stateCopy) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if c != nil && c.version != "" {
		in.versions[c.version] = *c
	}
}
