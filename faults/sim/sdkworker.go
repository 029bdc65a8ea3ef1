package sim

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/faults/history"
)

// restartDelay is the time after which a program that has ended is started again.
const restartDelay = time.Second

// runSDK is the main loop of a worker program with a published SDK. It registers the worker once, and receives
// assignments until the SDK gives up.
func (in *workerProcess) runSDK() {
	s := in.sdk
	if err := in.registerSDK(); err != nil {
		in.restart()
		return
	}
	in.world.background.Go(in.sendSDKHeartbeats)
	for n := 1; in.waitThawed() && !in.isLeaving(); n++ {
		began := time.Now()
		opened, err := in.receiveAssignments()
		if !in.waitThawed() || in.isLeaving() {
			return
		}
		wait := true
		if opened && time.Since(began) >= s.assignmentStreamRetries.stableAfter {
			n, wait = 1, s.assignmentStreamRetries.stableAfter == 0
		}
		if s.assignmentStreamRetries.givesUp(n, status.Code(err)) {
			in.restart()
			return
		}
		if wait && sleep(in.ctx, s.assignmentStreamRetries.delay(in.world, n)) != nil {
			return
		}
	}
}

// restart ends the process after the SDK has given up, and starts a new process, like a service manager would.
func (in *workerProcess) restart() {
	if in.ctx.Err() != nil || in.isLeaving() {
		return
	}
	in.endProcess()
	if sleep(in.world.ctx, restartDelay) == nil {
		in.start()
	}
}

// registerSDK registers a workflow and then the worker, in the same way as the SDK.
func (in *workerProcess) registerSDK() error {
	s := in.sdk
	f, _ := taskOf(newestAction)
	if in.plan.HasOldProgram {
		f.tasks = f.tasks[:len(f.tasks)-1]
	}
	err := s.retry(in.ctx, s.triggerRetries, func(ctx context.Context) error {
		_, err := compatv1.NewAdminServiceClient(s.channel()).PutWorkflow(ctx, sdkWorkflow(f))
		return err
	})
	if err != nil {
		return err
	}
	r := &compat.WorkerRegisterRequest{
		WorkerName: in.host, Actions: in.plan.withModelActions(in.plan.withStoredActions(sdkActions(in.plan.HasOldProgram))),
		SlotConfig: map[string]int32{}, Labels: sdkLabels(in.labels()),
		RuntimeInfo: &compat.RuntimeInfo{Language: &s.language},
	}
	for _, x := range in.plan.slots() {
		r.SlotConfig[x.GetType()] = x.GetUnits()
	}
	ctx, cancel := context.WithTimeout(in.ctx, sdkCallTimeout)
	defer cancel()
	res, err := compat.NewDispatcherClient(s.channel()).Register(in.withClasses(ctx), r)
	if err != nil {
		return err
	}
	in.mu.Lock()
	in.id = res.GetWorkerId()
	in.mu.Unlock()
	e := history.Event{
		Kind: history.WorkerStart, Worker: res.GetWorkerId(), Incarnation: in.name, Slots: in.plan.Slots, Units: in.plan.units(),
	}
	if s.language == compat.SDKS_RUBY {
		e.Detail = history.IgnoresCancellation
	}
	in.world.recorder.Add(e)
	in.recordResource(e.Worker)
	return nil
}

// receiveAssignments opens a stream and receives assignments until the stream ends. The result opened is true if a node
// accepted the stream.
func (in *workerProcess) receiveAssignments() (opened bool, err error) {
	ctx, cancel := context.WithCancel(in.ctx)
	defer cancel()
	in.mu.Lock()
	in.closeStream = cancel
	in.mu.Unlock()
	over := in.sdk.channel()
	stream, err := compat.NewDispatcherClient(over).ListenV2(ctx, &compat.WorkerListenRequest{WorkerId: in.workerID()})
	if err != nil {
		return false, err
	}
	node, forget := in.sdk.trackStream(stream, history.OpListen)
	defer forget()
	if head, err := stream.Header(); err == nil && head != nil {
		opened = true
		in.world.recorder.Add(history.Event{Kind: history.WorkerAttach, Worker: in.workerID(), Incarnation: in.name, Node: node})
	}
	for in.waitThawed() {
		var a *compat.AssignedAction
		if a, err = stream.Recv(); err != nil {
			break
		}
		if in.waitThawed() {
			in.receive(node, a)
		}
	}
	if opened {
		in.world.recorder.Add(history.Event{Kind: history.WorkerDetach, Worker: in.workerID(), Incarnation: in.name, Node: node})
	}
	if wasKilled := err == nil; !wasKilled && !in.isLeaving() {
		in.sdk.recordStreamEnd(ctx, over, history.OpListen, node, err)
	}
	return opened, err
}

// sendSDKHeartbeats sends heartbeats until the process ends, even while the stream of assignments is closed.
func (in *workerProcess) sendSDKHeartbeats() {
	s := in.sdk
	for missed := 0; in.waitThawed(); {
		err := s.retry(in.ctx, s.heartbeatRetries, func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, heartbeatTimeout)
			defer cancel()
			_, err := compat.NewDispatcherClient(s.channel()).Heartbeat(ctx, &compat.HeartbeatRequest{WorkerId: in.workerID()})
			return err
		})
		switch missed++; {
		case err == nil:
			missed = 0
		case in.ctx.Err() != nil:
			return
		case missed == s.maxMissedHeartbeats:
			in.restart()
			return
		case s.reconnects && status.Code(err) != codes.Canceled:
			s.reconnect()
			in.mu.Lock()
			hangUp := in.closeStream
			in.mu.Unlock()
			if hangUp != nil {
				hangUp()
			}
		}
		if sleep(in.ctx, sdkHeartbeatEvery) != nil {
			return
		}
	}
}
