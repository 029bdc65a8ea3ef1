package propose

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/compress"
	"github.com/limpet-dev/limpet/cluster/forward"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// maxInFlight limits how many entries are proposed but not yet committed. It must stay far below the number of entries
// that stay in the log after a snapshot; logstore.TrailingEntries has the reason.
const maxInFlight = 4

// Log is the replicated log.
type Log interface {
	// Append proposes an entry. It does not wait for the commit.
	Append(data []byte) Pending
}

// Pending is an entry that was proposed.
type Pending interface {
	// Wait blocks until the entry is committed and applied at this node, or ctx ends. After an error, the entry may
	// still be committed later.
	Wait(ctx context.Context) error
	// Index returns the entry's index in the log. It is valid after Wait has returned nil.
	Index() uint64
	// LastSeq returns [fsm.Outcome.LastSeq] of the entry. It is valid after Wait has returned nil. ok is false if the
	// state machine has stopped and did not apply the entry.
	LastSeq() (seq state.Seq, ok bool)
}

// Speculation is the result of executing an entry on the leader before the entry is proposed. The state machine is
// deterministic. So a node that applies Data to the state of the instant From gets the same View and Outcome.
type Speculation struct {
	Data    []byte        // the encoded entry
	From    state.Instant // the instant of the state before the entry
	View    state.View    // the state after the entry
	Outcome fsm.Outcome
}

// Config contains the dependencies and callbacks of a [Proposer]. All functions except Applied may be nil. Run, Collect
// and Enqueue call them from their goroutines, so they must not block.
type Config struct {
	Log Log
	// Head is the state after all committed entries. The proposer modifies it, so the caller must not use it
	// afterwards.
	Head  *fsm.Machine
	Clock *Clock
	// MaxWaiting limits the number of commands in the queue.
	MaxWaiting int
	// Applied returns a frozen view of the committed state.
	Applied func() state.View
	// Decide adds commands to an entry that follow from the state after its other commands, for example assignments of
	// tasks. The cursor says where the previous call stopped. Decide is called again until it returns the zero cursor.
	Decide func(*fsm.Draft, state.Cursor) state.Cursor

	// Speculated receives the expected result of each entry before the entry is proposed.
	Speculated func(Speculation)
	// Committed receives the index of a committed entry if no later entry is in flight.
	Committed func(index uint64)
	// CommitTime receives the time from the proposal to the commit of each entry.
	CommitTime clusterapi.Observer

	// Memory returns the memory use of this node. If it is nil, this node's memory is ignored.
	Memory func() clusterapi.Memory
	// Saturated makes the leader start saturated. Set it if the previous leader was saturated when it ended.
	Saturated bool
	// Disk returns statistics about this node's writes to the log.
	Disk func() clusterapi.DiskHealth
	// SaturationChanged is called when saturation begins and ends, with the average number of runs that end per second.
	SaturationChanged func(saturated bool, endsPerSecond float64)
	// Refused receives the number of runs that a saturated leader has just refused.
	Refused func(runs int)
}

