package sim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/nettest"
)

// runStep executes a step of the script, and returns when the call or the fault has ended.
func (w *world) runStep(s Step) {
	if call, ok := w.callFuncs()[s.Operation]; ok {
		call(s)
		return
	}
	begin, end := w.fault(s)
	if begin == nil {
		return
	}
	e := history.Event{Kind: history.FaultBegin, Cause: string(s.Operation), Detail: strings.TrimSpace(s.String())}
	w.recorder.Add(e)
	begin()
	if end != nil {
		_ = sleep(w.ctx, s.For)
		end()
	}
	e.Kind = history.FaultEnd
	w.recorder.Add(e)
}

func (w *world) callFuncs() map[Operation]func(Step) {
	host := fmt.Sprintf("c%d", 1+w.randomIndex(3))
	c := w.clients
	onSome := func(call func(context.Context, string, string)) func(Step) {
		return func(Step) {
			if run := c.recentRun(); run != "" {
				call(w.ctx, host, run)
			}
		}
	}
	mode := func(mode limpetv1.WorkerMode) func(Step) {
		return func(s Step) {
			for _, k := range w.workers {
				if k.host != s.Targets[0] {
					continue
				}
				id := k.id()
				if id == "" {
					return
				}
				c.setModeForStep(w.ctx, host, id, mode, s)
			}
		}
	}
	callFuncs := map[Operation]func(Step){
		Trigger: func(s Step) {
			specs := w.runSpecs(s.Targets[0])
			if len(s.Targets) > 1 {
				specs = []*limpetv1.RunSpec{{Workflow: s.Targets[0], Metadata: w.encodeMetadata(map[string]string{
					keySpace: s.Targets[1], limpetv1.MetadataRelease: strconv.FormatBool(!s.Keep),
				})}}
			}
			run, ok := c.trigger(w.ctx, host, specs...)
			if ok && w.chance(0.8) {
				c.subscribe(host, run)
			}
			if ok && w.chance(0.3) {
				c.readRun(w.ctx, host, run)
			}
		},
		PushEvent: func(s Step) { c.pushEvent(w.ctx, host, s.Targets[0]) },
		Read:      onSome(c.readRun), Replay: onSome(c.replayRun),
		Cancel: func(Step) {
			if run := c.runToCancel(); run != "" {
				c.cancelRun(w.ctx, host, run)
			}
		},
		ReleasePin: func(Step) {
			if run := c.idleRun(); run != "" {
				c.releasePin(w.ctx, host, run)
			}
		},
		MovePin: func(s Step) {
			in := w.currentProcess(s.Targets[0])
			if run := c.idleRun(); run != "" && in != nil && in.workerID() != "" {
				c.movePin(w.ctx, host, run, in.workerID())
			}
		},
		Drain: mode(limpetv1.WorkerMode_WORKER_MODE_DRAINING), Pause: mode(limpetv1.WorkerMode_WORKER_MODE_PAUSED),
	}
	maps.Copy(callFuncs, w.operatorCalls(host))
	return callFuncs
}

// id returns the id of the worker. It returns "" if the current process has not registered the worker yet.
func (k *worker) id() string {
	k.mu.Lock()
	in := k.current
	k.mu.Unlock()
	if in == nil {
		return ""
	}
	return in.workerID()
}

// otherNodes returns all nodes that are not in the list.
func (w *world) otherNodes(list ...string) []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	var out []string
	for name := range w.disks {
		if !slices.Contains(list, name) {
			out = append(out, name)
		}
	}
	slices.Sort(out)
	return out
}

// leader returns a node that considers itself the leader, or "".
func (w *world) leader() string {
	for _, name := range w.otherNodes() {
		if p := w.runningProcess(name); p != nil && p.node.Leading() {
			return name
		}
	}
	return ""
}

