package sim

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/class"
)

// This file claims, loads and closes the instances of classes with a resource, as the libraries do.

// staleKeysInterval is how often the libraries ask which of their keys have left.
const staleKeysInterval = 3 * time.Second

var errClaimRefused = errors.New("the worker no longer holds the key")

// sizedInstance is the part of an instance that holds an amount.
type sizedInstance struct {
	turn chan struct{} // contains a value during a claim, a load or a close, and guards the other fields

	// fence is the highest fence of the key in this process. Up to endedFence, the key was refused or freed.
	fence, endedFence int64
	// isLoaded is true from the start of the load on. A load that outlasts its call ends at readyAt.
	isLoaded bool
	readyAt  time.Time
}

// withModelLabel adds the options of the second class to the labels of a worker with a resource.
func (w WorkerPlan) withModelLabel(list []*limpetv1.Label) []*limpetv1.Label {
	if w.Resource == nil {
		return list
	}
	list = append(list, &limpetv1.Label{Key: limpetv1.StickyKeyPrefix + modelSpace, Text: strings.Replace(w.Keys, classFreeFlow, modelFreeFlow, 1)})
	slices.SortFunc(list, func(a, b *limpetv1.Label) int { return cmp.Compare(a.GetKey(), b.GetKey()) })
	return list
}

// withModelActions adds the actions of the second class to the sorted actions of a worker with a resource.
func (w WorkerPlan) withModelActions(actions []string) []string {
	if w.Resource == nil {
		return actions
	}
	for _, f := range modelWorkflows() {
		actions = append(actions, f.name+":"+f.tasks[0].name)
	}
	slices.Sort(actions)
	return actions
}

// withModelClass returns the classes of a worker whose first class is chat. With a resource, there are two.
func (w WorkerPlan) withModelClass(chat *limpetv1.WorkerClass) []*limpetv1.WorkerClass {
	if w.Resource == nil {
		return []*limpetv1.WorkerClass{chat}
	}
	chat.Resource = &limpetv1.ResourceOptions{Name: resourceName, Total: w.Resource.Total * limpetv1.AmountsPerUnit}
	model := proto.CloneOf(chat)
	model.Space, model.Folder, model.Ports, model.NeverEvicts = modelSpace, nil, nil, chat.GetNeverEvicts() || w.Resource.KeepsModels
	return []*limpetv1.WorkerClass{chat, model}
}

// recordResource records the resource of a process that has registered the worker id.
func (in *workerProcess) recordResource(id string) {
	if r := in.plan.Resource; r != nil {
		in.world.recorder.Add(history.Event{
			Kind: history.ResourceDeclared, Worker: id, Incarnation: in.name, Detail: r.Defect,
			Amount: r.Total * limpetv1.AmountsPerUnit, Slots: parseKeyOptions(in.plan.Keys).max,
			Class: &history.ClassOptions{NeverEvicts: slices.ContainsFunc(in.classes(), (*limpetv1.WorkerClass).GetNeverEvicts)},
		})
	}
}

// prepareInstance loads the instance for a call, or closes the instance of a free run, if the worker has a resource. It returns
// false if the attempt is over. It has then sent the report, if one is needed, to node.
func (b *execution) prepareInstance(node string) bool {
	began := b.beginEvent()
	if b.plan.Resource == nil || (!isCallOfClass(b.action) && began.KeyState != history.Freeing) {
		return true
	}
	var err error
	changed := make(chan error, 1)
	b.world.background.Go(func() { changed <- b.changeInstance(began) })
	select {
	case err = <-changed:
	case <-b.ctx.Done(): // a slow close goes on without its attempt
	}
	switch {
	case !b.waitThawed() || b.ctx.Err() != nil:
		b.acknowledgeInterruption()
	case err == nil:
		return true
	case errors.Is(err, errClaimRefused):
		b.world.recorder.Add(b.event(history.TaskInterrupted))
	default:
		b.world.recorder.Add(b.event(history.TaskEnd))
		b.times = &limpetv1.CallTimes{LoadUs: 1}
		b.report(history.OpFailed, node)
	}
	return false
}

// changeInstance makes the claim, the load and the close that the attempt of a TaskBegin event needs.
func (b *execution) changeInstance(began history.Event) error {
	b.mu.Lock()
	if b.sizedInstances[began.Key] == nil {
		b.sizedInstances[began.Key] = &sizedInstance{turn: make(chan struct{}, 1)}
	}
	x := b.sizedInstances[began.Key]
	b.mu.Unlock()
	select {
	case x.turn <- struct{}{}:
		defer func() { <-x.turn }()
	case <-b.ctx.Done():
		return b.ctx.Err()
	}
	if began.KeyState == history.Freeing {
		if x.endedFence = max(x.endedFence, began.Fence); x.fence <= began.Fence {
			b.closeInstance(x, began.Key)
		}
		return nil
	}
	if began.Fence > x.fence {
		b.closeInstance(x, began.Key)
		x.fence = began.Fence
	}
	switch {
	case x.fence <= x.endedFence:
		return errClaimRefused
	case x.isLoaded:
		return b.awaitLateLoad(x)
	}
	return b.loadInstance(x, began.Key)
}

