package ports

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/bench/measure/testbed"
)

func serve(t *testing.T, handler http.Handler) route {
	t.Helper()
	server := httptest.NewServer(http.StripPrefix("/prefix", handler))
	t.Cleanup(server.Close)
	return route{address: server.Listener.Addr().String(), prefix: "/prefix"}
}

func TestEachLoadFitsTheServer(t *testing.T) {
	r := serve(t, newHandler())
	for _, l := range loads() {
		if s, err := l.measure(t.Context(), r, 0, time.Millisecond); err != nil || s.rate <= 0 {
			t.Errorf("%s: got %+v and error %v", l.name, s, err)
		}
	}
}

func TestShortAnswerIsNotCounted(t *testing.T) {
	r := serve(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	if _, err := loads()[0].measure(t.Context(), r, 0, time.Millisecond); !errors.Is(err, testbed.ErrWrongAnswer) {
		t.Errorf("got error %v, want %v", err, testbed.ErrWrongAnswer)
	}
}

func TestTableComparesTheSameRound(t *testing.T) {
	l := loads()[0]
	var out strings.Builder
	results{
		{l.name, direct}: {{100, 1, 1}, {200, 2, 2}},
		{l.name, nginx}:  {{40, 2, 2}, {80, 3, 3}},
		{l.name, tunnel}: {{20, 4, 9}, {40, 5, 9}},
	}.write(&out, []load{l}, []string{direct, nginx, tunnel})
	want := "| small-1 | limpet | 30 [20, 40] requests/s | 0.50 [0.50, 0.50] | 4.50 [4.00, 5.00] | 3.00 [3.00, 3.00] | 9.00 [9.00, 9.00] |\n"
	if !strings.HasSuffix(out.String(), want) {
		t.Errorf("got\n%swant the last row\n%s", &out, want)
	}
}
