package metrics

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/grpc/codes"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// idleNode is a node without any activity.
type idleNode struct{}

func (idleNode) View() state.View                      { return fsm.NewMachine().View() }
func (idleNode) Standing() clusterapi.Standing         { return clusterapi.Standing{} }
func (idleNode) Wall() time.Time                       { return time.Time{} }
func (idleNode) Ready() (bool, string)                 { return false, "" }
func (idleNode) Load() clusterapi.Load                 { return clusterapi.Load{} }
func (idleNode) WorkerGossip() clusterapi.WorkerGossip { return clusterapi.WorkerGossip{} }
func (idleNode) HistoryStats() clusterapi.HistoryStats { return clusterapi.HistoryStats{} }
func (idleNode) DiskHealth() clusterapi.DiskHealth     { return clusterapi.DiskHealth{} }
func (idleNode) DiskSpace() (free, size uint64)        { return 0, 0 }
func (idleNode) Storage() *limpetv1.NodeStorage        { return nil }
func (idleNode) Limits() []fsm.LimitUse                { return nil }
func (idleNode) Ports() clusterapi.Ports               { return clusterapi.Ports{} }

func (idleNode) ReadValues(context.Context) (clusterapi.ValueReader, error) {
	return nil, errors.ErrUnsupported
}

const (
	testMethod = "/Dispatcher/Register"
	testStream = "/Dispatcher/Listen"
	testRoute  = "GET /api/v1/workers/{worker}"
)

// newTestMetrics returns the metrics of a node that has just started, with two methods and a route.
func newTestMetrics() (m *Metrics, call, listen *Method, routes *Routes) {
	m = New("v1.2.3")
	m.AddNodeMetrics(idleNode{}, netlimit.New(netlimit.Config{}))
	return m, m.Method(testMethod, false), m.Method(testStream, true), m.Routes(testRoute)
}

// metricFamily is a metric with all its series. The key of a series consists of its label values. The value of a
// histogram is its count.
type metricFamily struct {
	kind, help string
	labels     []string
	series     map[string]float64
}

// gather returns all metrics of Limpet, and the names of all others.
func gather(t *testing.T, m *Metrics) (own map[string]*metricFamily, others []string) {
	t.Helper()
	list, err := m.registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	own = map[string]*metricFamily{}
	for _, mf := range list {
		if !strings.HasPrefix(mf.GetName(), "limpet_") {
			others = append(others, mf.GetName())
			continue
		}
		f := &metricFamily{kind: strings.ToLower(mf.GetType().String()), help: mf.GetHelp(), series: map[string]float64{}}
		for _, s := range mf.GetMetric() {
			var names, values []string
			for _, l := range s.GetLabel() {
				names, values = append(names, l.GetName()), append(values, l.GetValue())
			}
			f.labels = names
			f.series[strings.Join(values, " ")] = s.GetGauge().GetValue() + s.GetCounter().GetValue() + float64(s.GetHistogram().GetSampleCount())
		}
		own[mf.GetName()] = f
	}
	return own, others
}

// The dashboards and alerts of users depend on the names, types, labels and descriptions in testdata/kept.txt.
func TestPublishedMetricsAreUnchanged(t *testing.T) {
	m, _, _, _ := newTestMetrics()
	own, _ := gather(t, m)
	text, err := os.ReadFile("testdata/kept.txt")
	if err != nil {
		t.Fatal(err)
	}
	kept := 0
	for line := range strings.Lines(string(text)) {
		kept++
		name, _, _ := strings.Cut(line, "{")
		f := own[name]
		if f == nil {
			t.Errorf("%s is missing", name)
			continue
		}
		if got := fmt.Sprintf("%s{%s} %s %s\n", name, strings.Join(f.labels, ","), f.kind, f.help); got != line {
			t.Errorf("got the metric\n%swant\n%s", got, line)
		}
	}
	if kept == 0 {
		t.Error("testdata/kept.txt is empty")
	}
}

