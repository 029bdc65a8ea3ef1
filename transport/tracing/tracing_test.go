package tracing

import (
	"compress/gzip"
	"context"
	"encoding/hex"
	"errors"
	"io"
	"net/http"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	collectorpb "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/golden"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// replayLogs returns the final states of recorded logs, and for each state the runs that have moved to the history. It
// replays a log, and then advances the clock by later.
func replayLogs(t *testing.T, later time.Duration) (states []state.View, past [][]*state.Archived) {
	t.Helper()
	dirs, err := filepath.Glob("../../fsm/tests/testdata/golden/level-5/*")
	if err != nil || len(dirs) == 0 {
		t.Fatalf("no recorded logs: %v", err)
	}
	for _, dir := range dirs {
		l, err := golden.Read(dir)
		if err != nil {
			t.Fatal(err)
		}
		m := fsm.NewMachine()
		var gone []*state.Archived
		for _, raw := range l.Entries {
			e, err := fsm.DecodeEntry(raw)
			if err != nil {
				t.Fatal(err)
			}
			gone = append(gone, m.Apply(e).Forgotten...)
		}
		for left := later; left > 0; left -= time.Minute { // waiting runs end, and finished runs leave memory
			at := m.View().Stamp()
			e := &fsm.Entry{Stamp: state.Stamp{Instant: at.Instant.Add(time.Minute), Wall: at.Wall + int64(time.Minute)}}
			gone = append(gone, m.Apply(e).Forgotten...)
		}
		states, past = append(states, m.View()), append(past, gone)
	}
	return states, past
}

// collector is an OTLP receiver that counts spans.
type collector struct {
	mu          sync.Mutex
	spans       map[string]int // by span ID
	uploads     int
	unreachable bool
}

func (c *collector) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.unreachable {
		http.Error(w, "away", http.StatusNotFound)
		return
	}
	body := io.Reader(r.Body)
	if r.Header.Get("Content-Encoding") == "gzip" {
		var err error
		if body, err = gzip.NewReader(r.Body); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
	}
	raw, err := io.ReadAll(body)
	var request collectorpb.ExportTraceServiceRequest
	if err != nil || proto.Unmarshal(raw, &request) != nil || r.Host+r.URL.Path != "collector.test/v1/traces" {
		http.Error(w, "no traces", http.StatusBadRequest)
		return
	}
	c.uploads++
	for _, rs := range request.GetResourceSpans() {
		for _, ss := range rs.GetScopeSpans() {
			for _, s := range ss.GetSpans() {
				c.spans[hex.EncodeToString(s.GetSpanId())]++
			}
		}
	}
}

// node is a leader with the given state. traced is the position up to which traces were sent, which all nodes know.
type node struct {
	view   state.View
	past   []*state.Archived
	traced *state.RunEnd
}

func (n *node) View() state.View           { return n.view }
func (n *node) Load() clusterapi.Load      { return clusterapi.Load{Leads: true} }
func (n *node) Traced() state.RunEnd       { return *n.traced }
func (n *node) NoteTraced(at state.RunEnd) { *n.traced = at }
func (n *node) PastRuns(visit func(*state.Archived) bool) error {
	for i := len(n.past) - 1; i >= 0 && visit(n.past[i]); i-- {
	}
	return nil
}

