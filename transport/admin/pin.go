package admin

import (
	"context"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
)

type pinFilter struct {
	tenant   state.TenantID
	worker   state.WorkerID // empty for all workers
	strategy string         // empty for both strategies
}

// pinPosition is the place in the list of pins at which the next page starts: after the pin of this run to this worker.
type pinPosition struct {
	worker state.WorkerID
	run    state.RunID
}

// ListPins returns the pins of unfinished runs, sorted by the ids of the worker and the run.
func (s *Service) ListPins(ctx context.Context, r *limpetv1.ListPinsRequest) (*limpetv1.ListPinsResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	v, f := s.view(), pinFilter{tenant: tenant, strategy: strings.ToUpper(r.GetStrategy())}
	if f.strategy != "" && f.strategy != definition.StrategySoft.String() && f.strategy != definition.StrategyHard.String() {
		return nil, input.Invalid("strategy", r.GetStrategy(), "must be SOFT or HARD", "")
	}
	if r.GetWorker() != "" {
		w, err := findWorker(v, tenant, r.GetWorker())
		if err != nil {
			return nil, err
		}
		f.worker = w.ID
	}
	var from pinPosition
	if text := r.GetCursor(); text != "" {
		worker, run, _ := strings.Cut(text, ".")
		if !ids.Valid(worker) || !ids.Valid(run) {
			return nil, input.Invalid("cursor", text, "must be the value of `next` from an earlier answer", "omit it to start with the first pin")
		}
		from = pinPosition{state.WorkerID(worker), state.RunID(run)}
	}
	return listPins(v, f, from, rowLimit(r.GetLimit(), maxRows)), nil
}

// listPins returns up to limit pins after the position from. It also stops after a limited number of pins that it has
// checked, so a page can have fewer rows although more follow.
func listPins(v state.View, f pinFilter, from pinPosition, limit int) *limpetv1.ListPinsResponse {
	out, last, looks := &limpetv1.ListPinsResponse{}, from, 0
	if from.worker < f.worker {
		from = pinPosition{worker: f.worker}
	}
	v.PinsAfter(from.worker, from.run, func(p *state.Pin) bool {
		if f.worker != "" && p.Worker != f.worker {
			return false
		}
		meant := p.Tenant == f.tenant && matchesIgnoringCase(f.strategy, p.Strategy.String())
		isPastPage := meant && len(out.GetPins()) == limit
		if looks++; isPastPage || looks > maxListCost {
			out.More, out.Next = true, string(last.worker)+"."+string(last.run)
			return false
		}
		if last = (pinPosition{p.Worker, p.Run}); meant {
			out.Pins = append(out.Pins, pinInfo(v, p))
		}
		return true
	})
	return out
}

// ReleaseRunPin removes the pin of a run. The next assignment of a task sets a new pin. ReleaseRunPin returns an error
// while a worker runs a task of the run.
func (s *Service) ReleaseRunPin(ctx context.Context, r *limpetv1.ReleaseRunPinRequest) (*limpetv1.ReleaseRunPinResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	if err := checkReason(r.GetReason()); err != nil {
		return nil, err
	}
	run, err := s.findRunInUpToDateState(ctx, tenant, r.GetRunId())
	if err != nil {
		return nil, err
	}
	_, err = s.calls.Propose(ctx, "release the pin", &limpetv1.Command{Kind: &limpetv1.Command_ReleasePin{ReleasePin: &limpetv1.ReleasePin{
		TenantId: string(tenant), RunId: string(run.ID), Reason: request.CleanReason(r.GetReason()), Actor: call.CallerActor(ctx),
	}}})
	if err != nil {
		return nil, err
	}
	return &limpetv1.ReleaseRunPinResponse{RunId: string(run.ID)}, nil
}

// MoveRunPin moves the pin of a run to another worker. The tasks that have not finished continue there. MoveRunPin
// returns an error while a worker runs a task of the run.
func (s *Service) MoveRunPin(ctx context.Context, r *limpetv1.MoveRunPinRequest) (*limpetv1.MoveRunPinResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	run, err := s.findRunInUpToDateState(ctx, tenant, r.GetRunId())
	if err != nil {
		return nil, err
	}
	v := s.view()
	if r.GetWorker() == "" {
		return nil, input.Invalid("worker", "", "must name the worker that takes over the run", suitableWorkersHint(v, run))
	}
	if err := checkReason(r.GetReason()); err != nil {
		return nil, err
	}
	w, err := s.findWorkerForRunsInUpToDateState(ctx, tenant, r.GetWorker())
	if err != nil {
		return nil, err
	}
	if p, ok := v.Pin(run.ID); ok && w.Lease.State == state.LeaseLost {
		if p.Worker == w.ID {
			return nil, input.Invalid("worker", r.GetWorker(), "this worker is lost, and the run is already pinned to it", suitableWorkersHint(v, run))
		}
		return nil, &fsm.Refusal{Code: fsm.CodeConflict, Field: "worker", Got: r.GetWorker(), Want: lostWorkerText(v, w), Hint: suitableWorkersHint(v, run)}
	}
	_, err = s.calls.Propose(ctx, "move the pin", &limpetv1.Command{Kind: &limpetv1.Command_MovePin{MovePin: &limpetv1.MovePin{
		TenantId: string(tenant), RunId: string(run.ID), WorkerId: string(w.ID), Reason: request.CleanReason(r.GetReason()), Actor: call.CallerActor(ctx),
	}}})
	if err != nil {
		return nil, err
	}
	return &limpetv1.MoveRunPinResponse{RunId: string(run.ID), WorkerId: string(w.ID)}, nil
}

// suitableWorkersHint returns a hint for an error. It names the workers to which the run could be moved.
func suitableWorkersHint(v state.View, run *state.Run) string {
	if run.Sticky != nil {
		return "the run has a sticky key, which decides its worker; `limpet key release` lets the key go to another worker"
	}
	var names []string
	pin, _ := v.Pin(run.ID)
	for w := range v.Workers() {
		if pin != nil && pin.Worker == w.ID {
			continue
		}
		if fsm.CanMoveTo(v, run, w) {
			names = append(names, w.Name+" ("+string(w.ID)+")")
		}
	}
	if len(names) == 0 {
		return "no other live worker can execute the tasks of this run; start one first"
	}
	return "suitable workers: " + joinFirstEight(names)
}

func checkReason(text string) error {
	if strings.TrimSpace(text) == "" {
		return input.Invalid("reason", text, "must not be empty", "give a reason for the audit log: the run may lose its state")
	}
	return nil
}
