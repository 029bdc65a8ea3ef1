package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// clients makes the calls of all simulated clients, and stores the ids of the runs and events that they created. Each
// client has its own host.
type clients struct {
	world *world

	mu            sync.Mutex
	callCount     int
	runs          []string
	parents       []string // runs that have triggered children
	events        []string
	subscriptions map[string]bool // "client/run" pairs with a subscription
	sdks          map[string]*sdk // host -> SDK, for clients that use one
}

func (c *clients) nextCallID() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.callCount++
	return fmt.Sprintf("call-%d", c.callCount)
}

func (c *clients) addRun(run string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.runs = append(c.runs, run)
}

// eventIDs returns the ids of all pushed events.
func (c *clients) eventIDs() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.events)
}

// recentRun returns the id of one of the newest runs, or "" if there is none.
func (c *clients) recentRun() string {
	c.mu.Lock()
	n := len(c.runs)
	c.mu.Unlock()
	if n == 0 {
		return ""
	}
	i := n - 1 - c.world.randomIndex(min(n, 8))
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.runs[i]
}

// runToCancel returns the id of a run to cancel: often the newest run that has triggered child runs, otherwise any
// recent run.
func (c *clients) runToCancel() string {
	c.mu.Lock()
	n := len(c.parents)
	c.mu.Unlock()
	if n == 0 || c.world.chance(0.4) {
		return c.recentRun()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.parents[n-1]
}

// proposeForOperator sends a command of an operator from host. The history contains it as the operation op. The second
// result is false if the command was refused or its outcome is unknown.
func (w *world) proposeForOperator(host, op string, cmd *limpetv1.Command) (fsm.Result, bool) {
	return w.clients.propose(w.ctx, host, history.Event{Op: op}, func() *limpetv1.Command { return &limpetv1.Command{Kind: cmd.GetKind()} })
}

// propose sends a command to a node, and records it as one call of a client. While the outcome is unknown, it sends the
// command to other nodes with the same request id. The second result is false if the command was refused or its outcome
// is still unknown.
func (c *clients) propose(ctx context.Context, host string, e history.Event, build func() *limpetv1.Command) (fsm.Result, bool) {
	w := c.world
	if e.Client = host; e.Call == "" {
		e.Call = c.nextCallID()
	}
	e.Kind = history.Invoke
	w.recorder.Add(e)
	id, asked := w.uuid(), w.recorder.Since(time.Now())
	var res fsm.Result
	var lastErr error     // error of the latest attempt
	maybeApplied := false // whether an attempt without an answer may have succeeded
	for range 6 {
		try, cancel := context.WithTimeout(ctx, w.drawDurationBetween(time.Second, 5*time.Second))
		err := w.call(try, host, w.anyNode(), func(ctx context.Context, p *nodeProcess) error {
			cmd := build()
			cmd.RequestId, cmd.Remember = []byte(id), true
			got, err := p.node.Propose(ctx, cmd)
			res = got
			return err
		})
		cancel()
		if err == nil {
			break
		}
		res = fsm.Result{}
		lastErr, maybeApplied = err, maybeApplied || !errors.Is(err, cluster.ErrOverloaded)
		if sleep(ctx, w.drawDurationBetween(50*time.Millisecond, 500*time.Millisecond)) != nil {
			break
		}
	}
	switch {
	case slices.Contains(res.Taken, 0):
		e.Kind, e.Detail = history.Refused, "another run has the idempotency key"
		w.recorder.Add(history.Event{Kind: history.KeyCollision, Op: e.Op, Call: e.Call, Client: host, Run: res.IDs[0], Since: asked})
	case res.Refusal != nil && (!maybeApplied || !isTemporaryRefusal(res.Refusal)):
		e.Kind, e.Detail = history.Refused, res.Refusal.Error()
	case res.Seq == 0 && lastErr != nil && !maybeApplied:
		e.Kind, e.Detail = history.Refused, lastErr.Error()
	case res.Seq == 0 || res.Refusal != nil:
		e.Kind = history.Unknown
	default:
		e.Kind = history.OK
		if e.Op == history.OpTrigger {
			e.Run = res.IDs[0]
		}
	}
	w.recorder.Add(e)
	return res, e.Kind == history.OK
}

// isTemporaryRefusal reports whether another attempt of the same call may still succeed, because the cluster doesn't
// store this refusal for repeated requests. For example, a node whose state is out of date can refuse a command that
// needs a newer level of the cluster.
func isTemporaryRefusal(no *fsm.Refusal) bool {
	return no.Code == fsm.CodeBusy || no.Code == fsm.CodeExhausted || waitsForUpgrade(no)
}

// waitsForUpgrade reports whether a call was refused because it needs a feature of a newer level.
func waitsForUpgrade(no *fsm.Refusal) bool {
	return no.Why.Code == cause.NodesTooOld || no.Why.Code == cause.LevelRisesSoon
}

// trigger triggers all given runs or none of them, and returns the id of the first run. The input of a run contains the
// id of the call, so that checkers notice if a call created two runs.
func (c *clients) trigger(ctx context.Context, host string, want ...*limpetv1.RunSpec) (run string, ok bool) {
	if s := c.sdks[host]; s != nil && len(want) == 1 && want[0].GetLabels() == nil {
		run, err := s.trigger(ctx, sdkTrigger(want[0]))
		return run, err == nil
	}
	names := make([]string, len(want))
	for i := range names {
		if names[i] = c.world.uuid(); i > 0 {
			c.world.recorder.Add(history.Event{Kind: history.Invoke, Op: history.OpTrigger, Client: host, Call: names[i], Task: want[i].GetWorkflow()})
		}
	}
	e := history.Event{Op: history.OpTrigger, Task: want[0].GetWorkflow(), Call: names[0], Parent: want[0].GetParentRunId()}
	res, ok := c.propose(ctx, host, e, func() *limpetv1.Command {
		all := &limpetv1.TriggerRuns{TenantId: tenant}
		for i, x := range want {
			spec := proto.CloneOf(x)
			spec.RunId, spec.Input = c.world.uuid(), []byte(`{"call":"`+names[i]+`"}`)
			all.Runs = append(all.Runs, spec)
		}
		return &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: all}}
	})
	if !ok {
		for i := 1; i < len(names); i++ {
			c.world.recorder.Add(history.Event{Kind: history.Unknown, Op: history.OpTrigger, Client: host, Call: names[i]})
		}
		return "", false
	}
	for i, id := range res.IDs {
		if slices.Contains(res.Taken, i) {
			c.world.recorder.Add(history.Event{Kind: history.Refused, Op: history.OpTrigger, Client: host, Call: names[i]})
			continue
		}
		if c.addRun(id); i > 0 {
			c.world.recorder.Add(history.Event{Kind: history.OK, Op: history.OpTrigger, Client: host, Call: names[i], Run: id})
		}
	}
	return res.IDs[0], true
}