func TestSeriesStartAtZero(t *testing.T) {
	m, _, _, _ := newTestMetrics()
	own, others := gather(t, m)
	// special lists the metrics that have several series from the start, and those that don't start with the value 0.
	special := map[string]struct {
		series []string
		values bool
	}{
		"limpet_build_info":                {nil, true},
		"limpet_connections_limit":         {[]string{""}, true},
		"limpet_registered_bytes_max":      {[]string{"definitions", "workers"}, true},
		"limpet_registered_bytes":          {[]string{"definitions", "workers"}, false},
		"limpet_task_runs":                 {[]string{"held", "parked", "queued"}, false},
		"limpet_workers":                   {[]string{"live", "lost", "suspect"}, false},
		"limpet_workers_lost_total":        {nil, false},
		"limpet_workers_by_status":         {[]string{"drained", "live", "lost", "stopped", "suspect"}, false},
		"limpet_gossip_workers":            {[]string{"alive", "dead", "left"}, false},
		"limpet_probes_total":              {[]string{"alive", "gone", "unsure"}, false},
		"limpet_connections":               {[]string{"no", "yes"}, false},
		"limpet_refusals_total":            {[]string{"BUSY", "CONFLICT", "DENIED", "EXHAUSTED", "EXPIRED", "FENCED", "INVALID", "NOT_FOUND", "STALE", "UNSUPPORTED"}, false},
		"limpet_queue_depth":               {[]string{"SLOTS_FULL other"}, false},
		"limpet_queue_oldest_wait_seconds": {[]string{"SLOTS_FULL other"}, false},
		"limpet_timer_lateness_seconds":    {[]string{"other"}, false},
		"limpet_slots":                     {[]string{"default"}, false},
		"limpet_slots_used":                {[]string{"default"}, false},
		"limpet_limit_used":                {nil, false},
		"limpet_limit_max":                 {nil, true},
		"limpet_pinned_runs":               {nil, false},
		"limpet_lease_changes_total":       {nil, false},
		"limpet_invariant_breaches_total":  {[]string{"I10", "I13", "I2", "I4", "I7"}, false},
		"limpet_assignments_total":         {[]string{"FOLDER_DISK", "LABEL_WEIGHT", "LEAST_LOADED", "OTHER", "OVERFLOW", "PARENT_WORKER", "PINNED", "PIN_MOVED"}, false},
		"limpet_webhook_refusals_total":    {slices.Sorted(slices.Values(WebhookReasons())), false},
		"limpet_event_starts_total":        {[]string{"FILTERED", "FILTER_BROKEN", "KEY_TAKEN", "NO_KEY", "NO_MATCH", "NO_SCOPE", "NO_STICKY_KEY", "NO_WORKER", "OTHER_SCOPE", "STARTED", "UNSERVED", "WITHHELD"}, false},
		"limpet_calls_total":               {[]string{"OK " + testStream, "OK " + testMethod}, false},
		"limpet_call_duration_seconds":     {[]string{"OK " + testMethod}, false},
		"limpet_request_duration_seconds":  {[]string{"200 " + testRoute, "404 unregistered"}, false},

		"limpet_sticky_keys":                    {[]string{"other"}, false},
		"limpet_sticky_key_starts_total":        {[]string{"other away", "other cold", "other warm"}, false},
		"limpet_sticky_key_ends_total":          {nil, false},
		"limpet_sticky_key_free_failures_total": {[]string{"other"}, false},

		"limpet_folder_loads_total":     {[]string{"other kept", "other new"}, false},
		"limpet_folders_given_up_total": {[]string{"other missing", "other moved"}, false},

		"limpet_port_bytes_total":    {[]string{"in", "out"}, false},
		"limpet_port_requests_total": {nil, false},

		"limpet_class_keys":                  {[]string{"other busy", "other idle", "other waiting"}, false},
		"limpet_class_keys_needed":           {[]string{"other"}, false},
		"limpet_class_key_room":              {[]string{"other"}, false},
		"limpet_class_workers":               {[]string{"other"}, false},
		"limpet_class_workers_needed":        {[]string{"other"}, false},
		"limpet_class_resource_capacity":     {[]string{"other"}, false},
		"limpet_class_resource_held":         {[]string{"other"}, false},
		"limpet_class_resource_waiting":      {[]string{"other"}, false},
		"limpet_class_step_duration_seconds": {[]string{"other load", "other save", "other wait"}, false},
		"limpet_unused_steps_total":          {[]string{"other"}, false},
		"limpet_method_calls_total":          {[]string{"other cancelled", "other completed", "other failed"}, false},
		"limpet_method_duration_seconds":     {[]string{"other"}, false},
	}
	for name, f := range own {
		want, found := special[name]
		if !found {
			want.series = []string{""}
		}
		if got := slices.Sorted(maps.Keys(f.series)); want.series != nil && !slices.Equal(got, want.series) {
			t.Errorf("%s has the series %q, want %q", name, got, want.series)
		}
		for labels, value := range f.series {
			if !want.values && value != 0 {
				t.Errorf("%s of %q is %v at the start, want 0", name, labels, value)
			}
		}
	}
	for name := range special {
		if own[name] == nil {
			t.Errorf("there is no %s", name)
		}
	}
	for _, name := range []string{"go_goroutines", "process_resident_memory_bytes"} {
		if !slices.Contains(others, name) {
			t.Errorf("there is no %s", name)
		}
	}
}

