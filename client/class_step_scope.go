package limpet

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"runtime"
	"sync"
	"sync/atomic"

	"github.com/google/uuid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// This file runs the function of a step, and attributes its chunks, calls and changes to the step.
//
// The function gets a context of its own. But it is usually a closure, and can use the method's context by mistake, for example
// for Stream. A later attempt would silently lose such chunks and timers. So in the goroutine of a running function, the method's
// context stands for the function's context. Each execution of a method has its own table of goroutines, which is reached only
// through that method's context. So a goroutine that works for several calls, as in a pool, can't mix them up.

const adviceForChangeInStep = "later attempts skip the step, so return a value from it, and make the change in the method"

// runningStep is one run of the function of a step.
type runningStep struct {
	*methodStep

	// text keeps the incomplete character at the end of this step's chunks, so that parallel steps can't split it.
	text streamedText
	// hasFailed is true once the function has returned an error.
	hasFailed atomic.Bool

	mu sync.Mutex
	// chunks is a JSON array without its closing bracket, or empty. It stops growing when it exceeds the limit.
	chunks   []byte
	hasEnded bool
}

// setID derives the ID of a step from the ID of its call, and the numbers of its child runs from that ID.
func (step *methodStep) setID(call uuid.UUID) {
	const firstNumber, numbers = 1 << 30, 1 << 29
	step.id = uuid.NewSHA1(call, fmt.Appendf(nil, "%d:%s", step.count, step.name))
	step.childCount.Store(firstNumber + int32(binary.BigEndian.Uint32(step.id[:])%numbers))
	step.calls.stepID = step.id.String()
}

// wasReserved reports whether the method has asked for the step. The mutex of the steps must be locked.
func (step *methodStep) wasReserved() bool { return step.id != uuid.Nil }

// childCounters is the position of a step in its child runs. The counters continue in each run of the function, so a stored error
// needs them: a later attempt skips the failed run, and the next run must still find its own children.
type childCounters struct {
	NextIndex int32          `json:"next_index"`
	Calls     map[string]int `json:"calls,omitempty"`
}

func (step *methodStep) counters() *childCounters {
	step.calls.mu.Lock()
	defer step.calls.mu.Unlock()
	return &childCounters{step.childCount.Load(), maps.Clone(step.calls.counts)}
}

// restoreCounters does nothing for nil, which stands for an error that another language has stored.
func (step *methodStep) restoreCounters(c *childCounters) {
	if c == nil {
		return
	}
	step.calls.mu.Lock()
	defer step.calls.mu.Unlock()
	step.childCount.Store(c.NextIndex)
	step.calls.counts = c.Calls
}

// runFunction calls the function of a step. It also returns the function's chunks, as a JSON array or "".
//
//nolint:contextcheck // withContext wraps ctx
func (s *methodSteps) runFunction(ctx context.Context, step *methodStep, fn stepFunc) (result reflect.Value, streamed string, err error) {
	task, goroutine := s.task.withContext(ctx), goroutineID()
	task.step, task.childCount, task.classCalls = &runningStep{methodStep: step}, &step.childCount, &step.calls
	s.mu.Lock()
	s.byGoroutine[goroutine] = task
	s.mu.Unlock()
	defer func() { // also after a panic
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.byGoroutine, goroutine)
		streamed = task.step.end()
	}()
	result, err = fn(task)
	task.step.hasFailed.Store(err != nil)
	if !task.scope.hasEnded.Load() {
		_ = task.endText() // the chunk is recorded anyway, and its loss must not discard the result
	}
	return result, "", err
}

// inRunningStep returns the context of the step whose function runs in this goroutine. Outside of a step, it returns c.
func (c *taskContext) inRunningStep() *taskContext {
	if c == nil || c.scope == nil || c.step != nil {
		return c
	}
	steps := c.scope.steps.Load()
	if steps == nil {
		return c
	}
	steps.mu.Lock()
	defer steps.mu.Unlock()
	if len(steps.byGoroutine) > 0 {
		if task := steps.byGoroutine[goroutineID()]; task != nil {
			return task
		}
	}
	return c
}

// goroutineID returns the number from the first line of the stack trace, such as "goroutine 7 [running]:".
func goroutineID() string {
	var line [40]byte
	id, _, _ := bytes.Cut(bytes.TrimPrefix(line[:runtime.Stack(line[:], false)], []byte("goroutine ")), []byte(" "))
	return string(id)
}

// numberChunk returns the index of a complete chunk in the attempt. In a step, it also records the chunk.
func (c *taskContext) numberChunk(chunk []byte, isJSON bool) int64 {
	if step := c.step; step != nil {
		step.mu.Lock() // the record must have the order of the indexes
		defer step.mu.Unlock()
		step.record(chunk, isJSON)
	}
	return c.streamed.takeIndexes(1)
}

func (r *runningStep) record(chunk []byte, isJSON bool) {
	if r.hasEnded || len(r.chunks) > limpetv1.MaxStepStreamedBytes {
		return
	}
	if !isJSON {
		text, _ := encodeEvent(string(chunk)) // the text is UTF-8
		chunk = []byte(text)
	}
	separator := byte(',')
	if len(r.chunks) == 0 {
		separator = '['
	}
	r.chunks = append(append(r.chunks, separator), chunk...)
}

// end stops the recording, and returns the chunks as a JSON array, or "" if the function has streamed nothing.
func (r *runningStep) end() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.hasEnded = true; len(r.chunks) == 0 {
		return ""
	}
	return string(r.chunks) + "]"
}

// streamAgain sends the recorded chunks of a stored step, in few requests.
func (c *taskContext) streamAgain(streamed string) error {
	const maxBatchBytes = 32 << 10
	if streamed == "" {
		return nil
	}
	var recorded []json.RawMessage
	if json.Unmarshal([]byte(streamed), &recorded) != nil {
		return NonRetryable(errors.New("a node has sent invalid JSON for the chunks"))
	}
	first := c.streamed.takeIndexes(len(recorded))
	var batch []*limpetv1.TextChunk
	size := 0
	for i, raw := range recorded {
		chunk := &limpetv1.TextChunk{Index: first + int64(i), Text: string(raw), IsJson: raw[0] != '"'}
		if !chunk.GetIsJson() {
			_ = json.Unmarshal(raw, &chunk.Text) // it is a valid string
		}
		batch, size = append(batch, chunk), size+len(raw)
		if i+1 == len(recorded) || len(batch) == limpetv1.MaxChunksPerCall || size+len(recorded[i+1]) > maxBatchBytes {
			if err := c.putChunks(batch); err != nil {
				return err
			}
			batch, size = nil, 0
		}
	}
	return nil
}
