package fsm_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
)

var dagCases = flag.Int("dag-cases", 1500, "number of random DAGs that are played against the naive model")

// TestDAGsAgreeWithTheRules plays random workflows on the machine, with conditions, retries, failures, cancels and
// replays. It compares the machine with a model that applies the rules in their simplest form until nothing changes.
func TestDAGsAgreeWithTheRules(t *testing.T) {
	for seed := range uint64(*dagCases) {
		d := newDAG(t, seed)
		for range 4 + d.rand.IntN(30) {
			d.performRandomStep()
		}
		d.completeAll()
		if seed%50 == 0 {
			verifyReplay(t, d.testCluster)
		}
	}
}

// dagTask is a task run in the test's own model of the rules.
type dagTask struct {
	name      string
	parents   []int
	conds     []dagCondition
	retries   int
	onFailure bool

	state             string // blocked, active, completed, failed, cancelled, skipped
	failures          int
	conditionsStarted bool
	output            int
}

type dagCondition struct {
	kind, action string
	group        int
	parent       int           // for a condition on a parent: the parent's index; the condition is met if output.n > limit
	limit        int           // for an event: the condition is met if input.n > limit; negative for a condition without an expression
	sleep        time.Duration // for a sleep: how long it takes
	event        string

	state string // "", met, never
	due   state.Instant
}

type dag struct {
	*testCluster
	seed          uint64
	rand          *rand.Rand
	tasks         []*dagTask
	comparedRunID string
	stepLog       []string
}

func newDAG(t *testing.T, seed uint64) *dag {
	t.Helper()
	d := &dag{testCluster: newTestCluster(t), seed: seed, rand: rand.New(rand.NewPCG(seed, 7))}
	d.skipsInvariantChecks = seed%10 != 0
	n := 1 + d.rand.IntN(12)
	var specs []taskSpec
	var actions []string
	for i := range n {
		x := &dagTask{name: fmt.Sprintf("t%02d", i), state: "blocked", retries: d.rand.IntN(3)}
		s := taskSpec{name: x.name, opts: map[string]string{"retries": fmt.Sprint(x.retries), "schedule": "9000h", "timeout": "9000h"}}
		for p := range i {
			if d.rand.IntN(i) < 2 {
				x.parents = append(x.parents, p)
				s.parents = append(s.parents, d.tasks[p].name)
			}
		}
		if d.rand.IntN(3) == 0 {
			for _, action := range []string{"wait", "skip", "cancel"} {
				s.opts[action] = d.addRandomConditions(x, action)
			}
		}
		d.tasks, specs, actions = append(d.tasks, x), append(specs, s), append(actions, "w:"+x.name)
	}
	if d.rand.IntN(3) == 0 {
		d.tasks = append(d.tasks, &dagTask{name: "onfail", onFailure: true, state: "blocked"})
		specs = append(specs, taskSpec{name: "onfail", opts: map[string]string{"onfailure": "yes", "timeout": "9000h", "schedule": "9000h"}})
		actions = append(actions, "w:onfail")
	}
	if res := d.registerWorkflow("w", limpetv1.Strategy(d.rand.IntN(3)), specs); res.Refusal != nil {
		t.Fatalf("seed %d: %v", seed, res.Refusal)
	}
	d.registerNamedWorker("worker", 100, nil, actions...)
	d.attach("worker", "node-1")
	d.names["r"] = d.trigger(&limpetv1.RunSpec{RunId: d.nextID(), Workflow: "w", Input: []byte(`{}`)}).IDs[0]
	d.comparedRunID = d.names["r"]
	d.recordStep("%v", specs)
	d.applyRules()
	d.compareTaskStates()
	return d
}

// addRandomConditions draws random conditions for the task x: up to two groups, each with up to two alternatives. It
// adds them to x, and returns their text for the scenario.
func (d *dag) addRandomConditions(x *dagTask, action string) string {
	var groups []string
	for g := range d.rand.IntN(3) {
		var alts []string
		for range 1 + d.rand.IntN(2) {
			c := dagCondition{action: action, group: g, limit: d.rand.IntN(10)}
			switch d.rand.IntN(3) {
			case 0:
				if len(x.parents) == 0 {
					continue
				}
				c.kind, c.parent = "parent", x.parents[d.rand.IntN(len(x.parents))]
				// A skipped parent has no output.n, so the expression must handle that case.
				alts = append(alts, fmt.Sprintf("parent/%s/has(output.n) ? output.n > %d : false", d.tasks[c.parent].name, c.limit))
			case 1:
				c.kind, c.sleep = "sleep", time.Duration(1+d.rand.IntN(20))*time.Second
				alts = append(alts, "sleep/"+c.sleep.String())
			default:
				c.kind, c.event = "event", fmt.Sprintf("e%d", d.rand.IntN(2))
				alt := "event/" + c.event
				if d.rand.IntN(2) == 0 {
					alt += fmt.Sprintf("/input.n > %d", c.limit)
				} else {
					c.limit = -1
				}
				alts = append(alts, alt)
			}
			x.conds = append(x.conds, c)
		}
		if len(alts) > 0 {
			groups = append(groups, strings.Join(alts, "|"))
		}
	}
	return strings.Join(groups, "&")
}

