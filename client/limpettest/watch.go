package limpettest

import (
	"context"
	"encoding/base64"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
)

// This file has the events, the watchers and the tickets of the fake cluster.

const (
	// A key keeps its latest keptEvents events, up to keptEventBytes, each for keptEventsFor.
	keptEvents, keptEventBytes, keptEventsFor = 1000, 1 << 20, time.Hour
	// watchKeepalive is the longest time between two responses to a watcher.
	watchKeepalive = 15 * time.Second
	cursorFormat   = "%d-%t.%d"
)

// AsUser makes a call look as if a browser had made it with a ticket for the user; see [limpet.User]. It works only with a
// [Cluster].
func AsUser(user string) limpet.RunOption {
	return limpet.WithRunMetadata(map[string]any{limpetv1.MetadataPinUser: user})
}

// eventLog contains the events and the watchers of a key.
type eventLog struct {
	stream int
	// isOpen is true if the stream began without data. Then its cursor with the number 0 fits any later stream.
	isOpen   bool
	hasData  bool // state or timers
	last     int  // the number of the latest event
	events   []keptEvent
	watchers []*watcher
	// begunStreams maps the open cursor of a call that has begun a stream to that stream. The cursor fits no other.
	begunStreams map[string]int
}

type keptEvent struct {
	value       string
	publishedAt time.Time
}

// watcher queues its items when they happen, so that a test gets the same updates however late it reads them.
type watcher struct {
	withCalls bool
	outbox    []*limpetv1.WatchItem
}

func (n *node) eventLog(key keyName) *eventLog {
	if n.eventLogs[key] == nil {
		n.eventLogs[key] = &eventLog{isOpen: true, begunStreams: map[string]int{}}
	}
	return n.eventLogs[key]
}

// moveClock sets the time, and removes the events that have expired.
func (n *node) moveClock(now time.Time) {
	n.now = now
	for _, l := range n.eventLogs {
		for len(l.events) > 0 && now.Sub(l.events[0].publishedAt) >= keptEventsFor {
			l.events = l.events[1:]
		}
		l.updatePosition()
	}
}

func (l *eventLog) hasPosition() bool { return l.last > 0 || !l.isOpen }

// updatePosition begins a stream if needed, so that the key has a position exactly while it has data or events.
func (l *eventLog) updatePosition() {
	if l.hasPosition() != (l.hasData || len(l.events) > 0) {
		l.beginStream(0)
	}
}

func (l *eventLog) cursor() string { return l.cursorAt(l.last) }

func (l *eventLog) cursorAt(number int) string {
	return fmt.Sprintf(cursorFormat, l.stream, l.isOpen, number)
}

func (l *eventLog) send(item *limpetv1.WatchItem) {
	for _, w := range l.watchers {
		if w.withCalls || item.GetRunId() == "" {
			w.outbox = append(w.outbox, item)
		}
	}
}

// commit publishes the events of a completed call. hasData says whether the call has left state or timers.
func (l *eventLog) commit(c *limpetv1.Commit, hasData bool, now time.Time) {
	l.hasData = hasData
	hadPosition, cursor := l.hasPosition(), l.cursor()
	if c.GetDestroy() {
		if l.events = nil; len(c.GetEvents()) == 0 {
			l.beginStream(0)
		}
	}
	for _, event := range c.GetEvents() {
		l.last++
		l.events = append(l.events, keptEvent{event, now})
		l.send(&limpetv1.WatchItem{Kind: limpetv1.WatchItem_EVENT, Cursor: l.cursor(), Value: event})
	}
	for i, size := len(l.events)-1, 0; i >= 0; i-- {
		if size += len(l.events[i].value); size > keptEventBytes || len(l.events)-i > keptEvents {
			l.events = l.events[i+1:]
			break
		}
	}
	l.updatePosition()
	if !l.hasPosition() {
		l.stream++ // the next call gets a cursor of its own
	} else if !hadPosition {
		l.begunStreams[cursor] = l.stream
	}
}

// replace ends the stream after a deletion or an import. An import counts as an event that is gone.
func (l *eventLog) replace(isImport bool) {
	if l.hasData = isImport; isImport {
		l.beginStream(1)
	} else {
		l.beginStream(0)
	}
}

// beginStream removes the events of a key, and outdates the cursors of its position. Its next event follows the number last.
func (l *eventLog) beginStream(last int) {
	needsReset := l.hasPosition() || last > 0
	l.stream, l.isOpen, l.last, l.events = l.stream+1, !l.hasData, last, nil
	if needsReset {
		l.send(&limpetv1.WatchItem{Kind: limpetv1.WatchItem_RESET, Cursor: l.cursor()})
	}
}

