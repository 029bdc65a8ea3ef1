package propose

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/forward"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// A lane must return commands in order. It reuses its memory, but must not keep references to removed commands there.
func TestLaneKeepsOrderAndFreesCommands(t *testing.T) {
	testkit.Check(t, func(t *rapid.T) {
		var l commandLane
		var want []fsm.Command
		for range rapid.IntRange(1, 200).Draw(t, "steps") {
			for range rapid.IntRange(0, 9).Draw(t, "come") {
				c := &limpetv1.Command{}
				l.push(queuedCommand{cmd: c, size: 1})
				want = append(want, c)
			}
			var b commandBatch
			l.moveTo(&b, rapid.IntRange(0, 12).Draw(t, "most"), rapid.IntRange(1, 12).Draw(t, "bytes"))
			for i, c := range b.cmds {
				if c != want[i] {
					t.Fatalf("command %d is out of order", i)
				}
			}
			if want = want[len(b.cmds):]; l.len() != len(want) {
				t.Fatalf("got length %d, want %d", l.len(), len(want))
			}
			for i, x := range l.commands[:cap(l.commands)] {
				if x.cmd != nil && (i < l.removedCount || i >= len(l.commands)) {
					t.Fatal("the lane still references a removed command")
				}
			}
		}
	})
}

func TestQueueReusesItsMemory(t *testing.T) {
	q := newQueue(1 << 10)
	offers := make([]forward.Offer, 64)
	for i := range offers {
		offers[i] = forward.Offer{Command: &limpetv1.Command{RequestId: []byte{byte(i)}}, Data: []byte{1}}
	}
	round := func() {
		q.put(offers)
		q.forgetRequestIDs(q.takeBatch().cmds)
	}
	round()
	first := cap(q.ordinaryCommands.commands)
	for range 100 {
		round()
	}
	if got := cap(q.ordinaryCommands.commands); got != first || first == 0 {
		t.Errorf("got capacity %d, want %d", got, first)
	}
}

// If commands that didn't fit into an entry went to the back of the queue, newer commands would overtake them again and
// again, until their callers gave up.
func TestPutBackReturnsCommandsToTheFront(t *testing.T) {
	for name, c := range map[string]struct {
		next func() fsm.Command
		lane func(*queue) *commandLane
	}{
		"reports":  {newReport, func(q *queue) *commandLane { return &q.ordinaryCommands }},
		"new runs": {newTrigger, func(q *queue) *commandLane { return &q.newRuns }},
	} {
		t.Run(name, func(t *testing.T) {
			q := newQueue(100)
			put := func(ids string) {
				for _, id := range ids {
					cmd := c.next()
					cmd.RequestId = []byte(string(id))
					q.put([]forward.Offer{{Command: cmd}})
				}
			}
			put("abcd")
			size := q.bytes
			b := q.takeBatch()
			put("ef")
			q.putBack(c.lane(q), &b, 1, len(b.cmds)) // only the first command fits into the entry
			next, got := q.takeBatch(), []byte(nil)
			for _, cmd := range next.cmds {
				got = append(got, cmd.GetRequestId()...)
			}
			if string(got) != "bcdef" || !next.enqueuedAt[0].Equal(b.enqueuedAt[1]) {
				t.Errorf("got the commands %s, want bcdef; got the time %v for b, want %v", got, next.enqueuedAt[0], b.enqueuedAt[1])
			}
			if size == 0 || q.bytes != 0 || !q.empty() {
				t.Errorf("got size %d with commands and %d without, want 0 without", size, q.bytes)
			}
		})
	}
}

