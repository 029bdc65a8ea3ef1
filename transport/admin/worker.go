package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
)

// maxRows is the highest limit that a request for a list can set.
const maxRows = 10_000

// rowLimit returns the maximum number of rows in a list: the number in the request, but not more than maxRows. If the
// request contains no number, rowLimit returns fallback.
func rowLimit(requested int32, fallback int) int {
	if requested <= 0 {
		return fallback
	}
	return min(int(requested), maxRows)
}

// maxListedDrainBlockers limits how many unfinished runs are listed for a draining worker.
const maxListedDrainBlockers = 100

// workerStates contains the states by which a request can select workers.
var workerStates = []string{"live", "suspect", "lost", "drained", "stopped", "failed", "active", "paused", "draining"} //nolint:gochecknoglobals // a table that is never changed

// hasState reports whether name is the worker's lease, status or mode. "lost" selects every worker without a lease, so
// the status lost has the name "failed" here.
func hasState(w *state.Worker, name string) bool {
	if name == "failed" {
		return w.Status() == state.WorkerLost
	}
	return name == w.Lease.State.String() || name == string(w.Status()) || name == w.StatusMode().String()
}

// isGone reports whether a worker is lost or has stopped, and no run waits for its return.
func isGone(v state.View, w *state.Worker) bool {
	return (w.Status() == state.WorkerLost || w.Status() == state.WorkerStopped) && v.CountPinned(w.ID) == 0
}

// ListWorkers returns the workers of the tenant, sorted by id.
func (s *Service) ListWorkers(ctx context.Context, r *limpetv1.ListWorkersRequest) (*limpetv1.ListWorkersResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	if r.GetState() != "" && !slices.Contains(workerStates, r.GetState()) {
		return nil, input.Invalid("state", r.GetState(), "must be one of "+strings.Join(workerStates, ", "), "")
	}
	after, err := input.OptionalID("cursor", r.GetCursor())
	if err != nil {
		return nil, err
	}
	limit := rowLimit(r.GetLimit(), maxRows)
	v, out, text := s.view(), &limpetv1.ListWorkersResponse{}, strings.ToLower(r.GetName())
	labels := &labelChecker{}
	for at := state.WorkerID(after); ; {
		const batch = 500
		list := v.WorkersAfter(tenant, at, batch)
		for _, w := range list {
			at = w.ID
			switch {
			case r.GetState() != "" && !hasState(w, r.GetState()),
				!strings.Contains(strings.ToLower(w.Name), text) && !strings.HasPrefix(string(w.ID), text):
			case r.GetWithoutGone() && isGone(v, w):
				out.Gone++
			case len(out.GetWorkers()) == limit:
				out.More, out.Next = true, out.GetWorkers()[limit-1].GetId()
				return out, nil
			default:
				out.Workers = append(out.Workers, s.workerInfo(v, w, labels))
			}
		}
		if len(list) < batch {
			return out, nil
		}
	}
}

// GetWorker returns a worker with the progress of its drain and its pins.
func (s *Service) GetWorker(ctx context.Context, r *limpetv1.GetWorkerRequest) (*limpetv1.GetWorkerResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	w, err := s.findWorkerInUpToDateState(ctx, tenant, r.GetWorker())
	if err != nil {
		return nil, err
	}
	v := s.view()
	pins := listPins(v, pinFilter{tenant: tenant, worker: w.ID}, pinPosition{}, maxListedDrainBlockers)
	reserved := longestWaitingKeys(v, v.Reservations(w.ID))
	return &limpetv1.GetWorkerResponse{
		Worker: s.workerInfo(v, w, &labelChecker{}), Drain: drainInfo(v, w), Pins: pins.GetPins(), MorePins: pins.GetMore(), Disk: diskInfo(v, tenant, w.Disk),
		Resources: workerResources(v, w), ReservedFor: reserved,
	}, nil
}

