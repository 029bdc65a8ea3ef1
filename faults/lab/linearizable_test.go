package lab_test

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/limpet-dev/limpet/faults/history"
)

// Porcupine is the second judge of the scenario "classes". It is in a test file, because the limpet program includes
// package lab and must not include Porcupine.

// searchTimeout limits Porcupine's search for a valid order of the calls of one key.
const searchTimeout = 10 * time.Second

func listText(values ...int) string {
	var text strings.Builder
	for _, value := range values {
		fmt.Fprintf(&text, "%d,", value)
	}
	return text.String()
}

// checkLinearizable checks the calls of one key against a list. A call that has not completed may take effect at any
// time after its beginning. If no client has seen its value, it fits after all other calls, so the search omits it.
func checkLinearizable(ofKey []history.ListCall, timeout time.Duration) porcupine.CheckResult {
	wasSeen := map[int]bool{}
	for _, c := range ofKey {
		for _, value := range c.List {
			wasSeen[value] = true
		}
	}
	var operations []porcupine.Operation
	for _, c := range ofKey {
		o := porcupine.Operation{Input: "", Call: int64(c.Began), Return: math.MaxInt64}
		if c.Value != 0 {
			o.Input = listText(c.Value)
		}
		if c.OK {
			o.Output, o.Return = listText(c.List...), int64(c.Ended)
		}
		if c.OK || wasSeen[c.Value] {
			operations = append(operations, o)
		}
	}
	model := porcupine.Model{
		Init: func() any { return "" },
		Step: func(list, appended, output any) (bool, any) {
			next := fmt.Sprintf("%s%s", list, appended)
			return output == nil || output == next, next
		},
	}
	return porcupine.CheckOperationsTimeout(model, operations, timeout)
}

func TestPorcupineJudgesLists(t *testing.T) {
	type calls = []history.ListCall
	first := history.ListCall{Value: 1, Began: 1, Ended: 2, OK: true, List: []int{1}}
	second := history.ListCall{Value: 2, Began: 3, Ended: 4, OK: true, List: []int{1, 2}}
	failed := history.ListCall{Value: 3, Began: 1, Ended: 2}
	read := func(list ...int) history.ListCall { return history.ListCall{Began: 5, Ended: 6, OK: true, List: list} }
	shared := func(list ...int) history.ListCall {
		c := read(list...)
		c.Phases = []string{history.PhaseOpen, history.PhaseOpen}
		return c
	}
	for _, c := range []struct {
		name  string
		calls calls
		want  porcupine.CheckResult
	}{
		{"failed call without effect", calls{first, failed, second, read(1, 2)}, porcupine.Ok},
		{"failed call with a late effect", calls{first, failed, second, read(1, 2, 3)}, porcupine.Ok},
		{"lost", calls{first, second, read(1)}, porcupine.Illegal},
		{"shared call", calls{first, second, shared(1, 2)}, porcupine.Ok},
		{"stale shared call", calls{first, second, shared(1), read(1, 2)}, porcupine.Illegal},
		{"repeated", calls{first, failed, read(1, 3, 3)}, porcupine.Illegal},
		{"reordered", calls{first, second, read(2, 1)}, porcupine.Illegal},
	} {
		if got := checkLinearizable(c.calls, time.Minute); got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}

func TestASearchThatTakesTooLongIsUnknown(t *testing.T) {
	read := history.ListCall{Began: 2, Ended: 3, OK: true, List: []int{1}}
	var calls []history.ListCall
	for value := 1; value <= 20; value++ { // no order of these calls repeats the value 1
		calls, read.List = append(calls, history.ListCall{Value: value, Ended: 1}), append(read.List, value)
	}
	if got := checkLinearizable(append(calls, read), time.Millisecond); got != porcupine.Unknown {
		t.Errorf("got %s, want %s", got, porcupine.Unknown)
	}
}
