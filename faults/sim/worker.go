package sim

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/session"
)

const (
	heartbeatEvery = time.Second
	// streamPatience is how many seconds a stream stays open while its link is cut. Then the keepalive ends the stream.
	streamPatience = 3
	// connectTimeout is how long a worker waits for a node before it tries another one.
	connectTimeout = time.Second
)

// worker is a machine that runs a worker program, and restarts the program when it ends.
type worker struct {
	world    *world
	host     string // name in the network
	tenant   string
	identity string // empty if the worker has no identity
	plan     WorkerPlan

	mu           sync.Mutex
	current      *workerProcess // newest process
	startCount   int
	generation   int              // number of times that the worker has lost its local state
	oldProcesses []*workerProcess // frozen processes, and processes that are leaving
}

func (w *world) newWorker(i int, p WorkerPlan) *worker {
	k := &worker{world: w, host: fmt.Sprintf("w%d", i+1), tenant: tenant, plan: p}
	if p.Identity && p.SDK == "" {
		k.identity = "place-" + k.host
	}
	return k
}

// workerProcess is one process of a worker program. A restarted program has a new workerProcess.
type workerProcess struct {
	*worker
	name string
	ctx  context.Context //nolint:containedctx // ends with the process
	kill context.CancelFunc

	generation string
	class      *history.ClassOptions // nil unless the class is live
	disk       *processDisk          // nil unless the class has a folder

	mu             sync.Mutex
	id             string
	leaving        bool          // the process has unsubscribed, or will soon
	stopping       bool          // the process has paused its worker, and evicts its waiting tasks
	frozen         chan struct{} // closed when the process is thawed; nil if it isn't frozen
	received       map[attempt]bool
	executions     map[*execution]context.CancelFunc
	instances      map[string]*instance      // of the stored class, by key
	versions       map[string]stateCopy      // the states that these instances have had, for shared calls
	sizedInstances map[string]*sizedInstance // of both classes with a resource, by space and key
	heldAmount     int64                     // by these instances

	sdk           *sdk               // nil if the process calls the nodes directly, without gRPC
	closeStream   context.CancelFunc // ends the stream of assignments
	losesMessages bool               // messages to the process are lost

	steps stepStream // only used with an SDK
}

type attempt struct {
	task   string
	number int32
}

// start starts the program, if it isn't running.
func (k *worker) start() {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.current != nil {
		return
	}
	if k.startCount++; k.plan.LosesLocalData && k.world.chance(0.3) {
		k.generation++
	}
	in := &workerProcess{worker: k, name: fmt.Sprintf("%s-%d", k.host, k.startCount), generation: fmt.Sprint(k.generation), received: map[attempt]bool{}, executions: map[*execution]context.CancelFunc{}}
	in.instances, in.versions, in.class = map[string]*instance{}, map[string]stateCopy{}, k.classOfNextProcess()
	in.sizedInstances = map[string]*sizedInstance{}
	in.ctx, in.kill = context.WithCancel(k.world.ctx)
	k.current = in
	if k.plan.Folder != "" {
		in.openDisk()
	}
	if k.plan.SDK == "" {
		k.world.background.Go(in.run)
		return
	}
	in.sdk = k.world.newSDK(in.ctx, k.host, k.plan.SDK)
	k.world.background.Go(in.runSDK)
}

// crash kills the process.
func (k *worker) crash() {
	k.mu.Lock()
	in := k.current
	k.current = nil
	k.mu.Unlock()
	if in != nil {
		in.stop()
		k.world.background.Go(in.reportExit)
	}
}

func (in *workerProcess) stop() {
	in.killDisk()
	in.thaw()
	if in.sdk != nil {
		in.sdk.endpoint.Close()
	}
	in.kill()
	in.world.recorder.Add(history.Event{Kind: history.WorkerStop, Worker: in.workerID(), Incarnation: in.name})
}

// replaceFrozen freezes the process, and starts another one with the same identity. Later, the frozen process
// continues, and must notice that it was replaced.
func (k *worker) replaceFrozen() {
	k.mu.Lock()
	in := k.current
	k.current = nil
	if in != nil {
		k.oldProcesses = append(k.oldProcesses, in)
	}
	k.mu.Unlock()
	if in != nil {
		in.freeze()
	}
	k.start()
}

func (k *worker) setFrozen(on bool) {
	k.mu.Lock()
	in, old := k.current, k.oldProcesses
	if !on {
		k.oldProcesses = nil
	}
	k.mu.Unlock()
	if in != nil && on {
		in.freeze()
	}
	if !on {
		for _, o := range append(old, in) {
			if o != nil {
				o.thaw()
			}
		}
	}
}

