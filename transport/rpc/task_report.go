package rpc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
)

// unknownEra is an era that no cluster has. A cluster begins a new era whenever it is restored from a backup. The state
// machine treats reports with this era as outdated, so they have no effect.
const unknownEra = -1

// unnumberedAttempt is the attempt number of a report without a number. Such a report is about the current attempt.
const unnumberedAttempt = -1

// report is a worker's report about one attempt of a task run.
type report struct {
	kind    compat.StepActionEventType
	taskRun state.TaskRunID
	attempt int32
	// proof is a secret that the worker received with the attempt. It shows that the report comes from this worker.
	proof   string
	era     int64 // the cluster's era when the attempt was assigned; each restore from a backup begins a new one
	payload string
	noRetry bool
	// retryAfter is the delay before the next attempt in milliseconds, or nil if the task didn't choose one.
	retryAfter *int64
	commit     *limpetv1.Commit    // nil unless a call of a stored class has completed
	times      *limpetv1.CallTimes // nil unless the worker of a class has sent them
}

// SendStepActionEvent accepts a worker's report about an attempt. The task run id and the retry count identify the
// attempt. The worker id is ignored, because one SDK sends a name in this field.
func (d *dispatcherService) SendStepActionEvent(ctx context.Context, r *compat.StepActionEvent) (*compat.ActionEventResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	rep, err := newReport("", r.GetEventType(), r.GetTaskRunExternalId(), r.RetryCount)
	if err != nil {
		return nil, err
	}
	rep.proof, rep.payload, rep.noRetry, rep.retryAfter = r.GetJobRunId(), r.GetEventPayload(), r.GetShouldNotRetry(), r.RetryAfterMs
	rep.times = d.callTimes(ctx)
	if err := d.proposeReport(ctx, t, rep); err != nil {
		return nil, err
	}
	return &compat.ActionEventResponse{TenantId: string(t), WorkerId: r.GetWorkerId()}, nil
}

// SendBatchActionEvent accepts reports about several task runs. If these are a batch, the job id contains the proof
// that the worker received with the batch. Otherwise, it contains the proofs of the task runs, separated by commas and
// in the order of the reports. After an error, some of the reports may have been accepted. It is safe to send all of
// them again.
func (d *dispatcherService) SendBatchActionEvent(ctx context.Context, r *compat.BatchActionEvent) (*compat.ActionEventResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	reports, proofs := make([]report, len(r.GetItems())), strings.Split(r.GetJobId(), ",")
	for i, item := range r.GetItems() {
		rep, err := newReport(fmt.Sprintf("items[%d].", i), r.GetEventType(), item.GetTaskRunExternalId(), item.RetryCount)
		if err != nil {
			return nil, err
		}
		if i < len(proofs) {
			rep.proof = proofs[i]
		}
		rep.payload, rep.noRetry, rep.retryAfter = item.GetEventPayload(), item.GetShouldNotRetry(), item.RetryAfterMs
		reports[i] = rep
	}
	if reports, err = d.fillMissingAttempts(ctx, r, reports); err != nil {
		return nil, err
	}
	// The reports are proposed concurrently, so that they share a log entry. Their order doesn't matter, because
	// reports about different task runs don't affect each other.
	var takes sync.WaitGroup
	errs := make([]error, len(reports))
	for i, rep := range reports {
		takes.Go(func() { errs[i] = d.proposeReport(ctx, t, rep) })
	}
	takes.Wait()
	if err := cmp.Or(errs...); err != nil {
		return nil, err
	}
	return &compat.ActionEventResponse{TenantId: string(t), WorkerId: r.GetWorkerId()}, nil
}

// fillMissingAttempts sets the attempt number in each report about a member of a batch, because SDKs send none, or the
// same number for all members. It drops reports about task runs that are no longer in the batch, because other workers
// may have them now. If the call is not about a batch, or doesn't contain its proof, fillMissingAttempts returns the
// reports unchanged.
func (d *dispatcherService) fillMissingAttempts(ctx context.Context, r *compat.BatchActionEvent, reports []report) ([]report, error) {
	era := d.cfg.Backend.View().Era()
	if r.GetBatchId() == "" || !d.attempts.Proves(r.GetJobId(), era, state.TaskRunID(r.GetBatchId()), 0) {
		return reports, nil
	}
	member := func(rep report) (*state.TaskRun, bool) {
		t, ok := d.cfg.Backend.View().TaskRun(rep.taskRun)
		return t, ok && t.Batch != nil && t.Batch.Batch == r.GetBatchId()
	}
	// This node may not have applied the assignment yet.
	if slices.ContainsFunc(reports, func(rep report) bool { _, ok := member(rep); return !ok }) {
		if err := d.cluster.WaitUpToDate(ctx); err != nil {
			return nil, err
		}
	}
	out := reports[:0]
	for _, rep := range reports {
		t, ok := member(rep)
		if !ok {
			d.cfg.Metrics.IgnoredReports.Inc()
			continue
		}
		rep.attempt, rep.proof = t.Attempt, d.attempts.Proof(era, rep.taskRun, t.Attempt)
		out = append(out, rep)
	}
	return out, nil
}

