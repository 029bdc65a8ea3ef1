// Package awake has a clock that excludes pauses of the process.
package awake

import (
	"context"
	"iter"
	"sync"
	"time"
)

// Clock is a clock that doesn't advance while the process is paused, for example because the machine is suspended or
// overloaded. After a pause, a leader has received no heartbeats for a long time, but the senders are probably alive.
// With this clock, the pause doesn't count as their silence.
//
// A gap of more than [Stall] between two readings counts as a pause. So one goroutine must read the clock every [Tick].
// The zero Clock is ready to use.
type Clock struct {
	mu         sync.Mutex
	lastRead   time.Time // when the clock was last read
	pausedTime time.Duration
}

const (
	// Tick is how often a [Clock] must be read while the process is running, so that it can detect pauses.
	Tick = 100 * time.Millisecond
	// Stall is the shortest gap between two readings of a [Clock] that counts as a pause of the process.
	Stall = time.Second
)

// Now returns the current time minus the duration of all pauses. It can be compared only with other times of this
// clock.
func (a *Clock) Now() time.Time {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.readClock().Add(-a.pausedTime)
}

// At converts moment, a time of the system's clock, to a time of this clock. moment must not be before the end of the
// last pause.
func (a *Clock) At(moment time.Time) time.Time {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.readClock()
	return moment.Add(-a.pausedTime)
}

// readClock reads the system's clock and detects a pause. The caller must hold mu. The system's clock must be read
// while mu is held: a goroutine that read it before a pause and locked mu after it would otherwise store an outdated
// time.
func (a *Clock) readClock() time.Time {
	t := time.Now()
	if gap := t.Sub(a.lastRead); !a.lastRead.IsZero() && gap > Stall {
		a.pausedTime += gap - Tick
	}
	a.lastRead = t
	return t
}

// Ticks returns an iterator that yields at regular intervals, with the given pause between them, until ctx ends. If the
// loop body takes longer than pause, ticks are skipped.
func Ticks(ctx context.Context, pause time.Duration) iter.Seq[struct{}] {
	return func(yield func(struct{}) bool) {
		tick := time.NewTicker(pause)
		defer tick.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
			}
			if !yield(struct{}{}) {
				return
			}
		}
	}
}
