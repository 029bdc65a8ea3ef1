package scheduler

import (
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// DecideWithin is like Decide, but with the given limit of steps.
func DecideWithin(draft *fsm.Draft, from state.Cursor, steps int) (next state.Cursor) {
	return decide(draft, from, steps, nil)
}

// Heads returns the first task run of each cohort that a call of Decide examines with the given number of steps, if the
// previous call ended at from. A cohort contains the task runs with the same requirements. Heads also returns the last
// cohort, and whether no cohorts follow it.
func Heads(draft *fsm.Draft, from state.QueueHead, steps int) (heads []state.QueueHead, last state.QueueHead, end bool) {
	d := &decider{draft: draft, view: draft.View(), budget: budget{remainingSteps: steps}}
	return d.selectCohorts(from)
}

// Try adds a command to the draft as Decide does. It returns whether the command was accepted, and how many commands
// were counted.
func Try(draft *fsm.Draft, cmd fsm.Command) (taken bool, counted int) {
	d := &decider{draft: draft}
	taken = d.tryCommand(cmd)
	return taken, d.addedCommands
}
