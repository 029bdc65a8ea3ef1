package demo

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
)

// Options configure the runs of the demo.
type Options struct {
	// Runs is the number of concurrent runs for each sticky strategy.
	Runs int
	// Step is the duration of a step.
	Step time.Duration
}

// Defaults returns the default options of `limpet dev --demo`.
func Defaults() Options { return Options{Runs: 40, Step: time.Second} }

// Check returns an error for the first invalid option.
func (o Options) Check() error {
	const mostRuns, longest = 10_000, time.Hour
	if o.Runs < 1 || o.Runs > mostRuns {
		return fmt.Errorf("--demo-runs is %d: must be 1 to %d", o.Runs, mostRuns)
	}
	if o.Step < time.Millisecond || o.Step > longest {
		return fmt.Errorf("--demo-step is %v: must be 1ms to %v", o.Step, longest)
	}
	return nil
}

// runRecord is the record of the start of a run or, if Over is true, of its end.
type runRecord struct {
	At    time.Time `json:"at"`
	Run   string    `json:"run"`
	Hard  bool      `json:"hard,omitempty"`
	Over  bool      `json:"over,omitempty"`
	Error string    `json:"error,omitempty"`
}

// Load keeps a fixed number of runs in progress: it starts a new run whenever one ends.
type Load struct {
	client *limpet.Client
	opts   Options

	mu   sync.Mutex
	file *os.File

	stop chan struct{} // closed when no more runs should start
	once sync.Once
	all  sync.WaitGroup
}

func runsFile(d *devcluster.Cluster) string { return d.Path("runs.jsonl") }

// StartLoad starts runs, and a new one whenever one ends, until [Load.Finish] is called or ctx ends. The workers must
// be running.
func StartLoad(ctx context.Context, d *devcluster.Cluster, opts Options) (*Load, error) {
	c, err := connect(d)
	if err != nil {
		return nil, err
	}
	l := &Load{client: c, opts: opts, stop: make(chan struct{})}
	if l.file, err = os.OpenFile(runsFile(d), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600); err != nil {
		return nil, errors.Join(fmt.Errorf("record the runs: %w", err), c.Close())
	}
	for _, name := range []string{Hard, Soft} {
		flow := limpet.NewWorkflow[Input](c, name)
		for range opts.Runs {
			l.all.Go(func() { l.runRepeatedly(ctx, flow) })
		}
	}
	return l, nil
}

// runRepeatedly starts one run after the other.
func (l *Load) runRepeatedly(ctx context.Context, flow *limpet.Workflow[Input]) {
	for ctx.Err() == nil {
		select {
		case <-l.stop:
			return
		default:
		}
		ref, err := flow.RunNoWait(ctx, Input{StepMillis: int(l.opts.Step.Milliseconds())})
		if err != nil { // for example because no worker has registered the workflow yet
			const pause = 100 * time.Millisecond
			select {
			case <-ctx.Done():
			case <-l.stop:
			case <-time.After(pause):
			}
			continue
		}
		l.writeRecord(runRecord{Run: ref.ID(), Hard: flow.Name() == Hard})
		_, err = ref.Result(ctx)
		if ctx.Err() != nil {
			return // it is unknown whether the run has ended
		}
		e := runRecord{Run: ref.ID(), Hard: flow.Name() == Hard, Over: true}
		if err != nil {
			e.Error = err.Error()
		}
		l.writeRecord(e)
	}
}

func (l *Load) writeRecord(e runRecord) {
	e.At = time.Now()
	raw, err := json.Marshal(e)
	if err != nil {
		return // can't happen, because every record can be written as JSON
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	_, _ = l.file.Write(append(raw, '\n')) // without this record, the report shows a run that has not ended
}

// Finish starts no more runs, and waits until all runs have ended. It returns an error if ctx ends first.
func (l *Load) Finish(ctx context.Context) error {
	l.once.Do(func() { close(l.stop) })
	done := make(chan struct{})
	go func() {
		l.all.Wait()
		close(done)
	}()
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("some runs did not end: %w", context.Cause(ctx))
	}
}

// Close closes the connections. Before that, the context of [StartLoad] must end, or Finish must return nil.
func (l *Load) Close() error {
	l.once.Do(func() { close(l.stop) })
	l.all.Wait()
	return errors.Join(l.client.Close(), l.file.Close())
}
