package rest

import (
	"strconv"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/transport/call"
)

// maxAnswerSize limits the payloads in one answer, in bytes. An answer is built in memory as a whole, and contains some
// payloads several times.
const maxAnswerSize = 64 << 20

// approximateRowSize is the approximate size of a row without payloads.
const approximateRowSize = 1 << 10

// size estimates the size of a row in an answer, in bytes. If the row is a run with several tasks, the answer contains
// an additional row for each task.
func (at row) size(view state.View, payloads bool) int {
	rows := 1
	if at.task == nil && len(at.run.Tasks) > 1 {
		rows += len(at.run.Tasks)
	}
	n := rows * (approximateRowSize + len(at.run.Metadata))
	if !payloads {
		return n
	}
	n += len(at.run.Input)
	if at.task != nil {
		return n + len(at.task.Output) + len(call.ErrorText(at.task))
	}
	for _, id := range at.run.Tasks {
		if t, ok := view.TaskRun(id); ok {
			n += len(t.Output) + len(call.ErrorText(t))
		}
	}
	return n
}

// checkAnswerSize returns an error if an answer would be too large. The hint tells the caller how to get a smaller one.
func checkAnswerSize(size int, hint string) error {
	if size > maxAnswerSize {
		return input.Invalid("answer", strconv.Itoa(size)+" bytes", "exceeds the limit of "+strconv.Itoa(maxAnswerSize)+" bytes", hint)
	}
	return nil
}