func TestLabelValuesAreLimited(t *testing.T) {
	m, call, listen, routes := newTestMetrics()
	const times = 600
	for i := range times {
		call.Ended(codes.Code(i), time.Millisecond)
		listen.Ended(codes.Code(i), time.Millisecond)
		routes.Answered(testRoute, i, time.Millisecond)
		routes.Answered(fmt.Sprintf("GET /made/up/%d", i), http.StatusNotFound, time.Millisecond)
		m.Refused(fsm.Code(i))
		m.EventStart(cause.Start(i))
	}
	own, _ := gather(t, m)
	for _, c := range []struct {
		name, series string
		want         float64
	}{
		{"limpet_calls_total", "OK " + testMethod, 1},
		{"limpet_calls_total", "Unknown " + testMethod, times - 16},
		{"limpet_calls_total", "Unknown " + testStream, times - 16},
		{"limpet_call_duration_seconds", "Unknown " + testMethod, times - 16},
		{"limpet_request_duration_seconds", "200 " + testRoute, 1},
		{"limpet_request_duration_seconds", "other " + testRoute, times - float64(len(measuredHTTPStatuses)) + 1},
		{"limpet_request_duration_seconds", "404 unregistered", times},
	} {
		if got := own[c.name].series[c.series]; got != c.want {
			t.Errorf("%s of %q is %v, want %v", c.name, c.series, got, c.want)
		}
	}
	for name, most := range map[string]int{
		"limpet_calls_total": 2 * 17, "limpet_call_duration_seconds": 17, "limpet_request_duration_seconds": len(measuredHTTPStatuses) + 1,
		"limpet_refusals_total": 10, "limpet_event_starts_total": 12, "limpet_webhook_refusals_total": 12,
	} {
		if n := len(own[name].series); n > most {
			t.Errorf("%s has %d series, want %d at most", name, n, most)
		}
	}
}

func TestRecordingAllocatesNothing(t *testing.T) {
	m, call, _, routes := newTestMetrics()
	note := func() {
		call.Ended(codes.OK, 3*time.Millisecond)
		routes.Answered(testRoute, http.StatusOK, 3*time.Millisecond)
		m.CommitTime.Observe(3 * time.Millisecond)
		m.ApplyTime.Observe(30 * time.Microsecond)
		m.DispatchTime.Observe(3 * time.Millisecond)
		m.Dispatched.Inc()
	}
	if n := testing.AllocsPerRun(100, note); n != 0 {
		t.Errorf("got %v allocations, want 0", n)
	}
}

func BenchmarkEndedCall(b *testing.B) {
	_, call, _, _ := newTestMetrics()
	b.ReportAllocs()
	for b.Loop() {
		call.Ended(codes.OK, 3*time.Millisecond)
	}
}

func TestMetricNamesHaveUnitSuffix(t *testing.T) {
	m, _, _, _ := newTestMetrics()
	own, _ := gather(t, m)
	for name, f := range own {
		suffix := map[string]string{"counter": "_total", "histogram": "_seconds"}[f.kind]
		if !strings.HasSuffix(name, suffix) || f.kind != "counter" && strings.HasSuffix(name, "_total") {
			t.Errorf("%s is a %s", name, f.kind)
		}
	}
}

