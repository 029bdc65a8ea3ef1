package fsm_test

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// sleepRandomTime advances the time by a random duration.
func (m *model) sleepRandomTime() {
	m.sleepFor(rapid.SampledFrom([]time.Duration{
		200 * time.Millisecond, 600 * time.Millisecond, time.Second, 3 * time.Second, 10 * time.Second, 40 * time.Second, 6 * time.Minute,
	}).Draw(m.rt, "time"))
}

// sleepFor advances the time from one timer of the machine or the model to the next. If a timer is early or late in one
// of them, the comparison fails there.
func (m *model) sleepFor(by time.Duration) {
	m.script = append(m.script, fmt.Sprintf("%8s  sleep %s", m.now.Sub(0), by))
	end := m.now.Add(by)
	for {
		at, ok := m.m.Peek().NextTimer()
		if own := m.nextTimer(); own != 0 && (!ok || own < at) {
			at, ok = own, true
		}
		if !ok || at >= end {
			break
		}
		m.now = max(m.now, at)
		m.applyAndCompare(nil, func() modelAnswer { return acceptedAnswer() }, "")
	}
	m.now = end
	m.applyAndCompare(nil, func() modelAnswer { return acceptedAnswer() }, "")
}

// modelTimer is a change that happens at a certain time.
type modelTimer struct {
	at       state.Instant
	objectID string // the ID of the task run or worker that changes; changes that happen at the same time are sorted by this ID
	fire     func()
}

// timers returns all changes that will happen without a command.
func (m *model) timers() []modelTimer {
	var out []modelTimer
	add := func(at state.Instant, what string, fire func()) {
		if at != 0 {
			out = append(out, modelTimer{at, what, fire})
		}
	}
	for _, t := range m.tasks(func(t *modelTask) bool { return !t.status.Final() }) {
		switch t.status {
		case state.Blocked:
			for _, c := range t.conditions {
				if !c.met {
					add(c.sleepEnd, t.id, func() { m.endSleeps(t) })
				}
			}
		case state.Queued:
			if t.paused {
				add(t.deadline, t.id, func() { m.endTaskRun(t, state.Cancelled, cause.QueueTTLOver) })
				continue
			}
			add(t.deadline, t.id, func() { m.endScheduleTimeout(t) })
			if t.patienceEnd < t.deadline {
				add(t.patienceEnd, t.id, func() { m.stopWaitingForWorker(t) })
			}
		case state.Backoff:
			add(t.deadline, t.id, func() { m.queueTask(t) })
		case state.Assigned:
			add(t.deadline, t.id, func() { m.requeue(t) })
		case state.Running:
			add(t.deadline, t.id, func() {
				if !m.holdIfStalled(t) {
					m.failAttempt(t, cause.ExecutionTimeout, false)
				}
			})
		case state.Evicted:
			add(t.deadline, t.id, func() { m.endHoldPause(t) })
		case state.Completed, state.Failed, state.Cancelled, state.Skipped:
		}
	}
	m.eachOpenStep(func(t *modelTask, x *modelDurableStep) {
		if x.sleep > 0 {
			add(x.at, "worker, then step "+t.id, func() { m.endStep(t, x, state.StepDone) })
		}
	})
	for _, w := range m.workers {
		add(w.quietUntil, "worker "+w.id, func() { w.quietUntil = 0 })
		if w.mode() == state.ModeDraining {
			add(w.drainBy, "worker "+w.id, func() { m.endDrain(w, cause.DrainDeadline) })
		}
	}
	return out
}

// endScheduleTimeout fails a queued task run. One with a hold waits for another period instead.
func (m *model) endScheduleTimeout(t *modelTask) {
	if t.hold() == "" {
		m.endTaskRun(t, state.Failed, cause.ScheduleTimeout)
		return
	}
	t.deadline = m.now.Add(orSetting(t.def.scheduleTimeout, m.settings.scheduleTimeout))
	if !t.canOverflow {
		m.restartPatience(t)
	}
}

// endSleeps ends all sleeps of a task run that are over. It must end them together, because their conditions can have
// different actions.
func (m *model) endSleeps(t *modelTask) {
	for i := range t.conditions {
		if c := &t.conditions[i]; c.sleepEnd != 0 && c.sleepEnd <= m.now {
			c.met = true
		}
	}
}

