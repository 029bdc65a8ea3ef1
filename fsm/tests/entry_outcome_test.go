package fsm_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Callers find their results by request ID. The sequence number of a result shows which views of the state already
// contain the changes of the command.
func TestEachCommandIsCounted(t *testing.T) {
	b := newTestCluster(t)
	before := b.m.View().Seq()
	cmds := generate(3, func(i int) fsm.Command {
		return &limpetv1.Command{RequestId: fmt.Append(nil, "r", i), Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{Ids: make([]string, i)}}}
	})
	out := b.m.Apply(&fsm.Entry{Commands: cmds})
	for i, r := range out.Results {
		if r.RequestID != fmt.Sprint("r", i) || r.Seq != before+state.Seq(i)+1 || (r.Refusal != nil) != (i > 0) {
			t.Errorf("the result of command %d, after %d earlier commands, is %+v; want consecutive numbers, and only the first command accepted", i, before, r)
		}
	}
	if got := b.m.View().Seq(); got != before+3 {
		t.Errorf("after three commands the sequence number is %d, want %d", got, before+3)
	}
	if got, none := out.LastSeq(), (&fsm.Outcome{}).LastSeq(); got != before+3 || none != 0 {
		t.Errorf("the last number of three commands is %d, want %d; without commands it is %d", got, before+3, none)
	}
}

// The result of a command contains the IDs of the objects that it is about, and whether it has changed anything.
func TestResultNamesChangedObjects(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w HARD a:retries=9", "worker one 5 w", "worker two 5 incarnation=p2 w", "trigger r w desired=one", "trigger s w desired=two")
	w, _ := p.m.View().Workflow(testTenant, "w")
	p.names["flow"] = string(w.ID)
	for _, c := range []struct{ play, want string }{
		{"start r.a", "r"},
		{"start r.a", "ignored"},
		{"fail r.a", "r"},
		{"detach one", "one"},
		{"attach one", "one"},
		{"suspect node-1", "one two"},
		{"suspect node-1", ""},
		{"attach one", "one"},
		{"attach two", "two"},
		{"label one zone=a", "one"},
		{"exit two", "two s"},
		{"exit two", "two ignored"},
		{"release s", "s"},
		{"lose one", "one"},
		{"attach two", "two"},
		{"move r two", "r two"},
		{"complete r.a", "r"},
		{"complete r.a", "ignored"},
		{"fail r.a", "ignored"},
		{"trigger q w desired=two", "q"},
		{"give-up q.a", "q"},
		{"give-up q.a", "ignored"},
		{"on-lost w repin", "flow"},
		{"leave two", "two"},
		{"complete s.a", "s"},
		{"leave two", "two ignored"},
	} {
		p.playLines(c.play)
		var got []string
		for _, id := range p.last.IDs {
			got = append(got, p.nameOf(id))
		}
		if p.last.Ignored {
			got = append(got, "ignored")
		}
		if got := strings.Join(got, " "); got != c.want || p.last.Refusal != nil {
			t.Errorf("%s: the result names %q, want %q (%v)", c.play, got, c.want, p.last.Refusal)
		}
	}
}

// Readers that wait for a run are woken when the run changes, usually once for each command.
func TestEffectsOfCommands(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w NONE a b", "worker one 5 w", "trigger r w", "trigger s w")
	run := func(name string) fsm.Effect { return fsm.Effect{Kind: fsm.RunChanged, ID: p.id(name)} }
	over := func(name string) fsm.Effect { return fsm.Effect{Kind: fsm.RunFinished, ID: p.id(name)} }
	worker := fsm.Effect{Kind: fsm.WorkerChanged, ID: p.id("one")}
	for _, c := range []struct {
		name string
		cmds []fsm.Command
		want []fsm.Effect
	}{
		{"a start", []fsm.Command{reportCommand("started", string(p.task("r.a").ID), 0, "")}, []fsm.Effect{run("r")}},
		{"two starts", []fsm.Command{reportCommand("started", string(p.task("r.b").ID), 0, ""), reportCommand("started", string(p.task("s.a").ID), 0, "")}, []fsm.Effect{run("r"), run("s")}},
		{"a chunk", []fsm.Command{putChunks(&limpetv1.Chunk{TaskRunId: string(p.task("r.b").ID)})}, []fsm.Effect{run("r")}},
		{"a start again", []fsm.Command{reportCommand("started", string(p.task("r.a").ID), 0, "")}, nil},
		{"an end", []fsm.Command{reportCommand("completed", string(p.task("r.a").ID), 0, "")}, []fsm.Effect{worker, run("r")}},
		{"the last end", []fsm.Command{reportCommand("completed", string(p.task("r.b").ID), 0, "")}, []fsm.Effect{worker, run("r"), over("r")}},
	} {
		got := p.m.ApplyCommands(c.cmds).Effects
		slices.SortFunc(got, func(a, b fsm.Effect) int { return int(a.Kind) - int(b.Kind) })
		if !slices.Equal(got, c.want) {
			t.Errorf("%s wakes %v, want %v", c.name, got, c.want)
		}
	}
}

// effectSet returns the effects of an outcome as a set, because their number does not matter.
func effectSet(out fsm.Outcome) map[fsm.Effect]bool {
	all := map[fsm.Effect]bool{}
	for _, e := range out.Effects {
		all[e] = true
	}
	return all
}
