package forward

import (
	"context"
	"crypto/rand"
	"fmt"
	"math"
	"runtime"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

const (
	// Forever lets [Forwarder.Propose] wait without a limit.
	Forever = time.Duration(math.MaxInt64)

	requestIDSize = 16
	maxBatchBytes = 1 << 20
	// refusalPause is how long the forwarder sends nothing after a refusal, or after a failed attempt to reach a
	// leader. A saturated leader refuses only new runs, so its refusals cause no pause.
	refusalPause = 50 * time.Millisecond
	pollInterval = 100 * time.Millisecond
	// expiryInterval is the minimum pause between two checks for callers that have waited for their maximum time. So a
	// caller may get its timeout error this much too late.
	expiryInterval = 10 * time.Millisecond
)

const (
	errEmptyCommand   = clusterapi.SentinelError("the command is empty")
	errTooLarge       = clusterapi.SentinelError("the command is too large")
	errUnknownCommand = clusterapi.SentinelError(
		"propose: the version of the leader does not support this command: upgrade all nodes")
)

// Route is the current way to the leader: the proposer of this node, or a connection to another node. Routes must be
// comparable. When the route changes, all commands that were sent over the old one may be lost.
type Route interface {
	// Send sends commands and returns those that were refused at once. After an error, any of them may have been lost.
	Send(batch []Offer) ([]Refusal, error)
}

// Offer is a command on its way to the leader.
type Offer struct {
	Command fsm.Command
	Data    []byte // encoded Command; nil if the leader created the command itself
	// Resent is true if the command was sent before, perhaps to another leader. Then it may be in the log already, so a
	// refusal must not claim that it had no effect.
	Resent bool
}

// Refusal lists commands that the leader did not accept, or that were sent to a node that is not the leader.
type Refusal struct {
	Reason limpetv1.PeerRefused_Reason
	IDs    []string      // the request ids
	After  time.Duration // when to try again, if Reason is SATURATED
	// Memory is set if Reason is SATURATED because a node is short of memory.
	Memory *clusterapi.MemoryError
}

// Load contains what a follower knows about the leader's load.
type Load struct {
	Saturated bool  // whether the leader has refused new runs in the last second
	Refused   int64 // number of calls that this node has refused on behalf of the leader
	Repeats   int64 // how often commands were sent again because their results were overdue, see Config.ResendAfter
}

// Config contains the settings of a [Forwarder], and the functions that connect it to its node.
type Config struct {
	// Find returns the current route to the leader, or nil if no leader is known.
	Find func(context.Context) Route
	// WasApplied reports whether the state machine has already applied a command. The forwarder never refuses such a
	// command because of a saturated leader. The function may be nil.
	WasApplied func(fsm.Command) bool
	// ResendAfter is the time after which a command without a result is sent again.
	ResendAfter time.Duration
	// MaxWaiting limits how many commands of this node may wait for their results.
	MaxWaiting int
}

// Forwarder takes the commands of this node's callers to the leader, and returns their results. It keeps each command
// until this node has applied it, and sends it again whenever it may have been lost. So a change of the leader causes
// no errors for callers. Repetitions are harmless, because the state machine recognizes request ids.
//
//	Propose --> unsent --> Run --> Route --> leader --> log --> this node applies the entry
//	   ^          ^                            |                              |
//	   |          +------- HandleRefusal <-----+                              |
//	   +---------------------------- Answer <---------------------------------+
//
// # Steps
//
//  1. Propose gives the command a request id, encodes it, and adds it to the pending commands. Callers with the same
//     request id share one command. The start report of a task is delayed briefly; see [reportPairing].
//  2. Run finds the current route to the leader, and sends the unsent commands in batches.
//  3. The leader returns only refusals, which HandleRefusal processes. Results don't cross the network.
//  4. This node applies the entry and calls Answer, which wakes the callers. So callers can read their own writes.
//
// A command without a result is sent again when the route changes, when a node refuses it because it isn't the leader
// or its queue is full, and after Config.ResendAfter. The node also calls ResendAll when the leader ends its duties,
// and when a snapshot may have skipped results.
//
// After a saturated leader has refused a run, the forwarder limits how many new runs it sends (package throttle). It
// refuses the others itself, so that they don't add to the leader's load. A refusal for lack of memory depends on the
// size of the command, so it doesn't throttle other calls.
//
// # Invariants
//
//   - Every caller gets exactly one answer: a result, an error, or a timeout.
//   - A command is kept until it is answered, or until its last caller has left. During an outage, callers arrive and
//     expire for hours, and their commands must not use more and more memory.
//   - ErrOverloaded and ErrClosed mean that the call had no effect. So a refusal for saturation or memory ends a call
//     only if the command was sent once. Otherwise, an earlier leader may have accepted it.
//   - If a report was merged into another one, both get the same answer. If the callers of the other report leave, the
//     merged one is sent. TestMergedReportsAreNeverLost checks this with random orders of events.
//   - New work may fill three quarters of each limit, so that existing work can finish when the limit is reached.
//
// # Goroutines and locks
//
// One goroutine (Run) sends all commands, and one timer ends the waits of all callers. A timer or a context for each
// call would cost more than the rest of the call.
//
// mu protects the fields from pending to nextExpiry, and the changing fields of each pendingCommand. The state machine
// holds its own lock when it calls Answer and ResendAll, so mu comes second and must never be held during a wait.
// Config.Find and Route.Send are called without mu. Config.WasApplied is called with it, and must not lock the state
// machine.
type Forwarder struct {
	cfg Config

	mu          sync.Mutex
	pending     pendingCommands
	closed      bool
	pauseUntil  time.Time // nothing is sent before this time
	runThrottle Throttle

	// expiryTimer ends the waits of callers that have waited for their maximum time. It is nil until it is needed.
	expiryTimer *time.Timer
	nextExpiry  time.Time // when expiryTimer fires; zero if it isn't set

	wake chan struct{} // capacity 1; makes Run check for commands at once
}

// New returns a forwarder. It sends commands only while Run is running.
func New(cfg Config) *Forwarder {
	return &Forwarder{cfg: cfg, pending: newPendingCommands(), wake: make(chan struct{}, 1)}
}

// Propose sends a command to the leader and waits for its result, for at most maxWait. If several callers propose the
// same request id, they all wait as long as the most patient one. After [clusterapi.ErrUnavailable], the command may
// still be applied.
func (f *Forwarder) Propose(ctx context.Context, maxWait time.Duration, cmd fsm.Command) (fsm.Result, error) {
	command, err := f.register(cmd, maxWait)
	if err != nil {
		return fsm.Result{}, fmt.Errorf("propose: %w", err)
	}
	select {
	case <-command.done:
		return command.result, command.err
	case <-ctx.Done():
	}
	f.mu.Lock()
	f.pending.dropCaller(command)
	f.mu.Unlock()
	select {
	case <-command.done: // the result arrived at the same time
		return command.result, command.err
	default:
		return fsm.Result{}, fmt.Errorf("propose: %w: %w", clusterapi.ErrUnavailable, context.Cause(ctx))
	}
}

func (f *Forwarder) register(cmd fsm.Command, maxWait time.Duration) (*pendingCommand, error) {
	if cmd.GetKind() == nil {
		return nil, errEmptyCommand
	}
	if len(cmd.GetRequestId()) == 0 {
		cmd.RequestId = NewRequestID()
	}
	if err := f.refuseIfThrottled(cmd); err != nil {
		return nil, err
	}
	data, err := proto.Marshal(cmd)
	if err != nil {
		return nil, fmt.Errorf("encode command: %w", err)
	}
	if len(data) > MaxCommandBytes {
		err := fmt.Errorf("the request has %d bytes, but the limit is %d: split it", len(data), MaxCommandBytes)
		return nil, clusterapi.Mark(err, errTooLarge)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed {
		return nil, clusterapi.ErrClosed
	}
	if err := f.checkLimits(cmd, len(data)); err != nil {
		return nil, err
	}
	command, wake := f.pending.add(string(cmd.GetRequestId()), cmd, data, time.Now())
	f.limitWait(command, maxWait)
	if wake {
		f.Wake()
	}
	return command, nil
}

// limitWait sets the time at which the caller's wait expires. If several callers wait for the same command, the latest
// time applies to all. The caller must hold mu.
func (f *Forwarder) limitWait(command *pendingCommand, maxWait time.Duration) {
	otherCallerWaitsForever := command.callers > 1 && command.expiresAt.IsZero()
	if maxWait == Forever || otherCallerWaitsForever {
		command.expiresAt = time.Time{}
		return
	}
	if until := time.Now().Add(maxWait); until.After(command.expiresAt) {
		command.expiresAt = until
	}
	if f.nextExpiry.IsZero() || command.expiresAt.Before(f.nextExpiry) {
		f.setExpiry(command.expiresAt)
	}
}

// setExpiry makes expiryTimer fire at the given time. The caller must hold mu.
func (f *Forwarder) setExpiry(at time.Time) {
	f.nextExpiry = at
	if f.expiryTimer == nil {
		f.expiryTimer = time.AfterFunc(time.Until(at), f.failTimedOutCalls)
		return
	}
	f.expiryTimer.Reset(time.Until(at))
}

// errTimedOut is returned to callers that have waited for maxWait.
var errTimedOut = fmt.Errorf("propose: %w: %w", clusterapi.ErrUnavailable, context.DeadlineExceeded)

// failTimedOutCalls returns an error to the callers whose waiting time is over, and sets the timer for the next one.
func (f *Forwarder) failTimedOutCalls() {
	f.mu.Lock()
	defer f.mu.Unlock()
	now := time.Now()
	f.nextExpiry = f.pending.removeTimedOutCallers(now, errTimedOut)
	if f.nextExpiry.IsZero() {
		return
	}
	// This check looks at all callers, so don't repeat it too soon.
	if earliest := now.Add(expiryInterval); f.nextExpiry.Before(earliest) {
		f.nextExpiry = earliest
	}
	f.setExpiry(f.nextExpiry)
}

// refuseIfThrottled refuses new runs if the leader would probably refuse them.
func (f *Forwarder) refuseIfThrottled(cmd fsm.Command) error {
	if !startsRootRuns(cmd) {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.runThrottle.Saturated(time.Now()) {
		return nil
	}
	if isRepetition := f.cfg.WasApplied != nil && f.cfg.WasApplied(cmd); isRepetition {
		return nil
	}
	// A command that waits already may have been applied, so it must not be refused.
	_, isPending := f.pending.byID[string(cmd.GetRequestId())]
	if isPending || f.runThrottle.Admit(time.Now()) {
		return nil
	}
	return &clusterapi.SaturatedError{After: f.runThrottle.RetryAfter()}
}

// InheritsSaturation reports whether this node should start saturated if it became the leader now, because the previous
// leader was saturated.
func (f *Forwarder) InheritsSaturation() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.runThrottle.InheritsSaturation(time.Now())
}

// Load returns what this node knows about the leader's load.
func (f *Forwarder) Load() Load {
	f.mu.Lock()
	defer f.mu.Unlock()
	return Load{
		Saturated: f.runThrottle.Saturated(time.Now()),
		Refused:   f.runThrottle.Refused(),
		Repeats:   f.pending.repeatCount,
	}
}

// NewRequestID returns a random id for a command. The same id connects the command with its result and with its
// repetitions.
func NewRequestID() []byte {
	id := make([]byte, requestIDSize)
	rand.Read(id)
	return id
}

// Answer passes the results of commands that this node has applied to the callers that wait for them. It doesn't block.
func (f *Forwarder) Answer(results []fsm.Result) {
	f.mu.Lock()
	defer f.mu.Unlock()
	acceptedCalls := f.pending.deliverResults(results)
	f.runThrottle.CountAccepted(acceptedCalls)
}

// ResendAll makes Run send all commands without a result again. It doesn't block.
func (f *Forwarder) ResendAll() {
	f.mu.Lock()
	f.pending.resendAll()
	f.mu.Unlock()
	f.Wake()
}

// Wake makes Run check at once for commands to send and for another route.
func (f *Forwarder) Wake() {
	select {
	case f.wake <- struct{}{}:
	default:
	}
}

// HandleRefusal processes a refusal of commands. Depending on the reason, it sends them again or returns an error to
// their callers.
func (f *Forwarder) HandleRefusal(r Refusal) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, id := range r.IDs {
		switch r.Reason {
		case limpetv1.PeerRefused_UNKNOWN_COMMAND:
			f.pending.failCommand(id, errUnknownCommand)
		case limpetv1.PeerRefused_SATURATED:
			if r.Memory != nil {
				// The leader may accept a smaller command, so don't throttle.
				f.pending.failIfSentOnce(id, fmt.Errorf("propose: %w", r.Memory))
				continue
			}
			f.runThrottle.CountRefusal(r.After, time.Now())
			f.pending.failIfSentOnce(id, fmt.Errorf("propose: %w", &clusterapi.SaturatedError{After: r.After}))
		case limpetv1.PeerRefused_NOT_LEADER, limpetv1.PeerRefused_OVERLOADED:
			f.pending.resend(id)
			f.pending.markRefused(id)
		default: // a reason that only newer versions know
			f.pending.resend(id)
		}
	}
	// A saturated leader refuses only new runs, so other commands need no pause.
	if r.Reason != limpetv1.PeerRefused_SATURATED {
		f.pauseUntil = time.Now().Add(refusalPause)
	}
}

// Close refuses new commands, and ends all waits with an error.
func (f *Forwarder) Close() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.closed = true
	f.pending.failAll(fmt.Errorf("propose: %w: the node is stopping", clusterapi.ErrUnavailable))
	if f.expiryTimer != nil {
		f.expiryTimer.Stop()
	}
}

