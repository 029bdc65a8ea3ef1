package limpet

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
	"regexp"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	"github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/client/internal/keystate"
	"github.com/limpet-dev/limpet/internal/text/naming"
	"github.com/limpet-dev/limpet/internal/worker/workerport"
)

// The limits of the cluster for the options of a class.
const (
	maxKeysOfClass = 1_000_000
	maxIdleOfClass = 7 * 24 * time.Hour
	maxAgeOfClass  = 365 * 24 * time.Hour
)

// defaultMethodTimeout is the same in all languages, whatever the default of the cluster is.
const defaultMethodTimeout = time.Minute

// namePattern matches the names of classes and methods. They are parts of workflow names and of URLs.
var namePattern = regexp.MustCompile(`^[a-z0-9][a-z0-9_-]{0,99}$`)

// Instance must be embedded in the type of a [Class]. The worker sets Key and Fence before it calls Load.
type Instance struct {
	// Key is the key whose state this instance has.
	Key string `json:"-"`
	// Fence grows whenever another process gets the key. A store can reject the writes of earlier processes by comparing
	// fences.
	Fence int64 `json:"-"`
	// LastCall identifies the latest call that has saved (see [WithSave]), and contains its result. Save must store it together
	// with the state, and Load must restore it.
	LastCall string `json:"-"`
}

func (i *Instance) instance() *Instance { return i }

// Stateful is a pointer to a struct that embeds [Instance] or [Stored]. It can implement [Loader], [Saver] and [io.Closer].
//
// Close is called last, once, whenever an instance leaves memory: also without Save, and after a failed Load. Its error
// is logged.
type Stateful interface{ instance() *Instance }

// Loader is an instance that reads its state when its key arrives at a worker.
type Loader interface {
	// Load is called before the first call of a method. An error fails this call, and the next call loads a new instance.
	Load(ctx Context) error
}

// Saver is an instance that stores its state.
type Saver interface {
	// Save is called before the key leaves the worker. After an error, the key stays, and Save is called again until it
	// succeeds or returns an error from [NonRetryable]. A killed worker can't call it, so [ClassOptions.Saves] must say whether
	// it also follows each call.
	Save(ctx Context) error
}

// ClassOptions contains the options of a [Class]. Zero values select the defaults of [KeySpace].
type ClassOptions struct {
	// MaxKeys is the number of instances that each worker has room for.
	MaxKeys int
	// Idle is the time without a call after which a key leaves its worker, from one second to 7 days.
	Idle time.Duration
	// Age is the time after which even a busy key leaves its worker, from one second to 365 days.
	Age time.Duration
	// Fenced declares that the store refuses a Save after a Load with a higher [Instance.Fence]. A stopping worker then saves
	// its instances even if it can't reach the cluster. The [Context] of such a Save belongs to no run.
	Fenced bool
	// Saves decides when the worker calls Save. A class with that hook needs it, unless all its methods have [WithSave] or
	// [WithShared].
	Saves Saves
	// Keep is for a class that embeds [Stored]. A key is deleted this long after its latest completed call, unless it has
	// calls or timers. It is from one second to 3650 days. By default, keys are kept for ever.
	Keep time.Duration
	// Unrecorded makes the history of runs keep no arguments, results, errors, text and logs of the calls.
	Unrecorded bool
	// NeverEvict makes a worker with MaxKeys instances keep them until they are idle. New keys wait for room.
	NeverEvict bool
	// OnStop decides when the keys leave a stopping worker. The default is [HandOver].
	OnStop OnStop
	// Version is the version of the class's code, from 0 to 2^31-1. No key goes to this worker while a worker with a higher
	// version is live and isn't draining.
	Version int
}

// Saves decides when a worker calls the Save method of a [Saver].
type Saves string

// Values of [Saves].
const (
	// AfterEachCall adds [WithSave] to each method that isn't shared, so that no confirmed call is lost. A class that embeds
	// [Stored] can't have it.
	AfterEachCall Saves = "after_each_call"
	// OnLeave saves an instance when its key leaves the worker, and after methods with [WithSave]. A crash loses the confirmed
	// calls since the last Save.
	OnLeave Saves = "on_leave"
)

// OnStop decides when the keys of a class leave a stopping worker.
type OnStop string

