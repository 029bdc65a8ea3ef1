package admin

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
)

// In an earlier build, the service created a separate list for each open dashboard every second. With 100,000 waiting
// runs, this used half of a processor.
func TestWaitingListIsShared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w waitingListCache
		made := 0
		ask := func(tenant string, takes time.Duration) {
			w.get(waitingListKey{tenant: state.TenantID(tenant)}, func() *limpetv1.ListWaitingResponse {
				made++
				time.Sleep(takes)
				return &limpetv1.ListWaitingResponse{}
			})
		}
		for range 100 { // 10 requests per second for about 10 seconds
			ask("a", 500*time.Millisecond)
			time.Sleep(100 * time.Millisecond)
		}
		if made < 4 || made > 6 {
			t.Errorf("got %d lists for 100 requests, want about 5", made)
		}
		made = 0
		ask("b", time.Microsecond)
		time.Sleep(time.Millisecond)
		ask("b", time.Microsecond)
		if made != 2 || len(w.lists) > 2 {
			t.Errorf("got %d lists of a short queue, want 2; %d lists are cached", made, len(w.lists))
		}
	})
}

func TestRecentRunsAreCountedAgainAfterAFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var cache recentRunsCache
		for i, c := range []struct {
			err  error
			want int // the round whose result the cache must return
		}{{nil, 0}, {context.Canceled, 0}, {nil, 2}, {context.Canceled, 2}, {context.Canceled, 2}, {nil, 5}} {
			got := cache.get("a", func() (recentRuns, error) { return recentRuns{points: make([]*limpetv1.RunPoint, i+1)}, c.err })
			if len(got.points) != c.want+1 {
				t.Errorf("round %d: got the result of round %d, want that of round %d", i, len(got.points)-1, c.want)
			}
			time.Sleep(minSeriesReuse)
		}
	})
}
