package rest

import (
	"net/http"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
)

// This file contains the calls of operators over HTTP. The command line makes the same calls over gRPC.

// maxBlockers limits how many unfinished runs are listed for a draining worker.
const maxBlockers = 100

type drainRequest struct {
	// Deadline is a duration from now, such as "10m". Empty means no deadline.
	Deadline string `json:"deadline"`
	Reason   string `json:"reason"`
	// KeepKeys lets the worker serve each of its sticky keys until the key is idle.
	KeepKeys bool `json:"keepKeysUntilIdle"`
}

type drainAnswer struct {
	Worker  string `json:"workerId"`
	Mode    string `json:"mode"`
	Drained bool   `json:"drained"`
	// Deadline and ETA are in seconds from now. They are omitted if there is no deadline or estimate.
	Deadline *float64           `json:"deadlineSeconds,omitempty"`
	ETA      *float64           `json:"etaSeconds,omitempty"`
	Blockers []drainBlockerItem `json:"blockers"`
	// StickyKeys is the number of sticky keys that the drain still waits for.
	StickyKeys int64 `json:"stickyKeys,omitempty"`
	// UnsavedKeys is the number of sticky keys that have left the worker without a completed free run.
	UnsavedKeys int64 `json:"unsavedKeys,omitempty"`
}

// drainBlockerItem describes a run or task run that a draining worker waits for. A run that is pinned HARD but has no task
// on the worker at the moment has no taskRunId.
type drainBlockerItem struct {
	Run      string   `json:"workflowRunId"`
	Workflow string   `json:"workflowName"`
	TaskRun  string   `json:"taskRunId,omitempty"`
	Task     string   `json:"taskName,omitempty"`
	Status   string   `json:"status"`
	EndsIn   *float64 `json:"endsInSeconds,omitempty"`
}

type pinRequest struct {
	Worker string `json:"workerId"`
	Reason string `json:"reason"`

	actor string
}

type pinAnswer struct {
	Run    string `json:"workflowRunId"`
	Worker string `json:"workerId,omitempty"` // empty after a release
}

type auditList struct {
	Rows []auditItem `json:"rows"`
}

type auditItem struct {
	Number uint64    `json:"id"`
	At     time.Time `json:"timestamp"`
	Actor  string    `json:"actor"`
	Action string    `json:"action"`
	Target string    `json:"target"`
	From   string    `json:"from,omitempty"`
	To     string    `json:"to,omitempty"`
	Reason string    `json:"reason,omitempty"`
}

// callerName returns the caller's name for the audit log.
func callerName(r *http.Request) string {
	c, _ := auth.FromContext(r.Context()) // handlers are never called without claims
	return call.TokenActor(c.TokenID)
}

// operatorName returns the caller's name for the audit log if the caller acts as an operator, and "" otherwise. The
// audit log does not record what SDKs do with their own tokens.
func operatorName(r *http.Request) string {
	if c, ok := auth.FromContext(r.Context()); !ok || !c.Operates() {
		return ""
	}
	return callerName(r)
}

// drainWorker stops the assignment of new runs to a worker. The worker finishes the runs that it already has.
func (s *server) drainWorker(r *http.Request, tenant state.TenantID) (any, error) {
	var in drainRequest
	if err := s.decodeUpTo(r, s.maxBodySize(), &in); err != nil {
		return nil, err
	}
	deadline, err := parseDrainDeadline(in.Deadline)
	if err != nil {
		return nil, err
	}
	c := &limpetv1.SetWorkerMode{
		Mode: limpetv1.WorkerMode_WORKER_MODE_DRAINING, Deadline: int64(deadline), Reason: request.CleanReason(in.Reason), Actor: callerName(r),
	}
	if in.KeepKeys {
		c.Keys = limpetv1.DrainKeys_DRAIN_KEYS_UNTIL_IDLE
	}
	return s.setWorkerMode(r, tenant, c)
}

// parseDrainDeadline parses a duration such as "10m". It returns 0 for an empty text, which sets no deadline.
func parseDrainDeadline(text string) (time.Duration, error) {
	deadline, err := input.Duration("deadline", text)
	if err == nil && text != "" && deadline == 0 {
		err = input.Invalid("deadline", text, "must be longer than 0", "omit it to set no deadline")
	}
	return deadline, err
}

// resumeWorker makes a paused or draining worker active again.
func (s *server) resumeWorker(r *http.Request, tenant state.TenantID) (any, error) {
	var in struct {
		Reason string `json:"reason"`
	}
	if err := s.decodeUpTo(r, s.maxBodySize(), &in); err != nil {
		return nil, err
	}
	return s.setWorkerMode(r, tenant, &limpetv1.SetWorkerMode{Mode: limpetv1.WorkerMode_WORKER_MODE_ACTIVE, Reason: request.CleanReason(in.Reason), Actor: callerName(r)})
}

