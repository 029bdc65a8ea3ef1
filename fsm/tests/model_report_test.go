package fsm_test

import (
	"time"

	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// reportRandomAttempt reports the start or the end of an attempt: usually of the current one, and sometimes twice.
func (m *model) reportRandomAttempt() {
	t := m.pickTask()
	if t == nil {
		return
	}
	verb := rapid.SampledFrom([]string{"completed", "started", "failed", "failed for good", "cancelled"}).Draw(m.rt, "report")
	attempt := t.attempt
	if m.oneIn(8, "another attempt") {
		attempt += int32(m.draw(-1, 1, "by"))
	}
	if m.oneIn(10, "does not say which") {
		attempt = -1
	}
	for more := true; more; more = m.oneIn(10, "twice") {
		m.report(t, verb, attempt)
	}
}

func (m *model) report(t *modelTask, verb string, attempt int32) {
	c := reportCommand(verb, t.id, attempt, "")
	if verb == "failed for good" {
		c = reportCommand("failed", t.id, attempt, "")
		c.GetReportFailed().NoRetry = true
	}
	m.applyAndCompare(c, func() modelAnswer { return m.applyReport(t, verb, attempt) }, "%s is %s, attempt %d", t.name(), verb, attempt)
}

// applyReport accepts reports only for the current attempt. A task run that has ended does not change, and repeating
// the report is no error.
func (m *model) applyReport(t *modelTask, verb string, attempt int32) modelAnswer {
	switch {
	case m.run(t.run.id) != t.run:
		return refusedAnswer(fsm.CodeNotFound) // the run was removed from the state
	case verb == "cancelled" && t.status.Final():
		return repeatedAnswer()
	case attempt >= 0 && attempt != t.attempt:
		return refusedAnswer(fsm.CodeStale)
	case t.status == state.Completed, t.status == state.Failed:
		return repeatedAnswer()
	case !t.isHeld():
		return refusedAnswer(fsm.CodeStale)
	case verb == "started" && t.status == state.Running:
		return repeatedAnswer()
	case verb != "started" && verb != "cancelled" && t.isTrial() && m.holdIfStalled(t):
		return acceptedAnswer(t.id)
	}
	t.run.started = true
	switch verb {
	case "started":
		m.startAttempt(t)
	case "completed":
		m.endTaskRun(t, state.Completed, cause.EndNone)
	case "cancelled":
		return m.applyCancel([]*modelTask{t}, cause.CancelledByWorker, false)
	default:
		m.failAttempt(t, cause.TaskFailed, verb == "failed for good")
	}
	return acceptedAnswer(t.id)
}

// refreshRandomTimeout extends the timeout of an attempt. An attempt that requests more time has started.
func (m *model) refreshRandomTimeout() {
	t := m.pickTask()
	if t == nil {
		return
	}
	incarnation, says := m.drawCaller(t.worker)
	by := time.Duration(m.draw(0, 9, "seconds")) * time.Second
	c := &limpetv1.RefreshTimeout{TenantId: testTenant, TaskRunId: t.id, By: int64(by), Incarnation: incarnation}
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_RefreshTimeout{RefreshTimeout: c}}, func() modelAnswer {
		switch {
		case by == 0:
			return refusedAnswer(fsm.CodeInvalid)
		case m.run(t.run.id) != t.run:
			return refusedAnswer(fsm.CodeNotFound)
		case !t.isHeld():
			return refusedAnswer(fsm.CodeConflict)
		case !t.worker.isProcess(incarnation):
			return refusedAnswer(fsm.CodeDenied)
		case t.status == state.Assigned:
			m.startAttempt(t)
		}
		t.deadline = t.deadline.Add(by)
		return acceptedAnswer(t.id)
	}, "%s has %s more%s", t.name(), by, says)
}

// writeRandomOutput writes a log line or an output chunk of a task run. Its latest worker may do so even after the task
// run has ended.
func (m *model) writeRandomOutput() {
	t := m.pickTask()
	if t == nil {
		return
	}
	incarnation, says := m.drawCaller(t.worker)
	c := &limpetv1.Command{Kind: &limpetv1.Command_PutLogs{PutLogs: &limpetv1.PutLogs{
		TenantId: testTenant, Lines: []*limpetv1.LogLine{{TaskRunId: t.id, Attempt: -1, Message: "hello"}}, Incarnation: incarnation,
	}}}
	if m.oneIn(2, "chunk") {
		c = &limpetv1.Command{Kind: &limpetv1.Command_PutChunks{PutChunks: &limpetv1.PutChunks{
			TenantId: testTenant, Chunks: []*limpetv1.Chunk{{TaskRunId: t.id, Index: -1, Message: []byte("hello")}}, Incarnation: incarnation,
		}}}
	}
	m.applyAndCompare(c, func() modelAnswer {
		switch {
		case m.run(t.run.id) != t.run:
			return refusedAnswer(fsm.CodeNotFound)
		case !t.worker.isProcess(incarnation):
			return refusedAnswer(fsm.CodeDenied)
		}
		return acceptedAnswer()
	}, "%s writes%s", t.name(), says)
}

// runOtherCommand plays random commands that don't affect runs, for example for tenants and the level.
func (m *model) runOtherCommand() {
	tenant, guest := m.nextID(), ""
	if n := len(m.otherTenants); n > 0 {
		guest = m.otherTenants[n-1]
	}
	what := rapid.SampledFrom([]*limpetv1.Command{
		{Kind: &limpetv1.Command_RecordAct{RecordAct: &limpetv1.RecordAct{TenantId: testTenant, Actor: "ops", Action: "token create"}}},
		{Kind: &limpetv1.Command_KeepToken{KeepToken: &limpetv1.KeepToken{TenantId: testTenant, TokenId: m.nextID(), Role: "sdk", Ttl: int64(time.Hour), ActorTenantId: testTenant, Actor: "ops"}}},
		{Kind: &limpetv1.Command_RevokeToken{RevokeToken: &limpetv1.RevokeToken{TenantId: testTenant, TokenId: m.nextID(), Remaining: int64(time.Hour), Actor: "ops"}}},
		{Kind: &limpetv1.Command_PutKey{PutKey: &limpetv1.PutKey{Id: "k1", Private: []byte{2}, Public: []byte{3}}}},
		{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{TenantId: m.nextID(), ClusterId: "c2"}}},
		{Kind: &limpetv1.Command_PutTenant{PutTenant: &limpetv1.PutTenant{TenantId: tenant, Name: tenant, Create: true, ActorTenantId: testTenant}}},
		{Kind: &limpetv1.Command_DeleteTenant{DeleteTenant: &limpetv1.DeleteTenant{TenantId: guest, ActorTenantId: testTenant}}},
		{Kind: &limpetv1.Command_RaiseLevel{RaiseLevel: &limpetv1.RaiseLevel{Level: state.NewestLevel}}},
	}).Draw(m.rt, "what")
	m.applyAndCompare(what, func() modelAnswer {
		if what.GetBootstrap() != nil {
			return repeatedAnswer("c1") // the cluster already exists
		}
		if what.GetRaiseLevel() != nil {
			return repeatedAnswer() // the cluster already has this level
		}
		if what.GetPutTenant() != nil {
			m.otherTenants = append(m.otherTenants, tenant)
			return acceptedAnswer(tenant)
		}
		if what.GetDeleteTenant() != nil {
			if guest == "" {
				return refusedAnswer(fsm.CodeNotFound)
			}
			m.otherTenants = m.otherTenants[:len(m.otherTenants)-1]
			return acceptedAnswer(guest)
		}
		return acceptedAnswer()
	}, "%v", what)
}