// The tables in docs/reference/metrics.md must contain all metrics with their labels, and no others.
func TestDocsListEveryMetric(t *testing.T) {
	text, err := os.ReadFile("../../docs/reference/metrics.md")
	if err != nil {
		t.Fatal(err)
	}
	documented := map[string]string{}
	for line := range strings.Lines(string(text)) {
		cell, isRow := strings.CutPrefix(line, "| `limpet_")
		if !isRow {
			continue
		}
		cell, _, _ = strings.Cut("`limpet_"+cell, " |")
		for _, found := range regexp.MustCompile("`(limpet_[a-z_]+)(?:{([a-z_,]+)})?`").FindAllStringSubmatch(cell, -1) {
			labels := strings.Split(found[2], ",")
			slices.Sort(labels)
			documented[found[1]] = strings.Join(labels, ",")
		}
	}
	m, _, _, _ := newTestMetrics()
	own, _ := gather(t, m)
	for name, f := range own {
		if labels, found := documented[name]; !found || labels != strings.Join(f.labels, ",") {
			t.Errorf("docs/reference/metrics.md has no row for `%s{%s}`", name, strings.Join(f.labels, ","))
		}
	}
	for name := range documented {
		if own[name] == nil {
			t.Errorf("docs/reference/metrics.md has a row for %s, but there is no such metric", name)
		}
	}
}

// Each event is recorded three times, and must change only its own series. The limit of the series for failed calls
// counts series, and not calls.
func TestEachEventIsCountedInItsSeries(t *testing.T) {
	m, call, _, routes := newTestMetrics()
	for range maxFailureSeries + 1 {
		call.Ended(codes.Internal, 0)
		routes.Answered(testRoute, http.StatusConflict, 0)
	}
	values := func() map[string]float64 {
		own, _ := gather(t, m)
		all := map[string]float64{}
		for name, f := range own {
			for labels, value := range f.series {
				all[strings.TrimSpace(strings.TrimPrefix(name, "limpet_")+" "+labels)] = value
			}
		}
		return all
	}
	for _, c := range []struct {
		record func()
		series []string
	}{
		{func() { m.Refused(fsm.CodeInvalid) }, []string{"refusals_total INVALID"}},
		{func() { m.Refused(fsm.CodeDenied) }, []string{"refusals_total DENIED"}},
		{func() { m.EventStart(cause.FilterBroken) }, []string{"event_starts_total FILTER_BROKEN"}},
		{func() { m.WebhookRefused("too_old") }, []string{"webhook_refusals_total too_old"}},
		{func() { m.AssignmentSent("PINNED") }, []string{"assignments_total PINNED", "dispatched_total"}},
		{func() { m.AssignmentSent("UNKNOWN") }, []string{"assignments_total OTHER", "dispatched_total"}},
		{func() { call.Ended(codes.NotFound, 0) }, []string{"calls_total NotFound " + testMethod, "call_duration_seconds NotFound " + testMethod}},
		{func() { call.Ended(codes.Unauthenticated, 0) }, []string{"calls_total Unauthenticated " + testMethod, "call_duration_seconds Unauthenticated other"}},
		{func() { routes.Answered(testRoute, http.StatusBadRequest, 0) }, []string{"request_duration_seconds 400 " + testRoute}},
		{func() { m.CommitTime.Observe(0) }, []string{"commit_duration_seconds"}},
		{func() { m.DiskWriteTime.Observe(0) }, []string{"disk_write_duration_seconds"}},
		{func() { m.DispatchTime.Observe(0) }, []string{"dispatch_duration_seconds"}},
	} {
		want := values()
		for range 3 {
			c.record()
			for _, series := range c.series {
				want[series]++
			}
		}
		if diff := cmp.Diff(want, values()); diff != "" {
			t.Errorf("%q (-want +got):\n%s", c.series, diff)
		}
	}
}

// busyNode is a node whose figures all differ, and are multiples of factor.
type busyNode struct {
	idleNode

	factor int64
}

func (n *busyNode) Standing() clusterapi.Standing { return clusterapi.Standing{Term: uint64(n.factor)} }