// runSpecs returns the runs that a client requests with one trigger of the workflow. Their options are random. Some
// triggers request two equal runs.
func (w *world) runSpecs(workflow string) []*limpetv1.RunSpec {
	metadata := `"by":"sim","key":"` + w.randomKey() + `"`
	if w.chance(0.1) {
		metadata += fmt.Sprintf(`,%q:"w%d"`, limpetv1.MetadataWorker, 1+w.randomIndex(len(w.plan.Workers)))
	}
	spec := &limpetv1.RunSpec{Workflow: workflow, Priority: int32(w.randomIndex(4)), Metadata: []byte("{" + metadata + "}")}
	if w.chance(0.05) {
		spec.Labels = w.randomWishes()
	}
	if w.chance(0.3) {
		spec.OnLost = limpetv1.OnLost(1 + w.randomIndex(len(definition.OnLostNames())))
	}
	if w.chance(0.04) {
		return []*limpetv1.RunSpec{spec, proto.CloneOf(spec)}
	}
	return []*limpetv1.RunSpec{spec}
}

// triggerChild triggers a child run for a task of its parent. In most cases, it also waits for the result. If the task
// is retried, the cluster returns the same child run.
func (c *clients) triggerChild(ctx context.Context, b *execution, f workflow) {
	spec := &limpetv1.RunSpec{Workflow: f.child, ParentRunId: b.run, ParentTaskRunId: b.key.task}
	if f.declaresKey {
		spec.Metadata = b.childMetadata()
	}
	if f.onParentWorker && (b.sdk == nil || b.sdk.sendsParentWorker) {
		spec.DesiredWorker = b.worker
	}
	c.mu.Lock()
	c.parents = append(c.parents, b.run)
	c.mu.Unlock()
	if b.sdk != nil {
		b.sdk.triggerChild(ctx, sdkTrigger(spec))
		return
	}
	run, ok := c.trigger(ctx, b.host, spec)
	switch {
	case !ok:
	case c.world.chance(0.7):
		_ = c.waitForResult(ctx, b.host, run)
	case c.world.chance(0.5): // cancel the parent when its task may have ended while the child is still running
		c.world.background.Go(func() {
			if sleep(c.world.ctx, c.world.drawDurationBetween(100*time.Millisecond, 1200*time.Millisecond)) == nil {
				c.cancelRun(c.world.ctx, b.host, b.run)
			}
		})
	}
}

