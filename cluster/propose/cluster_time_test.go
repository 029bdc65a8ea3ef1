package propose

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/forward"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

func TestClusterTimeAlwaysAdvances(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := NewClock(1000, 5*time.Second, time.Now, time.Now)
		first := c.Stamp().Instant
		if want := state.Instant(1000).Add(5 * time.Second); first != want {
			t.Errorf("got first instant %d, want %d", first, want)
		}
		if second := c.Stamp().Instant; second != first+1 {
			t.Errorf("got instant %d at the same time as %d, want the next one", second, first)
		}
		time.Sleep(time.Second)
		synctest.Wait()
		if got := c.Stamp().Instant; got != first.Add(time.Second) {
			t.Errorf("got instant %d a second after %d; they must differ by a second", got, first)
		}
		if got := NewClock(1000, -time.Hour, time.Now, time.Now).Stamp().Instant; got != 1001 {
			t.Errorf("got first instant %d with a negative led, want 1001", got)
		}
	})
}

// commandsForRuns returns commands for n runs that fail after timeout, because there is no worker.
func commandsForRuns(t *testing.T, n int, timeout time.Duration) []fsm.Command {
	t.Helper()
	const tenant = "707d0855-80ab-4e1f-a156-f1c4546cbf52"
	definition, err := proto.Marshal(&limpetv1.WorkflowDefinition{
		Name: "w", Tasks: []*limpetv1.TaskDefinition{{Name: "t", Action: "w:t", ScheduleTimeout: int64(timeout)}},
	})
	if err != nil {
		t.Fatal(err)
	}
	trigger := &limpetv1.TriggerRuns{TenantId: tenant}
	for i := range n {
		trigger.Runs = append(trigger.Runs, &limpetv1.RunSpec{RunId: fmt.Sprintf("00000000-0000-7000-9000-%012d", i), Workflow: "w", Input: []byte("{}")})
	}
	return []fsm.Command{
		{RequestId: forward.NewRequestID(), Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
			TenantId: tenant, WorkflowId: "00000000-0000-7000-8000-000000000001", VersionId: "00000000-0000-7000-8000-000000000002", Definition: definition,
		}}},
		{RequestId: forward.NewRequestID(), Remember: true, Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: trigger}},
	}
}

func TestIdleLeaderRemovesOldObjectsAndThenWritesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFakeLog(time.Millisecond)
		p, _, end := l.propose(t, nil)
		defer end()
		p.queue.put(newOffers(commandsForRuns(t, 500, time.Second)))
		time.Sleep(l.state().Settings().RetentionAge)
		if v := l.state(); v.CountFinished() != 500 || v.CountStoredResults() != 0 {
			t.Errorf("got %d finished runs and %d results of requests, want 500 and 0", v.CountFinished(), v.CountStoredResults())
		}
		time.Sleep(3 * time.Second)
		entries, _ := l.countProposed()
		if runs := l.state().Counts().Runs; runs != 0 || entries > 25 {
			t.Errorf("got %d runs after %d entries, want none after at most 25", runs, entries)
		}
		time.Sleep(24 * time.Hour)
		if later, _ := l.countProposed(); later != entries {
			t.Errorf("got %d entries without any deadline", later-entries)
		}
	})
}

// A restart loses the time since the latest entry.
func TestIdleLeaderRecordsTheTimeBeforeADeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const timeout = 30 * 24 * time.Hour
		l, began := newFakeLog(time.Millisecond), time.Now()
		p, _, end := l.propose(t, nil)
		defer end()
		p.queue.put(newOffers(commandsForRuns(t, 1, timeout)))
		for left := timeout / 2; left > time.Second; left /= 2 {
			time.Sleep(left)
			if lost := time.Since(began) - time.Duration(l.state().Now()); lost > max(time.Minute, left/99)+time.Second {
				t.Errorf("%v before the deadline, a restart would lose %v", left, lost)
			}
		}
		if entries, _ := l.countProposed(); entries > 1000 {
			t.Errorf("got %d entries in a month, want at most 1000", entries)
		}
	})
}
