package webhooks_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/transport/webhooks"
)

func TestCallsPerWebhookAreLimited(t *testing.T) {
	l := webhooks.NewRateLimiter()
	of := func(tenant, name string, at time.Time) (n int) {
		for range 500 {
			if l.Allow(tenant, name, at) {
				n++
			}
		}
		return n
	}
	count := func(name string, at time.Time) int { return of("t", name, at) }
	if first, later, other := count("a", now), count("a", now.Add(time.Second)), count("b", now); first != 100 || later != 50 || other != 100 {
		t.Errorf("got %d allowed calls, %d a second later, and %d for another webhook", first, later, other)
	}
	if got := of("u", "a", now); got != 100 {
		t.Errorf("got %d allowed calls for another tenant's webhook with the same name, want 100", got)
	}
	for i := range 20_000 { // make the limiter forget the webhook b, as a caller can do by inventing names
		l.Allow("t", fmt.Sprint(i), now)
	}
	if got := count("b", now); got != 100 {
		t.Errorf("got %d allowed calls for a webhook whose name was removed, want 100", got)
	}
}
