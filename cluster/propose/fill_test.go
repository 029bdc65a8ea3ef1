package propose

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/forward"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// One entry may contain 4,096 commands, and each can create a thousand task runs. Without a time limit, such an entry
// would take many seconds. The test needs the real clock, because work takes no virtual time. A busy machine only causes
// more entries.
func TestExpensiveCommandsAreSpreadOverEntries(t *testing.T) {
	const tenant, runs = "11111111-1111-4111-8111-111111111111", 200
	id := func(i int) string { return fmt.Sprintf("%08x-0000-7000-8000-%012x", i, i) }
	def := &limpetv1.WorkflowDefinition{Name: "w"}
	for i := range fsm.MaxTasks {
		def.Tasks = append(def.Tasks, &limpetv1.TaskDefinition{Name: fmt.Sprint("t", i), Action: "a"})
	}
	raw, err := proto.Marshal(def)
	if err != nil {
		t.Fatal(err)
	}
	m := fsm.NewMachine()
	m.ApplyCommands([]fsm.Command{
		{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{TenantId: tenant, ClusterId: "c", KeyId: "k", Key: []byte{1}}}},
		{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{TenantId: tenant, WorkflowId: id(1), VersionId: id(2), Definition: raw}}},
	})
	p := New(Config{Head: m, Clock: NewClock(0, 0, time.Now, time.Now), Applied: m.View, MaxWaiting: 2 * runs})
	var want []string
	for i := range runs {
		want = append(want, id(i+10))
		p.queue.put([]forward.Offer{{Command: &limpetv1.Command{RequestId: []byte(want[i]), Kind: &limpetv1.Command_TriggerRuns{
			TriggerRuns: &limpetv1.TriggerRuns{TenantId: tenant, Runs: []*limpetv1.RunSpec{{RunId: want[i], Workflow: "w"}}},
		}}}})
	}
	p.queue.put([]forward.Offer{{Command: &limpetv1.Command{RequestId: []byte("report"), Kind: &limpetv1.Command_ReportStarted{ReportStarted: &limpetv1.ReportStarted{}}}}})
	var got []string
	entries := 0
	for ; !p.queue.empty(); entries++ {
		b, draft := p.queue.takeBatch(), m.Draft(state.Stamp{Instant: state.Instant(entries + 1)})
		p.addCommands(draft, &b)
		if draft.Len() != len(b.cmds) || len(b.cmds) == 0 {
			t.Fatalf("got %d commands in the draft and %d in the batch, want the same number", draft.Len(), len(b.cmds))
		}
		for _, c := range b.cmds {
			got = append(got, string(c.GetRequestId()))
		}
	}
	if entries < 3 {
		t.Errorf("got %d task runs in %d entries, want at least 3 entries", runs*fsm.MaxTasks, entries)
	}
	if !slices.Equal(got, append([]string{"report"}, want...)) {
		t.Errorf("got the commands in the order %s, want the report first", got)
	}
	if p.queue.bytes != 0 {
		t.Errorf("got size %d of an empty queue, want 0", p.queue.bytes)
	}
}
