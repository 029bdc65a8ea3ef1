package limpet

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"reflect"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/client/internal/keystate"
	"github.com/limpet-dev/limpet/client/internal/statejson"
)

// This file chooses the version of a stored list that a method or hook sees, and loads and decodes its items.

// listRead is one read or iteration.
type listRead struct {
	listID

	task *taskContext
	view keystate.ListView
}

// hookLists selects the lists for one execution of a hook.
type hookLists struct {
	state *keystate.State
	// candidates contains the versions that the cluster can have. It is empty after a deletion or an import.
	candidates []keystate.Lists
}

// showListsToHook lets a running hook read the committed lists. It needs the lock of the key.
func (s *instanceSet) showListsToHook(hook *taskContext, e *instanceEntry, name string) {
	if e.state == nil || len(s.class.lists) == 0 {
		return
	}
	// Load and Rollback follow a version that can be newer than their assignment.
	key, _ := s.assignedKeyOf(hook)
	hook.scope.hookLists = &hookLists{e.state, e.state.PossibleLists(key.version, key.hasVersion && name == "Save")}
}

// find returns the version in which the cluster has a list.
func (h *hookLists) find(id listID) (keystate.Lists, error) {
	switch {
	case len(h.candidates) == 0:
		return nil, NonRetryable(id.hookError(errors.New("its key was deleted or replaced: use ReadList")))
	case h.candidates[0][id.name] != h.candidates[len(h.candidates)-1][id.name]:
		return nil, NonRetryable(id.hookError(errors.New("the instance may no longer have its key: use ReadList")))
	}
	return h.candidates[0], nil
}

func (id listID) hookError(reason error) error {
	return fmt.Errorf("limpet: can't read the list %q of %s %q, because %w", id.name, id.class, id.key, reason)
}

// explainEndedAttempt adds advice to the error of a hook that has outlasted its attempt.
func (r listRead) explainEndedAttempt(err error) error {
	if !r.task.scope.isHook {
		return err
	}
	return r.hookError(fmt.Errorf("the call that runs this hook has timed out or was cancelled (%w): give the method a longer timeout, or use ReadList with another context", err))
}

// beginRead returns the list as the method or hook of ctx sees it now.
func (b listBinding) beginRead(ctx context.Context) (r listRead, err error) {
	if b.state == nil {
		return r, NonRetryable(errUnboundList)
	}
	r = listRead{listID: b.listID, task: taskOf(ctx)}
	if err := r.checkScope(); err != nil {
		return r, err
	}
	var lists keystate.Lists
	switch scope := r.task.scope; {
	case scope.call != nil && scope.call.state == b.state:
		scope.call.mu.Lock()
		defer scope.call.mu.Unlock()
		if scope.call.hasEnded {
			return r, r.scopeError()
		}
		r.view = scope.call.lists.View(b.name)
		return r, nil
	case scope.shared != nil && scope.shared.state == b.state:
		lists, err = scope.shared.readLists()
	case scope.hookLists != nil && scope.hookLists.state == b.state:
		lists, err = scope.hookLists.find(b.listID)
	default:
		err = r.scopeError()
	}
	r.view = lists.View(b.name)
	return r, err
}

// checkScope returns an error unless the read belongs to a method or hook that is still running.
func (r listRead) checkScope() error {
	if r.task == nil || r.task.scope == nil || r.task.scope.hasEnded.Load() {
		return r.scopeError()
	}
	return nil
}

func (id listID) scopeError() error {
	return NonRetryable(fmt.Errorf("limpet: only a running method or hook of %s %q can read its list %q, with its own context: use ReadList elsewhere", id.class, id.key, id.name))
}

func (id listID) checkCount(parameter string, value int) error {
	if value < 0 {
		return NonRetryable(fmt.Errorf("limpet: read the list %q: %s is %d: must be 0 or more", id.name, parameter, value))
	}
	return nil
}

// itemDecoder turns the JSON of the item at a position into the value that a read returns.
type itemDecoder[T any] func(id listID, position int, text string) (T, error)

func readLast[T any](ctx context.Context, b listBinding, n int, decode itemDecoder[T]) ([]T, error) {
	r, err := b.beginRead(ctx)
	if err := cmp.Or(err, b.checkCount("n", n)); err != nil {
		return nil, err
	}
	return readItems(ctx, r, max(0, r.view.Len()-n), n, decode)
}

func readRange[T any](ctx context.Context, b listBinding, start, limit int, decode itemDecoder[T]) ([]T, error) {
	r, err := b.beginRead(ctx)
	if err := cmp.Or(err, b.checkCount("start", start), b.checkCount("limit", limit)); err != nil {
		return nil, err
	}
	return readItems(ctx, r, start, limit, decode)
}

func readAll[T any](ctx context.Context, b listBinding, decode itemDecoder[T]) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		r, err := b.beginRead(ctx)
		if err == nil {
			err = yieldItems(ctx, r, decode, yield)
		}
		if err != nil {
			var none T
			yield(none, err)
		}
	}
}

