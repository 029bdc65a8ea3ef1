package limpet

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/client/internal/jsontype"
	"github.com/limpet-dev/limpet/client/internal/keystate"
	"github.com/limpet-dev/limpet/client/internal/keystate/objects"
	"github.com/limpet-dev/limpet/client/internal/statejson"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// This file has the API of stored classes. class_commit.go executes their calls, and class_watch.go has their events.

const (
	// maxStoredTime limits the delay of a timer, and [ClassOptions.Keep].
	maxStoredTime = limpetv1.MaxStoredDays * 24 * time.Hour
	// The default and the maximum of [KeyRange.Limit].
	defaultListedKeys, maxListedKeys = 100, 1000
)

// Stored replaces [Instance] in the type of a [Class] whose state and timers the cluster stores. The changes of a call take
// effect together with its result, or not at all. The instance can also implement [RollbackHandler]. The state can have 1 MiB,
// so use a [StoredList] for data that keeps growing.
//
// S is a struct, or a map with string keys. It is stored as JSON, with the names from its tags:
//
//   - A field that isn't stored yet gets its default. That is the zero value, unless its struct has a method SetDefaults()
//     with a pointer receiver. Slices and maps are read as empty, never as nil.
//   - Stored fields that S lacks are kept, also in nested structs, except in a changed item of a list that has no ID.
//   - To rename a field of a nested struct, let its UnmarshalJSON read the old name. A name in another case is read by
//     itself. The next change removes the old name.
//   - A call fails with [CodeBadState] if State has a map, a slice's array or a pointer's target that another key or
//     SetDefaults has had, or has one of them in two places. So assign copies of package variables, as with [maps.Clone].
//   - After a call, State is as a load would make it: its nil slices and maps are empty.
//   - A call fails with [CodeBadState] if the stored state doesn't fit S, or if another worker would read a different value.
//     Examples are NaN, a string that isn't UTF-8, a changed field that is unexported, an int or a struct in an any, and a
//     [time.Time] in a zone with changing offsets, such as Europe/Berlin. A type with its own MarshalJSON answers for its unexported fields.
type Stored[S any] struct {
	Instance

	// State is the state of the key. Only ordinary methods can change it. A change in Load fails the call. Any other change
	// between two methods is logged and undone. The worker can't tell which goroutine has made a change during a method, and
	// it reads State without a lock before and after each method. So shared methods, and goroutines that outlive their method, must
	// not even read State. They use [Stored.CopyState]. During a method, only the method's own code uses State, also in a [Step].
	State S

	state *keystate.State
}

// storedInstance is an instance that embeds [Stored].
type storedInstance interface {
	// stateType can be called with a nil receiver.
	stateType() reflect.Type
	attach(state *keystate.State, owner objects.Owner) error
}

func (*Stored[S]) stateType() reflect.Type { return reflect.TypeFor[S]() }

func (s *Stored[S]) attach(state *keystate.State, owner objects.Owner) error {
	variable := reflect.ValueOf(&s.State).Elem()
	if !variable.IsZero() {
		return NonRetryable(fmt.Errorf("newInstance has set State, which the stored state replaces: add a method SetDefaults() to *%v instead", variable.Type()))
	}
	s.state = state
	if err := state.MoveTo(variable, owner); err != nil {
		return &StateError{CodeBadState, err.Error()}
	}
	return nil
}

// stateTypeOf returns the type of the state for instances of the type t, or nil if they don't embed [Stored].
func stateTypeOf(t reflect.Type) reflect.Type {
	zero := reflect.Zero(t)
	if t.Kind() == reflect.Pointer {
		zero = reflect.New(t.Elem())
	}
	if stored, ok := reflect.TypeAssert[storedInstance](zero); ok {
		return stored.stateType()
	}
	return nil
}

// hasHooks reports whether an instance has code that runs between its methods.
func hasHooks(instance Stateful) bool {
	switch instance.(type) {
	case Loader, Saver, RollbackHandler, io.Closer:
		return true
	}
	return false
}

func isOwnStruct(t reflect.Type) bool {
	t = jsontype.WithoutPointers(t)
	return t.Kind() == reflect.Struct && t.PkgPath() == reflect.TypeFor[Instance]().PkgPath()
}

