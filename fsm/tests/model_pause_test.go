package fsm_test

import (
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// modelPause is the pause of a workflow.
type modelPause struct {
	ttl        time.Duration // negative for no limit
	dropsCrons bool          // crons start no runs during the pause
}

// pauseRandomWorkflow pauses a workflow, changes the pause, or ends it.
func (m *model) pauseRandomWorkflow() {
	f := pick(m, m.flows, "workflow")
	if m.oneIn(2, "unpause") {
		m.setPause(f, nil)
		return
	}
	p := &modelPause{ttl: -1, dropsCrons: m.oneIn(2, "drop crons")}
	if m.oneIn(2, "with a limit") {
		p.ttl = time.Duration(m.draw(0, 20, "seconds")) * time.Second
	}
	m.setPause(f, p)
}

func (m *model) setPause(f *modelWorkflow, p *modelPause) {
	c := &limpetv1.PauseWorkflow{TenantId: testTenant, Workflow: f.name, Actor: "ops"}
	if p != nil {
		if c.Paused, c.DropCrons = true, p.dropsCrons; p.ttl >= 0 {
			c.QueueTtl = new(int64(p.ttl))
		}
	}
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_PauseWorkflow{PauseWorkflow: c}}, func() modelAnswer {
		switch {
		case f.latest == nil:
			return refusedAnswer(fsm.CodeNotFound)
		case p == nil && f.pause == nil:
			return repeatedAnswer(f.id)
		}
		f.pause = p
		for _, t := range m.tasks(func(t *modelTask) bool {
			return t.run.version.flow == f && t.run.onLostWhenDeleted == nil && t.status == state.Queued
		}) {
			if p != nil {
				m.pauseTask(t)
			} else if t.paused {
				m.queueTask(t)
			}
		}
		return acceptedAnswer(f.id)
	}, "pause %s: %+v", f.name, p)
}

// pauseTask keeps a queued task run from workers. The task run ends if it is queued for longer than the pause allows.
func (m *model) pauseTask(t *modelTask) {
	t.paused, t.deadline, t.patienceEnd, t.canOverflow = true, 0, 0, false
	if p := t.run.version.flow.pause; p.ttl >= 0 {
		t.deadline = max(1, t.queuedAt.Add(p.ttl))
	}
}