// Values of [OnStop].
const (
	// HandOver moves each key to another worker after its running call.
	HandOver OnStop = "hand_over"
	// KeepUntilIdle makes the worker serve its keys until they are idle, without getting new keys. It hands the remaining
	// keys over in the last tenth of its drain timeout, which is at least 1 second and at most 30; see [WithDrainTimeout].
	KeepUntilIdle OnStop = "keep_until_idle"
)

// Class is a service that has one instance of T for each key, in the memory of a worker. All calls of a key go to this
// instance, one at a time and in order, except for methods with [WithShared]. Add methods with [NewMethod], and pass the class
// to [WithClasses].
type Class[T Stateful] struct{ *class }

// AnyClass is a [Class] with any type of instances.
type AnyClass interface{ untyped() *class }

// class is the part of a Class that does not depend on the type of its instances.
type class struct {
	client      *Client
	name        string
	options     ClassOptions
	newInstance func() Stateful
	hasSave     bool
	stateType   reflect.Type // nil unless the class is stored
	lists       []listField
	folder      *folderField // nil unless the class has a [Folder]
	ports       []portField
	resource    *resourceField // nil unless the class has a [Resource]
	methods     []*methodSettings
	problems    []error
}

func (c *class) untyped() *class { return c }

// NewClass declares a class. Its name is the space of its sticky keys, and has up to 100 lower-case letters, digits,
// hyphens and underscores. newInstance must return a new value each time, and can pass dependencies to it, such as a
// database. Errors in the declaration are returned by [NewWorker].
func NewClass[T Stateful](c *Client, name string, newInstance func() T, options ClassOptions) *Class[T] {
	t := reflect.TypeFor[T]()
	cls := &class{
		client: c, name: name, options: options, newInstance: func() Stateful { return newInstance() },
		hasSave: t.Implements(reflect.TypeFor[Saver]()), stateType: stateTypeOf(t),
	}
	var listProblem, folderProblem, portProblem, resourceProblem error
	cls.lists, listProblem = findListFields(t, cls.stateType != nil)
	cls.folder, folderProblem = findFolderField(t, cls.stateType != nil)
	cls.ports, portProblem = findPortFields(t)
	cls.resource, resourceProblem = findResourceField(t)
	cls.problems = []error{
		checkName("the name", name), checkHooks(t, cls.stateType != nil), cls.checkStorage(),
		listProblem, folderProblem, portProblem, resourceProblem,
		checkOption("MaxKeys", options.MaxKeys, 1, maxKeysOfClass),
		checkOption("Idle", options.Idle, time.Second, maxIdleOfClass),
		checkOption("Age", options.Age, time.Second, maxAgeOfClass),
		checkOption("Keep", options.Keep, time.Second, maxStoredTime),
		checkOption("Version", options.Version, 1, limpetv1.MaxClassVersion),
	}
	if !slices.Contains([]OnStop{"", HandOver, KeepUntilIdle}, options.OnStop) {
		cls.problems = append(cls.problems, fmt.Errorf("OnStop is %q: must be HandOver or KeepUntilIdle", options.OnStop))
	}
	if newInstance == nil {
		cls.problems = append(cls.problems, errors.New("newInstance is nil: must be a function that returns a new instance"))
	}
	typed := &Class[T]{cls}
	if cls.hasPorts() {
		addLoadMethod(typed)
	}
	return typed
}

// Name returns the name of the class.
func (c *Class[T]) Name() string { return c.name }

// checkStorage checks the type of the state, and the options that depend on whether the class is stored.
func (c *class) checkStorage() error {
	switch {
	case c.stateType == nil && c.options.Keep != 0:
		return fmt.Errorf("the option Keep is %v, but the class stores nothing: embed limpet.Stored", c.options.Keep)
	case c.stateType == nil:
		return nil
	case c.options.Fenced:
		return errors.New("the option Fenced is true: remove it, because the cluster stores the state of the class")
	}
	return keystate.CheckType(c.stateType)
}

