package class

import (
	"cmp"
	"context"
	"strconv"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
)

// A page of calls ends when it has examined maxRunsPerCallPage runs of the key, or before its inputs exceed maxCallPageBytes.
const (
	maxRunsPerCallPage = 1000
	maxCallPageBytes   = 1 << 20
)

// ListCalls returns a page of the calls of a key that run or wait.
func (s *Service) ListCalls(ctx context.Context, r *limpetv1.ListCallsRequest) (*limpetv1.ListCallsResponse, error) {
	return ListCalls(ctx, s.Cluster, r, func(state.View, *state.Run) bool { return true })
}

// ListCalls returns a page of the unfinished calls of a key of the caller's tenant, as far as isVisible accepts them. It reflects
// all earlier starts and ends.
func ListCalls(
	ctx context.Context, d *call.Cluster, r *limpetv1.ListCallsRequest, isVisible func(state.View, *state.Run) bool,
) (*limpetv1.ListCallsResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err := cmp.Or(err, CheckStoredKey(r.GetSpace(), r.GetKey())); err != nil {
		return nil, err
	}
	after, err := strconv.ParseUint(cmp.Or(r.GetAfter(), "0"), 10, 63)
	if err != nil {
		return nil, input.Invalid("after", r.GetAfter(), "must be the field next of the previous page", "omit it for the first page")
	}
	if err := d.WaitUpToDate(ctx); err != nil {
		return nil, err
	}
	view, key := d.Backend.View(), state.NewKeyID(tenant, r.GetSpace(), r.GetKey())
	if !view.KeyHasRuns(key) {
		key = state.NewKeyID(tenant, StoredClassName(view, tenant, r.GetSpace()), r.GetKey())
	}
	out, size, last := &limpetv1.ListCallsResponse{}, 0, state.Seq(after)
	for examined := 0; ; examined++ {
		run := view.NextKeyRun(key, last)
		if run == nil {
			break
		}
		method, isCall := MethodOf(view, run)
		isListed := isCall && run.UsesKey() && method != limpetv1.LoadMethod && isVisible(view, run)
		if examined == maxRunsPerCallPage || isListed && size > 0 && size+len(run.Input) > maxCallPageBytes {
			out.Next = strconv.FormatUint(uint64(last), 10)
			break
		}
		if last = run.Seq; isListed {
			size += len(run.Input)
			out.Calls = append(out.Calls, &limpetv1.UnfinishedCall{
				RunId: string(run.ID), Method: method, IsRunning: view.MustTaskRun(run.Tasks[0]).Status.Held(), User: run.Sticky.User,
				Input: string(run.Input), CreatedUnixMs: time.Unix(0, run.CreatedWall).UnixMilli(),
			})
		}
	}
	return out, cpubudget.YieldIfLarge(ctx, size+len(out.GetCalls())*state.MessageCost(0))
}
