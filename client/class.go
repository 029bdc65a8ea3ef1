package limpet

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
	"regexp"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/client/internal/keystate"
	"github.com/limpet-dev/limpet/internal/naming"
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
	// LastCall identifies the latest call of a method with [WithSave], and contains its result. Save must store it together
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
	// Save is called before the key leaves the worker. After an error, it is called up to three more times, and then the
	// key moves anyway. A killed worker can't call it, so use [WithSave] for calls that must not be lost.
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
	// Keep is for a class that embeds [Stored]. A key is deleted this long after its latest completed call, unless it has
	// calls or timers. It is from one second to 3650 days. By default, keys are kept for ever.
	Keep time.Duration
	// Unrecorded makes the history of runs keep no arguments, results, errors, text and logs of the calls.
	Unrecorded bool
}

// Class is a service that has one instance of T for each key, in the memory of a worker. All calls of a key go to this
// instance, one at a time and in order. Add methods with [NewMethod], and pass the class to [WithClasses].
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
	methods     []*workflow
	// argumentChecks contains a function for each name of a method, which returns an error if the argument doesn't fit.
	argumentChecks map[string]func(callInput) error
	problems       []error
}

func (c *class) untyped() *class { return c }

// NewClass declares a class. Its name is the space of its sticky keys, and has up to 100 lower-case letters, digits,
// hyphens and underscores. newInstance must return a new value each time, and can pass dependencies to it, such as a
// database. Errors in the declaration are returned by [NewWorker].
func NewClass[T Stateful](c *Client, name string, newInstance func() T, options ClassOptions) *Class[T] {
	t := reflect.TypeFor[T]()
	cls := &class{
		client: c, name: name, options: options, newInstance: func() Stateful { return newInstance() },
		hasSave: t.Implements(reflect.TypeFor[Saver]()), stateType: stateTypeOf(t), argumentChecks: map[string]func(callInput) error{},
	}
	cls.problems = []error{
		checkName("the name", name), checkHooks(t, cls.stateType != nil), cls.checkStorage(),
		checkOption("MaxKeys", options.MaxKeys, 1, maxKeysOfClass),
		checkOption("Idle", options.Idle, time.Second, maxIdleOfClass),
		checkOption("Age", options.Age, time.Second, maxAgeOfClass),
		checkOption("Keep", options.Keep, time.Second, maxStoredTime),
	}
	if newInstance == nil {
		cls.problems = append(cls.problems, errors.New("newInstance is nil: must be a function that returns a new instance"))
	}
	return &Class[T]{cls}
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

// clusterOptions returns the options for a workflow of the class, or nil if it needs none.
func (c *class) clusterOptions(isMethod bool) *limpetv1.ClassOptions {
	if isStored := isMethod && c.stateType != nil; isStored || c.options.Unrecorded {
		return &limpetv1.ClassOptions{Stored: isStored, Unrecorded: c.options.Unrecorded}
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

// MethodOption configures a method of a class. It is [WithSave] or a [TaskOption], such as [WithRetries],
// [WithBackoff], [WithExecutionTimeout] and [WithScheduleTimeout].
type MethodOption interface{ applyToMethod(m *methodSettings) }

type methodSettings struct {
	workflow *workflow
	task     *compatv1.CreateTaskOpts
	save     bool
}

func (o taskOption) applyToMethod(m *methodSettings) { o(m.workflow, m.task) }

type saveOption struct{}

func (saveOption) applyToMethod(m *methodSettings) { m.save = true }

// WithSave makes each call of a method take effect once, even if the worker is killed. After the method has returned, the
// worker sets [Instance.LastCall] and calls Save, and only then the caller gets the result. If the call is executed again,
// it gets the result from LastCall. If the method or Save fails, the instance is closed, and the next call loads a new one.
//
// If other methods have run since the last Save, the worker also calls Save before the method, so that their changes stay.
func WithSave() MethodOption { return saveOption{} }

// NewMethod adds a method to a class. fn is usually a method expression, such as (*Chat).Say. The name follows the rules
// for names of classes. The argument and the result are encoded as JSON; use struct{} for a method without one of them.
//
// A call fails at once if its argument doesn't fit In, or has an unknown field. An error or a panic of fn fails the attempt,
// and keeps the instance. By default, there are no retries, and an attempt can take 60 seconds.
func NewMethod[T Stateful, In, Out any](c *Class[T], name string, fn func(T, Context, In) (Out, error), opts ...MethodOption) *Method[In, Out] {
	m := &methodSettings{workflow: newWorkflow(c.client, c.name+"."+name)}
	WithStickyKey(c.name, "input.key").applyToWorkflow(m.workflow)
	m.task = addTask(m.workflow, name, func(ctx Context, call callInput) (callOutput, error) {
		in, err := decodeArgument[In](call)
		if err != nil {
			return callOutput{}, badArgumentError{fmt.Errorf("invalid argument of %s.%s: %w", c.name, name, err)}
		}
		w := ctx.Worker().worker
		return w.instances[c.name].call(ctx, m.save, func(ctx Context, instance Stateful) (callOutput, error) {
			out, err := fn(instance.(T), ctx, in) //nolint:forcetypeassert // the class has created the instance
			if err != nil {
				return callOutput{}, err
			}
			// The result can point into the state, so it is encoded before the key's next call starts.
			return w.encodeResult(c.name+"."+name, out)
		})
	})
	m.task.Timeout = defaultMethodTimeout.String()
	for _, o := range opts {
		o.applyToMethod(m)
	}
	m.workflow.request.Tasks = append(m.workflow.request.Tasks, m.task)
	c.addMethod(name, m)
	c.argumentChecks[name] = func(call callInput) error {
		_, err := decodeArgument[In](call)
		return err
	}
	return NewCaller[In, Out](c.client, c.name, name)
}

func (c *class) addMethod(name string, m *methodSettings) {
	c.problems = append(c.problems, checkName("the name of a method", name))
	m.workflow.classOptions = c.clusterOptions(true)
	if c.stateType != nil { // the plain action stays, for the calls from before the class was stored
		m.workflow.handlers[m.task.GetAction()+limpetv1.StoredActionSuffix] = m.workflow.handlers[m.task.GetAction()]
		m.task.Action += limpetv1.StoredActionSuffix
	}
	if m.save && c.stateType != nil {
		c.problems = append(c.problems, fmt.Errorf("method %q: remove WithSave, because each call of a stored class commits", name))
	} else if m.save && !c.hasSave {
		c.problems = append(c.problems, fmt.Errorf("method %q: WithSave needs a method Save(limpet.Context) error", name))
	}
	for _, other := range c.methods {
		if other.request.GetName() == m.workflow.request.GetName() {
			c.problems = append(c.problems, fmt.Errorf("two methods have the name %q", name))
		}
	}
	c.methods = append(c.methods, m.workflow)
}

// encodeResult encodes the result of a method. It fails now for a result that the cluster would refuse after Save.
func (w *Worker) encodeResult(method string, result any) (out callOutput, err error) {
	if out.Output, out.Hints, err = encodeValue("output", result); err != nil {
		return out, NonRetryable(fmt.Errorf("could not encode the result of %s as JSON: %w", method, err))
	}
	cluster := w.member.Cluster()
	if !cluster.GetAcceptsHints() {
		out.Hints = nil
	}
	size := int64(len(out.Output) + len(`{"output":}`))
	if out.Hints != nil {
		hints, _ := json.Marshal(out.Hints) // they have only texts and numbers
		size += int64(len(hints) + len(`,"hints":`))
	}
	if limit := cluster.GetMaxMessage(); limit > 0 && size > limit {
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
			w.definitions = append(w.definitions, c.untyped().methods...)
		}
	}
}

// isClassAction reports whether an action is a method or the free run of one of the worker's classes.
func (w *Worker) isClassAction(action string) bool {
	name := w.workflowByAction[naming.Fold(action)]
	return slices.ContainsFunc(w.classes, func(c *class) bool {
		return name == c.name+"-free" || slices.ContainsFunc(c.methods, func(m *workflow) bool { return m.request.GetName() == name })
	})
}

// addClasses checks the classes of the worker, and adds a key space and a set of instances for each.
func (w *Worker) addClasses() error {
	for _, c := range w.classes {
		err := errors.Join(c.problems...)
		if len(c.methods) == 0 {
			err = errors.Join(err, errors.New("the class has no methods: add one with NewMethod"))
		}
		if _, taken := w.keySpaces[c.name]; taken {
			err = errors.Join(err, fmt.Errorf("worker %q has another class or key space with this name", w.name))
		}
		if err != nil {
			return fmt.Errorf("limpet: class %q: %w", c.name, err)
		}
		set := newInstanceSet(w, c)
		w.instances[c.name] = set
		w.keySpaces[c.name] = KeySpace{Max: c.options.MaxKeys, Idle: c.options.Idle, Age: c.options.Age, Free: set.free, InMemory: true}
	}
	return nil
}
