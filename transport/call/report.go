package call

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/metrics"
	"github.com/limpet-dev/limpet/transport/request"
)

// unknownEra is an era that no cluster has. A cluster begins a new era whenever it is restored from a backup. The state
// machine treats reports with this era as outdated, so they have no effect.
const unknownEra = -1

// UnnumberedAttempt is the attempt number of a report without a number. Such a report is about the current attempt.
const UnnumberedAttempt = -1

// Report is a worker's report about one attempt of a task run.
type Report struct {
	Kind    compat.StepActionEventType
	TaskRun state.TaskRunID
	Attempt int32
	// Proof is a secret that the worker received with the attempt. It shows that the report comes from this worker.
	Proof string
	// Payload is the output or the error.
	Payload string
	NoRetry bool
	// RetryAfter is the delay before the next attempt in milliseconds, or nil if the task didn't choose one.
	RetryAfter *int64
	Commit     *limpetv1.Commit    // nil unless a call of a stored class has completed
	Times      *limpetv1.CallTimes // nil unless the worker of a class has sent them

	era int64 // the cluster's era when the attempt was assigned; each restore from a backup begins a new one
}

// Reporter checks the reports of workers, and proposes them as commands.
type Reporter struct {
	Cluster  *Cluster
	Attempts *auth.AttemptProver
	Metrics  *metrics.Metrics
	// MaxMessage limits outputs in bytes.
	MaxMessage int
}

// Propose proposes a report to the cluster. If the report is about an earlier attempt, it returns nil instead of
// an error, because the worker would only send the same report again.
func (r *Reporter) Propose(ctx context.Context, t state.TenantID, rep Report) error {
	if err := r.checkReporter(ctx, t, &rep); err != nil {
		return err
	}
	cmd := r.convertReport(t, rep)
	if cmd == nil {
		return nil
	}
	if failure := cmd.GetReportFailed(); failure != nil && !failure.GetNoRetry() && failure.RetryAfter == nil {
		r.recordDeadStepStream(ctx, rep.TaskRun)
	}
	_, err := r.Cluster.Propose(ctx, "report "+rep.Kind.String()+" on task run "+string(rep.TaskRun), cmd)
	var refusal *fsm.Refusal
	if !errors.As(err, &refusal) {
		if err == nil {
			r.recordHeartbeat(rep)
		}
		return err
	}
	switch refusal.Code {
	case fsm.CodeStale:
		r.Metrics.IgnoredReports.Inc()
		r.Cluster.Logger.Debug("rejected report of an earlier attempt", "task_run", rep.TaskRun, "attempt", rep.Attempt, "report", rep.Kind, "reason", apierror.ErrorForLog(refusal))
		return nil
	case fsm.CodeNotFound:
		return taskRunNotFoundError(rep.TaskRun)
	case fsm.CodeNone, fsm.CodeInvalid, fsm.CodeConflict, fsm.CodeUnsupported, fsm.CodeExhausted, fsm.CodeBusy, fsm.CodeFenced, fsm.CodeDenied, fsm.CodeExpired:
	}
	return err
}

// EraOf returns the era in which the caller has received an attempt, or an error if the caller can't prove that. For an
// unknown task run, it returns unknownEra, so the attempt counts as outdated.
func (r *Reporter) EraOf(ctx context.Context, t state.TenantID, rep Report) (int64, error) {
	err := r.checkReporter(ctx, t, &rep)
	if no, ok := apierror.RefusalOf(err); ok && no.Code == fsm.CodeInvalid {
		if task, exists := r.Cluster.Backend.View().TaskRun(rep.TaskRun); !exists || task.Tenant != t {
			return unknownEra, nil
		}
	}
	return rep.era, err
}

