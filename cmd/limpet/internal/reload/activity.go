package reload

import (
	"slices"
	"sync"
	"time"
)

const (
	// maxStartTime ends the start of a program that has no worker.
	maxStartTime = 10 * time.Second
	// clockTick is how far the time of a file can be behind, because it comes from a coarse clock.
	clockTick = 10 * time.Millisecond
	// rememberedTime is how long the times of calls are kept for the next scan.
	rememberedTime = time.Minute
)

// period is a span of time. Its end is zero while it lasts.
type period struct{ began, ended time.Time }

func (p period) contains(fileTime time.Time) bool {
	return !fileTime.Before(p.began.Add(-clockTick)) && (p.ended.IsZero() || !fileTime.After(p.ended))
}

// callLog records when the program executes calls or other tasks. It is safe for use by multiple goroutines.
type callLog struct {
	mu sync.Mutex
	// running and interrupted contain the IDs of task runs. An interrupted call has outlasted an earlier version.
	running, interrupted map[string]bool
	busy                 []period
}

func newCallLog() *callLog {
	return &callLog{running: map[string]bool{}, interrupted: map[string]bool{}}
}

// record notes the start or the end of an attempt.
func (l *callLog) record(taskRun string, isRunning bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	wasBusy := len(l.running) > 0
	if isRunning {
		l.running[taskRun] = true
	} else {
		delete(l.running, taskRun)
	}
	switch isBusy := len(l.running) > 0; {
	case isBusy && !wasBusy:
		for len(l.busy) > 0 && time.Since(l.busy[0].ended) > rememberedTime {
			l.busy = l.busy[1:]
		}
		l.busy = append(l.busy, period{began: time.Now()})
	case wasBusy && !isBusy:
		l.busy[len(l.busy)-1].ended = time.Now()
	}
}

// beginStop must be called before a version is stopped. If one of its calls starts again, the stop has interrupted it.
func (l *callLog) beginStop() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for taskRun := range l.running {
		l.interrupted[taskRun] = true
	}
}

// endVersion must be called when a version has exited.
func (l *callLog) endVersion() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.running) > 0 {
		l.busy[len(l.busy)-1].ended = time.Now()
	}
	clear(l.running)
}

func (l *callLog) wasBusyAt(fileTime time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(l.busy, func(p period) bool { return p.contains(fileTime) })
}

// isRepeatingCall reports whether an interrupted call is running again.
func (l *callLog) isRepeatingCall() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for taskRun := range l.running {
		if l.interrupted[taskRun] {
			return true
		}
	}
	return false
}
