package forward

import (
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm"
)

// startDelay is how long the report of a task's start is delayed before it is sent. The SDKs begin the task
// without waiting for the answer, so the only effect is that the start is visible later.
const startDelay = 5 * time.Millisecond

// reportPairing merges the report of a task's start with the report of its end, so that a short task needs only one log
// entry. The leader's answer to the end report also answers the start report, whichever report comes first.
type reportPairing struct {
	// delayedStarts contains the start reports that are delayed, oldest first. It may also contain reports that were
	// released in the meantime.
	delayedStarts []delayedStart
	// commandByAttempt maps an attempt to the waiting command with its end report, or to the delayed start report.
	commandByAttempt map[fsm.Attempt]*pendingCommand
}

type delayedStart struct {
	*pendingCommand

	releaseAt time.Time
}

func newReportPairing() reportPairing {
	return reportPairing{commandByAttempt: map[fsm.Attempt]*pendingCommand{}}
}

// reportedAttempt returns the kind of a report and its attempt. A report without an attempt number (-1) can't be
// paired, because its attempt is known only when it is applied.
func reportedAttempt(cmd fsm.Command) (kind fsm.Report, attempt fsm.Attempt) {
	kind, attempt = fsm.ReportOf(cmd)
	if attempt.Number < 0 {
		return fsm.NoReport, fsm.Attempt{}
	}
	return kind, attempt
}

// pairAction determines whether a new command is sent at once, delayed, or merged into another command.
type pairAction int

const (
	sendNow   pairAction = iota // send it
	sendLater                   // send it after startDelay, unless the end of the task is reported before
	merge                       // don't send it, because its caller gets the answer to another command
)

// pairCommand decides whether a new command is sent now, delayed, or merged into another command. If the result is
// sendNow, the caller must send the command. If the command is the end report of a delayed start report, pairCommand
// merges the start report into it and returns the start report too.
func (p *reportPairing) pairCommand(command *pendingCommand, at time.Time) (pairAction, *pendingCommand) {
	kind, attempt := reportedAttempt(command.cmd)
	earlier := p.commandByAttempt[attempt]
	switch {
	case kind == fsm.Start && earlier != nil:
		for earlier.mergedReport != nil {
			earlier = earlier.mergedReport
		}
		earlier.mergedReport, command.mergedInto = command, earlier
		return merge, nil
	case kind == fsm.Start:
		command.isDelayed = true
		p.commandByAttempt[attempt] = command
		p.delayedStarts = append(p.delayedStarts, delayedStart{command, at.Add(startDelay)})
		return sendLater, nil
	case kind == fsm.End && earlier == nil:
		p.commandByAttempt[attempt] = command
	case kind == fsm.End && earlier.isDelayed:
		p.commandByAttempt[attempt] = command
		earlier.isDelayed = false
		earlier.mergedInto, command.mergedReport = command, earlier
		return sendNow, earlier
	}
	return sendNow, nil
}

// forgetAttempt removes a command from commandByAttempt, because it has ended or is no longer delayed.
func (p *reportPairing) forgetAttempt(command *pendingCommand) {
	if _, attempt := reportedAttempt(command.cmd); p.commandByAttempt[attempt] == command {
		delete(p.commandByAttempt, attempt)
	}
}

// timeUntilDue returns how long it takes until the next delayed report must be sent. It returns a negative duration if no
// report is delayed.
func (p *reportPairing) timeUntilDue(at time.Time) time.Duration {
	if len(p.delayedStarts) == 0 {
		return neverDue
	}
	return max(0, p.delayedStarts[0].releaseAt.Sub(at))
}

// releaseStartsBefore returns the delayed start reports that must be sent before a command, and ends their delay.
// Subscribers of a run must see the start of a task before its output.
func (p *reportPairing) releaseStartsBefore(cmd fsm.Command) (list []*pendingCommand) {
	put := cmd.GetPutChunks()
	for i, chunk := range put.GetChunks() {
		if i > 0 && chunk.GetTaskRunId() == put.GetChunks()[i-1].GetTaskRunId() {
			continue
		}
		for _, report := range p.delayedStarts {
			start := report.cmd.GetReportStarted()
			isSameTask := start.GetTaskRunId() == chunk.GetTaskRunId() && start.GetTenantId() == put.GetTenantId()
			if report.isDelayed && !report.isFinished && isSameTask {
				list = append(list, p.endDelay(report.pendingCommand))
			}
		}
	}
	return list
}

// endDelay ends the delay of a start report, and returns the report.
func (p *reportPairing) endDelay(command *pendingCommand) *pendingCommand {
	command.isDelayed = false
	p.forgetAttempt(command)
	return command
}

// releaseDueStarts returns the start reports that were delayed for long enough, and ends their delay.
func (p *reportPairing) releaseDueStarts(at time.Time) (list []*pendingCommand) {
	n := 0
	for n < len(p.delayedStarts) && !p.delayedStarts[n].releaseAt.After(at) {
		if command := p.delayedStarts[n].pendingCommand; command.isDelayed && !command.isFinished {
			list = append(list, p.endDelay(command))
		}
		n++
	}
	p.delayedStarts = slices.Delete(p.delayedStarts, 0, n)
	return list
}
