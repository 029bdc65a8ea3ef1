package sim

import (
	"context"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
)

// useSchedules creates two schedules for a workflow: a cron schedule, and one that fires once. The cron schedule
// exists for the duration stay. Meanwhile, useSchedules disables it for some time, and pauses the workflow for some
// time. The runs get metadata, which may be nil.
func (w *world) useSchedules(host, workflow string, metadata []byte, stay time.Duration) {
	call := func(op string, cmd *limpetv1.Command) bool {
		_, ok := w.proposeForOperator(host, op, cmd)
		return ok
	}
	cron, once := w.uuid(), w.uuid()
	if !call(history.OpPutSchedule, &limpetv1.Command{Kind: &limpetv1.Command_PutSchedules{PutSchedules: &limpetv1.PutSchedules{
		TenantId: tenant, Actor: "sim", Schedules: []*limpetv1.ScheduleSpec{
			{Id: cron, Workflow: workflow, Metadata: metadata, Name: cron, Cron: "*/2 * * * * *"},
			{Id: once, Workflow: workflow, Metadata: metadata, Due: time.Now().Add(stay / 3).UnixNano()},
		},
	}}}) {
		return
	}
	enable := func(on bool) {
		call(history.OpToggleSchedule, &limpetv1.Command{Kind: &limpetv1.Command_SetSchedules{SetSchedules: &limpetv1.SetSchedules{
			TenantId: tenant, Changes: []*limpetv1.ScheduleChange{{Id: cron, Enabled: &on}}, Actor: "sim",
		}}})
	}
	_ = sleep(w.ctx, stay/2)
	enable(false)
	_ = sleep(w.ctx, stay/8)
	enable(true)
	for _, paused := range []bool{true, false} {
		call(history.OpPauseWorkflow, pauseWorkflow(workflow, paused))
		_ = sleep(w.ctx, stay/8)
	}
	_ = sleep(w.ctx, stay/4)
	call(history.OpDeleteSchedule, &limpetv1.Command{Kind: &limpetv1.Command_DeleteSchedules{DeleteSchedules: &limpetv1.DeleteSchedules{
		TenantId: tenant, Ids: []string{cron}, Actor: "sim",
	}}})
}

// pauseWorkflow returns a command that pauses a workflow, or resumes it if paused is false. Cron schedules still start
// runs of a paused workflow, and a checker counts these runs.
func pauseWorkflow(workflow string, paused bool) *limpetv1.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_PauseWorkflow{PauseWorkflow: &limpetv1.PauseWorkflow{
		TenantId: tenant, Workflow: workflow, Paused: paused, Actor: "sim",
	}}}
}

// deleteCrons deletes the remaining cron schedules, because they would start runs forever, and resumes all paused
// workflows. Such schedules and pauses remain if a client received no answer to the call that should have ended them.
func (w *world) deleteCrons() {
	p := w.runningProcess("n1")
	if p == nil {
		return
	}
	var ids []string
	for _, x := range p.node.View().Schedules(tenant) {
		if x.Cron != "" {
			ids = append(ids, string(x.ID))
		}
	}
	ctx, cancel := context.WithTimeout(w.ctx, time.Second)
	defer cancel()
	for f := range p.node.View().Workflows(tenant) {
		if f.Pause != nil {
			_, _ = p.node.Propose(ctx, pauseWorkflow(f.Name, false)) // after an error, the next call of deleteCrons tries again
		}
	}
	if len(ids) == 0 {
		return
	}
	// The next call of deleteCrons repeats a failed deletion.
	_, _ = p.node.Propose(ctx, &limpetv1.Command{Kind: &limpetv1.Command_DeleteSchedules{DeleteSchedules: &limpetv1.DeleteSchedules{
		TenantId: tenant, Ids: ids, Actor: "sim",
	}}})
}
