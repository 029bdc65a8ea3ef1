package class

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
)

// This file stores the steps of a call, and returns them to later attempts. fsm/class_step.go has the rules.

const (
	// maxStepPageBytes limits the steps in one answer. Its first step can be larger.
	maxStepPageBytes  = 1 << 20
	maxStepErrorBytes = 4 << 10
	// maxStepOrder is the highest whole number that JavaScript can hold.
	maxStepOrder = 1<<53 - 1
)

// LoadSteps checks that an attempt is current, and returns one page of the steps of its call.
func (s *Service) LoadSteps(ctx context.Context, r *limpetv1.LoadStepsRequest) (*limpetv1.LoadStepsResponse, error) {
	tenant, attempt, err := parseAttempt(ctx, r)
	if err := cmp.Or(err, input.Range("after", r.GetAfter(), 0, limpetv1.MaxCallSteps+limpetv1.MaxCallStepErrors)); err != nil {
		return nil, err
	}
	view, t, err := s.currentCall(ctx, tenant, attempt)
	if err := cmp.Or(err, s.Cluster.Require(feature.MethodSteps)); err != nil {
		return nil, err
	}
	out := &limpetv1.LoadStepsResponse{IsStale: t == nil, StoresErrors: view.Has(feature.StepHistory)}
	if out.GetIsStale() || r.GetOnlyCheck() {
		return out, nil
	}
	if why := fsm.WhyStepsAreRefused(view, t); why != nil {
		out.Refusal = say.Reason(*why)
	}
	size := 0
	for x := range view.MethodSteps(t.ID, r.GetAfter()) {
		isKnown := x.ErrorKind == 0 || r.GetWithErrors() || r.GetWithRaisedErrors() && x.ErrorKind != state.StepCancelled
		if !isKnown || x.ErrorKind == state.StepCallFailed {
			continue
		}
		if size += x.Size(); size > maxStepPageBytes && len(out.GetSteps()) > 0 {
			out.Next = x.Node - 1
			break
		}
		out.Steps = append(out.Steps, stepMessage(x))
	}
	return out, nil
}

// PutStep stores the start, an error or the outcome of a step.
func (s *Service) PutStep(ctx context.Context, r *limpetv1.PutStepRequest) (*limpetv1.PutStepResponse, error) {
	tenant, attempt, err := parseAttempt(ctx, r)
	if err := cmp.Or(err, checkStep(r.GetStep()), checkLateStep(r.GetLate())); err != nil {
		return nil, err
	}
	if size := len(r.GetStep().GetValue()); size > limpetv1.MaxTurnBytesOfLevel9 {
		if err := s.Cluster.Require(feature.LargeTurns); err != nil { // libraries treat only an invalid step as a result that can't be stored
			return nil, input.Invalid("step.value", fmt.Sprint(size, " bytes"), "is too large for now: "+err.Error(), "")
		}
	}
	if isStepError(r.GetStep()) {
		if err := s.Cluster.Require(feature.StepHistory); err != nil {
			return nil, err
		}
	}
	era, err := s.Reporter.EraOf(ctx, tenant, attempt)
	if err != nil {
		return nil, err
	}
	res, err := s.Cluster.Propose(ctx, "store a step of task run "+string(attempt.TaskRun), &limpetv1.Command{Kind: &limpetv1.Command_PutStep{
		PutStep: &limpetv1.PutStep{
			TenantId: string(tenant), TaskRunId: string(attempt.TaskRun), Attempt: attempt.Attempt, Era: era, Step: r.GetStep(), Late: r.GetLate(),
		},
	}})
	if isLateOrHeld := len(res.IDs) > 0; isLateOrHeld || isAttemptOver(err) {
		return &limpetv1.PutStepResponse{IsStale: true}, nil
	}
	if err != nil || !res.Ignored {
		return &limpetv1.PutStepResponse{}, err
	}
	earlier, ok := s.Cluster.Backend.View().NamedStep(attempt.TaskRun, r.GetStep().GetName(), r.GetStep().GetCount())
	if !ok { // the run has left the state meanwhile
		return &limpetv1.PutStepResponse{IsStale: true}, nil
	}
	return &limpetv1.PutStepResponse{Earlier: stepMessage(earlier)}, nil
}

