// Package declare declares the workflows in TEST_SETTINGS, which tests/hatchet/driver/specs.py describes, and the
// documented examples. It has the kinds of tasks and the settings that the promises of this SDK need.
package declare

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	"github.com/hatchet-dev/hatchet/pkg/client/types"
	hatchet "github.com/hatchet-dev/hatchet/sdks/go"

	"github.com/limpet-dev/limpet/examples/go/nodes"
	"github.com/limpet-dev/limpet/examples/go/workflows"
)

type spec struct {
	Name, Sticky string
	Events       []string
	Tasks        []task
}

type task struct {
	Name, Kind                    string
	Parents                       []string
	Seconds                       float64
	Retries, Timeout, Rate, Count int
}

type input struct {
	Steps []step `json:"steps"`
}

type step struct {
	Workflow string   `json:"workflow"`
	Ways     []string `json:"ways"`
}

type output struct {
	Worker string    `json:"worker"`
	Steps  []spawned `json:"steps,omitempty"`
}

type spawned struct {
	Workers []string `json:"workers"`
	Error   string   `json:"error"`
}

// Workflow contains the methods that workflows and standalone tasks have in common.
type Workflow interface {
	hatchet.WorkflowBase
	RunNoWait(ctx context.Context, input any, opts ...hatchet.RunOptFunc) (*hatchet.WorkflowRunRef, error)
}

// Set contains a client, the settings, and the workflows by name.
type Set struct {
	Client   *hatchet.Client
	Settings struct {
		Name, Evidence string
		Slots          int
		Offers         []string
		Workflows      []spec
	}
	Workflows map[string]Workflow

	evidence *os.File
	mu       sync.Mutex
	attempts map[string]int // by task run
}

// All creates a client from the environment, and declares all workflows.
func All() (*Set, error) {
	s := &Set{Workflows: map[string]Workflow{}, attempts: map[string]int{}}
	err := errors.Join(json.Unmarshal([]byte(os.Getenv("TEST_SETTINGS")), &s.Settings), nodes.Use())
	if err != nil {
		return nil, fmt.Errorf("read the settings: %w", err)
	}
	file := filepath.Join(s.Settings.Evidence, fmt.Sprintf("%s-%d.jsonl", s.Settings.Name, os.Getpid()))
	if s.evidence, err = os.OpenFile(file, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600); err != nil {
		return nil, err
	}
	if s.Client, err = hatchet.NewClient(); err != nil {
		return nil, fmt.Errorf("make a client from HATCHET_CLIENT_*: %w", err)
	}
	for _, w := range []Workflow{workflows.StickyDag(s.Client), workflows.Sticky(s.Client), workflows.Child(s.Client)} {
		s.Workflows[w.GetName()] = w
	}
	for _, w := range s.Settings.Workflows {
		s.Workflows[w.Name] = s.declare(w)
	}
	return s, nil
}

func (s *Set) declare(w spec) Workflow {
	settings := []hatchet.WorkflowOption{hatchet.WithWorkflowEvents(w.Events...)}
	if w.Sticky != "" {
		strategy := map[string]types.StickyStrategy{"SOFT": types.StickyStrategy_SOFT, "HARD": types.StickyStrategy_HARD}[w.Sticky]
		settings = append(settings, hatchet.WithWorkflowStickyStrategy(strategy))
	}
	if len(w.Tasks) == 1 {
		var options []hatchet.StandaloneTaskOption
		for _, option := range settings {
			options = append(options, option)
		}
		for _, option := range taskOptions(w.Tasks[0]) {
			options = append(options, option)
		}
		return s.Client.NewStandaloneTask(w.Name, s.function(w.Name, w.Tasks[0]), options...)
	}
	workflow, declared := s.Client.NewWorkflow(w.Name, settings...), map[string]*hatchet.Task{}
	for _, t := range w.Tasks {
		var parents []*hatchet.Task
		for _, name := range t.Parents {
			parents = append(parents, declared[name])
		}
		declared[t.Name] = workflow.NewTask(t.Name, s.function(w.Name, t), append(taskOptions(t), hatchet.WithParents(parents...))...)
	}
	return workflow
}

func taskOptions(t task) []hatchet.TaskOption {
	options := []hatchet.TaskOption{hatchet.WithRetries(t.Retries)}
	if t.Timeout > 0 {
		options = append(options, hatchet.WithExecutionTimeout(time.Duration(t.Timeout)*time.Second))
	}
	if t.Rate > 0 {
		one, key, limit, second := 1, "input.key", strconv.Itoa(t.Rate), types.Second
		own := &types.RateLimit{KeyExpr: &key, Units: &one, LimitValueExpr: &limit, Duration: &second}
		options = append(options, hatchet.WithRateLimits(&types.RateLimit{Key: "shared", Units: &one}, own))
	}
	return options
}

func (s *Set) function(workflow string, t task) func(hatchet.Context, input) (output, error) {
	return func(ctx hatchet.Context, in input) (output, error) {
		out := output{Worker: ctx.Worker().ID()}
		if err := s.record(ctx, "begin", workflow, t.Name); err != nil {
			return out, err
		}
		switch t.Kind {
		case "sleep":
			time.Sleep(time.Duration(t.Seconds * float64(time.Second)))
		case "flaky":
			if min(s.countAttempt(ctx.StepRunId()), ctx.RetryCount()) < t.Count {
				return out, fmt.Errorf("attempt %d fails on purpose", ctx.RetryCount())
			}
		case "spawn":
			for _, one := range in.Steps {
				out.Steps = append(out.Steps, s.spawn(ctx, one))
			}
		default:
			return out, fmt.Errorf("this worker has no tasks of the kind %q", t.Kind)
		}
		return out, s.record(ctx, "end", workflow, t.Name)
	}
}

// countAttempt counts an attempt of a task run, and returns the number of earlier attempts in this process.
func (s *Set) countAttempt(taskRun string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.attempts[taskRun]++
	return s.attempts[taskRun] - 1
}

// spawn runs the children one after the other, always with Run.
func (s *Set) spawn(ctx hatchet.Context, one step) (out spawned) {
	for range one.Ways {
		var child output
		result, err := s.Workflows[one.Workflow].(*hatchet.StandaloneTask).Run(ctx, input{}, hatchet.WithRunSticky(true))
		if err == nil {
			err = result.Into(&child)
		}
		if err != nil {
			return spawned{Error: err.Error()}
		}
		out.Workers = append(out.Workers, child.Worker)
	}
	return out
}

// record writes a line in the format of tests/hatchet/python/evidence.py.
func (s *Set) record(ctx hatchet.Context, event, workflow, task string) error {
	return json.NewEncoder(s.evidence).Encode(map[string]any{
		"event": event, "at": float64(time.Now().UnixMicro()) / 1e6, "pid": os.Getpid(), "name": s.Settings.Name,
		"worker": ctx.Worker().ID(), "task_run": ctx.StepRunId(), "run": ctx.WorkflowRunId(),
		"task": task, "attempt": ctx.RetryCount(), "workflow": workflow,
	})
}