// checkSaves checks the option Saves. It needs all methods of the class.
func (c *class) checkSaves() error {
	isStored := c.stateType != nil
	hasUnsavedMethod := slices.ContainsFunc(c.methods, func(m *methodSettings) bool { return !m.save && !m.isShared && !m.isOfLibrary })
	switch saves := c.options.Saves; {
	case saves != "" && saves != AfterEachCall && saves != OnLeave:
		return fmt.Errorf("the option Saves is %q: must be AfterEachCall or OnLeave", saves)
	case saves != "" && !c.hasSave:
		return errors.New("the option Saves needs a method Save(limpet.Context) error: add the method, or remove the option")
	case !c.hasSave, saves == OnLeave, saves == "" && !hasUnsavedMethod:
		return nil
	case isStored:
		return errors.New("the cluster stores State with each call, and Save runs only when a key leaves its worker: write `Saves: limpet.OnLeave` " +
			"in its ClassOptions, and keep in State whatever a crash must not lose")
	case saves == "":
		return errors.New("the class has the hook Save, but doesn't say when it saves: write `Saves: limpet.AfterEachCall` in its ClassOptions, " +
			"or `Saves: limpet.OnLeave` to save only when a key leaves its worker, so that a crash loses confirmed calls; " +
			"with AfterEachCall, store LastCall in Save and restore it in Load, or a crash can repeat a call")
	}
	return nil
}

// workerOptions returns the options that the worker declares when it registers, or nil if the class has none.
func (c *class) workerOptions(resource *limpetv1.ResourceOptions) *limpetv1.WorkerClass {
	o := c.options
	declared := &limpetv1.WorkerClass{
		Version: int32(o.Version), NeverEvicts: o.NeverEvict, KeepsUntilIdle: o.OnStop == KeepUntilIdle, Folder: c.folderOptions(),
		Ports: c.portOptions(), Resource: resource,
	}
	if c.stateType != nil {
		declared.Stored = &limpetv1.StoredOptions{KeepMs: o.Keep.Milliseconds()}
	}
	for _, m := range c.methods {
		if m.isShared {
			declared.SharedMethods = append(declared.SharedMethods, m.task.GetReadableId())
		}
		if m.isAtMostOnce {
			declared.AtMostOnceMethods = append(declared.AtMostOnceMethods, m.task.GetReadableId())
		}
	}
	if proto.Size(declared) == 0 {
		return nil
	}
	declared.Space = c.name
	slices.Sort(declared.GetSharedMethods())
	slices.Sort(declared.GetAtMostOnceMethods())
	return declared
}

// configureFreeWorkflow sets the options of the class's free workflow.
func (c *class) configureFreeWorkflow(free *workflow) {
	task := free.request.GetTasks()[0]
	task.Retries = 1_000_000_000 // without end, because a key that leaves after a failed Save loses its changes
	WithBackoff(1.5, 15*time.Second).applyToTask(free, task)
	free.classOptions = &limpetv1.ClassOptions{Unrecorded: c.options.Unrecorded}
}

// method returns the method with a name, or nil.
func (c *class) method(name string) *methodSettings {
	for _, m := range c.methods {
		if m.task.GetReadableId() == name {
			return m
		}
	}
	return nil
}

func checkName(field, name string) error {
	if !namePattern.MatchString(name) {
		return fmt.Errorf("%s is %q: must have 1 to 100 of the characters a-z, 0-9, _ and -, and not begin with _ or -", field, name)
	}
	return nil
}

func checkOption[N int | time.Duration](field string, value, lowest, highest N) error {
	if value != 0 && (value < lowest || value > highest) {
		return fmt.Errorf("%s is %v: must be from %v to %v, or 0 for the default", field, value, lowest, highest)
	}
	return nil
}

// checkHooks rejects methods that have the name of a hook but another signature. The worker would never call them.
func checkHooks(t reflect.Type, isStored bool) error {
	var problems []error
	check := func(method reflect.Method, exists bool, hook reflect.Type, signature string) {
		if exists && !t.Implements(hook) {
			problems = append(problems, fmt.Errorf("the method %s is a %v: must be %s", method.Name, method.Type, signature))
		}
	}
	// With constant names, the linker can still remove the unused methods of the program.
	load, exists := t.MethodByName("Load")
	check(load, exists, reflect.TypeFor[Loader](), "Load(limpet.Context) error")
	save, exists := t.MethodByName("Save")
	check(save, exists, reflect.TypeFor[Saver](), "Save(limpet.Context) error")
	closeHook, exists := t.MethodByName("Close")
	check(closeHook, exists, reflect.TypeFor[io.Closer](), "Close() error")
	rollback, exists := t.MethodByName("Rollback")
	check(rollback, exists && isStored, reflect.TypeFor[RollbackHandler](), "Rollback(limpet.Context) error")
	return errors.Join(problems...)
}

