package rpc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/host/gcpace"
	"github.com/limpet-dev/limpet/internal/net/fairshare"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/session"
)

const (
	// unknownRunInterval is the time between two searches of a stream for runs that this node doesn't know. A search
	// delays the other results, and most of these runs are new and arrive by themselves. So a run gets at least
	// minSearchDelay to arrive. Neither time applies directly after a search that has found runs in the history.
	unknownRunInterval = 500 * time.Millisecond
	minSearchDelay     = 10 * time.Millisecond
	// maxHistoryLookups limits the runs of one search.
	maxHistoryLookups = 256
	// taskResultSize estimates the size of a task's result without its output and its error, in bytes.
	taskResultSize = 128
)

type runStream = grpc.BidiStreamingServer[compat.SubscribeToWorkflowRunsRequest, compat.WorkflowRunEvent]

// SubscribeToWorkflowRuns sends one event for each run id that it receives, as soon as the run has ended. If the client
// repeats an id before the answer, it still gets one answer. If it repeats the id later, it gets another one.
func (d *dispatcherService) SubscribeToWorkflowRuns(stream runStream) error {
	ctx := stream.Context()
	t, err := call.Tenant(ctx)
	if err != nil {
		return err
	}
	gate, err := d.cfg.Hub.EndSignal()
	if err != nil {
		return err
	}
	ctx, stop := gate.Context(ctx)
	defer stop()
	ctx, holder, leave := d.addWaiter(ctx)
	defer leave()
	s := &resultSubscription{
		Services: d.Services, tenant: t, ctx: ctx, stream: stream, watcher: d.cfg.Hub.Watch(), waiter: holder,
		awaitedRuns: map[state.RunID]struct{}{}, unknownRuns: map[state.RunID]struct{}{},
	}
	defer s.watcher.Close()
	asked, ended := make(chan string), make(chan error, 1)
	// This goroutine ends with the stream, whose context is cancelled when the method returns.
	go func() { ended <- receiveRunIDs(stream, asked) }()
	var searchDue <-chan time.Time
	for {
		if searchDue == nil && len(s.unknownRuns) > 0 {
			searchDue = time.After(s.timeUntilSearch())
		}
		select {
		case <-ctx.Done():
			return gate.Reason(context.Cause(ctx))
		case id := <-asked:
			err = s.addRunID(id)
		case <-s.watcher.C():
			err = s.sendResults(s.watcher.Changed()...)
		case <-searchDue:
			searchDue, err = nil, s.findUnknownRuns()
		case err = <-ended:
			if errors.Is(err, io.EOF) { // the client has sent its last id, but still waits for answers
				ended, s.inputClosed, err = nil, true, nil
			}
		}
		if err != nil {
			return gate.Reason(err)
		}
		if s.inputClosed && len(s.awaitedRuns) == 0 {
			return nil
		}
	}
}

// receiveRunIDs sends the run ids from the client to asked until the stream ends, and returns the error of the stream.
func receiveRunIDs(stream runStream, asked chan<- string) error {
	for {
		r, err := stream.Recv()
		if err != nil {
			return err
		}
		select {
		case asked <- r.GetWorkflowRunId():
		case <-stream.Context().Done():
			return stream.Context().Err()
		}
	}
}

// resultSubscription is the state of one stream for SubscribeToWorkflowRuns. Only the goroutine of the stream uses it.
type resultSubscription struct {
	*Services
	tenant       state.TenantID
	ctx          context.Context //nolint:containedctx // cancelled when the stream must end
	stream       runStream
	watcher      *session.Watcher
	waiter       *waiter                  // counts the awaited runs
	awaitedRuns  map[state.RunID]struct{} // runs for which the client has received no answer
	unknownRuns  map[state.RunID]struct{} // awaited runs that are not in this node's state
	lastSearch   time.Time                // when the stream last searched for unknown runs
	searchHelped bool                     // whether this search has shown that another one should follow at once
	inputClosed  bool                     // the client will send no more ids
	python       pythonGuess
}

func (s *resultSubscription) addRunID(text string) error {
	id, err := input.ID("workflow_run_id", text)
	if err != nil {
		// The stream also waits for other runs, so an invalid id must not end it.
		return s.stream.Send(unknownRunEvent(input.Shorten(text), "must be a valid UUID"))
	}
	run := state.RunID(id)
	if _, twice := s.awaitedRuns[run]; !twice {
		if len(s.awaitedRuns) >= maxStreamRuns {
			return apierror.Exhausted("workflow_run_id", id, "a stream can wait for at most "+itoa(maxStreamRuns)+" runs", "open another stream")
		}
		if err := s.waitLimiter.addRun(s.waiter); err != nil {
			return err
		}
		s.awaitedRuns[run] = struct{}{}
		s.watcher.Add(run)
	}
	return s.sendResults(run)
}

