package member

import (
	"testing"
	"time"
)

func TestNextVoter(t *testing.T) {
	voter := func(name string, answers bool) VoteCandidate {
		return VoteCandidate{Name: name, Voter: true, IsAlive: answers, IsCurrent: answers}
	}
	healthy, silent := VoteCandidate{Name: "new", IsAlive: true, IsCurrent: true}, VoteCandidate{Name: "new", IsCurrent: true}
	behind, other := VoteCandidate{Name: "new", IsAlive: true}, VoteCandidate{Name: "other", IsAlive: true, IsCurrent: true}
	three := []VoteCandidate{voter("a", true), voter("b", true), voter("c", true)}
	type check struct {
		after time.Duration
		sees  []VoteCandidate
	}
	checks := func(every time.Duration, count int, sees ...VoteCandidate) (out []check) {
		for range count {
			out = append(out, check{every, append(three[:3:3], sees...)})
		}
		return out
	}
	for _, c := range []struct {
		name   string
		checks []check
		want   string
	}{
		{"healthy for the whole probation", checks(time.Second, 11, healthy), "new"},
		{"healthy for a second less", checks(time.Second, 10, healthy), ""},
		{"never alive", checks(time.Second, 60, silent), ""},
		{"outdated log", checks(time.Second, 60, behind), ""},
		{"one check without an answer", append(checks(time.Second, 10, healthy), append(checks(time.Second, 1, silent), checks(time.Second, 10, healthy)...)...), ""},
		{"no checks for a while", append(checks(time.Second, 10, healthy), checks(4*time.Second, 1, healthy)...), ""},
		{"longest healthy server first", append(checks(time.Second, 1, other), checks(time.Second, 15, healthy, other)...), "other"},
		{"longest healthy server first, in another order", append(checks(time.Second, 1, other), checks(time.Second, 15, other, healthy)...), "other"},
		{"first of two equal servers", checks(time.Second, 11, healthy, other), "new"},
		{"longest allowed gap between checks", checks(maxHealthCheckGap, 5, healthy), "new"},
		{"all servers have votes", checks(time.Second, 20), ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			var w VoteTracker
			now, got := time.Unix(0, 0), ""
			for _, l := range c.checks {
				now = now.Add(l.after)
				got = w.Next(now, l.sees)
			}
			if got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

func TestNewVoterMustNotCostMajority(t *testing.T) {
	for _, c := range []struct{ voters, answer int }{{1, 1}, {2, 1}, {2, 2}, {3, 2}, {3, 3}, {4, 2}, {4, 3}, {5, 2}, {5, 3}} {
		servers := []VoteCandidate{{Name: "new", IsAlive: true, IsCurrent: true}}
		for i := range c.voters {
			servers = append(servers, VoteCandidate{Name: string(rune('a' + i)), Voter: true, IsAlive: i < c.answer})
		}
		var w VoteTracker
		got, now := "", time.Unix(0, 0)
		for range 12 {
			got, now = w.Next(now, servers), now.Add(time.Second)
		}
		if bears := 2*(c.answer+1) > c.voters+1; (got != "") != bears {
			t.Errorf("%d of %d voters are alive: got %q", c.answer, c.voters, got)
		}
	}
}

// HealthySince is the time that operators see in the status of a new node.
func TestHealthySince(t *testing.T) {
	var w VoteTracker
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	for _, c := range []struct {
		second, since int64
		is            VoteCandidate
	}{
		{1, 1, VoteCandidate{Name: "new", IsAlive: true, IsCurrent: true}},
		{3, 1, VoteCandidate{Name: "new", IsAlive: true, IsCurrent: true}},
		{4, 0, VoteCandidate{Name: "new", IsAlive: true}},
		{5, 5, VoteCandidate{Name: "new", IsAlive: true, IsCurrent: true}},
	} {
		w.Next(at(c.second), []VoteCandidate{c.is})
		if since, healthy := w.HealthySince("new"); healthy != (c.since > 0) || (healthy && !since.Equal(at(c.since))) {
			t.Errorf("second %d: got healthy %v since %v, want since %d", c.second, healthy, since, c.since)
		}
	}
}
