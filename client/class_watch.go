package limpet

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/worker/nodes"
)

// watchSilence is the time without a response after which a watcher connects again. Nodes respond every 15 seconds.
const watchSilence = 45 * time.Second

// Publish sends an event to the watchers of the key, if and when the call completes; see [Client.Watch]. ctx must belong to a
// running method without [WithShared]. The event is encoded at once, with encoding/json.
//
// A call can publish 250 events with 256 KiB together. Beyond that, Publish returns a [*StateError] with [CodeStateLimit].
func (s *Stored[S]) Publish(ctx context.Context, event any) error {
	text, err := encodeEvent(event)
	return changeCall(ctx, "publish an event", func(call *storedCall) error {
		if err := cmp.Or(call.checkState(s.state), err); err != nil {
			return err
		}
		count, size := len(call.events)+1, call.eventBytes+len(text)
		if count > limpetv1.MaxCallEvents || size > limpetv1.MaxCallEventBytes {
			return &StateError{CodeStateLimit, fmt.Sprintf("the call would publish %d events with %d bytes, but the limits are %d events and %d bytes",
				count, size, limpetv1.MaxCallEvents, limpetv1.MaxCallEventBytes)}
		}
		call.events, call.eventBytes = append(call.events, text), size
		return nil
	})
}

// encodeEvent returns the JSON of an event. Unlike [encodeValue], it doesn't escape <, > and &, because each escape would count
// as six bytes against the limit.
func encodeEvent(event any) (string, error) {
	if err := (&sentValue{root: "event"}).walk(reflect.ValueOf(event), nil); err != nil {
		return "", err
	}
	var out strings.Builder
	encoder := json.NewEncoder(&out)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(event); err != nil {
		return "", err
	}
	text := strings.TrimSuffix(out.String(), "\n")
	if !utf8.ValidString(text) {
		return "", fmt.Errorf("event is %.100q: must be UTF-8 text", text)
	}
	return text, nil
}

// Cursor returns the position in the key's events that belongs to the state which the method sees now. A caller that gets both
// can pass the cursor to [Client.Watch], and then receives exactly the later events. ctx must belong to a running method. In a
// method with [WithShared], the cursor belongs to the result of [Stored.CopyState].
func (s *Stored[S]) Cursor(ctx context.Context) (cursor string, err error) {
	const action = "read the cursor"
	if task := parentOf(ctx); task != nil && task.scope != nil && task.scope.shared != nil {
		if cursor, err = task.scope.shared.readCursor(s.state); err != nil {
			return "", fmt.Errorf("limpet: %s: %w", action, err)
		}
		return cursor, nil
	}
	err = useCall(ctx, action, func(call *storedCall) (err error) {
		if err = call.checkState(s.state); err == nil {
			cursor, err = advanceCursor(call.cursor, len(call.events))
		}
		return err
	})
	return cursor, err
}

// advanceCursor returns the cursor that follows a node's cursor after a number of events.
func advanceCursor(cursor string, events int) (string, error) {
	start := strings.LastIndexByte(cursor, '.') + 1
	n, err := strconv.ParseInt(cursor[start:], 10, 64)
	if err != nil {
		return "", NonRetryable(fmt.Errorf("the cluster has sent the cursor %q, which doesn't end with a number", cursor))
	}
	return cursor[:start] + strconv.FormatInt(n+int64(events), 10), nil
}

// WatchOptions contains the options of [Client.Watch].
type WatchOptions struct {
	// After is the cursor after which the events begin, from [Stored.Cursor] or an [Update]. If it is empty, they begin now.
	After string
	// Calls adds the key's running calls and their text to the updates.
	Calls bool
}

// UpdateKind is the kind of an [Update].
type UpdateKind string

