package limpet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/internal/worker/member"
	"github.com/limpet-dev/limpet/internal/worker/nodes"
	"github.com/limpet-dev/limpet/internal/worker/workerdisk"
	"github.com/limpet-dev/limpet/internal/worker/workerport"
)

const (
	// registerTimeout limits one try to register. A node delays a registration until the identity is
	// free.
	registerTimeout = 28 * time.Second
	// DefaultSlots is the number of slots of a worker if [WithSlots] is not used.
	DefaultSlots = 100
)

// Worker executes the tasks of workflows. Create it with [NewWorker], and call [Worker.Run] once.
type Worker struct {
	client           *Client
	name             string
	log              *slog.Logger
	definitions      []*workflow
	handlers         map[string]handler
	workflowByAction map[string]string       // workflow names by action
	durableTasks     map[string]*durableTask // by action
	slots            int32
	durableSlots     int32
	labels           map[string]any
	keySpaces        map[string]KeySpace
	classes          []*class
	instances        map[string]*instanceSet    // by the name of the class
	methods          map[string]*methodSettings // by the name of the workflow
	gossip           GossipConfig
	noGossip         bool
	drainTimeout     time.Duration
	incarnation      string
	// diskPath is empty, and disk is nil, unless a class has a folder. Run opens the disk.
	diskPath string
	disk     *workerdisk.Disk
	// ports is nil unless a class has a port.
	ports *workerport.Host
	// resourceTotals contains the arguments of WithResources, and resources the resources that classes declare. Both are by name.
	resourceTotals map[string]float64
	resources      map[string]*resourcePool

	// isReloadDue is nil except in a fake cluster; see [member.ReloadsKey].
	isReloadDue func(instance any, callNumber int) bool

	// reportContext is the context of reports. It outlives the contexts of tasks, because nodes may
	// accept a report only after the task has ended.
	reportContext  context.Context //nolint:containedctx // cancelled when the worker has stopped
	stopReporting  context.CancelFunc
	backgroundWork sync.WaitGroup
	member         *member.Member
	waits          waitReporter
	texts          textRounds
	steps          *stepStream // for the steps of durable tasks
	// drainAnsweredAt is the time at which a node has last reported the progress of the drain, or at which the drain began.
	drainAnsweredAt atomic.Pointer[time.Time]
	// stopDeadline is the end of the drain timeout, or nil before the stop.
	stopDeadline atomic.Pointer[time.Time]

	mu              sync.Mutex
	id              string
	running         map[string]*execution            // the latest attempts, by id of the task run
	unfinished      map[*execution]struct{}          // also contains replaced attempts, until they return
	seenAssignments *nodes.RecentKeys[assignmentKey] // assignments that the worker has received, to ignore repeated ones
	stopped         bool                             // no more attempts can start
	stopOnce        sync.Once
	stopping        chan struct{}
	started         bool
}

// GossipConfig configures the gossip of a worker. Nodes use gossip to find out faster whether the
// worker's process has died.
type GossipConfig struct {
	// Bind is the host:port to listen on. By default, this is a free port at the local address that
	// connects to the nodes. Advertise is the host:port at which nodes can reach the worker, if it
	// differs from Bind.
	Bind, Advertise string
}

// WorkerOption configures a [Worker].
type WorkerOption func(*Worker)

// WithWorkflows adds the workflows and standalone tasks that the worker executes. Each worker needs
// at least one, or a class; see [WithClasses].
func WithWorkflows(list ...Definition) WorkerOption {
	return func(w *Worker) {
		for _, d := range list {
			if c := d.definition().cleanup; c != nil {
				w.definitions = append(w.definitions, c) // register the cleanup workflow first, because its main workflow refers to it
			}
			w.definitions = append(w.definitions, d.definition())
		}
	}
}

// WithSlots sets the number of slots, at least 1. A task uses one slot unless [WithTaskSlots] sets
// another number, so by default this is the number of tasks that run at the same time.
func WithSlots(n int32) WorkerOption { return func(w *Worker) { w.slots = n } }

// WithLabels adds labels to the worker. Tasks can select workers by their labels; see
// [WithDesiredLabels]. Values must be strings or ints.
func WithLabels(labels map[string]any) WorkerOption {
	return func(w *Worker) {
		maps.Copy(w.labels, labels)
	}
}

