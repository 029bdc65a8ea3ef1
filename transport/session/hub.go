// Package session serves the streams through which workers receive their tasks, and notifies subscribers of changed
// runs and topics.
//
// Start with the comments of the types session and [Hub].
package session

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/node/secret"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/grpcserver"
	"github.com/limpet-dev/limpet/transport/metrics"
)

// Config configures a [Hub].
type Config struct {
	Backend clusterapi.Backend
	Metrics *metrics.Metrics
	Logger  hclog.Logger
	// MaxMessage is the size in bytes of the largest message that a worker can receive. 0 means
	// [grpcserver.DefaultMaxMessage].
	MaxMessage int
	// RedeliverAfter is how long a new session waits before it sends tasks again that an earlier session of the worker
	// may have delivered. 0 means [DefaultRedeliverAfter].
	RedeliverAfter time.Duration
	// Wall returns the time of the clock that the timestamps in the state come from. It is used to measure how long a
	// dispatch takes. Nil means [time.Now].
	Wall func() time.Time
	// Keys decrypt the signing keys. From these, the hub derives the secret that a worker receives with each attempt
	// and returns in its reports.
	Keys *secret.Keys
}

// DefaultRedeliverAfter is how long a node waits before it sends a task to a worker again after the worker's connection
// broke. Meanwhile, the worker can report through another node that it has started the task. Otherwise, it would run
// twice.
const DefaultRedeliverAfter = 2 * time.Second

// Hub manages all sessions and subscriptions of this node and notifies them of changes.
//
// A session runs on the goroutine of its gRPC stream. When a session has ended, another goroutine reports this to the
// cluster. [Hub.Close] waits for both. Each tenant whose runs are followed by metadata has one goroutine, which ends
// with the last follower.
//
// mu protects the fields below it. One goroutine calls [Hub.Wake] for all sessions, and needs mu. So its holders never
// wait for a client or the cluster. mu and the lock of a metadataFeed are never held together. The lock of a [Watcher]
// is taken after either of them.
type Hub struct {
	cfg         Config
	attempts    *auth.AttemptProver
	lastSession atomic.Int64

	mu           sync.Mutex
	sessions     map[state.WorkerID]*session // newest session of each worker
	watchers     map[state.RunID]smallSet[*Watcher]
	feeds        map[state.TenantID]*metadataFeed // tenants whose runs are followed by metadata
	callWatchers int                              // number of watchers that follow the runs of a key
	changedKeys  map[state.RunID]struct{}         // empty between two calls of Wake
	endSignal    *EndSignal
	stopped      bool
	isIsolated   bool
	isRepairing  bool

	background sync.WaitGroup // open sessions, and reports that a session has ended; Close waits for both
	stop       chan struct{}  // closed when Close stops waiting
}

// NewHub returns a hub that accepts streams. The caller must call Close.
func NewHub(cfg Config) *Hub {
	if cfg.MaxMessage == 0 {
		cfg.MaxMessage = grpcserver.DefaultMaxMessage
	}
	if cfg.RedeliverAfter == 0 {
		cfg.RedeliverAfter = DefaultRedeliverAfter
	}
	if cfg.Wall == nil {
		cfg.Wall = time.Now
	}
	return &Hub{
		cfg:         cfg,
		attempts:    auth.NewAttemptProver(func() state.View { return cfg.Backend.View() }, cfg.Keys),
		sessions:    map[state.WorkerID]*session{},
		watchers:    map[state.RunID]smallSet[*Watcher]{},
		feeds:       map[state.TenantID]*metadataFeed{},
		changedKeys: map[state.RunID]struct{}{},
		endSignal:   newEndSignal(),
		stop:        make(chan struct{}),
	}
}