func (s *server) setWorkerMode(r *http.Request, tenant state.TenantID, c *limpetv1.SetWorkerMode) (any, error) {
	w, err := s.findWorker(r, tenant)
	if err != nil {
		return nil, err
	}
	c.TenantId, c.WorkerId = string(tenant), string(w.ID)
	_, err = s.calls.Propose(r.Context(), "set the mode of worker "+string(w.ID), &limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: c}})
	if err != nil {
		return nil, err
	}
	return s.getDrainState(r, tenant)
}

// getDrainState reports the progress of a drain.
func (s *server) getDrainState(r *http.Request, tenant state.TenantID) (any, error) {
	w, err := s.findWorker(r, tenant)
	if err != nil {
		return nil, err
	}
	if w.Mode != state.ModeDraining {
		return drainAnswer{Worker: string(w.ID), Mode: w.Mode.String(), Blockers: []drainBlockerItem{}}, nil
	}
	return describeDrain(w.ID, w.Mode, call.DrainInfo(clusterapi.ViewNow(s.Backend), w, maxBlockers)), nil
}

func describeDrain(id state.WorkerID, mode state.Mode, d *limpetv1.DrainInfo) drainAnswer {
	out := drainAnswer{Worker: string(id), Mode: mode.String(), Blockers: []drainBlockerItem{}}
	out.Drained, out.Deadline, out.ETA = d.GetDrained(), optionalSeconds(d.GetDeadlineSeconds()), optionalSeconds(d.GetEtaSeconds())
	out.StickyKeys, out.UnsavedKeys = d.GetKeys(), d.GetUnsavedKeys()
	for _, b := range d.GetBlockers() {
		out.Blockers = append(out.Blockers, drainBlockerItem{
			Run: b.GetRunId(), Workflow: b.GetWorkflow(), TaskRun: b.GetTaskRunId(), Task: b.GetTask(), Status: b.GetStatus(), EndsIn: optionalSeconds(b.GetEndsInSeconds()),
		})
	}
	return out
}

func optionalSeconds(seconds float64) *float64 {
	if seconds < 0 {
		return nil
	}
	return &seconds
}

// releasePin removes the pin of a run. The run's next assignment sets a new one.
func (s *server) releasePin(r *http.Request, tenant state.TenantID) (any, error) {
	in, run, err := s.readPinRequest(r, tenant)
	if err != nil {
		return nil, err
	}
	_, err = s.calls.Propose(r.Context(), "release the pin of run "+string(run.ID), &limpetv1.Command{Kind: &limpetv1.Command_ReleasePin{
		ReleasePin: &limpetv1.ReleasePin{TenantId: string(tenant), RunId: string(run.ID), Reason: request.CleanReason(in.Reason), Actor: in.actor},
	}})
	if err != nil {
		return nil, err
	}
	return pinAnswer{Run: string(run.ID)}, nil
}

func (s *server) movePin(r *http.Request, tenant state.TenantID) (any, error) {
	in, run, err := s.readPinRequest(r, tenant)
	if err != nil {
		return nil, err
	}
	worker, err := input.ID("workerId", in.Worker)
	if err != nil {
		return nil, err
	}
	_, err = s.calls.Propose(r.Context(), "move the pin of run "+string(run.ID), &limpetv1.Command{Kind: &limpetv1.Command_MovePin{
		MovePin: &limpetv1.MovePin{TenantId: string(tenant), RunId: string(run.ID), WorkerId: worker, Reason: request.CleanReason(in.Reason), Actor: in.actor},
	}})
	if err != nil {
		return nil, err
	}
	return pinAnswer{Run: string(run.ID), Worker: worker}, nil
}

func (s *server) readPinRequest(r *http.Request, tenant state.TenantID) (in pinRequest, run *state.Run, err error) {
	if err = s.decodeUpTo(r, s.maxBodySize(), &in); err != nil {
		return in, nil, err
	}
	in.actor = callerName(r)
	if strings.TrimSpace(in.Reason) == "" {
		return in, nil, input.Invalid("reason", in.Reason, "must not be empty", "give a reason for the audit log: the run may lose its state")
	}
	_, run, err = s.findRun(r, tenant)
	return in, run, err
}

// listAuditLog returns the tenant's audit log, newest first.
func (s *server) listAuditLog(r *http.Request, tenant state.TenantID) (any, error) {
	q := newQuery(r)
	limit, offset := q.limitAndOffset(defaultRows)
	if q.err != nil {
		return nil, q.err
	}
	out := auditList{Rows: []auditItem{}}
	all := call.AuditLog(s.Backend.View(), tenant, offset+limit)
	for _, a := range all[min(offset, len(all)):] {
		out.Rows = append(out.Rows, auditItem{
			Number: uint64(a.Seq), At: time.Unix(0, a.Wall).UTC(), Actor: a.Actor, Action: a.Action, Target: a.Target, From: a.From, To: a.To, Reason: a.Reason,
		})
	}
	return out, nil
}
