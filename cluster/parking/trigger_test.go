package parking

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

func TestCallBringsTheHeadOfItsKey(t *testing.T) {
	large := timerAfter(time.Hour)
	large.Timers[0].Argument = `"` + strings.Repeat("x", runBytes) + `"`
	for name, c := range map[string]struct {
		commit        *limpetv1.Commit
		keys          []string
		fault         fault
		needsLeader   bool
		residentAfter int
	}{
		"a parked key":  {commit: stateKeptFor(0), keys: []string{"0"}, residentAfter: 1},
		"a new key":     {commit: stateKeptFor(0), keys: []string{"new"}},
		"a failed read": {commit: stateKeptFor(0), keys: []string{"0"}, fault: failedRead, needsLeader: true, residentAfter: 1},
		"a large head":  {commit: large, keys: []string{"0"}, needsLeader: true, residentAfter: 1},
		"two calls":     {commit: stateKeptFor(0), keys: []string{"0", "1"}, needsLeader: true, residentAfter: 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := startTestNode(t)
				n.importKeys("chat", 3, c.commit)
				n.advance(2 * duePause)
				n.failOnce(c.fault)
				cmd := n.newCalls(c.keys...)
				new(TriggerLoader).AddLoad(t.Context(), n, cmd)
				n.mustApply(cmd)
				n.wantAfter(0, counts{resident: c.residentAfter, parked: 3 - c.residentAfter, calls: len(c.keys)})
				if hasProposed := n.proposals > 0; hasProposed != c.needsLeader {
					t.Errorf("the leader has loaded keys: %t, want %t", hasProposed, c.needsLeader)
				}
			})
		})
	}
}

// hangingDisk is a node whose reads wait until resume is closed.
type hangingDisk struct {
	*testNode

	resume chan struct{}
}

// ReadValues implements Node.
func (d hangingDisk) ReadValues(ctx context.Context) (clusterapi.ValueReader, error) {
	<-d.resume
	return d.testNode.ReadValues(ctx)
}

func TestHangingDiskDelaysOnlyOneCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := hangingDisk{startTestNode(t), make(chan struct{})}
		disk.importKeys("chat", 1, stateKeptFor(0))
		var loader TriggerLoader
		want := func(wantLoad bool, wantWait time.Duration) {
			t.Helper()
			cmd, began := disk.newCalls("0"), time.Now()
			loader.AddLoad(t.Context(), disk, cmd)
			if hasLoad := cmd.GetTriggerRuns().GetLoad() != nil; hasLoad != wantLoad || time.Since(began) != wantWait {
				t.Errorf("got a read: %t after %s, want %t after %s", hasLoad, time.Since(began), wantLoad, wantWait)
			}
		}
		want(false, maxTriggerReadWait)
		want(false, 0)
		close(disk.resume)
		synctest.Wait()
		want(true, 0)
	})
}