func (n *busyNode) Load() clusterapi.Load {
	return clusterapi.Load{Refused: 2 * n.factor, Repeats: 3 * n.factor}
}

func (n *busyNode) WorkerGossip() clusterapi.WorkerGossip {
	f := n.factor
	return clusterapi.WorkerGossip{Alive: 4 * f, Dead: 5 * f, Left: 6 * f, Deaths: 7 * f, ProbedAlive: 8 * f, ProbedGone: 9 * f, ProbedUnsure: 10 * f}
}

func (n *busyNode) DiskHealth() clusterapi.DiskHealth {
	f := uint64(n.factor)
	return clusterapi.DiskHealth{Writes: 11 * f, Failures: 12 * f, Stalls: 13 * f}
}

func (n *busyNode) DiskSpace() (free, size uint64) {
	return 14 * uint64(n.factor), 15 * uint64(n.factor)
}

func (n *busyNode) HistoryStats() clusterapi.HistoryStats {
	f := int(n.factor)
	return clusterapi.HistoryStats{Files: 16 * f, Bytes: 17 * n.factor, Waiting: 18 * f, Dropped: 19 * f, Failed: 20 * f, Copied: 24 * f, FailedCopies: 25 * f, UnindexedFiles: 26 * f}
}

func (n *busyNode) Ports() clusterapi.Ports {
	return clusterapi.Ports{CertificateEnds: time.Unix(21*n.factor, 0)}
}

func (n *busyNode) Limits() []fsm.LimitUse {
	return []fsm.LimitUse{{Name: "calls", Node: "n1", Used: 22 * int(n.factor), Max: 23 * int(n.factor)}}
}

func TestEachCollectionReadsTheNodeAgain(t *testing.T) {
	m, node := New("v"), &busyNode{}
	m.AddNodeMetrics(node, netlimit.New(netlimit.Config{}))
	for node.factor = 1; node.factor <= 2; node.factor++ {
		own, _ := gather(t, m)
		for i, series := range []string{
			"elections_total", "saturation_refusals_total", "repeated_commands_total", "gossip_workers alive", "gossip_workers dead", "gossip_workers left",
			"gossip_worker_deaths_total", "probes_total alive", "probes_total gone", "probes_total unsure",
			"disk_writes_total", "disk_write_failures_total", "disk_write_stalls_total", "disk_free_bytes", "disk_size_bytes",
			"history_files", "history_bytes", "history_waiting", "history_dropped_total", "history_write_failures_total",
			"tls_certificate_expiry_seconds", "limit_used calls node", "limit_max calls node",
			"history_copied_total", "history_copy_failures_total", "history_unindexed_files",
		} {
			name, label, _ := strings.Cut(series, " ")
			if got, want := own["limpet_"+name].series[label], float64(int64(i+1)*node.factor); got != want {
				t.Errorf("collection %d: %s is %v, want %v", node.factor, series, got, want)
			}
		}
	}
}

// switchedNode is a node with a single one of the states that metrics show as 0 or 1.
type switchedNode struct {
	idleNode

	on string
}

func (n *switchedNode) Ready() (bool, string) { return n.on == "limpet_ready", "" }

func (n *switchedNode) Load() clusterapi.Load {
	return clusterapi.Load{Leads: n.on == "limpet_leader", Saturated: n.on == "limpet_saturated"}
}

func (n *switchedNode) HistoryStats() clusterapi.HistoryStats {
	return clusterapi.HistoryStats{IsIncomplete: n.on == "limpet_history_incomplete"}
}

func TestStatesOfTheNodeAreZeroOrOne(t *testing.T) {
	m, node := New("v"), &switchedNode{}
	m.AddNodeMetrics(node, netlimit.New(netlimit.Config{}))
	names := []string{"limpet_ready", "limpet_leader", "limpet_saturated", "limpet_history_incomplete"}
	for _, node.on = range names {
		own, _ := gather(t, m)
		for _, name := range names {
			if got, want := own[name].series[""], map[string]float64{node.on: 1}[name]; got != want {
				t.Errorf("only %s applies: %s is %v, want %v", node.on, name, got, want)
			}
		}
	}
}
