package rest

import (
	"encoding/json"
	"fmt"
	"net/http"
	"time"
)

// eventWriter writes server-sent events. The data of each event is JSON on one line, so users' text can't form events of
// its own.
type eventWriter struct {
	writer  http.ResponseWriter
	control *http.ResponseController
	err     error // first error of a write; later writes do nothing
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
	e.write("event: %s\n%sdata: %s\n\n", name, id, encoded)
}

// writeComment makes proxies keep an idle connection.
func (e *eventWriter) writeComment() { e.write(":\n\n") }

func (e *eventWriter) write(format string, args ...any) {
	if e.err == nil {
		_ = e.control.SetWriteDeadline(time.Now().Add(callWriteTimeout))
		_, e.err = fmt.Fprintf(e.writer, format, args...)
	}
}

func (e *eventWriter) flush() error {
	if e.err == nil {
		e.err = e.control.Flush()
	}
	return e.err
}
