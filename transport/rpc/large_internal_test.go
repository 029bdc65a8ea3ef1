package rpc

import (
	"fmt"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// In an earlier build, the results of a run were copied before their size was checked. This took 4 GB for each caller
// that waited for the run.
func TestLargeResultsAreNotCopied(t *testing.T) {
	const tenant, tasks, size = "11111111-1111-4111-8111-111111111111", 100, 3 << 20
	id := func(i int) string { return fmt.Sprintf("%08x-0000-7000-8000-%012x", i, i) }
	def := &limpetv1.WorkflowDefinition{Name: "w"}
	for i := range tasks {
		def.Tasks = append(def.Tasks, &limpetv1.TaskDefinition{Name: fmt.Sprint("t", i), Action: "a"})
	}
	raw, err := proto.Marshal(def)
	if err != nil {
		t.Fatal(err)
	}
	m := fsm.NewMachine()
	apply := func(cmds ...fsm.Command) {
		for _, r := range m.ApplyCommands(cmds).Results {
			if r.Refusal != nil {
				t.Fatal(r.Refusal)
			}
		}
	}
	apply(
		&limpetv1.Command{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{TenantId: tenant, ClusterId: "c", KeyId: "k", Key: []byte{1}}}},
		&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{TenantId: tenant, WorkflowId: id(1), VersionId: id(2), Definition: raw}}},
		&limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{
			TenantId: tenant, WorkerId: id(3), Actions: []string{"a"}, Slots: []*limpetv1.SlotRequest{{Type: "default", Units: tasks}},
		}}},
		&limpetv1.Command{Kind: &limpetv1.Command_AttachSession{AttachSession: &limpetv1.AttachSession{WorkerId: id(3), Session: "s"}}},
		&limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: tenant, Runs: []*limpetv1.RunSpec{{RunId: id(4), Workflow: "w"}}}}},
	)
	run, _ := m.View().Run(state.RunID(id(4)))
	output := []byte(`"` + strings.Repeat("x", size) + `"`) // shared by all tasks
	for _, task := range run.Tasks {
		apply(
			&limpetv1.Command{Kind: &limpetv1.Command_Assign{Assign: &limpetv1.Assign{TaskRunId: string(task), WorkerId: id(3), Epoch: 1}}},
			&limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{TenantId: tenant, TaskRunId: string(task), Output: output}}},
		)
	}
	view := m.View()
	run, _ = view.Run(run.ID)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	e := runFinishedEvent(view, run, 4<<20)
	runtime.ReadMemStats(&after)
	if n := after.TotalAlloc - before.TotalAlloc; n > 2*size {
		t.Errorf("allocated %d bytes for an event of %d bytes", n, proto.Size(e))
	}
	whole := 0
	for _, r := range e.GetResults() {
		if r.Error == nil {
			whole++
		} else if r.Output != nil || !strings.Contains(r.GetError(), strconv.Itoa(len(output))) {
			t.Error(r.GetError())
		}
	}
	if whole != 1 || len(e.GetResults()) != tasks {
		t.Errorf("got %d of %d results, want 1, because only one fits", whole, len(e.GetResults()))
	}
}
