package forward

import (
	"fmt"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

const initialBatchCapacity = 256

// pendingCommand is a command of this node that has no result yet, with the callers that wait for it.
type pendingCommand struct {
	id             string // request id
	cmd            fsm.Command
	encodedCommand []byte // encoded form of cmd

	done   chan struct{} // closed when result or err is set
	result fsm.Result
	err    error

	// The following fields are protected by Forwarder.mu.
	callers      int             // number of callers that wait for this command
	expiresAt    time.Time       // when the callers stop waiting; zero for never
	isUnsent     bool            // whether the command is in the list of commands to send
	isFinished   bool            // whether the command was answered or abandoned
	lastSentAt   time.Time       // when the command was last sent
	sendCount    int             // how often the command was sent
	isDelayed    bool            // whether it is a start report that is delayed, see reportPairing
	mergedReport *pendingCommand // a report that is not sent, because its callers get the answer to this command
	mergedInto   *pendingCommand // the command whose answer is also the answer to this one
}

// pendingCommands contains the commands of this node without a result, and those among them that must be sent. It is
// not safe for concurrent use.
type pendingCommands struct {
	byID          map[string]*pendingCommand
	unsent        []*pendingCommand // commands to send, in order
	reportPairing reportPairing     // delays commands that may not need to be sent
	transmissions []transmission    // the times at which commands were sent, oldest first; may contain ended commands
	totalBytes    int               // encoded size of all commands in byID
	endedUnsent   int               // number of ended commands in unsent
	// repeatCount is how often commands were sent again because their results were overdue.
	repeatCount int64
}

// transmission records when a command was sent.
type transmission struct {
	command *pendingCommand
	sentAt  time.Time
}

func newPendingCommands() pendingCommands {
	return pendingCommands{byID: map[string]*pendingCommand{}, reportPairing: newReportPairing()}
}

// add registers a command. If a command with the same request id is waiting already, add returns that command, and the
// caller shares its result. wake reports whether Run must wake up, to send the command or to set a timer for it.
func (t *pendingCommands) add(id string, cmd fsm.Command, data []byte, now time.Time) (_ *pendingCommand, wake bool) {
	if command, ok := t.byID[id]; ok {
		command.callers++
		return command, false
	}
	command := &pendingCommand{id: id, cmd: cmd, encodedCommand: data, done: make(chan struct{}), callers: 1}
	action, merged := t.reportPairing.pairCommand(command, now)
	if action == merge {
		return command, false
	}
	t.enqueue(t.reportPairing.releaseStartsBefore(cmd)...)
	t.register(command)
	if action == sendLater {
		// If other reports are delayed already, the forwarder has set its timer.
		return command, len(t.reportPairing.delayedStarts) == 1
	}
	if merged != nil {
		t.unregister(merged)
	}
	t.enqueue(command)
	return command, true
}

// enqueue adds commands to the list of commands to send.
func (t *pendingCommands) enqueue(list ...*pendingCommand) {
	for _, command := range list {
		command.isUnsent = true
	}
	t.unsent = append(t.unsent, list...)
}

func (t *pendingCommands) register(command *pendingCommand) {
	t.byID[command.id] = command
	t.totalBytes += len(command.encodedCommand)
}

func (t *pendingCommands) unregister(command *pendingCommand) {
	delete(t.byID, command.id)
	t.totalBytes -= len(command.encodedCommand)
}

// dropCaller records that a caller no longer waits for a command. If no caller is left, the command is abandoned.
func (t *pendingCommands) dropCaller(command *pendingCommand) {
	command.callers--
	if command.callers == 0 && !command.isFinished {
		t.abandon(command)
	}
}

// abandon removes a command without an answer. If another report was merged into the command, that report is sent now.
func (t *pendingCommands) abandon(command *pendingCommand) {
	command.isFinished = true
	merged := command.mergedReport
	if merged != nil {
		merged.mergedInto = command.mergedInto
	}
	if command.mergedInto != nil {
		command.mergedInto.mergedReport = merged
		return
	}
	t.unregister(command)
	t.reportPairing.forgetAttempt(command)
	if merged != nil {
		t.register(merged)
		t.enqueue(merged)
	}
	if command.isUnsent {
		t.endedUnsent++
		t.removeEndedUnsent()
	}
}

// removeEndedUnsent removes ended commands from the list of commands to send, if they are at least half of it. Without
// a leader, nothing else removes them.
func (t *pendingCommands) removeEndedUnsent() {
	if t.endedUnsent*2 < len(t.unsent) {
		return
	}
	t.unsent = slices.DeleteFunc(t.unsent, func(command *pendingCommand) bool { return command.isFinished })
	t.endedUnsent = 0
}

// deliverResults passes results to the callers that wait for them. It ignores the results of other nodes' commands.
// runs is the number of answered commands that start runs, which the leader has therefore accepted.
func (t *pendingCommands) deliverResults(results []fsm.Result) (runs int) {
	if len(t.byID) == 0 {
		return 0
	}
	for i := range results {
		if command, ok := t.byID[results[i].RequestID]; ok {
			if fsm.TraitsOf(command.cmd).Runs {
				runs++
			}
			command.result = results[i]
			t.deliverResult(command)
		}
	}
	return runs
}

// failCommand ends the wait for a command that no leader will accept.
func (t *pendingCommands) failCommand(id string, err error) {
	if command, ok := t.byID[id]; ok {
		command.err = err
		t.deliverResult(command)
	}
}

// markRefused records that a node did not accept a command that was sent to it. This transmission can't have added the
// command to the log, so sendCount must not include it.
func (t *pendingCommands) markRefused(id string) {
	if command, ok := t.byID[id]; ok {
		command.sendCount = max(0, command.sendCount-1)
	}
}

// failIfSentOnce ends the wait for a refused command, if the command was sent only once. Otherwise, another leader may
// have accepted it.
func (t *pendingCommands) failIfSentOnce(id string, err error) {
	if command, ok := t.byID[id]; ok && command.sendCount == 1 && !command.isUnsent {
		command.err = err
		t.deliverResult(command)
	}
}

// failAll ends all waits with err.
func (t *pendingCommands) failAll(err error) {
	for _, command := range t.byID {
		command.err = err
		t.deliverResult(command)
	}
}

// removeTimedOutCallers returns err to the callers whose waiting time is over. next is when the next caller's waiting
// time ends, or zero if no caller has a limit.
func (t *pendingCommands) removeTimedOutCallers(now time.Time, err error) (next time.Time) {
	var timedOut []*pendingCommand
	for _, command := range t.byID {
		for waiting := command; waiting != nil; waiting = waiting.mergedReport {
			switch {
			case waiting.expiresAt.IsZero():
			case waiting.expiresAt.After(now):
				if next.IsZero() || waiting.expiresAt.Before(next) {
					next = waiting.expiresAt
				}
			default:
				timedOut = append(timedOut, waiting)
			}
		}
	}
	for _, command := range timedOut {
		command.err = err
		t.abandon(command)
		close(command.done)
	}
	return next
}

// deliverResult removes a command and passes its result or error to its callers. Reports that were merged into the
// command get the same result.
func (t *pendingCommands) deliverResult(command *pendingCommand) {
	t.unregister(command)
	t.reportPairing.forgetAttempt(command)
	for answered := command; answered != nil; answered = answered.mergedReport {
		answered.isFinished, answered.result, answered.err = true, command.result, command.err
		close(answered.done)
	}
}

// nextBatch returns the next commands to send and records them as sent. It returns up to maxBytes bytes, but at least
// one command.
func (t *pendingCommands) nextBatch(maxBytes int, now time.Time) []Offer {
	batch := make([]Offer, 0, min(len(t.unsent), initialBatchCapacity))
	size, taken := 0, 0
	for _, command := range t.unsent {
		if !command.isFinished {
			if len(batch) > 0 && size+len(command.encodedCommand) > maxBytes {
				break
			}
			size += len(command.encodedCommand)
			command.isUnsent, command.lastSentAt = false, now
			offer := Offer{Command: command.cmd, Data: command.encodedCommand, Resent: command.sendCount > 0}
			batch = append(batch, offer)
			command.sendCount++
			t.transmissions = append(t.transmissions, transmission{command, now})
		}
		taken++
	}
	t.unsent = t.unsent[taken:]
	if len(t.unsent) == 0 {
		t.unsent, t.endedUnsent = nil, 0
	}
	return batch
}

// clearUnsentIfIdle reports whether no command waits for a result. If so, it also clears the list of commands to
// send, which can still contain abandoned commands.
func (t *pendingCommands) clearUnsentIfIdle() bool {
	if len(t.byID) > 0 {
		return false
	}
	t.unsent, t.endedUnsent = nil, 0
	return true
}

// enqueueDueReports adds the start reports that were delayed for startDelay to the list of commands to send.
func (t *pendingCommands) enqueueDueReports(now time.Time) {
	t.enqueue(t.reportPairing.releaseDueStarts(now)...)
}

// resend adds a command that was already sent to the list of commands to send.
func (t *pendingCommands) resend(id string) {
	if command, ok := t.byID[id]; ok && !command.isUnsent {
		t.enqueue(command)
	}
}

// resendAll enqueues all sent commands without a result, before the unsent ones.
func (t *pendingCommands) resendAll() {
	var unanswered []*pendingCommand
	for _, sent := range t.transmissions {
		if command := sent.command; !command.isFinished && !command.isUnsent {
			command.isUnsent = true
			unanswered = append(unanswered, command)
		}
	}
	t.unsent = append(unanswered, t.unsent...)
	t.transmissions = nil
}

// minBytesPerSecond is the lowest speed of a connection between nodes that [pendingCommand.extraResendTime] allows for.
const minBytesPerSecond = 256 << 10

// extraResendTime returns how much longer than a small command this one may stay unanswered before it is sent again.
// The command has to reach the leader and come back in the log. If it were sent again too early, the copies would fill
// a slow connection.
func (c *pendingCommand) extraResendTime() time.Duration {
	return time.Duration(len(c.encodedCommand)/minBytesPerSecond) * time.Second
}

// enqueueUnanswered enqueues commands that were last sent before the given time and have no result.
func (t *pendingCommands) enqueueUnanswered(before time.Time) {
	var notDue []transmission
	for len(t.transmissions) > 0 {
		sent := t.transmissions[0]
		command := sent.command
		// A transmission doesn't count if its command has ended, or was or will be sent again.
		if !command.isFinished && !command.isUnsent && command.lastSentAt.Equal(sent.sentAt) {
			if sent.sentAt.After(before) {
				break
			}
			if sent.sentAt.Add(command.extraResendTime()).After(before) {
				notDue = append(notDue, sent)
			} else {
				t.enqueue(command)
				t.repeatCount++
			}
		}
		t.transmissions = t.transmissions[1:]
	}
	switch {
	case len(notDue) > 0:
		t.transmissions = append(notDue, t.transmissions...)
	case len(t.transmissions) == 0:
		t.transmissions = nil
	}
}

// markDelayed changes the send time of commands from sent to now. The connection was busy with them until now, so their
// results can't be expected earlier.
func (t *pendingCommands) markDelayed(sent, now time.Time) {
	for i := len(t.transmissions) - 1; i >= 0 && t.transmissions[i].sentAt.Equal(sent); i-- {
		if command := t.transmissions[i].command; command.lastSentAt.Equal(sent) {
			command.lastSentAt = now
		}
		t.transmissions[i].sentAt = now
	}
}

const (
	// MaxCommandBytes is the maximum encoded size of a command.
	MaxCommandBytes = 16 << 20
	// maxWaitingBytes limits the total encoded size of the commands without a result at a node.
	maxWaitingBytes = 256 << 20
)

// LimitFor returns the part of limit that a command can use, where limit is the maximum number or size of waiting
// commands. Commands that start new work can use only three quarters of it. The rest is kept for reports and other
// commands that finish existing work.
func LimitFor(cmd fsm.Command, limit int) int {
	if fsm.TraitsOf(cmd).NewWork() {
		return max(1, limit/4*3)
	}
	return limit
}

// checkLimits returns an error if this node has no space for another command of size bytes. The caller must hold mu.
func (f *Forwarder) checkLimits(cmd fsm.Command, size int) error {
	count, bytes := len(f.pending.byID), f.pending.totalBytes
	if count < LimitFor(cmd, f.cfg.MaxWaiting) && bytes+size <= LimitFor(cmd, maxWaitingBytes) {
		return nil
	}
	return fmt.Errorf("%w: this node has %d with %d bytes; try again in a second, or use another node",
		clusterapi.ErrOverloaded, count, bytes)
}

// startsRootRuns reports whether the command starts only runs without a parent. A node may refuse such commands on
// behalf of a saturated leader. Only the leader can decide about events and child runs.
func startsRootRuns(cmd fsm.Command) bool {
	d := fsm.DemandOf(cmd)
	return d.Roots > 0 && d.Children == 0
}
