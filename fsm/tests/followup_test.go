package fsm_test

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/limitstate"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A rule can be right and yet too late. If it forgets an effect, readers learn of the change only when something else
// wakes them. If it forgets a follow-up, such as the end of a drain, the next timer or an unrelated command makes up for
// it. The test cluster runs the checks in this file after each part of each log entry, so all tests look for both.

// stepCheck examines one part of a log entry: its timers, its commands, or the decisions of the scheduler.
type stepCheck struct {
	before, after state.View
	effects       []fsm.Effect
	news          []fsm.News
	history       []*state.Archived
	problems      []string
}

// run returns descriptions of the missing effects, news and follow-ups.
func (c *stepCheck) run() []string {
	for w := range c.after.Workers() {
		c.checkWorkerIsAnnounced(w)
		c.checkDrainHasEnded(w)
	}
	for r := range c.after.Runs(false) {
		c.checkRunIsAnnounced(r)
		c.checkPinIsAnnounced(r)
		c.checkAdmittedRunWantsWorker(r)
		for _, id := range r.Tasks {
			t, _ := c.after.TaskRun(id)
			c.checkTaskRunIsAnnounced(t)
			c.checkSteps(t)
			c.checkTaskRunCanContinue(r, t)
		}
	}
	return c.problems
}

func (c *stepCheck) addProblem(format string, args ...any) {
	c.problems = append(c.problems, fmt.Sprintf(format, args...))
}

func (c *stepCheck) expectRunChanged(run state.RunID, change string) {
	if !slices.Contains(c.effects, fsm.Effect{Kind: fsm.RunChanged, ID: string(run)}) {
		c.addProblem("no effect RunChanged for %s of run %s", change, run)
	}
}

func (c *stepCheck) expectWorkerChanged(worker state.WorkerID, change string) {
	if !slices.Contains(c.effects, fsm.Effect{Kind: fsm.WorkerChanged, ID: string(worker)}) {
		c.addProblem("no effect WorkerChanged for %s of worker %s", change, worker)
	}
}

func (c *stepCheck) checkWorkerIsAnnounced(w *state.Worker) {
	old, existed := c.before.Worker(w.ID)
	if old == w {
		return
	}
	if !existed {
		c.expectWorkerChanged(w.ID, "the registration")
		return
	}
	if old.Lease.State != w.Lease.State || old.Lease.Epoch != w.Lease.Epoch || old.Lease.Session != w.Lease.Session || old.Lease.Cause != w.Lease.Cause {
		c.expectWorkerChanged(w.ID, "the lease")
	}
	if old.Mode != w.Mode || old.Incarnation != w.Incarnation || !reflect.DeepEqual(old.Labels, w.Labels) {
		c.expectWorkerChanged(w.ID, "the mode, process or labels")
	}
	kind := map[state.LeaseState]fsm.NewsKind{state.LeaseLive: fsm.LeaseLive, state.LeaseSuspect: fsm.LeaseSuspect, state.LeaseLost: fsm.LeaseLost}[w.Lease.State]
	registeredAgain := w.Lease.State == state.LeaseSuspect && w.Lease.Session == ""
	if old.Lease.State != w.Lease.State && !registeredAgain && !slices.ContainsFunc(c.news, func(n fsm.News) bool { return n.Kind == kind && n.Worker == w.ID }) {
		c.addProblem("no news that the lease of worker %s is %s", w.ID, w.Lease.State)
	}
}

func (c *stepCheck) checkRunIsAnnounced(r *state.Run) {
	old, existed := c.before.Run(r.ID)
	if existed && old.Status == r.Status {
		return
	}
	c.expectRunChanged(r.ID, "the status")
	if r.Status.Final() && !slices.Contains(c.effects, fsm.Effect{Kind: fsm.RunFinished, ID: string(r.ID)}) {
		c.addProblem("no effect RunFinished for run %s", r.ID)
	}
}