// Proposer is the only writer of the log during one leadership. It combines the commands of all nodes into entries, and
// executes each entry before it proposes it. For that, it has its own copy of the state, the head, which is ahead of
// the committed state by the entries in flight. So the scheduler sees the effects of commands that aren't committed
// yet, and a new run and its first assignment fit into one entry.
//
//	Enqueue --> queue --> Run --> Log.Append --> inFlight --> Collect
//	                       |                                     |
//	                       +<------- the entry is committed -----+
//
// # Steps
//
//  1. Enqueue refuses work for which a node has no memory ([memoryGuard]), and new runs beyond the budget of a
//     saturated leader ([loadControl]). It puts the other commands into the queue.
//  2. Run waits until there is work: a queued command, an unfinished pass of the scheduler, or a reason for an empty
//     entry (cluster_time.go). Then it waits for the right moment; see waitBeforeNextEntry and [pacer].
//  3. Run takes a batch from the queue and applies it to the head. Config.Decide adds the commands that follow from the
//     new state, such as assignments.
//  4. Run passes the result to Config.Speculated, so that this node needn't execute the entry a second time. It appends
//     the entry to the log, and doesn't wait for the commit.
//  5. Collect waits for the commits in the order of the log. It reports the times to the pacer and to the load control,
//     and makes room for the next entry.
//
// The proposer answers no callers. Each node answers its own callers when it applies the entry.
//
// Each entry costs every node a disk write, whatever its size. With 64 callers, four small entries in flight used 1.7
// times the processor time of one. So only large entries are proposed while another entry is in flight.
//
// # Invariants
//
//   - The committed state after an entry equals the head after that entry. Collect checks this with LastSeq.
//   - After an error, the outcome of an entry is unknown, so the head may be wrong. The caller must stop both Run and
//     Collect, and the next leadership needs a new Proposer with a new head.
//   - A request id is queued or in flight at most once. A duplicate is dropped, and uses no budget.
//   - A refused command has no effects. So saturation and lack of memory never refuse a command that may be committed
//     already: a queued one, a resent one, or one whose request id is in the state.
//   - Stamps increase strictly, so an instant identifies an entry.
//
// # Goroutines and locks
//
// Run and Collect each need a goroutine. Only Run uses head, view, cursor, packer and Config.Clock. Any goroutine may
// call the other exported methods. queue, loadControl and memory each have a mutex for their own fields, and no
// goroutine holds two of them at once.
type Proposer struct {
	cfg         Config
	queue       *queue
	head        *fsm.Machine
	view        state.View   // view of the state in head, which changes with head
	cursor      state.Cursor // position at which the next call of Decide continues
	loadControl *loadControl
	memory      memoryGuard
	pacer       *pacer
	packer      compress.Packer

	inFlightSlots chan struct{} // contains one element for each entry in flight
	slotFreed     chan struct{} // capacity 1; signals that an entry is no longer in flight
	// emptyEntryRequested requests an entry even without commands.
	emptyEntryRequested atomic.Bool
	inFlight            chan proposal // the entries in flight, in the order of the log
	newestInstant       atomic.Int64  // instant of the newest proposed entry
	parkedDue           atomic.Int64  // see SetParkedDue
}

// proposal is a log entry that was proposed and is not committed yet.
type proposal struct {
	Pending

	batch      commandBatch // the queued commands in the entry
	lastSeq    state.Seq    // sequence number of the entry's last result, as computed in advance
	proposedAt time.Time
}

// errSpeculation means that a committed entry had another result than the one that the proposer computed before it
// proposed the entry.
const errSpeculation = clusterapi.SentinelError("a committed entry had another result than its speculative execution")

// New creates the proposer for a new leadership. It proposes nothing before Run is called.
func New(cfg Config) *Proposer {
	p := &Proposer{
		cfg:           cfg,
		queue:         newQueue(cfg.MaxWaiting),
		head:          cfg.Head,
		view:          cfg.Head.Peek(),
		pacer:         newPacer(),
		inFlightSlots: make(chan struct{}, maxInFlight),
		slotFreed:     make(chan struct{}, 1),
		inFlight:      make(chan proposal, maxInFlight),
	}
	p.memory.ownMemory = cfg.Memory
	// The cluster time has stood still without a leader, so only a new entry shows how far the dates of timers are away.
	p.emptyEntryRequested.Store(p.view.StoredTotal().Timers > 0)
	p.loadControl = newLoadControl(&p.cfg, p.view.Counts(), time.Now())
	p.newestInstant.Store(int64(cfg.Head.Stamp().Instant))
	return p
}

// Propose queues a command of the leader itself. The command is lost if the queue is full, or if the leadership ends
// before the command is committed.
func (p *Proposer) Propose(cmd fsm.Command) {
	if len(cmd.GetRequestId()) == 0 {
		cmd.RequestId = forward.NewRequestID()
	}
	p.queue.put([]forward.Offer{{Command: cmd}})
}

// Newest returns the instant of the newest proposed entry. An instant is a cluster time that identifies one entry. A
// linearizable read must wait until this entry is applied.
func (p *Proposer) Newest() state.Instant { return state.Instant(p.newestInstant.Load()) }

// StartTime returns the cluster time, including the time in which earlier leaders have written no entry. It must be called
// before Run.
func (p *Proposer) StartTime() state.Instant { return p.cfg.Clock.Now() }

// Run proposes entries until ctx ends or an entry cannot be encoded.
func (p *Proposer) Run(ctx context.Context) error {
	undecided := true // Decide has not seen the initial state yet
	for {
		if !undecided {
			if err := p.awaitWork(ctx); err != nil {
				return err
			}
		}
		if err := p.waitBeforeNextEntry(ctx); err != nil {
			return err
		}
		// The send never blocks: only this goroutine sends, and waitBeforeNextEntry has waited for space.
		p.inFlightSlots <- struct{}{}
		var err error
		if undecided, err = p.proposeNext(undecided); err != nil {
			return err
		}
	}
}

