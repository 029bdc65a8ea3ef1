package buckettest

import (
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
)

// Fault is a way in which the network or the store fails for one request.
type Fault string

// The faults of a [Proxy]. The faults of an answer happen after the store has executed the request.
const (
	Unavailable  Fault = "503"
	StallRequest Fault = "stalled request"
	BreakRequest Fault = "broken request"
	LoseAnswer   Fault = "lost answer"
	StallAnswer  Fault = "stalled answer" // after 90 % of the body
	BreakAnswer  Fault = "broken answer"  // after 90 % of the body
)

// Proxy passes requests to a store, and makes some of them fail.
type Proxy struct {
	store  http.Handler
	closed chan struct{}

	mu      sync.Mutex
	planned []plannedFault
}

type plannedFault struct {
	matches func(*http.Request) bool
	fault   Fault
}

// NewProxy returns a proxy without faults. The caller must call Close before it stops the proxy's server.
func NewProxy(store http.Handler) *Proxy { return &Proxy{store: store, closed: make(chan struct{})} }

// Close ends the requests that stall.
func (p *Proxy) Close() { close(p.closed) }

// Plan applies the faults in order, each to one request for which matches returns true.
func (p *Proxy) Plan(matches func(*http.Request) bool, faults ...Fault) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, f := range faults {
		p.planned = append(p.planned, plannedFault{matches, f})
	}
}

// Pending returns the planned faults that no request has met yet.
func (p *Proxy) Pending() (faults []Fault) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, f := range p.planned {
		faults = append(faults, f.fault)
	}
	return faults
}

func (p *Proxy) takeFault(r *http.Request) (fault Fault) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if i := slices.IndexFunc(p.planned, func(f plannedFault) bool { return f.matches(r) }); i >= 0 {
		fault = p.planned[i].fault
		p.planned = slices.Delete(p.planned, i, i+1)
	}
	return fault
}

// ServeHTTP implements http.Handler.
func (p *Proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	fault := p.takeFault(r)
	switch fault {
	case "":
		p.store.ServeHTTP(w, r)
		return
	case Unavailable:
		_, _ = io.Copy(io.Discard, r.Body)
		writeError(w, http.StatusServiceUnavailable, "ServiceUnavailable", "the store is busy")
		return
	case StallRequest, BreakRequest:
		_, _ = io.CopyN(io.Discard, r.Body, r.ContentLength/2)
	case LoseAnswer:
		p.store.ServeHTTP(httptest.NewRecorder(), r)
	case StallAnswer, BreakAnswer:
		answer := httptest.NewRecorder()
		p.store.ServeHTTP(answer, r)
		maps.Copy(w.Header(), answer.Header())
		w.WriteHeader(answer.Code)
		_, _ = w.Write(answer.Body.Next(answer.Body.Len() * 9 / 10))
		_ = http.NewResponseController(w).Flush()
	}
	if fault == StallRequest || fault == StallAnswer {
		<-p.closed
	}
	panic(http.ErrAbortHandler) // closes the connection
}

// IsPart reports whether a request uploads a part.
func IsPart(r *http.Request) bool { return r.URL.Query().Has("partNumber") }

// IsCompletion reports whether a request completes an upload of parts.
func IsCompletion(r *http.Request) bool {
	return r.Method == http.MethodPost && r.URL.Query().Has("uploadId")
}

// IsDownload reports whether a request reads an object.
func IsDownload(r *http.Request) bool { return r.Method == http.MethodGet && r.URL.RawQuery == "" }
