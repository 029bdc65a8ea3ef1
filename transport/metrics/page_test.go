package metrics

import (
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	dto "github.com/prometheus/client_model/go"
	"google.golang.org/grpc/codes"
)

// requestPage requests the page with headers, which are pairs of a name and a value.
func requestPage(t *testing.T, h http.Handler, target string, headers ...string) *httptest.ResponseRecorder {
	t.Helper()
	r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, target, nil)
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	if w.Code != http.StatusOK {
		t.Errorf("got the status %d: %s", w.Code, w.Body)
	}
	return w
}

func allowAll(*http.Request) bool  { return true }
func allowNone(*http.Request) bool { return false }

func TestPageIsCachedForASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _, _, _ := newTestMetrics()
		collected, gather := 0, m.pages.gather
		m.pages.gather = func() ([]*dto.MetricFamily, error) { collected++; return gather() }
		h := m.Page(NamesFounding, func(r *http.Request) bool { return r.Header.Get("Authorization") != "" })
		for second := 1; second <= 3; second++ {
			var all sync.WaitGroup
			for i := range 64 {
				all.Go(func() {
					requestPage(t, h, "/metrics", "Accept-Encoding", []string{"gzip", "identity", ""}[i%3])
					requestPage(t, h, "/metrics?name[]=limpet_ready", "Authorization", []string{"Bearer x", ""}[i%2])
				})
			}
			all.Wait()
			time.Sleep(pageAge - 1)
			requestPage(t, h, "/metrics")
			if collected != second {
				t.Errorf("after %d s the metrics were collected %d times", second, collected)
			}
			time.Sleep(time.Nanosecond)
		}
	})
}

func TestPageMatchesPrometheusHandler(t *testing.T) {
	m, _, _, _ := newTestMetrics()
	own, theirs := m.Page(NamesAll, allowAll), m.Handler()
	families := func(text string) (names []string) {
		for line := range strings.Lines(text) {
			if name, ok := strings.CutPrefix(line, "# TYPE "); ok {
				names = append(names, name)
			}
		}
		return names
	}
	for _, accept := range []string{"", "text/plain;version=0.0.4", "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.6,text/plain;version=0.0.4;q=0.3", "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=delimited"} {
		for _, target := range []string{"/metrics", "/metrics?name[]=limpet_ready&name[]=limpet_leader&name[]=madeup"} {
			got, want := requestPage(t, own, target, "Accept", accept), requestPage(t, theirs, target, "Accept", accept)
			if a, b := got.Header().Get("Content-Type"), want.Header().Get("Content-Type"); a != b {
				t.Errorf("accept %q: got the type %q, want %q", accept, a, b)
			}
			if a, b := families(got.Body.String()), families(want.Body.String()); fmt.Sprint(a) != fmt.Sprint(b) {
				t.Errorf("accept %q, %s: got the metrics %q, want %q", accept, target, a, b)
			}
			if strings.Contains(accept, "protobuf") && got.Body.Len() < len("limpet_ready") {
				t.Errorf("accept %q, %s: got only %d bytes", accept, target, got.Body.Len())
			}
		}
	}
	packed := requestPage(t, own, "/metrics", "Accept-Encoding", "br, gzip;q=0.8")
	r, err := gzip.NewReader(packed.Body)
	if err != nil || packed.Header().Get("Content-Encoding") != "gzip" {
		t.Fatalf("the compressed page has the headers %v: %v", packed.Header(), err)
	}
	if text, err := io.ReadAll(r); err != nil || string(text) != requestPage(t, own, "/metrics", "Accept-Encoding", "gzip;q=0").Body.String() {
		t.Errorf("the compressed page differs from the plain one, %v", err)
	}
}

// A caller with a token can cause thousands of pairs of a call and an error code. In an earlier build, each pair had
// series of its own, which filled the memory.
func TestFailureSeriesAreLimited(t *testing.T) {
	m, _, _, _ := newTestMetrics()
	const many = 200
	calls, patterns := []*Method{}, []string{}
	for i := range many {
		calls = append(calls, m.Method(fmt.Sprintf("/Service/Method%d", i), false))
		patterns = append(patterns, fmt.Sprintf("GET /route/%d", i))
	}
	routes := m.Routes(patterns...)
	size := func() int { return strings.Count(requestPage(t, m.Handler(), "/metrics").Body.String(), "_sum{") }
	before := size()
	for _, call := range calls {
		call.Ended(codes.Unauthenticated, time.Millisecond)
	}
	for _, pattern := range patterns {
		routes.Answered(pattern, http.StatusUnauthorized, time.Millisecond)
		routes.Answered(pattern, http.StatusMisdirectedRequest, time.Millisecond)
	}
	if grown := size() - before; grown != 3 {
		t.Errorf("requests without a token have made %d series, want one for each code", grown)
	}
	for i := range many {
		for code := range codes.Unauthenticated {
			calls[i].Ended(code, time.Millisecond)
		}
		for _, status := range measuredHTTPStatuses {
			routes.Answered(patterns[i], status, time.Millisecond)
		}
	}
	successes := many * 4 // the metrics have series for four successful HTTP statuses beside 200: 202, 204, 301 and 307
	if grown := size() - before - successes; grown < maxFailureSeries || grown > maxFailureSeries+len(measuredHTTPStatuses)+17 {
		t.Errorf("wrong requests have made %d series, want about %d", grown, maxFailureSeries)
	}
}

