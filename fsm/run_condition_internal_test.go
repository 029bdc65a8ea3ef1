package fsm

import (
	"testing"

	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A task run used to store the payload of every event that met one of its conditions. With 64 conditions, its record
// became larger than a snapshot reader accepts, and the node did not start again.
func TestConditionDataOfTaskRunIsLimited(t *testing.T) {
	const many = 64
	s := state.New()
	s.SetVersion(&state.Version{ID: "v", Spec: definition.Spec{Tasks: []definition.Task{{Conditions: make([]definition.Condition, many)}}}})
	s.SetTaskRun(&state.TaskRun{ID: "t", Run: "r", Version: "v", Conds: make([]state.Cond, many)})
	payload := make([]byte, maxConditionPayloadBytes)
	for i := range many {
		setConditionState(s, "t", i, state.CondMet, payload)
	}
	task, _ := s.TaskRun("t")
	if got := task.CondBytes(); got != 2*maxConditionPayloadBytes { // the last payload is stored although it exceeds the maximum
		t.Errorf("the task run stores %d bytes of events, want %d", got, 2*maxConditionPayloadBytes)
	}
	if s.PayloadBytes() != task.CondBytes() {
		t.Errorf("the state counts %d bytes, but the task run stores %d", s.PayloadBytes(), task.CondBytes())
	}
}
