package admin

import (
	"context"
	"fmt"
	"strconv"

	"github.com/google/uuid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// lastMethodSteps returns the last steps of a call, without large results. It returns nil for other task runs.
func lastMethodSteps(v state.View, t *state.TaskRun) (out []*limpetv1.StepInfo) {
	const maxSteps, maxResultBytes = 20, 1 << 10
	l, _ := v.StepLog(t.ID)
	for x := range v.MethodSteps(t.ID, max(0, int64(v.CountMethodSteps(t.ID))-maxSteps)) {
		info := stepInfo(v, t, l, x)
		if len(info.GetResult()) > maxResultBytes {
			info.Result = ""
		}
		out = append(out, info)
	}
	return out
}

// describeMethodStep completes the description of the step x of the call t.
func describeMethodStep(out *limpetv1.StepInfo, v state.View, t *state.TaskRun, x *state.DurableStep) {
	out.Kind, out.Text, out.Attempt = "STEP", x.Name, x.Attempt+1
	if x.Count > 1 {
		out.Text += " #" + strconv.Itoa(int(x.Count))
	}
	if x.IsAtMostOnce {
		out.Label = "at most once"
	}
	out.IsFromEarlierAttempt = x.Attempt < t.Attempt
	if callID, err := uuid.Parse(callIDOf(v, v.MustRun(t.Run))); err == nil {
		out.StepId = uuid.NewSHA1(callID, fmt.Appendf(nil, "%d:%s", x.Count, x.Name)).String()
	}
	switch isAttemptOver := x.Attempt < t.Attempt || !t.Status.Held(); {
	case x.State == state.StepDone:
		out.Result = string(x.Value())
	case x.State == state.StepOpen && isAttemptOver:
		out.Status = "INTERRUPTED"
	case x.State == state.StepOpen:
		out.Status = "RUNNING"
	}
}

// callIDOf returns the ID from which the libraries derive the IDs of a call's steps, or "" if it is unknown.
func callIDOf(v state.View, r *state.Run) string {
	if !r.IsTimerCall() {
		return string(r.ID)
	}
	return fsm.TimerCallID(v, r)
}

// addTimerOfRun returns v with the timer that callIDOf needs for the steps of a run, even if its key is parked.
func (s *Service) addTimerOfRun(ctx context.Context, v state.View, r *state.Run) (state.View, error) {
	if !r.IsTimerCall() || v.CountMethodSteps(r.Tasks[0]) == 0 {
		return v, nil
	}
	return s.calls.AddParkedKey(ctx, v, r.Sticky.ID)
}
