package port

import (
	"context"
	"errors"
	"fmt"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/internal/text/taskerror"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/class"
)

// A request loads an instance with an ordinary call of [limpetv1.LoadMethod], so all rules for placing keys apply. A node follows
// one such call for each key, and adopts an unfinished call of any node before it starts its own. It never cancels the call,
// because other nodes may wait for it. So a key without a worker has about one queued call, however often callers return.
//
// A load or a server's start can outlast the requests that wait for it, and end just before their callers return. Another key would
// then take the room, and two slow keys could evict each other for ever. So while callers wait, and for returnPatience after one has
// waited in vain, the node reports the instance as starting. That protects its room like a running load.

// The pauses after a load keep a key whose instance never appears from filling the log.
const (
	pauseAfterLoad       = 250 * time.Millisecond
	pauseAfterFailedLoad = time.Second
)

// returnPatience is how long the node expects a caller that has waited in vain to return.
const returnPatience = 3 * retryAfterWait

// loadState describes the loads of one key at this node.
type loadState struct {
	// stop ends the wait for the current load, and not the load. It is nil unless a load or its pause is in progress.
	stop      context.CancelFunc
	isPausing bool
	run       state.RunID // of the latest load
	// A request compares the counts with their values at its arrival, so that it fails only by a load that it has waited for.
	completed, failed int
	lastFailure       error
}

// errLoadNotStarted means that the load has ended without reaching a worker. Requests that still have time start another load.
var errLoadNotStarted = errors.New("no worker has started the load")

// startLoad makes sure that a key has a load, unless a load has ended since the caller has seen the state before.
func (g *Gateway) startLoad(key *keyUse, before loadState) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if key.loads.stop != nil || key.loads.completed != before.completed || key.loads.failed != before.failed {
		return
	}
	ctx, stop := context.WithCancel(g.stopping)
	key.loads.stop = stop
	go func() {
		defer stop()
		pause := g.recordLoad(ctx, key, g.load(ctx, key))
		g.wakeWaiters(key)
		select {
		case <-time.After(pause):
		case <-ctx.Done():
		}
		g.mu.Lock()
		defer g.mu.Unlock()
		key.loads.stop, key.loads.isPausing = nil, false
	}()
}

// expectReturn is called when a request has ended before its key's load or its server's start.
func (g *Gateway) expectReturn(key *keyUse) {
	g.mu.Lock()
	defer g.mu.Unlock()
	key.expectedUntil = g.now() + returnPatience
}

// expectsCaller reports whether a caller that has waited in vain for a key may still return. The caller must hold mu.
func (g *Gateway) expectsCaller(id state.KeyID, now time.Duration) bool {
	key := g.keys[id]
	return key != nil && now < key.expectedUntil && g.stopping.Err() == nil
}

// recordLoad records the result of a load, and returns the pause before the next load.
func (g *Gateway) recordLoad(ctx context.Context, key *keyUse, err error) time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	key.loads.isPausing = true
	switch {
	case err == nil:
		key.loads.completed++
		if found, ok := fsm.FindInstance(g.cfg.Backend.View(), key.id); ok && g.expectsCaller(key.id, g.now()) {
			g.useInstance(instanceID{key.id, found.Worker, found.Fence}) // the upkeep reports it
		}
		return pauseAfterLoad
	case ctx.Err() == nil && !errors.Is(err, errLoadNotStarted):
		key.loads.failed++
		key.loads.lastFailure = err
	}
	return pauseAfterFailedLoad
}

// load waits for the end of a call that loads the key.
func (g *Gateway) load(ctx context.Context, key *keyUse) error {
	id, err := g.findOrStartCall(ctx, key.id)
	if err != nil {
		return err
	}
	g.mu.Lock()
	key.loads.run = id
	g.mu.Unlock()
	last, err := (&class.Waiter{Backend: g.cfg.Backend, Hub: g.cfg.Hub, Limit: class.NoLimit}).Wait(ctx, id)
	if err != nil || last.Run == nil || last.Run.Status == state.Completed {
		return err
	}
	task := call.CauseOfEnd(last.View, last.Run)
	if task == nil || task.Cause == cause.ScheduleTimeout || (task.Why != nil && task.Why.Code == cause.KeyWasDeleted) {
		return errLoadNotStarted
	}
	return loadError(id, input.Clean(taskerror.Message(call.ErrorText(task))))
}

func (g *Gateway) findOrStartCall(ctx context.Context, key state.KeyID) (state.RunID, error) {
	view, name := g.cfg.Backend.View(), key.Space()+"."+limpetv1.LoadMethod
	if method, ok := view.Workflow(key.Tenant(), name); ok {
		for _, stage := range state.KeyStages() {
			for run := range view.KeyRuns(key, stage) {
				if run.Workflow == method.ID {
					return run.ID, nil
				}
			}
		}
	}
	id, err := call.NewID()
	if err != nil {
		return "", err
	}
	in, err := class.MethodInput("body", key.Key(), nil)
	if err != nil {
		return "", err
	}
	g.metrics.Loads.Inc()
	id, err = class.Start(ctx, g.cluster, key.Tenant(), &limpetv1.RunSpec{RunId: id, Workflow: name, Input: in}, nil)
	return state.RunID(id), err
}

// describeLoad returns the reason why the latest load of a key has brought no instance.
func (g *Gateway) describeLoad(key *keyUse) string {
	g.mu.Lock()
	id := key.loads.run
	g.mu.Unlock()
	view := clusterapi.ViewNow(g.cfg.Backend)
	run, ok := view.Run(id)
	if !ok || run.Status == state.Completed {
		return string(needsLoad)
	}
	reason := "the instance is still loading"
	switch task := view.MustTaskRun(run.Tasks[0]); {
	case task.Status.Final():
		reason = input.Clean(taskerror.Message(call.ErrorText(task)))
	case !task.Status.Held() || fsm.IsStalled(view, task):
		reason = fsm.GuideTo(view, task, fsm.WaitReason(view, task)).Summary
	}
	return fmt.Sprintf("%s; see `limpet explain %s`", reason, id)
}
