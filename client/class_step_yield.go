package limpet

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"reflect"
	"sync"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/client/internal/statejson"
)

// This file has yielding steps. Such a step is an ordinary step whose result is the array of its items. It runs in a goroutine of
// its own, so the loop's body isn't part of the step, and can't delay the moment at which the result is stored.

// YieldingStep is like [Step] for a function whose result is a stream, such as the answer of a model. Each loop over the iterator
// takes the step: fn runs in a new goroutine, and the loop gets a copy of each item that fn passes to yield, at once. The loop ends
// only when all items are stored. A later attempt gets the same items without running fn.
//
//	for word, err := range limpet.YieldingStep(ctx, "model", ask) {
//		if err != nil {
//			return err
//		}
//		c.State.Answer += word
//	}
//
// The body of the loop isn't part of the step, so it can change the state, stream text and take other steps. Steps with the context
// of fn are inner steps.
//
// An error is the last element of the loop. If an error of fn is stored, its earlier items are stored and repeated with it.
//
// Leaving the loop doesn't stop fn, because a later attempt would take a part of the items for all of them. The break or return waits
// until fn has returned and its result is stored. If fn then fails, the method or the outer step fails with its
// error, and begins no further step or call. To stop early and keep the items so far, let fn return nil. To give them up, cancel ctx.
//
// yield never waits for the loop, and is safe for concurrent use. It returns an error if the context of fn has ended, if the item
// can't be stored, or if all items have more than 3 MiB. The context of fn has then ended, and fn should return. The step fails
// even if fn returns nil.
func YieldingStep[T any](ctx context.Context, name string, fn func(ctx context.Context, yield func(T) error) error, opts ...StepOption) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		y := &yieldingStep[T]{fn: fn, arrived: make(chan struct{}, 1), done: make(chan struct{})}
		y.start(ctx, name, opts)
		hasLeft := true
		defer func() { // also after a panic in the loop's body
			if <-y.done; hasLeft && y.err != nil && ctx.Err() == nil && y.use.steps != nil {
				y.failScope()
			}
		}()
		for items := y.await(); len(items) > 0; items = y.await() {
			for _, item := range items {
				if !yield(item, nil) {
					return
				}
			}
		}
		if hasLeft = false; y.hasPanicked {
			panic(y.err) // as from Step, a panic of fn reaches the caller
		}
		if y.err != nil {
			var none T
			yield(none, y.err)
		}
	}
}

// yieldingStep passes the items of one step from its goroutine to its loop.
type yieldingStep[T any] struct {
	fn      func(context.Context, func(T) error) error
	arrived chan struct{} // signals new items in unread
	done    chan struct{} // closed when the step has ended, and the next fields are set

	use         stepUse
	err         error
	hasPanicked bool

	mu     sync.Mutex
	unread []T
	// encoded is the JSON array of the items that fn has yielded, without its closing bracket, or empty.
	encoded []byte
	// refusal is the first error that yield has returned. unstorable is the same error if an item is its cause.
	refusal    error
	unstorable *StateError
}

func (y *yieldingStep[T]) start(ctx context.Context, name string, opts []StepOption) {
	ctx, stop := context.WithCancelCause(ctx)
	y.use, y.err = newStepUse(ctx, name, opts)
	y.use.yields = true
	go func() {
		defer close(y.done)
		defer stop(nil)
		if y.err != nil {
			return
		}
		y.err = errors.New("limpet: the function of the step has called runtime.Goexit")
		if p := recovered(func() error { y.err = y.take(ctx, stop); return nil }); p != nil {
			y.err, y.hasPanicked = p, true
		}
	}()
}

// take takes the step, and queues its items.
func (y *yieldingStep[T]) take(ctx context.Context, stop context.CancelCauseFunc) error {
	var own stepResult
	var conflict error
	y.use.decode = func(stored string) error {
		switch {
		case stored == own.value:
		case own.value == "" || own.value == "[]":
			return y.replay(stored)
		default:
			conflict = fmt.Errorf("limpet: an earlier attempt has stored other items for the step %s while its function was running; a retry gets those items", y.use.title())
		}
		return nil
	}
	err := y.use.take(ctx, func(ctx context.Context) (_ stepResult, err error) {
		err = y.fn(ctx, func(item T) error { return y.add(ctx, item, stop) })
		own, err = y.end(err)
		return own, err
	})
	return cmp.Or(conflict, err)
}