// fault returns functions that begin and end the fault of a step. If the fault ends by itself, end is nil. If the fault
// isn't possible now, both are nil.
func (w *world) fault(s Step) (begin, end func()) {
	if strings.HasPrefix(string(s.Operation), "worker-") {
		return w.workerFault(s)
	}
	withLeader := func(do func(string) (func(), func())) (func(), func()) {
		if l := w.leader(); l != "" {
			return do(l)
		}
		return nil, nil
	}
	cut := func(list []nettest.Link) (func(), func()) {
		return func() { w.net.Cut(list) }, func() { w.net.Restore(list) }
	}
	crash := func(names ...string) (func(), func()) {
		return func() {
				for _, n := range names {
					w.crashNode(n, s.Keep)
				}
			}, func() {
				for _, n := range names {
					w.startNode(n)
				}
			}
	}
	switch s.Operation {
	case Split:
		return cut(nettest.LinksBetween(s.Targets, w.otherNodes(s.Targets...)))
	case OneWay:
		return cut(nettest.Links(s.Targets, w.otherNodes(s.Targets...)))
	case Bridge:
		rest := w.otherNodes(s.Targets...)
		return cut(nettest.Links(rest, rest))
	case IsolateLeader:
		return withLeader(func(l string) (func(), func()) { return cut(nettest.LinksBetween([]string{l}, w.otherNodes(l))) })
	case BadNetwork:
		all := w.otherNodes()
		return func() {
			w.net.SetQuality(nettest.Links(all, all), &nettest.Quality{Delay: s.Amount / 4, Jitter: s.Amount, Loss: 0.1, Repeat: 0.1})
		}, func() { w.net.SetQuality(nettest.Links(all, all), nil) }
	case Crash:
		return crash(s.Targets...)
	case NewAddresses, SwapAddresses:
		begin, restart := crash(s.Targets...)
		return begin, func() {
			// Another fault may already have started some of these nodes, so move only the nodes that are stopped.
			// While the nodes are locked, no other fault can start them.
			var begun []func()
			for _, n := range slices.Sorted(slices.Values(s.Targets)) {
				begun = append(begun, w.lockNode(n))
			}
			down := slices.DeleteFunc(slices.Clone(s.Targets), func(n string) bool { return w.runningProcess(n) != nil })
			w.net.Move(down, s.Operation == SwapAddresses)
			for _, end := range begun {
				end()
			}
			restart()
			w.restartNewNodes()
		}
	case CrashAll:
		return crash(w.otherNodes()...)
	case CrashLeader:
		return withLeader(func(l string) (func(), func()) { return crash(l) })
	case InterruptWrite:
		return withLeader(func(l string) (func(), func()) { return w.interruptWrite(l, s.Targets[0]) })
	case ForgetDisk:
		return func() { w.forgetDisk(s.Targets[0]) }, func() { w.startNode(s.Targets[0]) }
	case FlipBit:
		return func() { w.damageTable(s); w.crashNode(s.Targets[0], false) }, func() { w.startNode(s.Targets[0]) }
	case RemoveTable:
		return func() { w.damageTable(s) }, nil
	case KillDuringLoad, RollBackVolume, CloneVolume, LoseVolume, FillVolume:
		return w.volumeFault(s)
	case KillDuringSteps:
		return func() { w.killsDuringSteps.Store(true) }, func() { w.killsDuringSteps.Store(false) }
	case FailSaves:
		return func() { w.savesFail.Store(true) }, func() { w.savesFail.Store(false) }
	case Restore:
		return func() { w.restoreBackup(s.For) }, nil
	case Restart:
		return func() { w.stopNode(s.Targets[0]) }, func() { w.startNode(s.Targets[0]) }
	case Upgrade:
		return func() { w.switchBuild(s.Targets[0], s.Keep) }, func() { w.startNode(s.Targets[0]) }
	default:
		return w.nodeFault(s)
	}
}

// nodeFault returns functions that begin and end a fault of a single running node.
func (w *world) nodeFault(s Step) (begin, end func()) {
	setFault := func(t diskFault) func() {
		return func() { w.setDiskFault(s.Targets[0], t) }
	}
	repair := setFault(diskFault{})
	repairAndStart := func() {
		repair()
		w.startNode(s.Targets[0]) // the process may have ended because of the disk
	}
	switch s.Operation {
	case Freeze:
		list := nettest.LinksBetween(s.Targets, append(w.otherNodes(s.Targets...), w.otherHosts()...))
		freezeDisk := setFault(diskFault{delay: s.For})
		return func() { w.net.Cut(list); freezeDisk() }, func() { w.net.Restore(list); repairAndStart() }
	case SlowDisk:
		return setFault(diskFault{delay: s.Amount}), repairAndStart
	case FullDisk:
		return setFault(diskFault{full: true}), repairAndStart
	case FlakyDisk:
		return setFault(diskFault{flaky: rand.New(rand.NewPCG(uint64(s.Amount), 0))}), repairAndStart //nolint:gosec // a seed
	case SlowApply:
		return func() { w.setApplyDelay(s.Targets[0], s.Amount) }, func() { w.setApplyDelay(s.Targets[0], 0) }
	case ClockJump:
		return func() { w.observer.setClock(s.Targets[0], s.Amount, 0) }, nil
	case ClockDrift:
		return func() { w.observer.setClock(s.Targets[0], 0, s.Amount.Seconds()) }, nil
	case Join:
		return func() { w.startNode(fmt.Sprintf("n%d", len(w.otherNodes())+1)) }, nil
	case TransferLeader:
		return func() {
			if p := w.runningProcess(w.leader()); p != nil {
				ctx, cancel := context.WithTimeout(w.ctx, 3*time.Second)
				defer cancel()
				_ = p.node.TransferLeadership(ctx)
			}
		}, nil
	default:
		w.fail("the script has an unknown step %q", s.Operation)
		return nil, nil
	}
}