func (in *workerProcess) freeze() {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.frozen == nil {
		in.frozen = make(chan struct{})
		in.freezeNetwork(true)
		in.world.recorder.Add(history.Event{Kind: history.WorkerFreeze, Worker: in.id, Incarnation: in.name})
	}
}

func (in *workerProcess) thaw() {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.frozen != nil {
		close(in.frozen)
		in.frozen = nil
		in.freezeNetwork(false)
		in.world.recorder.Add(history.Event{Kind: history.WorkerThaw, Worker: in.id, Incarnation: in.name})
	}
}

// freezeNetwork stops or resumes the delivery of data to the SDK of the process.
func (in *workerProcess) freezeNetwork(on bool) {
	if in.sdk != nil {
		in.sdk.endpoint.SetFrozen(on)
	}
}

// loseMessages drops all messages to the process while lose is true, like a broken connection that neither side has
// noticed. When lose becomes false, it ends the stream of assignments.
func (in *workerProcess) loseMessages(lose bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.losesMessages = lose; !lose && in.closeStream != nil {
		in.closeStream()
	}
}

// waitThawed blocks while the process is frozen. It returns false if the process has ended.
func (in *workerProcess) waitThawed() bool {
	for {
		in.mu.Lock()
		frozen := in.frozen
		in.mu.Unlock()
		if frozen == nil || in.ctx.Err() != nil {
			return in.ctx.Err() == nil
		}
		select {
		case <-frozen:
		case <-in.ctx.Done():
		}
	}
}

func (in *workerProcess) workerID() string {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.id
}

// run is the main loop of a worker program without an SDK. It registers the worker, and receives assignments from one
// node after the other.
func (in *workerProcess) run() {
	for in.waitThawed() && !in.isLeaving() {
		node := in.world.anyNode()
		var err error
		if in.workerID() == "" {
			err = in.register(node)
		} else {
			err = in.listen(node)
		}
		var no *fsm.Refusal
		switch {
		case errors.As(err, &no) && no.Code == fsm.CodeFenced:
			in.endProcess()
			return
		case errors.As(err, &no) && no.Code == fsm.CodeNotFound:
			in.mu.Lock()
			in.id = ""
			in.mu.Unlock()
		}
		if err != nil && sleep(in.ctx, in.world.drawDurationBetween(50*time.Millisecond, 400*time.Millisecond)) != nil {
			return
		}
	}
}

// endProcess ends this process. If it is the current process of its worker, the worker has no process after that.
func (in *workerProcess) endProcess() {
	in.worker.mu.Lock()
	mine := in.current == in
	if mine {
		in.current = nil
	}
	in.worker.mu.Unlock()
	in.stop()
	in.world.background.Go(in.reportExit) // agents report the end of each process that they started
}

func (in *workerProcess) register(node string) error {
	ctx, cancel := context.WithTimeout(in.ctx, 5*time.Second)
	defer cancel()
	cmd := &limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{
		TenantId: in.tenant, WorkerId: in.world.uuid(), Name: in.host, Actions: in.plan.withModelActions(in.plan.withStoredActions(actions(in.plan.HasOldProgram))), Sdk: "GO",
		Slots: in.plan.slots(), Labels: in.labels(), Classes: in.classes(), Disk: in.diskID(),
		Identity: in.identity, Incarnation: in.name, Generation: in.generation,
	}}}
	newestWorkflow, err := in.world.newestWorkflow(in.tenant, in.plan.HasOldProgram)
	if err != nil {
		return err
	}
	return in.world.call(ctx, in.host, node, func(ctx context.Context, p *nodeProcess) error {
		if _, err := p.node.Propose(ctx, newestWorkflow); err != nil { // SDKs register workflows before the worker
			return err
		}
		res, err := p.node.Propose(ctx, cmd)
		if err != nil {
			return err
		}
		if res.Refusal != nil {
			return res.Refusal
		}
		in.mu.Lock()
		in.id = res.IDs[0]
		in.mu.Unlock()
		in.world.recorder.Add(history.Event{Kind: history.WorkerStart, Worker: res.IDs[0], Incarnation: in.name, Slots: in.plan.Slots, Units: in.plan.units()})
		in.recordResource(res.IDs[0])
		return nil
	})
}

