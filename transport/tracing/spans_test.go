package tracing

import (
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"testing"

	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/label"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/taskevent"
)

// formatSpans formats spans with all their data except IDs.
func formatSpans(spans []*tracepb.Span) (out []string) {
	for _, s := range spans {
		var text strings.Builder
		fmt.Fprintf(&text, "%s %d-%d", s.GetName(), s.GetStartTimeUnixNano(), s.GetEndTimeUnixNano())
		for _, a := range s.GetAttributes() {
			fmt.Fprintf(&text, " %s=%s", strings.TrimPrefix(a.GetKey(), "limpet."), a.GetValue().GetStringValue())
			if a.GetKey() == "limpet.attempt" {
				fmt.Fprint(&text, a.GetValue().GetIntValue())
			}
		}
		for _, e := range s.GetEvents() {
			fmt.Fprintf(&text, ", %s at %d on %s", e.GetName(), e.GetTimeUnixNano(), e.GetAttributes()[0].GetValue().GetStringValue())
		}
		if s.GetStatus().GetCode() == tracepb.Status_STATUS_CODE_ERROR {
			text.WriteString(", error " + s.GetStatus().GetMessage())
		}
		out = append(out, text.String())
	}
	return out
}

func TestSpansOfAttempts(t *testing.T) {
	run := &state.Run{ID: "r", Status: state.Failed, CreatedWall: 10, FinishedWall: 99}
	retried := &state.TaskRun{
		ID: "t", Attempt: 1, Status: state.Completed, Worker: "w2", QueuedWall: 40, AssignedWall: 41, StartedWall: 43, FinishedWall: 50,
		Past: taskevent.List{
			{Kind: taskevent.Omitted, Count: 2},
			{Kind: taskevent.Queued, Wall: 11},
			{Kind: taskevent.Assigned, Wall: 12, Worker: "w1"},
			{Kind: taskevent.Started, Wall: 14, Worker: "w1"},
			{Kind: taskevent.SlotReleased, Wall: 15, Worker: "w1"},
			{Kind: taskevent.Failed, Wall: 20, Cause: cause.TaskFailed, Text: strings.Repeat("x", maxErrorTextSize) + "y"},
			{Kind: taskevent.Retrying, Wall: 20},
		},
	}
	never := &state.TaskRun{ID: "u", Status: state.Cancelled, QueuedWall: 60, FinishedWall: 70}
	lost := &state.TaskRun{ID: "v", Status: state.Cancelled, QueuedWall: 80, AssignedWall: 82, Worker: "w1", FinishedWall: 85}
	archived := &state.Archived{Run: run, Tasks: []*state.TaskRun{retried, never, lost}, Pin: &state.Pin{Worker: "w1", Strategy: definition.StrategyHard}}
	got := formatSpans(spansOf(fsm.NewMachine().View(), archived, nil, false))
	want := []string{
		"run unknown 10-99 run.id=r workflow=unknown run.status=FAILED pin.strategy=HARD pin.worker=w1, error ",
		"wait task 11-12 task=task task_run.id=t attempt=0",
		"assign task 12-14 worker=w1 task=task task_run.id=t attempt=0",
		"execute task 14-20 worker=w1 task=task task_run.id=t attempt=0 cause=TASK_FAILED, SLOT_RELEASED at 15 on w1, RETRYING at 20 on , error TASK_FAILED",
		"wait task 40-41 task=task task_run.id=t attempt=1",
		"assign task 41-43 worker=w2 task=task task_run.id=t attempt=1",
		"execute task 43-50 worker=w2 task=task task_run.id=t attempt=1",
		"wait task 60-70 task=task task_run.id=u attempt=0",
		"wait task 80-82 task=task task_run.id=v attempt=0",
		"assign task 82-85 worker=w1 task=task task_run.id=v attempt=0",
	}
	if !slices.Equal(got, want) {
		t.Errorf("the spans are\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
	archived.Tasks = slices.Repeat([]*state.TaskRun{never}, maxRunSpans)
	if got := formatSpans(spansOf(fsm.NewMachine().View(), archived, nil, false)); len(got) != maxRunSpans || !strings.Contains(got[0], " spans=cut short") {
		t.Errorf("a run of many tasks has %d spans: %s", len(got), got[0])
	}
	if archived.Tasks = archived.Tasks[1:]; strings.Contains(formatSpans(spansOf(fsm.NewMachine().View(), archived, nil, false))[0], "cut short") {
		t.Error("a run whose spans all fit is cut short")
	}
}

func TestOnlyARefusedClaimIsNoErrorAmongReassignments(t *testing.T) {
	for why, isError := range map[cause.End]bool{cause.NoRoom: false, cause.LeaseLost: true} {
		task := &state.TaskRun{ID: "t", Attempt: 1, Status: state.Cancelled, QueuedWall: 20, FinishedWall: 30, Past: taskevent.List{
			{Kind: taskevent.Assigned, Wall: 12, Worker: "w1"}, {Kind: taskevent.Reassigned, Wall: 20, Cause: why},
		}}
		archived := &state.Archived{Run: &state.Run{ID: "r", Status: state.Cancelled}, Tasks: []*state.TaskRun{task}}
		if got := formatSpans(spansOf(fsm.NewMachine().View(), archived, nil, false))[1]; strings.Contains(got, "error") != isError {
			t.Errorf("an attempt that ends with %s has the span %q", why, got)
		}
	}
}

// In an earlier build, traces contained the first 256 bytes of the error text of a failed task. In many companies,
// everybody can read the traces.
func TestTracesContainNoUserData(t *testing.T) {
	const secret = "4111-1111-1111-1111"
	why := cause.Because(cause.Verbatim, secret)
	metadata := fmt.Sprintf(`{"card":%q,"traceparent":"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01","tracestate":%[1]q}`, secret)
	for name, put := range map[string]func(*state.Run, *state.TaskRun){
		"the input of the run":    func(r *state.Run, _ *state.TaskRun) { r.Input = []byte(secret) },
		"the metadata of the run": func(r *state.Run, _ *state.TaskRun) { r.Metadata = []byte(metadata) },
		"the labels that the run asks for": func(r *state.Run, _ *state.TaskRun) {
			r.Labels = []state.LabelWish{{Label: label.Label{Key: secret, Text: secret}}}
		},
		"the key of the child":             func(r *state.Run, _ *state.TaskRun) { r.ChildKey = secret },
		"the idempotency key":              func(r *state.Run, _ *state.TaskRun) { r.Key = secret },
		"the key of the event":             func(r *state.Run, _ *state.TaskRun) { r.EventKey = secret },
		"the payload of the filter":        func(r *state.Run, _ *state.TaskRun) { r.FilterPayload = []byte(secret) },
		"the output of a task":             func(_ *state.Run, x *state.TaskRun) { x.Output = []byte(secret) },
		"the error of a task":              func(_ *state.Run, x *state.TaskRun) { x.Error = secret },
		"the reason of the cluster":        func(_ *state.Run, x *state.TaskRun) { x.Why = &why },
		"the error of an earlier attempt":  func(_ *state.Run, x *state.TaskRun) { x.Past[2].Text = secret },
		"the reason of an earlier attempt": func(_ *state.Run, x *state.TaskRun) { x.Past[2].Why = &why },
	} {
		for _, status := range []state.Status{state.Failed, state.Cancelled, state.Completed} {
			r := &state.Run{ID: "r", Status: status, CreatedWall: 1, FinishedWall: 9}
			x := &state.TaskRun{
				ID: "t", Attempt: 1, Status: status, Cause: cause.TaskFailed, Worker: "w", QueuedWall: 5, AssignedWall: 6, StartedWall: 7, FinishedWall: 8,
				Past: taskevent.List{{Kind: taskevent.Queued, Wall: 1}, {Kind: taskevent.Assigned, Wall: 2, Worker: "w"}, {Kind: taskevent.Failed, Wall: 3, Cause: cause.TaskFailed}, {Kind: taskevent.Retrying, Wall: 3}},
			}
			put(r, x)
			spans := spansOf(fsm.NewMachine().View(), &state.Archived{Run: r, Tasks: []*state.TaskRun{x}}, nil, false)
			if text := fmt.Sprint(spans); len(spans) != 6 || strings.Contains(text, secret) {
				t.Errorf("%s run: %s is in its %d spans: %s", status, name, len(spans), text)
			}
		}
	}
}

func TestErrorTextSetting(t *testing.T) {
	x := &state.TaskRun{ID: "t", Status: state.Failed, Cause: cause.TaskFailed, Error: strings.Repeat("x", maxErrorTextSize) + "y", QueuedWall: 5, AssignedWall: 6, StartedWall: 7, FinishedWall: 8}
	spans := spansOf(fsm.NewMachine().View(), &state.Archived{Run: &state.Run{ID: "r", Status: state.Failed}, Tasks: []*state.TaskRun{x}}, nil, true)
	if got, want := spans[len(spans)-1].GetStatus().GetMessage(), strings.Repeat("x", maxErrorTextSize)+"..."; got != want {
		t.Errorf("the error is %q, want %q", got, want)
	}
}

// The parent of a child run's span is the attempt that was running when the child was created.
func TestParentSpanOfChildRun(t *testing.T) {
	const theirs = `{"traceparent":"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"}`
	const other = `{"traceparent":"00-0af7651916cd43dd8448eb211c80319d-b7ad6b7169203332-01"}`
	parent := &state.Archived{Run: &state.Run{ID: "p"}, Tasks: []*state.TaskRun{{ID: "other", AssignedWall: 1}, {
		ID: "t", Attempt: 1, QueuedWall: 30, AssignedWall: 31, Past: taskevent.List{{Kind: taskevent.Queued, Wall: 10}, {Kind: taskevent.Assigned, Wall: 11}, {Kind: taskevent.Failed, Wall: 20}},
	}}}
	find := func(id state.RunID) *state.Archived {
		if id == "p" {
			return parent
		}
		return nil
	}
	first, second, run := spanID("t", "execute", 0), spanID("t", "execute", 1), spanID("p", "run", 0)
	for _, c := range []struct {
		name          string
		child         state.Run
		above         string
		parent, trace string
	}{
		{"in the first", state.Run{ParentRun: "p", ParentTaskRun: "t", CreatedWall: 30}, "", string(first), ""},
		{"in the second", state.Run{ParentRun: "p", ParentTaskRun: "t", CreatedWall: 31}, "", string(second), ""},
		{"by a task that is gone", state.Run{ParentRun: "p", ParentTaskRun: "gone", CreatedWall: 31}, "", string(run), ""},
		{"by a run that is gone", state.Run{ID: "c", ParentRun: "gone", ParentTaskRun: "t"}, "", "", "2e7d2c03a9507ae265ecf5b5356885a5"},
		{"with the metadata of its parent", state.Run{ParentRun: "p", ParentTaskRun: "t", CreatedWall: 31, Metadata: []byte(theirs)}, theirs, string(second), "0af7651916cd43dd8448eb211c80319c"},
		{"with a trace of its own", state.Run{ParentRun: "p", ParentTaskRun: "t", CreatedWall: 31, Metadata: []byte(other)}, theirs, "\xb7\xad\x6b\x71\x69\x20\x33\x32", "0af7651916cd43dd8448eb211c80319d"},
	} {
		parent.Run.Metadata = []byte(c.above)
		if c.trace == "" {
			c.trace = hex.EncodeToString(traceOriginOf(parent.Run, find, 0).trace)
		}
		if got := traceOriginOf(&c.child, find, 0); string(got.parent) != c.parent || hex.EncodeToString(got.trace) != c.trace {
			t.Errorf("a child that was started %s has the parent span %x in trace %x, want %x in %s", c.name, got.parent, got.trace, c.parent, c.trace)
		}
	}
}