// WithIdentity declares that the worker's state survives a restart, as `limpet agent --state disk`
// does. When the process restarts with the same identity, the cluster treats it as the same worker,
// and runs that are pinned to it continue there. A worker with state in memory must not use it, or
// needs [WithGeneration] too. Only one process can use an identity at a time: a second process waits
// until the first has ended.
func WithIdentity(identity string) WorkerOption {
	return func(w *Worker) { w.labels[limpetv1.LabelIdentity] = identity }
}

// WithGeneration identifies the state that the worker keeps between tasks. Use a new value when
// this state was lost. The cluster then treats the process as another worker, although its identity
// is the same, and [OnLost] decides about the [Hard] runs of the old one. A worker that keeps its
// state only in memory needs a new generation at each start.
func WithGeneration(generation string) WorkerOption {
	return func(w *Worker) { w.labels[limpetv1.LabelGeneration] = generation }
}

// WithGossip configures gossip. Workers use gossip by default if the server is Limpet.
func WithGossip(cfg GossipConfig) WorkerOption { return func(w *Worker) { w.gossip = cfg } }

// WithoutGossip disables gossip. The cluster then needs longer to notice that the worker's process
// has died.
func WithoutGossip() WorkerOption { return func(w *Worker) { w.noGossip = true } }

// WithDrainTimeout sets how long a stopping worker can continue its tasks and hand over its sticky
// keys. With 0, it cancels the tasks at once, and frees no keys. The default is [DefaultDrainTimeout].
//
// Without [WithIdentity], or with [WithGeneration], the worker also waits for the HARD runs that are
// pinned to it, because no later process may have their state.
func WithDrainTimeout(d time.Duration) WorkerOption { return func(w *Worker) { w.drainTimeout = d } }

// NewWorker returns a worker for the cluster of the client. Nothing happens until [Worker.Run] is
// called. It returns an error if an option or one of the workflows is invalid.
func NewWorker(c *Client, name string, opts ...WorkerOption) (*Worker, error) {
	w := &Worker{
		client: c, name: name, log: c.cfg.log.With("worker", name), handlers: map[string]handler{}, workflowByAction: map[string]string{},
		durableTasks: map[string]*durableTask{}, slots: DefaultSlots, durableSlots: DefaultDurableSlots, labels: map[string]any{}, drainTimeout: DefaultDrainTimeout, incarnation: uuid.NewString(),
		running: map[string]*execution{}, seenAssignments: nodes.NewRecentKeys[assignmentKey](minRememberedAssignments), stopping: make(chan struct{}),
		unfinished: map[*execution]struct{}{}, keySpaces: map[string]KeySpace{}, instances: map[string]*instanceSet{},
		methods: map[string]*methodSettings{}, resourceTotals: map[string]float64{}, resources: map[string]*resourcePool{},
	}
	w.steps = newStepStream(w)
	for _, o := range opts {
		o(w)
	}
	if err := w.addClasses(); err != nil {
		return nil, err
	}
	switch {
	case strings.TrimSpace(name) == "":
		return nil, errors.New("limpet: the name of a worker must not be empty")
	case len(w.definitions) == 0:
		return nil, fmt.Errorf("limpet: worker %q has no workflows: use WithWorkflows or WithClasses", name)
	case w.slots < 1:
		return nil, fmt.Errorf("limpet: worker %q: slots is %d: must be at least 1", name, w.slots)
	case w.durableSlots < 1:
		return nil, fmt.Errorf("limpet: worker %q: durable slots is %d: must be at least 1", name, w.durableSlots)
	case w.drainTimeout < 0:
		return nil, fmt.Errorf("limpet: worker %q: the drain timeout is %v: must not be negative", name, w.drainTimeout)
	}
	if err := w.addKeySpaces(); err != nil {
		return nil, err
	}
	if _, err := encodeLabels(w.labels); err != nil {
		return nil, err
	}
	for _, d := range w.definitions {
		if err := d.check(); err != nil {
			return nil, err
		}
		for action, h := range d.handlers {
			if other, ok := w.workflowByAction[action]; ok {
				return nil, fmt.Errorf("limpet: worker %q: the workflows %q and %q both have the action %q", name, other, d.request.GetName(), action)
			}
			w.handlers[action], w.workflowByAction[action] = h, d.request.GetName()
		}
		maps.Copy(w.durableTasks, d.durableTasks)
	}
	w.reportContext, w.stopReporting = context.WithCancel(context.Background())
	return w, nil
}

