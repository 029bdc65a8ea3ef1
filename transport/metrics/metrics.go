// Package metrics collects the metrics that a node provides to Prometheus. DESIGN.md describes how it works.
package metrics

import (
	"net/http"
	"runtime"
	"strings"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// Metrics contains the metrics of one node. It is safe for concurrent use.
type Metrics struct {
	registry *prometheus.Registry
	factory  promauto.Factory
	pages    pageCache
	node     Node // nil until the metrics of the node are added

	// Sessions is the number of open worker streams.
	Sessions prometheus.Gauge
	// Watchers is the number of open streams that watch a key.
	Watchers prometheus.Gauge
	// BrowserConnections has the connections to the port for browsers, or nil while the port is off.
	BrowserConnections atomic.Pointer[netlimit.Pool]
	// Ports counts the requests for the ports of instances.
	Ports *Ports
	// Dispatched counts the assignments that were sent to workers, including repetitions.
	Dispatched prometheus.Counter
	// Batches counts the batches of task runs that were sent to workers.
	Batches prometheus.Counter
	// Cancels counts the cancellations of task runs that were sent to workers.
	Cancels prometheus.Counter
	// Results counts the results of finished runs that were sent to subscribers.
	Results prometheus.Counter
	// IgnoredReports counts the reports of workers that were ignored because their attempt had already ended. The workers got
	// the status OK.
	IgnoredReports prometheus.Counter
	// Oversized counts messages and payloads that exceeded their size limit.
	Oversized prometheus.Counter
	// LastBackupTime is the Unix time of the newest scheduled backup. BackupFailures counts the scheduled backups that
	// failed.
	LastBackupTime prometheus.Gauge
	BackupFailures prometheus.Counter

	// CommitTime and ApplyTime measure how long it takes to commit a log entry and to apply it. DispatchTime measures
	// the time from the assignment of a task run until the node has sent it to the worker.
	CommitTime, ApplyTime, DispatchTime clusterapi.Observer
	// DiskWriteTime measures how long this node takes for a write to its Raft log.
	DiskWriteTime clusterapi.Observer

	refusals      [fsm.CodeExpired + 1]prometheus.Counter
	eventStarts   [cause.NoWorker + 1]prometheus.Counter
	assignments   map[string]prometheus.Counter // by the scheduler's reason for the choice of the worker
	webhooks      map[string]prometheus.Counter // requests to webhooks that were answered with an error, by reason
	stateObserver *stateObserver
	keys          *keyCounters
	methods       *methodSeries

	hasCaughtUp   atomic.Bool  // whether the node has applied the entries from before its start
	failureSeries atomic.Int64 // number of series for failed calls so far: see maxFailureSeries

	calls                 *prometheus.CounterVec
	callTime, requestTime *prometheus.HistogramVec
}

// New returns metrics with the value 0. Only the build info is set: it contains the version of the program.
func New(version string) *Metrics {
	r := prometheus.NewRegistry()
	m := &Metrics{registry: r, factory: promauto.With(r), pages: pageCache{gather: r.Gather}}
	m.factory.NewGauge(prometheus.GaugeOpts{
		Name: "limpet_build_info", Help: "Version of the node and of Go, as labels; always 1.",
		ConstLabels: prometheus.Labels{"go_version": runtime.Version(), "version": strings.ToValidUTF8(version, "?")},
	}).Set(1)
	m.Sessions = m.factory.NewGauge(prometheus.GaugeOpts{Name: "limpet_sessions", Help: "Open streams of workers."})
	m.Watchers = m.factory.NewGauge(prometheus.GaugeOpts{Name: "limpet_watchers", Help: "Open streams that watch a key."})
	m.factory.NewGaugeFunc(prometheus.GaugeOpts{Name: "limpet_browser_connections", Help: "Open connections to the port for browsers."}, func() float64 {
		if pool := m.BrowserConnections.Load(); pool != nil {
			return float64(pool.Counts().Open)
		}
		return 0
	})
	m.Ports = m.newPorts()
	m.Dispatched = m.newCounter("limpet_dispatched_total", "Task runs sent to workers, including repetitions.")
	m.Batches = m.newCounter("limpet_batches_total", "Batches of task runs sent to workers.")
	m.Cancels = m.newCounter("limpet_cancels_total", "Cancellations of task runs sent to workers.")
	m.Results = m.newCounter("limpet_results_total", "Results of runs sent to subscribers.")
	m.IgnoredReports = m.newCounter("limpet_fenced_reports_total", "Late reports about attempts that had already ended.")
	m.Oversized = m.newCounter("limpet_oversized_total", "Inputs and outputs that were too large.")

	m.LastBackupTime = m.factory.NewGauge(prometheus.GaugeOpts{
		Name: "limpet_backup_timestamp_seconds", Help: "Unix time of the latest backup in this node's backup-dir; 0 if there is none.",
	})
	m.BackupFailures = m.newCounter("limpet_backup_failures_total", "Failed scheduled backups.")

	refusals := m.newCounterVec("limpet_refusals_total", "Rejected requests by code.", "code")
	for code := fsm.CodeInvalid; code <= fsm.CodeExpired; code++ {
		m.refusals[code] = refusals.WithLabelValues(code.String())
	}
	starts := m.newCounterVec("limpet_event_starts_total", "Workflows triggered by events, by outcome: STARTED, or the reason why no run started.", "outcome")
	for outcome := cause.Started; outcome <= cause.NoWorker; outcome++ {
		if outcome != cause.Dropped { // only schedules have this outcome
			m.eventStarts[outcome] = starts.WithLabelValues(outcome.String())
		}
	}

	webhooks := m.newCounterVec("limpet_webhook_refusals_total", "Rejected calls of webhooks by reason.", "reason")
	m.webhooks = map[string]prometheus.Counter{}
	for _, reason := range WebhookReasons() {
		m.webhooks[reason] = webhooks.WithLabelValues(reason)
	}

	assignments := m.newCounterVec("limpet_assignments_total", "Task runs sent to workers, including repetitions, by the reason for choosing the worker.", "reason")
	m.assignments = map[string]prometheus.Counter{}
	for _, reason := range AssignmentReasons() {
		m.assignments[reason] = assignments.WithLabelValues(reason)
	}
	m.stateObserver, m.keys = m.newStateObserver(), m.newKeyCounters()
	m.methods = m.newMethodSeries()

	m.CommitTime = m.newDurationHistogram("limpet_commit_duration_seconds", "Time until most nodes have stored a log entry and the leader has applied it, measured on the leader.",
		.0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 10)
	m.DiskWriteTime = m.newDurationHistogram("limpet_disk_write_duration_seconds", "Duration of this node's writes to the Raft log, including the sync.",
		.0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 10)
	applyTime := m.newDurationHistogram("limpet_apply_duration_seconds", "Time to apply a log entry; it is shorter on the leader, which computes the new state before.",
		.00001, .00005, .0001, .0005, .001, .005, .01, .05, .1, .5, 1)
	m.ApplyTime = func(took time.Duration) {
		if m.hasCaughtUp.Load() {
			applyTime(took)
		}
	}
	m.DispatchTime = m.newDurationHistogram("limpet_dispatch_duration_seconds", "Time from the assignment of a task run until the node has sent it to the worker.",
		.0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 10, 60)

	m.calls = m.newCounterVec("limpet_calls_total", "Finished gRPC calls by method and code.", "code", "method")
	m.callTime = m.newDurationHistograms("limpet_call_duration_seconds", "Duration of gRPC calls, except streams.", "method")
	m.requestTime = m.newDurationHistograms("limpet_request_duration_seconds", "Duration of HTTP requests.", "route")
	return m
}

func (m *Metrics) newCounter(name, help string) prometheus.Counter {
	return m.factory.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
}

func (m *Metrics) newCounterVec(name, help string, labels ...string) *prometheus.CounterVec {
	return m.factory.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
}

// newDurationHistogram creates a histogram of durations, in seconds.
func (m *Metrics) newDurationHistogram(name, help string, buckets ...float64) clusterapi.Observer {
	h := m.factory.NewHistogram(histogramOpts(name, help, buckets))
	return func(took time.Duration) { h.Observe(took.Seconds()) }
}

// newDurationHistograms creates histograms for the durations of requests, by status code and another label.
func (m *Metrics) newDurationHistograms(name, help, label string) *prometheus.HistogramVec {
	return m.factory.NewHistogramVec(histogramOpts(name, help, []float64{.001, .0025, .005, .01, .025, .1, .5, 2.5, 10}), []string{"code", label})
}

// histogramOpts configures both types of buckets: the given ones, and finer native buckets for Prometheus servers that
// support them.
func histogramOpts(name, help string, buckets []float64) prometheus.HistogramOpts {
	const (
		growth = 1.1 // ratio between the limits of a fine bucket
		most   = 100 // maximum number of fine buckets; if there would be more, Prometheus makes them larger
	)
	return prometheus.HistogramOpts{
		Name: name, Help: help, Buckets: buckets,
		NativeHistogramBucketFactor: growth, NativeHistogramMaxBucketNumber: most,
	}
}

// Refused counts a refused command or request, by the code of the refusal.
func (m *Metrics) Refused(code fsm.Code) {
	if int(code) < len(m.refusals) && m.refusals[code] != nil {
		m.refusals[code].Inc()
	}
}

// EventStart counts the outcome of an event for one of the workflows that it triggers.
func (m *Metrics) EventStart(outcome cause.Start) {
	if int(outcome) < len(m.eventStarts) && m.eventStarts[outcome] != nil {
		m.eventStarts[outcome].Inc()
	}
}

// WebhookReasons lists the reasons why a node answers a request to a webhook with an error.
func WebhookReasons() []string {
	return strings.Fields("too_many unknown too_large proof_missing proof_malformed proof_wrong too_old too_new sealed body no_event not_taken")
}

// WebhookRefused counts a request to a webhook that was answered with an error. reason is one of [WebhookReasons].
func (m *Metrics) WebhookRefused(reason string) {
	if c, ok := m.webhooks[reason]; ok {
		c.Inc()
	}
}

// otherReason is the label for reasons of the scheduler that have no series of their own.
const otherReason = "OTHER"

// AssignmentReasons lists the scheduler's reasons for the choice of a worker.
func AssignmentReasons() []string {
	return []string{"PINNED", "PIN_MOVED", "OVERFLOW", "PARENT_WORKER", "FOLDER_DISK", "LABEL_WEIGHT", "LEAST_LOADED", otherReason}
}

// AssignmentSent counts an assignment that was sent to its worker. reason is the scheduler's reason for the choice of
// this worker.
func (m *Metrics) AssignmentSent(reason string) {
	m.Dispatched.Inc()
	c, ok := m.assignments[reason]
	if !ok {
		c = m.assignments[otherReason]
	}
	c.Inc()
}

// Handler returns a handler that collects all metrics at each request, including Go runtime and process metrics. This
// takes about 20 ms of processor time, so ports that others can reach serve [Metrics.Page] instead.
func (m *Metrics) Handler() http.Handler {
	return promhttp.HandlerFor(m.registry, promhttp.HandlerOpts{})
}