func newReport(at string, kind compat.StepActionEventType, taskRun string, attempt *int32) (report, error) {
	id, err := input.ID(at+"task_run_external_id", taskRun)
	if err != nil {
		return report{}, err
	}
	if compat.StepActionEventType_name[int32(kind)] == "" || kind == compat.StepActionEventType_STEP_EVENT_TYPE_UNKNOWN {
		return report{}, input.Invalid("event_type", kind.String(), "must be STARTED, COMPLETED, FAILED or CANCELLED", "")
	}
	rep := report{kind: kind, taskRun: state.TaskRunID(id), attempt: unnumberedAttempt}
	if attempt != nil {
		if err := input.NotNegative(at+"retry_count", *attempt); err != nil {
			return report{}, err
		}
		rep.attempt = *attempt
	}
	return rep, nil
}

// checkReporter returns an error if the caller did not receive the attempt that it reports on. It also sets the era of
// the report, and the attempt number if the report has none.
func (d *dispatcherService) checkReporter(ctx context.Context, t state.TenantID, rep *report) error {
	retries := rep.attempt
	d.findAttempt(rep, retries)
	if rep.era = d.cfg.Backend.View().Era(); rep.attempt != unnumberedAttempt && d.attempts.Proves(rep.proof, rep.era, rep.taskRun, rep.attempt) {
		return nil
	}
	if err := d.cluster.WaitUpToDate(ctx); err != nil {
		return err
	}
	d.findAttempt(rep, retries)
	view := d.cfg.Backend.View()
	run, ok := view.TaskRun(rep.taskRun)
	if !ok || run.Tenant != t {
		return taskRunNotFoundError(rep.taskRun)
	}
	rep.era = view.Era()
	if rep.attempt == unnumberedAttempt {
		rep.attempt = run.Attempt
	}
	switch w, ok := view.Worker(run.Worker); {
	case d.attempts.Proves(rep.proof, rep.era, rep.taskRun, rep.attempt):
	case rep.attempt < run.Attempt: // accept the report, because the state machine ignores it: the attempt is over
	case ok && run.AssignedWall < d.attempts.KeyCreated() && w.IsSameProcess(request.Caller(ctx)): // accept the report: its proof was made with an older key, but the caller is the right process
	case ok && w.Token == "": // accept the report: the worker was registered by an earlier version, which sent no proofs
	case rep.era > 1 && auth.HasProofFormat(rep.proof):
		// The proof may be from before a restore of the cluster. The worker gets no error, but its report has no effect.
		rep.era = unknownEra
	default:
		return &fsm.Refusal{
			Code: fsm.CodeDenied, Field: "task_run_external_id", Got: string(rep.taskRun),
			Want: "the report must have the job_run_id that the worker received with attempt " + itoa(rep.attempt),
			Hint: "only the worker that received the attempt can report on it; copy the IDs from its assignment",
		}
	}
	return nil
}

// findAttempt sets the number of the attempt that a report is about. Workers report how often a task was retried. For a
// durable task, the number of the attempt can be higher, because it also includes the times when the task had to leave
// its worker. If several attempts have the same number of retries, the proof shows which one is meant.
func (d *dispatcherService) findAttempt(rep *report, retries int32) {
	view := d.cfg.Backend.View()
	l, ok := view.DurableLog(rep.taskRun)
	if !ok || l.Evictions == 0 || retries == unnumberedAttempt {
		return
	}
	rep.attempt = retries + l.Evictions
	for a := rep.attempt; a >= retries; a-- {
		if d.attempts.Proves(rep.proof, view.Era(), rep.taskRun, a) {
			rep.attempt = a
			return
		}
	}
}

func taskRunNotFoundError(id state.TaskRunID) error {
	return input.Invalid("task_run_external_id", string(id), "invalid task external run id: no such task run", "check the ID; finished runs are stored for a limited time")
}

// recordHeartbeat records that the worker that runs the attempt is alive.
func (d *dispatcherService) recordHeartbeat(rep report) {
	if t, ok := d.cfg.Backend.View().TaskRun(rep.taskRun); ok && t.Attempt == rep.attempt && t.Worker != "" {
		d.cfg.Backend.RecordHeartbeat(t.Worker)
	}
}

