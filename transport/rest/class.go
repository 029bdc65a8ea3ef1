package rest

import (
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/internal/text/storedjson"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/class"
)

const (
	// statePath is followed by the name of a stored class.
	statePath       = "/api/v1/state/"
	stateRoutesHint = "use GET /api/v1/state/CLASS/KEY with an escaped key, /api/v1/state/CLASS?key=KEY for any key, or /api/v1/state/CLASS for a list"
)

type storedKeyAnswer struct {
	storedjson.Key

	Cursor string `json:"cursor"`
}

type storedKeyList struct {
	Rows []storedjson.Key `json:"rows"`
	Next string           `json:"next,omitempty"`
}

func (s *server) getState(r *http.Request, tenant state.TenantID) (any, error) {
	return s.describeStoredKey(r, tenant, r.PathValue("key"))
}

func (s *server) describeStoredKey(r *http.Request, tenant state.TenantID, key string) (any, error) {
	className := r.PathValue("class")
	if r.URL.Query().Has("list") {
		return s.readList(r, className, key)
	}
	s.warnOfUnusedParameters(r, "list", "start", "last", "limit")
	k, cursor, err := class.StoredKey(r.Context(), s.calls, tenant, className, key)
	if err != nil {
		return nil, err
	}
	if k != nil {
		return storedKeyAnswer{storedjson.Describe(k, true), cursor.String()}, cpubudget.YieldIfLarge(r.Context(), int(k.GetBytes()))
	}
	hint := "a key is stored when a call changes its state or sets a timer; GET " + statePath + "CLASS lists the stored keys"
	if view := s.Backend.View(); !view.HasStoredKeys(tenant, class.StoredClassName(view, tenant, className)) {
		hint = "the class has no stored keys at all; check its name and its namespace, and that it is a stored class"
	}
	return nil, apierror.NotFound("key", className+"/"+key, "nothing is stored for this key", hint)
}

// warnOfUnusedParameters warns of each of the parameters names in a request that lacks the parameter missing.
func (s *server) warnOfUnusedParameters(r *http.Request, missing string, names ...string) {
	for _, name := range names {
		if r.URL.Query().Has(name) {
			s.calls.Warn(r.Context(), "the parameter "+name+" has no effect without the parameter "+missing)
		}
	}
}

// readList returns a page of a stored list.
func (s *server) readList(r *http.Request, className, key string) (any, error) {
	q := newQuery(r)
	req := &limpetv1.ReadListRequest{
		Space: className, Key: key, List: q.text("list"), Start: int64(q.number("start", 0, 0, math.MaxInt)),
		Limit: int32(q.number("limit", 0, 1, limpetv1.MaxPageItems)),
	}
	if req.Last = q.values.Has("last"); req.GetLast() {
		if q.values.Has("start") || q.values.Has("limit") {
			return nil, input.Invalid("last", q.text("last"), "can't be combined with start or limit", "")
		}
		req.Limit = int32(q.number("last", 0, 1, limpetv1.MaxPageItems))
	}
	if q.err != nil {
		return nil, q.err
	}
	page, err := class.ReadList(r.Context(), s.calls, req)
	if err != nil {
		return nil, err
	}
	return storedjson.DescribePage(page), cpubudget.YieldIfLarge(r.Context(), proto.Size(page))
}