func readItems[T any](ctx context.Context, r listRead, start, limit int, decode itemDecoder[T]) ([]T, error) {
	texts, err := r.view.Read(start, limit, r.loader(ctx))
	if err != nil {
		return nil, err
	}
	return decodeItems(r.listID, start, texts, decode)
}

// yieldItems passes each item to yield, until yield returns false.
func yieldItems[T any](ctx context.Context, r listRead, decode itemDecoder[T], yield func(T, error) bool) error {
	for position := 0; position < r.view.Len(); {
		page, err := r.view.Page(position, r.view.Len(), r.loader(ctx))
		if err != nil {
			return err
		}
		for _, text := range page {
			item, err := decode(r.listID, position, text)
			if err := cmp.Or(r.checkScope(), err); err != nil || !yield(item, nil) {
				return err
			}
			position++
		}
	}
	return nil
}

// loader returns a function that reads committed items from a node. That function cancels an attempt that is stale.
func (r listRead) loader(ctx context.Context) keystate.ItemLoader {
	return func(generation string, start, limit int) ([]string, error) {
		a := r.task.action
		res, err := r.send(ctx, &limpetv1.LoadItemsRequest{
			TaskRunId: a.GetTaskRunExternalId(), Attempt: a.GetRetryCount(), Proof: a.GetJobRunId(),
			List: r.name, Generation: generation, Start: int64(start), Limit: int32(limit),
		})
		switch count := len(res.GetItems()); {
		case err != nil && r.task.Err() != nil:
			return nil, r.explainEndedAttempt(cmp.Or(context.Cause(ctx), err))
		case err != nil:
			return nil, cmp.Or(context.Cause(ctx), fmt.Errorf("limpet: %w", explainOldNode(err)))
		case res.GetIsStale():
			r.task.execution.discardsResult.Store(true)
			r.task.worker.takeBack(r.task.execution, ErrCancelled)
			return nil, r.explainEndedAttempt(ErrCancelled)
		case count == 0 || count > limit:
			return nil, fmt.Errorf("limpet: a node has sent %d items of the list %q: must be from 1 to %d", count, r.name, limit)
		}
		return res.GetItems(), r.compactItems(res.GetItems())
	}
}

// send repeats a request until a node accepts or rejects it, ctx ends, or the method or hook returns.
func (r listRead) send(ctx context.Context, request *limpetv1.LoadItemsRequest) (res *limpetv1.LoadItemsResponse, err error) {
	var b backoff
	for {
		err = r.task.worker.client.call(ctx, fmt.Sprintf("read the list %q", r.name), func(ctx context.Context, conn grpc.ClientConnInterface) (err error) {
			if err = r.checkScope(); err == nil {
				res, err = limpetv1.NewMemberClient(conn).LoadItems(ctx, request)
			}
			return err
		})
		if status.Code(err) != codes.ResourceExhausted || !b.wait(ctx) {
			return res, err
		}
	}
}

// compactItems checks the JSON in the answer of a node and removes its white space, because package keystate relies on both.
func (id listID) compactItems(texts []string) error {
	var compact bytes.Buffer
	for i, text := range texts {
		compact.Reset()
		if err := json.Compact(&compact, []byte(text)); err != nil {
			return fmt.Errorf("limpet: a node has sent invalid JSON for the list %q: %w", id.name, err)
		}
		if compact.Len() < len(text) {
			texts[i] = compact.String()
		}
	}
	return nil
}

// decodeItems decodes the items from the position start on. The result is never nil, like a slice in a state.
func decodeItems[T any](id listID, start int, texts []string, decode itemDecoder[T]) (_ []T, err error) {
	items := make([]T, len(texts))
	for i, text := range texts {
		if items[i], err = decode(id, start+i, text); err != nil {
			return nil, err
		}
	}
	return items, nil
}

const adviceForUnfitItem = "; to get such items as JSON, read the list through OrJSON(), or with ReadList[json.RawMessage]"

func decodeItem[T any](id listID, position int, text string) (T, error) {
	return decodeItemWithAdvice[T](id, position, text, adviceForUnfitItem)
}

func decodePoppedItem[T any](id listID, position int, text string) (T, error) {
	return decodeItemWithAdvice[T](id, position, text, fmt.Sprintf("%s; to remove this item, call Truncate(ctx, %d)", adviceForUnfitItem, position))
}

//nolint:unparam // it is an itemDecoder
func decodeOrKeepItem[T any](id listID, position int, text string) (ListItem[T], error) {
	value, err := decodeItemWithAdvice[T](id, position, text, "")
	return ListItem[T]{value, json.RawMessage(text), err}, nil
}

func decodeItemWithAdvice[T any](id listID, position int, text, advice string) (none T, _ error) {
	var item T
	if err := statejson.DecodeItem(text, reflect.ValueOf(&item).Elem(), id.name, position); err != nil {
		return none, &StateError{CodeBadState, fmt.Sprintf("item %d in the list %q of %s %q doesn't fit its type: %v%s", position, id.name, id.class, id.key, err, advice)}
	}
	return item, nil
}