// awaitWork blocks until a command is queued, the state needs an entry (see nextIdleEntry), or an empty entry is requested.
// It also returns after SetParkedDue, so that the next call waits for the new time.
func (p *Proposer) awaitWork(ctx context.Context) error {
	if !p.queue.empty() {
		return nil
	}
	var timerDue <-chan time.Time
	parkedDue := p.parkedDue.Load()
	if next, ok := nextIdleEntry(p.view, state.Instant(parkedDue)); ok {
		timer := time.NewTimer(next.Sub(p.cfg.Clock.Now()))
		defer timer.Stop()
		timerDue = timer.C
	}
	for {
		select {
		case <-p.queue.wake:
			if !p.queue.empty() || p.emptyEntryRequested.Load() || p.parkedDue.Load() != parkedDue {
				return nil
			}
		case <-timerDue:
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// waitBeforeNextEntry blocks until the next entry should be made: when no other entry is in flight, or when the queued
// commands fill a large entry and fewer than maxInFlight entries are in flight. Each entry costs every node a disk
// write and several messages, whatever its size, so commands share entries.
func (p *Proposer) waitBeforeNextEntry(ctx context.Context) error {
	for len(p.inFlightSlots) > 0 && (len(p.inFlightSlots) == maxInFlight || !p.queue.hasLargeBatch()) {
		select {
		case <-p.slotFreed:
		case <-p.queue.wake:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return p.awaitMoreCommands(ctx)
}

// awaitMoreCommands lets the next entry wait until most callers have sent their next commands. The pacer determines the
// number of commands and the maximum time.
func (p *Proposer) awaitMoreCommands(ctx context.Context) error {
	wantedCommands, maxWait := p.pacer.batchTarget()
	if wantedCommands == 0 || len(p.inFlightSlots) > 0 || p.queue.empty() {
		return nil
	}
	var timeout <-chan time.Time
	for p.queue.len() < wantedCommands {
		if timeout == nil {
			timer := time.NewTimer(maxWait)
			defer timer.Stop()
			timeout = timer.C
		}
		select {
		case <-p.queue.wake:
		case <-timeout:
			p.pacer.recordWait(false)
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	p.pacer.recordWait(true)
	return nil
}

// proposeNext makes and proposes one entry. The caller must have added an element to inFlightSlots. If there is nothing
// to propose, proposeNext only removes this element. undecided means that Decide must be called even if no command is
// queued. If more is true, Decide has not finished, and the caller must call proposeNext again at once.
func (p *Proposer) proposeNext(undecided bool) (more bool, err error) {
	batch := p.queue.takeBatch()
	emptyEntryWanted := p.emptyEntryRequested.Swap(false)
	needsEntry := len(batch.cmds) > 0 || emptyEntryWanted || p.isIdleEntryDue()
	if !needsEntry && (!undecided || !p.hasDecision()) {
		<-p.inFlightSlots
		return p.cursor != state.Cursor{}, nil
	}
	from := p.head.Stamp().Instant
	stamp := p.cfg.Clock.Stamp()
	draft := p.head.Draft(stamp)
	p.addCommands(draft, &batch)
	if p.cfg.Decide != nil {
		p.cursor = p.cfg.Decide(draft, p.cursor.AfterChange())
	}
	data, err := p.packer.Encode(draft.Entry())
	if err != nil {
		return false, fmt.Errorf("propose %d commands: %w", draft.Len(), err)
	}
	batch.data = nil // the commands are in the encoded entry now
	outcome := draft.Outcome()
	p.queue.forgetOutdated(outcome.Results)
	p.loadControl.recordEntry(endedRuns(outcome.Effects), batch.oldestWait, p.view.Counts(), time.Now())
	if p.cfg.Speculated != nil {
		p.cfg.Speculated(Speculation{Data: data, From: from, View: p.head.View(), Outcome: outcome})
	}
	p.newestInstant.Store(int64(stamp.Instant))
	pending := p.cfg.Log.Append(data)
	p.inFlight <- proposal{Pending: pending, batch: batch, lastSeq: outcome.LastSeq(), proposedAt: time.Now()}
	return p.cursor != state.Cursor{}, nil
}

const (
	// maxDraftTime limits how long the leader adds commands to an entry. The limit applies to commands that start runs,
	// and separately to all others. A command of a few bytes can create a thousand task runs, and no other entry is
	// made meanwhile.
	maxDraftTime = 100 * time.Millisecond
	// commandsPerTimeCheck is the number of commands that are added between two checks of the time.
	commandsPerTimeCheck = 8
)

// addCommands adds the commands of a batch to the entry. If the time limit is reached, the remaining commands leave the
// batch and return to the front of the queue. At the back, newer commands would overtake them again and again.
func (p *Proposer) addCommands(draft *fsm.Draft, batch *commandBatch) {
	firstNewRun, end := batch.ordinaryCount, len(batch.cmds)
	ordinaryAddedEnd := p.addUntilTimeLimit(draft, batch, 0, firstNewRun)
	newRunsAddedEnd := p.addUntilTimeLimit(draft, batch, firstNewRun, end)
	p.queue.putBack(&p.queue.newRuns, batch, newRunsAddedEnd, end)
	p.queue.putBack(&p.queue.ordinaryCommands, batch, ordinaryAddedEnd, firstNewRun)
	batch.cmds = slices.Delete(batch.cmds[:newRunsAddedEnd], ordinaryAddedEnd, firstNewRun)
}

// addUntilTimeLimit adds batch.cmds[from:to] to the entry, but stops after maxDraftTime. It returns the end of the
// range that it has added.
func (p *Proposer) addUntilTimeLimit(draft *fsm.Draft, batch *commandBatch, from, to int) (end int) {
	began := time.Now()
	for at := from; at < to; {
		if at > from && time.Since(began) > maxDraftTime {
			return at
		}
		next := p.completeSettings(batch, at, min(at+commandsPerTimeCheck, to))
		draft.AddEncoded(batch.cmds[at:next], batch.data[at:next])
		at = next
	}
	return to
}

// completeSettings returns the end of the range of commands, beginning at from, that can be added to the entry in one
// step. A command that changes only some settings needs the current values of the others, and the commands before it
// may change them. So such a command must be the first in its step. completeSettings fills in the values that it needs.
func (p *Proposer) completeSettings(batch *commandBatch, from, to int) (end int) {
	for i := from; i < to; i++ {
		put := batch.cmds[i].GetPutSettings()
		if len(put.GetChanged()) == 0 {
			continue
		}
		if i > from {
			return i
		}
		current := p.view.Settings()
		completed := proto.CloneOf(batch.cmds[i])
		completed.Kind = &limpetv1.Command_PutSettings{PutSettings: current.Complete(put)}
		batch.cmds[i], batch.data[i] = completed, nil
	}
	return to
}

// hasDecision reports whether Decide would add commands to an entry without other commands. If not, the next call of
// Decide continues where this call stopped.
func (p *Proposer) hasDecision() bool {
	if p.cfg.Decide == nil {
		return false
	}
	draft := p.head.Clone().Draft(state.Stamp{Instant: p.cfg.Clock.Now(), Wall: p.head.Stamp().Wall})
	next := p.cfg.Decide(draft, p.cursor)
	if draft.Len() > 0 {
		return true
	}
	p.cursor = next
	return false
}

// Collect waits for the entries in flight, in order, until ctx ends or an entry fails. An error ends the leadership.
func (p *Proposer) Collect(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case entry := <-p.inFlight:
			if err := entry.Wait(ctx); err != nil {
				return fmt.Errorf("commit an entry: %w", err)
			}
			if seq, ok := entry.LastSeq(); ok && seq != entry.lastSeq {
				return fmt.Errorf("%w: seq %d, not %d", errSpeculation, seq, entry.lastSeq)
			}
			p.finishEntry(&entry)
		}
	}
}

// finishEntry reports the commit of an entry, and makes room for the next entry.
func (p *Proposer) finishEntry(entry *proposal) {
	if p.cfg.Committed != nil && len(p.inFlight) == 0 {
		p.cfg.Committed(entry.Index())
	}
	batch := &entry.batch
	commitTime := time.Since(entry.proposedAt)
	p.cfg.CommitTime.Observe(commitTime)
	p.pacer.recordCommit(len(batch.cmds), p.queue.len(), commitTime)
	p.queue.forgetRequestIDs(batch.cmds)

	// Each report has spent its own time in the queue, and then the same time in the entry.
	now := time.Now()
	totalReportTime := batch.totalReportWait + time.Duration(batch.reports)*now.Sub(batch.takenAt)
	p.loadControl.recordCommit(batch.reports, totalReportTime, now)

	<-p.inFlightSlots
	signal(p.slotFreed)
}
