package sim

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// observedRun is a state machine with one run, and an observer that sees each log entry.
type observedRun struct {
	t        *testing.T
	machine  *fsm.Machine
	observer *observer
	index    uint64
	tasks    []state.TaskRunID
}

func newObservedRun(t *testing.T, level int, tasks ...task) *observedRun {
	t.Helper()
	const run = "00000001-0000-7000-8000-000000000001"
	definition, err := proto.Marshal(workflow{name: "w", tasks: tasks}.definition())
	if err != nil {
		t.Fatal(err)
	}
	o := &observedRun{t: t, machine: fsm.NewMachine(), observer: newObserver(history.NewRecorder(), cluster.LeaseConfig{}, t.Errorf)}
	o.apply(
		&limpetv1.Command{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{TenantId: tenant, ClusterId: "c", KeyId: "k", Key: []byte{1}, Level: int32(level)}}},
		&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{TenantId: tenant, WorkflowId: tenant, VersionId: tenant, Definition: definition}}},
		&limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: tenant, Runs: []*limpetv1.RunSpec{{RunId: run, Workflow: "w"}}}}},
	)
	o.tasks = o.machine.View().MustRun(run).Tasks
	return o
}

// apply applies the commands as one log entry.
func (o *observedRun) apply(commands ...fsm.Command) {
	o.t.Helper()
	o.index++
	e := &fsm.Entry{Stamp: state.Stamp{Instant: state.Instant(o.index), Wall: int64(o.index)}, Commands: commands}
	for _, result := range o.machine.Apply(e).Results {
		if result.Refusal != nil {
			o.t.Fatal(result.Refusal)
		}
	}
	o.observer.recordApplied("n1", o.index, 1, e, o.machine.View())
}

func (o *observedRun) cancel(task int) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: tenant, Ids: []string{string(o.tasks[task])}}}}
}

func (o *observedRun) replay(task int) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: &limpetv1.ReplayTasks{TenantId: tenant, Ids: []string{string(o.tasks[task])}}}}
}

// No observed state contains the end of a run that is replayed in the same entry, but the checkers must know of that end.
func TestObserverRecordsTheEndBeforeEachReplay(t *testing.T) {
	one, two := []task{{name: "a"}}, []task{{name: "a"}, {name: "b"}}
	hidden := []history.Kind{history.EndedAndReplayed}
	cancelAndReplay := func(o *observedRun) { o.apply(o.cancel(0), o.replay(0)) }
	for _, c := range []struct {
		name  string
		level int
		tasks []task
		play  func(*observedRun)
		want  []history.Kind
	}{
		{"in one entry", state.NewestLevel, one, cancelAndReplay, hidden},
		{"in one entry of an old level", feature.RunRetries.Level() - 1, one, cancelAndReplay, hidden},
		{"in two entries", state.NewestLevel, one, func(o *observedRun) {
			o.apply(o.cancel(0))
			o.apply(o.replay(0))
		}, []history.Kind{history.RunFinal, history.Replayed}},
		{"while another task is unfinished", state.NewestLevel, two, cancelAndReplay, nil},
		{"of a task that ended earlier", state.NewestLevel, two, func(o *observedRun) {
			o.apply(o.cancel(1))
			o.apply(o.cancel(0), o.replay(1))
		}, hidden},
	} {
		t.Run(c.name, func(t *testing.T) {
			o := newObservedRun(t, c.level, c.tasks...)
			c.play(o)
			var got []history.Kind
			for _, e := range o.observer.rec.History() {
				got = append(got, e.Kind)
			}
			if !slices.Equal(got, c.want) {
				t.Errorf("got the events %v, want %v", got, c.want)
			}
		})
	}
}
