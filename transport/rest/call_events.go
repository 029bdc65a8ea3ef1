package rest

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
)

const (
	eventStreamType = "text/event-stream"
	lastEventHeader = "Last-Event-ID"
	// endMark ends the ID of the last event of a finished run.
	endMark = "_end"
)

// eventStream sends the output of a run as server-sent events.
//
// The ID of an event contains the whole position of the reader, so any node can continue the stream: the ID of the run,
// and "_TASK.ATTEMPT.NEXT.ADDEDBY" for each task that has streamed; see [call.OutputCursor]. An EventSource
// reconnects after every end of a stream, until it gets status 204. So the ID also shows whether the reader has the result.
type eventStream struct {
	resumedRun state.RunID               // the run in Last-Event-ID, or empty
	cursors    map[int]call.OutputCursor // by the position of the task in its run
	isAtEnd    bool                      // the position is the last event of a finished run
	// skipsEarlierAttempts is true if the reader wants no text of attempts that are over, unless it has some already.
	skipsEarlierAttempts bool

	run state.RunID
	eventWriter
}

type runEvent struct {
	Run string `json:"run_id"`
	URL string `json:"url"`
}

type chunkEvent struct {
	Task string `json:"task"`
	// Text is empty if a method has streamed Value.
	Text  string          `json:"text"`
	Value json.RawMessage `json:"value,omitempty"`
	// Missing counts the gap between the previous chunk and this one. Those chunks didn't reach the cluster in time.
	Missing int64 `json:"missing,omitempty"`
}

// droppedEvent means that the rest of the text of a task's attempt was dropped at a limit.
type droppedEvent struct {
	Task string `json:"task"`
}

// attemptEvent means that the reader must discard the text of a task. Attempts count from 1.
type attemptEvent struct {
	Task    string `json:"task"`
	Attempt int32  `json:"attempt"`
}

// newEventStream returns a stream that begins after the request's Last-Event-ID, or at the start without this header.
func newEventStream(r *http.Request) (*eventStream, error) {
	e := &eventStream{cursors: map[int]call.OutputCursor{}}
	switch attempt := newQuery(r).text("attempt"); attempt {
	case "latest":
		e.skipsEarlierAttempts = true
	case "":
	default:
		return nil, input.Invalid("attempt", attempt, "must be latest", "omit it to get the text of all attempts")
	}
	id := r.Header.Get(lastEventHeader)
	if id == "" {
		return e, nil
	}
	e.isAtEnd = strings.HasSuffix(id, endMark)
	parts := strings.Split(strings.TrimSuffix(id, endMark), "_")
	run, err := input.ID("run", parts[0])
	e.run, e.resumedRun = state.RunID(run), state.RunID(run)
	isValid := err == nil
	for _, part := range parts[1:] {
		var task int
		var c call.OutputCursor
		_, err = fmt.Sscanf(part, "%d.%d.%d.%d", &task, &c.Attempt, &c.Next, &c.AddedBy)
		isValid = isValid && err == nil && !strings.Contains(part, "-")
		e.cursors[task] = c
	}
	if !isValid || e.position() != id {
		return nil, input.Invalid(lastEventHeader, id, "must be the ID of an event of a call", "omit it to read the stream from its start")
	}
	if named := r.PathValue("run"); named != "" && !strings.EqualFold(named, run) {
		return nil, input.Invalid(lastEventHeader, id, "belongs to another run than the one in the path", "")
	}
	return e, nil
}

// position returns the ID for the event that is sent now.
func (e *eventStream) position() string {
	id, tasks := append(make([]byte, 0, 64), e.run...), make([]int, 0, 4)
	for task := range e.cursors {
		tasks = append(tasks, task)
	}
	slices.Sort(tasks)
	for _, task := range tasks {
		c := e.cursors[task]
		id = strconv.AppendInt(append(id, '_'), int64(task), 10)
		for _, number := range [...]int64{int64(c.Attempt), c.Next, int64(c.AddedBy)} {
			id = strconv.AppendInt(append(id, '.'), number, 10)
		}
	}
	if e.isAtEnd {
		id = append(id, endMark...)
	}
	return string(id)
}

// begin sends the headers, and the event that names the run.
func (e *eventStream) begin(w http.ResponseWriter, run state.RunID) {
	e.run, e.eventWriter = run, newEventWriter(w)
	e.send("run", runEvent{Run: string(run), URL: callsPath + string(run)})
}