func (c *stepCheck) checkPinIsAnnounced(r *state.Run) {
	old, wasPinned := c.before.Pin(r.ID)
	if _, existed := c.before.Run(r.ID); !existed {
		for _, a := range c.history { // a run returns with the pin of its latest record
			if a.Run.ID == r.ID {
				old, wasPinned = a.Pin, a.Pin != nil
			}
		}
	}
	p, isPinned := c.after.Pin(r.ID)
	if old == p || wasPinned && isPinned && old.Worker == p.Worker {
		return
	}
	c.expectRunChanged(r.ID, "the pin")
	if wasPinned && !slices.ContainsFunc(c.news, func(n fsm.News) bool { return n.Run == r.ID && n.From == old.Worker }) {
		c.addProblem("no news that run %s has left worker %s", r.ID, old.Worker)
	}
	if isPinned && p.Moves > 0 && !slices.ContainsFunc(c.news, func(n fsm.News) bool { return n.Run == r.ID && n.Kind == fsm.PinMoved && n.Worker == p.Worker }) {
		c.addProblem("no news that run %s has moved to worker %s", r.ID, p.Worker)
	}
}

func (c *stepCheck) checkTaskRunIsAnnounced(t *state.TaskRun) {
	old, existed := c.before.TaskRun(t.ID)
	if !existed {
		old = &state.TaskRun{}
	}
	if old.Status != t.Status || old.Attempt != t.Attempt || old.Paused != t.Paused || old.ExecuteBy != t.ExecuteBy {
		c.expectRunChanged(t.Run, "a task run")
	}
	if old.Status.Held() && (!t.Status.Held() || old.Attempt != t.Attempt || old.Released != t.Released) {
		c.expectWorkerChanged(old.Worker, "an attempt that has ended or released its slots")
	}
	if t.Status.Held() && (!old.Status.Held() || old.Attempt != t.Attempt) {
		c.expectWorkerChanged(t.Worker, "a new attempt")
	}
	if existed && old.Attempt == t.Attempt && c.before.NextChunk(old) != c.after.NextChunk(t) && c.after.NextChunk(t) > 0 {
		c.expectRunChanged(t.Run, "streamed output")
	}
}

// checkSteps checks that the steps of a durable task end as soon as they can, and that its worker is told.
func (c *stepCheck) checkSteps(t *state.TaskRun) {
	if _, ok := c.after.DurableLog(t.ID); !ok {
		return
	}
	for x := range c.after.DurableSteps(t.ID) {
		if x.State != state.StepOpen {
			if old, existed := c.before.DurableStep(t.ID, x.Branch, x.Node); !existed || old.State == state.StepOpen {
				c.expectRunChanged(t.Run, "the end of a step")
			}
			continue
		}
		if child, ok := c.after.Run(x.Child); ok && child.Status.Final() {
			c.addProblem("step %s of task run %s still waits for run %s, which has ended", x.Position(), t.ID, child.ID)
		}
	}
}

// checkAdmittedRunWantsWorker checks that a run which can't start doesn't keep others from a free place at a limit.
func (c *stepCheck) checkAdmittedRunWantsWorker(r *state.Run) {
	claim, ok := c.after.Claim(limitstate.RunClaim(r.ID))
	if ok && claim.Stage == limitstate.Admitted && !slices.ContainsFunc(r.Tasks, func(id state.TaskRunID) bool {
		t, _ := c.after.TaskRun(id)
		return t.WantsWorker()
	}) {
		c.addProblem("run %s is admitted at a limit, but none of its task runs wants a worker", r.ID)
	}
}

func (c *stepCheck) checkDrainHasEnded(w *state.Worker) {
	if w.Mode != state.ModeDraining || w.Drained || w.Lease.State == state.LeaseLost || c.after.HoldsAny(w.ID) {
		return
	}
	if w.HasUnsubscribed() || !c.after.HasPins(w.ID, definition.StrategyHard) && fsm.DrainOf(c.after, w, 0).Keys == 0 {
		c.addProblem("worker %s still drains, although it waits for nothing", w.ID)
	}
}

// checkTaskRunCanContinue checks that a task run doesn't wait for something that has already happened, and that a timer
// ends each wait that has a time limit.
func (c *stepCheck) checkTaskRunCanContinue(r *state.Run, t *state.TaskRun) {
	v := c.after
	switch {
	case t.Status.Held() || t.Status == state.Backoff:
		if t.Deadline == 0 && !t.IsHeldInDoubt() {
			c.addProblem("task run %s is %s, and has no timer", t.ID, t.Status)
		}
	case t.Status == state.Blocked:
		open := int32(0)
		for _, i := range v.Task(t).Parents {
			if parent, _ := v.TaskRun(r.Tasks[i]); !parent.Status.Final() {
				open++
			}
		}
		if t.Waiting != open {
			c.addProblem("task run %s waits for %d parents, but %d are unfinished", t.ID, t.Waiting, open)
		}
	case t.Status == state.Queued:
		if w, ok := v.WorkflowEvenIfDeleted(r.Workflow); ok && w.SweepAt == 0 && t.Paused != (v.PauseOf(t) != nil) {
			c.addProblem("task run %s is paused: %t, but its workflow: %t", t.ID, t.Paused, !t.Paused)
		}
		c.checkOnLostPolicyWasApplied(r, t)
	}
}

