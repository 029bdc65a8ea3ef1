package metrics

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// stalledDisk ignores its context, like the read of a file. It fails when the channel is closed.
type stalledDisk chan struct{}

func (d stalledDisk) ReadValues(context.Context) (clusterapi.ValueReader, error) {
	<-d
	return nil, errors.ErrUnsupported
}

func TestAStalledDiskDelaysOnlyOneCensus(t *testing.T) {
	var parked *state.View
	replayLogs(t, func(v state.View) {
		if total := v.StoredTotal(); parked == nil && total.ParkedKeys > 0 && total.Timers > 0 {
			parked = new(v.Clone().View)
		}
	})
	if parked == nil {
		t.Fatal("no recorded log has parked keys and timers")
	}
	synctest.Test(t, func(t *testing.T) {
		disk := make(stalledDisk)
		r := &DueTimerReader{Source: disk}
		for _, want := range []time.Duration{maxDiskWait, 0} {
			began := time.Now()
			if r.Find(t.Context(), *parked, ""); time.Since(began) != want {
				t.Errorf("took %v, want %v", time.Since(began), want)
			}
		}
		close(disk)
		if synctest.Wait(); r.stalledReads.Load() != 0 {
			t.Error("the reader ignores the disk after the stall")
		}
	})
}
