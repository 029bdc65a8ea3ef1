package classstats

import (
	"context"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/cpubudget"
)

// A key is listed only if its oldest unfinished call is at least minBacklogAge old.
const minBacklogAge = time.Second

// Backlog describes the unfinished calls of a class. The statistics lack them, although they can be the slowest.
type Backlog struct {
	Calls int
	// Oldest contains the keys with the oldest unfinished calls. The score is the age of that call.
	Oldest TopKeys
}

// CountUnfinished returns the number of a key's calls that run or wait.
func CountUnfinished(v state.View, id state.KeyID) int {
	return v.CountKeyRuns(id, state.KeyStaying) + v.CountKeyRuns(id, state.KeyReady) + v.CountKeyRuns(id, state.KeyDeferred)
}

// BacklogOf reads up to maxKeyReads keys of a class that have unfinished calls.
func BacklogOf(ctx context.Context, v state.View, tenant state.TenantID, class string) (b Backlog, err error) {
	reads := 0
	for id := range v.KeysWithRuns(tenant, class+"/") {
		if reads++; reads > maxKeyReads || id.Space() != class {
			break
		}
		if reads%keysPerYield == 0 {
			if err := cpubudget.Yield(ctx); err != nil {
				return b, err
			}
		}
		b.Calls += CountUnfinished(v, id)
		for _, stage := range [...]state.KeyStage{state.KeyStaying, state.KeyReady, state.KeyDeferred} {
			r := v.OldestKeyRun(id, stage)
			if r == nil {
				continue
			}
			if age := v.Wall() - max(r.CreatedWall, r.ReplayedWall); age >= int64(minBacklogAge) {
				c, _ := CallOf(v, r)
				b.Oldest.Offer(RankedKey{Key: id, Score: age, Run: r.ID, Call: c})
			}
		}
	}
	return b, nil
}
