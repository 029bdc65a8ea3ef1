package fsm_test

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/internal/testtools/tables"
)

// playWithRestores plays each scenario in all, after the script lines in given. Each scenario runs on two machines, one
// of which is restored from a snapshot after every line. Both must give the same answers, although the restored machine
// rebuilds its indexes.
func playWithRestores(t *testing.T, given string, all []scenario) {
	t.Helper()
	for _, s := range all {
		t.Run(s.name, func(t *testing.T) {
			if !strings.Contains(s.text, "? ") {
				t.Fatal("the scenario has no query")
			}
			live, restored := &scenarioPlayer{testCluster: newTestCluster(t)}, &scenarioPlayer{testCluster: newTestCluster(t)}
			for l := range strings.Lines(given + "\n" + s.text) {
				live.playText(l)
				restored.playText(l)
				restored.m = restoreFromSnapshot(t, restored.m)
			}
			verifyReplay(t, live.testCluster)
		})
	}
}

// snapshotBuffers saves the allocation of two large buffers for each snapshot: package bufio doesn't wrap a buffer that is
// large enough in another one. The tests of this package run one at a time, so they can share the buffers.
var snapshotBuffers = bufio.NewReadWriter(bufio.NewReaderSize(nil, 1<<20), bufio.NewWriterSize(nil, 1<<20))

// snapshotOf returns a reader of a snapshot of the machine. It is valid until the next call.
func snapshotOf(tb testing.TB, m *fsm.Machine) io.Reader {
	tb.Helper()
	var buf bytes.Buffer
	snapshotBuffers.Writer.Reset(&buf)
	if err := errors.Join(m.View().WriteSnapshot(snapshotBuffers.Writer), snapshotBuffers.Flush()); err != nil {
		tb.Fatal(err)
	}
	snapshotBuffers.Reader.Reset(&buf)
	return snapshotBuffers.Reader
}

func restoreFromSnapshot(tb testing.TB, m *fsm.Machine) *fsm.Machine {
	tb.Helper()
	out, err := fsm.ReadSnapshot(snapshotOf(tb, m))
	if err != nil {
		tb.Fatal(err)
	}
	return out
}

// refusalCase is a reason to refuse a command: script lines that run before it, or a change to the command itself. want
// has the form of an answer to `? refusal`.
type refusalCase struct {
	name            string
	precedingScript string
	changeCommand   func(c fsm.Command)
	want            string
}

// expectRefusals checks that the machine accepts a command after the script lines in given, and that it refuses the
// command in each case in all. A refused command must not change the state.
func expectRefusals(t *testing.T, given string, call func(p *scenarioPlayer) fsm.Command, all []refusalCase) {
	t.Helper()
	for _, n := range append([]refusalCase{{name: "nothing is wrong", want: "none"}}, all...) {
		t.Run(n.name, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			p.playText(given)
			c := call(p)
			p.playText(n.precedingScript)
			if n.changeCommand != nil {
				n.changeCommand(c)
			}
			p.m = restoreFromSnapshot(t, p.m)
			before := p.m.View()
			p.last = p.m.ApplyCommands([]fsm.Command{c}).Results[0]
			changed := len(tables.Differences(before, p.m.View())) > 1 // the number of commands always differs
			if got := p.answerQuery([]string{"refusal"}); !matches(got, n.want) || changed == (n.want != "none") {
				t.Errorf("the state has changed: %t\n  got  %s\n  want %s", changed, got, n.want)
			}
		})
	}
}
