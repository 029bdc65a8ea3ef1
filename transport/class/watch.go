package class

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/net/fairshare"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/metrics"
	"github.com/limpet-dev/limpet/transport/session"
)

// This file sends the events and the running calls of a stored key to watchers, for both gRPC and HTTP.
//
// A watcher stores only its position, and reads each batch from the newest state. So a slow watcher holds no events in
// memory and delays nobody. If its events are removed before it has read them, it gets a reset.

const (
	// DefaultMaxWatchers limits the watchers at one port of a node. One key can have a fifth of them.
	DefaultMaxWatchers = 10_000
	keyShareDivisor    = 5

	// keepAliveInterval is the longest time without a batch. Proxies then keep the connection, and libraries notice a dead one.
	keepAliveInterval = 15 * time.Second

	// These constants slow down the watchers of a busy key, so that they send fewer and larger batches instead of filling the
	// processors. Reading the state costs one step, or stepsPerSend with a send. All watchers of the key together can take one
	// step per stepInterval, and each can save up stepBurst steps.
	stepInterval = 10 * time.Microsecond
	stepsPerSend = 10
	stepBurst    = 8 * stepsPerSend
	// minPacedWatchers is the number of a key's watchers from which this limit applies.
	minPacedWatchers = 100
)

var errEvicted = apierror.Unavailable("this node has too many watchers, and your tenant, token or user has the most; use another node")

// WatchConfig configures [Watchers].
type WatchConfig struct {
	Cluster *call.Cluster
	Hub     *session.Hub
	Metrics *metrics.Metrics
	// MaxWatchers is 0 for [DefaultMaxWatchers].
	MaxWatchers int
}

// Watchers contains the watchers of one port, so that browsers can't take the places of backends.
type Watchers struct {
	cfg    WatchConfig
	places *fairshare.Pool

	mu    sync.Mutex
	byKey map[state.KeyID]*atomic.Int64 // number of watchers; it only changes under mu
}

// NewWatchers returns an empty set of watchers.
func NewWatchers(cfg WatchConfig) *Watchers {
	cfg.MaxWatchers = cmp.Or(cfg.MaxWatchers, DefaultMaxWatchers)
	return &Watchers{cfg: cfg, places: fairshare.New(cfg.MaxWatchers), byKey: map[state.KeyID]*atomic.Int64{}}
}

// WatchRequest describes what a watcher wants.
type WatchRequest struct {
	Class, Key string
	// After is a cursor, or empty to begin with the next event. AfterField names it in errors.
	After, AfterField string
	// WithCalls adds the start and the end of calls, and WithText also their chunks.
	WithCalls, WithText bool
	// WithDrops is true if the watcher knows the item DROPPED.
	WithDrops bool
}

// Watcher is an accepted request. Its method Run must be called.
type Watcher struct {
	all         *Watchers
	reader      reader
	changes     *session.Watcher
	nodeEnd     *session.EndSignal
	place       *fairshare.User
	evicted     chan struct{}
	keyWatchers *atomic.Int64 // see Watchers.byKey
	seenUntil   state.Instant // the time of the latest result of newestView
}