// Run sends commands until ctx ends.
func (f *Forwarder) Run(ctx context.Context) {
	tick, pause := time.NewTicker(pollInterval), time.NewTimer(pollInterval)
	defer tick.Stop()
	defer pause.Stop()
	pauseEnds := time.Now().Add(pollInterval) // when the pause timer fires; zero if it has fired
	var route Route
	for {
		wait := f.timeUntilNextStep()
		waitEnds := time.Now().Add(wait)
		// Reset the timer only if necessary, because that can need a system call.
		if wait > 0 && (pauseEnds.IsZero() || waitEnds.Before(pauseEnds)) {
			pause.Reset(wait)
			pauseEnds = waitEnds
		}
		if wait > 0 || wait == neverDue {
			select {
			case <-ctx.Done():
			case <-f.wake:
			case <-tick.C:
			case <-pause.C:
				pauseEnds = time.Time{}
			}
		}
		if ctx.Err() != nil {
			return
		}
		// Yield, so that other runnable callers can add their commands to the same message.
		runtime.Gosched()
		route = f.sendNextBatch(ctx, route)
	}
}

// neverDue is returned by timeUntilNextStep if there is nothing to send.
const neverDue = time.Duration(-1)

// timeUntilNextStep returns how long Run must wait before the next step. It returns a negative duration if there is
// nothing to send.
func (f *Forwarder) timeUntilNextStep() time.Duration {
	f.mu.Lock()
	defer f.mu.Unlock()
	now, due := time.Now(), time.Duration(0)
	if len(f.pending.unsent) == 0 {
		due = f.pending.reportPairing.timeUntilDue(now)
		if due == neverDue {
			return neverDue
		}
	}
	return max(due, f.pauseUntil.Sub(now))
}