func (w *world) setDiskFault(node string, fault diskFault) {
	w.observer.markSlowDisks()
	w.mu.Lock()
	d := w.disks[node]
	w.mu.Unlock()
	d.setFault(fault)
}

// otherHosts returns all hosts that are not nodes.
func (w *world) otherHosts() []string {
	out := []string{"c1", "c2", "c3"}
	w.mu.Lock()
	for i := range w.secondTenants {
		out = append(out, secondTenantHost(i+1))
	}
	w.mu.Unlock()
	for _, k := range w.workers {
		out = append(out, k.host)
	}
	return out
}

func (w *world) workerFault(s Step) (begin, end func()) {
	for _, k := range w.workers {
		if k.host != s.Targets[0] {
			continue
		}
		switch s.Operation {
		case WorkerCrash:
			return k.crash, k.start
		case WorkerLeave:
			return k.leaveGracefully, k.start
		case WorkerHandOver:
			return k.handOver, k.start
		case WorkerFreeze:
			return func() { k.setFrozen(true) }, func() { k.setFrozen(false) }
		case WorkerReplaced:
			return k.replaceFrozen, func() { k.setFrozen(false) }
		case WorkerLosesMessages:
			in := w.currentProcess(k.host)
			if in == nil {
				return nil, nil
			}
			return func() { in.loseMessages(true) }, func() { in.loseMessages(false) }
		default:
			list := nettest.LinksBetween(s.Targets[:1], s.Targets[1:])
			return func() { w.net.Cut(list) }, func() { w.net.Restore(list) }
		}
	}
	return nil, nil
}

// startNode starts a node if it isn't running. If the node can't start because of a disk fault, it stays stopped until
// the disk fault ends.
func (w *world) startNode(name string) {
	if err := w.startNodeProcess(name); err != nil && w.ctx.Err() == nil && !errors.Is(err, cluster.ErrDisk) {
		w.fail("%v", err)
	}
}

// restartNewNodes restarts the nodes that have not joined the cluster yet, after other nodes have moved to new
// addresses. These nodes only know the old addresses. An operator would have to restart them, too.
func (w *world) restartNewNodes() {
	for _, name := range w.otherNodes() {
		if p := w.runningProcess(name); p != nil && !slices.Contains(w.initialNodes, name) && p.node.View().ClusterID() == "" {
			w.stopNode(name)
			w.startNode(name)
		}
	}
}

// unfinishedWork returns a text about a run, a node or another part of the scenario that has not finished yet. It
// returns "" if everything has finished.
func (w *world) unfinishedWork() string {
	if w.hasSecondTenants() {
		return "another tenant has not gone yet"
	}
	var seq state.Seq
	level, known := 0, state.NewestLevel
	for i, name := range w.otherNodes() {
		p := w.runningProcess(name)
		if p == nil {
			return name + " is down"
		}
		if ok, why := p.node.Ready(); !ok {
			return name + ": " + why
		}
		if why := w.unrepairedDamage(p); why != "" {
			return name + ": " + why
		}
		v := p.node.View()
		level, known = v.Level(), min(known, p.supportedLevel)
		for r := range v.Runs(true) {
			if !r.Status.Final() {
				return "run " + string(r.ID) + " is " + r.Status.String()
			}
		}
		if why := cmp.Or(deletedTenantError(v), unfinishedTimer(w.observer.latest()), keyOfDeletedTenant(w.observer.latest())); why != "" {
			return why
		}
		if i == 0 {
			seq = v.Seq()
		} else if v.Seq() != seq {
			return "the nodes have applied different entries"
		}
	}
	if level < known {
		return fmt.Sprintf("the cluster is at level %d, and all nodes know level %d", level, known)
	}
	for host, s := range w.clients.sdks {
		if runs := s.pendingRuns(); len(runs) > 0 {
			return host + " waits for run " + runs[0]
		}
	}
	return ""
}