// subscribe waits for the result of a run in the background, until the scenario ends. A second call for the same client
// and run does nothing.
func (c *clients) subscribe(host, run string) {
	c.mu.Lock()
	key, s := host+"/"+run, c.sdks[host]
	subscribed := c.subscriptions[key]
	c.subscriptions[key] = true
	c.mu.Unlock()
	if subscribed {
		return
	}
	if s != nil {
		s.awaitResult(run)
		if c.world.chance(0.3) {
			c.world.background.Go(func() { s.watchRun(run) })
		}
		return
	}
	c.world.recorder.Add(history.Event{Kind: history.Subscribed, Client: host, Run: run})
	c.world.background.Go(func() {
		_ = c.waitForResult(c.world.ctx, host, run)
	})
}

// waitForResult waits for the end of a run. If the connection to the node ends, it continues at another node.
func (c *clients) waitForResult(ctx context.Context, host, run string) error {
	w := c.world
	for {
		node := w.anyNode()
		told := false
		patience, cancel := context.WithCancel(ctx)
		go func() { // ends the wait like the client's keepalive, if the node can't be reached
			defer cancel()
			for missed := 0; missed < streamPatience; {
				if sleep(patience, time.Second) != nil {
					return
				}
				missed++
				if w.net.IsOpen(host, node) && w.net.IsOpen(node, host) {
					missed = 0
				}
			}
		}()
		var e history.Event
		err := w.call(patience, host, node, func(ctx context.Context, p *nodeProcess) error {
			r, view, err := waitForResultAt(ctx, p, run)
			if err == nil {
				told = true
				e = history.Event{Kind: history.Delivered, Client: host, Run: run, Node: node, Status: r.Status.String(), Output: runOutcome(view, r)}
			}
			return err
		})
		cancel()
		if err == nil && told {
			w.recorder.Add(e)
			return nil
		}
		if err := sleep(ctx, w.drawDurationBetween(50*time.Millisecond, 300*time.Millisecond)); err != nil {
			return err
		}
	}
}

// waitForResultAt waits at one node for the end of a run, in the same way as the node's streams of results.
func waitForResultAt(ctx context.Context, p *nodeProcess, run string) (*state.Run, state.View, error) {
	endSignal, err := p.hub.EndSignal()
	if err != nil {
		return nil, state.View{}, err
	}
	watcher := p.hub.Watch()
	defer watcher.Close()
	watcher.Add(state.RunID(run))
	for {
		view := p.node.View()
		if r, ok := view.Run(state.RunID(run)); ok && r.Status.Final() {
			return r, view, nil
		}
		select {
		case <-ctx.Done():
			return nil, view, ctx.Err()
		case <-endSignal.Done():
			return nil, view, endSignal.Err()
		case <-watcher.C():
			watcher.Changed()
		}
	}
}

// readRun reads the status of a run from any node. The read is linearizable.
func (c *clients) readRun(ctx context.Context, host, run string) {
	w := c.world
	e := history.Event{Kind: history.Invoke, Op: history.OpRead, Call: c.nextCallID(), Client: host, Run: run}
	w.recorder.Add(e)
	try, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	err := w.call(try, host, w.anyNode(), func(ctx context.Context, p *nodeProcess) error {
		if err := p.node.Barrier(ctx); err != nil {
			return err
		}
		if r, ok := p.node.View().Run(state.RunID(run)); ok {
			e.Status = r.Status.String()
		}
		return nil
	})
	if e.Kind = history.OK; err != nil {
		e.Kind, e.Status = history.Unknown, ""
	}
	w.recorder.Add(e)
}
