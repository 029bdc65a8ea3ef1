package explain_test

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/scheduler/explain"
	"github.com/limpet-dev/limpet/scheduler/schedulertest"
)

var rewriteExplanations = flag.Bool("rewrite", false, "rewrite the expected answers in testdata/explained; check each difference before you commit it")

// Each file in testdata/explained contains commands for a test cluster, in the language of schedulertest.Script. A line that
// begins with `?` asks for an explanation. The complete answer follows, one message a line:
//
//	? task RUN.TASK | ? run RUN | ? pin RUN | ? worker W | ? waiting [CODE] | ? plan FLOW [W] | ? drain W
func TestExplanationFiles(t *testing.T) {
	files, err := filepath.Glob("testdata/explained/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("no scenes found: %v", err)
	}
	for _, f := range files {
		t.Run(strings.TrimSuffix(filepath.Base(f), ".txt"), func(t *testing.T) {
			text, err := os.ReadFile(f)
			if err != nil {
				t.Fatal(err)
			}
			got := playExplained(schedulertest.NewScript(t), string(text))
			if *rewriteExplanations {
				if err := os.WriteFile(f, []byte(got), 0o600); err != nil {
					t.Fatal(err)
				}
			} else if got != string(text) {
				t.Errorf("%s: %s", f, firstDifference(got, string(text)))
			}
		})
	}
}

// playExplained runs the commands in text, and returns text with the current answers.
func playExplained(s *schedulertest.Script, text string) string {
	s.TB.Helper()
	var out strings.Builder
	for line := range strings.Lines(text) {
		if strings.HasPrefix(line, "\t") {
			continue // an answer from the file, which the current answer replaces
		}
		out.WriteString(line)
		if question, asks := strings.CutPrefix(line, "? "); asks {
			out.WriteString("\tanswer:")
			writeMessage(&out, answerQuestion(s, strings.Fields(question)).ProtoReflect(), "\t", nameReplacer(s))
		} else if !strings.HasPrefix(line, "#") {
			s.Play(line)
		}
	}
	return out.String()
}

func answerQuestion(s *schedulertest.Script, f []string) proto.Message {
	s.TB.Helper()
	v, x := s.FSM.View(), explain.Explainer{}
	of := func(i int) string { return append(f, "", "")[i] }
	run, _ := v.Run(state.RunID(s.IDsByName[of(1)]))
	worker, _ := v.Worker(state.WorkerID(s.IDsByName[of(1)]))
	switch f[0] {
	case "task":
		return explainTask(s, of(1))
	case "run":
		return x.Run(v, run)
	case "pin":
		p, _ := v.Pin(run.ID)
		return x.Pin(v, p)
	case "worker":
		return x.Worker(v, worker)
	case "drain":
		return x.PlanDrain(v, worker, 0)
	case "waiting":
		return x.Waiting(v, schedulertest.Tenant, of(1), 10)
	case "plan":
		plan, res := planRun(s, v, newStartCommand(s, of(1), of(2), 0))
		if res.Refusal != nil {
			return &limpetv1.Explanation{Error: res.Refusal.Error()}
		}
		return plan
	}
	s.TB.Fatalf("unknown question %q", f)
	return nil
}

// plannedRunID is the ID of planned runs. Their task runs have IDs with the same beginning.
const plannedRunID = "99999999-9999-7999-8999-999999999999"

// newStartCommand returns a command that starts a run. The run requests the worker with the name on, or no worker if on
// is empty.
func newStartCommand(s *schedulertest.Script, flow, on string, priority int32) fsm.Command {
	spec := &limpetv1.RunSpec{RunId: plannedRunID, Workflow: flow, Input: []byte(`{}`), Priority: priority, DesiredWorker: s.IDsByName[on]}
	return &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: schedulertest.Tenant, Runs: []*limpetv1.RunSpec{spec}}}}
}

// planRun returns the plan of a run that is not started. start is the command that would start it, from
// newStartCommand.
func planRun(s *schedulertest.Script, v state.View, start fsm.Command) (*limpetv1.PlanRunResponse, fsm.Result) {
	s.TB.Helper()
	plan, res := explain.Explainer{}.PlanRun(v, start)
	if text := fmt.Sprint(plan); strings.Contains(text, plannedRunID[:24]) {
		s.TB.Errorf("the plan contains an ID that users can't look up: %s", text)
	}
	return plan, res
}

// nameReplacer returns a replacer that replaces the IDs of workers, runs and task runs with the names that the test
// uses.
func nameReplacer(s *schedulertest.Script) *strings.Replacer {
	var pairs []string
	v := s.FSM.View()
	for name, id := range s.IDsByName {
		pairs = append(pairs, id, "<"+name+">")
		if r, ok := v.Run(state.RunID(id)); ok {
			for _, task := range r.Tasks {
				t, _ := v.TaskRun(task)
				pairs = append(pairs, string(task), "<"+name+"."+v.Task(t).Name+">")
			}
		}
	}
	return strings.NewReplacer(pairs...)
}

// writeMessage writes the fields of a message that are set, in the order of their numbers. Simple fields share one
// line. Each nested message gets a line of its own below.
func writeMessage(out *strings.Builder, m protoreflect.Message, indent string, names *strings.Replacer) {
	var within []func()
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		field := fields.Get(i)
		if !m.Has(field) {
			continue
		}
		all := []protoreflect.Value{m.Get(field)}
		if field.IsList() {
			all = all[:0]
			for j := range m.Get(field).List().Len() {
				all = append(all, m.Get(field).List().Get(j))
			}
		}
		for _, v := range all {
			switch {
			case field.Message() != nil:
				within = append(within, func() {
					fmt.Fprintf(out, "%s%s:", indent, field.Name())
					writeMessage(out, v.Message(), indent+"\t", names)
				})
			case field.Kind() == protoreflect.StringKind:
				fmt.Fprintf(out, " %s=%q", field.Name(), names.Replace(v.String()))
			default:
				fmt.Fprintf(out, " %s=%s", field.Name(), v.String())
			}
		}
	}
	out.WriteString("\n")
	for _, write := range within {
		write()
	}
}

func firstDifference(got, want string) string {
	question := ""
	g, w := strings.Split(got, "\n"), strings.Split(want, "\n")
	for i := range g {
		if i >= len(w) {
			return "unexpected line: " + g[i]
		}
		if g[i] != w[i] {
			return fmt.Sprintf("line %d, after %q:\n  got  %s\n  want %s", i+1, question, g[i], w[i])
		}
		if !strings.HasPrefix(g[i], "\t") {
			question = g[i]
		}
	}
	return "missing line: " + w[len(g)]
}
