package metrics

import (
	"net/http"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/codes"
)

// Unregistered is the label for all methods and routes that this node does not have. Callers choose their names, so
// these names must not become labels.
const Unregistered = "unregistered"

// Method records the calls of one gRPC method.
type Method struct {
	// Name is the full name, such as /Dispatcher/Register.
	Name  string
	ended [codes.Unauthenticated + 1]lazySeries[callSeries]
}

// callSeries contains the metrics of the calls of one method that ended with the same gRPC code.
type callSeries struct {
	count     prometheus.Counter
	durations prometheus.Observer // nil for streams
}

// maxFailureSeries limits how many pairs of a method or route and an error code have a series of their own. All further
// pairs are counted under the name "other". Without a limit, wrong requests could make the metrics page grow forever,
// because each pair adds about 1 kB.
const maxFailureSeries = 100

// failureSeriesName returns the name of the series for failed calls: name itself, or "other" after maxFailureSeries names.
func (m *Metrics) failureSeriesName(name string) string {
	if name == Unregistered || m.failureSeries.Add(1) <= maxFailureSeries {
		return name
	}
	return otherLabel
}

// lazySeries creates a series when it is first needed. Otherwise, there would be thousands of series with the value 0,
// one for each code of each method.
type lazySeries[T any] struct {
	value  atomic.Pointer[T]
	create func() *T
}

func (l *lazySeries[T]) get() *T {
	if s := l.value.Load(); s != nil {
		return s
	}
	s := l.create() // several goroutines may do this at the same time, but they all get the same series
	l.value.Store(s)
	return s
}

// Method returns the series of a registered gRPC method. For streams, only the number of calls is recorded and not
// their duration, because a stream stays open for as long as its client runs.
func (m *Metrics) Method(name string, stream bool) *Method {
	out := &Method{Name: name}
	for code := range out.ended {
		out.ended[code].create = func() *callSeries {
			name := name
			label := codes.Code(code).String()
			if code == int(codes.Unauthenticated) { // all methods share one histogram for this code, because callers can cause it without a token
				e := &callSeries{count: m.calls.WithLabelValues(label, name)}
				if !stream {
					e.durations = m.callTime.WithLabelValues(label, otherLabel)
				}
				return e
			}
			if code != int(codes.OK) {
				name = m.failureSeriesName(name)
			}
			e := &callSeries{count: m.calls.WithLabelValues(label, name)}
			if !stream {
				e.durations = m.callTime.WithLabelValues(label, name)
			}
			return e
		}
	}
	initial := codes.OK
	if name == Unregistered {
		initial = codes.Unimplemented
	}
	out.ended[initial].get()
	return out
}

// Ended records that a call of the method has ended.
func (m *Method) Ended(code codes.Code, took time.Duration) {
	if int(code) >= len(m.ended) {
		code = codes.Unknown
	}
	e := m.ended[code].get()
	e.count.Inc()
	if e.durations != nil {
		e.durations.Observe(took.Seconds())
	}
}

// measuredHTTPStatuses lists the HTTP statuses that have a series of their own. 0 stands for all other statuses.
var measuredHTTPStatuses = [...]int{ //nolint:gochecknoglobals // a table that is never changed
	0, http.StatusOK, http.StatusAccepted, http.StatusNoContent, http.StatusMovedPermanently, http.StatusTemporaryRedirect, http.StatusBadRequest, http.StatusUnauthorized,
	http.StatusForbidden, http.StatusNotFound, http.StatusConflict, http.StatusGone, http.StatusRequestEntityTooLarge, http.StatusMisdirectedRequest,
	http.StatusUnprocessableEntity, http.StatusTooManyRequests, http.StatusInternalServerError, http.StatusServiceUnavailable,
}

// Routes records the requests to the HTTP port.
type Routes struct {
	byPattern map[string]*routeSeries
}

// routeSeries records the durations of requests to one route. It has one series for each element of
// measuredHTTPStatuses, in the same order.
type routeSeries [len(measuredHTTPStatuses)]lazySeries[prometheus.Observer]

// Routes returns the series of the routes with the given patterns, in the syntax of [http.ServeMux].
func (m *Metrics) Routes(patterns ...string) *Routes {
	out := &Routes{map[string]*routeSeries{}}
	for _, pattern := range append(patterns, Unregistered) {
		r := &routeSeries{}
		for i, status := range measuredHTTPStatuses {
			label := strconv.Itoa(status)
			if status == 0 {
				label = "other"
			}
			r[i].create = func() *prometheus.Observer {
				pattern := pattern
				if status == http.StatusUnauthorized || status == http.StatusMisdirectedRequest { // all routes share the series of these statuses, because callers can cause them without a token
					pattern = otherLabel
				} else if status == 0 || status >= http.StatusBadRequest {
					pattern = m.failureSeriesName(pattern)
				}
				o := m.requestTime.WithLabelValues(label, pattern)
				return &o
			}
		}
		first := http.StatusOK
		if pattern == Unregistered {
			first = http.StatusNotFound
		}
		r.seriesOf(first).get()
		out.byPattern[pattern] = r
	}
	return out
}

func (r *routeSeries) seriesOf(status int) *lazySeries[prometheus.Observer] {
	return &r[max(0, slices.Index(measuredHTTPStatuses[:], status))]
}

// Answered records the answer to a request that has matched pattern.
func (r *Routes) Answered(pattern string, status int, took time.Duration) {
	known, ok := r.byPattern[pattern]
	if !ok {
		known = r.byPattern[Unregistered]
	}
	(*known.seriesOf(status).get()).Observe(took.Seconds())
}