// RollbackHandler is an instance of a stored class that has data in memory which depends on its state.
type RollbackHandler interface {
	// Rollback is called after State has lost the changes of a call that hasn't completed, or an object that another key has
	// taken. Any map, slice or pointer of State may have been replaced. If a field of the instance has a type that refers to the type of
	// a replaced object, the next call saves and closes the instance, and loads a new one. After an error, the instance is closed
	// at once.
	Rollback(ctx Context) error
}

// CopyState returns a copy of the state, and is safe in any goroutine. Pass the context of the method or hook in which the
// work has begun.
//
// While a method with [WithShared] runs, its context gets the committed state, and always the same copy. If the method
// changes that copy, the call fails with [CodeBadState], because the change would be lost. Any other context gets a new copy
// of the state after the latest ordinary method that has returned.
func (s *Stored[S]) CopyState(ctx Context) (*S, error) {
	if s.state == nil {
		return nil, errors.New("limpet: the instance has no state, because no worker has loaded it")
	}
	read := s.state.Copy
	if task := parentOf(ctx); task != nil && task.scope != nil && task.scope.shared != nil && task.scope.shared.state == s.state {
		read = task.scope.shared.readState
	}
	value, err := read()
	if err != nil {
		return nil, err
	}
	state, _ := reflect.TypeAssert[*S](value.Addr())
	return state, nil
}

// CancelTimer removes a timer if it exists, also if it is due and its call waits. ctx must belong to a running method.
func (s *Stored[S]) CancelTimer(ctx context.Context, name string) error {
	return changeCall(ctx, "cancel a timer", func(call *storedCall) error {
		if err := cmp.Or(call.checkState(s.state), checkTimerName(name)); err != nil {
			return err
		}
		call.forgetTimer(name)
		call.cancelledTimers = append(call.cancelledTimers, name)
		return nil
	})
}

// Destroy deletes the state, the lists, the timers and the earlier events of the key when the call completes, and then the
// instance is closed. State has its defaults and the lists are empty at once, and later changes of the method are stored. All
// events of this call are published. ctx must belong to a running method.
func (s *Stored[S]) Destroy(ctx context.Context) error {
	return changeCall(ctx, "destroy the key", func(call *storedCall) error {
		if err := call.checkState(s.state); err != nil {
			return err
		}
		call.timers, call.cancelledTimers, call.lists = nil, nil, keystate.ListChanges{}
		return call.state.Destroy()
	})
}

// SetTimer sets a timer that calls the method after a delay from 0 to 3650 days. ctx must belong to a running method of the
// same stored class. The timer is set for the key of that call, if and when the call completes.
//
// The timer replaces a timer with the same name, which has 1 to 256 bytes. It stays until its own call completes, and is
// tried again with growing pauses, or after the delay of [RetryAfter]. All tries have one [CallID]. A key can have 16 timers.
func (m *Method[In, Out]) SetTimer(ctx context.Context, name string, after time.Duration, in In) error {
	if after < 0 || after > maxStoredTime {
		return fmt.Errorf("limpet: set a timer: the delay is %v: must be from 0 to %d days", after, limpetv1.MaxStoredDays)
	}
	return m.setTimer(ctx, &limpetv1.TimerSetting{Name: name, AfterMs: (after + time.Millisecond - 1).Milliseconds()}, in)
}

// SetTimerAt is like [Method.SetTimer], for a date up to 3650 days from now. A timer with a past date is due at once.
func (m *Method[In, Out]) SetTimerAt(ctx context.Context, name string, at time.Time, in In) error {
	if time.Until(at) > maxStoredTime {
		return fmt.Errorf("limpet: set a timer: the date is %v: must be at most %d days from now", at, limpetv1.MaxStoredDays)
	}
	return m.setTimer(ctx, &limpetv1.TimerSetting{Name: name, AtUnixMs: max(1, at.Add(time.Millisecond-1).UnixMilli())}, in)
}

