package explain_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/scheduler/explain"
	"github.com/limpet-dev/limpet/scheduler/schedulertest"
)

// explain returns the explanation of a task run. path has the form RUN.TASK.
func explainTask(s *schedulertest.Script, path string) *limpetv1.Explanation {
	s.TB.Helper()
	t, ok := s.FSM.View().TaskRun(state.TaskRunID(s.TaskRunIDOf(path)))
	if !ok {
		s.TB.Fatalf("no task run %s", path)
	}
	return explain.Explainer{}.TaskRun(s.FSM.View(), t)
}

// reasonsOf returns the codes and classes of all reasons in an explanation.
func reasonsOf(e *limpetv1.Explanation) string {
	var out []string
	for _, r := range e.GetReasons() {
		out = append(out, r.GetCode()+" "+r.GetClass())
	}
	return strings.Join(out, ", ")
}

func verdictsOf(e *limpetv1.Explanation) string {
	var out []string
	for _, w := range e.GetWorkers() {
		text := []string{w.GetName(), w.GetVerdict()}
		for _, o := range w.GetReasons() {
			text = append(text, o.GetCode())
		}
		out = append(out, strings.Join(text, " "))
	}
	return strings.Join(out, ", ")
}

// Each reason code must appear in the situation that it describes.
func TestReasonCodes(t *testing.T) {
	for _, c := range []struct{ name, given, task, reasons, workers string }{
		{"parents", "flow f NONE a b<a\nworker w 1 f\nrun r f\nsettle", "r.b", "PARENTS_PENDING wait", ""},
		{"not started", "flow f NONE a\nworker w 1 f\nrun r f\nsettle", "r.a", "DISPATCHED_NOT_STARTED wait", ""},
		{"no worker", "flow f NONE a\nflow g NONE b\nworker w 1 g\nrun r f\nsettle", "r.a", "NO_WORKER_REGISTERED blocked", "w rejected ACTION_MISSING"},
		{"none alive", "flow f NONE a\nworker w 1 f\nworker v 1 f\nlose w\npause v\nrun r f\nsettle", "r.a", "NO_WORKER_ALIVE blocked", "w rejected LEASE_NOT_LIVE, v rejected WORKER_PAUSED"},
		{"labels", "flow f NONE a need=gpu:yes\nworker w 1 gpu=no f\nrun r f\nsettle", "r.a", "AFFINITY_UNMET blocked", "w rejected LABEL_MISSING"},
		{"dead, and without the label", "flow f NONE a need=gpu:yes\nworker w 1 f\nlose w\nrun r f\nsettle", "r.a", "NO_WORKER_ALIVE blocked, AFFINITY_UNMET blocked", "w rejected LABEL_MISSING LEASE_NOT_LIVE"},
		{"too large", "flow f NONE a*3\nworker w 2 f\nrun r f\nsettle", "r.a", "SLOT_COST_TOO_BIG never", "w rejected SLOTS_TOO_FEW SLOTS_TAKEN"},
		{"at its limit", "flow f NONE a most=1\nworker w 2 f\nrun x f\nrun r f\nsettle", "r.a", "CONCURRENCY_LIMIT wait", "w eligible"},
		{"full", "flow f NONE a\nworker w 1 f\nrun x f\nrun r f\nsettle", "r.a", "SLOTS_FULL wait", "w rejected SLOTS_TAKEN"},
		{"not all of it", "flow f HARD a b<a\nworker w 1 f:a\nrun r f\nsettle", "r.a", "NO_WORKER_FOR_ALL_TASKS blocked", "w rejected WORKER_NOT_FOR_ALL_TASKS"},
		{"pin lost", "flow f HARD a b<a\nworker w 1 f\nworker v 1 f\nrun r f on=w\nlose w\nsettle", "r.a", "PIN_WORKER_LOST blocked", "w rejected LEASE_NOT_LIVE, v rejected PINNED_ELSEWHERE"},
		{"pin paused and full", "flow f HARD a\nworker w 1 f\nrun x f on=w\nsettle\nrun r f on=w\npause w\nsettle", "r.a", "PIN_WORKER_PAUSED blocked, PIN_WORKER_FULL wait", "w rejected WORKER_PAUSED SLOTS_TAKEN"},
		{"pin without a stream", "flow f HARD a\nworker w 1 f\nrun r f on=w\ndetach w\nsettle", "r.a", "PIN_STREAM_DOWN blocked", "w rejected LEASE_NOT_LIVE"},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := schedulertest.NewScript(t)
			s.Play(c.given)
			e := explainTask(s, c.task)
			if got := reasonsOf(e); got != c.reasons {
				t.Errorf("got reasons\n  %s, want\n  %s", got, c.reasons)
			}
			if got := verdictsOf(e); got != c.workers {
				t.Errorf("got workers\n  %s, want\n  %s", got, c.workers)
			}
			for _, r := range e.GetReasons() {
				if text := fmt.Sprint(r); strings.Contains(text, "{") || strings.Contains(text, "?") || r.GetSummary() == "" || r.GetClearsWhen() == "" {
					t.Errorf("text is missing or has unfilled placeholders: %v", r)
				}
			}
		})
	}
}

