package propose

import (
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/forward"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

func TestQueuedCommandsShareAnEntry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFakeLog(10 * time.Millisecond)
		p, _, end := l.propose(t, nil)
		defer end()
		synctest.Wait()
		for i := range 100 { // the first command gets an entry of its own, and all others share the next one
			p.queue.put(newOffers(newCommands(i, 1)))
			synctest.Wait()
		}
		time.Sleep(time.Second)
		synctest.Wait()
		entries, cmds := l.countProposed()
		if cmds != 100 || entries != 2 || l.highestInFlight != 1 {
			t.Errorf("got %d commands in %d entries, %d in flight; want 100, 2, 1", cmds, entries, l.highestInFlight)
		}
		if got := l.state().Seq(); got != p.view.Seq() {
			t.Errorf("the machine is at seq %d, the head at %d", got, p.view.Seq())
		}
		if a, b := l.state().Hash(), p.view.Hash(); a != b {
			t.Errorf("the machine's hash is %x, the head's %x", a, b)
		}
		if len(p.queue.requestIDs) != 0 {
			t.Errorf("got %d known request ids, want 0", len(p.queue.requestIDs))
		}
	})
}

func TestLargeEntriesAreProposedInParallel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFakeLog(10 * time.Millisecond)
		p, _, end := l.propose(t, nil)
		defer end()
		synctest.Wait()
		const batches = 2 * maxInFlight
		for i := range batches {
			p.queue.put(newOffers(newCommands(i*largeEntryCommands, largeEntryCommands)))
			synctest.Wait()
		}
		time.Sleep(time.Second)
		synctest.Wait()
		if entries, cmds := l.countProposed(); cmds != batches*largeEntryCommands || entries > batches || l.highestInFlight != maxInFlight {
			t.Errorf("got %d commands in %d entries, %d in flight; want maxInFlight in flight", cmds, entries, l.highestInFlight)
		}
	})
}

func TestEntrySizeIsLimitedAndDuplicatesAreDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFakeLog(time.Millisecond)
		p, _, end := l.propose(t, nil)
		defer end()
		cmds := newCommands(0, 5000)
		p.queue.put(newOffers(cmds))
		p.queue.put(newOffers(cmds[:100]))
		time.Sleep(time.Second)
		synctest.Wait()
		entries, count := l.countProposed()
		if count != 5000 || entries < 2 {
			t.Errorf("got %d commands in %d entries, want 5000 in several", count, entries)
		}
		for _, e := range l.entries {
			if len(e.Commands) > maxEntryCommands {
				t.Errorf("got an entry with %d commands, want at most maxEntryCommands", len(e.Commands))
			}
		}
		q := newQueue(10)
		if refused := q.put(newOffers(newCommands(0, 12))); len(refused) != 2 {
			t.Errorf("got %d refused commands, want 2", len(refused))
		}
	})
}

func TestDecisionsShareTheEntryThatCausesThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFakeLog(time.Millisecond)
		var calls atomic.Int32
		decide := func(d *fsm.Draft) {
			calls.Add(1)
			if _, ok := d.View().Worker(clustertest.WorkerID(0)); !ok {
				return
			}
			if _, ok := d.View().Worker(clustertest.WorkerID(1)); ok {
				return
			}
			d.Add(clustertest.RegisterWorker(1))
		}
		p, _, end := l.propose(t, decideInOneCall(decide))
		defer end()
		time.Sleep(time.Second)
		synctest.Wait()
		if entries, _ := l.countProposed(); entries != 0 || calls.Load() != 1 {
			t.Errorf("got %d entries and %d calls of decide without commands, want 0 and 1", entries, calls.Load())
		}
		p.queue.put(newOffers(newCommands(0, 1)))
		time.Sleep(time.Second)
		synctest.Wait()
		if entries, cmds := l.countProposed(); entries != 1 || cmds != 2 {
			t.Errorf("%d commands in %d entries, want 2 in 1", cmds, entries)
		}
	})
}

