package rest

import (
	"net/http"
	"reflect"
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/transport/call"
)

// retryRequest selects runs that continue at their failed tasks.
type retryRequest struct {
	IDs         []string          `json:"externalIds"`
	Filter      *runFilterRequest `json:"filter"`
	Latest      bool              `json:"latest"`
	IfStateGone string            `json:"ifStateGone"`
	Preview     bool              `json:"preview"`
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
	retry.IsPreview = in.Preview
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