// sendResults sends the results of the given runs that have ended.
func (s *resultSubscription) sendResults(runs ...state.RunID) error {
	view := s.cfg.Backend.View()
	for _, id := range runs {
		if _, ok := s.awaitedRuns[id]; !ok {
			continue
		}
		run, ok := view.Run(id)
		if !ok || run.Tenant != s.tenant {
			s.unknownRuns[id] = struct{}{}
			continue
		}
		delete(s.unknownRuns, id)
		if !run.Status.Final() {
			continue
		}
		if err := s.sendResult(view, run); err != nil {
			return err
		}
		s.removeRun(id)
		s.cfg.Metrics.Results.Inc()
	}
	return nil
}

// sendResult sends the event for a run that has ended. Large results wait for a permit.
func (s *resultSubscription) sendResult(view state.View, run *state.Run) error {
	if err := cpubudget.YieldIfLarge(s.ctx, estimateResultSize(view, run)); err != nil {
		return err
	}
	return s.stream.Send(s.resultEvent(view, run))
}

// estimateResultSize returns about how many bytes the event for a run that has ended would have.
func estimateResultSize(view state.View, run *state.Run) (size int) {
	for _, id := range run.Tasks {
		if t, ok := view.TaskRun(id); ok {
			size += taskResultSize + len(t.Output) + len(t.Error)
		}
	}
	return size
}

// resultEvent returns the event for a run that has ended. If the results are too large for one message, the answer
// depends on the SDK. The TypeScript SDK gets an event without results, and fetches them over HTTP, which has no limit.
// Other SDKs get an error in place of each result that is left out.
func (s *resultSubscription) resultEvent(view state.View, run *state.Run) *compat.WorkflowRunEvent {
	e := runFinishedEvent(view, run, s.cfg.MaxMessage)
	large := proto.Size(e) > s.cfg.MaxMessage
	if (large || len(oversizedOutputs(view, run, s.cfg.MaxMessage)) > 0) && fetchesResultsOverHTTP(s.stream.Context()) {
		e.Results = nil
	} else if large {
		shrinkResultEvent(e, s.cfg.MaxMessage)
	}
	s.markCancelledForPython2(view, run, e)
	return e
}

// fetchesResultsOverHTTP reports whether the caller is the TypeScript SDK, which fetches missing results over HTTP.
func fetchesResultsOverHTTP(ctx context.Context) bool { return hasUserAgent(ctx, "grpc-node-js") }

// hasUserAgent reports whether the user agent of the caller, or of the program that an agent runs, contains library.
func hasUserAgent(ctx context.Context, library string) bool {
	md, _ := metadata.FromIncomingContext(ctx)
	agents := slices.Concat(md.Get("user-agent"), md.Get(limpetv1.HeaderUserAgent))
	return slices.ContainsFunc(agents, func(agent string) bool { return strings.Contains(agent, library) })
}

func (s *resultSubscription) removeRun(id state.RunID) {
	delete(s.awaitedRuns, id)
	delete(s.unknownRuns, id)
	s.watcher.Remove(id)
	s.waiter.Return(1)
}

// timeUntilSearch returns how long unknown runs wait for the next call of findUnknownRuns.
func (s *resultSubscription) timeUntilSearch() time.Duration {
	since := time.Since(s.lastSearch)
	if s.searchHelped && since < unknownRunInterval {
		return 0
	}
	return max(minSearchDelay, unknownRunInterval-since)
}

// findUnknownRuns checks again the runs that this node didn't know. The client may have started them through a node
// that is ahead of this one. If a run is still unknown when this node is up to date, it is in the history, or doesn't
// exist. The client gets an answer in both cases, because otherwise it would wait forever.
func (s *resultSubscription) findUnknownRuns() error {
	if len(s.unknownRuns) == 0 {
		return nil
	}
	s.searchHelped = false
	defer func() { s.lastSearch = time.Now() }()
	if err := s.cluster.WaitUpToDate(s.ctx); err != nil {
		s.cfg.Logger.Debug("failed to look up unknown runs, retrying", "runs", len(s.unknownRuns), "error", err)
		return nil // the stream tries again after unknownRunInterval
	}
	runs := make([]state.RunID, 0, min(len(s.unknownRuns), maxHistoryLookups))
	for id := range s.unknownRuns {
		if runs = append(runs, id); len(runs) == maxHistoryLookups {
			break
		}
	}
	unknown := len(s.unknownRuns)
	if err := s.sendResults(runs...); err != nil {
		return err
	}
	if unknown > len(runs) && len(s.unknownRuns) < unknown { // the state may contain the other runs too
		s.searchHelped = true
	}
	for _, id := range runs {
		if _, still := s.unknownRuns[id]; !still {
			continue
		}
		view, a, err := call.Past(s.ctx, s.cfg.Backend, s.tenant, string(id))
		if no, ok := apierror.RefusalOf(err); ok && no.Code == fsm.CodeNotFound {
			continue // a node that is down may have the run, so the run waits for a later search
		}
		if err != nil {
			s.cfg.Logger.Debug("failed to look up unknown runs, retrying", "runs", len(s.unknownRuns), "error", err)
			s.searchHelped = false
			return nil
		}
		if a != nil && a.Run.ID == id {
			s.searchHelped = true
			if err := s.sendResult(view, a.Run); err != nil {
				return err
			}
			s.removeRun(id)
			s.cfg.Metrics.Results.Inc()
			continue
		}
		if err := s.stream.Send(unknownRunEvent(string(id), "no such run; check the ID: finished runs are stored for a limited time")); err != nil {
			return err
		}
		s.removeRun(id)
	}
	return nil
}