func TestUnfinishedDecisionsContinueInTheNextEntry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFakeLog(time.Millisecond)
		const full = 1024
		const want = 2*full + 5
		decide := func(d *fsm.Draft, _ state.Cursor) (next state.Cursor) {
			have := int(d.View().Seq()) - 1 // number of commands so far, without the bootstrap command
			d.Add(newCommands(have, min(full, want-have))...)
			if have+full < want {
				next.Cohorts.RemainingRounds = 1
			}
			return next
		}
		p, _, end := l.propose(t, decide)
		defer end()
		time.Sleep(time.Second)
		synctest.Wait()
		if entries, cmds := l.countProposed(); cmds != want || entries != 3 {
			t.Errorf("got %d commands in %d entries, want %d in 3", cmds, entries, want)
		}
		p.queue.put(newOffers(newCommands(want, 1)))
		time.Sleep(time.Second)
		synctest.Wait()
		if entries, cmds := l.countProposed(); cmds != want+1 || entries != 4 {
			t.Errorf("got %d commands in %d entries at the end, want one more command in 4", cmds, entries)
		}
	})
}

// If Decide has not finished, it returns a cursor, and is called again with it. Calls that add no commands cause no log
// entries.
func TestDecideIsCalledUntilItIsFinished(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFakeLog(time.Millisecond)
		var calls atomic.Int32
		decide := func(d *fsm.Draft, from state.Cursor) (next state.Cursor) {
			calls.Add(1)
			if n := len(from.Cohorts.Head.Cohort); n < 9 {
				next.Cohorts.Head.Cohort = strings.Repeat("x", n+1)
			} else if _, ok := d.View().Worker(clustertest.WorkerID(1)); !ok {
				d.Add(clustertest.RegisterWorker(1))
			}
			return next
		}
		p, _, end := l.propose(t, decide)
		defer end()
		time.Sleep(time.Second)
		synctest.Wait()
		if entries, cmds := l.countProposed(); entries != 1 || cmds != 1 {
			t.Errorf("got %d commands in %d entries, want 1 in 1, from the tenth call", cmds, entries)
		}
		before := calls.Load()
		p.queue.put(newOffers(newCommands(5, 1)))
		time.Sleep(time.Second)
		synctest.Wait()
		if n := calls.Load() - before; n != 10 {
			t.Errorf("got %d calls of decide after a change, want 10", n)
		}
		if entries, _ := l.countProposed(); entries != 2 {
			t.Errorf("got %d entries, want 2", entries)
		}
	})
}

// A decision can need several calls of Decide. If an entry is made in between, it may free slots for task runs that
// earlier calls have skipped. So the decision starts again.
func TestANewEntryRestartsAnUnfinishedDecision(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFakeLog(time.Millisecond)
		var from state.Cursor
		decide := func(_ *fsm.Draft, at state.Cursor) state.Cursor {
			from = at
			return state.Cursor{}
		}
		p := New(l.newConfig(decide))
		p.cursor.Cohorts = state.CursorPosition{Head: state.QueueHead{Cohort: "x"}, RemainingRounds: 1}
		p.queue.put(newOffers(newCommands(0, 1)))
		p.inFlightSlots <- struct{}{}
		if _, err := p.proposeNext(false); err != nil {
			t.Fatal(err)
		}
		if from.Cohorts.RemainingRounds != 2 {
			t.Errorf("got %d remaining passes, want 2", from.Cohorts.RemainingRounds)
		}
	})
}

