package propose

import (
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/forward"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// memoryReserve determines how much memory must stay free when a command is accepted, see maxUsedPercent.
type memoryReserve int

const (
	// reserveNone is for small commands, and for commands that end work or free memory. They are accepted even if no
	// memory is free.
	reserveNone memoryReserve = iota
	// reserveSmall is the free memory that must remain after a command that running work needs to finish.
	reserveSmall
	// reserveLarge is the free memory that must remain after a command that starts new work.
	reserveLarge
)

// maxUsedPercent limits the memory use of every node after a command is accepted, as a percentage of the node's limit.
// The rest is for garbage, for copies of a command on its way into the log, and for a second state while a follower
// reads a snapshot.
var maxUsedPercent = [...]uint64{reserveNone: 100, reserveSmall: 80, reserveLarge: 70} //nolint:gochecknoglobals // a table that is never changed

// MaxMemoryForNewWork returns the memory use above which a node with the given limit makes the leader refuse new work.
func MaxMemoryForNewWork(limit uint64) uint64 { return limit / 100 * maxUsedPercent[reserveLarge] }

const (
	// Smaller commands than largeCommandBytes, in bytes, are accepted without free memory, unless they start runs or
	// contain outputs. The limit on the data of unfinished runs isn't checked for them either.
	largeCommandBytes = 64 << 10
	// maxMemoryReportAge is how long the leader uses a memory report of another node. A stopped node sends no new
	// reports, and may use less memory after its restart.
	maxMemoryReportAge = 5 * time.Second
	// memoryRetryAfter is the time after which refused callers should try again.
	memoryRetryAfter = 2 * time.Second
	// emptyEntryInterval is the minimum time between two empty entries. While the leader refuses work, it adds them to
	// remove finished runs from the state.
	emptyEntryInterval = 250 * time.Millisecond
)

// reserveFor returns how much memory must stay free when a command is accepted. size is the encoded size of the command
// in bytes.
func reserveFor(cmd fsm.Command, size int, view func() state.View) memoryReserve {
	switch t := fsm.TraitsOf(cmd); {
	case t.Output, cmd.GetAddChildren() != nil: // the parent of the child runs waits for them
		return reserveSmall
	case t.Runs:
		runs, mandatory := countNewRuns(cmd, view)
		switch {
		case !mandatory:
			return reserveLarge
		case runs > 0 || cmd.GetPushEvents() != nil:
			return reserveSmall
		}
		return reserveNone // the command sets the next time of a schedule, and starts no run
	case cmd.GetImportStoredKeys() != nil, len(cmd.GetUploadListPart().GetPart().GetChanges()) > 0:
		return reserveLarge
	case cmd.GetReportCompleted().GetCommit() != nil && fsm.GrowsStoredState(view(), cmd.GetReportCompleted()):
		return reserveSmall // the node then reports a failure instead
	case size < largeCommandBytes:
		return reserveNone
	}
	switch k := cmd.GetKind().(type) {
	case *limpetv1.Command_PutWorkflow:
		if hasDefinition(view(), k.PutWorkflow) {
			return reserveNone // workers register their workflows again when they restart, and their tasks may be running
		}
		return reserveLarge
	case *limpetv1.Command_PutSchedules, *limpetv1.Command_PutFilter, *limpetv1.Command_PutWebhook:
		return reserveLarge
	case *limpetv1.Command_ForgetStep: // it returns a call from the history
		return reserveLarge
	case *limpetv1.Command_RegisterWorker, *limpetv1.Command_PutWorkerLabels, *limpetv1.Command_PutStep, *limpetv1.Command_PutNote:
		return reserveSmall
	}
	return reserveNone
}

// hasDefinition reports whether the state already contains the same workflow definition.
func hasDefinition(v state.View, c *limpetv1.PutWorkflow) bool {
	var d limpetv1.WorkflowDefinition
	if proto.Unmarshal(c.GetDefinition(), &d) != nil {
		return false
	}
	w, ok := v.Workflow(state.TenantID(c.GetTenantId()), d.GetName())
	return ok && v.SameVersion(w, c.GetDefinition()) != nil
}

// StateBytes estimates the memory that the state uses, in bytes.
func StateBytes(v state.View) int {
	const taskRun = 1100 // average bytes of a task run, including its part of the run
	c := v.Counts()
	_, keys := v.CountIdempotencyRecords()
	_, callerKeys := v.CountCallerKeys()
	return v.PayloadBytes() + v.OutputBytes() + v.TopicBytes() + v.StoredTotal().MemoryBytes + keys + callerKeys + c.Definitions + c.Registrations + taskRun*c.TaskRuns
}

// memoryGuard refuses work while a node is short of memory. All nodes apply the same log, so the node with the least
// free memory limits the cluster. The leader refuses work before it gets into the log, because the effect of an entry
// must not depend on a machine.
//
// Each node measures its memory use (internal/host/memlimit), and sends it to the leader with its limit and its heartbeats,
// every half second. The leader uses a report for 5 s. It adds the growth of the state since the report, and the queued
// commands. The result for each node decides which commands are accepted:
//
//   - Up to 70 % of the limit: new runs, replays, events and schedules that start runs, and new workflow definitions,
//     schedules, filters and webhooks of 64 KiB or more. Also imports of stored keys.
//   - Up to 80 %: commands that running work needs to finish. These are children of a running task, events that tasks
//     may wait for, log lines, chunks of streams, messages of topics, workers, and commits that need more memory.
//   - Always: other reports, cancellations, registrations that the state contains already, and all other commands.
//
// Finished runs are removed from the state only when an entry is applied. So while the leader refuses work, it makes an
// entry without commands every 250 ms. Otherwise, memory would never become free.
//
// Nodes of older versions send no reports, and treat a refusal for lack of memory like one by a saturated leader.
type memoryGuard struct {
	ownMemory func() clusterapi.Memory // memory of the leader's node; nil if unknown

	mu             sync.Mutex
	reports        map[string]memoryReport
	lastEmptyEntry time.Time
}

// memoryReport is the latest memory report of another node.
type memoryReport struct {
	clusterapi.Memory

	receivedAt time.Time
	stateBytes int // StateBytes when the report arrived
}

func (m *memoryGuard) recordReport(r clusterapi.Memory, stateBytes int, now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.reports == nil {
		m.reports = map[string]memoryReport{}
	}
	m.reports[r.Node] = memoryReport{r, now, stateBytes}
}

// checkFreeMemory returns an error if a node would have too little free memory after it has received another addedBytes
// of commands. keep determines how much must stay free. stateBytes is the current size of the state.
func (m *memoryGuard) checkFreeMemory(keep memoryReserve, addedBytes, stateBytes int, now time.Time) *clusterapi.MemoryError {
	short := func(n clusterapi.Memory) bool {
		return n.Limit > 0 && n.Used+uint64(max(0, addedBytes)) > n.Limit/100*maxUsedPercent[keep]
	}
	if keep == reserveNone {
		return nil
	}
	if m.ownMemory != nil {
		if n := m.ownMemory(); short(n) {
			return &clusterapi.MemoryError{Memory: n, After: memoryRetryAfter}
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, r := range m.reports {
		if now.Sub(r.receivedAt) > maxMemoryReportAge {
			continue
		}
		n := r.Memory
		n.Used += uint64(max(0, stateBytes-r.stateBytes))
		if short(n) {
			return &clusterapi.MemoryError{Memory: n, After: memoryRetryAfter}
		}
	}
	return nil
}

// RecordMemory stores another node's report about its memory.
func (p *Proposer) RecordMemory(n clusterapi.Memory) {
	p.memory.recordReport(n, StateBytes(p.cfg.Applied()), time.Now())
}

// SmallestMemory returns the smallest known memory limit of all nodes in bytes, or 0 if no limit is known. all is true
// if each of the other nodes has sent a report.
func (p *Proposer) SmallestMemory(others []string) (limit uint64, all bool) {
	least := p.memory.smallestMemory()
	p.memory.mu.Lock()
	defer p.memory.mu.Unlock()
	for _, name := range others {
		if _, ok := p.memory.reports[name]; !ok {
			return least.Limit, false
		}
	}
	return least.Limit, true
}

// smallestMemory returns the memory of the node with the lowest memory limit.
func (m *memoryGuard) smallestMemory() (least clusterapi.Memory) {
	if m.ownMemory != nil {
		least = m.ownMemory()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, r := range m.reports {
		if r.Limit > 0 && (least.Limit == 0 || r.Limit < least.Limit) {
			least = r.Memory
		}
	}
	return least
}

// refuseForMemory returns an error if a command must wait until the nodes have more free memory, and otherwise nil.
// acceptedBytes is the total size in bytes of the commands that arrived together with it, and were accepted but not
// queued yet.
func (p *Proposer) refuseForMemory(o *forward.Offer, acceptedBytes int) *clusterapi.MemoryError {
	now, view := time.Now(), p.cfg.Applied()
	addedBytes, stateBytes := p.queue.size()+acceptedBytes+len(o.Data), StateBytes(view)
	// full means that a large input would exceed the limit on the data of unfinished runs. The state machine refuses
	// such inputs too, but only after they are in the log of every node.
	full := p.memory.ownMemory != nil && len(o.Data) >= largeCommandBytes && !hasIdempotencyKey(o.Command) &&
		view.PayloadBytes()+addedBytes > view.MaxPayloadBytes()

	// A resent command may be committed already, so it isn't refused here.
	if o.Resent {
		return nil
	}
	if hasRoomForAnyCommand := !full && p.memory.checkFreeMemory(reserveLarge, addedBytes, stateBytes, now) == nil; hasRoomForAnyCommand {
		return nil
	}
	keep := reserveFor(o.Command, len(o.Data), p.cfg.Applied)
	if keep == reserveNone || p.queue.has(string(o.Command.GetRequestId())) || fsm.WasApplied(view, o.Command) {
		return nil
	}
	err := p.memory.checkFreeMemory(keep, addedBytes, stateBytes, now)
	if err == nil && full && keep == reserveLarge && o.Command.GetTriggerRuns() != nil {
		err = &clusterapi.MemoryError{
			Memory: p.memory.smallestMemory(), After: memoryRetryAfter,
			Payloads: uint64(view.PayloadBytes()), MaxPayloads: uint64(view.MaxPayloadBytes()),
		}
	}
	if err != nil && p.memory.allowEmptyEntry(now) {
		p.emptyEntryRequested.Store(true)
		signal(p.queue.wake)
	}
	return err
}

// hasIdempotencyKey reports whether a command starts a run with an idempotency key. If a run with this key exists, the
// command adds nothing to the state.
func hasIdempotencyKey(cmd fsm.Command) bool {
	hasKey := func(r *limpetv1.RunSpec) bool { return r.GetVerdict().GetKey() != "" || r.GetCallerKey() != "" }
	_, specs := fsm.RunSpecsOf(cmd)
	return slices.ContainsFunc(specs, hasKey)
}

// allowEmptyEntry reports whether emptyEntryInterval has passed since the last time it returned true.
func (m *memoryGuard) allowEmptyEntry(now time.Time) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if now.Sub(m.lastEmptyEntry) < emptyEntryInterval {
		return false
	}
	m.lastEmptyEntry = now
	return true
}