// MethodOption configures a method of a class. It is [WithSave], [WithShared], [WithAtMostOnce], [WithTimerOnly] or a
// [TaskOption], such as [WithRetries], [WithBackoff], [WithExecutionTimeout] and [WithScheduleTimeout].
type MethodOption interface{ applyToMethod(m *methodSettings) }

type methodSettings struct {
	workflow                                  *workflow
	task                                      *compatv1.CreateTaskOpts
	save, isShared, isAtMostOnce, isTimerOnly bool
	needsResource                             bool
	// isOfLibrary is true for the method that loads a key for its ports.
	isOfLibrary bool
	// checkArgument returns an error if the argument of a call doesn't fit the method.
	checkArgument func(callInput) error
}

func (o taskOption) applyToMethod(m *methodSettings) { o(m.workflow, m.task) }

type methodOption func(*methodSettings)

func (o methodOption) applyToMethod(m *methodSettings) { o(m) }

// WithSave makes each call of a method take effect once, even if the worker is killed. After the method has returned, the
// worker sets [Instance.LastCall] and calls Save, and only then the caller gets the result. If the call is executed again,
// it gets the result from LastCall. If the method or Save fails, the instance is closed, and the next call loads a new one.
//
// If other methods have run since the last Save, the worker also calls Save before the method, so that their changes stay.
func WithSave() MethodOption { return methodOption(func(m *methodSettings) { m.save = true }) }

// WithShared makes the calls of a method run at once, in parallel to the other calls of their key, and without using the
// worker's slots. Such a method can report progress, or ask the running method to return. A worker runs up to 100 shared
// calls at a time.
//
// Protect the fields that a shared method uses with a mutex, or make them atomic. It must not use [Instance.LastCall] or
// [Stored.State]: [Stored.CopyState] returns the committed state. It can't change the state, lists or timers, or publish, and
// it doesn't count as a change that needs a Save.
//
// A shared method doesn't run beside Load, Close, or the Save before its key leaves. If the instance must be closed, the
// method has 5 seconds to return, and then its context ends. If the method is still running 2 seconds after its context has
// ended for any reason, the worker abandons it: the attempt fails, and Save and Close no longer wait for the method.
func WithShared() MethodOption { return methodOption(func(m *methodSettings) { m.isShared = true }) }

// WithAtMostOnce makes a call fail with [CodeWorkerLost] if its worker is lost, instead of running again on another worker.
// The method can't have retries, and a timer can't call it.
func WithAtMostOnce() MethodOption {
	return methodOption(func(m *methodSettings) { m.isAtMostOnce = true })
}

// WithTimerOnly lets only the timers of its key call a method, so that no caller can skip the checks of the method that sets the
// timer. The cluster refuses all other calls. The code of the class can still call the Go method directly.
//
// The class must embed [Stored], and the method can't have [WithShared] or [WithAtMostOnce].
func WithTimerOnly() MethodOption {
	return methodOption(func(m *methodSettings) { m.isTimerOnly = true })
}

// executeOnce returns a handler that calls run once, and then repeats its outcome, because an interceptor can call it again.
func executeOnce(run handler) handler {
	var once sync.Once
	var out any
	err := errors.New("the call has panicked, and must not run again")
	return func(ctx Context, in json.RawMessage) (any, error) {
		once.Do(func() { out, err = run(ctx, in) })
		return out, err
	}
}

// NewMethod adds a method to a class. fn is usually a method expression, such as (*Chat).Say. The name follows the rules
// for names of classes. The argument and the result are encoded as JSON; use struct{} for a method without one of them.
//
// A call fails at once if its argument doesn't fit In, or has an unknown field. An error or a panic of fn fails the attempt,
// and keeps the instance. By default, there are no retries, and an attempt can take 60 seconds.
func NewMethod[T Stateful, In, Out any](c *Class[T], name string, fn func(T, Context, In) (Out, error), opts ...MethodOption) *Method[In, Out] {
	if name == limpetv1.LoadMethod && c.hasPorts() {
		c.problems = append(c.problems, fmt.Errorf("the name of a method is %q, which nodes call to load a key for its ports: choose another name", name))
	} else {
		declareMethod(c, name, fn, opts...)
	}
	return NewCaller[In, Out](c.client, c.name, name)
}