// sendOutput sends the chunks that the reader doesn't have yet. With isIdle it also sends a comment, so that proxies
// keep the connection. It reports whether a chunk waits for a missing one.
func (e *eventStream) sendOutput(ctx context.Context, view state.View, run *state.Run, isIdle bool) (isWaiting bool, err error) {
	size := 0 // since the last yield
	for i, id := range run.Tasks {
		t, ok := view.TaskRun(id)
		if !ok {
			continue
		}
		cursor := e.cursors[i]
		if e.skipsEarlierAttempts {
			cursor.SkipEarlierAttempts(view, t)
		}
		for x := range cursor.Read(view, run, id) {
			size += state.MessageCost(len(x.Message))
			if err := cmp.Or(ctx.Err(), cpubudget.YieldIfLarge(ctx, size)); err != nil {
				return false, err
			}
			size %= cpubudget.LargePayload
			e.markAttempt(view, i, t, x.Attempt)
			// Hidden chunks are sent too, because the reader has discarded the previous stream.
			e.cursors[i] = cursor
			if x.IsDropped {
				e.send("dropped", droppedEvent{Task: taskNameOf(view, t)})
				continue
			}
			chunk := chunkEvent{Task: taskNameOf(view, t), Value: x.Message, Missing: cursor.Skipped()}
			if !x.IsJSON {
				chunk.Text, chunk.Value = string(x.Message), nil
			}
			if e.send("chunk", chunk); e.err != nil {
				return false, e.err
			}
		}
		if cursor.IsWaiting() {
			e.markAttempt(view, i, t, cursor.Attempt)
			e.cursors[i], isWaiting = cursor, true
		} else if !call.ContinuesStream(view, t) {
			// The new attempt may stream nothing, for example because it has found a stored result.
			e.markAttempt(view, i, t, t.Attempt)
		}
	}
	if isIdle {
		e.writeComment()
	}
	return isWaiting, e.flush()
}

// markAttempt sends the event "attempt" if the reader has text of task i from before the given attempt.
func (e *eventStream) markAttempt(view state.View, i int, t *state.TaskRun, attempt int32) {
	if sent := e.cursors[i]; attempt > sent.Attempt && sent.Next > 0 {
		e.cursors[i] = call.OutputCursor{Attempt: attempt, AddedBy: sent.AddedBy}
		e.send("attempt", attemptEvent{Task: taskNameOf(view, t), Attempt: attempt + 1})
	}
}

func (e *eventStream) send(name string, data any) { e.writeEvent(name, e.position(), data) }

// eventWriter writes server-sent events. The data of each event is JSON on one line, so users' text can't form events of
// its own.
type eventWriter struct {
	writer        http.ResponseWriter
	control       *http.ResponseController
	deadlineSetAt time.Time
	err           error // first error of a write; later writes do nothing
}

// newEventWriter sets the headers of a stream.
func newEventWriter(w http.ResponseWriter) eventWriter {
	w.Header().Set("Content-Type", eventStreamType)
	w.Header().Set("X-Accel-Buffering", "no") // otherwise nginx would buffer the events
	return eventWriter{writer: w, control: http.NewResponseController(w)}
}

// writeEvent writes an event. Without an ID, readers keep the ID of the previous event.
func (e *eventWriter) writeEvent(name, id string, data any) {
	encoded, err := json.Marshal(data)
	if err != nil && e.err == nil {
		e.err = err
	}
	if id != "" {
		id = "id: " + id + "\n"
	}
	e.write("event: ", name, "\n", id, "data: ", string(encoded), "\n\n")
}

// writeComment makes proxies keep an idle connection.
func (e *eventWriter) writeComment() { e.write(":\n\n") }

func (e *eventWriter) write(parts ...string) {
	if e.err != nil {
		return
	}
	// Moving the deadline costs as much as a short event, so it moves only once a second.
	if time.Since(e.deadlineSetAt) > time.Second {
		e.deadlineSetAt = time.Now()
		_ = e.control.SetWriteDeadline(e.deadlineSetAt.Add(callWriteTimeout))
	}
	_, e.err = io.WriteString(e.writer, strings.Join(parts, ""))
}

func (e *eventWriter) flush() error {
	if e.err == nil {
		e.err = e.control.Flush()
	}
	return e.err
}
