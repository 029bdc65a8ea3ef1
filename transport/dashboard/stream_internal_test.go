package dashboard

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
)

// fakeCalls answers each call with a different list, and counts the calls.
type fakeCalls struct {
	calls    atomic.Int64
	size     int
	duration time.Duration
}

func (b *fakeCalls) Call(context.Context, *auth.Claims, string, func(proto.Message) error) (proto.Message, error) {
	n := b.calls.Add(1)
	time.Sleep(b.duration)
	return &limpetv1.ListRunsResponse{Runs: []*limpetv1.RunInfo{{Id: strings.Repeat("x", b.size), CreatedMs: n}}}, nil
}
func (*fakeCalls) Methods(string) []string { return nil }
func (*fakeCalls) TokenContext(ctx context.Context, _ *auth.Claims) (context.Context, func()) {
	return ctx, func() {}
}

type fakeNode struct{}

func (fakeNode) Name() state.NodeID            { return "n" }
func (fakeNode) View() state.View              { return fsm.NewMachine().View() }
func (fakeNode) Standing() clusterapi.Standing { return clusterapi.Standing{} }

// slowWriter is the connection to a page that reads slowly.
type slowWriter struct {
	unblock chan struct{} // each write blocks until this channel is closed
	bytes   atomic.Int64
}

func (*slowWriter) Header() http.Header { return http.Header{} }
func (*slowWriter) WriteHeader(int)     {}
func (p *slowWriter) Write(b []byte) (int, error) {
	<-p.unblock
	p.bytes.Add(int64(len(b)))
	return len(b), nil
}
func (*slowWriter) Flush()                           {}
func (*slowWriter) SetWriteDeadline(time.Time) error { return nil }

func (b *fakeCalls) stream(to *slowWriter, queries int) *stream {
	s := &stream{dashboard: New(Config{Node: fakeNode{}, Calls: b, Now: time.Now, Verifier: auth.NewVerifier(fakeNode{}.View, time.Now)}), claims: &auth.Claims{}, writer: to, control: http.NewResponseController(to)}
	for i := range queries {
		s.repeatedCalls = append(s.repeatedCalls, &repeatedCall{ID: string(rune('a' + i)), Call: "ListRuns"})
	}
	return s
}

// Responses that a slow page has not read yet must not accumulate. So the stream makes no further calls until the page
// has read them.
func TestSlowPageSkipsUpdates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, to := &fakeCalls{size: 10}, &slowWriter{unblock: make(chan struct{})}
		ctx, cancel := context.WithCancel(t.Context())
		s := b.stream(to, 5)
		over := make(chan struct{})
		go func() { s.run(ctx); close(over) }()
		time.Sleep(time.Hour)
		if n := b.calls.Load(); n != 5 {
			t.Errorf("got %d calls for 5 queries while the page reads nothing, want 5", n)
		}
		close(to.unblock)
		time.Sleep(10 * time.Second)
		if n := b.calls.Load(); n < 45 || n > 60 {
			t.Errorf("got %d calls after the page has read for 10 seconds, want about 50", n)
		}
		cancel()
		<-over
	})
}

func TestStreamRateIsLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, to := &fakeCalls{size: 900_000}, &slowWriter{unblock: make(chan struct{})}
		close(to.unblock)
		ctx, cancel := context.WithCancel(t.Context())
		s := b.stream(to, 16)
		over := make(chan struct{})
		go func() { s.run(ctx); close(over) }()
		const minutes = 10
		time.Sleep(minutes * time.Minute)
		if rate := to.bytes.Load() / int64(minutes*60); rate > maxStreamRate*11/10 || rate < maxStreamRate/2 {
			t.Errorf("got %d bytes per second, want about watchRate", rate)
		}
		cancel()
		<-over
	})
}

// A response in which only durations have changed is not sent immediately, because the page advances them itself.
func TestDurationsAloneAreSentRarely(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		to := &slowWriter{unblock: make(chan struct{})}
		close(to.unblock)
		s := (&fakeCalls{}).stream(to, 1)
		sent := func(age float64, name string) bool {
			before := to.bytes.Load()
			if err := s.sendChanged(s.repeatedCalls[0], callResult{message: &limpetv1.ListWorkersResponse{Workers: []*limpetv1.WorkerInfo{{LeaseSeconds: age, Name: name}}}}); err != nil {
				t.Fatal(err)
			}
			return to.bytes.Load() > before
		}
		if !sent(1, "a") || sent(2, "a") || !sent(3, "b") || sent(3, "b") {
			t.Error("a state was not sent exactly once")
		}
		time.Sleep(durationSendInterval)
		if !sent(9, "b") || sent(9, "b") {
			t.Error("new durations were not sent exactly once after the pause")
		}
	})
}

func TestExpensiveCallsAreMadeRarely(t *testing.T) {
	for takes, most := range map[time.Duration]int64{400 * time.Millisecond: 14, 4 * time.Second: 2} {
		synctest.Test(t, func(t *testing.T) {
			b, to := &fakeCalls{duration: takes}, &slowWriter{unblock: make(chan struct{})}
			close(to.unblock)
			ctx, cancel := context.WithCancel(t.Context())
			s, over := b.stream(to, 1), make(chan struct{})
			go func() { s.run(ctx); close(over) }()
			time.Sleep(time.Minute)
			if n := b.calls.Load(); n > most || n < most/2+1 {
				t.Errorf("call that takes %v: got %d calls in a minute, want fewer", takes, n)
			}
			cancel()
			<-over
		})
	}
}

// A stream keeps responses in memory until the page has read them. So it replaces a response that is too large by an
// error.
func TestLargeResponsesAreNotKept(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := &fakeCalls{size: maxResponseSize}
		s, got := b.stream(&slowWriter{}, 1), make(chan callResult, 1)
		s.startCall(t.Context(), s.repeatedCalls[0], got)
		if a := <-got; a.message != nil || a.err == nil {
			t.Errorf("got a response of %d bytes and error %v, want only an error", proto.Size(a.message), a.err)
		}
	})
}

// The name of the session cookie contains the cluster id, which a new node doesn't know yet. If the node answered that
// there is no session, the page would ask for a token.
func TestNewNodeKeepsSessions(t *testing.T) {
	w := httptest.NewRecorder()
	(&fakeCalls{}).stream(&slowWriter{}, 0).dashboard.serveSession(w, httptest.NewRequest(http.MethodGet, "/ui/session", http.NoBody))
	if w.Code != http.StatusServiceUnavailable || !strings.Contains(w.Body.String(), `"code":"Unavailable"`) {
		t.Errorf("got %d %s, want 503", w.Code, w.Body)
	}
}

func TestDurationsAreClearedAtEveryDepth(t *testing.T) {
	got := &limpetv1.GetWorkerResponse{
		Worker: &limpetv1.WorkerInfo{Name: "a", LeaseSeconds: 1, QuietSeconds: 2}, Pins: []*limpetv1.PinInfo{{Moves: 1, AgeSeconds: 3}, {Moves: 2, AgeSeconds: 4}},
	}
	clearDurations(got.ProtoReflect())
	if want := (&limpetv1.GetWorkerResponse{Worker: &limpetv1.WorkerInfo{Name: "a"}, Pins: []*limpetv1.PinInfo{{Moves: 1}, {Moves: 2}}}); !proto.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
