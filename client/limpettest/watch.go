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
	cursorFormat   = "%d.%d"
)

// AsUser makes a call look as if a browser had made it with a ticket for the user; see [limpet.User]. It works only with a
// [Cluster].
func AsUser(user string) limpet.RunOption {
	return limpet.WithRunMetadata(map[string]any{limpetv1.MetadataPinUser: user})
}

// eventLog contains the events and the watchers of a key.
type eventLog struct {
	resets   int
	last     int // the number of the latest event
	events   []keptEvent
	watchers []*watcher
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
		n.eventLogs[key] = &eventLog{}
	}
	l := n.eventLogs[key]
	for len(l.events) > 0 && n.now.Sub(l.events[0].publishedAt) >= keptEventsFor {
		l.events = l.events[1:]
	}
	return l
}

func (l *eventLog) cursor() string { return l.cursorAt(l.last) }

func (l *eventLog) cursorAt(number int) string { return fmt.Sprintf(cursorFormat, l.resets, number) }

func (l *eventLog) send(item *limpetv1.WatchItem) {
	for _, w := range l.watchers {
		if w.withCalls || item.GetRunId() == "" {
			w.outbox = append(w.outbox, item)
		}
	}
}

// commit publishes the events of a completed call.
func (l *eventLog) commit(c *limpetv1.Commit, now time.Time) {
	if c.GetDestroy() {
		if l.events = nil; len(c.GetEvents()) == 0 {
			l.reset()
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
}

// reset removes the events and outdates the cursors of a key, if it has published since its last reset.
func (l *eventLog) reset() {
	if l.last > 0 {
		l.beginStream(0)
	}
}

// beginStream outdates all cursors of a key. Its next event follows the number last.
func (l *eventLog) beginStream(last int) {
	l.resets, l.last, l.events = l.resets+1, last, nil
	l.send(&limpetv1.WatchItem{Kind: limpetv1.WatchItem_RESET, Cursor: l.cursor()})
}

// itemsAfter returns the first items of a stream.
func (l *eventLog) itemsAfter(cursor string) ([]*limpetv1.WatchItem, error) {
	if cursor == "" {
		cursor = l.cursor()
	}
	var resets, number int
	if _, err := fmt.Sscanf(cursor, cursorFormat, &resets, &number); err != nil {
		return nil, status.Errorf(codes.InvalidArgument, "limpettest: after is %.100q: must be a cursor of this cluster", cursor)
	}
	items := []*limpetv1.WatchItem{{Kind: limpetv1.WatchItem_START, Cursor: cursor}}
	if resets != l.resets || number > l.last || number < l.last-len(l.events) {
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