func TestAnyErrorEndsTheProposer(t *testing.T) {
	for _, c := range []struct {
		name string
		harm func(*fakeLog)
		want error
	}{
		{"leadership lost", func(l *fakeLog) { l.entryError = raft.ErrLeadershipLost }, raft.ErrLeadershipLost},
		{"transfer in progress", func(l *fakeLog) { l.entryError = raft.ErrLeadershipTransferInProgress }, raft.ErrLeadershipTransferInProgress},
		{"a wrong speculation", func(l *fakeLog) { l.wrongSeq = true }, errSpeculation},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := newFakeLog(time.Millisecond)
				p, ended, end := l.propose(t, nil)
				p.queue.put(newOffers(newCommands(0, 3)))
				time.Sleep(100 * time.Millisecond)
				synctest.Wait()
				l.mu.Lock()
				c.harm(l)
				l.mu.Unlock()
				p.queue.put(newOffers(newCommands(10, 3)))
				if err := <-ended; !errors.Is(err, c.want) {
					t.Errorf("ended with %v, want %v", err, c.want)
				}
				end()
				// The proposer of the next leadership must continue from the committed state.
				l.mu.Lock()
				l.entryError, l.wrongSeq = nil, false
				l.mu.Unlock()
				p, _, end = l.propose(t, nil)
				defer end()
				p.queue.put(newOffers(newCommands(20, 1)))
				time.Sleep(100 * time.Millisecond)
				synctest.Wait()
				if a, b := l.state().Hash(), p.view.Hash(); a != b {
					t.Errorf("the machine's hash is %x, the new head's %x", a, b)
				}
			})
		})
	}
}

func TestExpiredTimerCausesAnEntry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const tenant, run = "707d0855-80ab-4e1f-a156-f1c4546cbf52", "00000000-0000-7000-8000-000000000003"
		definition, err := proto.Marshal(&limpetv1.WorkflowDefinition{
			Name: "w", Tasks: []*limpetv1.TaskDefinition{{Name: "t", Action: "w:t", ScheduleTimeout: int64(time.Minute)}},
		})
		if err != nil {
			t.Fatal(err)
		}
		l := newFakeLog(time.Millisecond)
		p, _, end := l.propose(t, nil)
		defer end()
		p.queue.put(newOffers([]fsm.Command{
			{RequestId: forward.NewRequestID(), Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
				TenantId: tenant, WorkflowId: "00000000-0000-7000-8000-000000000001",
				VersionId: "00000000-0000-7000-8000-000000000002", Definition: definition,
			}}},
			{RequestId: forward.NewRequestID(), Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{
				TenantId: tenant, Runs: []*limpetv1.RunSpec{{RunId: run, Workflow: "w", Input: []byte("{}")}},
			}}},
		}))
		time.Sleep(59 * time.Second)
		synctest.Wait()
		if entries, _ := l.countProposed(); entries != 1 {
			t.Errorf("%d entries before the deadline, want 1", entries)
		}
		time.Sleep(2 * time.Second)
		synctest.Wait()
		if entries, _ := l.countProposed(); entries != 2 {
			t.Errorf("%d entries after the deadline, want 2", entries)
		}
		if r, ok := l.state().Run(run); !ok || r.Status != state.Failed {
			t.Errorf("got run %v, want a failed one", r)
		}
	})
}

func TestCommitTimeIsReportedForEachEntry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const delay = 10 * time.Millisecond
		l := newFakeLog(delay)
		var told []time.Duration
		l.commitTime = func(took time.Duration) { told = append(told, took) }
		p, _, end := l.propose(t, nil)
		for i := range 2 {
			p.queue.put(newOffers(newCommands(i, 1)))
			time.Sleep(time.Second)
		}
		end()
		if len(told) != 2 || told[0] != delay || told[1] != delay {
			t.Errorf("told %v, want twice %v", told, delay)
		}
	})
}

// A leader reports only the newest commit to the followers, not each one before it.
func TestOnlyTheNewestCommitIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFakeLog(10 * time.Millisecond)
		var told []uint64
		l.committed = func(index uint64) { told = append(told, index) }
		p, _, end := l.propose(t, nil)
		defer end()
		p.queue.put(newOffers(newCommands(0, 1)))
		time.Sleep(time.Second)
		for i := range maxInFlight {
			p.queue.put(newOffers(newCommands((i+1)*largeEntryCommands, largeEntryCommands)))
			synctest.Wait()
		}
		time.Sleep(time.Second)
		synctest.Wait()
		if want := []uint64{1, 1 + maxInFlight}; !slices.Equal(told, want) {
			t.Errorf("got the indexes %d, want %d", told, want)
		}
	})
}