// checkReporter returns an error if the caller did not receive the attempt that it reports on. It also sets the era of
// the report, and the attempt number if the report has none.
func (r *Reporter) checkReporter(ctx context.Context, t state.TenantID, rep *Report) error {
	retries := rep.Attempt
	r.findAttempt(rep, retries)
	if rep.era = r.Cluster.Backend.View().Era(); rep.Attempt != UnnumberedAttempt && r.Attempts.Proves(rep.Proof, rep.era, rep.TaskRun, rep.Attempt) {
		return nil
	}
	if err := r.Cluster.WaitUpToDate(ctx); err != nil {
		return err
	}
	r.findAttempt(rep, retries)
	view := r.Cluster.Backend.View()
	run, ok := view.TaskRun(rep.TaskRun)
	if !ok || run.Tenant != t {
		return taskRunNotFoundError(rep.TaskRun)
	}
	rep.era = view.Era()
	if rep.Attempt == UnnumberedAttempt {
		rep.Attempt = run.Attempt
	}
	switch w, ok := view.Worker(run.Worker); {
	case r.Attempts.Proves(rep.Proof, rep.era, rep.TaskRun, rep.Attempt):
	case rep.Attempt < run.Attempt: // accept the report, because the state machine ignores it: the attempt is over
	case ok && run.AssignedWall < r.Attempts.KeyCreated() && w.IsSameProcess(request.Caller(ctx)): // accept the report: its proof was made with an older key, but the caller is the right process
	case ok && w.Token == "": // accept the report: the worker was registered by an earlier version, which sent no proofs
	case rep.era > 1 && auth.HasProofFormat(rep.Proof):
		// The proof may be from before a restore of the cluster. The worker gets no error, but its report has no effect.
		rep.era = unknownEra
	default:
		return &fsm.Refusal{
			Code: fsm.CodeDenied, Field: "task_run_external_id", Got: string(rep.TaskRun),
			Want: "the report must have the job_run_id that the worker received with attempt " + strconv.Itoa(int(rep.Attempt)),
			Hint: "only the worker that received the attempt can report on it; copy the IDs from its assignment",
		}
	}
	return nil
}

// findAttempt sets the number of the attempt that a report is about. Workers report how often a task was retried. For a
// durable task, the number of the attempt can be higher, because it also includes the times when the task had to leave
// its worker. If several attempts have the same number of retries, the proof shows which one is meant.
func (r *Reporter) findAttempt(rep *Report, retries int32) {
	view := r.Cluster.Backend.View()
	l, ok := view.DurableLog(rep.TaskRun)
	if !ok || l.Evictions == 0 || retries == UnnumberedAttempt {
		return
	}
	rep.Attempt = retries + l.Evictions
	for a := rep.Attempt; a >= retries; a-- {
		if r.Attempts.Proves(rep.Proof, view.Era(), rep.TaskRun, a) {
			rep.Attempt = a
			return
		}
	}
}

func taskRunNotFoundError(id state.TaskRunID) error {
	return input.Invalid("task_run_external_id", string(id), "invalid task external run id: no such task run", "check the ID; finished runs are stored for a limited time")
}

// recordHeartbeat records that the worker that runs the attempt is alive.
func (r *Reporter) recordHeartbeat(rep Report) {
	if t, ok := r.Cluster.Backend.View().TaskRun(rep.TaskRun); ok && t.Attempt == rep.Attempt && t.Worker != "" {
		r.Cluster.Backend.RecordHeartbeat(t.Worker)
	}
}

// convertReport converts a report to a command. It returns nil if the report changes nothing.
func (r *Reporter) convertReport(t state.TenantID, rep Report) fsm.Command {
	switch rep.Kind {
	case compat.StepActionEventType_STEP_EVENT_TYPE_STARTED:
		return &limpetv1.Command{Kind: &limpetv1.Command_ReportStarted{ReportStarted: &limpetv1.ReportStarted{
			TenantId: string(t), TaskRunId: string(rep.TaskRun), Attempt: rep.Attempt, Era: rep.era,
		}}}
	case compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED:
		return r.completionCommand(t, rep)
	case compat.StepActionEventType_STEP_EVENT_TYPE_FAILED:
		// Leave room for the errors of the run's other tasks.
		return failureCommand(t, rep, input.Cut(input.Clean(rep.Payload), r.MaxMessage/4), rep.NoRetry)
	case compat.StepActionEventType_STEP_EVENT_TYPE_CANCELLED:
		return r.cancellationCommand(t, rep)
	case compat.StepActionEventType_STEP_EVENT_TYPE_ACKNOWLEDGED, compat.StepActionEventType_STEP_EVENT_TYPE_UNKNOWN:
	}
	return nil
}

// completionCommand converts a report that an attempt has succeeded. If the output is invalid or too large, the command
// fails the attempt with an error that says so. If the report was refused instead, the SDK would only send it again.
func (r *Reporter) completionCommand(t state.TenantID, rep Report) fsm.Command {
	output, err := input.JSON("output", []byte(rep.Payload))
	if n := len(rep.Payload); n > r.MaxMessage {
		r.Metrics.Oversized.Inc()
		err = fmt.Errorf("the output of the task has %d bytes, but the limit is %d bytes (max-message); "+
			"store large data elsewhere and return a reference to it", n, r.MaxMessage)
	}
	if err != nil {
		return failureCommand(t, rep, "the task completed, but its output cannot be used: "+err.Error(), true)
	}
	return &limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{
		TenantId: string(t), TaskRunId: string(rep.TaskRun), Attempt: rep.Attempt, Output: output, Era: rep.era, Commit: rep.Commit, Times: rep.Times,
	}}}
}