func (m *Method[In, Out]) setTimer(ctx context.Context, timer *limpetv1.TimerSetting, in In) error {
	argument, hints, err := encodeValue("input", in)
	return changeCall(ctx, "set a timer", func(call *storedCall) error {
		if err := cmp.Or(m.problem, checkTimerName(timer.GetName()), err); err != nil {
			return err
		}
		// A timer that doesn't fit its method would fail for ever.
		method := call.class.method(m.name)
		if m.class != call.class.name || method == nil {
			return fmt.Errorf("the method is %s.%s: must be a method of the class %s", m.class, m.name, call.class.name)
		}
		if method.isAtMostOnce {
			return fmt.Errorf("the method %s.%s has WithAtMostOnce: use another method, because a timer repeats its call until it completes", m.class, m.name)
		}
		if err := method.checkArgument(callInput{Input: argument, Hints: hints}); err != nil {
			return fmt.Errorf("invalid argument of %s.%s: %w", m.class, m.name, err)
		}
		timer.Method, timer.Argument = m.name, string(argument)
		if hints != nil {
			text, _ := json.Marshal(hints) // they have only texts and numbers
			timer.Hints = string(text)
		}
		call.forgetTimer(timer.GetName())
		call.timers = append(call.timers, timer)
		return nil
	})
}

func checkTimerName(name string) error {
	if name == "" || input.Text("name", name, limpetv1.MaxStoredNameBytes) != nil {
		return fmt.Errorf("the name of the timer is %.300q: must be a text of 1 to %d bytes without NUL", name, limpetv1.MaxStoredNameBytes)
	}
	return nil
}

// storedCall collects the changes of lists and timers, and the events, during one execution of a method.
type storedCall struct {
	class *class
	state *keystate.State
	// cursor belongs to the state with which the method has begun.
	cursor string

	mu       sync.Mutex
	hasEnded bool
	lists    keystate.ListChanges
	// Timers that are due together start in the order in which they were set.
	timers          []*limpetv1.TimerSetting
	cancelledTimers []string
	events          []string
	eventBytes      int
}

// changeCall is like useCall, but refuses the context of a step.
func changeCall(ctx context.Context, action string, change func(*storedCall) error) error {
	if task := parentOf(ctx); task != nil && task.step != nil {
		return &StateError{CodeBadState, fmt.Sprintf("the step %s can't %s: %s", task.step.title(), action, adviceForChangeInStep)}
	}
	return useCall(ctx, action, change)
}

// useCall calls use with the lock of the call to which ctx belongs. The action describes the use in errors.
func useCall(ctx context.Context, action string, use func(*storedCall) error) error {
	task := parentOf(ctx)
	if task != nil && task.scope != nil && task.scope.shared != nil {
		return &StateError{CodeBadState, fmt.Sprintf("a shared method can't %s: use a method without WithShared", action)}
	}
	if task != nil && task.scope != nil && task.scope.call != nil {
		call := task.scope.call
		call.mu.Lock()
		defer call.mu.Unlock()
		if !call.hasEnded {
			if err := use(call); err != nil {
				return fmt.Errorf("limpet: %s: %w", action, err)
			}
			return nil
		}
	}
	return fmt.Errorf("limpet: only a running method of a stored class can %s, with its own context", action)
}

// end refuses further changes, so that the caller can read the call without its lock.
func (c *storedCall) end() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.hasEnded = true
}

var errOtherInstance = errors.New("the context belongs to a method of another instance")

func (c *storedCall) checkState(state *keystate.State) error {
	if state != c.state {
		return errOtherInstance
	}
	return nil
}

func (c *storedCall) forgetTimer(name string) {
	c.timers = slices.DeleteFunc(c.timers, func(t *limpetv1.TimerSetting) bool { return t.GetName() == name })
	c.cancelledTimers = slices.DeleteFunc(c.cancelledTimers, func(other string) bool { return other == name })
}

