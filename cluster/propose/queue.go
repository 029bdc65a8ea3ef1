package propose

import (
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/forward"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

const (
	maxEntryCommands = 4096
	maxEntryBytes    = 1 << 20
	maxQueueBytes    = 256 << 20

	largeEntryCommands = 1024
	largeEntryBytes    = 256 << 10
)

// queue stores commands until the leader puts them into an entry. It ignores a command whose request id is already
// queued or in flight. Commands that start runs have a lane of their own with lower priority, so that existing runs
// finish first.
type queue struct {
	maxCommands int
	wake        chan struct{} // capacity 1; wakes the proposer when commands were queued, or when it must make an empty entry

	mu               sync.Mutex
	ordinaryCommands commandLane         // commands that start no runs
	newRuns          commandLane         // commands that start runs
	bytes            int                 // encoded size of the commands in both lanes
	requestIDs       map[string]struct{} // request ids of commands that are queued or in flight
}

// commandLane is a FIFO queue of commands. It reuses its memory for later entries, up to a limit.
type commandLane struct {
	commands     []queuedCommand
	removedCount int // number of elements at the front of commands that moveTo has removed
}

func (l *commandLane) len() int { return len(l.commands) - l.removedCount }

func (l *commandLane) push(x queuedCommand) {
	if len(l.commands) == cap(l.commands) && l.removedCount > len(l.commands)/2 {
		l.commands = slices.Delete(l.commands, 0, l.removedCount)
		l.removedCount = 0
	}
	l.commands = append(l.commands, x)
}

type queuedCommand struct {
	cmd        fsm.Command
	data       []byte // encoded cmd; nil if the leader created the command itself
	size       int
	enqueuedAt time.Time // when the command was queued
}

// commandBatch contains the commands of one entry.
type commandBatch struct {
	cmds            []fsm.Command
	data            [][]byte    // encoded commands; nil elements are not encoded yet
	enqueuedAt      []time.Time // when each command was queued
	ordinaryCount   int         // number of commands that start no runs; they come first
	bytes           int
	takenAt         time.Time     // when the batch was removed from the queue
	oldestWait      time.Duration // how long the oldest command had been queued at that time
	reports         int           // number of commands that are reports of workers
	totalReportWait time.Duration // the times that all reports had been queued at that time, added up
}

// moveTo moves commands from the lane to a batch until the batch has maxCommands commands or maxBytes bytes. An empty
// batch gets at least one command, whatever its size.
func (l *commandLane) moveTo(b *commandBatch, maxCommands, maxBytes int) {
	for l.len() > 0 && len(b.cmds) < maxCommands && (len(b.cmds) == 0 || b.bytes+l.commands[l.removedCount].size <= maxBytes) {
		x := &l.commands[l.removedCount]
		b.cmds, b.data, b.enqueuedAt = append(b.cmds, x.cmd), append(b.data, x.data), append(b.enqueuedAt, x.enqueuedAt)
		b.bytes += x.size
		b.oldestWait = max(b.oldestWait, b.takenAt.Sub(x.enqueuedAt))
		if isReport(x.cmd) {
			b.reports++
			b.totalReportWait += b.takenAt.Sub(x.enqueuedAt)
		}
		*x = queuedCommand{} // lets the garbage collector free the command
		l.removedCount++
	}
	if l.len() == 0 {
		l.commands, l.removedCount = l.commands[:0], 0
		if cap(l.commands) > maxEntryCommands {
			l.commands = nil
		}
	}
}

func isReport(cmd fsm.Command) bool { return fsm.TraitsOf(cmd).Report != fsm.NoReport }

func newQueue(maxCommands int) *queue {
	return &queue{maxCommands: maxCommands, wake: make(chan struct{}, 1), requestIDs: map[string]struct{}{}}
}

// lenLocked returns the number of queued commands. The caller must hold mu.
func (q *queue) lenLocked() int { return q.ordinaryCommands.len() + q.newRuns.len() }

// put queues commands and returns the request ids of those that did not fit.
func (q *queue) put(offers []forward.Offer) (refused []string) {
	now := time.Now()
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, o := range offers {
		cmd := o.Command
		id := string(cmd.GetRequestId())
		if _, ok := q.requestIDs[id]; ok {
			continue
		}
		if q.lenLocked() >= forward.LimitFor(cmd, q.maxCommands) || q.bytes >= forward.LimitFor(cmd, maxQueueBytes) {
			refused = append(refused, id)
			continue
		}
		x := queuedCommand{cmd, o.Data, len(o.Data), now}
		if x.size == 0 {
			x.size = proto.Size(cmd)
		}
		q.requestIDs[id] = struct{}{}
		q.bytes += x.size
		if fsm.TraitsOf(cmd).Runs {
			q.newRuns.push(x)
		} else {
			q.ordinaryCommands.push(x)
		}
	}
	signal(q.wake)
	return refused
}

// takeBatch removes the commands for the next entry from the queue. If the queue isn't empty, the batch has at least
// one command. Commands that start runs get at least an eighth of the entry if they need it.
func (q *queue) takeBatch() commandBatch {
	q.mu.Lock()
	defer q.mu.Unlock()
	n := min(q.lenLocked(), maxEntryCommands)
	b := commandBatch{takenAt: time.Now()}
	if n == 0 {
		return b
	}
	b.cmds, b.data, b.enqueuedAt = make([]fsm.Command, 0, n), make([][]byte, 0, n), make([]time.Time, 0, n)
	kept, keptBytes := min(q.newRuns.len(), maxEntryCommands/8), 0
	if kept > 0 {
		keptBytes = max(maxEntryBytes/8, min(q.newRuns.commands[q.newRuns.removedCount].size, maxEntryBytes*7/8))
	}
	q.ordinaryCommands.moveTo(&b, maxEntryCommands-kept, maxEntryBytes-keptBytes)
	b.ordinaryCount = len(b.cmds)
	q.newRuns.moveTo(&b, maxEntryCommands, maxEntryBytes)
	q.bytes -= b.bytes
	return b
}

// putBack returns the commands b.cmds[from:to] to the front of the lane l, from which they were taken.
func (q *queue) putBack(l *commandLane, b *commandBatch, from, to int) {
	if from == to {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	back := make([]queuedCommand, 0, to-from+l.len())
	for i := from; i < to; i++ {
		x := queuedCommand{b.cmds[i], b.data[i], len(b.data[i]), b.enqueuedAt[i]}
		if x.size == 0 {
			x.size = proto.Size(x.cmd)
		}
		if isReport(x.cmd) {
			b.reports--
			b.totalReportWait -= b.takenAt.Sub(x.enqueuedAt)
		}
		q.bytes += x.size
		back = append(back, x)
	}
	l.commands, l.removedCount = append(back, l.commands[l.removedCount:]...), 0
}

// has reports whether a command with this request id is queued or in flight.
func (q *queue) has(id string) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	_, ok := q.requestIDs[id]
	return ok
}

func (q *queue) empty() bool { return q.len() == 0 }

// len returns the number of queued commands.
func (q *queue) len() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.lenLocked()
}