func (m *model) nextTimer() state.Instant {
	first := state.Instant(0)
	for _, x := range m.timers() {
		if first == 0 || x.at < first {
			first = x.at
		}
	}
	return first
}

// passTime applies all changes that are due, the oldest first, and removes old objects.
func (m *model) passTime() {
	for {
		all := m.timers()
		if len(all) == 0 {
			break
		}
		first := slices.MinFunc(all, func(a, b modelTimer) int { return cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(a.objectID, b.objectID)) })
		if first.at > m.now {
			break
		}
		first.fire()
		m.applyImmediateChanges()
	}
	m.removeOldRunsAndWorkers()
}

// stopWaitingForWorker lets a SOFT task run use any worker, because it has waited long enough for its own one. If only
// the stream of its own worker is broken, the wait starts again, because the worker probably comes back.
func (m *model) stopWaitingForWorker(t *modelTask) {
	if p := t.run.pin; p != nil && p.worker.lease == state.LeaseSuspect && p.worker.mode() == state.ModeActive {
		m.restartPatience(t)
		return
	}
	t.patienceEnd, t.canOverflow = 0, true
}

// removeOldRunsAndWorkers removes finished runs that are too old or too many, but not within 15 s of their end. It
// removes lost workers after an hour, or after a week if they have an identity, unless a live run is pinned to them.
func (m *model) removeOldRunsAndWorkers() {
	ended := slices.DeleteFunc(slices.Clone(m.runs), func(r *modelRun) bool { return !r.ended })
	slices.SortFunc(ended, func(a, b *modelRun) int { return cmp.Or(cmp.Compare(a.endedAt, b.endedAt), cmp.Compare(a.id, b.id)) })
	for i, r := range ended {
		age := m.now.Sub(r.endedAt)
		if age < 15*time.Second || age < m.settings.runRetention && len(ended)-i <= m.settings.maxFinishedRuns {
			break
		}
		m.runs = slices.DeleteFunc(m.runs, func(o *modelRun) bool { return o == r })
		if r.status() == state.Failed && r.parent != nil && r.parent.children[r.childKey] == r && (r.parent.log == nil || m.run(r.parent.run.id) == nil) {
			delete(r.parent.children, r.childKey) // otherwise, the next attempt of its parent would get the failed run again
		}
	}
	m.workers = slices.DeleteFunc(m.workers, func(w *modelWorker) bool {
		keep := time.Hour
		if w.processHost.identity != "" && w.cause != cause.StateGone {
			keep = 7 * 24 * time.Hour
		}
		w.removed = w.lease == state.LeaseLost && m.now.Sub(w.since) >= keep &&
			!slices.ContainsFunc(m.runs, func(r *modelRun) bool { return !r.ended && r.pin != nil && r.pin.worker == w })
		return w.removed
	})
}

// changeSettings replaces the replicated settings. Timeouts that have already begun do not change.
func (m *model) changeSettings() {
	s := defaultModelSettings()
	p := &limpetv1.Settings{}
	if m.oneIn(2, "another patience") {
		s.patience = 2 * time.Second
		p.SoftPatience = int64(s.patience)
	}
	if m.oneIn(2, "other timeouts") {
		s.scheduleTimeout, s.executionTimeout, s.deliveryTimeout = 20*time.Second, 8*time.Second, 4*time.Second
		p.ScheduleTimeout, p.ExecutionTimeout, p.DeliveryTimeout = int64(s.scheduleTimeout), int64(s.executionTimeout), int64(s.deliveryTimeout)
	}
	if m.oneIn(2, "few requeues") {
		s.maxRequeues = 1
		p.MaxRequeues = 1
	}
	if m.oneIn(2, "children") {
		s.cancelChildren = true
		p.CancelChildren = true
	}
	if m.oneIn(3, "short memory") {
		s.maxFinishedRuns = 2
		p.RetentionRuns = 2
	}
	if m.oneIn(8, "few runs") {
		s.maxLiveRuns = 8
		p.MaxLiveRuns = 8
	}
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{Settings: p}}}, func() modelAnswer {
		m.settings = s
		return acceptedAnswer()
	}, "settings %v", p)
}
