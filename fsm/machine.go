package fsm

import (
	"io"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm/format1"
	"github.com/limpet-dev/limpet/fsm/limits"
	"github.com/limpet-dev/limpet/fsm/state"
)

// These constants limit the work that each log entry causes in addition to its own commands, so that no entry takes too
// long.
const (
	// MaxTimers limits the timers that fire in one entry. The others fire in the next entries.
	MaxTimers = 256
	// minRemovedPerEntry and maxRemovedPerEntry limit how many finished runs, or stored results of requests, one entry
	// removes. The limit grows with the number of objects to remove; see removalLimit. Otherwise, large entries could
	// add objects faster than they are removed.
	minRemovedPerEntry = 64
	maxRemovedPerEntry = 2048

	// effectsPerCommand is the typical number of effects of a command. Effects tell other parts of the node which
	// objects have changed. This constant determines how much memory is allocated in advance.
	effectsPerCommand = 3
)

// Machine is the replicated state machine. The package documentation lists the rules for its callers.
//
// # The steps of an entry
//
//  1. [Machine.Begin] sets the cluster time, fires the timers that are due, and removes old objects
//     (retention.go).
//  2. Each command gets the next sequence number. If it repeats a request whose result is stored, this result is its
//     answer. Otherwise, commandTable names its rule.
//  3. The rule makes all checks first, so that a refusal has changed nothing. Then it calls the transitions in
//     transition.go and worker_lease.go.
//  4. After each command and each timer, finishCommand does the work that the transitions have noted for later.
//
// # Invariants
//
//   - Between two commands, everything that a rule can read is in the state. The lists of noted work are empty, so a
//     copy or a snapshot of the state continues exactly like the machine itself.
//   - Commands have the same outcome whether they are applied together or one by one. The leader depends on this: it
//     applies each command to a copy while it still builds the entry; see [Draft].
//   - Effects and news only inform other parts of the node. No rule reads them.
//
// The machine has no locks, because one goroutine owns it. Other goroutines read a [state.View], which shares the stored
// objects with the machine. That is why rules store a changed copy of an object. Only [state.State.UpdateUsedSlots]
// changes a worker in place, if no view has seen it.
type Machine struct {
	st *state.State
	// format1Machine is set while entries of log format 1 are replayed. It then contains the current state, and st is
	// outdated.
	format1Machine *format1.Machine
	limits         limits.Limiter
	effects        []Effect
	firstEffect    int // index in effects where the effects of the current command begin
	fencedReports  int
	queueTimes     []time.Duration
	news           []News
	// tasksOfLostWorkers contains queued task runs that wait for a lost worker. applyOnLostPolicies handles them at the
	// end of the command.
	tasksOfLostWorkers []state.TaskRunID
	// pendingCleanups contains the runs that have left their workers. startCleanups handles them at the end of the
	// command.
	pendingCleanups []pendingCleanup
	// tasksToRestore contains evicted task runs for which a step has ended. restoreTasks queues them at the end of the
	// command.
	tasksToRestore []state.TaskRunID
	// keysToSettle and workersToSettle contain the sticky keys that the command has touched, and workers of such keys.
	// settleKeys handles them at the end of the command.
	keysToSettle    []state.KeyID
	workersToSettle []state.WorkerID
	// keysWithAwaitedRuns contains the keys in keysToSettle whose deferred runs admitAwaitedRuns must check.
	keysWithAwaitedRuns []state.KeyID
	// keyWithoutInstance is the key in keysToSettle whose worker has dropped the instance, or empty; see IsLastCall.
	keyWithoutInstance state.KeyID
	keyOptions         state.KeyOptionsCache
	lastPlannedRun     state.Run // memory for the result of plannedRun
	// requestedEvaluations contains the expressions that the leader must evaluate because of the current entry.
	requestedEvaluations []*state.Case
}

// NewMachine returns a machine with an empty state.
func NewMachine() *Machine { return newMachine(state.New()) }

// newMachine returns a machine with the state s, which only the machine may use from then on.
func newMachine(s *state.State) *Machine {
	m := &Machine{}
	m.setState(s)
	return m
}

// setState replaces the state of the machine and of its limiter.
func (m *Machine) setState(s *state.State) {
	s.EnableCache()
	m.st, m.limits = s, limits.NewLimiter(s, limitsHost{m})
}

// Apply applies one entry of the log. Callers must apply all entries in the order of the log, each of them once.
func (m *Machine) Apply(e *Entry) Outcome {
	if e.level == 1 {
		if out, ok := m.applyFormat1(e); ok {
			return out
		}
	}
	out := m.Begin(e.Stamp)
	rest := m.ApplyCommands(e.Commands)
	out.Results = rest.Results
	out.Effects = append(out.Effects, rest.Effects...)
	out.Fenced += rest.Fenced
	out.Waited, out.News, out.ValueWrites = m.queueTimes, m.news, m.st.ValueWrites()
	return out
}

// Begin is the first half of [Machine.Apply]. It sets the cluster time to stamp, fires timers that are due, and removes
// old objects. Begin followed by the commands in any number of steps has the same result as Apply. [Draft] depends on
// this.
func (m *Machine) Begin(stamp state.Stamp) Outcome {
	m.convertFormat1()
	m.effects, m.firstEffect, m.fencedReports, m.requestedEvaluations, m.queueTimes, m.news = nil, 0, 0, nil, nil, nil
	m.st.ForgetValueWrites()
	m.st.SetStamp(stamp)
	fired := m.fireTimers()
	forgotten := m.removeOldObjects()
	return Outcome{Effects: m.effects, Timers: fired, Fenced: m.fencedReports, Forgotten: forgotten}
}

