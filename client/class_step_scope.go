package limpet

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"maps"
	"runtime"
	"strings"
	"sync"

	"github.com/google/uuid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// This file runs the function of a step, and attributes its chunks, calls and changes to the step.
//
// The function gets a context of its own. But it is usually a closure, and can use the method's context by mistake, for example
// for Stream. A later attempt would silently lose such chunks and timers. So in the goroutine of a running function, the method's
// context stands for the function's context, and so does the context of an outer step. Only a new step is refused instead,
// because its name would depend on the goroutine.
// Each execution of a method has its own table of goroutines, which is reached only through that method's context. So a goroutine
// that works for several calls, as in a pool, can't mix them up.

const adviceForChangeInStep = "later attempts skip the step, so return a value from it, and make the change in the method"

// droppedChunks is the record of a step of which no chunk is stored. null stands for the chunks that didn't fit.
const droppedChunks = "[null]"

// runningStep is one run of the function of a step.
type runningStep struct {
	*methodStep

	// scope is the place in which the step was taken, and innerSteps the place of the steps that its function takes.
	scope      *stepScope
	innerSteps stepScope
	// text keeps the incomplete character at the end of this step's chunks, so that parallel steps can't split it.
	text streamedText
	// ownCalls numbers the calls of methods from the start, so that each run of the function finds the calls of earlier runs.
	ownCalls callCounter
	// denial is set if a step or a call of the function was refused, or ended with the attempt. The mutex of the steps protects it.
	denial error

	mu sync.Mutex
	// chunks contains the JSON of the recorded chunks, and chunkBytes their size in an array. lacksChunks is true if later chunks
	// are missing.
	chunks      []string
	chunkBytes  int
	lacksChunks bool
	hasEnded    bool
}

// newRunningStep prepares a run of the function of a reserved step.
func newRunningStep(step *methodStep) *runningStep {
	run := &runningStep{methodStep: step, scope: step.scope}
	run.innerSteps.owner = run
	step.calls.mu.Lock()
	defer step.calls.mu.Unlock()
	run.ownCalls.stepID, run.ownCalls.counts = step.calls.stepID, maps.Clone(step.calls.counts)
	return run
}

// setID derives the ID of a step from the ID of its call.
func (step *methodStep) setID(call uuid.UUID) {
	step.id = step.idIn(call)
	step.childCount.Store(step.firstChildIndex())
	step.calls.stepID = step.id.String()
}

// firstChildIndex derives the numbers of the step's child runs from its ID.
func (step *methodStep) firstChildIndex() int32 {
	const firstNumber, numbers = 1 << 30, 1 << 29
	return firstNumber + int32(binary.BigEndian.Uint32(step.id[:])%numbers)
}

// childCounters is the position of a step in its runs of workflows and its calls of shared methods, which each run of the function
// starts anew. A stored error needs it, because a later attempt skips the failed run. In the errors of release 0.4.0, Calls counts
// the calls of all methods.
type childCounters struct {
	NextIndex int32          `json:"next_index"`
	Calls     map[string]int `json:"calls,omitempty"`
	// FailedRuns contains the failed calls that the next run of the function continues.
	FailedRuns []string `json:"failed_runs,omitempty"`
	// Inner contains the counters of the inner steps that have no outcome, because their functions run again too.
	Inner []innerCounters `json:"inner,omitempty"`
}

type innerCounters struct {
	childCounters

	Name  string `json:"name"`
	Count int32  `json:"count"`
}

func (s *methodSteps) counters(step *methodStep) *childCounters {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := step.counters()
	for _, f := range s.failedCalls {
		if f.owner != nil && f.owner.retries(step) && !f.isSettled.Load() {
			c.FailedRuns = append(c.FailedRuns, f.runID)
		}
	}
	return &c
}

func (step *methodStep) counters() childCounters {
	step.calls.mu.Lock()
	c := childCounters{NextIndex: step.childCount.Load(), Calls: maps.Clone(step.calls.counts)}
	step.calls.mu.Unlock()
	for _, inner := range step.inner {
		if inner.outcome == nil && inner.id != uuid.Nil {
			c.Inner = append(c.Inner, innerCounters{inner.counters(), inner.ownName(), inner.count})
		}
	}
	return c
}

// restoreCounters does nothing for nil, which stands for an error that another language has stored.
func (s *methodSteps) restoreCounters(step *methodStep, c *childCounters) {
	if c == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	step.restoreCounters(uuid.MustParse(CallID(s.task)), *c) // reserve has checked the ID
	for _, id := range c.FailedRuns {
		skipped := &runningStep{methodStep: step, innerSteps: stepScope{hasEnded: true}}
		s.failedCalls = append(s.failedCalls, &failedCall{childCall: &childCall{runID: id}, owner: skipped})
	}
}