// listStates returns a page of the stored keys of a class. With the parameter key, it answers like getState, because a path
// can't contain the keys ".", ".." and "/".
func (s *server) listStates(r *http.Request, tenant state.TenantID) (any, error) {
	q := newQuery(r)
	if key := q.text("key"); q.values.Has("key") {
		if q.values.Has("prefix") || q.values.Has("after") {
			return nil, input.Invalid("key", key, "can't be combined with prefix or after", "")
		}
		return s.describeStoredKey(r, tenant, key)
	}
	s.warnOfUnusedParameters(r, "key", "list", "start", "last")
	req := &limpetv1.ListStatesRequest{
		Space: r.PathValue("class"), Prefix: q.text("prefix"), After: q.text("after"),
		Limit: int32(q.number("limit", 0, 1, class.MaxStoredKeysPerCall)), WithValues: q.flag("values", false),
	}
	if q.err != nil {
		return nil, q.err
	}
	page, err := class.ListStoredKeys(r.Context(), s.calls, tenant, req)
	out := storedKeyList{Rows: []storedjson.Key{}, Next: page.GetNext()}
	for _, k := range page.GetKeys() {
		out.Rows = append(out.Rows, storedjson.Describe(k, req.GetWithValues()))
	}
	return out, err
}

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
		WithDrops: true,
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
		e.write("id: ", x.Cursor, "\ndata: ", string(x.Value), "\n\n")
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

type ticketRequest struct {
	Class             string   `json:"class"`
	Key               string   `json:"key"`
	User              string   `json:"user"`
	Methods           []string `json:"methods"`
	Watch             bool     `json:"watch"`
	Ports             []string `json:"ports"`
	TTL               string   `json:"ttl"`
	RequestsPerSecond int32    `json:"requests_per_second"`
	MaxArgumentBytes  int32    `json:"max_argument_bytes"`
}

type ticketAnswer struct {
	Ticket  string    `json:"ticket"`
	URL     string    `json:"url"`
	Expires time.Time `json:"expires_at"`
}

func (s *server) createTicket(r *http.Request, _ state.TenantID) (any, error) {
	var in ticketRequest
	if err := s.decodeStrict(r, &in); err != nil {
		return nil, err
	}
	ttl, err := parseTTL(in.TTL, class.MaxTicketTTL)
	if err != nil {
		return nil, err
	}
	t, err := class.CreateTicket(r.Context(), s.calls, s.Tickets, &limpetv1.CreateTicketRequest{
		Space: in.Class, Key: in.Key, User: in.User, Methods: in.Methods, Watch: in.Watch, Ports: in.Ports, TtlMs: ttl.Milliseconds(),
		RequestsPerSecond: in.RequestsPerSecond, MaxArgumentBytes: in.MaxArgumentBytes,
	})
	if err != nil {
		return nil, err
	}
	return ticketAnswer{t.GetTicket(), t.GetUrl(), time.UnixMilli(t.GetExpiresUnixMs()).UTC()}, nil
}

// parseTTL returns the life of a ticket, or 0 for an empty text. longest must be a whole number of hours.
func parseTTL(text string, longest time.Duration) (time.Duration, error) {
	if text == "" {
		return 0, nil
	}
	ttl, err := input.Duration("ttl", text)
	if err == nil && (ttl < time.Second || ttl > longest) {
		err = input.Invalid("ttl", text, fmt.Sprintf("must be from 1s to %dh", longest/time.Hour), "")
	}
	return ttl, err
}

type urlRequest struct {
	Class string `json:"class"`
	Key   string `json:"key"`
	Port  string `json:"port"`
	User  string `json:"user"`
	TTL   string `json:"ttl"`
}

type urlAnswer struct {
	URL     string    `json:"url"`
	Expires time.Time `json:"expires_at"`
}

func (s *server) createURL(r *http.Request, _ state.TenantID) (any, error) {
	var in urlRequest
	if err := s.decodeStrict(r, &in); err != nil {
		return nil, err
	}
	ttl, err := parseTTL(in.TTL, class.MaxURLTTL)
	if err != nil {
		return nil, err
	}
	u, err := class.CreateURL(r.Context(), s.calls, s.Tickets, &limpetv1.CreateUrlRequest{
		Space: in.Class, Key: in.Key, Port: in.Port, User: in.User, TtlMs: ttl.Milliseconds(),
	})
	if err != nil {
		return nil, err
	}
	return urlAnswer{u.GetUrl(), time.UnixMilli(u.GetExpiresUnixMs()).UTC()}, nil
}