// Leaders change, and the collector is unreachable for a while. It must still receive each span exactly once.
func TestEachSpanIsSentOnce(t *testing.T) {
	const endpoint = "http://collector.test"
	t.Setenv("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint)
	testkit.AtOnce(t, func(t *testing.T) {
		c := &collector{}
		inMemory := otlptracehttp.WithHTTPClient(transporttest.ServeHTTP(t, c))
		variables := func(name string) string {
			return map[string]string{"OTEL_EXPORTER_OTLP_ENDPOINT": endpoint}[name]
		}
		states, past := replayLogs(t, 15*time.Minute)
		all, old := 0, 0
		for i, v := range states {
			c.spans = map[string]int{}
			n := &node{v, past[i], new(state.RunEnd)}
			if len(past[i]) > 0 { // the collector already has the first run
				*n.traced = state.EndOf(past[i][0].Run)
				old += len(past[i]) - 1
			}
			want := map[string]bool{}
			add := func(a *state.Archived) {
				for _, s := range spansOf(v, a, func(id state.RunID) *state.Archived { return nil }, false) {
					want[hex.EncodeToString(s.GetSpanId())] = true
				}
			}
			for k, a := range past[i] {
				if k > 0 {
					add(a)
				}
			}
			for _, r := range v.EndedAfter(state.RunEnd{}, 1<<20) {
				add(toArchivedRun(v, r))
			}
			for more, times := true, 0; more; times++ {
				e := New("node", "v1", false, variables, hclog.NewNullLogger()) // each time, a new exporter continues, as on a new leader
				e.client, _ = clientFor("", true, inMemory)
				var err error
				if err := e.client.Start(t.Context()); err != nil {
					t.Fatal(err)
				}
				e.node = n
				c.mu.Lock()
				c.unreachable = times == 0
				c.mu.Unlock()
				if more, err = e.sendNextTraces(t.Context()); (err != nil) != (times == 0 && len(want) > 0) {
					t.Fatalf("the collector is away: %t; send returned %v", times == 0, err)
				}
			}
			for id, times := range c.spans {
				if times != 1 || !want[id] {
					t.Errorf("span %s was received %d times; expected: %t", id, times, want[id])
				}
			}
			if len(c.spans) != len(want) {
				t.Errorf("received %d spans, want %d", len(c.spans), len(want))
			}
			all += len(want)
		}
		if all == 0 || old == 0 {
			t.Errorf("%d spans were sent, and %d runs came from the history; want some of both", all, old)
		}
	})
}

// refusingCollector is a collector that refuses all spans. As long as it is reachable, it accepts empty messages.
type refusingCollector struct {
	otlptrace.Client
	err         error
	unreachable bool
	uploads     int
}

func (s *refusingCollector) Start(context.Context) error { return nil }
func (s *refusingCollector) Stop(context.Context) error  { return nil }
func (s *refusingCollector) UploadTraces(_ context.Context, spans []*tracepb.ResourceSpans) error {
	if len(spans) == 0 && !s.unreachable {
		return nil
	}
	if len(spans) > 0 {
		s.uploads++
	}
	return s.err
}

// In an earlier build, a batch that the collector always refused blocked all later traces, and an unreachable collector
// was called every second.
func TestPermanentlyRefusedBatchIsDropped(t *testing.T) {
	states, past := replayLogs(t, 0)
	i := slices.IndexFunc(states, func(v state.View) bool { return len(v.EndedAfter(state.RunEnd{}, 1)) > 0 })
	for _, c := range []struct {
		err         error
		away        bool
		good        bool
		most, least int
	}{
		{status.Error(codes.InvalidArgument, "no"), false, true, 1, 1},
		{errors.New("413 Request Entity Too Large"), false, true, maxRefusals, maxRefusals},
		{errors.New("connection refused"), true, false, 20, 10},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, stop := context.WithTimeout(t.Context(), 10*time.Minute)
			defer stop()
			s := &refusingCollector{err: c.err, unreachable: c.away}
			n := &node{states[i], past[i], new(state.RunEnd)}
			(&Exporter{client: s, sampler: sampler{ratio: 1}, limits: readSpanLimits(func(string) string { return "" }), log: hclog.NewNullLogger()}).Run(ctx, n)
			if sent := *n.traced != (state.RunEnd{}); sent != c.good || s.uploads < c.least || s.uploads > c.most {
				t.Errorf("%v: dropped: %t, want %t; sent %d times in 10 minutes", c.err, sent, c.good, s.uploads)
			}
		})
	}
}

// In an earlier build, the whole history was loaded into memory for each batch.
func TestHistoryIsSentInBatches(t *testing.T) {
	n := &node{view: fsm.NewMachine().View()}
	for i := range 2*maxBatchRuns + 7 {
		n.past = append(n.past, &state.Archived{Run: &state.Run{ID: state.RunID(strconv.Itoa(i)), FinishedAt: state.Instant(i + 1)}})
	}
	at := state.EndOf(n.past[0].Run)
	for seen := 1; seen < len(n.past); {
		got := (&Exporter{node: n}).nextRuns(n.view, at)
		if len(got) == 0 || len(got) > maxBatchRuns || got[0] != n.past[seen] || cap(got) > 4*maxBatchRuns {
			t.Fatalf("after %d runs, got a batch of %d runs", seen, len(got))
		}
		seen += len(got)
		at = state.EndOf(got[len(got)-1].Run)
	}
}

