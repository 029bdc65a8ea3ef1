package sim

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/faults/check"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
)

const (
	// formTimeout limits how long the nodes may take to form a cluster. runsEndTimeout limits how long runs may take to
	// end after the last fault.
	formTimeout    = 30 * time.Second
	runsEndTimeout = 150 * time.Second
	// memberlistStopTime is how long the goroutines of memberlist continue after a shutdown.
	memberlistStopTime = 15 * time.Second
)

// Outcome is the result of a scenario.
type Outcome struct {
	Violations []check.Violation
	History    history.History
	// Commands counts the commands in the log by kind.
	Commands map[string]int
	// SentAhead counts the entries that a follower began to write before the leader had stored them. LostByLeader counts
	// how many of these entries the leader lost in a crash.
	SentAhead, LostByLeader int
	// VirtualDuration is the duration of the scenario in virtual time.
	VirtualDuration time.Duration
}

// Failed reports whether the scenario violated an invariant.
func (o *Outcome) Failed() bool { return len(o.Violations) > 0 }

// Play runs a scenario and checks the recorded events. It must be called inside a synctest bubble. The nodes write
// their logs to log, unless it is nil.
func Play(p *Plan, log io.Writer) *Outcome {
	begin := time.Now()
	w := newWorld(p, log)
	w.runPlan()
	h := w.recorder.History()
	o := &Outcome{History: h, Commands: w.observer.commands, VirtualDuration: time.Since(begin)}
	// A restore undoes acknowledged calls. Only the checkers of folders know that.
	if i := slices.IndexFunc(h, func(e history.Event) bool { return e.Kind == history.ClusterRestored }); i >= 0 {
		o.Violations, h = slices.Concat(check.FolderFiles(h), check.KeptFolders(h)), h[:i]
	}
	o.Violations = append(o.Violations, check.Run(h)...)
	o.SentAhead, o.LostByLeader = w.observer.countSentAhead()
	if o.Violations == nil {
		o.Violations = check.Late(check.MaxDelayInSimulation)(h)
	}
	reads, _ := checkLinearizableReads(h)
	o.Violations = append(o.Violations, reads...)
	for _, text := range w.fatalErrors {
		o.Violations = append(o.Violations, check.Violation{Invariant: "process", Text: text})
	}
	return o
}

func (w *world) runPlan() {
	defer w.shutDown()
	for _, name := range w.initialNodes {
		w.startNode(name)
	}
	if !w.formCluster() {
		w.fail("no cluster after %v", formTimeout)
		return
	}
	w.startSDKClients()
	for i, p := range w.plan.Workers {
		k := w.newWorker(i, p)
		w.workers = append(w.workers, k)
		k.start()
	}
	w.background.Go(w.recordOverdue)
	start := time.Now()
	for _, s := range w.plan.Steps {
		_ = sleep(w.ctx, s.At-time.Since(start))
		w.background.Go(func() { w.runStep(s) })
	}
	_ = sleep(w.ctx, w.plan.Length-time.Since(start)+time.Second)
	w.endFaults()
	w.awaitRunsEnd()
}

// formCluster waits until the nodes have formed a cluster, and registers the workflows.
func (w *world) formCluster() bool {
	ctx, cancel := context.WithTimeout(w.ctx, formTimeout)
	defer cancel()
	for _, f := range workflows() {
		cmd, err := w.putWorkflow(f)
		if err != nil {
			w.fail("%v", err)
			return false
		}
		if res, err := w.runningProcess("n1").node.Propose(ctx, cmd); err != nil || res.Refusal != nil {
			w.fail("workflow %s: %v, %v", f.name, res.Refusal, err)
			return false
		}
	}
	if w.plan.OldLevel == 0 || w.plan.OldLevel >= feature.RateLimits.Level() {
		if res, err := w.runningProcess("n1").node.Propose(ctx, putRateLimit(rateLimitKey)); err != nil || res.Refusal != nil {
			w.fail("rate limit: %v, %v", res.Refusal, err)
			return false
		}
	}
	return true
}

// endFaults ends the faults of the network, the disks and the workers, and starts all nodes and workers that are not
// running.
func (w *world) endFaults() {
	w.net.Reset()
	w.mu.Lock()
	for _, d := range w.disks {
		d.setFault(diskFault{})
	}
	w.mu.Unlock()
	for _, name := range w.otherNodes() {
		w.startNode(name)
	}
	for _, k := range w.workers {
		k.setFrozen(false)
		k.start()
	}
	w.faultsEnded.Store(true)
	w.recorder.Add(history.Event{Kind: history.FaultsEnded})
}

// awaitRunsEnd waits until all runs and all other work of the scenario have finished, and records the final state. If
// this takes longer than runsEndTimeout, the scenario has failed.
func (w *world) awaitRunsEnd() {
	end := time.Now().Add(runsEndTimeout)
	why := ""
	for quiet := 0; quiet < 3 && time.Now().Before(end); {
		_ = sleep(w.ctx, time.Second)
		w.deleteCrons()
		w.resumeWorkers()
		w.releaseHeldRuns()
		w.removeStoredLimit()
		w.endErasure()
		w.forgetUnreachableFolders()
		if why = w.unfinishedWork(); why == "" {
			quiet++
		} else {
			quiet = 0
		}
	}
	if why != "" {
		w.fail("no rest %v after the faults: %s", runsEndTimeout, why)
	}
	w.recorder.Add(history.Event{Kind: history.TestEnded, Detail: why})
	w.observer.recordHashes(w)
	if p := w.runningProcess("n1"); p != nil {
		w.recordState(p.node.View())
	}
	w.checkFinalValues()
}

func (w *world) recordState(v state.View) {
	for r := range v.Runs(false) {
		var input struct{ Call string }
		_ = json.Unmarshal(r.Input, &input) // the input of runs that an event started has no call
		e := history.Event{Kind: history.InFinalState, Run: string(r.ID), Tenant: string(r.Tenant), Call: input.Call, Status: r.Status.String(), Output: runOutcome(v, r)}
		for _, id := range r.Tasks {
			if t, ok := v.TaskRun(id); ok && !t.Status.Final() {
				why := fsm.WaitReason(v, t)
				e.Detail = fmt.Sprintf("task run %s is %s: %s %s", id, t.Status, why.Code, say.Reason(why))
			}
		}
		w.recorder.Add(e)
	}
	for _, id := range w.clients.eventIDs() {
		if _, ok := v.Event(id); ok {
			w.recorder.Add(history.Event{Kind: history.InFinalState, Detail: id})
		}
	}
}

// shutDown stops all nodes, workers and clients, and waits until their goroutines have ended, because synctest requires
// this.
func (w *world) shutDown() {
	w.stopAll()
	for range 2 { // the first pass may miss nodes that are just starting
		for _, name := range w.otherNodes() {
			w.crashNode(name, true)
		}
		w.background.Wait()
	}
	if w.volumes != nil {
		w.volumes.recordAndRemove()
	}
	time.Sleep(memberlistStopTime)
}