// Values of [UpdateKind]. The last three need [WatchOptions.Calls].
const (
	// UpdateEvent is an event that a completed call has published.
	UpdateEvent UpdateKind = "event"
	// UpdateReset means that events are missing, or that the key was deleted, imported or restored. New events follow. To be
	// exact, load the state again, and watch from the state's cursor.
	UpdateReset UpdateKind = "reset"
	// UpdateCall names a running call, again for each attempt. Discard the earlier text of its run. Very short calls may not be
	// named.
	UpdateCall UpdateKind = "call"
	// UpdateChunk is text or a value that a named call has streamed.
	UpdateChunk UpdateKind = "chunk"
	// UpdateEnd follows the chunks and the events of a named call.
	UpdateEnd UpdateKind = "end"
)

// Update is an item that the watcher of a key receives.
type Update struct {
	Kind UpdateKind
	// Cursor is set for an event and a reset. Pass it as [WatchOptions.After] to continue after this update.
	Cursor string
	// JSON is the event, or the value of a chunk that isn't text.
	JSON string
	// RunID and Method are set for a call, its chunks and its end.
	RunID, Method string
	// Text is the text of a chunk. Missing counts the lost chunks before this one.
	Text    string
	Missing int64
	// Dropped is true in a chunk without text if the rest of the attempt's text is missing; see [Chunk.Dropped].
	Dropped bool
	// Status is COMPLETED, FAILED or CANCELLED for the end of a call. It is empty if the outcome is unknown, for example after
	// a lost connection. If the call is still running, it is then named again, with its whole text.
	Status string
}

// Watch returns the updates of a key of a stored class: each published event once and in order. It needs no worker, and returns
// when a node has fixed the position, so the updates contain the events of all calls that start afterwards. It fails if the key
// or the node has too many watchers.
//
// If a node fails, the updates continue at another one. They end with an error when ctx ends, or if a node refuses the watch.
// Leaving the loop closes the stream, and a later loop continues after the last update. If the program may never start the loop,
// it must cancel ctx. Only one goroutine at a time can read the updates.
func (c *Client) Watch(ctx context.Context, class, key string, o WatchOptions) (iter.Seq2[Update, error], error) {
	if err := errors.Join(checkName("the name of the class", class), checkKey(key)); err != nil {
		return nil, fmt.Errorf("limpet: watch a key: %w", err)
	}
	if !utf8.ValidString(o.After) {
		return nil, fmt.Errorf("limpet: watch a key: After is %.100q: must be a cursor, or empty", o.After)
	}
	w := &keyWatcher{client: c, class: class, key: key, options: o}
	if err := w.receive(ctx); err != nil {
		return nil, err
	}
	w.hasStarted = true
	return func(yield func(Update, error) bool) {
		defer w.closeStream()
		for {
			update, err := w.next(ctx)
			if !yield(update, err) || err != nil {
				return
			}
		}
	}, nil
}

// keyWatcher reads the updates of a key from one node after another. It reads a response only when the caller has taken the
// previous one, so gRPC's flow control limits the memory for a slow caller.
type keyWatcher struct {
	client     *Client
	class, key string
	hasStarted bool // a node has accepted the watcher
	// options.After is the latest cursor that a node has sent.
	options WatchOptions
	backoff backoff
	stream  grpc.ServerStreamingClient[limpetv1.WatchKeyResponse] // nil between two connections
	conn    *nodes.Conn
	cancel  context.CancelFunc
	// unread contains the updates that the caller hasn't received yet.
	unread []Update
	// openCalls contains the end, without a status, of each call that a node has named and not ended.
	openCalls []Update
}

func (w *keyWatcher) next(ctx context.Context) (Update, error) {
	for len(w.unread) == 0 {
		if err := w.receive(ctx); err != nil {
			return Update{}, err
		}
	}
	update := w.unread[0]
	w.unread = w.unread[1:]
	return update, nil
}