// loadInstance claims the amount of a key, and runs the hook load. Some loads are slow, and some fail.
func (b *execution) loadInstance(x *sizedInstance, name string) error {
	w, id := b.world, keyIDOf(name)
	claim := &limpetv1.ClaimResourceRequest{WorkerId: b.worker, Key: &limpetv1.FencedKey{Space: id.Space(), Key: id.Key(), Fence: x.fence}, Amount: amountOf(name)}
	answer, err := sendMemberRequest(b.ctx, b.workerProcess, claim, limpetv1.MemberClient.ClaimResource, (*class.Service).ClaimResource)
	if answer.GetIsStale() {
		x.endedFence = x.fence
		return errClaimRefused
	}
	if err = cmp.Or(err, b.ctx.Err()); err != nil {
		return err
	}
	e := history.Event{Kind: history.ClaimGranted, Worker: b.worker, Incarnation: b.name, Key: name, Fence: x.fence, Amount: claim.GetAmount()}
	w.recorder.Add(e)
	for !b.takeAmount(e.Amount) {
		if err := sleep(b.ctx, w.drawDurationBetween(0, staleKeysInterval)); err != nil {
			return err
		}
		b.closeLeftInstances()
	}
	x.isLoaded, e.Kind = true, history.LoadBegan
	w.recorder.Add(e)
	took, isCalm, defect := w.drawDurationBetween(0, 400*time.Millisecond), w.faultsEnded.Load(), b.plan.Resource.Defect
	switch {
	case defect == history.LoadsHang:
		x.readyAt = time.Now().Add(time.Hour)
		return b.awaitLateLoad(x)
	case strings.HasPrefix(id.Key(), "slow"):
		x.readyAt = time.Now().Add(slowLoad)
		return b.awaitLateLoad(x)
	}
	switch n := w.randomIndex(50); {
	case n == 0 && !isCalm && !w.plan.hasProbes():
		took = executeTimeout + time.Second
	case n < 5:
		took = w.drawDurationBetween(time.Second, 2500*time.Millisecond)
	}
	fails := (b.plan.Resource.FailsLoads && strings.HasPrefix(id.Key(), "fragile")) || (!isCalm && (defect == history.LoadsFail || w.chance(0.08)))
	if sleep(b.ctx, took) != nil || !b.waitThawed() || fails {
		b.closeInstance(x, name)
		return errLoadFailed
	}
	return nil
}

// awaitLateLoad waits for a load that goes on if its call ends, as in Python. Such loads end with the scenario's faults.
func (b *execution) awaitLateLoad(x *sizedInstance) error {
	for time.Now().Before(x.readyAt) && !b.world.faultsEnded.Load() {
		if err := sleep(b.ctx, min(time.Second, time.Until(x.readyAt))); err != nil {
			return err
		}
	}
	return nil
}

// takeAmount adds an amount to the process's own count. It returns false instead if that would exceed the total.
func (in *workerProcess) takeAmount(amount int64) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.heldAmount+amount > in.plan.Resource.Total*limpetv1.AmountsPerUnit {
		return false
	}
	in.heldAmount += amount
	return true
}

// closeLeftInstances closes the instances whose key has left without a free run. The libraries learn that from FindStaleKeys.
func (in *workerProcess) closeLeftInstances() {
	in.mu.Lock()
	all := maps.Clone(in.sizedInstances)
	in.mu.Unlock()
	for name, x := range all {
		select {
		case x.turn <- struct{}{}:
			v := in.world.observer.latest().view
			if w, isKnown := v.Worker(state.WorkerID(in.workerID())); !isKnown || !fsm.HoldsKey(v, w, keyIDOf(name), x.fence) {
				in.closeInstance(x, name)
			}
			<-x.turn
		default:
		}
	}
}

// closeInstance runs the hook close if the instance is loaded. Some closes are slow or hang. Only the end of the process
// interrupts them.
func (in *workerProcess) closeInstance(x *sizedInstance, name string) {
	if !x.isLoaded {
		return
	}
	w := in.world
	took := w.drawDurationBetween(0, 400*time.Millisecond)
	if !w.faultsEnded.Load() && !w.plan.hasProbes() && w.chance(0.04) {
		took = slowClose
	}
	for sleep(in.ctx, took) == nil && in.plan.Resource.Defect == history.ClosesHang && !w.faultsEnded.Load() {
		took = time.Second
	}
	in.waitThawed()
	x.isLoaded, x.readyAt = false, time.Time{}
	in.world.recorder.Add(history.Event{Kind: history.InstanceClosed, Incarnation: in.name, Key: name})
	in.takeAmount(-amountOf(name))
}
