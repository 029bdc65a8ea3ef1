package class

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
)

// This file compares an attempt of a call with its earlier attempts: it lists their calls, and reports the steps that it left unused.

const (
	maxChildKeysPerPage = 2000
	maxChildCursorBytes = 4 << 10
	maxStepsInWarning   = 5
)

// currentCall returns an up-to-date view with the task run of a request, which is nil if the attempt is over.
func (s *Service) currentCall(ctx context.Context, tenant state.TenantID, attempt call.Report) (state.View, *state.TaskRun, error) {
	// Without this, a node that is cut off together with the worker would confirm an attempt that the leader has ended.
	if err := s.Cluster.WaitUpToDate(ctx); err != nil {
		return state.View{}, nil, err
	}
	era, err := s.Reporter.EraOf(ctx, tenant, attempt)
	view := s.Cluster.Backend.View()
	if t, isCurrent := findCurrentAttempt(view, tenant, attempt, era); isCurrent && err == nil {
		return view, t, nil
	}
	return view, nil, err
}

// LoadChildKeys returns one page of the keys by which an attempt can find runs that its task has started.
func (s *Service) LoadChildKeys(ctx context.Context, r *limpetv1.LoadChildKeysRequest) (*limpetv1.LoadChildKeysResponse, error) {
	tenant, attempt, err := parseAttempt(ctx, r)
	if err := cmp.Or(err, input.Text("after", r.GetAfter(), maxChildCursorBytes)); err != nil {
		return nil, err
	}
	view, t, err := s.currentCall(ctx, tenant, attempt)
	if err != nil {
		return nil, err
	}
	out, last := &limpetv1.LoadChildKeysResponse{IsStale: t == nil}, ""
	if t == nil {
		return out, nil
	}
	for child := range view.ChildKeys(t.ID, r.GetAfter()) {
		if len(out.GetChildren()) == maxChildKeysPerPage {
			out.Next = last
			break
		}
		workflow, key := child.Split()
		flow, exists := view.WorkflowByID(workflow)
		if !exists || child.IsOfHook() {
			continue
		}
		if _, isFound := view.ChildRun(child.Unmarked()); child.IsMarked() && (isFound || !view.Has(feature.ContinuedCalls)) {
			continue
		}
		last, out.Children = child.Key, append(out.Children, &limpetv1.ChildKeyInfo{
			Workflow: flow.Name, Key: key, RunId: string(child.Run), IsContinued: child.IsMarked(), IsAtMostOnce: fsm.IsAtMostOnceMethod(view.MustVersion(flow.Latest)),
		})
	}
	return out, nil
}

// GetMethod returns the options of the latest version of a method.
func (s *Service) GetMethod(ctx context.Context, r *limpetv1.GetMethodRequest) (*limpetv1.GetMethodResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err := cmp.Or(err, input.Name("workflow", r.GetWorkflow())); err != nil {
		return nil, err
	}
	if err := s.Cluster.WaitUpToDate(ctx); err != nil {
		return nil, err
	}
	view := s.Cluster.Backend.View()
	flow, exists := view.Workflow(tenant, r.GetWorkflow())
	if !exists {
		return &limpetv1.GetMethodResponse{}, nil
	}
	latest := view.MustVersion(flow.Latest)
	return &limpetv1.GetMethodResponse{IsAtMostOnce: fsm.IsAtMostOnceMethod(latest), IsShared: latest.SharedMethod}, nil
}

// ReportUnusedSteps marks steps as unused, warns in the log of their call, and counts them.
func (s *Service) ReportUnusedSteps(ctx context.Context, r *limpetv1.ReportUnusedStepsRequest) (*limpetv1.ReportUnusedStepsResponse, error) {
	tenant, attempt, err := parseAttempt(ctx, r)
	err = cmp.Or(err, input.Range("steps.length", len(r.GetSteps()), 1, limpetv1.MaxUnusedSteps))
	for i := 0; i < len(r.GetSteps()) && err == nil; i++ {
		err = CheckStepName("steps["+strconv.Itoa(i)+"].", r.GetSteps()[i].GetName(), r.GetSteps()[i].GetCount())
	}
	if err != nil {
		return nil, err
	}
	out := &limpetv1.ReportUnusedStepsResponse{}
	view, t, err := s.currentCall(ctx, tenant, attempt)
	if t == nil || view.CountMethodSteps(t.ID) == 0 {
		return out, err
	}
	if view.Has(feature.StepHistory) {
		mark := &limpetv1.MarkUnusedSteps{TenantId: string(tenant), TaskRunId: string(t.ID), Attempt: t.Attempt, Era: view.Era(), Steps: r.GetSteps()}
		res, err := s.Cluster.Propose(ctx, "mark the unused steps of task run "+string(t.ID), &limpetv1.Command{Kind: &limpetv1.Command_MarkUnusedSteps{MarkUnusedSteps: mark}})
		if isAttemptOver(err) || res.Ignored {
			return out, nil
		}
		if err != nil {
			return nil, err
		}
	}
	warnInLog(request.WithPart(ctx, []string{"warning"}), s.Cluster, tenant, string(t.ID), describeUnusedSteps(r.GetSteps()))
	if version := view.MustVersion(t.Version); s.CountUnusedSteps != nil {
		s.CountUnusedSteps(tenant, version.KeySpace, version.Tasks[0].Name, len(r.GetSteps()))
	}
	return out, nil
}

func describeUnusedSteps(steps []*limpetv1.StepName) string {
	var names []string
	for _, x := range steps[:min(len(steps), maxStepsInWarning)] {
		name := strconv.Quote(limpetv1.StepTitle(x.GetName()))
		if x.GetCount() > 1 {
			name += " #" + strconv.Itoa(int(x.GetCount()))
		}
		names = append(names, name)
	}
	if more := len(steps) - len(names); more > 0 {
		names = append(names, fmt.Sprintf("and %d more", more))
	}
	return "the method has left stored steps of an earlier attempt unused: " + strings.Join(names, ", ") + ". If it has taken other steps in their place, " +
		"an effect has happened twice. Keep the names of steps in a deploy, and make a step of each decision that later steps depend on"
}