// A linearizable read must see every answered command, so it waits for the newest proposed entry.
func TestNewestReturnsTheNewestProposedEntry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFakeLog(time.Minute)
		p, _, end := l.propose(t, nil)
		defer end()
		if got, want := p.Newest(), l.state().Now(); got != want {
			t.Errorf("before any entry got %d, want %d", got, want)
		}
		// Commands without a request id get different ones, so neither is dropped as a duplicate.
		p.Propose(clustertest.RegisterWorker(1))
		p.Propose(clustertest.RegisterWorker(2))
		time.Sleep(2 * time.Minute) // the second command may wait for the entry of the first
		entries, cmds := l.countProposed()
		if want := l.entries[entries-1].Stamp.Instant; cmds != 2 || p.Newest() != want {
			t.Errorf("got %d commands and the newest instant %d, want 2 commands and %d", cmds, p.Newest(), want)
		}
	})
}

// Small commands wait until the entry in flight is committed. A large command would delay the next entry, so it isn't
// held back.
func TestLargeCommandIsProposedAtOnce(t *testing.T) {
	for size, want := range map[int]int{largeEntryBytes / 2: 1, largeEntryBytes: 2} {
		synctest.Test(t, func(t *testing.T) {
			l := newFakeLog(time.Second)
			p, _, end := l.propose(t, nil)
			defer end()
			p.queue.put(newOffers(newCommands(0, 1)))
			synctest.Wait()
			report := newReport()
			report.GetReportCompleted().Output = make([]byte, size)
			p.queue.put(newOffers([]fsm.Command{report}))
			synctest.Wait()
			if l.highestInFlight != want {
				t.Errorf("with a command of %d bytes got %d entries in flight, want %d", size, l.highestInFlight, want)
			}
		})
	}
}

// A node can apply an entry and repeat its command before the proposer has seen the commit.
func TestCommandWithNewVerdictIsNoDuplicate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const id = "00000000-0000-7000-8000-000000000001"
		l := newFakeLog(10 * time.Millisecond)
		tenant := clustertest.Bootstrap().GetBootstrap().GetTenantId()
		definition, _ := proto.Marshal(&limpetv1.WorkflowDefinition{
			Name: "w", Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: "w:a"}}, Idempotency: &limpetv1.Idempotency{Expression: "'k'", Ttl: int64(time.Hour)},
		})
		l.machine.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: 2}, Commands: []fsm.Command{
			{Kind: &limpetv1.Command_RaiseLevel{RaiseLevel: &limpetv1.RaiseLevel{Level: state.NewestLevel}}},
			{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{TenantId: tenant, WorkflowId: id, VersionId: id, Definition: definition}}},
		}})
		p, _, end := l.propose(t, nil)
		defer end()
		trigger := func(v *limpetv1.Verdict) {
			p.Enqueue([]forward.Offer{{Command: &limpetv1.Command{RequestId: []byte("call"), Kind: &limpetv1.Command_TriggerRuns{
				TriggerRuns: &limpetv1.TriggerRuns{TenantId: tenant, Runs: []*limpetv1.RunSpec{{RunId: id, Workflow: "w", Verdict: v}}},
			}}}})
		}
		l.onResults = func(results []fsm.Result) {
			if no := results[0].Refusal; no != nil && no.Why.Code == cause.VerdictOld {
				trigger(&limpetv1.Verdict{VersionId: id, Key: "k"})
			}
		}
		trigger(nil)
		time.Sleep(3 * l.commitDelay)
		if _, ok := l.state().Run(id); !ok {
			t.Error("the repeated command has started no run")
		}
	})
}
