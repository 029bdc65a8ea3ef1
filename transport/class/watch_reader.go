package class

import (
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/cpubudget"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
)

const (
	// maxBatchBytes ends a batch. Its last item can exceed the limit. A full batch counts as expensive work.
	maxBatchBytes = cpubudget.LargePayload
	// maxCalls limits the calls that a watcher follows at a time, and the runs that it searches for them.
	maxCalls = 64
)

// WatchItem is a [limpetv1.WatchItem] whose contents aren't copied for each watcher.
type WatchItem struct {
	Kind   limpetv1.WatchItem_Kind
	Cursor string
	// Value is JSON, and Text is not. Both belong to the state, and must not be changed.
	Value, Text    []byte
	Run            state.RunID
	Method, Status string
	Missing        int64
}

type batch struct {
	items []WatchItem
	size  int
	// awaitsChunk is true if a call's text has a gap; see [call.OutputCursor.IsWaiting].
	awaitsChunk bool
}

func (b *batch) isFull() bool { return b.size >= maxBatchBytes }

// add appends an item, and reports whether there is room for more.
func (b *batch) add(item WatchItem) bool {
	b.items, b.size = append(b.items, item), b.size+state.MessageCost(len(item.Value)+len(item.Text))
	return !b.isFull()
}

// reader is the position of a watcher.
type reader struct {
	key                 state.KeyID
	withCalls, withText bool
	ticket              *auth.Ticket // nil if the watcher may see all methods

	cursor call.KeyCursor
	calls  []*namedCall // the oldest first
}

// namedCall is a call whose start the watcher has got, but not its end.
type namedCall struct {
	run    state.RunID
	task   state.TaskRunID
	method string
	output call.OutputCursor
}

func (c *namedCall) item(kind limpetv1.WatchItem_Kind) WatchItem {
	return WatchItem{Kind: kind, Run: c.run, Method: c.method}
}

// next returns the next items, and moves past them. The order of its steps keeps the order of a call's text, its events
// and its end, and puts the events of a call before the start of the next one.
func (r *reader) next(view state.View) *batch {
	b := &batch{}
	if r.readText(view, b) && r.readEvents(view, b) && r.withCalls {
		r.readEnds(view, b)
		if r.readStarts(view, b) {
			r.readText(view, b)
		}
	}
	return b
}

// readEvents adds the events after the cursor, or a reset. It returns false if the batch is full.
func (r *reader) readEvents(view state.View, b *batch) bool {
	last := call.CursorOfState(view, r.key)
	isValid := r.cursor.Precedes(last)
	after := r.cursor.Index
	r.cursor = last // also without news: a cursor that fits any stream would hide the end of the key's stream
	if isValid && after == last.Index {
		return true
	}
	topic, ok := view.Topic(state.KeyTopicID(r.key))
	if !isValid || !ok || after < topic.Removed {
		return b.add(WatchItem{Kind: limpetv1.WatchItem_RESET, Cursor: last.String()})
	}
	for event := range view.Messages(topic, after) {
		r.cursor.Index = event.Index
		if !b.add(WatchItem{Kind: limpetv1.WatchItem_EVENT, Cursor: r.cursor.String(), Value: event.Message}) {
			return false
		}
	}
	return true
}

// readText adds the new attempts and chunks of the named calls. It returns false if the batch is full.
func (r *reader) readText(view state.View, b *batch) bool {
	for _, c := range r.calls {
		t, ok := view.TaskRun(c.task)
		if !ok {
			continue
		}
		if t.Attempt > c.output.Attempt {
			c.output = call.OutputCursor{Attempt: t.Attempt}
			b.add(c.item(limpetv1.WatchItem_CALL))
		}
		if !r.withText {
			continue
		}
		for chunk := range c.output.Read(view, view.MustRun(c.run), c.task) {
			item := c.item(limpetv1.WatchItem_CHUNK)
			if item.Missing, item.Text = c.output.Skipped(), chunk.Message; chunk.IsJSON {
				item.Value, item.Text = chunk.Message, nil
			}
			if !b.add(item) {
				return false
			}
		}
		b.awaitsChunk = b.awaitsChunk || c.output.IsWaiting()
	}
	return true
}

func (r *reader) readEnds(view state.View, b *batch) {
	r.calls = slices.DeleteFunc(r.calls, func(c *namedCall) bool {
		run, exists := view.Run(c.run)
		if exists && !run.Status.Final() {
			return false
		}
		item := c.item(limpetv1.WatchItem_END)
		if exists {
			item.Status = run.Status.Simple().String()
		}
		b.add(item)
		return true
	})
}

// readStarts names the calls that workers have got, and reports whether there are new ones.
func (r *reader) readStarts(view state.View, b *batch) bool {
	before, searched := len(r.calls), 0
	for run := range view.KeyRuns(r.key, state.KeyStaying) {
		if searched++; searched > maxCalls || len(r.calls) == maxCalls {
			break
		}
		t := view.MustTaskRun(run.Tasks[0])
		if !t.Status.Held() || slices.ContainsFunc(r.calls, func(c *namedCall) bool { return c.run == run.ID }) {
			continue
		}
		if method, ok := MethodOf(view, run); ok && (r.ticket == nil || r.ticket.HasMethod(method)) {
			c := &namedCall{run: run.ID, task: t.ID, method: method, output: call.OutputCursor{Attempt: t.Attempt}}
			r.calls = append(r.calls, c)
			b.add(c.item(limpetv1.WatchItem_CALL))
		}
	}
	return len(r.calls) > before
}