// Wake notifies the sessions and watchers that are affected by an applied log entry. It never blocks.
func (h *Hub) Wake(effects []fsm.Effect) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, e := range effects {
		switch e.Kind {
		case fsm.WorkerChanged:
			if s := h.sessions[state.WorkerID(e.ID)]; s != nil {
				s.notify()
			}
		case fsm.RunFinished:
			h.notifyWatchersLocked(state.RunID(e.ID), true)
		case fsm.Reset:
			h.notifyAllLocked()
		case fsm.RunChanged:
			h.notifyWatchersLocked(state.RunID(e.ID), false)
		case fsm.TopicChanged:
			h.markChangedLocked(watchKeyOf(state.TopicID(e.ID)))
		}
	}
	for key := range h.changedKeys {
		set := h.watchers[key]
		for w := range set.all {
			w.signal()
		}
		delete(h.changedKeys, key)
	}
}

// markChangedLocked makes Wake signal the watchers of a topic or a sticky key once at its end. A key can have thousands of
// watchers, and an entry thousands of effects on its runs.
func (h *Hub) markChangedLocked(key state.RunID) {
	if _, isWatched := h.watchers[key]; isWatched {
		h.changedKeys[key] = struct{}{}
	}
}

func (h *Hub) notifyWatchersLocked(run state.RunID, finished bool) {
	set := h.watchers[run]
	for w := range set.all {
		if finished || w.everyChange {
			w.addChanged(run)
		}
	}
	if len(h.feeds)+h.callWatchers == 0 {
		return
	}
	// The view already contains the change. If the run is not in the view, it has moved to the history. Followers are
	// not notified of this.
	r, ok := h.cfg.Backend.View().Run(run)
	if ok && h.feeds[r.Tenant] != nil {
		h.feeds[r.Tenant].changes.addChanged(run)
	}
	if ok && r.UsesKey() {
		h.markChangedLocked(watchKeyOf(r.Sticky.ID))
	}
}

// Reset notifies all sessions and watchers. The node calls it when it has restored a snapshot, because any object may
// have changed. Reset never blocks.
func (h *Hub) Reset() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.notifyAllLocked()
}

func (h *Hub) notifyAllLocked() {
	for _, s := range h.sessions {
		s.notify()
	}
	for run, set := range h.watchers {
		for w := range set.all {
			w.addChanged(run)
		}
	}
	for _, f := range h.feeds {
		f.changes.setMissedChanges()
	}
}

// Sessions returns the workers that have an open stream at this node.
func (h *Hub) Sessions() []state.WorkerID {
	h.mu.Lock()
	defer h.mu.Unlock()
	out := make([]state.WorkerID, 0, len(h.sessions))
	for id := range h.sessions {
		out = append(out, id)
	}
	return out
}

// SetIsolated reports to the hub whether this node has lost the majority of the cluster. While it has, the hub ends all
// streams and accepts no new ones, so that SDKs use another node.
func (h *Hub) SetIsolated(isolated bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.isIsolated = isolated
	h.updateEndSignal()
}

// SetRepairing is like SetIsolated, for a node that leaves its callers to other nodes while it repairs its stored state.
func (h *Hub) SetRepairing(isRepairing bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.isRepairing = isRepairing
	h.updateEndSignal()
}

// updateEndSignal ends all streams, or accepts new ones again. The caller must hold mu.
func (h *Hub) updateEndSignal() {
	switch {
	case h.stopped:
	case h.isIsolated:
		h.endSignal.close(ErrIsolated)
	case h.isRepairing:
		h.endSignal.close(ErrRepairing)
	case h.endSignal.closed():
		h.endSignal = newEndSignal()
	}
}

// Shutdown permanently ends all streams and refuses new ones, with the given reason.
func (h *Hub) Shutdown(reason string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.stopped = true
	h.endSignal.close(errors.New(reason))
}