// ID returns the id of the worker in the cluster. It is empty until the worker has registered.
func (w *Worker) ID() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.id
}

// Stop makes [Worker.Run] drain the worker and return, like the end of its context. It doesn't
// wait. It can be called more than once.
func (w *Worker) Stop() { w.stopOnce.Do(func() { close(w.stopping) }) }

// Run registers the workflows and the worker, and executes tasks until ctx ends or [Worker.Stop] is
// called. Then it drains the worker: the worker finishes its tasks and frees its sticky keys within
// the drain timeout, cancels the remaining tasks, and leaves the cluster. Run returns nil after that, or
// [ErrUnsavedKeys] if it has dropped an instance of a [Class] with changes that were not saved.
//
// Run returns an error if its disk is unusable or the cluster rejects a workflow or the worker, or [ErrFenced] if a newer
// process with the same identity has replaced this one. A worker can run only once.
func (w *Worker) Run(ctx context.Context) error {
	w.mu.Lock()
	if w.started {
		w.mu.Unlock()
		return fmt.Errorf("limpet: worker %q can run only once: create a new worker", w.name)
	}
	w.started = true
	w.mu.Unlock()
	defer w.stopReporting()
	// The worker continues after the end of ctx, until it is drained.
	w.isReloadDue, _ = ctx.Value(member.ReloadsKey{}).(func(any, int) bool)
	w.openResources(w.isReloadDue != nil)
	w.texts.isOff = w.isReloadDue != nil
	if err := w.openDisk(ctx); err != nil {
		return err
	}
	workerCtx, end := context.WithCancelCause(context.WithoutCancel(ctx))
	defer end(nil)
	setUp, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		select {
		case <-w.stopping:
			cancel()
		case <-setUp.Done():
		}
	}()
	if err := w.registerWithWorkflows(setUp); err != nil {
		if w.member != nil {
			w.member.Close()
		}
		if setUp.Err() != nil {
			return nil // stopped before the worker was registered
		}
		return err
	}
	w.log.Info("worker registered", "id", w.ID(), "slots", w.slots, "gossip", w.member.Name() != "")
	var loops sync.WaitGroup
	ended := make(chan error, 1)
	loops.Go(func() { ended <- w.listen(workerCtx) })
	loops.Go(func() { w.sendHeartbeats(workerCtx) })
	if len(w.durableTasks) > 0 {
		loops.Go(func() { w.steps.run(workerCtx) })
	}
	if len(w.instances) > 0 {
		loops.Go(func() { w.checkAttemptsRegularly(workerCtx) })
	}
	for _, set := range w.instances {
		loops.Go(func() { set.sweepRegularly(workerCtx) })
	}
	if w.disk != nil {
		loops.Go(func() { w.cleanDisk(workerCtx) })
	}
	if w.ports != nil {
		loops.Go(func() { w.keepTunnels(workerCtx) })
	}
	var err error
	isRejected := false
	select {
	case err = <-ended:
		isRejected = true
	case <-ctx.Done():
	case <-w.stopping:
	}
	classes := w.beginClassStop(workerCtx)
	if !isRejected {
		err = w.drainUntil(workerCtx, ended, classes)
	}
	w.abortTasks(err)
	classes.finishRescues(err)
	if err == nil && !classes.hasGivenUp {
		w.leaveCluster() //nolint:contextcheck // The worker must leave the cluster after ctx has ended.
	} else {
		w.member.Close()
	}
	end(nil)
	loops.Wait()
	return cmp.Or(err, classes.closeInstances())
}

// registerDefinitions waits for the cluster's level first, if the worker has classes. Workflows also run on other servers.
func (w *Worker) registerDefinitions(ctx context.Context) error {
	if len(w.classes) > 0 {
		if err := w.client.waitForLevel(ctx); err != nil {
			return err
		}
	}
	for _, d := range w.definitions {
		if err := d.registerDefinition(ctx); err != nil {
			return err
		}
	}
	return nil
}

