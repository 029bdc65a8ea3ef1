package state_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/fsm/state"
)

func TestMissingObjectStopsWithItsID(t *testing.T) {
	const id = "the-missing-id"
	v := state.New().View
	for name, lookup := range map[string]func(){
		"run":         func() { v.MustRun(id) },
		"task run":    func() { v.MustTaskRun(id) },
		"version":     func() { v.MustVersion(id) },
		"workflow":    func() { v.MustWorkflow(id) },
		"worker":      func() { v.MustWorker(id) },
		"pin":         func() { v.MustPin(id) },
		"durable log": func() { v.MustDurableLog(id) },
	} {
		t.Run(name, func(t *testing.T) {
			defer func() {
				if got := fmt.Sprint(recover()); !strings.Contains(got, id) {
					t.Errorf("the lookup ended with %q, want a panic that names %s", got, id)
				}
			}()
			lookup()
		})
	}
}
