package cluster

import (
	"sync/atomic"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/settings"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// The leader's duties for settings don't learn that a proposal was lost, so they must compare the state again each second.
func TestLeaderCorrectsSettingsAfterALostProposal(t *testing.T) {
	const memory, queueLength = 1 << 30, 8
	for field, c := range map[string]struct {
		wrong   *limpetv1.Settings
		isWrong func(settings.Settings) bool
	}{
		"max_live_bytes": {
			&limpetv1.Settings{MaxLiveBytes: settings.ForMemory(2 * memory)},
			func(s settings.Settings) bool { return s.MaxLiveBytes != settings.ForMemory(memory) },
		},
		"smallest_disk": {&limpetv1.Settings{SmallestDisk: 1}, func(s settings.Settings) bool { return s.SmallestDisk <= 1 }},
	} {
		t.Run(field, func(t *testing.T) {
			testkit.Within(t, time.Minute, func(t *testing.T) {
				var stall atomic.Int64
				n := startTestCluster(t, 1, func(c *Config) {
					c.MaxWaiting, c.Memory = queueLength, func(int) (limit, used uint64) { return memory, 0 }
					c.Decide = func(*fsm.Draft, state.Cursor) state.Cursor {
						time.Sleep(time.Duration(stall.Swap(0)))
						return state.Cursor{}
					}
				}).leader()
				for c.isWrong(n.View().Settings()) { // ends just after a tick of the duty
					time.Sleep(pollInterval)
				}
				wantWrongAfter := func(d time.Duration, want bool) {
					t.Helper()
					if time.Sleep(d); c.isWrong(n.View().Settings()) != want {
						t.Fatalf("after %s: got %+v; want a wrong value: %t", d, n.View().Settings(), want)
					}
				}
				mustApply(t, n, &limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{Settings: c.wrong, Changed: []string{field}}}})
				stall.Store(int64(1500 * time.Millisecond))
				for range 2 { // the first commands stall the proposer, and the others fill its queue
					for range queueLength {
						n.leader.Load().Propose(&limpetv1.Command{Kind: &limpetv1.Command_RaiseLevel{RaiseLevel: &limpetv1.RaiseLevel{Level: state.NewestLevel}}})
					}
					time.Sleep(pollInterval)
				}
				wantWrongAfter(1800*time.Millisecond, true)
				wantWrongAfter(200*time.Millisecond, false)
			})
		})
	}
}