// Close calls Shutdown, and waits until the end of all sessions has been reported to the cluster. If ctx ends first,
// Close returns an error, and the leases of the remaining workers expire.
func (h *Hub) Close(ctx context.Context) error {
	h.Shutdown(apierror.ErrShuttingDown.Error())
	done := make(chan struct{})
	go func() {
		h.background.Wait()
		close(done)
	}()
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		close(h.stop)
		return fmt.Errorf("report ended sessions to the cluster: %w", ctx.Err())
	}
}

// EndSignal returns the current [EndSignal], which tells a long stream when it must end. If this node accepts no
// streams, EndSignal returns a status error.
func (h *Hub) EndSignal() (*EndSignal, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.endSignal.closed() {
		return nil, h.endSignal.Err()
	}
	return h.endSignal, nil
}

// IsStopped reports whether this node permanently accepts no more streams.
func (h *Hub) IsStopped() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.stopped
}

// openSession creates the newest session of a worker, and ends the worker's previous session at this node.
func (h *Hub) openSession(st Stream) (*session, *EndSignal, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.endSignal.closed() {
		return nil, nil, h.endSignal.Err()
	}
	s := &session{
		hub:          h,
		stream:       st,
		id:           h.nextSessionID(),
		wake:         make(chan struct{}, 1),
		superseded:   make(chan struct{}),
		evictedTasks: map[state.TaskRunID]time.Time{},
	}
	if old := h.sessions[st.Worker]; old != nil {
		close(old.superseded)
	}
	h.sessions[st.Worker] = s
	// removeSession calls Done.
	h.background.Add(1)
	h.cfg.Metrics.Sessions.Inc()
	return s, h.endSignal, nil
}

func (h *Hub) nextSessionID() state.SessionID {
	return state.SessionID(fmt.Sprintf("%s-%d", h.cfg.Backend.Incarnation(), h.lastSession.Add(1)))
}

// removeSession removes a session and reports its end to the cluster, unless the worker has a newer session at this
// node.
func (h *Hub) removeSession(ctx context.Context, s *session, why cause.Code) {
	defer h.background.Done()
	h.cfg.Metrics.Sessions.Dec()
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.sessions[s.stream.Worker] != s {
		return
	}
	delete(h.sessions, s.stream.Worker)
	ctx = context.WithoutCancel(ctx)
	detach := &limpetv1.DetachSession{
		WorkerId: string(s.stream.Worker), Session: string(s.id), Why: fsm.ReasonToProto(cause.Because(why)),
	}
	h.background.Go(func() { h.reportStreamEnd(ctx, detach) })
}

// EndSignal tells the streams of this node when they must end: because the node stops, or because it has lost the
// majority of the cluster.
type EndSignal struct {
	ctx    context.Context //nolint:containedctx // cancelled when streams must end
	cancel context.CancelFunc
	reason error // set before ctx is cancelled
}

func newEndSignal() *EndSignal {
	g := &EndSignal{}
	g.ctx, g.cancel = context.WithCancel(context.Background())
	return g
}

// Done returns a channel that is closed when streams must end.
func (g *EndSignal) Done() <-chan struct{} { return g.ctx.Done() }

// Context returns a copy of ctx that is also cancelled when streams must end. Streams use it for calls that wait for
// the cluster. Otherwise, a node that has lost the majority would keep its clients waiting until such a call times out.
func (g *EndSignal) Context(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(g.ctx, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

// Reason returns the error that a stream must end with. If this node ends all streams, it returns the reason for this,
// because err is only a consequence. Otherwise it returns err.
func (g *EndSignal) Reason(err error) error {
	if err != nil && g.closed() {
		return g.Err()
	}
	return err
}

// Err returns the reason why streams must end. Call it only after Done is closed.
func (g *EndSignal) Err() error { return apierror.Unavailable("%w", g.reason) }

func (g *EndSignal) closed() bool { return g.ctx.Err() != nil }

// close tells the streams to end, for the given reason. The caller must hold the hub's lock.
func (g *EndSignal) close(reason error) {
	if !g.closed() {
		g.reason = reason
		g.cancel()
	}
}
