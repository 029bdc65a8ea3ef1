package schedulertest

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Script is a test machine that is controlled by lines of text, with names in place of IDs. After the line
// "settle", the scheduler assigns all task runs that it can:
//
//	flow NAME NONE|SOFT|HARD TASK[<PARENT][*UNITS][+GPUS] [need=KEY:TEXT] [like=KEY:TEXT:WEIGHT] [most=N] [retries=N] [after=DURATION] ...
//	worker NAME UNITS[+GPUS] [KEY=TEXT ...] FLOW[:TASK] ...
//	run NAME FLOW [on=WORKER] [child=RUN.TASK] [priority=N] [need=KEY:TEXT] [like=KEY:TEXT:WEIGHT]
//	lose|detach|attach|pause|drain|resume WORKER, drain WORKER DURATION
//	settle | start|done|fail|cancel RUN.TASK | sleep DURATION
type Script struct {
	*Machine
	IDsByName         map[string]string
	actionsByWorkflow map[string][]string
	now               state.Instant
}

// NewScript returns a script with a new [Machine].
func NewScript(tb testing.TB) *Script {
	tb.Helper()
	return &Script{Machine: NewMachine(tb), IDsByName: map[string]string{}, actionsByWorkflow: map[string][]string{}}
}

// NameOf returns the name of a worker or run in the script, or the ID if it has no name.
func (s *Script) NameOf(id string) string {
	for _, name := range slices.Sorted(maps.Keys(s.IDsByName)) {
		if s.IDsByName[name] == id {
			return name
		}
	}
	return id
}

// Play runs the commands in the lines of text.
func (s *Script) Play(text string) {
	s.TB.Helper()
	for line := range strings.Lines(text) {
		f := append(strings.Fields(line), "", "")
		switch verb, name := f[0], f[1]; verb {
		case "":
		case "flow":
			s.playFlow(name, f[2], f[3:])
		case "worker":
			s.playWorker(name, f[2], f[3:])
		case "run":
			s.playRun(name, f[2], f[3:])
		case "settle":
			s.AssignAll()
		case "sleep":
			s.now = s.now.Add(time.Duration(s.parseDuration(name)))
			s.FSM.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: s.now, Wall: int64(s.now)}})
		case "start":
			s.Apply(&limpetv1.Command{Kind: &limpetv1.Command_ReportStarted{ReportStarted: &limpetv1.ReportStarted{TenantId: Tenant, TaskRunId: s.TaskRunIDOf(name)}}})
		case "fail":
			s.Apply(&limpetv1.Command{Kind: &limpetv1.Command_ReportFailed{ReportFailed: &limpetv1.ReportFailed{TenantId: Tenant, TaskRunId: s.TaskRunIDOf(name), Attempt: -1, Error: cmp.Or(f[2], "no luck")}}})
		case "done":
			s.Apply(&limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{TenantId: Tenant, TaskRunId: s.TaskRunIDOf(name)}}})
		case "cancel":
			s.Apply(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: Tenant, Ids: []string{s.TaskRunIDOf(name)}}}})
		default:
			s.playLease(verb, s.IDsByName[name], f[2])
		}
	}
}

func (s *Script) playLease(verb, id, within string) {
	s.TB.Helper()
	w, ok := s.FSM.View().Worker(state.WorkerID(id))
	if !ok {
		s.TB.Fatalf("%s: unknown worker", verb)
	}
	modes := map[string]limpetv1.WorkerMode{
		"resume": limpetv1.WorkerMode_WORKER_MODE_ACTIVE, "pause": limpetv1.WorkerMode_WORKER_MODE_PAUSED, "drain": limpetv1.WorkerMode_WORKER_MODE_DRAINING,
	}
	mode, known := modes[verb]
	switch {
	case known:
		s.Apply(&limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: &limpetv1.SetWorkerMode{TenantId: Tenant, WorkerId: id, Mode: mode, Deadline: s.parseDuration(within)}}})
	case verb == "lose":
		s.Apply(&limpetv1.Command{Kind: &limpetv1.Command_LoseLease{LoseLease: &limpetv1.LoseLease{WorkerId: id, Epoch: w.Lease.Epoch, Session: string(w.Lease.Session), Cause: limpetv1.LeaseCause_LEASE_CAUSE_SILENT}}})
	case verb == "detach":
		s.Apply(&limpetv1.Command{Kind: &limpetv1.Command_DetachSession{DetachSession: &limpetv1.DetachSession{WorkerId: id, Session: string(w.Lease.Session)}}})
	case verb == "attach":
		s.Apply(&limpetv1.Command{Kind: &limpetv1.Command_AttachSession{AttachSession: &limpetv1.AttachSession{WorkerId: id, Node: "node-1", Session: s.NewID()}}})
	default:
		s.TB.Fatalf("unknown verb %q", verb)
	}
}

// TaskRunIDOf returns the ID of the task run RUN.TASK.
func (s *Script) TaskRunIDOf(path string) string {
	s.TB.Helper()
	name, task, _ := strings.Cut(path, ".")
	v := s.FSM.View()
	if run, ok := v.Run(state.RunID(s.IDsByName[name])); ok {
		for _, id := range run.Tasks {
			if t, _ := v.TaskRun(id); v.Task(t).Name == task {
				return string(id)
			}
		}
	}
	s.TB.Fatalf("no task run %q", path)
	return ""
}