// Task runs that wait for a concurrency limit are in no worker's queue. The list of waiting task runs must include them
// nevertheless.
func TestWaitingListIncludesConcurrencyLimits(t *testing.T) {
	s := schedulertest.NewScript(t)
	s.Play("flow f HARD a most=1\nflow g NONE a most=1\nworker w 9 f g\nrun x f\nrun y f\nrun z f priority=3\nrun u g\nsettle")
	v := s.FSM.View()
	l := explain.Explainer{}.Waiting(v, schedulertest.Tenant, "CONCURRENCY_LIMIT", 10)
	if len(l.GetGroups()) != 1 || l.GetGroups()[0].GetCount() != 2 || l.GetGroups()[0].GetDetail() != "f" || len(l.GetTasks()) != 2 {
		t.Errorf("got list %v", l)
	}
	if q := explainTask(s, "y.a").GetQueue(); q.GetPosition() != 2 || q.GetAheadByPriority() != 1 || q.GetOf() != "CONCURRENCY_LIMIT" {
		t.Errorf("got position %v", q)
	}
}

// The list shows only some task runs of a large group, those with the highest priority first. The longest wait must
// include the task runs that are not shown.
func TestWaitingListReportsLongestWait(t *testing.T) {
	s := schedulertest.NewScript(t)
	s.Play("flow f NONE a\nworker w 1 f\nrun x f\nsettle\nrun old f\nsleep 20s\nrun u f priority=3\nrun v f priority=3\nrun y f priority=3\nsleep 1s")
	l := explain.Explainer{}.Waiting(s.FSM.View(), schedulertest.Tenant, "SLOTS_FULL", 1)
	if g := l.GetGroups(); len(g) != 1 || g[0].GetCount() != 4 || g[0].GetOldestMs() != 21_000 || len(l.GetTasks()) != 1 {
		t.Errorf("got list %v", l)
	}
}

// With many workers, the explanation lists the eligible ones and those with the fewest objections, in any order of
// registration. It only counts the others.
func TestExplanationListsBestWorkers(t *testing.T) {
	kinds := []struct{ name, has string }{{"stranger", "g"}, {"full", "f g"}, {"plain", "f"}, {"near", "zone=b f"}}
	for _, backwards := range []bool{false, true} {
		s := schedulertest.NewScript(t)
		s.Play("flow f NONE a most=1 like=zone:b:50\nflow g NONE a need=full:yes\nworker holder 1 f\nrun x f\nsettle\nrun waits f")
		if backwards {
			slices.Reverse(kinds)
		}
		for _, kind := range kinds {
			for i := range map[string]int{"stranger": 3, "full": 12, "plain": 10, "near": 2}[kind.name] {
				s.Play(fmt.Sprintf("worker %s%d 1 %s %s", kind.name, i, map[bool]string{true: "full=yes"}[kind.name == "full"], kind.has))
				if kind.name == "full" {
					s.Play("run y g\nsettle")
				}
			}
		}
		s.Play("pause stranger0\npause stranger1\npause stranger2")
		e := explainTask(s, "waits.a")
		var told []string
		for _, w := range e.GetWorkers() {
			told = append(told, strings.TrimRight(w.GetName(), "0123456789"))
		}
		want := slices.Concat(slices.Repeat([]string{"near"}, 2), slices.Repeat([]string{"plain"}, 10), []string{"holder"}, slices.Repeat([]string{"full"}, 7))
		if !slices.Equal(told, want) {
			t.Errorf("backwards %t: got workers %v, want %v", backwards, told, want)
		}
		var rest []string
		for _, c := range e.GetMoreWorkers() {
			rest = append(rest, fmt.Sprint(c.GetCode(), " ", c.GetCount()))
		}
		if got := strings.Join(rest, ", "); got != "SLOTS_TAKEN 5, ACTION_MISSING 3" {
			t.Errorf("backwards %t: got counts %s", backwards, got)
		}
	}
}

// The explanation of a failed run or task run must contain the error, not only the status FAILED.
func TestExplanationContainsError(t *testing.T) {
	s := schedulertest.NewScript(t)
	s.Play("flow f NONE a b\nflow g SOFT b<a a\nworker w 9 f g\nrun r f\nrun well f\nrun gone g\nsettle\nstart r.a\ndone r.a\nstart r.b\nfail r.b\ndone well.a\ndone well.b\nstart gone.a\ncancel gone.a")
	v := s.FSM.View()
	for name, want := range map[string]string{"r": "no luck", "well": "", "gone": "cancelled on request"} { // for gone, this is the reason of the cancelled task, and not "its parent ended"
		run, _ := v.Run(state.RunID(s.IDsByName[name]))
		if e := (explain.Explainer{}).Run(v, run); e.GetError() != want || !run.Status.Final() {
			t.Errorf("run %s with status %s: got error %q, want %q", name, run.Status, e.GetError(), want)
		}
	}
	if e := explainTask(s, "r.b"); e.GetError() != "no luck" {
		t.Errorf("task run: got error %q", e.GetError())
	}
	pin, ok := v.Pin(state.RunID(s.IDsByName["gone"]))
	if e := (explain.Explainer{}).Pin(v, pin); !ok || e.GetError() != "" {
		t.Errorf("pin exists = %t, with error %q; want a pin without an error", ok, e.GetError())
	}
}

// If several tasks fail, the explanation shows the first failure in time, whatever the order of the tasks in the
// workflow. Failed tasks are listed before completed ones.
func TestExplanationShowsFirstFailure(t *testing.T) {
	s := schedulertest.NewScript(t)
	s.Play("flow f NONE a b c\nworker w 9 f\nrun r f\nsettle\nsleep 1s\nfail r.c early\nsleep 1s\ndone r.a\nsleep 1s\nfail r.b late")
	v := s.FSM.View()
	run, _ := v.Run(state.RunID(s.IDsByName["r"]))
	e := explain.Explainer{}.Run(v, run)
	if e.GetError() != "early" || e.GetTasks()[2].GetName() != "a" {
		t.Errorf("run with status %s: got error %q, and %s as the last task", run.Status, e.GetError(), e.GetTasks()[2].GetName())
	}
}