// SetMode pauses, drains or resumes a worker. Draining a worker that is already draining can only set an earlier
// deadline.
func (s *Service) SetMode(ctx context.Context, r *limpetv1.SetModeRequest) (*limpetv1.SetModeResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	draining := r.GetMode() == limpetv1.WorkerMode_WORKER_MODE_DRAINING
	deadline, err := input.DurationOf("deadline", r.GetDeadlineMs(), time.Millisecond)
	if err != nil {
		return nil, err
	}
	if deadline > 0 && !draining {
		return nil, input.Invalid("deadline", deadline.String(), "is only allowed when a worker is drained", "")
	}
	if r.GetKeys() != limpetv1.DrainKeys_DRAIN_KEYS_HAND_OVER && !draining {
		return nil, input.Invalid("keys", r.GetKeys().String(), "is only allowed when a worker is drained", "")
	}
	w, err := s.findWorkerInUpToDateState(ctx, tenant, r.GetWorker())
	if err != nil {
		return nil, err
	}
	_, err = s.calls.Propose(ctx, "set the mode of the worker", &limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: &limpetv1.SetWorkerMode{
		TenantId: string(tenant), WorkerId: string(w.ID), Mode: r.GetMode(), Actor: call.CallerActor(ctx), Reason: request.CleanReason(r.GetReason()),
		Deadline: int64(deadline), Keys: r.GetKeys(),
	}}})
	if err != nil {
		return nil, err
	}
	out := &limpetv1.SetModeResponse{WorkerId: string(w.ID)}
	v := s.view()
	if w, ok := v.Worker(w.ID); ok {
		out.Drain = drainInfo(v, w)
	}
	return out, nil
}

// drainInfo returns the progress of a drain, or nil if the worker is not draining.
func drainInfo(v state.View, w *state.Worker) *limpetv1.DrainInfo {
	if w.Mode != state.ModeDraining {
		return nil
	}
	return call.DrainInfo(v, w, maxListedDrainBlockers)
}

// findWorker returns the worker with this id, a unique prefix of it, this name or this identity.
func findWorker(v state.View, tenant state.TenantID, id string) (*state.Worker, error) {
	if w, ok := v.Worker(state.WorkerID(id)); ok && w.Tenant == tenant {
		return w, nil
	}
	// A lost worker matches only if no other worker does. Among the lost workers, those that were drained or paused
	// come first, because they are expected to come back.
	var present, away, lost []*state.Worker
	for w := range v.Workers() {
		isMeant := hasNameOrIdentity(w, id) || strings.HasPrefix(string(w.ID), id)
		switch {
		case id == "" || w.Tenant != tenant || !isMeant:
		case w.Lease.State != state.LeaseLost:
			present = append(present, w)
		case w.StatusMode() != state.ModeActive:
			away = append(away, w)
		default:
			lost = append(lost, w)
		}
	}
	found := present
	if len(found) == 0 {
		found = away
	}
	if len(found) == 0 {
		found = lost
	}
	if len(present) == 0 {
		found = keepNewestIfNamed(found, id)
	}
	switch len(found) {
	case 1:
		return found[0], nil
	case 0:
		return nil, notFoundError("worker", id, "no such worker", "see `limpet worker list`")
	}
	ids := make([]string, len(found))
	for i, w := range found {
		ids[i] = string(w.ID)
	}
	return nil, input.Invalid("worker", id, "matches several workers", "use one of these IDs: "+joinFirstEight(ids))
}

// findWorkerForRuns returns the worker that a caller has chosen to run tasks. It is like findWorker, but if several workers have
// this name or identity, and only one of them is connected, it returns the connected one. So users can name a worker
// that they have just restarted, while the lease of the previous process has not ended yet.
func findWorkerForRuns(v state.View, tenant state.TenantID, id string) (*state.Worker, error) {
	w, err := findWorker(v, tenant, id)
	if err == nil {
		return w, nil
	}
	var live []*state.Worker
	for w := range v.Workers() {
		if w.Tenant == tenant && hasNameOrIdentity(w, id) && w.Lease.State == state.LeaseLive {
			live = append(live, w)
		}
	}
	if len(live) != 1 {
		return nil, err
	}
	return live[0], nil
}

// hasNameOrIdentity reports whether a worker has this name or identity.
func hasNameOrIdentity(w *state.Worker, name string) bool {
	return w.Name == name || w.Identity == name
}

