package say_test

import (
	"slices"
	"testing"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/taskevent"
)

// Users must be told which parts of a workflow don't work, for example a cron that never fires.
func TestMissingFeatures(t *testing.T) {
	const crons, filters = "its crons start no runs until all nodes are upgraded", "events start no runs until all nodes are upgraded, because the workflow has filters"
	for _, c := range []struct {
		unserved        string
		crons, filtered bool
		want            []string
	}{
		{say.Unserved(nil, true), false, false, nil},
		{say.Unserved([]string{"concurrency", "an option"}, false), false, false, []string{"cannot run: this version does not support concurrency, an option"}},
		{say.Unserved([]string{"rate limits"}, true), false, false, []string{"cannot run: the cluster supports rate limits only when all nodes are upgraded"}},
		{"", true, false, []string{crons}},
		{"", false, true, []string{filters}},
		{"", true, true, []string{crons, filters}},
	} {
		if got := say.Missing(c.unserved, c.crons, c.filtered); !slices.Equal(got, c.want) {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

func TestTaskEventTexts(t *testing.T) {
	said := map[string]taskevent.Kind{}
	for _, c := range []struct {
		event taskevent.Event
		want  string
	}{
		{taskevent.Event{Kind: taskevent.Omitted, Count: 3}, "3 earlier events were removed"},
		{taskevent.Event{Kind: taskevent.Queued}, "queued for a worker"},
		{taskevent.Event{Kind: taskevent.PinMoved, Worker: "new", Text: "old"}, "the run moved from worker old to worker new"},
		{taskevent.Event{Kind: taskevent.Overflowed, Worker: "other", Text: "pinned"}, "goes to another worker, because worker pinned was not available in time; the run stays pinned to it"},
		{taskevent.Event{Kind: taskevent.Assigned, Worker: "w"}, "assigned to a worker"},
		{taskevent.Event{Kind: taskevent.Started}, "started"},
		{taskevent.Event{Kind: taskevent.SlotReleased}, "released its slots and continues"},
		{taskevent.Event{Kind: taskevent.Completed}, "completed"},
		{taskevent.Event{Kind: taskevent.Failed}, "failed"},
		{taskevent.Event{Kind: taskevent.Cancelled}, "cancelled"},
		{taskevent.Event{Kind: taskevent.Skipped}, "skipped"},
		{taskevent.Event{Kind: taskevent.Retrying}, "waiting to retry"},
		{taskevent.Event{Kind: taskevent.Reassigned}, "taken from its worker"},
		{taskevent.Event{Kind: taskevent.Replayed}, "replayed"},
		{taskevent.Event{Kind: taskevent.WaitingForBatch}, "waiting for its batch"},
		{taskevent.Event{Kind: taskevent.BatchFlushed, Text: "7"}, "sent to a worker in a batch of 7"},
		{taskevent.Event{Kind: taskevent.Evicted, Text: "ttl"}, "left its worker until a step ends: ttl"},
		{taskevent.Event{Kind: taskevent.Evicted + 1}, "unknown event of a newer version"},
	} {
		if got := say.TaskEvent(c.event); got != c.want {
			t.Errorf("%s: got %q, want %q", c.event.Name(), got, c.want)
		}
		said[c.want] = c.event.Kind
	}
	if len(said) != int(taskevent.Evicted)+1 {
		t.Errorf("got texts for %d kinds of events, want %d", len(said)-1, taskevent.Evicted)
	}
}

// The text for the end of an attempt includes the cause, whatever the kind of end. Each cause has its own text.
func TestTaskEventCauses(t *testing.T) {
	causes := map[string]cause.End{}
	for c := cause.EndNone + 1; c.String() != "UNKNOWN"; c++ {
		text := say.TaskEvent(taskevent.Event{Kind: taskevent.Failed, Cause: c})
		if other, had := causes[text]; had || len(text) < len("failed: why") {
			t.Errorf("text for a failure by %s is too short or the same as for %[3]s: %[2]q", c, text, other)
		}
		causes[text] = c
	}
	for _, c := range []struct {
		kind  taskevent.Kind
		cause cause.End
		want  string
	}{
		{taskevent.Failed, cause.ExecutionTimeout, "failed: its execution timeout ended"},
		{taskevent.Cancelled, cause.CancelRequested, "cancelled: on request"},
		{taskevent.Skipped, cause.NotNeeded, "skipped: no other task failed"},
		{taskevent.Reassigned, cause.LeaseLost, "taken from its worker: the worker was lost"},
		{taskevent.Replayed, cause.PinLost, "the run starts again on another worker"},
	} {
		if got := say.TaskEvent(taskevent.Event{Kind: c.kind, Cause: c.cause}); got != c.want {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}

func TestEventStartTexts(t *testing.T) {
	for start, want := range map[cause.Start]string{
		cause.Started:      "started a run",
		cause.Unserved:     "started no run: this version does not support concurrency, batch tasks",
		cause.Filtered:     "started no run: the workflow has filters, which work only when all nodes are upgraded",
		cause.Withheld:     "started no run: a limit of the tenant or the cluster was reached; trigger the workflow again when some runs have finished",
		0:                  "unknown result of a newer version",
		cause.KeyTaken:     "started no run: another run has the same idempotency key",
		cause.NoKey:        "started no run: the idempotency expression of the workflow has no value for this input",
		cause.NoScope:      "started no run: the workflow has filters, and the event has no scope",
		cause.OtherScope:   "started no run: no filter of the workflow has the scope of the event",
		cause.NoMatch:      "started no run: no filter of the workflow matches the event",
		cause.FilterBroken: "a filter of the workflow could not be evaluated",
		cause.Dropped:      "started no run: the workflow was paused",
		cause.NoStickyKey:  "started no run: the event gives the run no valid sticky key",
		cause.NoWorker:     "started no run: the worker in the metadata limpet.worker can't take it",
		cause.NoWorker + 1: "unknown result of a newer version",
	} {
		if got := say.EventStart(start, say.Unserved([]string{"concurrency", "batch tasks"}, false)); got != want {
			t.Errorf("%s: got %q, want %q", start, got, want)
		}
	}
}