// proposeReport proposes a report to the cluster. If the report is about an earlier attempt, it returns nil instead of
// an error, because the worker would only send the same report again.
func (d *dispatcherService) proposeReport(ctx context.Context, t state.TenantID, rep report) error {
	if err := d.checkReporter(ctx, t, &rep); err != nil {
		return err
	}
	cmd := d.convertReport(t, rep)
	if cmd == nil {
		return nil
	}
	if failure := cmd.GetReportFailed(); failure != nil && !failure.GetNoRetry() && failure.RetryAfter == nil {
		d.recordDeadStepStream(ctx, rep.taskRun)
	}
	_, err := d.cluster.Propose(ctx, "report "+rep.kind.String()+" on task run "+string(rep.taskRun), cmd)
	var refusal *fsm.Refusal
	if !errors.As(err, &refusal) {
		if err == nil {
			d.recordHeartbeat(rep)
		}
		return err
	}
	switch refusal.Code {
	case fsm.CodeStale:
		d.cfg.Metrics.IgnoredReports.Inc()
		d.cfg.Logger.Debug("rejected report of an earlier attempt", "task_run", rep.taskRun, "attempt", rep.attempt, "report", rep.kind, "reason", apierror.ErrorForLog(refusal))
		return nil
	case fsm.CodeNotFound:
		return taskRunNotFoundError(rep.taskRun)
	case fsm.CodeNone, fsm.CodeInvalid, fsm.CodeConflict, fsm.CodeUnsupported, fsm.CodeExhausted, fsm.CodeBusy, fsm.CodeFenced, fsm.CodeDenied, fsm.CodeExpired:
	}
	return err
}

// convertReport converts a report to a command. It returns nil if the report changes nothing.
func (d *dispatcherService) convertReport(t state.TenantID, rep report) fsm.Command {
	switch rep.kind {
	case compat.StepActionEventType_STEP_EVENT_TYPE_STARTED:
		return &limpetv1.Command{Kind: &limpetv1.Command_ReportStarted{ReportStarted: &limpetv1.ReportStarted{
			TenantId: string(t), TaskRunId: string(rep.taskRun), Attempt: rep.attempt, Era: rep.era,
		}}}
	case compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED:
		return d.completionCommand(t, rep)
	case compat.StepActionEventType_STEP_EVENT_TYPE_FAILED:
		// Leave room for the errors of the run's other tasks.
		return failureCommand(t, rep, input.Cut(input.Clean(rep.payload), d.cfg.MaxMessage/4), rep.noRetry)
	case compat.StepActionEventType_STEP_EVENT_TYPE_CANCELLED:
		return d.cancellationCommand(t, rep)
	case compat.StepActionEventType_STEP_EVENT_TYPE_ACKNOWLEDGED, compat.StepActionEventType_STEP_EVENT_TYPE_UNKNOWN:
	}
	return nil
}

// completionCommand converts a report that an attempt has succeeded. If the output is invalid or too large, the command
// fails the attempt with an error that says so. If the report was refused instead, the SDK would only send it again.
func (d *dispatcherService) completionCommand(t state.TenantID, rep report) fsm.Command {
	output, err := input.JSON("output", []byte(rep.payload))
	if n := len(rep.payload); n > d.cfg.MaxMessage {
		d.cfg.Metrics.Oversized.Inc()
		err = fmt.Errorf("the output of the task has %d bytes, but the limit is %d bytes (max-message); "+
			"store large data elsewhere and return a reference to it", n, d.cfg.MaxMessage)
	}
	if err != nil {
		return failureCommand(t, rep, "the task completed, but its output cannot be used: "+err.Error(), true)
	}
	return &limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{
		TenantId: string(t), TaskRunId: string(rep.taskRun), Attempt: rep.attempt, Output: output, Era: rep.era, Commit: rep.commit, Times: rep.times,
	}}}
}

func failureCommand(t state.TenantID, rep report, text string, noRetry bool) fsm.Command {
	if text == "" {
		text = "the task failed without an error text"
	}
	c := &limpetv1.ReportFailed{
		TenantId: string(t), TaskRunId: string(rep.taskRun), Attempt: rep.attempt, Error: text, NoRetry: noRetry, Era: rep.era, Times: rep.times,
	}
	if rep.retryAfter != nil { // an invalid delay is corrected and not refused, because the SDK would send the report again
		c.RetryAfter = new(min(max(0, *rep.retryAfter), input.MaxDuration.Milliseconds()) * int64(time.Millisecond))
	}
	return &limpetv1.Command{Kind: &limpetv1.Command_ReportFailed{ReportFailed: c}}
}

// cancellationCommand converts a report that the worker has cancelled an attempt. Usually, the worker was told to do this
// because the attempt is over. Then cancellationCommand returns nil to save a log entry. If this node doesn't know yet
// that the attempt is over, cancellationCommand returns a command, because the worker may be connected to a node that is
// ahead.
func (d *dispatcherService) cancellationCommand(t state.TenantID, rep report) fsm.Command {
	run, ok := d.cfg.Backend.View().TaskRun(rep.taskRun)
	switch {
	case !ok:
	case run.Status.Final(), rep.attempt == unnumberedAttempt && !run.Status.Held(), rep.attempt != unnumberedAttempt && rep.attempt < run.Attempt:
		return nil
	}
	return &limpetv1.Command{Kind: &limpetv1.Command_ReportCancelled{ReportCancelled: &limpetv1.ReportCancelled{
		TenantId: string(t), TaskRunId: string(rep.taskRun), Attempt: rep.attempt, Era: rep.era,
	}}}
}
