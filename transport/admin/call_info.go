package admin

import (
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/classstats"
)

// callInfo returns nil unless the run calls a method, or frees a key of a class.
func callInfo(v state.View, r *state.Run) *limpetv1.CallInfo {
	c, isCall := classstats.CallOf(v, r)
	if !isCall {
		return nil
	}
	out := &limpetv1.CallInfo{Method: c.Method, Timer: r.Sticky.Timer, User: r.Sticky.User, WaitUs: c.Wait.Microseconds()}
	if r.FreesKey() {
		out.FreeReason = classstats.FreeReason(r)
	}
	if c.HasTimes {
		out.Times = &limpetv1.CallTimes{LoadUs: c.Times.Load.Microseconds(), MethodUs: c.Times.Method.Microseconds(), SaveUs: c.Times.Save.Microseconds()}
	}
	return out
}