func TestHiddenNamesAreCountedAsOther(t *testing.T) {
	series := func(value float64, labels ...string) *dto.Metric {
		out := &dto.Metric{Gauge: &dto.Gauge{Value: new(value)}}
		for i := 0; i < len(labels); i += 2 {
			out.Label = append(out.Label, &dto.LabelPair{Name: new(labels[i]), Value: new(labels[i+1])})
		}
		return out
	}
	family := func(name string, all ...*dto.Metric) *dto.MetricFamily {
		return &dto.MetricFamily{Name: new(name), Type: dto.MetricType_GAUGE.Enum(), Metric: all}
	}
	given := []*dto.MetricFamily{
		family("limpet_queue_depth", series(1, "reason", "A", "workflow", "mine"), series(2, "reason", "A", "workflow", "secret"), series(4, "reason", "A", "workflow", "other"), series(8, "reason", "B", "workflow", "secret")),
		family("limpet_queue_oldest_wait_seconds", series(3, "reason", "A", "workflow", "secret"), series(2, "reason", "A", "workflow", "other")),
		family("limpet_slots", series(1, "type", "default"), series(2, "type", "secret"), series(4, "type", "gpu")),
		family("limpet_ready", series(1)),
	}
	before := fmt.Sprint(given)
	got := map[string]float64{}
	for _, f := range anonymize(given, func(kind, name string) bool {
		return kind == "workflow" && name == "mine" || kind == "type" && name == "gpu"
	}) {
		for _, s := range f.GetMetric() {
			key := []string{f.GetName()}
			for _, l := range s.GetLabel() {
				key = append(key, l.GetValue())
			}
			got[strings.Join(key, " ")] = s.GetGauge().GetValue()
		}
	}
	want := map[string]float64{
		"limpet_queue_depth A mine": 1, "limpet_queue_depth A other": 6, "limpet_queue_depth B other": 8, "limpet_queue_oldest_wait_seconds A other": 3,
		"limpet_slots default": 1, "limpet_slots other": 2, "limpet_slots gpu": 4, "limpet_ready": 1,
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("anonymize returns %v, want %v", got, want)
	}
	if fmt.Sprint(given) != before {
		t.Error("anonymize changed its argument, which is the page with all names")
	}
	for name := range labelsChosenByUsers {
		if m, _, _, _ := newTestMetrics(); !strings.Contains(requestPage(t, m.Page(NamesNone, allowNone), "/metrics").Body.String(), "\n# TYPE "+name+" ") {
			t.Errorf("%s is not on the page", name)
		}
	}
}

// The cache keeps a text for each kind of caller, format and compression. All of them must show a new value after a
// second, also after a collection that failed.
func TestEveryFormOfThePageIsRenewed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := New("v")
		var failure error
		m.pages.gather = func() ([]*dto.MetricFamily, error) {
			families, _ := m.registry.Gather()
			return families, failure
		}
		h := m.Page(NamesNone, func(r *http.Request) bool { return r.Header.Get("Authorization") != "" })
		for count := 1; count <= 3; count++ {
			m.Results.Inc()
			for _, token := range []string{"", "Bearer x"} {
				unpacked, err := gzip.NewReader(requestPage(t, h, "/metrics", "Authorization", token, "Accept-Encoding", "gzip").Body)
				if err != nil {
					t.Fatal(err)
				}
				for form, body := range map[string]io.Reader{
					"compressed": unpacked,
					"plain":      requestPage(t, h, "/metrics", "Authorization", token).Body,
					"selected":   requestPage(t, h, "/metrics?name[]=limpet_batches_total&name[]=limpet_results_total", "Authorization", token).Body,
				} {
					if text, err := io.ReadAll(body); err != nil || !strings.Contains(string(text), fmt.Sprintf("\nlimpet_results_total %d\n", count)) {
						t.Errorf("the %s page for the token %q doesn't count %d results: %v", form, token, count, err)
					}
				}
			}

			time.Sleep(pageAge)
			if count == 2 {
				failure = errors.New("planted")
				w := httptest.NewRecorder()
				if h.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/metrics", nil)); w.Code != http.StatusInternalServerError {
					t.Errorf("got %d after a failed collection, want 500", w.Code)
				}
				failure = nil
				time.Sleep(pageAge)
			}
		}
	})
}
