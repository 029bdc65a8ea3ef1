package dashboard

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
)

const (
	// updateInterval is the minimum time between two updates of a page.
	updateInterval = time.Second
	// maxStreamRate limits the average number of bytes per second in a stream. After a large update, the stream waits
	// longer before the next one.
	maxStreamRate = 256 << 10
	// maxWaitForSlowCalls limits how long an update waits for the responses to slow calls. Responses that arrive later are
	// part of a later update.
	maxWaitForSlowCalls = 500 * time.Millisecond
	// durationSendInterval is how often a response is sent again if only the durations in it have changed.
	durationSendInterval = 10 * time.Second
	// After a call, the stream waits for callPauseFactor times the duration of the call before it repeats the call, but
	// at most for maxCallPause.
	callPauseFactor, maxCallPause = 10, 30 * time.Second
	// writeTimeout is the time limit for writing one event.
	writeTimeout = 30 * time.Second
	// maxStreams limits the open streams of a node, each of which belongs to one page. Tenants share them: see
	// [fairshare].
	maxStreams       = 64
	maxRepeatedCalls = 16
	maxResponseSize  = 1 << 20 // size of one response in a stream, in bytes
)

// repeatedCall is a call that a stream repeats for its page. The stream sends the response whenever it has changed.
type repeatedCall struct {
	ID      string          `json:"id"`
	Call    string          `json:"call"`
	Request json.RawMessage `json:"request"`

	pendingResult        chan callResult // receives the response of the current call; nil if there is none
	hashWithoutDurations uint64          // hash of the last response without durations
	responseHash         uint64          // hash of the last response
	lastSentAt           time.Time
	nextCall             time.Time // earliest time of the next call
}

type callResult struct {
	message  proto.Message
	err      error
	duration time.Duration
}

// runsLessOftenIfSlow reports whether the stream makes the call less often if it takes long. This is not necessary for the
// overview, which is cached for all pages.
func (q *repeatedCall) runsLessOftenIfSlow() bool { return q.Call != "GetOverview" }

// isReadOnly reports whether a method only reads. A stream is opened with a GET request, which must not change
// anything.
func isReadOnly(method string) bool {
	for _, verb := range []string{"Get", "List", "Describe", "Explain", "Plan"} {
		if strings.HasPrefix(method, verb) {
			return true
		}
	}
	return false
}

func (d *Dashboard) parseRepeatedCalls(text string) ([]*repeatedCall, error) {
	var out []*repeatedCall
	if text == "" {
		text = "[]"
	}
	if err := json.Unmarshal([]byte(text), &out); err != nil {
		return nil, input.Invalid("q", text, `must be a JSON list such as [{"id":"a","call":"ListRuns","request":{}}]`, "")
	}
	if err := input.Range("q", len(out), 0, maxRepeatedCalls); err != nil {
		return nil, err
	}
	ids := map[string]bool{}
	for _, q := range out {
		if q == nil || q.ID == "" || ids[q.ID] {
			return nil, input.Invalid("q", text, "each call must have a unique ID", "")
		}
		ids[q.ID] = true
		if !isReadOnly(q.Call) {
			return nil, input.Invalid("q", q.Call, "must be a read-only call", "use POST /ui/call/{method} for other calls")
		}
	}
	return out, nil
}

// retryStreamAfter is the time after which a page should try to open a refused stream again.
const retryStreamAfter = 10 * time.Second

// errTooManyStreams is the error of a stream that is refused or ended because the node has maxStreams already. The node
// ends a stream of the tenant with the most streams: see [fairshare].
var errTooManyStreams = apierror.WithRetryAfter(apierror.Exhausted("stream", "",
	fmt.Sprintf("this node can update %d dashboard pages at a time, and you or your tenant have the most of them", maxStreams),
	"close other tabs of the dashboard, or open it on another node"), retryStreamAfter)

// serveStream handles GET /ui/watch. It opens a stream that sends the responses to some calls whenever they change.
func (d *Dashboard) serveStream(w http.ResponseWriter, r *http.Request) {
	c, err := d.callerClaims(r)
	var list []*repeatedCall
	if err == nil {
		list, err = d.parseRepeatedCalls(r.URL.Query().Get("q"))
	}
	if err != nil {
		d.writeError(w, r, err)
		return
	}
	ctx, end := d.cfg.Calls.TokenContext(r.Context(), c)
	defer end()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	place := d.streams.Join(func(int) { cancel(errTooManyStreams) }, c.Groups(d.cfg.Node.View())...)
	defer place.Leave()
	if !place.Take(1) {
		d.writeError(w, r, errTooManyStreams)
		return
	}
	defer context.AfterFunc(d.stopped, func() { cancel(nil) })() //nolint:contextcheck // Stop must end the stream although its request goes on
	s := &stream{dashboard: d, claims: c, writer: w, control: http.NewResponseController(w), repeatedCalls: list}
	_ = s.control.SetReadDeadline(time.Time{}) // otherwise the read timeout of the port would end the stream
	setSecurityHeaders(w, r)
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Accel-Buffering", "no") // otherwise nginx would buffer the events
	s.run(ctx)
	for _, q := range list { // wait until the current calls have returned, which they do when ctx ends
		if q.pendingResult != nil {
			<-q.pendingResult
		}
	}
}