func declareMethod[T Stateful, In, Out any](c *Class[T], name string, fn func(T, Context, In) (Out, error), opts ...MethodOption) {
	m := &methodSettings{workflow: newWorkflow(c.client, c.name+"."+name), needsResource: c.resource != nil}
	WithStickyKey(c.name, "input.key").applyToWorkflow(m.workflow)
	m.task = addTask(m.workflow, name, func(ctx Context, call callInput) (callOutput, error) {
		// The call may have been queued before the method got the option, or an older worker has registered the class again.
		if m.isTimerOnly && !isTimerCall(taskOf(ctx)) {
			return callOutput{}, NonRetryable(fmt.Errorf("%s.%s has WithTimerOnly: only the timers of its key can call this method", c.name, name))
		}
		in, err := decodeArgument[In](call, isTimerCall(taskOf(ctx)))
		if err != nil {
			return callOutput{}, badArgumentError{fmt.Errorf("invalid argument of %s.%s: %w", c.name, name, err)}
		}
		w := ctx.Worker().worker
		method := func(ctx Context, instance Stateful) (callOutput, error) {
			out, err := fn(instance.(T), ctx, in) //nolint:forcetypeassert // the class has created the instance
			if err != nil {
				return callOutput{}, err
			}
			// The result can point into the state, so it is encoded before the key's next call starts.
			return w.encodeResult(c.name+"."+name, out)
		}
		if m.isShared {
			return w.instances[c.name].callShared(ctx, m, method)
		}
		return w.instances[c.name].call(ctx, m, method)
	})
	m.task.Timeout = defaultMethodTimeout.String()
	for _, o := range opts {
		o.applyToMethod(m)
	}
	if c.options.Saves == AfterEachCall && c.hasSave && c.stateType == nil && !m.isShared && !m.isOfLibrary {
		m.save = true
	}
	m.workflow.request.Tasks = append(m.workflow.request.Tasks, m.task)
	c.addMethod(name, m)
	m.checkArgument = func(call callInput) error {
		_, err := decodeArgument[In](call, false)
		return err
	}
}

func (c *class) addMethod(name string, m *methodSettings) {
	c.problems = append(c.problems, checkName("the name of a method", name))
	m.workflow.classOptions = &limpetv1.ClassOptions{Stored: c.stateType != nil, Unrecorded: c.options.Unrecorded, Shared: m.isShared, TimerOnly: m.isTimerOnly}
	if c.stateType != nil { // the plain action stays, for the calls from before the class was stored
		m.workflow.handlers[m.task.GetAction()+limpetv1.StoredActionSuffix] = m.workflow.handlers[m.task.GetAction()]
		m.task.Action += limpetv1.StoredActionSuffix
	}
	if err := c.checkMethodOptions(m); err != nil {
		c.problems = append(c.problems, fmt.Errorf("method %q: %w", name, err))
	}
	if m.isAtMostOnce {
		m.task.MaxReassignmentsAllowed = new(int32(0))
	}
	if c.method(name) != nil {
		c.problems = append(c.problems, fmt.Errorf("two methods have the name %q", name))
	}
	c.methods = append(c.methods, m)
}

func (c *class) checkMethodOptions(m *methodSettings) error {
	switch {
	case m.save && m.isShared:
		return errors.New("remove WithSave or WithShared, because a shared method can't change the saved state")
	case m.save && c.stateType != nil:
		return errors.New("remove WithSave, because each call of a stored class commits")
	case m.save && !c.hasSave:
		return errors.New("WithSave needs a method Save(limpet.Context) error")
	case m.isTimerOnly && c.stateType == nil:
		return errors.New("WithTimerOnly needs a class that embeds limpet.Stored, because other classes have no timers")
	case m.isTimerOnly && m.isShared:
		return errors.New("remove WithTimerOnly or WithShared, because a method for timers can't be shared")
	case m.isTimerOnly && m.isAtMostOnce:
		return errors.New("remove WithTimerOnly or WithAtMostOnce, because a timer can't call a method with WithAtMostOnce")
	case m.isAtMostOnce && m.task.GetRetries() > 0:
		return fmt.Errorf("WithRetries is %d: must be 0 together with WithAtMostOnce", m.task.GetRetries())
	case m.isAtMostOnce && m.task.GetMaxReassignmentsAllowed() > 0:
		return fmt.Errorf("WithMaxReassignments is %d: must be 0 together with WithAtMostOnce", m.task.GetMaxReassignmentsAllowed())
	}
	return nil
}