func (c *stepCheck) checkOnLostPolicyWasApplied(r *state.Run, t *state.TaskRun) {
	v := c.after
	p, ok := v.Pin(r.ID)
	if !ok || p.Strategy != definition.StrategyHard || v.OnLost(r) == definition.OnLostWait {
		return
	}
	w, known := v.Worker(p.Worker)
	if known && (w.Lease.State != state.LeaseLost || r.Cleanup && w.MayHaveState()) {
		return
	}
	c.addProblem("task run %s waits for the lost worker %s, although on_lost is %s", t.ID, p.Worker, v.OnLost(r))
}

// forgottenAssignments returns descriptions of the task runs that still wait after the scheduler has finished, although a
// worker could start them. It skips the task runs for which the scheduler weighs several workers against a pin.
func forgottenAssignments(v state.View) (problems []string) {
	if at, ok := v.NextTimer(); ok && at <= v.Now() { // the next entry follows at once, and scheduler.Plan has anticipated its timers
		return nil
	}
	for r := range v.Runs(false) {
		p, pinned := v.Pin(r.ID)
		for _, id := range r.Tasks {
			t, _ := v.TaskRun(id)
			if t.Status != state.Queued || !t.IsAssignable() || v.PauseOf(t) != nil {
				continue
			}
			for w := range v.Workers() {
				allowed := v.StrategyOf(r) == definition.StrategyNone || pinned && p.Worker == w.ID
				if r.UsesKey() {
					need := v.KeyNeed(r.Sticky.ID)
					mayAvoid := need != nil && slices.Contains(need.FailedOn, w.ID) && fsm.WaitForRoom(v, t) < fsm.RoomPatience
					mayAvoid = mayAvoid || w.LoadFailuresOf(r.Sticky.ID.Space()).IsAvoided() || (v.IsDiskFull(w) && v.ResidentFolder(r.Sticky.ID) == nil)
					allowed = (allowed || !pinned && !mayAvoid && r.SuitsDisk(w) && v.HasRoomFor(w, r.Sticky.ID) && !v.IsOutdatedFor(w, r.Sticky.ID)) && fsm.CanRunAll(v, w, t)
				}
				if allowed && w.Tenant == t.Tenant && fsm.RejectReason(v, w, t) == "" {
					problems = append(problems, fmt.Sprintf("task %s of run %s waits, although worker %s can start it", v.Task(t).Name, r.ID, w.ID))
				}
			}
		}
	}
	return problems
}

// If a check found nothing in a correct step and nothing in a wrong one, no test would notice.
func TestStepCheckNoticesEachMissingEffect(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w SOFT a:durable", "worker one 1 w", "trigger r w", "no-scheduler", "worker two 1 w")
	for _, line := range []string{"start r.a", "wait r.a sleep/0s", "lose one", "move r two", "assign r.a two", "complete r.a"} {
		before := p.m.View()
		p.playLines(line)
		effects, news := p.effects, currentNews(p.m)
		if len(effects) == 0 {
			t.Fatalf("%s has no effects", line)
		}
		for _, missing := range effects {
			rest := slices.DeleteFunc(slices.Clone(effects), func(e fsm.Effect) bool { return e == missing })
			if found := (&stepCheck{before: before, after: p.m.View(), effects: rest, news: news}).run(); !strings.Contains(strings.Join(found, " "), missing.ID) {
				t.Errorf("%s without the effect %v: the check reports %q", line, missing, found)
			}
		}
		if found := (&stepCheck{before: before, after: p.m.View(), effects: effects}).run(); (len(found) > 0) != (len(news) > 0) {
			t.Errorf("%s without the news %v: the check reports %q", line, news, found)
		}
	}
}