// ReadState returns the state of a key after all completed calls. It needs no worker. exists is false if the key has no
// state, lists or timers. If the state doesn't fit S, the error is a [*StateError].
func ReadState[S any](ctx context.Context, c *Client, class, key string) (state S, exists bool, err error) {
	t := reflect.TypeFor[S]()
	if err := errors.Join(checkName("the name of the class", class), checkKey(key), keystate.CheckType(t)); err != nil {
		return state, false, fmt.Errorf("limpet: read the state: %w", err)
	}
	var res *limpetv1.GetStateResponse
	err = c.call(ctx, "read the state", func(ctx context.Context, conn grpc.ClientConnInterface) (err error) {
		res, err = limpetv1.NewMemberClient(conn).GetState(ctx, &limpetv1.GetStateRequest{Space: class, Key: key})
		return err
	})
	if err != nil || res.GetStored() == nil {
		return state, false, explainOldNode(err)
	}
	fields, err := fieldsOf(res.GetStored().GetFields())
	if err != nil {
		return state, true, err
	}
	value, err := statejson.Decode(t, fields)
	if err != nil {
		return state, true, newUnfitStateError(class, key, err)
	}
	state, _ = reflect.TypeAssert[S](value)
	return state, true, nil
}

// fieldsOf checks the JSON in the answer of a node, because package keystate relies on it.
func fieldsOf(list []*limpetv1.StateField) (statejson.Fields, error) {
	fields := make(statejson.Fields, len(list))
	for _, f := range list {
		var text bytes.Buffer
		if err := json.Compact(&text, []byte(f.GetValue())); err != nil {
			return nil, fmt.Errorf("limpet: a node has sent invalid JSON for state.%s: %w", f.GetName(), err)
		}
		fields[f.GetName()] = text.String()
	}
	return fields, nil
}

// DeleteKey deletes the state, lists, timers and events of a key, and reports whether the key had data. It needs no worker,
// so it also works if the state doesn't fit its type. The token needs the permission for `limpet key delete`.
//
// The key's instance is closed, and its running call starts again. So a method deletes its own key with [Stored.Destroy].
func (c *Client) DeleteKey(ctx context.Context, class, key string) (hadData bool, _ error) {
	if err := errors.Join(checkName("the name of the class", class), checkKey(key)); err != nil {
		return false, fmt.Errorf("limpet: delete the key: %w", err)
	}
	if refuseOwnKey(ctx, class, key) != nil {
		return false, NonRetryable(errors.New("limpet: a method or hook can't delete its own key with DeleteKey: use Destroy in a method"))
	}
	var res *limpetv1.DeleteStoredKeysResponse
	err := c.call(ctx, "delete the key", func(ctx context.Context, conn grpc.ClientConnInterface) (err error) {
		res, err = limpetv1.NewAdminClient(conn).DeleteStoredKeys(ctx, &limpetv1.DeleteStoredKeysRequest{Space: class, Keys: []string{key}})
		return err
	})
	return len(res.GetDeleted()) > 0, explainOldNode(err)
}

// KeyRange selects a page of stored keys.
type KeyRange struct {
	// Prefix is the text with which the keys begin.
	Prefix string
	// After is the last key of the previous page.
	After string
	// Limit is the maximum number of keys, up to 1000. The default is 100.
	Limit int
}

// ListKeys returns the keys of a stored class that have state, lists or timers, ordered by their bytes. It needs no worker. Only the
// last page has fewer keys than the limit.
func (c *Client) ListKeys(ctx context.Context, class string, r KeyRange) (keys []string, _ error) {
	err := errors.Join(
		checkName("the name of the class", class), checkOption("Limit", r.Limit, 1, maxListedKeys),
		input.Text("Prefix", r.Prefix, maxKeyBytes), input.Text("After", r.After, maxKeyBytes),
	)
	if err != nil {
		return nil, fmt.Errorf("limpet: list keys: %w", err)
	}
	for limit := cmp.Or(r.Limit, defaultListedKeys); ; { // a node can end a page early
		request := &limpetv1.ListStatesRequest{Space: class, Prefix: r.Prefix, After: r.After, Limit: int32(limit - len(keys))}
		var page *limpetv1.ListStatesResponse
		err := c.call(ctx, "list keys", func(ctx context.Context, conn grpc.ClientConnInterface) (err error) {
			page, err = limpetv1.NewMemberClient(conn).ListStates(ctx, request)
			return err
		})
		if err != nil {
			return nil, explainOldNode(err)
		}
		for _, stored := range page.GetKeys() {
			keys = append(keys, stored.GetKey())
		}
		if r.After = page.GetNext(); r.After == "" || len(keys) >= limit {
			return keys, nil
		}
	}
}