// The queue must not treat the request id of a refused command as queued. Otherwise, it would drop the repeated command
// as a duplicate, and the caller would wait in vain.
func TestRefusedCommandCanBeQueuedLater(t *testing.T) {
	q := newQueue(2)
	refused := newReport()
	q.put(newOffers([]fsm.Command{newReport(), newReport()}))
	for range 2 { // a second time, because the first refusal must not add the id
		if got := q.put(newOffers([]fsm.Command{refused})); !slices.Equal(got, []string{string(refused.GetRequestId())}) {
			t.Fatalf("got refusals %q of a full queue", got)
		}
	}
	q.takeBatch()
	if got := q.put(newOffers([]fsm.Command{refused})); len(got) != 0 || q.len() != 1 {
		t.Errorf("got refusals %q and %d queued commands, want 0 and 1", got, q.len())
	}
	if got := q.put(newOffers([]fsm.Command{refused})); len(got) != 0 || q.len() != 1 {
		t.Errorf("got refusals %q and %d queued commands after a duplicate, want 0 and 1", got, q.len())
	}
}

// newTrigger and newReport return minimal commands that the state machine would refuse.
func newTrigger() fsm.Command {
	return &limpetv1.Command{RequestId: forward.NewRequestID(), Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{Runs: []*limpetv1.RunSpec{{}}}}}
}

func newReport() fsm.Command {
	return &limpetv1.Command{RequestId: forward.NewRequestID(), Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{}}}
}

// When the queue has almost no space, it must still accept reports, so that running tasks can finish.
func TestFullQueueRefusesNewRunsBeforeReports(t *testing.T) {
	const limit = 8
	q := newQueue(limit)
	for i := range limit {
		if refused := q.put([]forward.Offer{{Command: newTrigger()}}); (i < limit/4*3) != (len(refused) == 0) {
			t.Errorf("trigger %d: got %d refusals", i, len(refused))
		}
	}
	for i := range limit {
		if refused := q.put([]forward.Offer{{Command: newReport()}}); (i < limit/4) != (len(refused) == 0) {
			t.Errorf("report %d: got %d refusals", i, len(refused))
		}
	}
}

// Commands that start runs and other commands wait in separate queues, the lanes. Entries must keep their limits, and
// commands of the same lane their order. Neither lane may keep the other one out of the entries.
func TestEachEntryContainsBothLanes(t *testing.T) {
	testkit.Check(t, func(t *rapid.T) {
		const share = maxEntryBytes / 8
		q, size := newQueue(1<<20), rapid.SampledFrom([]int{1, 100, share / 2, share, maxEntryBytes, 2 * maxEntryBytes}).Draw(t, "size")
		var want [2][]string
		for lane, next := range []func() fsm.Command{newReport, newTrigger} {
			for range rapid.SampledFrom([]int{0, 1, 20, maxEntryCommands + 1}).Draw(t, "commands") {
				cmd := next()
				if len(q.put([]forward.Offer{{Command: cmd, Data: largeData[:size]}})) == 0 {
					want[lane] = append(want[lane], string(cmd.GetRequestId()))
				}
			}
		}
		for !q.empty() {
			runs, others := q.newRuns.len(), q.ordinaryCommands.len()
			b := q.takeBatch()
			if n := len(b.cmds); n == 0 || n > maxEntryCommands || (n > 1 && b.bytes > maxEntryBytes) || b.bytes != n*size {
				t.Fatalf("got an entry with %d commands and %d bytes, want at most one large command, or the limits of an entry", n, b.bytes)
			}
			startsNoRun, startsOnlyRuns := b.ordinaryCount == len(b.cmds), b.ordinaryCount == 0
			if starves := (runs > 0 && startsNoRun) || (others > 0 && startsOnlyRuns); size <= share && starves {
				t.Fatalf("queued: %d ordinary commands and %d new runs; got %d and %d in the entry", others, runs, b.ordinaryCount, len(b.cmds)-b.ordinaryCount)
			}
			for lane, cmds := range [][]fsm.Command{b.cmds[:b.ordinaryCount], b.cmds[b.ordinaryCount:]} {
				for _, cmd := range cmds {
					if string(cmd.GetRequestId()) != want[lane][0] {
						t.Fatal("a command was overtaken")
					}
					want[lane] = want[lane][1:]
				}
			}
		}
		if q.bytes != 0 || len(want[0])+len(want[1]) != 0 {
			t.Fatalf("got %d bytes in an empty queue, and %d missing commands", q.bytes, len(want[0])+len(want[1]))
		}
	})
}

