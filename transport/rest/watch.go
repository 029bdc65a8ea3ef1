package rest

import (
	"encoding/json"
	"net/http"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/class"
)

const (
	watchRoute     = "GET /api/v1/watch/{class}/{key}"
	watchRouteHint = "use GET /api/v1/watch/CLASS/KEY with an escaped key"
)

// keyWatcher is the answer to a watcher. Its method serve must be called.
type keyWatcher struct {
	*server
	watcher *class.Watcher
	claims  *auth.Claims
}

type cursorEvent struct {
	Cursor string `json:"cursor"`
}

// watchedCallEvent is the data of the events call, chunk and end.
type watchedCallEvent struct {
	Run     state.RunID     `json:"run_id"`
	Method  string          `json:"method"`
	Text    *string         `json:"text,omitempty"`
	Value   json.RawMessage `json:"value,omitempty"`
	Missing int64           `json:"missing,omitempty"`
	Status  string          `json:"status,omitempty"`
}

// watchKey streams the events and the calls of a key.
func (s *server) watchKey(r *http.Request, _ state.TenantID) (any, error) {
	q := newQuery(r)
	req := class.WatchRequest{
		Class: r.PathValue("class"), Key: r.PathValue("key"), After: q.text("after"), AfterField: "after", WithCalls: true, WithText: q.flag("text", false),
	}
	if q.err != nil {
		return nil, q.err
	}
	if id := r.Header.Get(lastEventHeader); id != "" { // an EventSource reconnects with its first URL
		req.After, req.AfterField = id, lastEventHeader
	}
	claims, _ := auth.FromContext(r.Context()) // handlers are never called without claims
	watcher, err := s.watchers.Open(r.Context(), claims, req)
	if err != nil {
		return nil, err
	}
	return &keyWatcher{s, watcher, claims}, nil
}

// serve sends events until the reader leaves, or this node can't continue. The reader then resumes at any node.
func (k *keyWatcher) serve(w http.ResponseWriter, r *http.Request) {
	e := newEventWriter(w)
	_ = e.control.SetReadDeadline(time.Time{}) // otherwise the timeout of the port would end the stream
	_ = k.watcher.Run(r.Context(), func(items []class.WatchItem) error {
		if r.Method == http.MethodHead {
			return http.ErrBodyNotAllowed
		}
		if err := k.Verifier.CheckValid(k.claims); err != nil {
			return err
		}
		for i := range items {
			e.writeItem(&items[i])
		}
		if len(items) == 0 {
			e.writeComment()
		}
		return e.flush()
	})
}

func (e *eventWriter) writeItem(x *class.WatchItem) {
	if x.Kind == limpetv1.WatchItem_EVENT { // it has no name, so that onmessage gets it; stored events are on one line
		e.write("id: %s\ndata: %s\n\n", x.Cursor, x.Value)
		return
	}
	if x.Kind == limpetv1.WatchItem_START {
		e.write("retry: 1000\n") // an EventSource would otherwise wait 3 to 5 seconds before it reconnects
	}
	name := strings.ToLower(x.Kind.String())
	if x.Cursor != "" {
		e.writeEvent(name, x.Cursor, cursorEvent{x.Cursor})
		return
	}
	data := watchedCallEvent{Run: x.Run, Method: x.Method, Value: x.Value, Missing: x.Missing, Status: x.Status}
	if x.Kind == limpetv1.WatchItem_CHUNK {
		data.Text = new(string(x.Text))
	}
	e.writeEvent(name, "", data)
}
