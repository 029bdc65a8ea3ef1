package sim

import (
	"fmt"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/limpet-dev/limpet/faults/check"
	"github.com/limpet-dev/limpet/faults/history"
)

// This file uses Porcupine to check that reads of runs are linearizable. Each run is modelled as a register: its
// trigger writes it once, and clients read it. The check is not in package check, because the limpet program includes
// that package and must not include Porcupine.

// linearizationTimeout limits how long Porcupine may search for a valid order of the calls about one run.
const linearizationTimeout = 5 * time.Second

type registerInput struct{ write bool }

// runRegisterModel returns Porcupine's model of a run: it exists after its trigger, and can't disappear.
func runRegisterModel() porcupine.Model {
	return porcupine.Model{
		Init: func() any { return false },
		Step: func(state, input, output any) (bool, any) {
			exists, in, found := state == true, input == registerInput{write: true}, output == true
			if in {
				return true, true
			}
			return found == exists, exists
		},
	}
}

// checkLinearizableReads checks that the triggers and reads of every run are linearizable. A trigger with an unknown
// outcome may take effect at any later time, or never. A read without an answer is ignored. The result undecided is the
// number of runs for which the search took longer than linearizationTimeout.
func checkLinearizableReads(h history.History) (violations []check.Violation, undecided int) {
	type op struct{ invoke, answer int }
	calls := map[string]*op{}
	var order []string
	for i, e := range h {
		if e.Op != history.OpTrigger && e.Op != history.OpRead {
			continue
		}
		switch e.Kind {
		case history.Invoke:
			calls[e.Call] = &op{i, -1}
			order = append(order, e.Call)
		case history.OK, history.Refused:
			if c := calls[e.Call]; c != nil {
				c.answer = i
			}
		}
	}
	registers := map[string][]porcupine.Operation{}
	read := map[string]bool{}
	var runs []string
	for id, name := range order {
		c := calls[name]
		e := h[c.invoke]
		if e.Run == "" && c.answer >= 0 {
			e.Run = h[c.answer].Run // the node chose the run's id
		}
		o := porcupine.Operation{ClientId: id, Input: registerInput{e.Op == history.OpTrigger}, Call: int64(c.invoke), Return: int64(len(h))}
		switch {
		case c.answer >= 0 && e.Op == history.OpTrigger && h[c.answer].Kind == history.Refused:
			continue
		case c.answer >= 0:
			o.Return, o.Output = int64(c.answer), h[c.answer].Status != ""
		case e.Run == "" || e.Op == history.OpRead:
			continue
		}
		if registers[e.Run] == nil {
			runs = append(runs, e.Run)
		}
		read[e.Run] = read[e.Run] || e.Op == history.OpRead
		registers[e.Run] = append(registers[e.Run], o)
	}
	for _, run := range runs {
		if !read[run] {
			continue
		}
		switch porcupine.CheckOperationsTimeout(runRegisterModel(), registers[run], linearizationTimeout) {
		case porcupine.Illegal:
			violations = append(violations, check.Violation{
				Invariant: "reads", Run: run,
				Text: fmt.Sprintf("the %d calls about run %s have no order in which each read sees the triggers before it", len(registers[run]), run),
			})
		case porcupine.Unknown:
			undecided++
		case porcupine.Ok:
		}
	}
	return violations, undecided
}