// listen opens a stream to a node, and receives assignments until the stream ends.
func (in *workerProcess) listen(node string) error {
	ctx, cancel := context.WithCancel(in.ctx)
	defer cancel()
	in.mu.Lock()
	in.closeStream = cancel
	in.mu.Unlock()
	connect, stop := context.WithTimeout(ctx, connectTimeout)
	err := in.world.net.Cross(connect, in.host, node)
	stop()
	if err != nil {
		return err
	}
	p := in.world.runningProcess(node)
	if p == nil || !p.beginCall() {
		return errNodeDown
	}
	defer p.endCall()
	defer context.AfterFunc(p.ctx, cancel)()
	assignments := make(chan *compat.AssignedAction, 1024)
	ended := make(chan error, 1)
	var parts sync.WaitGroup
	parts.Go(func() {
		ended <- p.hub.Serve(ctx, session.Stream{
			Worker: state.WorkerID(in.workerID()), Caller: state.Caller{Incarnation: in.name},
			Send: func(a *compat.AssignedAction) error {
				select {
				case assignments <- a:
					return nil
				case <-ctx.Done():
					return ctx.Err()
				}
			},
			Opened: func() {
				in.world.recorder.Add(history.Event{Kind: history.WorkerAttach, Worker: in.workerID(), Incarnation: in.name, Node: node})
			},
		})
	})
	parts.Go(func() { in.sendHeartbeats(ctx, p) })
	parts.Go(func() {
		in.waitForBrokenLink(ctx, node)
		cancel()
	})
	parts.Go(func() { in.deliverAssignments(ctx, node, assignments) })
	err = <-ended
	in.world.recorder.Add(history.Event{Kind: history.WorkerDetach, Worker: in.workerID(), Incarnation: in.name, Node: node})
	cancel()
	parts.Wait()
	return err
}

// sendHeartbeats sends heartbeats to the node while the stream of assignments is open.
func (in *workerProcess) sendHeartbeats(ctx context.Context, p *nodeProcess) {
	for in.waitThawed() && ctx.Err() == nil {
		if in.world.net.Cross(ctx, in.host, p.name) != nil {
			return
		}
		if p.ctx.Err() == nil {
			p.node.RecordHeartbeat(state.WorkerID(in.workerID()))
			in.world.observer.recordHeartbeat(p.name, in.workerID())
		}
		if sleep(ctx, heartbeatEvery) != nil {
			return
		}
	}
}

// waitForBrokenLink returns when the link to the node has been cut for too long. The node has the same keepalive, so it
// ends the stream at the same time.
func (in *workerProcess) waitForBrokenLink(ctx context.Context, node string) {
	for missed := 0; missed < streamPatience; {
		if sleep(ctx, time.Second) != nil {
			return
		}
		missed++
		if in.world.net.IsOpen(in.host, node) && in.world.net.IsOpen(node, in.host) {
			missed = 0
		}
	}
}

func (in *workerProcess) deliverAssignments(ctx context.Context, node string, assignments <-chan *compat.AssignedAction) {
	for {
		select {
		case <-ctx.Done():
			return
		case a := <-assignments:
			if in.world.net.Cross(ctx, node, in.host) != nil || !in.waitThawed() || ctx.Err() != nil {
				return
			}
			in.receive(node, a)
		}
	}
}

// receive processes a message from the stream of assignments: it starts or cancels tasks.
func (in *workerProcess) receive(node string, a *compat.AssignedAction) {
	key := attemptOf(a)
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.losesMessages {
		return
	}
	if a.GetActionType() == compat.ActionType_START_BATCH {
		for _, member := range batchMembers(a) {
			in.startTask(node, member)
		}
		return
	}
	if a.GetActionType() == compat.ActionType_CANCEL_STEP_RUN && in.plan.SDK != "ruby" { // the Ruby SDK starts a task for every message, even for a cancellation
		for b, stop := range in.executions {
			if b.key == key || b.assignment.GetBatchId() == key.task {
				stop()
			}
		}
		return
	}
	in.startTask(node, a)
}

// startTask starts the execution of an attempt. A process without an SDK ignores an attempt that it has already
// received. The caller must hold mu.
func (in *workerProcess) startTask(node string, a *compat.AssignedAction) {
	key := attemptOf(a)
	in.world.recorder.Add(history.Event{
		Kind: history.Received, Node: node, Worker: in.id, Incarnation: in.name, Run: a.GetWorkflowRunId(), TaskRun: key.task, Attempt: key.number,
	})
	usesLibrary := in.plan.StoresClass || in.plan.Resource != nil || in.world.takesMethodSteps.Load()
	isLibraryCall := usesLibrary && isCallOfClass(a.GetActionId())
	if in.received[key] && (in.sdk == nil || isLibraryCall) { // SDKs execute a repeated assignment, but the libraries don't
		return
	}
	in.received[key] = true
	ctx, stop := context.WithCancel(in.ctx)
	b := &execution{workerProcess: in, ctx: ctx, cancel: stop, key: key, run: a.GetWorkflowRunId(), action: a.GetActionId(), worker: in.id, assignment: a}
	in.executions[b] = stop
	in.world.background.Go(func() {
		b.execute()
		stop()
		in.mu.Lock()
		delete(in.executions, b)
		in.mu.Unlock()
	})
}
