package admin

import (
	"cmp"
	"context"
	"strconv"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/class"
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

func titleWithCount(name string, count int32) string {
	if count > 1 {
		return limpetv1.StepTitle(name) + " #" + strconv.Itoa(int(count))
	}
	return limpetv1.StepTitle(name)
}

// describeMethodStep completes the description of the step x of the call t.
func describeMethodStep(out *limpetv1.StepInfo, v state.View, t *state.TaskRun, x *state.DurableStep) {
	out.Kind, out.Text, out.Attempt = "STEP", titleWithCount(x.Name, x.Count), x.Attempt+1
	if x.IsAtMostOnce {
		out.Label = "at most once"
	}
	if x.IsKept {
		out.Label = limpetv1.KeptErrorLabel
	}
	out.IsFromEarlierAttempt = x.Attempt < t.Attempt
	out.StepId = ids.ForStep(fsm.CallID(v, v.MustRun(t.Run)), x.Name, x.Count)
	out.IsUnused = t.Status == state.Completed && x.UnusedBy == t.Attempt+1
	switch isAttemptOver := x.Attempt < t.Attempt || !t.Status.Held(); {
	case x.ErrorKind == state.StepRaised:
		out.Status = "RAISED"
	case x.ErrorKind == state.StepUnstorable:
		out.Status = "UNSTORABLE"
	case x.ErrorKind == state.StepCancelled:
		out.Status = "CANCELLED"
	case x.ErrorKind == state.StepCallFailed:
		out.Status, out.Text, out.ChildRun, out.StepId = "CALL_FAILED", "call "+x.Name, x.Name, ""
	case x.State == state.StepDone:
		out.Result = string(x.Value())
	case x.State == state.StepOpen && isAttemptOver:
		out.Status = "INTERRUPTED"
	case x.State == state.StepOpen:
		out.Status = "RUNNING"
	}
}

// addTimerOfRun returns v with the timer that [fsm.CallID] needs for the steps of a run, even if its key is parked.
func (s *Service) addTimerOfRun(ctx context.Context, v state.View, r *state.Run) (state.View, error) {
	if !r.IsTimerCall() || v.CountMethodSteps(r.Tasks[0]) == 0 {
		return v, nil
	}
	return s.calls.AddParkedKey(ctx, v, r.Sticky.ID)
}

// parseForgottenStep returns the step of a request, or the name by which the command knows its call.
func parseForgottenStep(r *limpetv1.ForgetStepRequest) (*limpetv1.StepName, error) {
	if r.GetCall() == "" {
		step := &limpetv1.StepName{Name: r.GetName(), Count: cmp.Or(r.GetCount(), 1)}
		return step, class.CheckStepName("", step.GetName(), step.GetCount())
	}
	if r.GetName() != "" {
		return nil, input.Invalid("name", r.GetName(), "must be empty if call is set", "")
	}
	id, err := input.ID("call", r.GetCall())
	return &limpetv1.StepName{Name: id, Count: 1}, err
}

// ForgetStep removes one stored step or call of a call or a timer.
func (s *Service) ForgetStep(ctx context.Context, r *limpetv1.ForgetStepRequest) (*limpetv1.ForgetStepResponse, error) {
	tenant, err := call.Tenant(ctx)
	step, stepErr := parseForgottenStep(r)
	if err := cmp.Or(err, stepErr); err != nil {
		return nil, err
	}
	c := &limpetv1.ForgetStep{
		TenantId: string(tenant), Step: step, Actor: call.CallerActor(ctx), Space: r.GetSpace(), Key: r.GetKey(), Timer: r.GetTimer(), IsCall: r.GetCall() != "",
	}
	switch isOfTimer := r.GetSpace()+r.GetKey()+r.GetTimer() != ""; {
	case isOfTimer == (r.GetRun() != ""):
		err = input.Invalid("run", r.GetRun(), "must be set for the step of a call, and empty for the step of a timer", "a timer needs space, key and timer")
	case isOfTimer:
		err = cmp.Or(class.CheckStoredKey(r.GetSpace(), r.GetKey()), input.Text("timer", r.GetTimer(), limpetv1.MaxStoredNameBytes))
	default:
		var run *state.Run
		if _, run, err = s.findRunInStateOrHistory(ctx, tenant, r.GetRun()); err == nil {
			c.RunId = string(run.ID)
		}
	}
	if err != nil {
		return nil, err
	}
	if err := s.calls.ForgetStep(ctx, c); err != nil {
		return nil, err
	}
	return &limpetv1.ForgetStepResponse{Run: c.GetRunId()}, nil
}
