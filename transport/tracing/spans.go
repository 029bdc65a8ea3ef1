package tracing

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"strings"

	commonpb "go.opentelemetry.io/proto/otlp/common/v1"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"

	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/taskevent"
)

const (
	// maxRunSpans is the number of spans of a run after which no further attempts are added. A run can have 50,000 task
	// runs.
	maxRunSpans = 2000
	// maxErrorTextSize limits the error text of an attempt, in bytes. Collectors refuse large messages.
	maxErrorTextSize = 256
	// maxAncestors limits how many ancestors of a run are searched for its trace.
	maxAncestors = 50
)

// traceOrigin describes where the trace of a run began. trace is the ID of the trace.
type traceOrigin struct {
	trace  []byte
	parent []byte // nil if there is no parent span
	// isUnsampled means that the service in which the trace began does not record the trace.
	isUnsampled bool
	// isRemote means that the trace began in another service.
	isRemote bool
}

// runFinder returns a run with its task runs, or nil if the run is unknown.
type runFinder func(id state.RunID) *state.Archived

// traceOriginOf returns the trace that a run belongs to. This is the trace in the run's metadata, or the trace of the parent
// run. A run without either gets its own trace, which has the run's ID.
func traceOriginOf(r *state.Run, find runFinder, depth int) traceOrigin {
	own, ok := parseTraceParent(r.Metadata)
	if r.ParentTaskRun != "" && depth < maxAncestors {
		if parent := find(r.ParentRun); parent != nil {
			above, had := parseTraceParent(parent.Run.Metadata)
			// Children inherit the metadata of their parents. So if both have the same trace context, it belongs to the
			// parent.
			if !ok || (had && string(above.parent) == string(own.parent)) {
				c := traceOriginOf(parent.Run, find, depth+1)
				c.parent = spanID(string(parent.Run.ID), "run", 0)
				for _, t := range parent.Tasks {
					if t.ID == r.ParentTaskRun {
						c.parent = spanID(string(t.ID), "execute", attemptNumberAt(t, r.CreatedWall))
					}
				}
				return c
			}
		}
	}
	if ok {
		return own
	}
	raw, err := hex.DecodeString(strings.ReplaceAll(string(r.ID), "-", ""))
	if err != nil || len(raw) != 16 {
		sum := sha256.Sum256([]byte(r.ID))
		raw = sum[:16]
	}
	return traceOrigin{trace: raw}
}

// parseTraceParent reads the W3C trace context that SDKs store in the metadata of a run.
func parseTraceParent(metadata []byte) (traceOrigin, bool) {
	var m struct {
		Parent any `json:"traceparent"`
	}
	if !strings.Contains(string(metadata), "traceparent") || json.Unmarshal(metadata, &m) != nil {
		return traceOrigin{}, false
	}
	text, _ := m.Parent.(string)
	parts := strings.Split(strings.TrimSpace(text), "-")
	if len(parts) < 4 || len(parts[0]) != 2 || parts[0] == "ff" {
		return traceOrigin{}, false
	}
	trace, bad := hex.DecodeString(parts[1])
	parent, worse := hex.DecodeString(parts[2])
	flags, worst := hex.DecodeString(parts[3])
	if bad != nil || worse != nil || worst != nil || len(trace) != 16 || len(parent) != 8 || len(flags) != 1 || isZero(trace) || isZero(parent) {
		return traceOrigin{}, false
	}
	return traceOrigin{trace, parent, flags[0]&1 == 0, true}, true
}

func isZero(b []byte) bool { return strings.Trim(string(b), "\x00") == "" }

// spanID computes the ID of a span from the ID of its run or task run, the kind of the span and the attempt. So the ID
// is the same on all nodes.
func spanID(of, kind string, attempt int32) []byte {
	sum := sha256.Sum256(fmt.Appendf(nil, "%s/%s/%d", of, kind, attempt))
	sum[0] |= 1 // an ID must not be zero
	return sum[:8]
}

// attempt is one attempt of a task run. Times are in Unix nanoseconds, and 0 for a step that did not happen.
type attempt struct {
	number                                   int32
	workerID                                 string
	queuedAt, assignedAt, startedAt, endedAt int64
	lastEvent                                taskevent.Event
	events                                   []taskevent.Event
}

func attemptsOf(t *state.TaskRun) (out []attempt) {
	for _, e := range t.Events() {
		if e.Kind == taskevent.Omitted {
			continue
		}
		if len(out) == 0 || out[len(out)-1].number != e.Attempt {
			out = append(out, attempt{number: e.Attempt})
		}
		a := &out[len(out)-1]
		switch e.Kind {
		case taskevent.Queued:
			a.queuedAt = e.Wall
		case taskevent.Assigned:
			a.assignedAt, a.workerID = e.Wall, e.Worker
		case taskevent.Started:
			a.startedAt = e.Wall
		case taskevent.Completed, taskevent.Failed, taskevent.Cancelled, taskevent.Skipped, taskevent.Reassigned, taskevent.Evicted:
			a.endedAt, a.lastEvent = e.Wall, e
		case taskevent.Omitted, taskevent.PinMoved, taskevent.Overflowed, taskevent.SlotReleased, taskevent.Retrying, taskevent.Replayed, taskevent.WaitingForBatch, taskevent.BatchFlushed:
			a.events = append(a.events, e)
		}
	}
	return out
}

