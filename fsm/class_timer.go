package fsm

import (
	"cmp"
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A timer of a stored key starts an ordinary call. class_commit.go has the overview.
//
//	        due                 its run commits
//	set ----------> running ----------------------> removed
//	 |               ^   |
//	 |           due |   | its run fails or is cancelled
//	 |               |   v
//	 +-------------> paused
//	  no run can start
//
// Another commit, an import or a deletion can remove a timer in any state, and then cancels its run. So a timer has at most
// one unfinished run, and each such run has its timer. The run has no schedule timeout, and can't be replayed. So it must not
// hold its key between two attempts; see yieldTurn. A timer whose method runs at most once stays paused after its first try.
//
// Schedules can't carry timers: they change in commands of their own, and count a run as done when it has started.

// The pause of a timer doubles with each failure, from two seconds to ten minutes. These constants are part of the log's meaning.
const (
	timerBackoffFactor = 2000
	minTimerPause      = 2 * time.Second
	maxTimerPause      = 10 * time.Minute
)

// changeTimers returns the timers of a key after the commit of a run. It doesn't change the given slice.
func changeTimers(s state.View, timers []state.KeyTimer, c *limpetv1.Commit, run state.RunID) []state.KeyTimer {
	isRemoved := func(t state.KeyTimer) bool {
		isReplacement := func(x *limpetv1.TimerSetting) bool { return x.GetName() == t.Name }
		hasStartedThisCall := t.IsRunning && t.Run == run
		return hasStartedThisCall || slices.Contains(c.GetCancelledTimers(), t.Name) || slices.ContainsFunc(c.GetTimers(), isReplacement)
	}
	if len(c.GetTimers()) == 0 && !slices.ContainsFunc(timers, isRemoved) {
		return timers
	}
	next := slices.DeleteFunc(slices.Clone(timers), isRemoved)
	for _, x := range c.GetTimers() {
		t := state.KeyTimer{Name: x.GetName(), Method: x.GetMethod(), Argument: x.GetArgument(), Hints: x.GetHints()}
		if s.Has(feature.TimerCallIDs) {
			if run == "" {
				t.CallID, t.WasTriedBeforeImport = x.GetCallId(), x.GetCallId() != ""
			} else { // the ID exists before the first try, so a timer that runs again after a restore has it too
				t.CallID = newTimerCallID(s, run, t.Name)
			}
		}
		if t.DueWall = x.GetAtUnixMs() * int64(time.Millisecond); t.DueWall == 0 {
			delay := time.Duration(x.GetAfterMs()) * time.Millisecond
			t.DueWall, t.DueAt = max(1, s.Wall()+int64(delay)), max(1, s.Now().Add(delay))
		}
		passDoubtToTimer(s, &t, run)
		next = append(next, t)
	}
	if len(next) == 0 {
		return nil
	}
	slices.SortStableFunc(next, func(a, b state.KeyTimer) int { return cmp.Compare(a.DueWall, b.DueWall) })
	return next
}

// newTimerCallID returns the call ID of a timer that a run sets. It doesn't depend on which try of a timer that run is.
func newTimerCallID(s state.View, run state.RunID, name string) string {
	if !s.Has(feature.CallsInDoubt) {
		return ids.Derive(string(run), "timer/"+name)
	}
	r := s.MustRun(run)
	if !r.IsTimerCall() {
		return ids.Derive(CallID(s, r), "timer/"+name)
	}
	// An import can give the timers of two keys one ID.
	return ids.Derive(cmp.Or(CallID(s, r), string(run)), "timer/"+name+"\x00"+string(r.Sticky.ID))
}

// cancelRunsOfRemovedTimers is called after next has replaced old. Each can be nil. The run of a timer may wait behind the call
// that has removed the timer.
func (m *Machine) cancelRunsOfRemovedTimers(old, next *state.StoredKey) {
	if old == nil {
		return
	}
	for i := range old.Timers {
		t := &old.Timers[i]
		if !t.IsRunning || findTimerOfRun(next, t.Run) >= 0 {
			continue
		}
		// Skip the run that has just committed: cancelTaskRuns could cancel its children.
		if task := m.st.MustTaskRun(m.st.MustRun(t.Run).Tasks[0]); !task.Status.Final() {
			m.cancelTaskRuns([]*state.TaskRun{task}, false, m.newStoredEndReason(cause.CancelRequested, cause.Because(cause.TimerRemoved, t.Name)))
		}
	}
}

// findTimerOfRun returns the position of the timer that waits for the end of a run, or -1. k can be nil.
func findTimerOfRun(k *state.StoredKey, run state.RunID) int {
	if k == nil {
		return -1
	}
	return slices.IndexFunc(k.Timers, func(t state.KeyTimer) bool { return t.IsRunning && t.Run == run })
}

// startDueTimers starts a run for each timer of a key that is due, or pauses the timer.
func (m *Machine) startDueTimers(k *state.StoredKey) {
	for i := range k.Timers {
		if t := k.Timers[i]; t.IsDueAt(m.st.Stamp()) {
			m.startTimer(k.ID, i, t, 0)
		}
	}
}

// startTimer starts a run for t, which is the timer at position i of its key. The run gets the position seq, or the last one
// if seq is 0.
func (m *Machine) startTimer(id state.KeyID, i int, t state.KeyTimer, seq state.Seq) {
	p, refusal := m.planTimerRun(id, &t)
	if refusal != nil {
		t.Problem = new(truncateReason(refusal.Why))
		pauseTimer(m.st.View, &t)
		// Lengthen the pause by up to 100 %, so that timers refused at the same time try again at different times.
		t.DueAt = t.DueAt.Add(t.DueAt.Sub(m.st.Now()) / 1024 * time.Duration(ids.Hash(string(id))%1024))
		m.setKeyTimer(id, i, t)
		return
	}
	if t.WasTriedBeforeImport && isDeclaredAtMostOnce(&p.version.Tasks[0]) {
		haltTimer(&t, cause.Because(cause.TimerHalted))
		m.setKeyTimer(id, i, t)
		return
	}
	if p.doubt = doubtOfTimer(m.st.View, &t); p.doubt > 0 {
		t.HasNewID = t.HasNewID || t.CallID == ""
		p.hasNewID = t.HasNewID
	}
	if m.st.Has(feature.TimerCallIDs) {
		t.CallID = cmp.Or(t.CallID, string(t.Run), p.spec.GetRunId())
	}
	t.Run, t.IsRunning, t.Problem = state.RunID(p.spec.GetRunId()), true, nil
	m.setKeyTimer(id, i, t) // first, because the run can end at once
	p.position = seq
	m.startRun(id.Tenant(), &p)
	m.passStepsToTry(id, t.Run)
}

// planTimerRun plans the call of a timer, with the checks of a trigger.
func (m *Machine) planTimerRun(id state.KeyID, t *state.KeyTimer) (runPlan, *Refusal) {
	s, tenant, name := m.st, id.Tenant(), id.Space()+"."+t.Method
	if refusal := m.checkTenantExists(string(tenant)); refusal != nil {
		return runPlan{}, refusal
	}
	flow, ok := s.Workflow(tenant, name)
	if !ok || !s.IsStoredMethod(flow.ID) || s.MustVersion(flow.Latest).KeySpace != id.Space() {
		return runPlan{}, refuse(CodeNotFound, "name", name, cause.MethodNotStored, id.Space())
	}
	input := `{"key":` + jsonString(id.Key())
	if t.Argument != "" {
		input += `,"input":` + t.Argument
	}
	if t.Hints != "" {
		input += `,"hints":` + t.Hints
	}
	verdict := &limpetv1.Verdict{StickyKey: &limpetv1.StickyKeyVerdict{Expression: state.MethodKeyExpression, Key: id.Key()}}
	// Between two tries of timers with one name, there is a command or a failure. So each try has an ID of its own, whatever
	// the wall clock does.
	runID := ids.DeriveAt(s.Wall(), "timer/"+itoa(s.Seq())+"/"+itoa(t.Failures)+"/"+string(id)+"\x00"+t.Name)
	p, refusal := m.planRunOfAnyCaller(tenant, &limpetv1.RunSpec{RunId: runID, Workflow: name, Input: []byte(input + "}"), Verdict: verdict})
	if refusal == nil && p.existingRun != "" { // a trigger has chosen this ID
		refusal = refuse(CodeBusy, "run_id", runID, cause.VerdictOld)
	}
	if refusal != nil {
		return p, refusal
	}
	p.stickyKey.Timer = t.Name
	if verdict.VersionId = string(p.version.ID); len(p.version.Limits) > 0 {
		verdict.Limits = []string{id.Key()} // the only limit of a method has its key
	}
	return p, m.checkRoomForRuns(tenant, []runPlan{p})
}

// pauseTimer counts a failure of a timer that the caller owns, and sets the time of its next try.
func pauseTimer(s state.View, t *state.KeyTimer) {
	t.Failures++
	t.IsRunning, t.DueAt = false, s.Now().Add(RetryDelay(timerBackoffFactor, maxTimerPause, t.Failures))
}

// haltTimer is like pauseTimer, but sets no next try.
func haltTimer(t *state.KeyTimer, why cause.Reason) {
	t.Failures++
	t.IsRunning, t.DueAt, t.Problem = false, 0, &why
}

// setTimerPause lets the timer of the failed run r try again after the pause that its method has asked for. It ignores other runs.
func (m *Machine) setTimerPause(r *state.Run, pause time.Duration) {
	s := m.st
	if !r.IsTimerCall() || !s.Has(feature.TimerFailures) {
		return
	}
	k, ok := s.StoredKey(r.Sticky.ID)
	if !ok {
		return
	}
	if i := slices.IndexFunc(k.Timers, func(t state.KeyTimer) bool { return t.Run == r.ID && !t.IsHalted() }); i >= 0 {
		t := k.Timers[i]
		t.DueAt = s.Now().Add(min(max(pause, minTimerPause), MaxRetryDelay))
		m.setKeyTimer(k.ID, i, t)
	}
}

// CallID returns the ID from which the libraries derive the IDs of the steps of the run r. All tries of a timer share it, and so do
// a failed call and the calls that continue it. For the try of a timer, it is empty unless the timer exists, and r is its latest try.
func CallID(v state.View, r *state.Run) string {
	if r.Continuation != nil {
		return r.Continuation.CallID
	}
	if !r.IsTimerCall() {
		return string(r.ID)
	}
	if k, ok := v.StoredKey(r.Sticky.ID); ok {
		if i := slices.IndexFunc(k.Timers, func(t state.KeyTimer) bool { return t.Run == r.ID }); i >= 0 {
			return k.Timers[i].CallID
		}
	}
	return ""
}

// setKeyTimer replaces the timer at position i of a stored key.
func (m *Machine) setKeyTimer(id state.KeyID, i int, t state.KeyTimer) {
	old, _ := m.st.StoredKey(id)
	next := *old
	next.Timers = slices.Clone(old.Timers)
	next.Timers[i] = t
	m.st.SetStoredKey(&next)
}
