// Package schedulertest builds states for the tests of the scheduler and of its explanations.
package schedulertest

import (
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/scheduler"
)

// Tenant is the ID of the tenant that a new machine has.
const Tenant = "11111111-1111-4111-8111-111111111111"

// Machine is a state machine that only the test writes to. The method Decide returns what the scheduler would
// assign, and AssignAll applies it.
type Machine struct {
	TB     testing.TB
	FSM    *fsm.Machine
	lastID int
}

// NewMachine returns a machine at the newest level, without workflows and workers.
func NewMachine(tb testing.TB) *Machine {
	tb.Helper()
	w := &Machine{TB: tb, FSM: fsm.NewMachine()}
	w.Apply(&limpetv1.Command{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{TenantId: Tenant, ClusterId: "c", KeyId: "k", Key: []byte{1}, Level: state.NewestLevel}}})
	return w
}

// NewID returns an ID that sorts after all earlier IDs of the machine.
func (w *Machine) NewID() string {
	w.lastID++
	return fmt.Sprintf("00000000-0000-7000-8000-%012x", w.lastID)
}

// Apply applies the commands as one entry, and fails the test if one is refused.
func (w *Machine) Apply(cmds ...fsm.Command) []fsm.Result {
	w.TB.Helper()
	out := w.FSM.ApplyCommands(cmds).Results
	for _, r := range out {
		if r.Refusal != nil {
			w.TB.Fatal(r.Refusal)
		}
	}
	return out
}

// RegisterWorkflow registers a workflow of [Tenant]. Each task gets the action WORKFLOW:TASK.
func (w *Machine) RegisterWorkflow(name string, sticky limpetv1.Strategy, tasks ...*limpetv1.TaskDefinition) {
	w.TB.Helper()
	w.RegisterWorkflowOf(Tenant, name, sticky, tasks...)
}

// RegisterWorkflowOf is like RegisterWorkflow, but for any tenant.
func (w *Machine) RegisterWorkflowOf(tenant, name string, sticky limpetv1.Strategy, tasks ...*limpetv1.TaskDefinition) {
	w.TB.Helper()
	for _, t := range tasks {
		t.Action = name + ":" + t.GetName()
	}
	raw, err := proto.Marshal(&limpetv1.WorkflowDefinition{Name: name, Sticky: sticky, Tasks: tasks})
	if err != nil {
		w.TB.Fatal(err)
	}
	w.Apply(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{TenantId: tenant, WorkflowId: w.NewID(), VersionId: w.NewID(), Definition: raw}}})
}

// AddWorker registers and connects a worker, and returns its ID.
func (w *Machine) AddWorker(slots int32, labels []*limpetv1.Label, actions ...string) string {
	w.TB.Helper()
	id := w.NewID()
	w.Apply(
		&limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{
			TenantId: Tenant, WorkerId: id, Name: id, Actions: actions, Labels: labels, Slots: []*limpetv1.SlotRequest{{Type: "default", Units: slots}},
		}}},
		&limpetv1.Command{Kind: &limpetv1.Command_AttachSession{AttachSession: &limpetv1.AttachSession{WorkerId: id, Node: "node-1", Session: "s" + id}}},
	)
	return id
}

// Trigger starts a run, and returns its ID.
func (w *Machine) Trigger(workflow string, change ...func(*limpetv1.RunSpec)) string {
	w.TB.Helper()
	spec := &limpetv1.RunSpec{RunId: w.NewID(), Workflow: workflow, Input: []byte(`{}`)}
	for _, f := range change {
		f(spec)
	}
	return w.Apply(&limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: Tenant, Runs: []*limpetv1.RunSpec{spec}}}})[0].IDs[0]
}

// Decide returns the assignments that the scheduler would make now, and applies none.
func (w *Machine) Decide() []*limpetv1.Assign {
	w.TB.Helper()
	var out []*limpetv1.Assign
	for _, c := range scheduler.Plan(w.FSM.View()) {
		out = append(out, c.GetAssign())
	}
	return out
}

// AssignAll applies the commands that the scheduler would add now.
func (w *Machine) AssignAll() {
	w.TB.Helper()
	w.Apply(scheduler.Plan(w.FSM.View())...)
}

// NewLabel returns a label of a worker.
func NewLabel(key, text string) *limpetv1.Label { return &limpetv1.Label{Key: key, Text: text} }

// NewWish returns a wish of a task for a label.
func NewWish(key, text string, weight int32, required bool) *limpetv1.LabelWish {
	return &limpetv1.LabelWish{Label: NewLabel(key, text), Weight: weight, Required: required}
}
