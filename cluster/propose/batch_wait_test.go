package propose

import (
	"testing"
	"time"
)

func TestPacerRegainsConfidence(t *testing.T) {
	p := newPacer()
	step := func(all bool) (waits bool) {
		p.recordCommit(32, 32, time.Millisecond)
		n, _ := p.batchTarget()
		if n > 0 {
			p.recordWait(all)
		}
		return n > 0
	}
	for range 50 {
		step(false)
	}
	if p.confidence > 0.2 {
		t.Fatalf("got confidence %.2f after 50 misses, want at most 0.2", p.confidence)
	}
	waited := 0
	for range 1000 {
		if step(true) {
			waited++
		}
	}
	if waited < 900 || p.confidence != 1 {
		t.Errorf("got %d of 1,000 entries that waited, and confidence %.2f; want at least 900 and 1", waited, p.confidence)
	}
}

// An entry waits for nine tenths of the active callers, but no longer than a commit takes.
func TestPacerTarget(t *testing.T) {
	const ms = time.Millisecond
	type seen struct {
		n, waiting int
		took       time.Duration
	}
	for name, c := range map[string]struct {
		seen []seen
		want int
		wait time.Duration
	}{
		"nothing was committed":         {nil, 0, 0},
		"ten callers":                   {[]seen{{8, 2, ms}}, 9, ms},
		"too few to wait for":           {[]seen{{4, 0, ms}}, 0, 0},
		"just enough":                   {[]seen{{5, 0, ms}}, 4, ms},
		"a slow disk":                   {[]seen{{10, 0, time.Second}}, 9, maxGatherTime},
		"one slow commit":               {[]seen{{10, 0, ms}, {10, 0, 2 * ms}}, 9, 1200 * time.Microsecond},
		"more callers count at once":    {[]seen{{10, 0, ms}, {100, 0, ms}}, 90, ms},
		"fewer callers count gradually": {[]seen{{100, 0, ms}, {50, 0, ms}}, 81, ms},
	} {
		p, want, wait := newPacer(), 0, time.Duration(0)
		for _, s := range c.seen {
			p.recordCommit(s.n, s.waiting, s.took)
			want, wait = p.batchTarget()
		}
		if want != c.want || wait != c.wait {
			t.Errorf("%s: got %d commands, %v; want %d, %v", name, want, wait, c.want, c.wait)
		}
	}
}
