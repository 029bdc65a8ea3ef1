package fsm

import (
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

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
	s, by := m.st, newCaller(c)
	for i, p := range c.GetChunks() {
		if _, refusal := m.findOutputTask(c.GetTenantId(), p.GetTaskRunId(), i, by); refusal != nil {
			return Result{}, refusal
		}
	}
	for _, p := range c.GetChunks() {
		t := s.MustTaskRun(state.TaskRunID(p.GetTaskRunId()))
		x := &state.Chunk{Task: t.ID, Run: t.Run, Attempt: t.Attempt, Index: p.GetIndex(), Wall: p.GetWall(), Message: p.GetMessage()}
		x.IsJSON = p.GetIsJson() && s.Has(feature.StreamedValues)
		add := m.addChunk
		if m.continuesStreams(t) {
			add = m.addDurableChunk
		}
		if !add(t, x) {
			return Result{}, refuse(CodeExhausted, "message", string(t.ID), cause.NoRoomForOutput, itoa(state.MaxLineBytes), itoa(state.MaxAllLineBytes))
		}
	}
	return Result{}, nil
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
