package rest

import (
	"cmp"
	"encoding/json"
	"net/http"
	"reflect"
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

// cancelOrReplayRequest selects runs and task runs to cancel or replay.
type cancelOrReplayRequest struct {
	IDs    []string          `json:"externalIds"`
	Filter *runFilterRequest `json:"filter"`
}

// changedTasksAnswer lists the task runs that were cancelled or replayed.
type changedTasksAnswer struct {
	IDs []string `json:"ids"`
}

// cancelTasks cancels the runs and task runs with the given IDs, and the unfinished runs that match the filter, if
// there is one. It returns the IDs of the cancelled task runs.
func (s *server) cancelTasks(r *http.Request, tenant state.TenantID) (any, error) {
	ids, f, err := s.readSelection(r, tenant)
	if err != nil {
		return nil, err
	}
	ids, err = s.calls.CancelTasks(r.Context(), tenant, operatorName(r), ids, f)
	return changedTasksAnswer{ids}, err
}

// replayTasks restarts the runs and task runs with the given IDs, and all task runs of the runs that match the filter,
// if there is one. A filter without statuses selects only finished runs. It returns the IDs of the restarted task runs.
func (s *server) replayTasks(r *http.Request, tenant state.TenantID) (any, error) {
	ids, f, err := s.readSelection(r, tenant)
	if err != nil {
		return nil, err
	}
	ids, err = s.calls.ReplayTasks(r.Context(), tenant, callerName(r), ids, f)
	return changedTasksAnswer{ids}, err
}

// decodeCancelOrReplay reads the body of a request that cancels or replays runs. Newer SDKs may send unknown members, so
// requests without a filter may have them. In a request with a filter they are refused: if a misspelt condition was
// ignored, the filter would select far more runs than the caller meant, up to all runs of the tenant.
func (s *server) decodeCancelOrReplay(r *http.Request) (*cancelOrReplayRequest, error) {
	body, err := s.readBody(r, s.maxBodySize())
	if err != nil {
		return nil, err
	}
	in := new(cancelOrReplayRequest)
	if err := decode(body, in); err != nil {
		return nil, err
	}
	var retry struct{ Preview bool }
	_ = json.Unmarshal(body, &retry) // a member of another type is reported as unknown
	name, found := findUnknownMember(body, in)
	switch {
	case retry.Preview: // a warning would come too late
		return nil, input.Invalid("preview", "true", "only tasks/retry has a preview", "nothing was changed")
	case !found:
	case in.Filter != nil:
		return nil, unknownConditionError(body, name, reflect.TypeFor[cancelOrReplayRequest]())
	default:
		s.warnOfUnknownMembers(r, body, in)
	}
	return in, nil
}

// unknownConditionError returns the error for an unknown member of a request with a filter. The error lists the allowed
// members.
func unknownConditionError(body []byte, name string, request reflect.Type) error {
	conditions, members := memberNamesOf(reflect.TypeFor[runFilterRequest]()), memberNamesOf(request)
	var top map[string]json.RawMessage
	_ = json.Unmarshal(body, &top) // decode has already parsed it
	isKnown := func(member string) bool { return strings.EqualFold(member, name) }
	field, allowed, near := "filter", conditions, input.Closest(name, conditions)
	if _, ok := top[name]; ok && !slices.ContainsFunc(members, isKnown) {
		field, allowed = "body", members
		if near != "" {
			near = "filter." + near
		}
		near = cmp.Or(input.Closest(name, members), near)
	}
	hint := ""
	if near != "" {
		hint = "did you mean " + near + "?"
	}
	return input.Invalid(field, name, "unknown field; must be one of "+strings.Join(allowed, ", "), hint)
}

// memberNamesOf lists the JSON names of a struct's fields.
func memberNamesOf(t reflect.Type) []string {
	var names []string
	for f := range t.Fields() {
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		names = append(names, name)
	}
	return names
}

// readSelection reads the IDs and the filter of a request. The filter is nil if the request has none.
func (s *server) readSelection(r *http.Request, tenant state.TenantID) (ids []string, f *runfilter.Filter, err error) {
	in, err := s.decodeCancelOrReplay(r)
	if err != nil {
		return nil, nil, err
	}
	return in.selection(tenant)
}

// selection converts the IDs and the filter. The filter is nil if the request has none.
func (in *cancelOrReplayRequest) selection(tenant state.TenantID) (ids []string, f *runfilter.Filter, err error) {
	if in.Filter == nil && len(in.IDs) == 0 {
		return nil, nil, input.Invalid("externalIds", "", "must contain the ID of at least one run or task run", "or set filter instead")
	}
	if ids, err = input.IDs[string]("externalIds", in.IDs); err == nil && in.Filter != nil {
		f, err = runFilterFromBody(tenant, in.Filter)
	}
	return ids, f, err
}

// retryRequest selects runs that continue at their failed tasks.
type retryRequest struct {
	IDs         []string          `json:"externalIds"`
	Filter      *runFilterRequest `json:"filter"`
	Latest      bool              `json:"latest"`
	IfStateGone string            `json:"ifStateGone"`
	Preview     bool              `json:"preview"`
	Force       bool              `json:"force"`
}

// retryAnswer describes the runs that have started again, and those that were left out.
type retryAnswer struct {
	Runs      []string    `json:"runs"`
	Tasks     int64       `json:"tasks"`
	KeptTasks int64       `json:"keptTasks"`
	Skipped   []retryNote `json:"skipped"`
	Notes     []retryNote `json:"notes"`
}

type retryNote struct {
	Code       string `json:"code"`
	Runs       int64  `json:"runs"`
	ExampleRun string `json:"exampleRun"`
	Text       string `json:"text"`
}

// retryRuns continues the runs with the given IDs, and those that match the filter, at their failed tasks. A filter without
// statuses selects failed runs.
func (s *server) retryRuns(r *http.Request, tenant state.TenantID) (any, error) {
	body, err := s.readBody(r, s.maxBodySize())
	if err != nil {
		return nil, err
	}
	in := new(retryRequest)
	if err := decode(body, in); err != nil {
		return nil, err
	}
	if name, found := findUnknownMember(body, in); found {
		return nil, unknownConditionError(body, name, reflect.TypeFor[retryRequest]())
	}
	ids, f, err := (&cancelOrReplayRequest{IDs: in.IDs, Filter: in.Filter}).selection(tenant)
	if err != nil {
		return nil, err
	}
	if f != nil {
		if i := slices.IndexFunc(f.Statuses, func(s state.Status) bool { return s != state.Failed && s != state.Cancelled }); i >= 0 {
			return nil, input.Invalid("filter.statuses", f.Statuses[i].String(), "must be FAILED or CANCELLED", "")
		}
		if len(f.Statuses) == 0 {
			f.Statuses = []state.Status{state.Failed}
		}
	}
	ifStateGone, err := call.ParseIfStateGone("ifStateGone", in.IfStateGone)
	if err != nil {
		return nil, err
	}
	retry, err := s.calls.NewReplay(r.Context(), &limpetv1.ReplayTasks{
		TenantId: string(tenant), Actor: callerName(r), KeepCompleted: true, Latest: in.Latest, IfStateGone: ifStateGone,
	})
	if err != nil {
		return nil, err
	}
	retry.IsPreview, retry.IsForced = in.Preview, in.Force
	if err := retry.ReplaySelection(r.Context(), ids, f); err != nil {
		return nil, err
	}
	res := retry.Result
	return retryAnswer{
		Runs: append([]string{}, res.GetRuns()...), Tasks: res.GetTasks(), KeptTasks: res.GetKeptTasks(),
		Skipped: retryNotes(res.GetSkipped()), Notes: retryNotes(res.GetNotes()),
	}, nil
}

func retryNotes(notes []*limpetv1.RetryNote) []retryNote {
	out := []retryNote{}
	for _, n := range notes {
		out = append(out, retryNote{Code: n.GetCode(), Runs: n.GetRuns(), ExampleRun: n.GetExampleRun(), Text: n.GetText()})
	}
	return out
}
