package fsm_test

import (
	"slices"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// archive lets the shortest time pass after which finished runs can leave the state, and moves them to the history.
func (p *scenarioPlayer) archive() {
	p.apply(settingsCommand(&limpetv1.Settings{RetentionAge: 1}))
	p.advance(15 * time.Second)
	p.apply(settingsCommand(&limpetv1.Settings{}))
}

// latestRecords returns the latest record of each run in the history.
func (p *scenarioPlayer) latestRecords() (list []*state.Archived) {
	for _, a := range slices.Backward(p.history) {
		if !slices.ContainsFunc(list, func(later *state.Archived) bool { return later.Run.ID == a.Run.ID }) {
			list = append(list, a)
		}
	}
	return list
}

// pastRuns returns the whole history for a command, or nil if it is empty.
func (p *scenarioPlayer) pastRuns() *limpetv1.PastRuns {
	if len(p.history) == 0 || !p.m.Peek().Has(feature.RunRetries) {
		return nil
	}
	past := &limpetv1.PastRuns{ReadAt: int64(p.now)}
	for _, a := range p.latestRecords() {
		past.Records = append(past.Records, a.Encode(nil))
	}
	return past
}

// taskAtAnyAge returns the task run RUN.TASK from the state or the history.
func (p *scenarioPlayer) taskAtAnyAge(path string) *state.TaskRun {
	run, task, _ := strings.Cut(path, ".")
	v := p.m.Peek()
	if _, ok := v.Run(state.RunID(p.id(run))); !ok {
		for _, a := range p.latestRecords() {
			if i := slices.IndexFunc(a.Tasks, func(t *state.TaskRun) bool { return v.Task(t).Name == task }); i >= 0 && string(a.Run.ID) == p.id(run) {
				return a.Tasks[i]
			}
		}
	}
	return p.task(path)
}

// replayCommand returns the command for a line with the verb replay or retry. A retry offers all runs as children, of
// which the state machine must choose the right ones.
func (p *scenarioPlayer) replayCommand(verb string, args []string) fsm.Command {
	c := &limpetv1.ReplayTasks{TenantId: testTenant, KeepCompleted: verb == "retry", Past: p.pastRuns()}
	for _, a := range args {
		switch {
		case a == "latest":
			c.Latest = true
		case a == "restart":
			c.IfStateGone = limpetv1.IfStateGone_IF_STATE_GONE_RESTART
		case a == "continue":
			c.IfStateGone = limpetv1.IfStateGone_IF_STATE_GONE_CONTINUE
		case strings.Contains(a, "."):
			c.Ids = append(c.Ids, string(p.taskAtAnyAge(a).ID))
		default:
			c.Ids = append(c.Ids, p.id(a))
		}
	}
	if c.GetKeepCompleted() || p.m.Peek().Has(feature.KeptCalls) {
		for _, name := range sortedKeys(p.names) { // parents have the smaller IDs
			c.Children = append(c.Children, p.names[name])
		}
		slices.Sort(c.GetChildren())
	}
	return &limpetv1.Command{Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: c}}
}

// describeReplayed returns the task runs in the result of the last command, as RUN.TASK.
func (p *scenarioPlayer) describeReplayed() string {
	var names []string
	v := p.m.Peek()
	for _, id := range p.last.IDs {
		t := v.MustTaskRun(state.TaskRunID(id))
		names = append(names, p.nameOf(string(t.Run))+"."+v.Task(t).Name)
	}
	return strings.Join(names, " ")
}