// receive waits for one response, and connects again as often as necessary.
func (w *keyWatcher) receive(ctx context.Context) error {
	fail := func(err error) error { return fmt.Errorf("limpet: watch %s %q: %w", w.class, w.key, err) }
	for {
		var err error
		if w.stream == nil {
			if w.conn, err = w.client.nodes.Get(); err != nil {
				return fail(err)
			}
		}
		if err = w.receiveFromNode(ctx); err == nil {
			return nil
		}
		w.closeStream()
		if ctx.Err() != nil {
			return fail(context.Cause(ctx))
		}
		if !w.canWatchAgain(err) {
			return fail(explainOldNode(err))
		}
		w.client.cfg.log.Debug("watch failed, connecting to another node", "node", w.conn.Addr, "error", err)
		w.client.nodes.Abandon(w.conn, err)
		if w.backoff.shouldReportOutage() {
			w.client.warnOfOutage("watch a key", err)
		}
		if !w.backoff.wait(ctx) {
			return fail(fmt.Errorf("%w; last error: %w", context.Cause(ctx), err))
		}
	}
}

// canWatchAgain reports whether a stream has ended without a refusal. Load balancers end streams with Internal or Unknown, and
// a silent stream ends with Canceled. A limit refuses only a new watcher, because a node may still count a broken stream.
func (w *keyWatcher) canWatchAgain(err error) bool {
	if status.Code(err) == codes.ResourceExhausted {
		return w.hasStarted
	}
	return isRetryable(err) || errors.Is(err, io.EOF) || slices.Contains([]codes.Code{codes.Canceled, codes.Internal, codes.Unknown}, status.Code(err))
}

// receiveFromNode reads one response. If the watcher has no stream, it opens a stream first.
func (w *keyWatcher) receiveFromNode(ctx context.Context) (err error) {
	isNew := w.stream == nil
	if isNew {
		ctx, w.cancel = context.WithCancel(ctx)
	}
	defer time.AfterFunc(watchSilence, w.cancel).Stop()
	if isNew {
		request := &limpetv1.WatchKeyRequest{Space: w.class, Key: w.key, After: w.options.After, WithCalls: w.options.Calls, WithDrops: w.options.Calls}
		if w.stream, err = limpetv1.NewMemberClient(w.conn).WatchKey(ctx, request); err != nil {
			return err
		}
	}
	res, err := w.stream.Recv()
	if err != nil {
		return err
	}
	if w.backoff.endOutage(); !isNew { // the pauses must grow if each stream ends after its first response
		w.backoff.Reset()
	}
	for _, item := range res.GetItems() {
		w.add(item)
	}
	return nil
}

func (w *keyWatcher) closeStream() {
	w.cancel()
	w.stream = nil
}

// add queues the updates for an item. It ignores the kinds of later releases.
func (w *keyWatcher) add(item *limpetv1.WatchItem) {
	w.options.After = cmp.Or(item.GetCursor(), w.options.After)
	u := Update{
		Cursor: item.GetCursor(), JSON: item.GetValue(), RunID: item.GetRunId(), Method: item.GetMethod(),
		Text: item.GetText(), Missing: item.GetMissing(), Status: item.GetStatus(),
	}
	isSameCall := func(other Update) bool { return other.RunID == u.RunID }
	switch item.GetKind() { //nolint:exhaustive // an unspecified kind is unknown too
	case limpetv1.WatchItem_START:
		w.unread, w.openCalls = append(w.unread, w.openCalls...), nil
		return
	case limpetv1.WatchItem_EVENT:
		u.Kind = UpdateEvent
	case limpetv1.WatchItem_RESET:
		u.Kind = UpdateReset
	case limpetv1.WatchItem_CALL:
		u.Kind = UpdateCall
		w.openCalls = append(slices.DeleteFunc(w.openCalls, isSameCall), Update{Kind: UpdateEnd, RunID: u.RunID, Method: u.Method})
	case limpetv1.WatchItem_CHUNK:
		u.Kind = UpdateChunk
	case limpetv1.WatchItem_DROPPED:
		u.Kind, u.Dropped = UpdateChunk, true
	case limpetv1.WatchItem_END:
		u.Kind, w.openCalls = UpdateEnd, slices.DeleteFunc(w.openCalls, isSameCall)
	default:
		return
	}
	w.unread = append(w.unread, u)
}
