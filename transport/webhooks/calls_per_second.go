package webhooks

import (
	"hash/maphash"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"
	"golang.org/x/time/rate"
)

const (
	// Each node accepts callsPerSecond calls per second for one webhook on average, and up to burst calls at once.
	callsPerSecond = 50
	burst          = 100
	// maxNames limits how many names of webhooks are stored. Callers can invent names, so the names whose last call is
	// the longest ago are removed.
	maxNames = 10_000
)

// RateLimiter is a rate limiter for the calls to each webhook. The node calls it before it checks a call in any other way.
// It also counts calls for names without a webhook, so that callers can't find out which webhooks exist. It is safe for
// concurrent use.
type RateLimiter struct {
	mu       sync.Mutex
	seed     maphash.Seed
	limiters *simplelru.LRU[uint64, *rate.Limiter]
}

// NewRateLimiter returns the rate limits of a node.
func NewRateLimiter() *RateLimiter {
	limiters, err := simplelru.NewLRU[uint64, *rate.Limiter](maxNames, nil)
	if err != nil {
		panic(err) // can't happen, because maxNames is positive
	}
	return &RateLimiter{seed: maphash.MakeSeed(), limiters: limiters}
}

// Allow reports whether a call is within the limit, and counts it.
func (l *RateLimiter) Allow(tenant, name string, now time.Time) bool {
	key := maphash.String(l.seed, tenant+"/"+name)
	l.mu.Lock()
	defer l.mu.Unlock()
	limit, ok := l.limiters.Get(key)
	if !ok {
		limit = rate.NewLimiter(callsPerSecond, burst)
		l.limiters.Add(key, limit)
	}
	return limit.AllowN(now, 1)
}
