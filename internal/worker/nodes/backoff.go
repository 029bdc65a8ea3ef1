package nodes

import (
	"context"
	"math/rand/v2"
	"time"
)

// minPause is the upper limit of the first pause of a [Backoff].
const minPause = 20 * time.Millisecond

// Backoff pauses between tries to call a node, and doubles the pause each time. Its zero value is ready to use.
type Backoff struct{ pause time.Duration }

// Wait pauses before the next try, for at most maxPause. It returns false if ctx ends first. Each pause is shortened at
// random by up to a half, so that clients don't all try at the same time.
func (b *Backoff) Wait(ctx context.Context, maxPause time.Duration) bool {
	b.pause = min(maxPause, max(minPause, 2*b.pause))
	t := time.NewTimer(b.pause/2 + rand.N(b.pause/2+1)) //nolint:gosec // the pause needs no secure random number
	defer t.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-t.C:
		return true
	}
}

// Reset starts again with the shortest pause.
func (b *Backoff) Reset() { b.pause = 0 }