// PutNote stores a note with the key of a call. fsm/class_note.go has the rules.
func (s *Service) PutNote(ctx context.Context, r *limpetv1.PutNoteRequest) (*limpetv1.PutNoteResponse, error) {
	tenant, attempt, err := parseAttempt(ctx, r)
	if err := cmp.Or(err, input.Range("note.length", len(r.GetNote()), 1, limpetv1.MaxNoteBytes), checkStepJSON("note", r.GetNote(), limpetv1.MaxNoteBytes)); err != nil {
		return nil, err
	}
	era, err := s.Reporter.EraOf(ctx, tenant, attempt)
	if err != nil {
		return nil, err
	}
	_, err = s.Cluster.Propose(ctx, "store the note of task run "+string(attempt.TaskRun), &limpetv1.Command{Kind: &limpetv1.Command_PutNote{
		PutNote: &limpetv1.PutNote{TenantId: string(tenant), TaskRunId: string(attempt.TaskRun), Attempt: attempt.Attempt, Era: era, Note: r.GetNote()},
	}})
	if isAttemptOver(err) {
		return &limpetv1.PutNoteResponse{IsStale: true}, nil
	}
	return &limpetv1.PutNoteResponse{}, err
}

func isAttemptOver(err error) bool {
	no, ok := apierror.RefusalOf(err)
	return ok && (no.Code == fsm.CodeStale || no.Code == fsm.CodeNotFound)
}

func isStepError(x *limpetv1.MethodStep) bool {
	return x.GetStatus() >= limpetv1.MethodStep_RAISED && x.GetStatus() <= limpetv1.MethodStep_CALL_RETRIED
}

func stepMessage(x *state.DurableStep) *limpetv1.MethodStep {
	out := &limpetv1.MethodStep{
		Name: x.Name, Count: x.Count, Status: limpetv1.MethodStep_STARTED, Value: string(x.Value()), Error: x.Error, Streamed: string(x.Streamed),
		Order: x.Turn, IsKept: x.IsKept, IsAtMostOnce: x.IsAtMostOnce,
	}
	switch x.State {
	case state.StepDone:
		out.Status = limpetv1.MethodStep_DONE
	case state.StepFailed:
		out.Status = [...]limpetv1.MethodStep_Status{
			limpetv1.MethodStep_FAILED, state.StepRaised: limpetv1.MethodStep_RAISED, state.StepUnstorable: limpetv1.MethodStep_UNSTORABLE,
			state.StepCancelled: limpetv1.MethodStep_CANCELLED, state.StepCallFailed: limpetv1.MethodStep_CALL_FAILED,
		}[x.ErrorKind]
	case state.StepOpen, state.StepWithdrawn:
	}
	return out
}

