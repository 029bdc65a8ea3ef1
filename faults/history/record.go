package history

import (
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"
)

// Recorder collects events. It is safe for concurrent use.
type Recorder struct {
	start time.Time

	mu     sync.Mutex
	events History
}

// NewRecorder returns a Recorder whose history starts now.
func NewRecorder() *Recorder { return &Recorder{start: time.Now()} }

// Start returns the time at which the history started.
func (r *Recorder) Start() time.Time { return r.start }

// Since converts a time to the time since the start of the history.
func (r *Recorder) Since(at time.Time) time.Duration { return at.Sub(r.start) }

// Add records an event that happens now.
func (r *Recorder) Add(e Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	e.At = time.Since(r.start)
	r.events = append(r.events, e)
}

// AddAt records an event that happened at the given time, for example an event from the record of a worker.
func (r *Recorder) AddAt(at time.Time, e Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	e.At = at.Sub(r.start)
	r.events = append(r.events, e)
}

// History returns a copy of the events recorded so far.
func (r *Recorder) History() History {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.events)
}

// Sort sorts the events by time. Events with equal times keep their order.
func (h History) Sort() {
	slices.SortStableFunc(h, func(a, b Event) int { return int(min(1, max(-1, a.At-b.At))) })
}

// Write writes a history as JSON lines.
func Write(w io.Writer, h History) error {
	enc := json.NewEncoder(w)
	for i := range h {
		if err := enc.Encode(&h[i]); err != nil {
			return fmt.Errorf("write event %d of the history: %w", i+1, err)
		}
	}
	return nil
}