// size returns the total encoded size of the queued commands in bytes.
func (q *queue) size() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.bytes
}

// hasLargeBatch reports whether the queue contains enough commands to propose another entry while one is in flight.
func (q *queue) hasLargeBatch() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.lenLocked() >= largeEntryCommands || q.bytes >= largeEntryBytes
}

// forgetRequestIDs removes the request ids of a committed entry. From then on, the queue accepts commands with these
// ids again.
func (q *queue) forgetRequestIDs(cmds []fsm.Command) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, cmd := range cmds {
		delete(q.requestIDs, string(cmd.GetRequestId()))
	}
}

// forgetOutdated removes the request ids of commands that a new entry refuses because their expressions or heads have changed.
// Their nodes send them again with the same ids as soon as they have applied the entry, which can be before
// forgetRequestIDs. A new id would let a client's repeated call take effect twice.
func (q *queue) forgetOutdated(results []fsm.Result) {
	for i := range results {
		if no := results[i].Refusal; no != nil && (no.Why.Code == cause.VerdictOld || no.Why.Code == cause.HeadsOld) {
			q.mu.Lock()
			delete(q.requestIDs, results[i].RequestID)
			q.mu.Unlock()
		}
	}
}

// signal sends to a channel of capacity 1, unless a signal is pending.
func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// Enqueue adds commands to the queue. It returns the refused ones: commands that need memory while a node is short of
// it, new runs while the leader is saturated, and any command that does not fit into the queue.
func (p *Proposer) Enqueue(offers []forward.Offer) (refusals []forward.Refusal) {
	now := time.Now()
	accepted := make([]forward.Offer, 0, len(offers))
	saturationRefusal := forward.Refusal{Reason: limpetv1.PeerRefused_SATURATED}
	memoryRefusal := forward.Refusal{Reason: limpetv1.PeerRefused_SATURATED}
	acceptedBytes := 0
	for _, offer := range offers {
		id := string(offer.Command.GetRequestId())
		if err := p.refuseForMemory(&offer, acceptedBytes); err != nil {
			memoryRefusal.IDs = append(memoryRefusal.IDs, id)
			memoryRefusal.Memory, memoryRefusal.After = err, err.After
			continue
		}
		// A command that is queued or applied already starts no additional runs.
		if fsm.TraitsOf(offer.Command).Runs && !p.queue.has(id) && !fsm.WasApplied(p.cfg.Applied(), offer.Command) {
			runs, mandatory := countNewRuns(offer.Command, p.cfg.Applied)
			if !p.loadControl.admit(runs, mandatory || offer.Resent, now) {
				saturationRefusal.IDs = append(saturationRefusal.IDs, id)
				continue
			}
		}
		accepted = append(accepted, offer)
		acceptedBytes += len(offer.Data)
	}
	if len(memoryRefusal.IDs) > 0 {
		refusals = append(refusals, memoryRefusal)
	}
	if len(saturationRefusal.IDs) > 0 {
		saturationRefusal.After = p.loadControl.retryAfter()
		refusals = append(refusals, saturationRefusal)
	}
	if withoutSpace := p.queue.put(accepted); len(withoutSpace) > 0 {
		refusals = append(refusals, forward.Refusal{Reason: limpetv1.PeerRefused_OVERLOADED, IDs: withoutSpace})
	}
	return refusals
}

// countNewRuns returns how many runs a command starts, and whether the leader must accept them. It must accept children
// of running tasks, because their parents wait for them. It must also accept events that start no runs, because tasks
// may wait for them.
func countNewRuns(cmd fsm.Command, view func() state.View) (runs int, mandatory bool) {
	demand := fsm.DemandOf(cmd)
	if len(demand.Events) > 0 {
		v, tenant := view(), state.TenantID(cmd.GetPushEvents().GetTenantId())
		for _, event := range demand.Events {
			demand.Roots += v.CountStartedWorkflows(tenant, event.GetKey())
			for _, verdict := range event.GetVerdicts() {
				demand.Roots += len(verdict.GetMatches())
			}
		}
	}
	return demand.Roots + demand.Children, demand.Roots == 0
}
