package sim

import (
	"encoding/json"
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file records in which order the calls of the stored class have succeeded, and finds the deadlines of stored keys. It
// records no stored data: the checkers get that only from workers and clients.

// recordStoredKeys records the expired keys of a log entry, and then its successful calls in the order of their commands. The
// parameter before is the state before the entry.
func (d *entryDiff) recordStoredKeys(before state.View) {
	commands := d.entry.Commands
	needsResults := slices.ContainsFunc(commands, canParkOrLoad)
	var m *fsm.Machine
	if needsResults || before.StoredTotal().Keys > 0 {
		// The state after the entry doesn't show whether a key has expired before a command, nor what the operators were told.
		m = fsm.Fork(before)
		m.Begin(d.entry.Stamp)
		begun := m.View()
		for k := range before.ResidentKeys(tenant, "") {
			if _, exists := begun.StoredKey(k.ID); !exists {
				d.recordStored(history.Event{Kind: history.KeyExpired, Key: k.ID.Name()})
			}
		}
	}
	for _, c := range commands {
		var res fsm.Result
		if needsResults {
			res = d.applyAndRecordParking(m, c)
		}
		if report := c.GetReportCompleted(); report.GetCommit() != nil {
			d.recordCompletedCall(before, report)
		} else if x := c.GetImportStoredKeys(); x.GetTenantId() == tenant {
			d.recordReplacedKey(x.GetOperation(), x.GetKeys()[0].GetKey(), res)
			if res.Refusal == nil && x.GetKeys()[0].GetUpload() != nil {
				d.stored = append(d.stored, history.Event{Kind: history.ValuesHandled, Cause: history.ItemsImported})
			}
		} else if x := c.GetDeleteStoredKeys(); x != nil {
			d.recordReplacedKey(x.GetOperation(), x.GetKeys()[0], res)
		}
	}
	if !before.Has(feature.ValuesOnDisk) && !d.view.ValuesID().IsZero() {
		d.stored = append(d.stored, history.Event{Kind: history.ValuesHandled, Cause: history.ValuesMoved})
	}
}

func (d *entryDiff) recordStored(e history.Event) {
	e.Since, e.Wall = d.at, d.observer.rec.Since(time.Unix(0, d.entry.Stamp.Wall))
	d.stored = append(d.stored, e)
}

// recordCompletedCall records a report with a commit if it has completed its task run.
func (d *entryDiff) recordCompletedCall(before state.View, report *limpetv1.ReportCompleted) {
	id := state.TaskRunID(report.GetTaskRunId())
	isCompleted := func(v state.View) bool {
		t, ok := v.TaskRun(id)
		return ok && t.Status == state.Completed && t.Attempt == report.GetAttempt()
	}
	if isCompleted(before) || !isCompleted(d.view) || slices.ContainsFunc(d.stored, func(e history.Event) bool { return e.TaskRun == string(id) }) {
		return
	}
	r := d.view.MustRun(d.view.MustTaskRun(id).Run)
	d.recordStored(history.Event{Kind: history.CallCompleted, Key: r.Sticky.ID.Name(), Run: string(r.ID), TaskRun: string(id), Attempt: report.GetAttempt()})
	k, _ := before.StoredKey(r.Sticky.ID)
	d.recordCut(k, listChangeOf(report.GetCommit()))
}

// recordReplacedKey records the first success of an import or a deletion. A repeated request gets the same result.
func (d *entryDiff) recordReplacedKey(call, key string, res fsm.Result) {
	if res.Refusal == nil && !res.Ignored && d.previous.replacements[call] == 0 {
		d.previous.replacements[call] = d.view.Seq()
		d.recordStored(history.Event{Kind: history.KeyReplaced, Key: keySpace + "/" + key, Call: call})
	}
}

// recordTimerRun records a new run that a timer has started.
func (d *entryDiff) recordTimerRun(r *state.Run) {
	var in classInput
	if err := json.Unmarshal(r.Input, &in); err != nil {
		d.observer.fail("the input of run %s: %v", r.ID, err)
	}
	d.recordStored(history.Event{Kind: history.TimerStarted, Key: r.Sticky.ID.Name(), Run: string(r.ID), Call: in.Timer})
}

// storedLimit returns the tenant's limit for stored keys, or 0.
func storedLimit(v state.View) int64 {
	if t, ok := v.Tenant(tenant); ok {
		return t.Limits.StoredBytes
	}
	return 0
}

// checkStoredLimit checks that the stored keys haven't grown beyond their limit, unless the entry has changed the limit.
// A timer must keep the steps of a failed try even beyond the limit, and a change that removes the timer can use their room.
func (d *entryDiff) checkStoredLimit(before, after latestState) {
	limit := storedLimit(before.view)
	if limit == 0 || slices.ContainsFunc(d.entry.Commands, func(c fsm.Command) bool { return c.GetPutTenant() != nil }) {
		return
	}
	used, steps := measureStoredKeys(after)
	allowed, earlierSteps := measureStoredKeys(before)
	for timer, bytes := range earlierSteps {
		if _, exists := steps[timer]; !exists {
			allowed += bytes
		}
	}
	if int64(used) > limit && used > allowed {
		d.observer.fail("entry %d: the stored keys have grown to %d bytes, and may have %d", d.index, used, limit)
	}
}

// measureStoredKeys returns the size of the tenant's stored keys without steps. stepBytes has the size of the steps of each timer
// or of its unfinished try, by the timer's call ID.
func measureStoredKeys(n latestState) (withoutSteps int, stepBytes map[string]int) {
	v := n.view
	withoutSteps, stepBytes = v.UsageOf(tenant).StoredBytes, map[string]int{}
	for _, k := range n.storedKeys() { // the keys of other tenants have no timers
		for _, t := range k.Timers {
			for i := range t.Steps {
				withoutSteps -= t.Steps[i].Size()
				stepBytes[t.CallID] += t.Steps[i].Size()
			}
			if !t.IsRunning {
				continue
			}
			for x := range v.MethodSteps(v.MustRun(t.Run).Tasks[0], 0) {
				stepBytes[t.CallID] += x.Size()
			}
		}
	}
	return withoutSteps, stepBytes
}

// eachStoredKeyDeadline calls yield with the times at which timers must start a run, and at which keys and uploads must expire.
// It returns false if yield does.
func eachStoredKeyDeadline(n latestState, yield func(string, state.Instant) bool) bool {
	v := n.view
	for _, u := range v.ListUploads() {
		if !yield("the upload for key "+u.Key.Name(), u.ExpiresAt) {
			return false
		}
	}
	for _, k := range n.storedKeys() {
		if k.ExpiresAt != 0 && len(k.Timers) == 0 && !v.KeyHasRuns(k.ID) && !yield("the expiry of key "+k.ID.Name(), k.ExpiresAt) {
			return false
		}
		for _, t := range k.Timers {
			if !t.IsRunning && !yield("timer "+t.Name+" of key "+k.ID.Name(), timerDue(v, t)) {
				return false
			}
		}
	}
	return true
}

// timerDue returns the cluster time at which a timer must start a run, if the leader's clock doesn't jump.
func timerDue(v state.View, t state.KeyTimer) state.Instant {
	byDate := v.Now().Add(time.Duration(t.DueWall - v.Wall()))
	switch {
	case t.Failures > 0:
		return t.DueAt
	case t.DueAt == 0:
		return byDate
	}
	return min(t.DueAt, byDate)
}

// unfinishedTimer describes a timer that has failed or is due soon, or returns "". Other timers outlast the scenario: they
// have a long delay, or the leader's clock is far behind their date.
func unfinishedTimer(n latestState) string {
	const soon = 10 * time.Second
	for _, k := range n.storedKeys() {
		for _, t := range k.Timers {
			if t.Failures > 0 || timerDue(n.view, t) < n.view.Now().Add(soon) {
				return "key " + k.ID.Name() + " has the timer " + t.Name
			}
		}
	}
	return ""
}
