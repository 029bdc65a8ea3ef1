package tracing

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// runningExporter is an exporter together with its node and its collector, which the test controls. Runs end in the
// history of the node. The test must call synctest.Wait before it uses the fields.
type runningExporter struct {
	node
	otlptrace.Client

	// mu orders the changes of the test before the next reads of the exporter. A sleep alone doesn't.
	mu sync.Mutex

	t        *testing.T
	isLeader bool
	isDown   bool // the collector answers no message
	refusals int  // the number of further messages with spans that the collector refuses
	received int  // spans; a run without tasks has one
	messages int
	latest   []*tracepb.Span // of the latest message
}

func startExporter(t *testing.T) *runningExporter {
	t.Helper()
	return startExporterWith(t, nil)
}

// startExporterWith starts an exporter with the given environment variables.
func startExporterWith(t *testing.T, variables map[string]string) *runningExporter {
	t.Helper()
	x := &runningExporter{node: node{view: fsm.NewMachine().View(), traced: &state.RunEnd{At: 1}}, t: t, isLeader: true}
	all := map[string]string{"OTEL_TRACES_EXPORTER": "otlp"}
	maps.Copy(all, variables)
	e := New("node", "v1", false, func(name string) string { return all[name] }, hclog.NewNullLogger())
	e.client = x
	go e.Run(t.Context(), x)
	synctest.Wait()
	return x
}

func (x *runningExporter) Load() clusterapi.Load {
	x.mu.Lock()
	defer x.mu.Unlock()
	return clusterapi.Load{Leads: x.isLeader}
}

func (x *runningExporter) Start(context.Context) error { return nil }
func (x *runningExporter) Stop(context.Context) error  { return nil }

func (x *runningExporter) UploadTraces(_ context.Context, spans []*tracepb.ResourceSpans) error {
	x.mu.Lock()
	defer x.mu.Unlock()
	switch {
	case x.isDown:
		return errors.New("connection refused")
	case len(spans) == 0:
	case x.refusals > 0:
		x.refusals--
		return errors.New("413 Request Entity Too Large")
	default:
		x.messages++
		x.latest = spans[0].GetScopeSpans()[0].GetSpans()
		x.received += len(x.latest)
	}
	return nil
}

func (x *runningExporter) endRuns(number int) {
	for range number {
		x.past = append(x.past, &state.Archived{Run: &state.Run{ID: state.RunID(strconv.Itoa(len(x.past))), FinishedAt: state.Instant(len(x.past) + 2)}})
	}
}

// wantReceived lets time pass, and checks how many spans the collector has received meanwhile.
func (x *runningExporter) wantReceived(within time.Duration, want int) {
	x.t.Helper()
	x.mu.Lock()
	x.received = 0
	x.mu.Unlock()
	time.Sleep(within)
	synctest.Wait()
	if x.received != want {
		x.t.Fatalf("got %d spans within %v, want %d", x.received, within, want)
	}
}

// The exporter must not pause between the batches of a backlog, and must be quick again after each outage.
func TestTracesAreSentWithinASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := startExporter(t)
		for range 2 {
			for _, runs := range []int{1, 2*maxBatchRuns + 1, 0, 1} {
				x.endRuns(runs)
				x.wantReceived(pollInterval, runs)
			}

			x.isDown = true
			x.endRuns(3)
			x.wantReceived(time.Hour, 0)
			x.isDown = false
			x.wantReceived(maxRetryDelay, 3)

			x.isLeader = false
			x.endRuns(2)
			x.wantReceived(time.Hour, 0)
			x.isLeader = true
			x.wantReceived(pollInterval, 2)
		}
	})
}

// A batch is dropped only after maxRefusals refusals, or if the batch before it was dropped too.
func TestRefusalsAreCountedForEachBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := startExporter(t)
		for _, c := range []struct{ refusals, received int }{
			{maxRefusals - 1, 1}, {maxRefusals - 1, 1}, {maxRefusals, 0}, {1, 0}, {0, 1}, {maxRefusals - 1, 1},
		} {
			x.refusals = c.refusals
			x.endRuns(1)
			x.wantReceived(5*time.Minute, c.received)
		}
	})
}

// A message ends after maxBatchSpans spans. The runs that don't fit must be in the next one.
func TestRunsAfterAFullMessageAreSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := startExporter(t)
		const runs, spansPerRun = 10, maxBatchSpans / 4
		x.endRuns(runs)
		for _, a := range x.past {
			a.Tasks = slices.Repeat([]*state.TaskRun{{ID: "t", Status: state.Cancelled, QueuedWall: 1, FinishedWall: 2}}, spansPerRun-1)
		}
		if x.wantReceived(pollInterval, runs*spansPerRun); x.messages != 3 {
			t.Errorf("got %d messages, want 3", x.messages)
		}
	})
}

// After a long outage, the exporter gives up the oldest runs. Otherwise it would read the whole history for each batch.
func TestOnlyTheLatestRunsOfTheHistoryAreSent(t *testing.T) {
	for _, tooOld := range []int{0, 3} {
		x := &runningExporter{node: node{view: fsm.NewMachine().View()}}
		x.endRuns(tooOld + maxPastRuns)
		if got := (&Exporter{node: x}).nextRuns(x.view, state.RunEnd{At: 1}); !slices.Equal(got, x.past[tooOld:tooOld+maxBatchRuns]) {
			t.Errorf("got %d runs, beginning with run %s; want %d, beginning with run %d", len(got), got[0].Run.ID, maxBatchRuns, tooOld)
		}
	}
}

// A whole batch without a sampled run must not hold up the runs after it.
func TestSamplerAndLimitsApplyToSentRuns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := startExporterWith(t, map[string]string{"OTEL_TRACES_SAMPLER": "parentbased_always_off", "OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT": "1"})
		x.endRuns(maxBatchRuns + 3)
		parent, child := x.past[maxBatchRuns+2].Run, x.past[maxBatchRuns+1].Run
		parent.Metadata = []byte(`{"traceparent":"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"}`)
		child.ParentRun, child.ParentTaskRun = parent.ID, "t"
		if x.wantReceived(pollInterval, 2); x.messages != 1 || !hasParentOf(x.latest[1:], x.latest[0]) {
			t.Errorf("got %d messages, and the spans %v; want one with the child and its parent in one trace", x.messages, x.latest)
		}
		for _, s := range x.latest {
			if len(s.GetAttributes()) != 1 || s.GetDroppedAttributesCount() != 2 {
				t.Errorf("got the span %v, want one attribute and two dropped ones", s)
			}
		}
	})
}