func failureCommand(t state.TenantID, rep Report, text string, noRetry bool) fsm.Command {
	if text == "" {
		text = "the task failed without an error text"
	}
	c := &limpetv1.ReportFailed{
		TenantId: string(t), TaskRunId: string(rep.TaskRun), Attempt: rep.Attempt, Error: text, NoRetry: noRetry, Era: rep.era, Times: rep.Times,
	}
	if rep.RetryAfter != nil { // an invalid delay is corrected and not refused, because the SDK would send the report again
		c.RetryAfter = new(min(max(0, *rep.RetryAfter), input.MaxDuration.Milliseconds()) * int64(time.Millisecond))
	}
	return &limpetv1.Command{Kind: &limpetv1.Command_ReportFailed{ReportFailed: c}}
}

// cancellationCommand converts a report that the worker has cancelled an attempt. Usually, the worker was told to do this
// because the attempt is over. Then cancellationCommand returns nil to save a log entry. If this node doesn't know yet
// that the attempt is over, cancellationCommand returns a command, because the worker may be connected to a node that is
// ahead.
func (r *Reporter) cancellationCommand(t state.TenantID, rep Report) fsm.Command {
	run, ok := r.Cluster.Backend.View().TaskRun(rep.TaskRun)
	switch {
	case !ok:
	case run.Status.Final(), rep.Attempt == UnnumberedAttempt && !run.Status.Held(), rep.Attempt != UnnumberedAttempt && rep.Attempt < run.Attempt:
		return nil
	}
	return &limpetv1.Command{Kind: &limpetv1.Command_ReportCancelled{ReportCancelled: &limpetv1.ReportCancelled{
		TenantId: string(t), TaskRunId: string(rep.TaskRun), Attempt: rep.Attempt, Era: rep.era,
	}}}
}

// CallTimes returns the times in the header of a report, or nil if it has none. An invalid header causes only a warning,
// because a refused report would leave its attempt running until the timeout.
func (r *Reporter) CallTimes(ctx context.Context) *limpetv1.CallTimes {
	text := request.Header(ctx, limpetv1.HeaderCallTimes)
	if text == "" || !r.Cluster.Backend.View().Has(feature.CallTimes) {
		return nil
	}
	times, rest := &limpetv1.CallTimes{}, text+","
	isValid := true
	for _, part := range [...]*int64{&times.LoadUs, &times.MethodUs, &times.SaveUs} {
		var number string
		number, rest, _ = strings.Cut(rest, ",")
		n, err := strconv.ParseInt(number, 10, 64)
		*part, isValid = n, isValid && err == nil && n >= 0 && n <= input.MaxDuration.Microseconds()
	}
	if !isValid || rest != "" {
		problem := input.Invalid(limpetv1.HeaderCallTimes, text, "must be three numbers of microseconds, such as 1500,320,0", "the report counts without its times")
		r.Cluster.Warn(ctx, problem.Error())
		return nil
	}
	return times
}

// recordDeadStepStream is called before the failure of a task run is proposed. When a node dies, SDKs fail the steps
// without an answer, and report that to another node long before the leader considers the node dead. So if the node of the
// worker's stream of steps doesn't answer, this node records the end of the stream, and the failure uses no retry. If the
// stream is still open, its node repairs the record.
func (r *Reporter) recordDeadStepStream(ctx context.Context, id state.TaskRunID) {
	view := r.Cluster.Backend.View()
	t, ok := view.TaskRun(id)
	if !ok || !t.Status.Held() || !view.Task(t).Durable {
		return
	}
	w, ok := view.Worker(t.Worker)
	if !ok || !w.Steps.IsOpenAt(w.Steps.Node) || w.Steps.Node == r.Cluster.Backend.Name() {
		return
	}
	status, err := r.Cluster.ClusterStatus(ctx, clusterapi.WithoutHashes)
	isDead := func(n clusterapi.NodeStatus) bool { return n.Name == w.Steps.Node && n.Error != "" }
	if err != nil || !slices.ContainsFunc(status.Nodes, isDead) {
		return
	}
	detach := &limpetv1.DetachSession{WorkerId: string(w.ID), Session: string(w.Steps.Session), Steps: true}
	// After an error, the report is still proposed, and gets its own answer.
	_, _ = r.Cluster.Propose(ctx, "record the end of a stream of steps", &limpetv1.Command{Kind: &limpetv1.Command_DetachSession{DetachSession: detach}})
}