// encodeResult encodes the result of a method. It fails now for a result that the cluster would refuse after Save.
func (w *Worker) encodeResult(method string, result any) (out callOutput, err error) {
	if out.Output, out.Hints, err = encodeValue("output", result); err != nil {
		return out, NonRetryable(fmt.Errorf("could not encode the result of %s as JSON: %w", method, err))
	}
	size := int64(len(out.Output) + len(`{"output":}`))
	if out.Hints != nil {
		hints, _ := json.Marshal(out.Hints) // they have only texts and numbers
		size += int64(len(hints) + len(`,"hints":`))
	}
	if limit := w.member.Cluster().GetMaxMessage(); limit > 0 && size > limit {
		return out, NonRetryable(fmt.Errorf("the result of %d bytes is too large (max-message is %d); store large data elsewhere, and return a reference", size, limit))
	}
	return out, nil
}

// WithClasses adds classes that the worker serves, beside its workflows. When the worker stops, it saves all keys and hands
// them over; see [Worker.Run].
func WithClasses(list ...AnyClass) WorkerOption {
	return func(w *Worker) {
		for _, c := range list {
			w.classes = append(w.classes, c.untyped())
			for _, m := range c.untyped().methods {
				w.definitions = append(w.definitions, m.workflow)
				w.methods[m.workflow.request.GetName()] = m
			}
		}
	}
}

// isClassAction reports whether an action is a method or the free run of one of the worker's classes.
func (w *Worker) isClassAction(action string) bool {
	name := w.workflowByAction[naming.Fold(action)]
	return w.methods[name] != nil || slices.ContainsFunc(w.classes, func(c *class) bool { return name == c.name+"-free" })
}

// declareClasses adds the slots for shared methods to a registration. It returns a context with the options of the classes.
func (w *Worker) declareClasses(ctx context.Context, r *compat.WorkerRegisterRequest) (context.Context, error) {
	var declared limpetv1.WorkerClasses
	for _, c := range w.classes {
		options := c.workerOptions(w.resourceOptions(c))
		if options != nil {
			declared.Classes = append(declared.Classes, options)
		}
		if c.options.Unrecorded {
			declared.Unrecorded = append(declared.Unrecorded, c.name)
		}
		if len(options.GetSharedMethods()) > 0 {
			r.SlotConfig[limpetv1.SharedSlotType] = limpetv1.SharedSlots
		}
	}
	if w.disk != nil {
		declared.Disk = w.disk.ID()
	}
	if proto.Size(&declared) == 0 {
		return ctx, nil
	}
	encoded, err := proto.Marshal(&declared)
	return metadata.AppendToOutgoingContext(ctx, limpetv1.HeaderClasses, string(encoded)), err
}

// addClasses checks the classes of the worker, and adds a key space and a set of instances for each.
func (w *Worker) addClasses() error {
	for _, c := range w.classes {
		err := errors.Join(errors.Join(c.problems...), c.checkAmountIsSet(), c.checkSaves())
		if len(c.methods) == 0 && err == nil {
			err = errors.New("the class has no methods: add one with NewMethod, or declare a Port")
		}
		if _, taken := w.keySpaces[c.name]; taken {
			err = errors.Join(err, fmt.Errorf("worker %q has another class or key space with this name", w.name))
		}
		if err != nil {
			return fmt.Errorf("limpet: class %q: %w", c.name, err)
		}
		if c.hasPorts() && w.ports == nil {
			w.ports = workerport.NewHost(w.client.cfg.warningLogger().With("worker", w.name))
		}
		set := newInstanceSet(w, c)
		w.instances[c.name] = set
		w.keySpaces[c.name] = KeySpace{Max: c.options.MaxKeys, Idle: c.options.Idle, Age: c.options.Age, Free: set.free, InMemory: true}
	}
	return errors.Join(w.addResources(), w.chooseDisk())
}