// checkStep returns an error unless a step is well formed. It shortens its error. The state machine depends on these checks.
func checkStep(x *limpetv1.MethodStep) error {
	err := cmp.Or(
		CheckStepName("step.", x.GetName(), x.GetCount()),
		input.Range("step.order", x.GetOrder(), 0, maxStepOrder),
		input.Range("step.duration_us", x.GetDurationUs(), 0, input.MaxDuration.Microseconds()),
		checkStepJSON("step.value", x.GetValue(), limpetv1.MaxStepValueBytes),
		checkStepJSON("step.streamed", x.GetStreamed(), limpetv1.MaxStepStreamedBytes),
	)
	if err != nil {
		return err
	}
	if x.GetStreamed() != "" && !strings.HasPrefix(x.GetStreamed(), "[") {
		return input.Invalid("step.streamed", x.GetStreamed(), "must be empty, or a JSON array of the chunks", "")
	}
	x.Error = input.Cut(input.Clean(x.GetError()), maxStepErrorBytes)
	switch status := x.GetStatus(); {
	case status == limpetv1.MethodStep_STARTED && x.GetValue()+x.GetError()+x.GetStreamed() != "":
		return input.Invalid("step.status", status.String(), "can't be used with a value, an error or streamed chunks", "")
	case status == limpetv1.MethodStep_DONE && (x.GetValue() == "" || x.GetError() != ""):
		return input.Invalid("step.status", status.String(), "needs a value, and can't be used with an error", "use the value null for a function without a result")
	case isStepError(x) && (x.GetOrder() == 0 || x.GetStreamed() != ""):
		return input.Invalid("step.status", status.String(), "needs an order, and can't be used with streamed chunks", "")
	case (status == limpetv1.MethodStep_CALL_FAILED || status == limpetv1.MethodStep_CALL_RETRIED) && (!ids.Valid(x.GetName()) || x.GetCount() != 1 || x.GetOrder() != 1):
		return input.Invalid("step.status", status.String(), "needs the ID of a run as its name, and 1 as its count and order", "")
	case status < limpetv1.MethodStep_STARTED || status > limpetv1.MethodStep_CALL_RETRIED:
		return input.Invalid("step.status", status.String(), "must be STARTED, DONE, FAILED, RAISED, UNSTORABLE, CANCELLED, CALL_FAILED or CALL_RETRIED", "")
	}
	return nil
}

// CheckStepName returns an error unless a name and a count can identify a step. prefix comes before the names of the fields.
func CheckStepName(prefix, name string, count int32) error {
	outer, own := limpetv1.SplitStepName(name)
	if len(outer) >= limpetv1.MaxStepDepth {
		return input.Invalid(prefix+"name", limpetv1.StepTitle(name), fmt.Sprintf("can have at most %d outer steps", limpetv1.MaxStepDepth-1), "")
	}
	for _, step := range outer {
		if err := CheckOuterStep(prefix+"name", step); err != nil {
			return err
		}
	}
	return cmp.Or(checkOwnStepName(prefix+"name", own), input.Range(prefix+"count", count, 1, limpetv1.MaxCallSteps))
}

// CheckOuterStep returns an error unless step is COUNT:NAME.
func CheckOuterStep(field, step string) error {
	digits, name, _ := strings.Cut(step, ":")
	if count, _ := strconv.Atoi(digits); count < 1 || count > limpetv1.MaxCallSteps || strconv.Itoa(count) != digits {
		return input.Invalid(field, step, fmt.Sprintf("must name each outer step as COUNT:NAME, with a count from 1 to %d", limpetv1.MaxCallSteps), "for example 1:tool")
	}
	return checkOwnStepName(field, name)
}

func checkOwnStepName(field, name string) error {
	if name == "" {
		return input.Invalid(field, "", "must not be empty", "")
	}
	return input.Text(field, name, limpetv1.MaxStoredNameBytes)
}

// checkLateStep accepts nil.
func checkLateStep(late *limpetv1.LateStep) error {
	if late == nil {
		return nil
	}
	_, err := input.ID("late.worker_id", late.GetWorkerId())
	_, callErr := input.OptionalID("late.call_id", late.GetCallId())
	return cmp.Or(err, callErr)
}

// checkStepJSON checks a text that is empty or JSON. The text is stored as it is, so that all attempts decode the same bytes.
func checkStepJSON(field, text string, limit int) error {
	switch {
	case text == "":
		return nil
	case len(text) > limit:
		return input.Invalid(field, fmt.Sprint(len(text), " bytes"), fmt.Sprintf("exceeds the limit of %d bytes for one step", limit),
			"store large data elsewhere, and return a reference to it")
	case !json.Valid([]byte(text)):
		return input.Invalid(field, text, "must be JSON", "")
	}
	return nil
}