// attemptNumberAt returns the number of the last attempt that was assigned to a worker by the given time, or 0 if there
// is none.
func attemptNumberAt(t *state.TaskRun, wall int64) int32 {
	found := int32(0)
	for _, a := range attemptsOf(t) {
		if a.assignedAt != 0 && a.assignedAt <= wall {
			found = a.number
		}
	}
	return found
}

// spanBuilder creates the spans of one run.
type spanBuilder struct {
	traceOrigin
	view               state.View
	includesErrorTexts bool
	spans              []*tracepb.Span
}

// spansOf returns the spans of a run. The first is for the whole run. Each attempt of a task has up to three more: the
// wait for a worker, the time until the worker began, and the execution. Error texts of tasks are left out unless
// errorText is true, because tasks may quote their inputs in them.
func spansOf(v state.View, a *state.Archived, find runFinder, errorText bool) []*tracepb.Span {
	m := &spanBuilder{traceOrigin: traceOriginOf(a.Run, find, 0), view: v, includesErrorTexts: errorText && !a.Run.Unrecorded}
	r, name := a.Run, "unknown"
	version, ok := v.Version(r.Version)
	if ok {
		name = version.Name
	}
	run := m.add(spanID(string(r.ID), "run", 0), m.parent, "run "+name, r.CreatedWall, r.FinishedWall,
		stringAttribute("limpet.run.id", string(r.ID)), stringAttribute("limpet.workflow", name), stringAttribute("limpet.run.status", r.Status.String()))
	if a.Pin != nil {
		run.Attributes = append(run.Attributes, stringAttribute("limpet.pin.strategy", a.Pin.Strategy.String()), stringAttribute("limpet.pin.worker", m.workerName(string(a.Pin.Worker))))
	}
	if r.Status == state.Failed {
		run.Status = &tracepb.Status{Code: tracepb.Status_STATUS_CODE_ERROR}
	}
	for _, t := range a.Tasks {
		task := "task"
		if ok && t.Index < len(version.Tasks) {
			task = version.Tasks[t.Index].Name
		}
		for _, x := range attemptsOf(t) {
			if len(m.spans) >= maxRunSpans {
				run.Attributes = append(run.Attributes, stringAttribute("limpet.spans", "cut short"))
				return m.spans
			}
			m.addAttempt(t, x, task, run.GetSpanId())
		}
	}
	return m.spans
}

func (m *spanBuilder) addAttempt(t *state.TaskRun, x attempt, task string, run []byte) {
	var last *tracepb.Span
	part := func(kind string, from, to int64, more ...*commonpb.KeyValue) {
		if from == 0 {
			return
		}
		if to == 0 {
			to = x.endedAt
		}
		last = m.add(spanID(string(t.ID), kind, x.number), run, kind+" "+task, from, to, append(more,
			stringAttribute("limpet.task", task), stringAttribute("limpet.task_run.id", string(t.ID)), intAttribute("limpet.attempt", int64(x.number)))...)
	}
	worker := stringAttribute("limpet.worker", m.workerName(x.workerID))
	part("wait", x.queuedAt, x.assignedAt)
	part("assign", x.assignedAt, x.startedAt, worker)
	part("execute", x.startedAt, 0, worker)
	if last == nil {
		return
	}
	for _, e := range x.events {
		last.Events = append(last.Events, &tracepb.Span_Event{TimeUnixNano: unixNanos(e.Wall), Name: e.Name(), Attributes: []*commonpb.KeyValue{stringAttribute("limpet.worker", m.workerName(e.Worker))}})
	}
	if k := x.lastEvent.Kind; k == taskevent.Failed || (k == taskevent.Reassigned && !x.lastEvent.IsRefusedClaim()) {
		why := x.lastEvent.Cause.String()
		last.Status = &tracepb.Status{Code: tracepb.Status_STATUS_CODE_ERROR, Message: why}
		if m.includesErrorTexts {
			last.Status.Message = strings.ToValidUTF8(refusal.Clip(x.lastEvent.Text, maxErrorTextSize), "?")
		}
		last.Attributes = append(last.Attributes, stringAttribute("limpet.cause", why))
	}
}

func (m *spanBuilder) add(id, parent []byte, name string, from, to int64, attributes ...*commonpb.KeyValue) *tracepb.Span {
	s := &tracepb.Span{
		TraceId: m.trace, SpanId: id, ParentSpanId: parent, Name: strings.ToValidUTF8(name, "?"), Kind: tracepb.Span_SPAN_KIND_INTERNAL,
		StartTimeUnixNano: unixNanos(from), EndTimeUnixNano: unixNanos(max(from, to)), Attributes: attributes,
	}
	m.spans = append(m.spans, s)
	return s
}

// workerName returns the name of a worker, or its ID if the worker is no longer in the state.
func (m *spanBuilder) workerName(id string) string {
	if w, ok := m.view.Worker(state.WorkerID(id)); ok {
		return w.Name
	}
	return id
}

func unixNanos(wall int64) uint64 { return uint64(max(0, wall)) }

func stringAttribute(key, value string) *commonpb.KeyValue {
	return &commonpb.KeyValue{Key: key, Value: &commonpb.AnyValue{Value: &commonpb.AnyValue_StringValue{StringValue: strings.ToValidUTF8(value, "?")}}}
}

func intAttribute(key string, value int64) *commonpb.KeyValue {
	return &commonpb.KeyValue{Key: key, Value: &commonpb.AnyValue{Value: &commonpb.AnyValue_IntValue{IntValue: value}}}
}
