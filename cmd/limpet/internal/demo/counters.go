package demo

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"sync"
	"time"
)

// StepRecord is a worker's record of a step that it has completed or refused.
type StepRecord struct {
	At   time.Time `json:"at"`
	Run  string    `json:"run"`
	Hard bool      `json:"hard,omitempty"`
	Step int       `json:"step"`
	// Worker is the name of the worker, and PID its process.
	Worker string `json:"worker"`
	PID    int    `json:"pid"`
	// From is the name of the run's previous worker. It is set only for the first step that the run executes on a new
	// worker.
	From string `json:"from,omitempty"`
	// Again is true if the same process had already completed the step.
	Again bool `json:"again,omitempty"`
	// Lost describes the missing state of a failed step.
	Lost string `json:"lost,omitempty"`
}

// countersFile is the name of the file with the counters of a worker. Each worker has its own directory.
const countersFile = "counters.jsonl"

// counters is the state of a worker: a counter for each run. The worker also writes each change to a file. After a
// restart, it reads the file.
type counters struct {
	worker string

	mu         sync.Mutex
	lastSteps  map[string]lastStep
	inProgress map[string]bool // runs with a step in progress
	file       *os.File
}

// lastStep is the last completed step of a run, and the process that completed it.
type lastStep struct{ step, pid int }

// openCounters reads the counters of a worker from its file.
func openCounters(file, worker string) (*counters, error) {
	p := &counters{worker: worker, lastSteps: map[string]lastStep{}, inProgress: map[string]bool{}}
	raw, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the state of worker %s: %w", worker, err)
	}
	for line := range strings.Lines(string(raw)) {
		var l StepRecord
		if json.Unmarshal([]byte(line), &l) == nil && l.Lost == "" { // the last line of a killed process may be incomplete
			p.lastSteps[l.Run] = lastStep{l.Step, l.PID}
		}
	}
	if p.file, err = os.OpenFile(file, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600); err != nil {
		return nil, fmt.Errorf("open the state of worker %s: %w", worker, err)
	}
	if n := len(raw); n > 0 && raw[n-1] != '\n' {
		if _, err := p.file.WriteString("\n"); err != nil {
			return nil, fmt.Errorf("write the state of worker %s: %w", worker, err)
		}
	}
	return p, nil
}

// beginStep checks that the worker has the state for a step, and that it executes no other step of the run. The
// parameter before is the name of the worker that executed the previous step, or "" for the first step. The result done
// is true if this worker has already completed the step, for example in a process that was killed before it could
// report the result.
func (p *counters) beginStep(l StepRecord, before string) (done bool, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	here, lost := p.lastSteps[l.Run], ""
	switch {
	case p.inProgress[l.Run]:
		lost = "this worker is already executing another step of the run"
	case here.step == l.Step:
		if l.Again = here.pid == l.PID; l.Again {
			return true, p.write(l)
		}
		return true, nil
	case before == p.worker && here.step != l.Step-1:
		lost = fmt.Sprintf("the counter is %d, but the previous step saved %d on this worker", here.step, l.Step-1)
	case before != p.worker && l.Hard && before != "":
		lost = fmt.Sprintf("the state is on worker %s, to which the run is pinned", before)
	}
	if lost != "" {
		l.Lost = lost
		return false, errors.Join(fmt.Errorf("STATE LOST at step %d: %s", l.Step, lost), p.write(l))
	}
	p.inProgress[l.Run] = true
	return false, nil
}

// endStep ends a step that beginStep has allowed. If done is true, it saves that the step is completed. Otherwise, the
// step was interrupted.
func (p *counters) endStep(l StepRecord, done bool) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.inProgress, l.Run)
	if !done {
		return nil
	}
	p.lastSteps[l.Run] = lastStep{l.Step, l.PID}
	return p.write(l)
}

func (p *counters) write(l StepRecord) error {
	raw, err := json.Marshal(l)
	if err == nil {
		_, err = p.file.Write(append(raw, '\n'))
	}
	if err != nil {
		return fmt.Errorf("write the state of worker %s: %w", p.worker, err)
	}
	return nil
}