// itemsAfter returns the first items of a stream.
func (l *eventLog) itemsAfter(cursor string) ([]*limpetv1.WatchItem, error) {
	if cursor == "" {
		cursor = l.cursor()
	}
	var stream, number int
	var isOpen bool
	if _, err := fmt.Sscanf(cursor, cursorFormat, &stream, &isOpen, &number); err != nil {
		return nil, status.Errorf(codes.InvalidArgument, "limpettest: after is %.100q: must be a cursor of this cluster", cursor)
	}
	if begun, ok := l.begunStreams[cursor]; ok {
		stream, isOpen = begun, false
	}
	items := []*limpetv1.WatchItem{{Kind: limpetv1.WatchItem_START, Cursor: cursor}}
	if fitsStream := stream == l.stream || isOpen && number == 0; !fitsStream || number > l.last || number < l.last-len(l.events) {
		return append(items, &limpetv1.WatchItem{Kind: limpetv1.WatchItem_RESET, Cursor: l.cursor()}), nil
	}
	for i, event := range l.events[len(l.events)-(l.last-number):] {
		items = append(items, &limpetv1.WatchItem{Kind: limpetv1.WatchItem_EVENT, Cursor: l.cursorAt(number + i + 1), Value: event.value})
	}
	return items, nil
}

// watchItem converts the start of an attempt, or a chunk.
func (r *run) watchItem(e *compat.WorkflowEvent) *limpetv1.WatchItem {
	item := &limpetv1.WatchItem{Kind: limpetv1.WatchItem_CHUNK, RunId: r.id, Method: r.task.GetReadableId()}
	switch {
	case e.GetEventType() == compat.ResourceEventType_RESOURCE_EVENT_TYPE_STARTED:
		item.Kind = limpetv1.WatchItem_CALL
	case e.GetLimpetIsDropped():
		item.Kind = limpetv1.WatchItem_DROPPED
	case e.GetLimpetIsJson():
		item.Value = e.GetEventPayload()
	default:
		item.Text = e.GetEventPayload()
	}
	return item
}

// addRunEvent records the start of an attempt or a chunk, for the readers of the run and the watchers of its key.
func (n *node) addRunEvent(r *run, e *compat.WorkflowEvent) {
	if r.events = append(r.events, e); r.commits && !r.hasEnded {
		n.eventLog(r.key).send(r.watchItem(e))
	}
}

// announceEnd sends the end of a call to the watchers of its key, if the call has ever started.
func (n *node) announceEnd(r *run) {
	if !r.commits || len(r.events) == 0 {
		return
	}
	item := &limpetv1.WatchItem{Kind: limpetv1.WatchItem_END, RunId: r.id, Method: r.task.GetReadableId(), Status: "CANCELLED"}
	if r.output != nil {
		item.Status = "COMPLETED"
	} else if r.failure != "" {
		item.Status = "FAILED"
	}
	n.eventLog(r.key).send(item)
}

func (n *node) addWatcher(key keyName, after string, w *watcher) (err error) {
	isStored := false
	for name, options := range n.classOptions {
		isStored = isStored || options.GetStored() && strings.HasPrefix(name, key.space+".")
	}
	if !isStored {
		return status.Errorf(codes.NotFound, "limpettest: no worker has the stored class %q: pass it to StartWorker", key.space)
	}
	l := n.eventLog(key)
	if w.outbox, err = l.itemsAfter(after); err != nil {
		return err
	}
	for _, r := range n.unfinished {
		for _, e := range r.events {
			if w.withCalls && r.key == key && r.commits && r.isExecuting(e.GetRetryCount()) {
				w.outbox = append(w.outbox, r.watchItem(e))
			}
		}
	}
	l.watchers = append(l.watchers, w)
	return nil
}

func (s memberService) WatchKey(request *limpetv1.WatchKeyRequest, stream grpc.ServerStreamingServer[limpetv1.WatchKeyResponse]) (err error) {
	key, w := keyName{request.GetSpace(), request.GetKey()}, &watcher{withCalls: request.GetWithCalls()}
	s.update(func() { err = s.addWatcher(key, request.GetAfter(), w) })
	defer s.update(func() {
		l := s.eventLog(key)
		l.watchers = slices.DeleteFunc(l.watchers, func(other *watcher) bool { return other == w })
	})
	for err == nil {
		res := &limpetv1.WatchKeyResponse{}
		ctx, cancel := context.WithTimeout(stream.Context(), watchKeepalive)
		_ = s.await(ctx, func() bool { // Send fails if the stream has ended
			res.Items, w.outbox = w.outbox, nil
			return len(res.GetItems()) > 0
		})
		cancel()
		err = stream.Send(res)
	}
	return err
}

// CreateTicket returns a ticket without a signature, which no port accepts.
func (memberService) CreateTicket(_ context.Context, request *limpetv1.CreateTicketRequest) (*limpetv1.CreateTicketResponse, error) {
	const url = "http://limpettest.invalid"
	ttl := 10 * time.Minute
	if request.GetTtlMs() != 0 {
		ttl = time.Duration(request.GetTtlMs()) * time.Millisecond
	}
	now, part := time.Now(), func(v map[string]any) string { return base64.RawURLEncoding.EncodeToString(encode(v)) + "." }
	ticket := part(map[string]any{"alg": "none"}) + part(map[string]any{
		"url": url, "class": request.GetSpace(), "key": request.GetKey(), "user": request.GetUser(), "iat": now.Unix(), "exp": now.Add(ttl).Unix(),
	})
	return &limpetv1.CreateTicketResponse{Ticket: ticket, Url: url, ExpiresUnixMs: now.Add(ttl).UnixMilli()}, nil
}