// parseSlots parses UNITS[+GPUS].
func (s *Script) parseSlots(text string) []*limpetv1.SlotRequest {
	s.TB.Helper()
	units, gpus, both := strings.Cut(text, "+")
	out := []*limpetv1.SlotRequest{{Type: "default", Units: s.parseNumber(units)}}
	if both {
		out = append(out, &limpetv1.SlotRequest{Type: "gpu", Units: s.parseNumber(gpus)})
	}
	return out
}

// parseDuration parses a duration and returns it in nanoseconds. It returns 0 for an empty text.
func (s *Script) parseDuration(text string) int64 {
	s.TB.Helper()
	if text == "" {
		return 0
	}
	d, err := time.ParseDuration(text)
	if err != nil {
		s.TB.Fatal(err)
	}
	return int64(d)
}

func (s *Script) parseNumber(text string) (n int32) {
	s.TB.Helper()
	if _, err := fmt.Sscan(text, &n); err != nil {
		s.TB.Fatalf("%q is not a number: %v", text, err)
	}
	return n
}

// parseWishes parses need=KEY:TEXT and like=KEY:TEXT:WEIGHT. It ignores other words.
func (s *Script) parseWishes(words []string) (out []*limpetv1.LabelWish) {
	s.TB.Helper()
	for _, w := range words {
		verb, what, _ := strings.Cut(w, "=")
		f := append(strings.Split(what, ":"), "")
		switch verb {
		case "need":
			out = append(out, NewWish(f[0], f[1], 0, true))
		case "like":
			out = append(out, NewWish(f[0], f[1], s.parseNumber(f[2]), false))
		}
	}
	return out
}

func (s *Script) playFlow(name, sticky string, words []string) {
	s.TB.Helper()
	var tasks []*limpetv1.TaskDefinition
	for _, word := range words {
		if strings.Contains(word, "=") {
			last := tasks[len(tasks)-1]
			if n, ok := strings.CutPrefix(word, "most="); ok { // concurrency limit
				last.Concurrency = append(last.Concurrency, &limpetv1.Concurrency{Expression: "'all'", MaxRuns: s.parseNumber(n), Strategy: int32(definition.GroupRoundRobin)})
				continue
			}
			if n, ok := strings.CutPrefix(word, "retries="); ok {
				last.Retries, last.BackoffFactorMilli, last.BackoffMax = s.parseNumber(n), 2000, int64(time.Minute)
				continue
			}
			if text, ok := strings.CutPrefix(word, "after="); ok { // sleep before the task starts
				last.Conditions = append(last.Conditions, &limpetv1.Condition{Kind: limpetv1.ConditionKind_CONDITION_KIND_SLEEP, Action: limpetv1.ConditionAction_CONDITION_ACTION_QUEUE, Group: "g", Key: "slept", Sleep: s.parseDuration(text)})
				continue
			}
			last.Labels = append(last.Labels, s.parseWishes([]string{word})...)
			continue
		}
		if word == "" {
			continue
		}
		word, units, sized := strings.Cut(word, "*")
		task, parent, follows := strings.Cut(word, "<")
		def := &limpetv1.TaskDefinition{Name: task}
		if follows {
			def.Parents = []string{parent}
		}
		if sized {
			def.Slots = s.parseSlots(units)
		}
		tasks = append(tasks, def)
		s.actionsByWorkflow[name] = append(s.actionsByWorkflow[name], name+":"+task)
	}
	s.RegisterWorkflow(name, limpetv1.Strategy(limpetv1.Strategy_value["STRATEGY_"+sticky]), tasks...)
}

func (s *Script) playWorker(name, units string, words []string) {
	s.TB.Helper()
	id := s.NewID()
	s.IDsByName[name] = id
	reg := &limpetv1.RegisterWorker{TenantId: Tenant, WorkerId: id, Name: name, Slots: s.parseSlots(units)}
	for _, word := range words {
		if key, text, is := strings.Cut(word, "="); is {
			reg.Labels = append(reg.Labels, NewLabel(key, text))
		} else if strings.Contains(word, ":") {
			reg.Actions = append(reg.Actions, word)
		} else {
			reg.Actions = append(reg.Actions, s.actionsByWorkflow[word]...)
		}
	}
	slices.Sort(reg.Actions)
	s.Apply(&limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: reg}})
	s.playLease("attach", id, "")
}

func (s *Script) playRun(name, flow string, words []string) {
	s.TB.Helper()
	s.IDsByName[name] = s.Trigger(flow, func(spec *limpetv1.RunSpec) {
		spec.Labels = s.parseWishes(words)
		for _, word := range words {
			switch verb, what, _ := strings.Cut(word, "="); verb {
			case "on":
				spec.DesiredWorker = s.IDsByName[what]
			case "priority":
				spec.Priority = s.parseNumber(what)
			case "child":
				spec.ParentTaskRunId = s.TaskRunIDOf(what)
				t, _ := s.FSM.View().TaskRun(state.TaskRunID(spec.GetParentTaskRunId()))
				spec.ParentRunId = string(t.Run)
			}
		}
	})
}