// ApplyCommands is the second half of [Machine.Apply]. It applies commands at the current cluster time.
func (m *Machine) ApplyCommands(cmds []Command) Outcome {
	m.effects, m.fencedReports = make([]Effect, 0, effectsPerCommand*len(cmds)), 0
	results := make([]Result, 0, len(cmds))
	for _, c := range cmds {
		results = append(results, m.applyCommand(c))
	}
	return Outcome{Results: results, Effects: m.effects, Fenced: m.fencedReports}
}

// Clone returns an independent copy in constant time. The leader applies commands to a copy before they are committed.
func (m *Machine) Clone() *Machine {
	m.convertFormat1()
	return newMachine(m.st.Clone())
}

// View returns a frozen copy of the state in constant time. Any number of goroutines can read it.
func (m *Machine) View() state.View {
	m.convertFormat1()
	return m.st.Clone().View
}

// Peek returns a view of the machine's own state, without a copy. Only the goroutine that owns the machine may use it,
// and only until the next change. Even [state.Worker] objects from this view may change when the machine applies a
// command.
func (m *Machine) Peek() state.View {
	m.convertFormat1()
	return m.st.View
}

// Stamp returns the time of the latest entry.
func (m *Machine) Stamp() state.Stamp {
	if m.format1Machine != nil {
		instant, wall := m.format1Machine.Stamp()
		return state.Stamp{Instant: state.Instant(instant), Wall: wall}
	}
	return m.st.Stamp()
}

// addEffect records that an object has changed, so that other parts of the node are informed. It does nothing if the
// same effect is among the last effects of the current command. Most commands change a run several times, and one
// effect is enough. Effects of earlier commands are not compared, so that commands have the same effects whether they
// are applied together or one by one.
func (m *Machine) addEffect(kind EffectKind, id string) {
	const few = 4
	e := Effect{kind, id}
	if !slices.Contains(m.effects[max(m.firstEffect, len(m.effects)-few):], e) {
		m.effects = append(m.effects, e)
	}
}

func (m *Machine) addRunChangedEffect(t *state.TaskRun) { m.addEffect(RunChanged, string(t.Run)) }

// Fork returns a machine that starts with a copy of the state.
func Fork(v state.View) *Machine { return newMachine(v.Clone()) }

// ReadSnapshot returns a machine with the state from a snapshot. It returns an error if the snapshot is damaged,
// incomplete, or written by a newer build.
func ReadSnapshot(r io.Reader) (*Machine, error) {
	s, err := state.ReadSnapshot(r)
	if err != nil {
		return nil, err
	}
	return newMachine(s), nil
}

// fireTimer executes a timer that is due. It returns false if the object of the timer no longer exists. Each kind of
// timer in package state needs a case here.
func (m *Machine) fireTimer(t state.Timer) bool {
	switch t.Kind {
	case state.TaskTimer:
		if task, ok := m.st.TaskRun(state.TaskRunID(t.ID)); ok {
			m.handleTaskDeadline(task)
			return true
		}
	case state.WorkerTimer:
		if w, ok := m.st.Worker(state.WorkerID(t.ID)); ok {
			m.handleWorkerTimer(w, t.At)
			return true
		}
	case state.RateTimer:
		if x, ok := m.st.RateLimitByID(t.ID); ok {
			m.limits.RateTimerFired(x)
			return true
		}
	case state.StepTimer:
		if x, ok := m.st.StepByKey(t.ID); ok {
			m.endStepSleeps(x)
			return true
		}
	case state.BindingTimer:
		if _, ok := m.st.Binding(state.KeyID(t.ID)); ok {
			if m.st.CountBacklogKeys() > 0 && m.needsRunToStay(state.KeyID(t.ID)) {
				m.leaveBacklog(state.KeyID(t.ID))
			}
			m.noteKey(state.KeyID(t.ID))
			return true
		}
	case state.NeedTimer:
		if n := m.st.KeyNeed(state.KeyID(t.ID)); n != nil {
			m.handleNeedTimer(n)
			return true
		}
	case state.StoredKeyTimer, state.KeyDateTimer:
		if k, ok := m.st.StoredKey(state.KeyID(t.ID)); ok {
			m.handleKeyDeadline(k)
			return true
		}
	case state.ListUploadTimer:
		if u, ok := m.st.ListUpload(state.KeyID(t.ID)); ok {
			m.st.EndListUpload(u.Key, nil)
			return true
		}
	case state.WorkflowTimer:
		if w, ok := m.st.WorkflowEvenIfDeleted(state.WorkflowID(t.ID)); ok {
			m.continueWorkflowPause(w)
			return true
		}
	case state.TenantTimer:
		if x, ok := m.st.Tenant(state.TenantID(t.ID)); ok {
			m.continueTenantDeletion(x)
			return true
		}
	case state.ProducerTimer, state.TopicTimer, state.MessageTimer:
		return m.fireTopicTimer(t)
	}
	return false
}

// fireTimers executes up to MaxTimers timers that are due, and returns their number.
func (m *Machine) fireTimers() int {
	fired := 0
	for fired < MaxTimers {
		t, ok := m.st.Due(state.TaskTimer)
		if !ok {
			break
		}
		// Methods can set timers as fast as they fire, so stored keys leave the last turn to the later kinds.
		if fired == MaxTimers-1 && (t.Kind == state.StoredKeyTimer || t.Kind == state.KeyDateTimer) {
			if later, ok := m.st.Due(state.WorkflowTimer); ok {
				t = later
			}
		}
		if !m.fireTimer(t) {
			m.st.DeleteTimer(t)
			continue
		}
		fired++
		m.finishCommand()
		// One entry executes only one step of a pause, or of deleting a tenant or messages; these timers come last.
		if t.Kind >= state.WorkflowTimer {
			break
		}
	}
	return fired
}
