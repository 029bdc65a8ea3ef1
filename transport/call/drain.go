package call

import (
	"context"
	"fmt"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// This file has the calls of workers that keep the state of their sticky keys in memory.

// maxKeysToCheck limits the keys in one call of [Cluster.FindStaleKeys].
const maxKeysToCheck = 1000

// WorkerProcess names a worker, and the process that makes a call for it.
type WorkerProcess struct {
	Tenant state.TenantID
	ID     state.WorkerID
	Field  string // name of the ID in errors
	Caller state.Caller
}

// currentWorker returns an up-to-date view and the worker in it. It refuses a caller that isn't the worker's current
// process.
func (d *Cluster) currentWorker(ctx context.Context, p WorkerProcess) (state.View, *state.Worker, error) {
	if err := d.WaitUpToDate(ctx); err != nil {
		return state.View{}, nil, err
	}
	return d.workerOfProcess(p)
}

func (d *Cluster) workerOfProcess(p WorkerProcess) (state.View, *state.Worker, error) {
	view := clusterapi.ViewNow(d.Backend)
	w, ok := view.Worker(p.ID)
	if !ok || w.Tenant != p.Tenant {
		return view, nil, workerNotFound(p.Field, p.ID)
	}
	if no := fsm.CheckProcess(w, p.Caller); no != nil {
		return view, nil, no
	}
	return view, w, nil
}

// HandOver drains a worker whose process is about to stop, so that free runs save all its sticky keys. It returns the
// worker's mode and the progress, with up to limit blockers. The process repeats the call until the worker is drained.
//
// deadline applies to a drain that this call starts; 0 sets none. A drain that is going on keeps its owner, but no longer keeps
// keys. It gets the deadline only if it waits for a stuck key, or for keys that a class keeps until they are idle.
func (d *Cluster) HandOver(ctx context.Context, p WorkerProcess, deadline time.Duration, reason string, limit int) (state.Mode, *limpetv1.DrainInfo, error) {
	view, w, err := d.currentWorker(ctx, p)
	if err != nil {
		return 0, nil, err
	}
	isDraining := w.Mode == state.ModeDraining
	// Kept and stuck keys must leave before the process ends. Its repeated calls have about the same deadline.
	hasKeptOrStuckKeys := w.KeepsKeys || view.CountInPhase(w.ID, state.BindingStuck, "") > 0
	needsDeadline := hasKeptOrStuckKeys && deadline > 0 && (w.DrainBy == 0 || w.DrainBy.Sub(view.Now()) > deadline+time.Second)
	handsOverAlready := w.DrainKeys == limpetv1.DrainKeys_DRAIN_KEYS_HAND_OVER && !needsDeadline
	switch {
	case isDraining && (handsOverAlready || w.Drained || w.HasUnsubscribed()):
		// There is nothing to change, or it is too late for free runs.
	case w.Lease.State != state.LeaseLive && view.HasBindings(w.ID):
		// A hand-over deletes the keys of a lost worker. This process is alive, and can save them once it has connected.
		all, _ := countKeys(view, w)
		return w.Mode, &limpetv1.DrainInfo{DeadlineSeconds: -1, EtaSeconds: -1, Keys: all}, nil
	default:
		if isDraining && !needsDeadline {
			deadline = 0
		}
		_, err = d.Propose(ctx, "drain worker "+string(w.ID), &limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{
			SetWorkerMode: &limpetv1.SetWorkerMode{
				TenantId: string(p.Tenant), WorkerId: string(w.ID), Mode: limpetv1.WorkerMode_WORKER_MODE_DRAINING,
				Deadline: int64(deadline), Actor: "worker", Reason: reason,
				ByWorker: true, Token: p.Caller.Token, Incarnation: p.Caller.Incarnation,
				Stopping: view.Has(feature.StickyKeys), // during an upgrade, there are no sticky keys yet
			},
		}})
		if err != nil {
			return 0, nil, err
		}
		if view, w, err = d.workerOfProcess(p); err != nil {
			return 0, nil, err
		}
	}
	progress := DrainInfo(view, w, limit)
	if progress.GetDrained() {
		// Keys that have stayed with a drained worker get no free run either.
		_, withFreeWorkflow := countKeys(view, w)
		progress.UnsavedKeys = int64(w.UnsavedKeys) + withFreeWorkflow
	}
	return w.Mode, progress, nil
}

// countKeys returns how many sticky keys are bound to a worker, and how many of these have a free workflow.
func countKeys(view state.View, w *state.Worker) (all, withFreeWorkflow int64) {
	for _, space := range view.SpacesOn(w.ID) {
		all += int64(space.Keys)
		if w.KeyOptions(space.Space).Free != "" {
			withFreeWorkflow += int64(space.Keys)
		}
	}
	return all, withFreeWorkflow
}