// Open checks a request, and fixes the position of its watcher. The watcher gets the events of all calls that complete later.
func (s *Watchers) Open(ctx context.Context, claims *auth.Claims, r WatchRequest) (*Watcher, error) {
	err := CheckStoredKey(r.Class, r.Key)
	w := &Watcher{all: s, evicted: make(chan struct{}), reader: reader{withCalls: r.WithCalls, withText: r.WithText, withDrops: r.WithDrops, ticket: claims.Ticket}}
	if err == nil && r.After != "" {
		var isCursor bool
		if w.reader.cursor, isCursor = state.ParseKeyCursor(r.After); !isCursor {
			err = input.Invalid(r.AfterField, r.After, "must be the cursor of an event or a state", "omit it to begin with the next event")
		}
	}
	if err == nil {
		w.nodeEnd, err = s.cfg.Hub.EndSignal()
	}
	if err == nil { // a node that lags would take a new cursor for an invalid one
		err = s.cfg.Cluster.WaitUpToDate(ctx)
	}
	if err = cmp.Or(err, s.cfg.Cluster.Require(feature.KeyEvents)); err != nil {
		return nil, err
	}
	view := s.cfg.Cluster.Backend.View()
	class := StoredClassName(view, claims.Tenant, r.Class)
	if !view.IsStoredClass(claims.Tenant, class) {
		return nil, apierror.NotFound("class", r.Class, "no stored class with this name is registered",
			"only stored classes have events; start a worker that registers the class, or check its name and its namespace")
	}
	w.reader.key = state.NewKeyID(claims.Tenant, class, r.Key)
	if view, err = w.newestView(ctx); err != nil {
		return nil, err
	}
	// The first item replaces a cursor that fits any stream with the real one.
	last := view.CursorOfState(w.reader.key)
	if isAtEnd := w.reader.cursor.Index == last.Index && w.reader.cursor.Precedes(last); r.After == "" || isAtEnd {
		w.reader.cursor = last
	}
	if err := w.reservePlace(claims.Groups(view)); err != nil {
		return nil, apierror.WithRetryAfter(err, keepAliveInterval)
	}
	w.changes = s.cfg.Hub.WatchKey(w.reader.key, r.WithCalls)
	return w, nil
}

// newestView returns a state that has the position of the key's events, even if the key is parked. It is never older than the
// previous result.
func (w *Watcher) newestView(ctx context.Context) (view state.View, err error) {
	cluster := w.all.cfg.Cluster
	if view = cluster.Backend.View(); view.MayBeParked(w.reader.key) || view.Now() < w.seenUntil {
		if view, err = cluster.ReadViewWith(ctx, w.reader.key); err != nil {
			return view, err
		}
	}
	w.seenUntil = view.Now()
	return view, nil
}

func (w *Watcher) reservePlace(groups []fairshare.Group) error {
	s, key := w.all, w.reader.key
	s.mu.Lock()
	w.keyWatchers = cmp.Or(s.byKey[key], new(atomic.Int64))
	s.byKey[key] = w.keyWatchers
	count := w.keyWatchers.Add(1)
	s.mu.Unlock()
	s.cfg.Metrics.Watchers.Inc()
	w.place = s.places.Join(func(int) { close(w.evicted) }, groups...)
	var want string
	switch limit := s.cfg.MaxWatchers / keyShareDivisor; {
	case count > int64(limit):
		want = fmt.Sprintf("the key has %d watchers at this node, which is the limit", limit)
	case !w.place.Take(1):
		want = fmt.Sprintf("this node has %d watchers, which is the limit", s.cfg.MaxWatchers)
	default:
		return nil
	}
	w.leavePlace()
	return apierror.Exhausted("watchers", "", want, "try again later, or at another node")
}

func (w *Watcher) leavePlace() {
	s := w.all
	w.place.Leave()
	s.cfg.Metrics.Watchers.Dec()
	s.mu.Lock()
	defer s.mu.Unlock()
	if w.keyWatchers.Add(-1) == 0 {
		delete(s.byKey, w.reader.key)
	}
}

