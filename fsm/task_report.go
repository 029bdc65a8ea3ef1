package fsm

import (
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// reportMessage contains the getters that all messages with a worker's report have.
type reportMessage interface {
	GetTenantId() string
	GetTaskRunId() string
	GetAttempt() int32
	GetEra() int64
}

// findReportedTaskRun returns the task run that a report is about. It refuses reports about earlier attempts. It also
// refuses reports from an earlier era: after the cluster was restored from a backup, attempt numbers can occur a second
// time. If the attempt has already completed or failed, the report is a repetition, and both results are nil.
func (m *Machine) findReportedTaskRun(c reportMessage) (*state.TaskRun, *Refusal) {
	tenant, id, attempt := c.GetTenantId(), c.GetTaskRunId(), c.GetAttempt()
	t, ok := m.st.TaskRun(state.TaskRunID(id))
	if !ok || string(t.Tenant) != tenant {
		return nil, refuse(CodeNotFound, "task_run_external_id", id, cause.TaskRunUnknown)
	}
	if attempt < 0 {
		attempt = t.Attempt
	}
	switch {
	case c.GetEra() != 0 && c.GetEra() != m.st.Era():
		m.fencedReports++
		return nil, refuse(CodeStale, "retry_count", itoa(attempt), cause.AttemptLost)
	case attempt != t.Attempt:
		m.fencedReports++
		return nil, refuse(CodeStale, "retry_count", itoa(attempt), cause.AttemptOver, itoa(t.Attempt))
	case t.Status.Held():
		return t, nil
	case t.Status == state.Completed || t.Status == state.Failed:
		return nil, nil
	default:
		m.fencedReports++
		return nil, refuse(CodeStale, "task_run_external_id", id, cause.TaskRunNotHeld, t.Status.String())
	}
}

func (m *Machine) reportStarted(c *limpetv1.ReportStarted) (Result, *Refusal) {
	t, refusal := m.findReportedTaskRun(c)
	if refusal != nil {
		return Result{}, refusal
	}
	if t == nil || t.Status == state.Running {
		return Result{Ignored: true}, nil
	}
	m.startAttempt(t)
	return Result{IDs: []string{string(t.ID)}}, nil
}

func (m *Machine) reportCompleted(c *limpetv1.ReportCompleted) (Result, *Refusal) {
	t, refusal := m.findReportedTaskRun(c)
	if refusal != nil {
		return Result{}, refusal
	}
	if t == nil {
		return Result{Ignored: true}, nil
	}
	// The node may have answered a step of a trial without storing it.
	if m.st.IsTrial(t) && m.holdStalledAttempt(t) {
		return Result{IDs: []string{string(t.ID)}}, nil
	}
	t = m.withCallTimes(t, c.GetTimes())
	if hasCommit := c.GetCommit() != nil && m.st.Has(feature.StoredClasses); t.Commits || hasCommit {
		m.markRunStarted(t.Run) // the commit may fail
		m.commitCall(t, c)
	} else {
		m.completeTaskRun(t, c.GetOutput())
	}
	return Result{IDs: []string{string(t.ID)}}, nil
}

// withCallTimes returns a copy of t with the times of a report. The transition that ends the attempt stores them.
func (m *Machine) withCallTimes(t *state.TaskRun, times *limpetv1.CallTimes) *state.TaskRun {
	if times == nil || !m.st.Has(feature.CallTimes) || m.st.MustRun(t.Run).Sticky == nil {
		return t
	}
	timed := *t
	timed.Times = &state.CallTimes{
		Load:   time.Duration(times.GetLoadUs()) * time.Microsecond,
		Method: time.Duration(times.GetMethodUs()) * time.Microsecond,
		Save:   time.Duration(times.GetSaveUs()) * time.Microsecond,
	}
	return &timed
}

func (m *Machine) completeTaskRun(t *state.TaskRun, output []byte) {
	if t.Fence != 0 {
		m.noteCompletedLoad(t)
		m.markKeyWarm(t)
	}
	m.endTaskRunWithOutput(t, state.Completed, endReason{}, output)
}

func (m *Machine) reportFailed(c *limpetv1.ReportFailed) (Result, *Refusal) {
	t, refusal := m.findReportedTaskRun(c)
	if refusal != nil {
		return Result{}, refusal
	}
	if t == nil {
		return Result{Ignored: true}, nil
	}
	m.markRunStarted(t.Run)
	t = m.withCallTimes(t, c.GetTimes())
	isOnHold := m.st.IsTrial(t) && m.holdStalledAttempt(t)
	if !isOnHold && !m.excuseFailure(t, c) {
		m.noteFailedCall(t, c)
		m.failAttempt(t, m.newEndReasonWithText(cause.TaskFailed, c.GetError()), c.GetNoRetry(), c.RetryAfter)
	}
	return Result{IDs: []string{string(t.ID)}}, nil
}

// reportCancelled cancels a task run after its worker has stopped the attempt. Often, the task run is already
// cancelled, and the worker only confirms it.
func (m *Machine) reportCancelled(c *limpetv1.ReportCancelled) (Result, *Refusal) {
	if t, ok := m.st.TaskRun(state.TaskRunID(c.GetTaskRunId())); ok && string(t.Tenant) == c.GetTenantId() && t.Status.Final() {
		return Result{Ignored: true}, nil
	}
	t, refusal := m.findReportedTaskRun(c)
	if refusal != nil {
		return Result{}, refusal
	}
	begun := *t
	begun.MarkStarted(m.st.Wall())
	m.st.SetTaskRun(&begun)
	m.markRunStarted(t.Run)
	cancel := &limpetv1.CancelTasks{TenantId: c.GetTenantId(), Ids: []string{c.GetTaskRunId()}, DiscardState: true}
	return m.cancelTasks(cancel, cause.CancelledByWorker)
}

// findHeldTask returns the task run with an ID. It refuses the call if the calling worker doesn't hold the task run.
func (m *Machine) findHeldTask(tenant, id string, by state.Caller) (*state.TaskRun, *Refusal) {
	t, ok := m.st.TaskRun(state.TaskRunID(id))
	switch {
	case !ok || string(t.Tenant) != tenant:
		return nil, refuse(CodeNotFound, "task_run_external_id", id, cause.TaskRunNotFound, id)
	case !t.Status.Held():
		return nil, refuse(CodeConflict, "task_run_external_id", id, cause.TaskRunNotHeld, t.Status.String())
	}
	return t, m.checkHolder(t, by)
}

func (m *Machine) putLogs(c *limpetv1.PutLogs) (Result, *Refusal) {
	s, by := m.st, newCaller(c)
	tasks := make([]*state.TaskRun, 0, len(c.GetLines()))
	for i, l := range c.GetLines() { // check all lines first, because a refused command must not change anything
		t, refusal := m.findOutputTask(c.GetTenantId(), l.GetTaskRunId(), i, by)
		if refusal != nil {
			return Result{}, refusal
		}
		tasks = append(tasks, t)
	}
	for i, l := range c.GetLines() {
		t, attempt := tasks[i], l.GetAttempt()
		if attempt < 0 {
			attempt = t.Attempt
		}
		x := &state.LogLine{
			Task: t.ID, Run: t.Run, Seq: s.Seq()<<10 + state.Seq(i&1023), Attempt: attempt, Wall: l.GetWall(),
			Level: l.GetLevel(), Message: l.GetMessage(), Metadata: l.GetMetadata(),
		}
		s.AddLine(x)
	}
	return Result{}, nil
}

func (m *Machine) putChunks(c *limpetv1.PutChunks) (Result, *Refusal) {
	// A command can have the chunks of many task runs. The chunks of one task run usually follow each other, and share their checks.
	type part struct {
		task   *state.TaskRun
		chunks []*limpetv1.Chunk
	}
	var parts []part
	all, by := c.GetChunks(), newCaller(c)
	for first, end := 0, 0; first < len(all); first = end {
		id := all[first].GetTaskRunId()
		for end < len(all) && all[end].GetTaskRunId() == id {
			end++
		}
		t, refusal := m.findOutputTask(c.GetTenantId(), id, first, by)
		if refusal != nil {
			return Result{}, refusal
		}
		parts = append(parts, part{t, all[first:end]})
	}
	for _, p := range parts {
		if !m.addChunks(p.task, c.Attempt, p.chunks) {
			return Result{}, refuse(CodeExhausted, "message", string(p.task.ID), cause.NoRoomForOutput, itoa(state.MaxLineBytes), itoa(state.MaxAllLineBytes))
		}
	}
	return Result{}, nil
}

// addChunks adds chunks to the stream of t. attempt is nil if their sender hasn't named it. The result is false if there is no room.
func (m *Machine) addChunks(t *state.TaskRun, attempt *int32, sent []*limpetv1.Chunk) bool {
	s, continuesStreams := m.st, m.continuesStreams(t)
	chunks := make([]*state.Chunk, len(sent))
	for i, p := range sent {
		chunks[i] = &state.Chunk{
			Task: t.ID, Run: t.Run, Attempt: t.Attempt, Index: p.GetIndex(), Wall: p.GetWall(), Message: p.GetMessage(),
			IsJSON: p.GetIsJson() && s.Has(feature.StreamedValues), IsDropped: p.GetIsDropped(),
		}
	}
	if s.Has(feature.LongAnswers) && s.IsCall(t) && !continuesStreams {
		if attempt == nil || *attempt >= t.Attempt {
			m.addChunksOfCall(t, chunks)
		}
		return true
	}
	add := m.addChunk
	if continuesStreams {
		add = m.addDurableChunk
	}
	for _, x := range chunks {
		if !x.IsDropped && !add(t, x) { // only calls have this mark
			return false
		}
	}
	return true
}

// addChunk adds a chunk to its stream, unless the stream has one with this index. It returns false if there is no room.
func (m *Machine) addChunk(t *state.TaskRun, x *state.Chunk) bool {
	if x.Index < 0 {
		x.Index = m.st.NextChunk(t)
	}
	if _, ok := m.st.Chunk(t.ID, x.Attempt, x.Index); ok {
		return true
	}
	room := m.st.AddChunk(x)
	if room {
		m.addRunChangedEffect(t)
	}
	return room
}

// findOutputTask returns the task run that has sent a log line or a chunk. i is the index of the line or chunk in the
// request, for the refusal. It refuses output if the caller neither holds the task run nor was the last to hold it.
func (m *Machine) findOutputTask(tenant, id string, i int, by state.Caller) (*state.TaskRun, *Refusal) {
	t, ok := m.st.TaskRun(state.TaskRunID(id))
	var refusal *Refusal
	if !ok || string(t.Tenant) != tenant {
		refusal = refuse(CodeNotFound, "task_run_external_id", id, cause.TaskRunUnknown)
	} else {
		refusal = m.checkHolder(t, by)
	}
	if refusal != nil && i > 0 {
		refusal.Field = "[" + itoa(i) + "]." + refusal.Field
	}
	return t, refusal
}