// FindStaleKeys returns the keys that aren't bound to the worker with the given fence. A fence is never given out again,
// so such a key stays stale. The worker may have received a fence through another node, so FindStaleKeys fails unless
// this node is up to date.
func (d *Cluster) FindStaleKeys(ctx context.Context, p WorkerProcess, keys []*limpetv1.FencedKey) ([]*limpetv1.FencedKey, error) {
	if err := checkFencedKeys(keys); err != nil {
		return nil, err
	}
	view, w, err := d.currentWorker(ctx, p)
	if err != nil {
		return nil, err
	}
	var stale []*limpetv1.FencedKey
	for _, k := range keys {
		b, isBound := view.Binding(state.NewKeyID(p.Tenant, k.GetSpace(), k.GetKey()))
		if !isBound || b.Worker != w.ID || b.Fence != k.GetFence() {
			stale = append(stale, k)
		}
	}
	return stale, nil
}

func checkFencedKeys(keys []*limpetv1.FencedKey) error {
	if err := input.Range("keys.length", len(keys), 0, maxKeysToCheck); err != nil {
		return err
	}
	for i, k := range keys {
		if why := definition.CheckKeySpace(k.GetSpace()); why != nil {
			return refusal.New(fsm.CodeInvalid, fmt.Sprintf("keys[%d].space", i), k.GetSpace(), *why)
		}
		if why := definition.CheckStickyKey(k.GetKey()); why != nil {
			return refusal.New(fsm.CodeInvalid, fmt.Sprintf("keys[%d].key", i), k.GetKey(), *why)
		}
		if k.GetFence() <= 0 {
			return InvalidFence(i, fmt.Sprint(k.GetFence()))
		}
	}
	return nil
}

// InvalidFence returns the error for the fence of the key at the index i of a request.
func InvalidFence(i int, fence string) error {
	return input.Invalid(fmt.Sprintf("keys[%d].fence", i), fence, "must be a whole number above 0", "send the value of limpet.pin.fence from the metadata of a task")
}

// DrainInfo returns the progress of a worker's drain. It lists up to limit of the runs and task runs that the drain
// waits for, and as many of the sticky keys.
func DrainInfo(view state.View, w *state.Worker, limit int) *limpetv1.DrainInfo {
	d := fsm.DrainOf(view, w, limit)
	out := &limpetv1.DrainInfo{Drained: d.Drained, DeadlineSeconds: secondsOrMinusOne(d.Deadline), EtaSeconds: secondsOrMinusOne(d.ETA)}
	for p := range view.PinsOf(w.ID) {
		if p.Strategy == definition.StrategyHard {
			out.HardPins++
		} else {
			out.SoftPins++
		}
	}
	for _, b := range d.Blockers {
		x := &limpetv1.DrainBlocker{RunId: string(b.Run.ID), Status: b.Run.Status.String(), EndsInSeconds: secondsOrMinusOne(b.EndsIn)}
		if v, ok := view.Version(b.Run.Version); ok {
			x.Workflow = v.Name
		}
		if b.Task != nil {
			x.TaskRunId, x.Task, x.Status = string(b.Task.ID), view.Task(b.Task).Name, b.Task.Status.String()
		}
		out.Blockers = append(out.Blockers, x)
	}
	out.Keys, out.KeyMode, out.UnsavedKeys = int64(d.Keys), w.DrainKeys, int64(d.UnsavedKeys)
	// The lease of a worker that was lost before the deadline keeps its own cause.
	out.IsCutOff = w.Drained && (w.Lease.Cause == cause.DrainDeadline || (w.Lease.Cause != cause.Drained && out.GetHardPins() > 0))
	out.KeyBlockers = drainKeys(view, w, min(limit, d.Keys))
	return out
}

// drainKeys returns up to limit sticky keys of a draining worker. Idle keys come last.
func drainKeys(view state.View, w *state.Worker, limit int) (out []*limpetv1.DrainKey) {
	for _, from := range []state.BindingPhase{state.BindingBusy, state.BindingIdle} {
		for b := range view.BindingsOn(w.ID, from) {
			if isPastIdleKeys := from == state.BindingIdle && b.Phase != from; len(out) == limit || isPastIdleKeys {
				break
			}
			out = append(out, &limpetv1.DrainKey{Name: b.ID.Name(), State: BindingState(b), FreeRun: string(b.FreeRun), Traffic: TrafficInfo(view, b)})
		}
	}
	return out
}

// secondsOrMinusOne converts a duration to seconds. A negative duration means that there is no time limit, and becomes -1.
func secondsOrMinusOne(d time.Duration) float64 {
	if d < 0 {
		return -1
	}
	return d.Seconds()
}
