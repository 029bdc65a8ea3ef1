package tracing

import (
	"context"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace"
	commonpb "go.opentelemetry.io/proto/otlp/common/v1"
	resourcepb "go.opentelemetry.io/proto/otlp/resource/v1"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

const (
	// pollInterval is how often the leader looks for finished runs.
	pollInterval = time.Second
	// maxBatchRuns limits the number of runs in one message.
	maxBatchRuns = 500
	// maxBatchSpans is the number of spans after which no further run is added to a message.
	maxBatchSpans = 4000
	// maxPastRuns limits how many runs are read from the history. The exporter reads it if the collector was
	// unreachable for longer than finished runs stay in memory.
	maxPastRuns = 20_000
	// maxRetryDelay is the longest pause after a failure.
	maxRetryDelay = time.Minute
	// maxRefusals is how often the exporter sends a batch that the collector refuses, before it drops the batch.
	maxRefusals = 5
)

// Node contains the methods of a node that the exporter needs.
type Node interface {
	View() state.View
	Load() clusterapi.Load
	Traced() state.RunEnd
	NoteTraced(at state.RunEnd)
	PastRuns(visit func(*state.Archived) bool) error
}

// Exporter sends the traces of finished runs while its node is the leader.
type Exporter struct {
	node     Node
	client   otlptrace.Client
	resource *resourcepb.Resource
	sampler  sampler
	limits   spanLimits
	// includesErrorTexts is true if the spans contain the error texts of failed tasks.
	includesErrorTexts bool
	log                hclog.Logger
	lastBatchDropped   bool // true if the collector has refused the latest batch, which was then dropped
	refusals           int  // how often the collector has refused the batch that is sent next
}

// Run sends traces until ctx ends.
func (e *Exporter) Run(ctx context.Context, node Node) {
	e.node = node
	if err := e.client.Start(ctx); err != nil {
		e.log.Error("failed to start trace exporter", "error", err)
		return
	}
	defer func() { _ = e.client.Stop(context.WithoutCancel(ctx)) }()
	pause, failed := pollInterval, false
	for {
		for e.node.Load().Leads && ctx.Err() == nil {
			more, err := e.sendNextTraces(ctx)
			if err != nil {
				if !failed && ctx.Err() == nil {
					e.log.Warn("failed to send traces, retrying", "error", err)
				}
				pause, failed = min(2*pause, maxRetryDelay), true
				break
			}
			if pause, failed = pollInterval, false; !more {
				break
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
	}
}

// isPermanentRefusal reports whether the exporter must give up a batch, because the collector will never accept it.
//
// Over HTTP, the error of the library contains no status code. So isPermanentRefusal also sends an empty message: if
// the collector accepts it, the collector has refused the batch because of its content. The exporter gives up a batch
// after maxRefusals such refusals in a row, or after the first one if it gave up the previous batch too.
func (e *Exporter) isPermanentRefusal(ctx context.Context, err error) bool {
	if status.Code(err) == codes.InvalidArgument {
		return true
	}
	if e.client.UploadTraces(ctx, nil) != nil {
		e.refusals = 0
		return false
	}
	e.refusals++
	return e.lastBatchDropped || e.refusals >= maxRefusals
}

// sendNextTraces sends the traces of the next runs, and reports whether there may be more.
func (e *Exporter) sendNextTraces(ctx context.Context) (more bool, err error) {
	v, at := e.node.View(), e.node.Traced()
	runs := e.nextRuns(v, at)
	var spans []*tracepb.Span
	for i, a := range runs {
		if len(spans) >= maxBatchSpans {
			runs = runs[:i]
			break
		}
		if e.sampler.shouldSend(traceOriginOf(a.Run, e.newRunFinder(v, runs), 0)) {
			spans = append(spans, spansOf(v, a, e.newRunFinder(v, runs), e.includesErrorTexts)...)
		}
	}
	if len(runs) == 0 {
		if at != (state.RunEnd{}) {
			e.node.NoteTraced(at) // nothing to send, but nodes that have joined since the last batch must learn this position
		}
		return false, nil
	}
	if len(spans) > 0 {
		e.limits.apply(spans)
		err = e.client.UploadTraces(ctx, []*tracepb.ResourceSpans{{
			Resource: e.resource, ScopeSpans: []*tracepb.ScopeSpans{{Scope: &commonpb.InstrumentationScope{Name: "github.com/limpet-dev/limpet"}, Spans: spans}},
		}})
		if err != nil && !e.isPermanentRefusal(ctx, err) {
			return true, err
		}
		if err != nil && !e.lastBatchDropped {
			e.log.Warn("collector rejected traces, dropping them", "error", err)
		}
		e.lastBatchDropped, e.refusals = err != nil, 0
	}
	e.node.NoteTraced(state.EndOf(runs[len(runs)-1].Run))
	return true, nil
}

// nextRuns returns the next runs that ended after at, in the order in which they ended. It reads runs that are no
// longer in memory from the history.
func (e *Exporter) nextRuns(v state.View, at state.RunEnd) (out []*state.Archived) {
	if oldest := v.EndedAfter(state.RunEnd{}, 1); at != (state.RunEnd{}) && (len(oldest) == 0 || at.Before(state.EndOf(oldest[0]))) {
		looks := 0
		err := e.node.PastRuns(func(a *state.Archived) bool { // latest first
			if !at.Before(state.EndOf(a.Run)) {
				return false
			}
			if out = append(out, a); len(out) == 2*maxBatchRuns {
				out = slices.Delete(out, 0, maxBatchRuns) // keep the runs that ended first; the others are sent later
			}
			looks++
			return looks < maxPastRuns
		})
		if err != nil {
			e.log.Warn("failed to read runs from the history, dropping their traces", "error", err)
		}
		slices.Reverse(out)
		if len(out) > 0 {
			return out[:min(len(out), maxBatchRuns)]
		}
	}
	for _, r := range v.EndedAfter(at, maxBatchRuns) {
		out = append(out, toArchivedRun(v, r))
	}
	return out
}

// toArchivedRun returns a run in memory together with its task runs and its pin.
func toArchivedRun(v state.View, r *state.Run) *state.Archived {
	a := &state.Archived{Run: r}
	a.Pin, _ = v.Pin(r.ID)
	for _, id := range r.Tasks {
		if t, ok := v.TaskRun(id); ok {
			a.Tasks = append(a.Tasks, t)
		}
	}
	return a
}

// newRunFinder returns a function that finds the parent run of a run. It searches the state in memory, and the given
// runs, which are sent together.
func (e *Exporter) newRunFinder(v state.View, runs []*state.Archived) runFinder {
	return func(id state.RunID) *state.Archived {
		if r, ok := v.Run(id); ok {
			return toArchivedRun(v, r)
		}
		if i := slices.IndexFunc(runs, func(a *state.Archived) bool { return a.Run.ID == id }); i >= 0 {
			return runs[i]
		}
		return nil
	}
}