// registerAgain is for a cluster that doesn't know the worker. After a restore, it can lack the workflows too.
func (w *Worker) registerAgain(ctx context.Context) error {
	if err := w.registerDefinitions(ctx); err != nil {
		return err
	}
	return w.register(ctx)
}

func (w *Worker) registerWithWorkflows(ctx context.Context) error {
	err := w.registerDefinitions(ctx)
	if err != nil {
		return err
	}
	isDisabled := w.noGossip || os.Getenv("LIMPET_AGENT") == "dev" // `limpet dev` reports each exit, and leaving gossip would delay restarts
	w.member, err = member.Start(ctx, member.Config{
		Nodes: w.client.nodes, Token: w.client.cfg.token, Bind: w.gossip.Bind, Advertise: w.gossip.Advertise, Disabled: isDisabled,
		Version: "go-sdk", Logger: w.log,
	})
	if err != nil {
		return err
	}
	return w.register(ctx)
}

// register registers the worker in the cluster. If another process uses its identity, register
// waits until the identity is free or ctx ends.
func (w *Worker) register(ctx context.Context) error {
	labels, err := encodeLabels(w.labels)
	if err != nil {
		return err
	}
	r := &compat.WorkerRegisterRequest{
		WorkerName: w.name, Labels: labels, SlotConfig: map[string]int32{defaultSlotType: w.slots},
		RuntimeInfo: &compat.RuntimeInfo{
			SdkVersion: new(limpetv1.OwnSDKVersion), Language: new(compat.SDKS_GO), LanguageVersion: new(runtime.Version()), Os: new(runtime.GOOS),
		},
	}
	if len(w.durableTasks) > 0 {
		r.SlotConfig[durableSlot] = w.durableSlots
	}
	for action := range w.handlers {
		r.Actions = append(r.Actions, action)
	}
	if identity := labels[limpetv1.LabelIdentity]; identity != nil {
		if conn, err := w.client.nodes.Get(); err == nil {
			member.WarnIdentityInUse(ctx, conn, w.log, identity.GetStrValue(), "give this worker another identity (WithIdentity)")
		}
	}
	if ctx, err = w.declareClasses(ctx, r); err != nil {
		return err
	}
	ctx = metadata.AppendToOutgoingContext(w.withIncarnation(ctx), limpetv1.HeaderMember, w.member.Name())
	return w.client.callWithTryTimeout(ctx, fmt.Sprintf("register worker %q", w.name), registerTimeout, func(ctx context.Context, conn grpc.ClientConnInterface) error {
		res, err := compat.NewDispatcherClient(warningConn{conn, w.client}).Register(ctx, r)
		if err == nil {
			w.mu.Lock()
			w.id = res.GetWorkerId()
			w.mu.Unlock()
		}
		return err
	})
}

// withIncarnation adds the id of this start of the process to calls. Nodes reject calls for a
// worker from older starts.
func (w *Worker) withIncarnation(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, limpetv1.HeaderIncarnation, w.incarnation)
}

// encodeNumber converts the number of a label. It returns an error if the number needs more than 32
// bits.
func encodeNumber(v int) (int32, error) {
	if err := input.Range("the number", v, math.MinInt32, math.MaxInt32); err != nil {
		return 0, fmt.Errorf("%w; use a larger unit, or a string", err)
	}
	return int32(v), nil
}

func encodeLabels(labels map[string]any) (map[string]*compat.WorkerLabels, error) {
	out := map[string]*compat.WorkerLabels{}
	for k, v := range labels {
		switch v := v.(type) {
		case string:
			out[k] = &compat.WorkerLabels{StrValue: &v}
		case int:
			n, err := encodeNumber(v)
			if err != nil {
				return nil, fmt.Errorf("limpet: label %q: %w", k, err)
			}
			out[k] = &compat.WorkerLabels{IntValue: &n}
		default:
			return nil, fmt.Errorf("limpet: label %q is a %T: must be a string or an int", k, v)
		}
	}
	return out, nil
}