func (d *dag) recordStep(format string, args ...any) {
	d.stepLog = append(d.stepLog, fmt.Sprintf("%v: ", time.Duration(d.now))+fmt.Sprintf(format, args...))
}

// performRandomStep performs one random action on the machine and on the model, and compares them.
func (d *dag) performRandomStep() {
	active := d.activeTasks()
	switch verb := d.rand.IntN(20); {
	case verb < 10 && len(active) > 0:
		d.finishTask(active[d.rand.IntN(len(active))], d.rand.IntN(4) == 0)
	case verb < 13:
		d.push(fmt.Sprintf("e%d", d.rand.IntN(2)), d.rand.IntN(10))
	case verb < 17:
		d.passTime(time.Duration(1+d.rand.IntN(15)) * time.Second)
	case verb == 17:
		i := d.rand.IntN(len(d.tasks))
		d.recordStep("cancel %s", d.tasks[i].name)
		d.apply(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{
			TenantId: testTenant, Ids: []string{string(d.task("r." + d.tasks[i].name).ID)},
		}}})
		d.cancelTask(i)
		d.applyRules()
	case verb == 18 && d.rand.IntN(3) == 0:
		d.recordStep("cancel the run")
		d.apply(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: testTenant, Ids: []string{d.comparedRunID}}}})
		// The last task in the list is the on-failure task, which is skipped if no other task has failed.
		for i, x := range d.tasks {
			if !x.onFailure {
				d.cancelTask(i)
			}
		}
		d.applyRules()
		for i := range d.tasks {
			d.cancelTask(i)
		}
	case verb == 19 && d.rand.IntN(2) == 0:
		d.replayFrom(d.rand.IntN(len(d.tasks)))
	}
	d.compareTaskStates()
}

func (d *dag) cancelTask(i int) {
	if x := d.tasks[i]; x.state == "blocked" || x.state == "active" {
		x.state = "cancelled"
	}
}

func (d *dag) replayFrom(i int) {
	d.recordStep("replay %s", d.tasks[i].name)
	d.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: &limpetv1.ReplayTasks{
		TenantId: testTenant, Ids: []string{string(d.task("r." + d.tasks[i].name).ID)},
	}}})
	again := map[int]bool{i: true}
	for j, x := range d.tasks {
		if x.onFailure || slices.ContainsFunc(x.parents, func(p int) bool { return again[p] }) {
			again[j] = true
		}
	}
	for j := range again {
		x := d.tasks[j]
		x.state, x.failures, x.conditionsStarted = "blocked", 0, false
		for k := range x.conds {
			x.conds[k].state, x.conds[k].due = "", 0
		}
	}
	d.applyRules()
}

func (d *dag) activeTasks() []int {
	var out []int
	for i, x := range d.tasks {
		if x.state == "active" {
			out = append(out, i)
		}
	}
	return out
}

func (d *dag) finishTask(i int, fail bool) {
	x := d.tasks[i]
	x.output = d.rand.IntN(12)
	verb, text := "completed", fmt.Sprintf(`{"n":%d}`, x.output)
	if fail {
		verb, text = "failed", "boom"
	}
	d.recordStep("%s %s %s", verb, x.name, text)
	d.reportTaskRun(verb, "r."+x.name, -1, text)
	switch {
	case !fail:
		x.state = "completed"
	case x.failures < x.retries:
		x.failures++
	default:
		x.state = "failed"
	}
	d.applyRules()
}

func (d *dag) push(key string, n int) {
	d.recordStep("push %s %d", key, n)
	d.apply(&limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{
		TenantId: testTenant, Events: []*limpetv1.Event{{Id: d.nextID(), Key: key, Payload: fmt.Appendf(nil, `{"n":%d}`, n)}},
	}}})
	for _, x := range d.tasks {
		for k := range x.conds {
			if c := &x.conds[k]; x.conditionsStarted && x.state == "blocked" && c.kind == "event" && c.event == key && n > c.limit {
				c.state = "met"
			}
		}
	}
	d.applyRules()
}

// passTime advances the time, and ends the sleeps of the model one after the other.
func (d *dag) passTime(by time.Duration) {
	d.recordStep("sleep %s", by)
	began := d.now
	end := d.now.Add(by)
	d.advance(by)
	d.now = began
	for {
		next := state.Instant(0)
		for _, x := range d.tasks {
			for k := range x.conds {
				if c := &x.conds[k]; x.conditionsStarted && x.state == "blocked" && c.kind == "sleep" && c.state == "" && c.due <= end && (next == 0 || c.due < next) {
					next = c.due
				}
			}
		}
		if next == 0 {
			break
		}
		d.now = next
		for _, x := range d.tasks {
			for k := range x.conds {
				if c := &x.conds[k]; x.conditionsStarted && x.state == "blocked" && c.kind == "sleep" && c.due <= next {
					c.state = "met"
				}
			}
		}
		d.applyRules()
	}
	d.now = end
}