func (step *methodStep) restoreCounters(call uuid.UUID, c childCounters) {
	if step.id == uuid.Nil {
		step.setID(call)
	}
	for _, inner := range c.Inner {
		step.innerStep(stepKey{step.innerName(inner.Name), inner.Count}).restoreCounters(call, inner.childCounters)
	}
	step.calls.mu.Lock()
	defer step.calls.mu.Unlock()
	// A kept error comes again in each run of its outer function, and must not take the counters back.
	step.childCount.Store(max(step.childCount.Load(), c.NextIndex))
	if step.calls.counts == nil {
		step.calls.counts = map[string]int{}
	}
	for hash, count := range c.Calls {
		step.calls.counts[hash] = max(step.calls.counts[hash], count)
	}
}

// runFunction calls the function of a step, and then ends its inner steps and the record of its chunks.
//
//nolint:contextcheck // withContext wraps ctx
func (s *methodSteps) runFunction(ctx context.Context, run *runningStep, fn stepFunc) (result stepResult, err error) {
	task, goroutine := s.task.withContext(ctx), goroutineID()
	task.step, task.childCount, task.classCalls = run, &run.childCount, &run.ownCalls
	s.mu.Lock()
	previous := s.byGoroutine[goroutine]
	s.byGoroutine[goroutine], run.hasPassingErrors = task, false
	s.mu.Unlock()
	hasResult := false
	defer func() { // also after a panic
		if unseen := s.endScope(&run.innerSteps, !hasResult); err == nil {
			err = unseen
		}
		run.end()
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.byGoroutine[goroutine] = previous; previous == nil {
			delete(s.byGoroutine, goroutine)
		}
	}()
	result, err = fn(task)
	hasResult = err == nil && result.unstorable == nil
	// A problem of the text must not discard the result, so readers are told that a part of the text is missing.
	if !task.scope.hasEnded.Load() && errors.Is(task.endText(), errStreamNotUTF8) {
		task.dropText()
	}
	return result, err
}

// inRunningStep returns the context of the innermost step whose function runs in this goroutine, if that step is inside the method or
// the step of c. Otherwise, it returns c.
func (c *taskContext) inRunningStep() *taskContext {
	if c == nil || c.scope == nil {
		return c
	}
	steps := c.scope.steps.Load()
	if steps == nil {
		return c
	}
	steps.mu.Lock()
	defer steps.mu.Unlock()
	if len(steps.byGoroutine) == 0 || c.step != nil && len(c.step.innerSteps.running) == 0 {
		return c
	}
	if task := steps.byGoroutine[goroutineID()]; task != nil && (c.step == nil || task.step.isInside(c.step.methodStep)) {
		return task
	}
	return c
}

// goroutineID returns the number from the first line of the stack trace, such as "goroutine 7 [running]:".
func goroutineID() string {
	var line [40]byte
	id, _, _ := bytes.Cut(bytes.TrimPrefix(line[:runtime.Stack(line[:], false)], []byte("goroutine ")), []byte(" "))
	return string(id)
}

// record adds a chunk to a step and to its outer steps. r is nil outside of a step.
func (r *runningStep) record(chunk string, isJSON bool) {
	if r != nil && !isJSON {
		chunk, _ = encodeEvent(chunk) // the text is UTF-8
	}
	for ; r != nil; r = r.scope.owner {
		r.mu.Lock()
		if !r.hasEnded && !r.lacksChunks {
			r.chunkBytes += len(chunk) + len(",")
			if r.lacksChunks = r.chunkBytes > limpetv1.MaxStepStreamedBytes; !r.lacksChunks {
				r.chunks = append(r.chunks, chunk)
			}
		}
		r.mu.Unlock()
	}
}

// recordDrop ends the records of a step and of its outer steps with the mark for missing chunks. r is nil outside of a step.
func (r *runningStep) recordDrop() {
	for ; r != nil; r = r.scope.owner {
		r.mu.Lock()
		r.lacksChunks = r.lacksChunks || !r.hasEnded
		r.mu.Unlock()
	}
}

// end stops the recording.
func (r *runningStep) end() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.hasEnded = true
}

// streamed returns the chunks of an ended function as a JSON array, or "" if it has streamed nothing. The array has the first chunks
// that fit into room bytes, and then null if chunks are missing.
func (r *runningStep) streamed(room int) string {
	if !r.lacksChunks && len(r.chunks) == 0 {
		return ""
	}
	if !r.lacksChunks && len("[")+r.chunkBytes <= room {
		return "[" + strings.Join(r.chunks, ",") + "]"
	}
	count := 0
	for size := len(droppedChunks); count < len(r.chunks); count++ {
		if size += len(r.chunks[count]) + len(","); size > room {
			break
		}
	}
	return "[" + strings.Join(append(r.chunks[:count:count], "null"), ",") + "]"
}

// streamAgain sends the recorded chunks of a stored step.
func (c *taskContext) streamAgain(streamed string) error {
	if streamed == "" {
		return nil
	}
	var recorded []json.RawMessage
	if json.Unmarshal([]byte(streamed), &recorded) != nil {
		return NonRetryable(errors.New("a node has sent invalid JSON for the chunks"))
	}
	for _, raw := range recorded {
		text, isJSON := string(raw), raw[0] != '"'
		if text == "null" {
			c.dropText()
			break
		}
		if !isJSON {
			_ = json.Unmarshal(raw, &text) // it is a valid string
		}
		if err := c.sendChunk(text, isJSON); err != nil {
			return err
		}
	}
	return nil
}