// If many other commands wait too, new runs get an eighth of an entry, or more if the first run is larger. Otherwise,
// they get all the space that the other commands leave.
func TestSharesOfTheLanesInAnEntry(t *testing.T) {
	const most, bytes = maxEntryCommands, maxEntryBytes
	for name, c := range map[string]struct {
		reports, runs   int // numbers of queued commands
		size, first     int // size of each command and of the first run, in bytes
		ordinary, begin int // expected numbers of reports and of runs in the entry
	}{
		"many of both":                      {most, most, 1, 1, most * 7 / 8, most / 8},
		"few runs":                          {most, 5, 1, 1, most - 5, 5},
		"few reports":                       {5, most, 1, 1, 5, most - 5},
		"large ones":                        {99, 99, bytes / 16, bytes / 16, 14, 2},
		"a larger run":                      {99, 99, bytes / 16, bytes / 4, 12, 1},
		"a run as large as an entry":        {99, 99, bytes / 16, bytes, 2, 0},
		"a run larger than an entry, alone": {0, 2, bytes / 16, bytes * 2, 0, 1},
	} {
		q := newQueue(1 << 20)
		for range c.reports {
			q.put([]forward.Offer{{Command: newReport(), Data: largeData[:c.size]}})
		}
		for i := range c.runs {
			size := c.size
			if i == 0 {
				size = c.first
			}
			q.put([]forward.Offer{{Command: newTrigger(), Data: largeData[:size]}})
		}
		if b := q.takeBatch(); b.ordinaryCount != c.ordinary || len(b.cmds)-b.ordinaryCount != c.begin {
			t.Errorf("%s: got %d reports and %d runs, want %d and %d", name, b.ordinaryCount, len(b.cmds)-b.ordinaryCount, c.ordinary, c.begin)
		}
	}
}

// largeData provides the bytes of large commands, whose content is never read.
var largeData = make([]byte, maxQueueBytes/4)

func TestQueueLimitsItsSizeInBytes(t *testing.T) {
	q := newQueue(100)
	for i := range 5 {
		// New runs may fill only three quarters of the queue, so that reports still fit.
		if got := q.put([]forward.Offer{{Command: newTrigger(), Data: largeData}}); (len(got) > 0) != (i >= 3) {
			t.Errorf("%d MiB of new runs: got %d refusals", (i+1)*len(largeData)>>20, len(got))
		}
	}
	for i := range 2 {
		if got := q.put([]forward.Offer{{Command: newReport(), Data: largeData}}); (len(got) > 0) != (i >= 1) {
			t.Errorf("got %d refusals of report %d", len(got), i)
		}
	}
}

// The load control uses the time that reports have spent in the queue. A report that returns to the queue continues to
// wait.
func TestBatchMeasuresHowLongReportsWereQueued(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := newQueue(100)
		check := func(b *commandBatch, oldest, waited time.Duration, reports int) {
			t.Helper()
			if b.oldestWait != oldest || b.totalReportWait != waited || b.reports != reports {
				t.Errorf("got %v for the oldest command, and %d reports with %v in total; want %v, %d, %v", b.oldestWait, b.reports, b.totalReportWait, oldest, reports, waited)
			}
		}
		q.put(newOffers([]fsm.Command{newTrigger()}))
		time.Sleep(time.Second)
		for range 2 {
			q.put(newOffers([]fsm.Command{newReport()}))
			time.Sleep(time.Second)
		}
		b := q.takeBatch()
		check(&b, 3*time.Second, 3*time.Second, 2)
		q.putBack(&q.ordinaryCommands, &b, 1, 2)
		check(&b, 3*time.Second, 2*time.Second, 1)
		time.Sleep(time.Second)
		b = q.takeBatch()
		check(&b, 2*time.Second, 2*time.Second, 1)
	})
}