// applyRules applies the rules to all tasks of the model, until nothing changes.
func (d *dag) applyRules() {
	for changed := true; changed; {
		changed = false
		for _, x := range d.tasks {
			if x.state != "blocked" {
				continue
			}
			if next := d.expectedTaskState(x); next != "blocked" {
				x.state, changed = next, true
			}
		}
	}
	// The worker reports at once that the assigned tasks have started.
	for _, x := range d.tasks {
		if t := d.task("r." + x.name); t.Status == state.Assigned {
			d.reportTaskRun("started", "r."+x.name, -1, "")
		}
	}
}

func (d *dag) expectedTaskState(x *dagTask) string {
	if x.onFailure {
		return d.expectedOnFailureState()
	}
	skipped := 0
	for _, p := range x.parents {
		switch d.tasks[p].state {
		case "blocked", "active":
			return "blocked"
		case "skipped":
			skipped++
		}
	}
	for _, p := range x.parents {
		if s := d.tasks[p].state; s == "failed" || s == "cancelled" {
			return "cancelled"
		}
	}
	if skipped > 0 && skipped == len(x.parents) {
		return "skipped"
	}
	if !x.conditionsStarted {
		x.conditionsStarted = true
		for k := range x.conds {
			c := &x.conds[k]
			if c.kind == "sleep" {
				c.due = d.now.Add(c.sleep)
			}
			if c.kind == "parent" {
				c.state = "never"
				if p := d.tasks[c.parent]; p.state == "completed" && p.output > c.limit {
					c.state = "met"
				}
			}
		}
	}
	for _, a := range []struct{ action, state string }{{"skip", "skipped"}, {"cancel", "cancelled"}} {
		if met, _, some := x.checkConditionGroups(a.action); some && met {
			return a.state
		}
	}
	met, never, _ := x.checkConditionGroups("wait")
	switch {
	case met:
		return "active"
	case never:
		return "cancelled"
	}
	return "blocked"
}

// checkConditionGroups returns three results about the condition groups of an action: whether all are met, whether one
// can never be met, and whether there are any.
func (x *dagTask) checkConditionGroups(action string) (met, never, some bool) {
	met = true
	for g := range 3 {
		holds, open, members := false, false, 0
		for _, c := range x.conds {
			if c.action == action && c.group == g {
				members++
				holds = holds || c.state == "met"
				open = open || c.state == ""
			}
		}
		if members == 0 {
			continue
		}
		some = true
		met = met && holds
		never = never || !holds && !open
	}
	return met, never, some
}

func (d *dag) expectedOnFailureState() string {
	failed := false
	for _, x := range d.tasks {
		if x.onFailure {
			continue
		}
		if x.state == "blocked" || x.state == "active" {
			return "blocked"
		}
		failed = failed || x.state == "failed"
	}
	if failed {
		return "active"
	}
	return "skipped"
}

// compareTaskStates fails the test if a task run or the run differs from the model.
func (d *dag) compareTaskStates() {
	open, failed, cancelled := 0, false, false
	for _, x := range d.tasks {
		t := d.task("r." + x.name)
		got := strings.ToLower(t.Status.String())
		if t.Status == state.Running {
			got = "active"
		}
		if got != x.state {
			d.t.Fatalf("seed %d: task %s is %s, want %s\n%s", d.seed, x.name, got, x.state, strings.Join(d.stepLog, "\n"))
		}
		switch x.state {
		case "blocked", "active":
			open++
		case "failed":
			failed = true
		case "cancelled":
			cancelled = true
		}
	}
	want := map[bool]state.Status{true: state.Completed}[open == 0]
	switch {
	case open > 0:
		want = 0
	case failed:
		want = state.Failed
	case cancelled:
		want = state.Cancelled
	}
	r, _ := d.m.Peek().Run(state.RunID(d.comparedRunID))
	if r.Status.Final() != (open == 0) || open == 0 && r.Status != want {
		d.t.Fatalf("seed %d: the run is %s, want %s with %d unfinished tasks\n%s", d.seed, r.Status, want, open, strings.Join(d.stepLog, "\n"))
	}
}

// completeAll completes all tasks and meets all conditions. The run must then end.
func (d *dag) completeAll() {
	for range 100 {
		for _, i := range d.activeTasks() {
			d.finishTask(i, false)
			d.compareTaskStates()
		}
		d.push("e0", 11)
		d.push("e1", 11)
		d.passTime(30 * time.Second)
		d.compareTaskStates()
		if r, _ := d.m.Peek().Run(state.RunID(d.comparedRunID)); r.Status.Final() {
			return
		}
	}
	d.t.Fatalf("seed %d: the run does not end\n%s", d.seed, strings.Join(d.stepLog, "\n"))
}