// Run calls send with each batch, and with an empty one if nothing happens. It returns the reason for its end, which is never nil.
func (w *Watcher) Run(ctx context.Context, send func([]WatchItem) error) error {
	defer w.leavePlace()
	defer w.changes.Close()
	keepAlive := time.NewTimer(keepAliveInterval)
	defer keepAlive.Stop()
	pace := rate.NewLimiter(rate.Inf, stepBurst)
	err := send([]WatchItem{{Kind: limpetv1.WatchItem_START, Cursor: w.reader.cursor.String()}})
	for isIdle := false; err == nil; {
		var b *batch
		if b, err = w.nextBatch(ctx, isIdle); err != nil {
			break
		}
		steps := 1
		if len(b.items) > 0 || isIdle {
			if err = cpubudget.YieldIfLarge(ctx, b.size); err == nil {
				err = send(b.items)
			}
			if err != nil {
				break
			}
			keepAlive.Reset(keepAliveInterval)
			steps = stepsPerSend
		}
		changes, due := w.changes.C(), (<-chan time.Time)(nil)
		if pause := w.pauseAfter(pace, steps); pause > 0 || b.isFull() {
			changes, due = nil, time.After(pause)
		} else if b.awaitsChunk {
			due = time.After(call.MissingChunkCheckInterval)
		}
		cpubudget.Release(ctx)
		isIdle = false
		select {
		case <-changes:
		case <-due:
		case <-keepAlive.C:
			isIdle = true
		case <-w.evicted:
			err = errEvicted
		case <-w.nodeEnd.Done():
			err = w.nodeEnd.Err()
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	return err
}

// nextBatch doesn't read the disk for a keep-alive, because each change of the key wakes the watcher.
func (w *Watcher) nextBatch(ctx context.Context, isKeepAlive bool) (*batch, error) {
	if isKeepAlive && w.all.cfg.Cluster.Backend.View().MayBeParked(w.reader.key) {
		return &batch{}, nil
	}
	view, err := w.newestView(ctx)
	if err != nil {
		return nil, err
	}
	return w.reader.next(view), nil
}

// pauseAfter returns how long the watcher must wait after some steps.
func (w *Watcher) pauseAfter(pace *rate.Limiter, steps int) time.Duration {
	watchers := w.keyWatchers.Load()
	if watchers < minPacedWatchers {
		return 0
	}
	pace.SetLimit(rate.Every(time.Duration(watchers) * stepInterval))
	return pace.ReserveN(time.Now(), steps).Delay()
}

// WatchKey sends the events of a key until the caller leaves.
func (s *Service) WatchKey(r *limpetv1.WatchKeyRequest, stream grpc.ServerStreamingServer[limpetv1.WatchKeyResponse]) error {
	claims, _ := auth.FromContext(stream.Context()) // the method needs a token
	watcher, err := s.Watchers.Open(stream.Context(), claims, WatchRequest{
		Class: r.GetSpace(), Key: r.GetKey(), After: r.GetAfter(), AfterField: "after", WithCalls: r.GetWithCalls(), WithText: r.GetWithCalls(),
		WithDrops: r.GetWithDrops(),
	})
	if err != nil {
		return err
	}
	return watcher.Run(stream.Context(), func(items []WatchItem) error {
		out := &limpetv1.WatchKeyResponse{Items: make([]*limpetv1.WatchItem, len(items))}
		for i := range items {
			x := &items[i]
			out.Items[i] = &limpetv1.WatchItem{
				Kind: x.Kind, Cursor: x.Cursor, Value: string(x.Value), Text: string(x.Text),
				RunId: string(x.Run), Method: x.Method, Missing: x.Missing, Status: x.Status,
			}
		}
		return stream.Send(out)
	})
}

const (
	// maxBatchBytes ends a batch. Its last item can exceed the limit. A full batch counts as expensive work.
	maxBatchBytes = cpubudget.LargePayload
	// maxCalls limits the calls that a watcher follows at a time, and the runs that it searches for them.
	maxCalls = 64
)

// WatchItem is a [limpetv1.WatchItem] whose contents aren't copied for each watcher.
type WatchItem struct {
	Kind   limpetv1.WatchItem_Kind
	Cursor string
	// Value is JSON, and Text is not. Both belong to the state, and must not be changed.
	Value, Text    []byte
	Run            state.RunID
	Method, Status string
	Missing        int64
}

type batch struct {
	items []WatchItem
	size  int
	// awaitsChunk is true if a call's text has a gap; see [call.OutputCursor.IsWaiting].
	awaitsChunk bool
}

func (b *batch) isFull() bool { return b.size >= maxBatchBytes }

// add appends an item, and reports whether there is room for more.
func (b *batch) add(item WatchItem) bool {
	b.items, b.size = append(b.items, item), b.size+state.MessageCost(len(item.Value)+len(item.Text))
	return !b.isFull()
}

// reader is the position of a watcher.
type reader struct {
	key                 state.KeyID
	withCalls, withText bool
	withDrops           bool
	ticket              *auth.Ticket // nil if the watcher may see all methods

	cursor state.KeyCursor
	calls  []*namedCall // the oldest first
}

// namedCall is a call whose start the watcher has got, but not its end.
type namedCall struct {
	run    state.RunID
	task   state.TaskRunID
	method string
	output call.OutputCursor
}

func (c *namedCall) item(kind limpetv1.WatchItem_Kind) WatchItem {
	return WatchItem{Kind: kind, Run: c.run, Method: c.method}
}

// next returns the next items, and moves past them. The order of its steps keeps the order of a call's text, its events
// and its end, and puts the events of a call before the start of the next one.
func (r *reader) next(view state.View) *batch {
	b := &batch{}
	if r.readText(view, b) && r.readEvents(view, b) && r.withCalls {
		r.readEnds(view, b)
		if r.readStarts(view, b) {
			r.readText(view, b)
		}
	}
	return b
}

// readEvents adds the events after the cursor, or a reset. It returns false if the batch is full.
func (r *reader) readEvents(view state.View, b *batch) bool {
	last := view.CursorOfState(r.key)
	isValid := r.cursor.Precedes(last)
	after := r.cursor.Index
	r.cursor = last // also without news: a cursor that fits any stream would hide the end of the key's stream
	if isValid && after == last.Index {
		return true
	}
	topic, ok := view.Topic(state.KeyTopicID(r.key))
	if !isValid || !ok || after < topic.Removed {
		return b.add(WatchItem{Kind: limpetv1.WatchItem_RESET, Cursor: last.String()})
	}
	for event := range view.Messages(topic, after) {
		r.cursor.Index = event.Index
		if !b.add(WatchItem{Kind: limpetv1.WatchItem_EVENT, Cursor: r.cursor.String(), Value: event.Message}) {
			return false
		}
	}
	return true
}

// readText adds the new attempts and chunks of the named calls. It returns false if the batch is full.
func (r *reader) readText(view state.View, b *batch) bool {
	for _, c := range r.calls {
		t, ok := view.TaskRun(c.task)
		if !ok {
			continue
		}
		if t.Attempt > c.output.Attempt {
			if t.Past.HasRestart(c.output.Attempt, t.Attempt) {
				b.add(c.item(limpetv1.WatchItem_CALL))
			}
			c.output = call.OutputCursor{Attempt: t.Attempt}
		}
		if !r.withText {
			continue
		}
		for chunk := range c.output.Read(view, view.MustRun(c.run), c.task) {
			if chunk.IsDropped {
				if r.withDrops {
					b.add(c.item(limpetv1.WatchItem_DROPPED))
				}
				continue
			}
			item := c.item(limpetv1.WatchItem_CHUNK)
			if item.Missing, item.Text = c.output.Skipped(), chunk.Message; chunk.IsJSON {
				item.Value, item.Text = chunk.Message, nil
			}
			if !b.add(item) {
				return false
			}
		}
		b.awaitsChunk = b.awaitsChunk || c.output.IsWaiting()
	}
	return true
}

func (r *reader) readEnds(view state.View, b *batch) {
	r.calls = slices.DeleteFunc(r.calls, func(c *namedCall) bool {
		run, exists := view.Run(c.run)
		if exists && !run.Status.Final() {
			return false
		}
		item := c.item(limpetv1.WatchItem_END)
		if exists {
			item.Status = run.Status.Simple().String()
		}
		b.add(item)
		return true
	})
}

// readStarts names the calls that workers have got, and reports whether there are new ones.
func (r *reader) readStarts(view state.View, b *batch) bool {
	before, searched := len(r.calls), 0
	for run := range view.KeyRuns(r.key, state.KeyStaying) {
		if searched++; searched > maxCalls || len(r.calls) == maxCalls {
			break
		}
		t := view.MustTaskRun(run.Tasks[0])
		if !t.Status.Held() || slices.ContainsFunc(r.calls, func(c *namedCall) bool { return c.run == run.ID }) {
			continue
		}
		if method, ok := MethodOf(view, run); ok && (r.ticket == nil || r.ticket.HasMethod(method)) {
			c := &namedCall{run: run.ID, task: t.ID, method: method, output: call.OutputCursor{Attempt: t.Attempt}}
			r.calls = append(r.calls, c)
			b.add(c.item(limpetv1.WatchItem_CALL))
		}
	}
	return len(r.calls) > before
}
