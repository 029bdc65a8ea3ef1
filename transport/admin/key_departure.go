package admin

import (
	"cmp"
	"context"
	"math"
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/taskevent"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/node/classstats"
	"github.com/limpet-dev/limpet/internal/text/taskerror"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

// The state forgets a key when it leaves its worker, so only the key's runs can show why it has left. Each stay of a key on
// a worker has a higher fence than the stay before, so the run with the highest fence belongs to the last stay. If that stay
// has a free run, its input contains the reason. Otherwise, only the worker's record can give a reason.
//
// The search reads the unfinished runs, and then the finished runs, beginning with the run that ended last. It stops at a free
// run or a completed run. A failed or cancelled run is not enough, because it can have waited since an earlier stay.

// maxRunsAfterFirstStay limits the search for a key whose runs all fail.
const maxRunsAfterFirstStay = 100

// keyStay is the part of a key's stay on a worker that one run shows.
type keyStay struct {
	fence  int64
	worker state.WorkerID
	// epoch is the epoch of the worker's lease at the time of the run.
	epoch int64
	// freed is nil unless the run is the free run.
	freed *limpetv1.KeyDeparture
	// freedWall is the time at which the free run was created.
	freedWall int64
}

// staySearch finds the last stay of a key.
type staySearch struct {
	last keyStay
	// checked counts the runs since the first run that shows a stay.
	checked int
	isDone  bool
}

// findDeparture returns when and why an unbound key has left its last worker, or nil if no run shows that it had a worker.
func (s *Service) findDeparture(ctx context.Context, v state.View, id state.KeyID, isClass, isStoredClass bool) (*limpetv1.KeyDeparture, error) {
	search := &staySearch{}
	if err := search.checkRunsInMemory(ctx, v, id); err != nil {
		return nil, err
	}
	if !search.isDone {
		f := runfilter.New(id.Tenant())
		f.StickyKey = id
		resume, err := s.calls.VisitPast(ctx, v, f, state.RunEnd{}, func(p *call.PastRun) bool {
			if past, a := p.Load(); a != nil {
				search.checkFinished(past, a.Run)
			}
			return !search.isDone
		})
		if err != nil {
			return nil, err
		}
		if resume != nil && !search.hasStay() {
			request.Warn(ctx, nil, "only a part of the history was searched, so the key may have had a worker earlier")
		}
	}
	if !search.hasStay() {
		return nil, nil //nolint:nilnil // the field of the response stays unset
	}
	left := search.last.freed
	if left == nil {
		left = departureWithoutFreeRun(v, id, search.last, isClass)
	}
	if isStoredClass && left.GetReason() == state.KeyReleased.String() {
		left.Text = storedKeyReleaseText(v, id, search.last.freedWall)
	}
	left.Worker = string(search.last.worker)
	if w, ok := v.Worker(search.last.worker); ok {
		left.WorkerName = w.Name
	}
	return left, nil
}

func (s *staySearch) hasStay() bool { return s.last != keyStay{} }

func (s *staySearch) checkRunsInMemory(ctx context.Context, v state.View, id state.KeyID) (err error) {
	for _, stage := range []state.KeyStage{state.KeyReady, state.KeyDeferred} {
		for r := range v.KeyRuns(id, stage) {
			if err := cpubudget.Yield(ctx); err != nil {
				return err
			}
			if stay := stayOf(v, r); stay.fence > s.last.fence {
				s.last = stay
			}
		}
	}
	v.VisitEndedBefore(state.RunEnd{At: math.MaxInt64}, func(r *state.Run) bool {
		if r.Sticky != nil && r.Sticky.ID == id {
			s.checkFinished(v, r)
		}
		err = cpubudget.Yield(ctx)
		return err == nil && !s.isDone
	})
	return err
}

// checkFinished continues the search with a finished run of the key.
func (s *staySearch) checkFinished(v state.View, r *state.Run) {
	switch stay := stayOf(v, r); {
	case stay.freed != nil:
		if stay.fence >= s.last.fence {
			s.last = stay
		}
		s.isDone = true
	case stay.fence != 0:
		if stay.fence > s.last.fence {
			s.last = stay
		}
		s.isDone = r.Status == state.Completed
	}
	if s.hasStay() {
		s.checked++
	}
	s.isDone = s.isDone || s.checked > maxRunsAfterFirstStay
}

// stayOf returns the zero value if a run shows no stay: no worker has got it with the key, or it is a free run that was
// withdrawn because the key was needed again.
func stayOf(v state.View, r *state.Run) (stay keyStay) {
	if r.FreesKey() {
		return stayOfFreeRun(v, r)
	}
	for _, t := range v.TasksOf(r) {
		if t.Fence > stay.fence && t.Worker != "" && !wasTurnedAway(t) {
			stay = keyStay{fence: t.Fence, worker: t.Worker, epoch: t.Epoch}
		}
	}
	return stay
}

// wasTurnedAway reports whether the last worker of a call lacked the amount of its key, and therefore never loaded the key.
func wasTurnedAway(t *state.TaskRun) bool {
	for _, e := range slices.Backward(t.Events()) {
		if e.Kind == taskevent.Assigned || e.Kind == taskevent.Reassigned {
			return e.IsRefusedClaim()
		}
	}
	return false
}

func stayOfFreeRun(v state.View, r *state.Run) keyStay {
	in := classstats.FreeInputOf(r)
	stay := keyStay{fence: in.Fence, freedWall: r.CreatedWall, freed: &limpetv1.KeyDeparture{
		Reason: in.Reason, Text: departureText(in.Reason), AtMs: nanosToMillis(r.FinishedWall), FreeRun: string(r.ID),
	}}
	if pin, ok := v.Pin(r.ID); ok {
		stay.worker = pin.Worker
	}
	for _, t := range v.TasksOf(r) {
		if t.Why != nil && t.Why.Code == cause.KeyStillUsed {
			return keyStay{}
		}
		stay.worker = cmp.Or(t.Worker, stay.worker)
	}
	if t := call.CauseOfEnd(v, r); t != nil && r.Status != state.Completed {
		stay.freed.Error = taskerror.FirstLine(call.ErrorText(t))
	}
	return stay
}

// departureText returns the sentence for the reason in the input of a free run.
func departureText(reason string) string {
	switch reason {
	case state.KeyIdle.String():
		return "it was not used for its idle time"
	case state.KeyEvicted.String():
		return "another key needed the room"
	case state.KeyAged.String():
		return "it had reached the maximum age of keys on its worker"
	case state.KeyDrained.String():
		return "its worker handed over its keys, in order to stop or to drain"
	case state.KeyReleased.String():
		return "it was released"
	case state.KeyMoved.String():
		return "only another worker could continue with it, or its load has failed"
	}
	return "the reason was not recorded"
}

// storedKeyReleaseText returns the sentence for a released key of a stored class. Deleting or replacing the stored data also
// releases a key, so only the data can show the difference.
func storedKeyReleaseText(v state.View, id state.KeyID, freedWall int64) string {
	switch stored, ok := v.StoredKey(id); {
	case !ok:
		return "it was released, or its stored data was deleted"
	case stored.UpdatedWall < freedWall:
		return "it was released; its stored data is still there"
	}
	return "it was released, or its stored data was replaced"
}

// departureWithoutFreeRun names a reason only if every other way of leaving would have had a free run.
func departureWithoutFreeRun(v state.View, id state.KeyID, stay keyStay, isClass bool) *limpetv1.KeyDeparture {
	w, isKnown := v.Worker(stay.worker)
	isLost := !isKnown || w.Lease.State == state.LeaseLost || w.Drained || w.Lease.Epoch > stay.epoch
	switch {
	case !isKnown && !isClass:
		return &limpetv1.KeyDeparture{Text: "the reason is not known, because the cluster has forgotten its worker"}
	case isKnown && w.KeyOptions(id.Space()).Free == "":
		return &limpetv1.KeyDeparture{Text: "the reason is not known, because its worker has no free workflow for this space"}
	case v.Era() > 1 && (!isKnown || !isLost):
		return &limpetv1.KeyDeparture{Text: "the reason is not known; its worker may have been lost, or a backup was restored since then"}
	case isLost:
		return &limpetv1.KeyDeparture{Reason: state.KeyLost.String(), Text: "its worker was lost or had stopped, and could not hand it over"}
	}
	return &limpetv1.KeyDeparture{Text: "the reason is not known; its worker has not handed it over"}
}
