// Package classstats has the figures about classes for operators and metrics: the room for their keys, their unfinished calls,
// and statistics of their recent calls.
package classstats

import (
	"cmp"
	"encoding/json"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
)

// Call describes a run that calls a method, or frees a key of a class.
type Call struct {
	// Method is empty if the run frees the key.
	Method string
	// Wait is the time from the arrival of the run until a worker got its last attempt, or until its end if no worker did. It
	// is 0 while the run waits.
	Wait time.Duration
	// HasTimes is true if the run has ended, and its last attempt was at a worker. Without a report of the worker, the whole
	// attempt counts as the method, or as save if the run frees the key.
	HasTimes bool
	Times    state.CallTimes
}

// CallOf returns false if the run doesn't belong to a class.
func CallOf(v state.View, r *state.Run) (c Call, isCall bool) {
	class, method := v.CallOf(r)
	if class == "" || len(r.Tasks) != 1 {
		return c, false
	}
	t, hasTask := v.TaskRun(r.Tasks[0])
	if !hasTask {
		return c, false
	}
	c.Method = method
	if waitedUntil := cmp.Or(t.AssignedWall, r.FinishedWall); waitedUntil != 0 {
		c.Wait = max(0, time.Duration(waitedUntil-max(r.CreatedWall, r.ReplayedWall)))
	}
	c.HasTimes = r.Status.Final() && t.AssignedWall != 0
	whole := max(0, time.Duration(t.FinishedWall-t.AssignedWall))
	switch {
	case !c.HasTimes:
	case t.Times != nil:
		c.Times = *t.Times
	case r.FreesKey():
		c.Times.Save = whole
	default:
		c.Times.Method = whole
	}
	return c, true
}

// HasMethodTime reports whether the method has run. It hasn't if load has failed, or if the run frees the key.
func (c Call) HasMethodTime() bool {
	return c.HasTimes && c.Method != "" && (c.Times.Method > 0 || c.Times.Load == 0)
}

// FreeReason returns the reason in the input of a free run, or "" if the input was not recorded.
func FreeReason(r *state.Run) string { return FreeInputOf(r).Reason }

// FreeInput contains parts of the input of a free run.
type FreeInput struct {
	Reason string `json:"reason"`
	Fence  int64  `json:"fence,string"`
}

// FreeInputOf returns the zero value if the input of the free run was not recorded.
func FreeInputOf(r *state.Run) (in FreeInput) {
	if json.Unmarshal(r.Input, &in) != nil {
		return FreeInput{}
	}
	return in
}
