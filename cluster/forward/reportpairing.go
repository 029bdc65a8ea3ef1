package forward

import (
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm"
)

// startHoldTime is how long the report of a task's start is held back before it is sent. The SDKs begin the task
// without waiting for the answer, so the only effect is that the start is visible later.
const startHoldTime = 5 * time.Millisecond

// reportPairing merges the report of a task's start with the report of its end, so that a short task needs only one log
// entry. The leader's answer to the end report also answers the start report, whichever report comes first.
type reportPairing struct {
	// heldStarts contains the start reports that are held back, oldest first. It may also contain reports that were
	// released in the meantime.
	heldStarts []heldStart
	// commandByAttempt maps an attempt to the waiting command with its end report, or to the held start report.
	commandByAttempt map[fsm.Attempt]*pendingCommand
}

type heldStart struct {
	*pendingCommand

	releaseAt time.Time
}

func newReportPairing() reportPairing {
	return reportPairing{commandByAttempt: map[fsm.Attempt]*pendingCommand{}}
}

// reportedAttempt returns the kind of a report and its attempt. A report without an attempt number (-1) can't be
// paired, because its attempt is known only when it is applied.
func reportedAttempt(cmd fsm.Command) (what fsm.Report, attempt fsm.Attempt) {
	if what, attempt = fsm.ReportOf(cmd); attempt.Number < 0 {
		return fsm.NoReport, fsm.Attempt{}
	}
	return what, attempt
}

// pairAction determines whether a new command is sent at once, held back, or merged into another command.
type pairAction int

const (
	sendNow  pairAction = iota // send it
	holdBack                   // send it after startHoldTime, unless the end of the task is reported before
	merge                      // don't send it, because its caller gets the answer to another command
)

// pairCommand decides whether a new command is sent now, held back, or merged into another command. If the result is
// sendNow, the caller must send the command. If the command is the end report of a held start report, pairCommand
// merges the start report into it and returns the start report too.
func (p *reportPairing) pairCommand(w *pendingCommand, at time.Time) (pairAction, *pendingCommand) {
	what, attempt := reportedAttempt(w.cmd)
	before := p.commandByAttempt[attempt]
	switch {
	case what == fsm.Start && before != nil:
		for before.mergedReport != nil {
			before = before.mergedReport
		}
		before.mergedReport, w.mergedInto = w, before
		return merge, nil
	case what == fsm.Start:
		w.isHeld = true
		p.commandByAttempt[attempt] = w
		p.heldStarts = append(p.heldStarts, heldStart{w, at.Add(startHoldTime)})
		return holdBack, nil
	case what == fsm.End && before == nil:
		p.commandByAttempt[attempt] = w
	case what == fsm.End && before.isHeld:
		p.commandByAttempt[attempt] = w
		before.isHeld, before.mergedInto, w.mergedReport = false, w, before
		return sendNow, before
	}
	return sendNow, nil
}

// forgetAttempt removes a command from commandByAttempt, because it has ended or is no longer held back.
func (p *reportPairing) forgetAttempt(w *pendingCommand) {
	if _, attempt := reportedAttempt(w.cmd); p.commandByAttempt[attempt] == w {
		delete(p.commandByAttempt, attempt)
	}
}

// timeUntilDue returns how long it takes until the next held report must be sent. It returns a negative duration if no
// report is held.
func (p *reportPairing) timeUntilDue(at time.Time) time.Duration {
	if len(p.heldStarts) == 0 {
		return neverDue
	}
	return max(0, p.heldStarts[0].releaseAt.Sub(at))
}

// releaseStartsBefore returns the held start reports that must be sent before a command, and stops holding them back.
// Subscribers of a run must see the start of a task before its output.
func (p *reportPairing) releaseStartsBefore(cmd fsm.Command) (list []*pendingCommand) {
	for _, c := range cmd.GetPutChunks().GetChunks() {
		for _, w := range p.heldStarts {
			if s := w.cmd.GetReportStarted(); w.isHeld && !w.isFinished && s.GetTaskRunId() == c.GetTaskRunId() && s.GetTenantId() == cmd.GetPutChunks().GetTenantId() {
				list = append(list, p.stopHolding(w.pendingCommand))
			}
		}
	}
	return list
}

// stopHolding stops holding back a start report, and returns the report.
func (p *reportPairing) stopHolding(w *pendingCommand) *pendingCommand {
	w.isHeld = false
	p.forgetAttempt(w)
	return w
}

// releaseDueStarts returns the start reports that were held back for long enough, and stops holding them back.
func (p *reportPairing) releaseDueStarts(at time.Time) (list []*pendingCommand) {
	n := 0
	for n < len(p.heldStarts) && !p.heldStarts[n].releaseAt.After(at) {
		if w := p.heldStarts[n].pendingCommand; w.isHeld && !w.isFinished {
			list = append(list, p.stopHolding(w))
		}
		n++
	}
	p.heldStarts = slices.Delete(p.heldStarts, 0, n)
	return list
}
