package propose

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/cluster/compress"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// The leader computes the result of each entry in advance. It must report this result before it proposes the entry, so
// that the state machine can reuse it.
func TestSpeculationIsReportedBeforeTheEntryIsProposed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFakeLog(time.Millisecond)
		cfg := l.newConfig(nil)
		before, told := l.state().Now(), 0
		cfg.Speculated = func(s Speculation) {
			e, err := new(compress.Packer).Decode(s.Data)
			if err != nil {
				t.Fatal(err)
			}
			if entries, _ := l.countProposed(); entries != told {
				t.Errorf("entry %d is reported when the log has %d", told, entries)
			}
			told++
			if s.From != before || s.View.Now() != e.Stamp.Instant || s.Outcome.LastSeq() != s.View.Seq() || len(s.Outcome.Results) != len(e.Commands) || len(e.Commands) != 3 {
				t.Errorf("speculation %d for instant %d: got states %d to %d after %d", told, e.Stamp.Instant, s.From, s.View.Now(), before)
			}
			before = e.Stamp.Instant
		}
		p := New(cfg)
		for i := range 3 {
			p.queue.put(newOffers(newCommands(3*i, 3)))
			p.inFlightSlots <- struct{}{}
			if _, err := p.proposeNext(false); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
		}
		if told != 3 {
			t.Errorf("got %d speculations, want 3", told)
		}
	})
}

func TestWriteTimeCoversWritesSinceThePreviousCall(t *testing.T) {
	var h clusterapi.DiskHealth
	a := loadControl{cfg: &Config{Disk: func() clusterapi.DiskHealth { return h }}}
	for i, c := range []struct {
		writes      uint64
		spent, want time.Duration
	}{{10, 100 * ms, 10 * ms}, {0, 0, 0}, {2, 40 * ms, 20 * ms}} {
		h.Writes, h.Spent = h.Writes+c.writes, h.Spent+c.spent
		if got := a.meanWriteTime(); got != c.want {
			t.Errorf("call %d: got %v, want %v", i, got, c.want)
		}
	}
}