func TestSpanIDsAndParents(t *testing.T) {
	kinds, children := map[string]int{}, 0
	states, _ := replayLogs(t, 0)
	for _, v := range states {
		find := func(id state.RunID) *state.Archived {
			if r, ok := v.Run(id); ok {
				return toArchivedRun(v, r)
			}
			return nil
		}
		for _, r := range v.EndedAfter(state.RunEnd{}, 1<<20) {
			spans := spansOf(v, toArchivedRun(v, r), find, false)
			ids := map[string]bool{}
			for i, s := range spans {
				kind, _, _ := strings.Cut(s.GetName(), " ")
				kinds[kind]++
				if id := string(s.GetSpanId()); len(id) != 8 || ids[id] {
					t.Errorf("span %q of run %s has the id %x", s.GetName(), r.ID, id)
				}
				ids[string(s.GetSpanId())] = true
				if i > 0 && string(s.GetParentSpanId()) != string(spans[0].GetSpanId()) || string(s.GetTraceId()) != string(spans[0].GetTraceId()) {
					t.Errorf("span %q of run %s has another parent or trace", s.GetName(), r.ID)
				}
				if s.GetStartTimeUnixNano() == 0 || s.GetEndTimeUnixNano() < s.GetStartTimeUnixNano() {
					t.Errorf("span %q of run %s lasts from %d to %d", s.GetName(), r.ID, s.GetStartTimeUnixNano(), s.GetEndTimeUnixNano())
				}
			}
			parent := find(r.ParentRun)
			if parent == nil || r.ParentTaskRun == "" || !parent.Run.Status.Final() {
				continue
			}
			children++
			if !hasParentOf(spansOf(v, parent, find, false), spans[0]) {
				t.Errorf("the span of run %s is not a child of the task that started the run", r.ID)
			}
		}
	}
	if len(kinds) != 4 || children == 0 {
		t.Errorf("the recorded logs contain the spans %v and %d children", kinds, children)
	}
}

func hasParentOf(spans []*tracepb.Span, child *tracepb.Span) bool {
	for _, s := range spans {
		if string(s.GetSpanId()) == string(child.GetParentSpanId()) {
			return string(s.GetTraceId()) == string(child.GetTraceId())
		}
	}
	return false
}

func TestTraceParentOfCaller(t *testing.T) {
	const trace, parent = "0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331"
	for _, c := range []struct {
		name, metadata string
		taken, muted   bool
	}{
		{"a trace", `{"traceparent":"00-` + trace + `-` + parent + `-01","x":1}`, true, false},
		{"one that is not recorded", `{"traceparent":"00-` + trace + `-` + parent + `-00"}`, true, true},
		{"a later version, with more", `{"traceparent":"01-` + trace + `-` + parent + `-01-more"}`, true, false},
		{"none", `{"x":"traceparent"}`, false, false},
		{"a number", `{"traceparent":7}`, false, false},
		{"half of one", `{"traceparent":"00-` + trace + `-01"}`, false, false},
		{"zeros", `{"traceparent":"00-00000000000000000000000000000000-` + parent + `-01"}`, false, false},
		{"no digits", `{"traceparent":"00-` + trace[1:] + `x-` + parent + `-01"}`, false, false},
		{"a parent of zeros", `{"traceparent":"00-` + trace + `-0000000000000000-01"}`, false, false},
		{"the forbidden version", `{"traceparent":"ff-` + trace + `-` + parent + `-01"}`, false, false},
		{"a long version", `{"traceparent":"000-` + trace + `-` + parent + `-01"}`, false, false},
		{"a short trace", `{"traceparent":"00-` + trace[2:] + `-` + parent + `-01"}`, false, false},
		{"a short parent", `{"traceparent":"00-` + trace + `-` + parent[2:] + `-01"}`, false, false},
		{"no flags", `{"traceparent":"00-` + trace + `-` + parent + `-"}`, false, false},
		{"only other flags", `{"traceparent":"00-` + trace + `-` + parent + `-02"}`, true, true},
		{"no JSON", `traceparent`, false, false},
		{"nothing", ``, false, false},
	} {
		const id = "0198c0de-0000-7000-8000-000000000001"
		o := traceOriginOf(&state.Run{ID: id, Metadata: []byte(c.metadata)}, nil, 0)
		want := strings.ReplaceAll(id, "-", "")
		if c.taken {
			want = trace
		}
		if hex.EncodeToString(o.trace) != want || (hex.EncodeToString(o.parent) == parent) != c.taken || o.isUnsampled != c.muted {
			t.Errorf("%s: %+v", c.name, o)
		}
	}
}
