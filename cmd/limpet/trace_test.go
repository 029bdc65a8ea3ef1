package main

import (
	"cmp"
	"compress/gzip"
	"context"
	"encoding/hex"
	"flag"
	"fmt"
	"html"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	collectorpb "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/protobuf/proto"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

var pictureFile = flag.String("picture", "", "file for a picture of the trace that the test gets: docs/img/trace.svg is one")

// spanCollector is a trace collector for tests. It stores the spans that nodes and clients send.
type spanCollector struct {
	mu       sync.Mutex
	spans    []*tracepb.Span
	newSpans chan struct{} // receives a value when spans have arrived; has capacity 1
}

func (s *spanCollector) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body := io.Reader(r.Body)
	if r.Header.Get("Content-Encoding") == "gzip" {
		if z, err := gzip.NewReader(r.Body); err == nil {
			body = z
		}
	}
	raw, err := io.ReadAll(body)
	var request collectorpb.ExportTraceServiceRequest
	if err != nil || proto.Unmarshal(raw, &request) != nil {
		http.Error(w, "no traces", http.StatusBadRequest)
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, rs := range request.GetResourceSpans() {
		for _, ss := range rs.GetScopeSpans() {
			s.spans = append(s.spans, ss.GetSpans()...)
		}
	}
	select {
	case s.newSpans <- struct{}{}:
	default:
	}
}

// awaitSpans waits until the collector has received n spans, and returns all spans, sorted by start time.
func (s *spanCollector) awaitSpans(ctx context.Context, n int) ([]*tracepb.Span, error) {
	for {
		s.mu.Lock()
		all := slices.Clone(s.spans)
		s.mu.Unlock()
		if len(all) >= n {
			slices.SortStableFunc(all, func(a, b *tracepb.Span) int {
				return cmp.Compare(a.GetStartTimeUnixNano(), b.GetStartTimeUnixNano())
			})
			return all, nil
		}
		select {
		case <-ctx.Done():
			return all, fmt.Errorf("got %d of %d spans: %w", len(all), n, ctx.Err())
		case <-s.newSpans:
		}
	}
}

// startThreeNodes starts a cluster whose three nodes have the given environment variables, and returns a client for it.
func startThreeNodes(t *testing.T, env ...string) (*devcluster.Cluster, *limpet.Client) {
	t.Helper()
	d := startTestCluster(t, 3, env...)
	c, err := limpet.New(limpet.WithToken(readLine(d.Path("node-1", "admin.token"))), limpet.WithEndpoints(d.GRPC(0), d.GRPC(1), d.GRPC(2)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return d, c
}

// A run with a child run continues while the leader is killed. The trace must contain all spans of both runs once,
// below the span of the caller.
func TestTraceContinuesAfterLeaderIsKilled(t *testing.T) {
	t.Parallel()
	const trace, caller = "0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331"
	got := &spanCollector{newSpans: make(chan struct{}, 1)}
	receiver := httptest.NewServer(got)
	t.Cleanup(receiver.Close)
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Patience)
	defer cancel()
	d, c := startThreeNodes(t, "OTEL_EXPORTER_OTLP_ENDPOINT="+receiver.URL)
	began, goOn := make(chan struct{}, 1), make(chan struct{})
	work := func() {
		if *pictureFile != "" { // the tasks must be long enough to see them in the picture
			time.Sleep(150 * time.Millisecond)
		}
	}
	child := limpet.NewStandaloneTask(c, "evaluate", func(limpet.Context, struct{}) (struct{}, error) {
		work()
		return struct{}{}, nil
	}, limpet.WithSticky(limpet.Hard))
	dag := limpet.NewWorkflow[struct{}](c, "fit-model", limpet.WithSticky(limpet.Hard))
	load := limpet.NewTask(dag, "load", func(limpet.Context, struct{}) (struct{}, error) {
		work()
		return struct{}{}, nil
	})
	train := limpet.NewTask(dag, "train", func(ctx limpet.Context, _ struct{}) (struct{}, error) {
		began <- struct{}{}
		<-goOn
		return child.Run(ctx, struct{}{}, limpet.WithRunSticky(true))
	}, limpet.WithParents(load))
	limpet.NewTask(dag, "publish", func(limpet.Context, struct{}) (struct{}, error) {
		work()
		return struct{}{}, nil
	}, limpet.WithParents(train))
	w, err := limpet.NewWorker(c, "gpu-1", limpet.WithWorkflows(dag, child), limpet.WithDrainTimeout(0))
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() { _ = w.Run(ctx); close(ended) }()
	defer func() { w.Stop(); <-ended }()
	var ref *limpet.RunRef
	testkit.WaitFor(t, "the worker to register the workflow", func() bool {
		ref, _ = dag.RunNoWait(ctx, struct{}{}, limpet.WithRunMetadata(map[string]any{"traceparent": "00-" + trace + "-" + caller + "-01"}))
		return ref != nil
	})
	<-began
	killed := time.Now()
	old, err := d.Kill(ctx, devcluster.Leader)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := d.Leader(ctx); err != nil {
		t.Fatal(err)
	}
	elected := time.Now()
	close(goOn)
	if _, err := ref.Result(ctx); err != nil {
		t.Fatal(err)
	}
	const whole = 1 + 3*3 + 1 + 3 // two runs, and the spans of each task attempt
	all, err := got.awaitSpans(ctx, whole)
	if err != nil {
		t.Fatal(err)
	}
	byID, names := map[string]*tracepb.Span{}, map[string]*tracepb.Span{}
	for _, s := range all {
		if hex.EncodeToString(s.GetTraceId()) != trace || byID[string(s.GetSpanId())] != nil {
			t.Errorf("span %q belongs to trace %x, or was received twice", s.GetName(), s.GetTraceId())
		}
		byID[string(s.GetSpanId())], names[s.GetName()] = s, s
	}
	if top := names["run fit-model"]; len(all) != whole || hex.EncodeToString(top.GetParentSpanId()) != caller {
		t.Errorf("got %d spans, want %d; the parent of the run is %x", len(all), whole, top.GetParentSpanId())
	}
	if at := byID[string(names["run evaluate"].GetParentSpanId())]; at.GetName() != "execute train" {
		t.Errorf("the parent of the child run is %q, want execute train", at.GetName())
	}
	if *pictureFile != "" {
		if err := os.WriteFile(*pictureFile, []byte(traceSVG(all, killed, elected, old.Name)), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// traceSVG draws the spans, and the time without a leader.
func traceSVG(all []*tracepb.Span, killed, elected time.Time, leader string) string {
	const left, width, row, top = 190, 700, 22, 46
	from, to := all[0].GetStartTimeUnixNano(), uint64(0)
	for _, s := range all {
		to = max(to, s.GetEndTimeUnixNano())
	}
	x := func(at uint64) float64 { return left + width*float64(at-from)/float64(to-from) }
	height := top + row*len(all) + 40
	var b strings.Builder
	fmt.Fprintf(&b, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" font-family="system-ui, sans-serif" font-size="12">`+"\n", left+width+80, height)
	fmt.Fprintf(&b, `<rect width="100%%" height="100%%" fill="#fff"/>`+"\n")
	a, z := x(uint64(killed.UnixNano())), x(uint64(elected.UnixNano()))
	fmt.Fprintf(&b, `<rect x="%.1f" y="%d" width="%.1f" height="%d" fill="#fde2e2"/><text x="%.1f" y="%d" fill="#b42318">%s, the leader, is killed; another leads after %d ms</text>`+"\n",
		a, top-8, max(2, z-a), row*len(all)+12, a, top-14, html.EscapeString(leader), elected.Sub(killed).Milliseconds())
	colours := map[string]string{"run": "#334155", "wait": "#f59e0b", "assign": "#94a3b8", "execute": "#0d9488"}
	for i, s := range all {
		kind, _, _ := strings.Cut(s.GetName(), " ")
		y, start := top+row*i, x(s.GetStartTimeUnixNano())
		long := float64(s.GetEndTimeUnixNano()-s.GetStartTimeUnixNano()) / 1e6
		fmt.Fprintf(&b, `<text x="%d" y="%d" text-anchor="end" fill="#0f172a">%s</text>`, left-10, y+14, html.EscapeString(s.GetName()))
		fmt.Fprintf(&b, `<rect x="%.1f" y="%d" width="%.1f" height="%d" rx="2" fill="%s"/>`, start, y+3, max(2, x(s.GetEndTimeUnixNano())-start), row-8, colours[kind])
		fmt.Fprintf(&b, `<text x="%.1f" y="%d" fill="#475569">%.0f ms</text>`+"\n", x(s.GetEndTimeUnixNano())+5, y+14, long)
	}
	fmt.Fprintf(&b, `<text x="%d" y="%d" fill="#475569">Trace %x: a run pinned HARD to gpu-1, with a child, from the spans that the collector got.</text>`+"\n</svg>\n", left, height-12, all[0].GetTraceId())
	return b.String()
}