// lostWorkerText returns how and when the lease of a worker ended, as in "this worker was lost 12s ago".
func lostWorkerText(v state.View, w *state.Worker) string {
	how := string(w.Status())
	if w.Status() == state.WorkerLost {
		how = "was lost"
	}
	return "this worker " + how + " " + v.Now().Sub(w.Lease.Since).Round(time.Second).String() + " ago"
}

// keepNewestIfNamed selects one of several lost workers with the same name. A worker gets a new id whenever it starts, and
// its earlier ids stay in the list of workers for an hour. If all workers in lost have the given name or identity,
// keepNewestIfNamed returns only the one that registered last. Otherwise, name is a prefix of their ids, and keepNewestIfNamed
// returns all of them.
func keepNewestIfNamed(lost []*state.Worker, name string) []*state.Worker {
	var newest *state.Worker
	for _, w := range lost {
		if !hasNameOrIdentity(w, name) {
			return lost
		}
		if newest == nil || cmp.Or(cmp.Compare(w.RegisteredAt, newest.RegisteredAt), cmp.Compare(w.ID, newest.ID)) > 0 {
			newest = w
		}
	}
	if newest == nil {
		return nil
	}
	return []*state.Worker{newest}
}

// joinFirstEight joins the first 8 elements of a list with commas. If there are more, it appends their number.
func joinFirstEight(list []string) string {
	const most = 8
	if n := len(list) - most; n > 0 {
		return strings.Join(list[:most], ", ") + " and " + strconv.Itoa(n) + " more"
	}
	return strings.Join(list, ", ")
}

// maxLabelWarnings limits the warnings about the labels of one worker.
const maxLabelWarnings = 3

// labelChecker finds misspelled labels of the workers of one tenant. It reads the workflows only once.
type labelChecker struct {
	spaces []string // in which workflows compute sticky keys; sorted, and nil until a label needs them
}

// warnings returns a warning for each label of a worker that is meant for the cluster, but probably has no effect. Lost
// workers have none.
func (c *labelChecker) warnings(v state.View, w *state.Worker) (out []string) {
	for i := 0; i < len(w.Labels) && len(out) < maxLabelWarnings && w.Lease.State != state.LeaseLost; i++ {
		key := w.Labels[i].Key
		space, isForKeys := strings.CutPrefix(key, limpetv1.StickyKeyPrefix)
		if !isForKeys {
			out = append(out, request.WorkerLabelWarnings([]*limpetv1.Label{{Key: key}})...)
			continue
		}
		if v.CountKeysOf(w.Tenant, space) > 0 {
			continue
		}
		if _, isUsed := slices.BinarySearch(c.spacesOfWorkflows(v, w.Tenant), space); isUsed {
			continue
		}
		text := fmt.Sprintf("no workflow has keys in the space %q, so the label %q applies only to keys from metadata", space, key)
		if len(c.spaces) > 0 {
			text += "; workflows use: " + joinFirstEight(c.spaces)
		}
		out = append(out, text)
	}
	return out
}

// loadWarnings names the classes whose loads keep failing on a worker.
func loadWarnings(w *state.Worker) (out []string) {
	for _, f := range w.LoadFailures {
		if f.IsBroken() && w.Lease.State != state.LeaseLost {
			out = append(out, fmt.Sprintf("the loads of at least %d keys of the class %q have failed or timed out in a row, "+
				"so new keys avoid this worker until a load completes there; see its log", len(f.Keys), f.Space))
		}
	}
	return out
}

func (c *labelChecker) spacesOfWorkflows(v state.View, tenant state.TenantID) []string {
	if c.spaces != nil {
		return c.spaces
	}
	c.spaces = []string{}
	for w := range v.Workflows(tenant) {
		if latest, ok := v.Version(w.Latest); ok {
			if rule := w.KeyRule(latest); rule.Expression != "" {
				c.spaces = append(c.spaces, rule.Space)
			}
		}
	}
	slices.Sort(c.spaces)
	c.spaces = slices.Compact(c.spaces)
	return c.spaces
}