// add is the function yield of fn.
func (y *yieldingStep[T]) add(ctx context.Context, item T, stop context.CancelCauseFunc) error {
	var decoded T
	text, err := statejson.EncodeValue(reflect.ValueOf(&item).Elem())
	if err == nil {
		err = statejson.DecodeValue(text, reflect.ValueOf(&decoded).Elem())
	}
	y.mu.Lock()
	defer y.mu.Unlock()
	switch y.refusal = cmp.Or(y.refusal, context.Cause(ctx)); {
	case y.refusal != nil:
		return y.refusal
	case err != nil:
		y.unstorable = &StateError{CodeBadState, fmt.Sprintf("an item of the step %s can't be stored: %v; yield %s", y.use.title(), err, adviceForForeignValue)}
	case len(y.encoded)+len(text)+len(",]") > limpetv1.MaxStepValueBytes:
		y.unstorable = &StateError{CodeStateLimit, fmt.Sprintf("the items of the step %s exceed the limit of %d bytes; store large data elsewhere, and yield references",
			y.use.title(), limpetv1.MaxStepValueBytes)}
	default:
		y.encoded = append(append(y.encoded, ','), text...)
		y.encoded[0], y.unread = '[', append(y.unread, decoded)
		y.wakeLoop()
		return nil
	}
	y.refusal = y.unstorable
	stop(y.refusal)
	return y.refusal
}

// end refuses further items, and returns the outcome of a function that has returned err.
func (y *yieldingStep[T]) end(err error) (stepResult, error) {
	y.mu.Lock()
	defer y.mu.Unlock()
	err = cmp.Or(err, y.refusal) // without the refused item, the others are only a part of the result
	y.refusal = errors.New("limpet: the function of the step has returned, so the item is discarded")
	switch {
	case y.unstorable != nil:
		return stepResult{unstorable: y.unstorable}, nil
	case len(y.encoded) > 0:
		return stepResult{value: string(y.encoded) + "]"}, err
	case err != nil:
		return stepResult{}, err
	}
	return stepResult{value: "[]"}, nil
}

// replay queues all stored items, or none if one of them doesn't fit T.
func (y *yieldingStep[T]) replay(stored string) error {
	var texts []json.RawMessage
	if json.Unmarshal([]byte(stored), &texts) != nil || texts == nil {
		return fmt.Errorf("value is %.100s: must be a list of items", stored)
	}
	items := make([]T, len(texts))
	for i, text := range texts {
		if err := statejson.DecodeValue(string(text), reflect.ValueOf(&items[i]).Elem()); err != nil {
			return fmt.Errorf("item %d: %w", i, err)
		}
	}
	y.mu.Lock()
	defer y.mu.Unlock()
	y.unread = items
	y.wakeLoop()
	return nil
}

func (y *yieldingStep[T]) wakeLoop() {
	select {
	case y.arrived <- struct{}{}:
	default:
	}
}

// await returns the next items. It returns none if the step has ended, and the loop has got all items.
func (y *yieldingStep[T]) await() (items []T) {
	for isDone := false; len(items) == 0 && !isDone; {
		select {
		case <-y.arrived:
		case <-y.done:
			isDone = true
		}
		y.mu.Lock()
		items, y.unread = y.unread, nil
		y.mu.Unlock()
	}
	return items
}

// failScope passes the error of a step whose loop was left to the method or the outer function, because no loop can return it.
func (y *yieldingStep[T]) failScope() {
	y.use.steps.mu.Lock()
	defer y.use.steps.mu.Unlock()
	if scope := y.use.scope; scope.unseenFailure == nil {
		scope.unseenFailure = fmt.Errorf("limpet: the step %s has failed after its loop was left: %w", y.use.title(), y.err)
	}
}