const (
	// awaitedRunSize estimates the memory in bytes that a stream needs for each run that it waits for.
	awaitedRunSize = 512
	// awaitedMemoryDivisor is a divisor: awaited runs can use 1/awaitedMemoryDivisor of the memory.
	awaitedMemoryDivisor = 8
	// defaultMaxAwaitedRuns is the limit on awaited runs if the size of the memory is unknown.
	defaultMaxAwaitedRuns = 1_000_000
	// evictionTimeout limits how long a stream may take to end after the limiter has ended it to make room for others.
	// Then its connection is closed. Otherwise, a stream whose client doesn't read would never end and never release its
	// memory.
	evictionTimeout = time.Second
	// maxStreamRuns limits the runs that one stream waits for.
	maxStreamRuns = 100_000
)

func maxAwaitedRuns(memory uint64) int {
	if memory == 0 {
		return defaultMaxAwaitedRuns
	}
	return int(memory / awaitedMemoryDivisor / awaitedRunSize)
}

// waitLimiter limits how many runs all result streams of a node together wait for. If there are too many, it ends a
// stream of the caller that waits for the most runs: see [fairshare].
type waitLimiter struct {
	limit int
	pool  *fairshare.Pool
}

// waiter is a result stream that waits for runs.
type waiter struct {
	*fairshare.User

	evictErr atomic.Pointer[error] // why the limiter has ended the stream, or nil if it hasn't
}

func newWaitLimiter(limit int) *waitLimiter {
	if limit == 0 {
		limit = maxAwaitedRuns(gcpace.Memory())
	}
	return &waitLimiter{limit: limit, pool: fairshare.New(limit)}
}

// addWaiter registers a stream that waits for runs. If the limiter must end this stream to make room for others, it
// calls end once with the reason. end must not block. The caller must call Leave on the waiter when the stream is over.
func (a *waitLimiter) addWaiter(end func(error), groups ...fairshare.Group) *waiter {
	h := &waiter{}
	h.User = a.pool.Join(func(runs int) {
		err := apierror.Exhausted("workflow_run_id", fmt.Sprintf("%d runs", runs),
			fmt.Sprintf("too many for one stream: all streams of this node together can wait for %d runs, and the stream with the most runs was closed", a.limit),
			"wait for fewer runs at a time, or use another node")
		h.evictErr.Store(&err)
		end(err)
	}, groups...)
	return h
}

// addRun counts one more run for which a stream waits. It returns an error if the node has no room for the run, or if
// the limiter has ended the stream.
func (a *waitLimiter) addRun(h *waiter) error {
	if h.Take(1) {
		return nil
	}
	if err := h.evictErr.Load(); err != nil {
		return *err
	}
	return apierror.Unavailable("this node has too many streams that wait for runs; use another node")
}

// addWaiter registers the result stream of a call. The returned context is cancelled if the limiter ends the stream to
// make room for others. Its cause is then the reason. The caller must call leave when the stream is over.
func (s *Services) addWaiter(ctx context.Context) (within context.Context, h *waiter, leave func()) {
	conn := netlimit.ConnOfCall(ctx)
	within, cancel := context.WithCancelCause(ctx)
	unread := time.AfterFunc(evictionTimeout, func() {
		if conn != nil {
			_ = conn.Close()
		}
	})
	unread.Stop()
	var groups []fairshare.Group
	if c, ok := auth.FromContext(ctx); ok {
		groups = c.Groups(s.cfg.Backend.View())
	}
	h = s.waitLimiter.addWaiter(func(why error) {
		unread.Reset(evictionTimeout)
		cancel(why)
	}, append(groups, fairshare.Group{Key: conn})...)
	return within, h, func() {
		h.Leave()
		unread.Stop()
		cancel(nil)
	}
}