// stream is the open stream of a page.
type stream struct {
	dashboard     *Dashboard
	claims        *auth.Claims
	writer        http.ResponseWriter
	control       *http.ResponseController
	repeatedCalls []*repeatedCall
	bytesWritten  int
}

// run sends changes until the page is closed, the session ends, the node stops, or the stream must make room for
// others. It looks for new changes only after it has written the last ones. So a page that reads slowly skips some
// states, and does not delay other pages.
func (s *stream) run(ctx context.Context) {
	defer s.sendEndReason(ctx)
	for {
		s.bytesWritten = 0
		if err := s.makeDueCalls(ctx); err != nil {
			return
		}
		pause := max(updateInterval, time.Duration(s.bytesWritten)*time.Second/maxStreamRate)
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
	}
}

// sendEndReason sends a last event to the page: "end" if the session is over, or "crowded" if the stream had to make room
// for others. If the stream ends for another reason, it sends nothing.
func (s *stream) sendEndReason(ctx context.Context) {
	if ctx.Err() == nil {
		return // the page is closed, so it needs no reason
	}
	if err := s.dashboard.cfg.Verifier.CheckValid(s.claims); err != nil {
		told, _ := newErrorResponse(err)
		_ = s.sendEvent("end", told)
	} else if errors.Is(context.Cause(ctx), errTooManyStreams) {
		told, _ := newErrorResponse(errTooManyStreams)
		_ = s.sendEvent("crowded", told)
	}
}

// makeDueCalls makes the calls that are due, and sends the responses that have changed.
func (s *stream) makeDueCalls(ctx context.Context) error {
	for _, q := range s.repeatedCalls {
		if q.pendingResult == nil && !time.Now().Before(q.nextCall) {
			q.pendingResult = make(chan callResult, 1)
			go s.startCall(ctx, q, q.pendingResult)
		}
	}
	if err := s.sendEvent("node", s.dashboard.nodeStatus(s.claims.Tenant)); err != nil {
		return err
	}
	late := time.NewTimer(maxWaitForSlowCalls)
	defer late.Stop()
	over := false
	for _, q := range s.repeatedCalls {
		if q.pendingResult == nil { // the call is not due
			continue
		}
		var got callResult
		if over {
			select {
			case got = <-q.pendingResult:
			default:
				continue
			}
		} else {
			select {
			case got = <-q.pendingResult:
			case <-late.C:
				over = true
				continue
			}
		}
		q.pendingResult = nil
		if q.runsLessOftenIfSlow() {
			q.nextCall = time.Now().Add(min(callPauseFactor*got.duration, maxCallPause))
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err := s.sendChanged(q, got); err != nil {
			return err
		}
	}
	return nil
}

func (s *stream) startCall(ctx context.Context, q *repeatedCall, to chan<- callResult) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	began := time.Now()
	m, err := s.dashboard.callMethod(ctx, s.claims, q.Call, q.Request)
	if err == nil {
		if size := proto.Size(m); size > maxResponseSize { // too large to keep in memory until the page has read the earlier responses
			m, err = nil, input.Size("answer", size, maxResponseSize)
		}
	}
	to <- callResult{m, err, time.Since(began)}
}

// sendEvent sends an event to the page. It returns an error if the page doesn't read the event in time.
func (s *stream) sendEvent(name string, what any) error {
	text, err := json.Marshal(what)
	if err != nil {
		return err
	}
	return s.write(name, text)
}

func (s *stream) write(name string, text []byte) error {
	_ = s.control.SetWriteDeadline(time.Now().Add(writeTimeout))
	out := make([]byte, 0, len(text)+len(name)+len("event: \ndata: \n\n"))
	out = append(append(append(append(append(out, "event: "...), name...), "\ndata: "...), text...), "\n\n"...)
	s.bytesWritten += len(out)
	if _, err := s.writer.Write(out); err != nil {
		return err
	}
	return s.control.Flush()
}