// sendNextBatch sends one batch of commands over the current route to the leader, and returns this route. previous is
// the result of the previous call. If the route has changed since then, all commands without a result are sent again.
func (f *Forwarder) sendNextBatch(ctx context.Context, previous Route) Route {
	now := time.Now()
	f.mu.Lock()
	f.pending.enqueueUnanswered(now.Add(-f.cfg.ResendAfter))
	// This is needed even without a leader, because it also removes reports whose callers have given up.
	f.pending.enqueueDueReports(now)
	idle := f.pending.clearUnsentIfIdle()
	f.mu.Unlock()
	if idle {
		return previous
	}
	route := f.cfg.Find(ctx)
	if route != previous {
		f.mu.Lock()
		f.pending.resendAll()
		f.mu.Unlock()
	}
	if route == nil {
		f.pauseSending()
		return nil
	}
	f.mu.Lock()
	var batch []Offer
	sentAt := time.Now()
	if !sentAt.Before(f.pauseUntil) {
		batch = f.pending.nextBatch(maxBatchBytes, sentAt)
	}
	f.mu.Unlock()
	if len(batch) == 0 {
		return route
	}
	refusals, err := route.Send(batch)
	if err != nil {
		f.pauseSending()
		// nil makes the next route count as a new one, so that everything is sent again.
		return nil
	}
	if now := time.Now(); now.Sub(sentAt) >= pollInterval {
		f.mu.Lock()
		f.pending.markDelayed(sentAt, now)
		f.mu.Unlock()
	}
	for _, r := range refusals {
		f.HandleRefusal(r)
	}
	return route
}

// pauseSending stops sending for refusalPause, to avoid a busy loop while no leader can be reached.
func (f *Forwarder) pauseSending() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.pauseUntil = time.Now().Add(refusalPause)
}
