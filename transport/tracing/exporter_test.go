package tracing

import (
	"context"
	"errors"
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
	"github.com/limpet-dev/limpet/internal/seam"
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
}

func startExporter(t *testing.T) *runningExporter {
	t.Helper()
	x := &runningExporter{node: node{view: fsm.NewMachine().View(), traced: &state.RunEnd{At: 1}}, t: t, isLeader: true}
	e := &Exporter{client: x, sampler: sampler{ratio: 1}, limits: readSpanLimits(func(string) string { return "" }), log: hclog.NewNullLogger()}
	go e.Run(t.Context(), x)
	synctest.Wait()
	return x
}

func (x *runningExporter) Load() seam.Load {
	x.mu.Lock()
	defer x.mu.Unlock()
	return seam.Load{Leads: x.isLeader}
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
		x.received += len(spans[0].GetScopeSpans()[0].GetSpans())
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
