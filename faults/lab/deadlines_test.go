package lab

import (
	"testing"
	"time"

	"github.com/limpet-dev/limpet/faults/check"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A leader can stop and restart its duties within one term. A lost lease must be compared with the latest start before
// the loss.
func TestLostLeaseIsComparedWithLatestLeaderStart(t *testing.T) {
	const s = time.Second
	for _, c := range []struct {
		name  string
		at    time.Duration
		since time.Duration // Since of the recorded deadline; negative if none is recorded
		early bool
	}{
		{"before the leader started its duties", 5 * s, -1, false},
		{"after the first start", 40 * s, 10 * s, false},
		{"soon after the second start", 55 * s, 50 * s, true},
		{"long after the second start", 70 * s, 50 * s, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newReplayer(history.NewRecorder())
			r.indexRecords(history.History{
				{Kind: history.Leader, Term: 3, At: 50 * s}, {Kind: history.Leader, Term: 3, At: 10 * s}, {Kind: history.Leader, Term: 4, At: 20 * s},
			}, nil)
			r.term, r.appliedAt = 3, r.output.Start().Add(c.at)
			r.recordLostLease(&state.Worker{Lease: state.Lease{Cause: cause.Silent}}, false)
			h := r.output.History()
			if c.since < 0 {
				if len(h) != 0 {
					t.Errorf("got the events %+v, want none, because there was no leader yet", h)
				}
				return
			}
			if len(h) != 1 || h[0].Since != c.since {
				t.Fatalf("got the events %+v, want one deadline since %v", h, c.since)
			}
			if early := len(check.Early(h)) > 0; early != c.early {
				t.Errorf("the checker reported an early deadline: %v, want the opposite", early)
			}
		})
	}
}

// All nodes are killed at 30 s, and new leaders begin at 32 s and at 40 s.
func TestLostLeaseWithContinuedClocks(t *testing.T) {
	const s = time.Second
	afterStream := func(end cause.Code) state.Lease {
		return state.Lease{Cause: cause.SilentAfterStream, Why: new(cause.Because(cause.SilentSinceStream, "5s").From(cause.Because(end)))}
	}
	for name, c := range map[string]struct {
		lease state.Lease
		at    time.Duration
		early bool
	}{
		"silent under both leaders":    {state.Lease{Cause: cause.Silent}, 47 * s, false},
		"silent before the restart":    {state.Lease{Cause: cause.Silent}, 42 * s, true},
		"a stream that broke":          {afterStream(cause.StreamBroke), 47 * s, false},
		"a stream that its node ended": {afterStream(cause.StreamEndedBy), 47 * s, true},
	} {
		r := newReplayer(history.NewRecorder())
		r.indexRecords(history.History{
			{Kind: history.FaultBegin, Op: allNodesKill, At: 30 * s}, {Kind: history.Leader, Term: 3, At: 32 * s}, {Kind: history.Leader, Term: 4, At: 40 * s},
		}, nil)
		r.term, r.appliedAt = 4, r.output.Start().Add(c.at)
		r.recordLostLease(&state.Worker{Lease: c.lease}, true)
		if early := len(check.Early(r.output.History())) > 0; early != c.early {
			t.Errorf("%s: got early %v, want the opposite", name, early)
		}
	}
}
