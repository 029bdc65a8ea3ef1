package demo

import (
	"encoding/json"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/internal/dev/devcluster"
)

// reportTest is the directory of a cluster. No node is running: the test writes the records of runs and
// workers itself.
type reportTest struct {
	*testing.T
	d *devcluster.Cluster
}

func newReportTest(t *testing.T) *reportTest {
	t.Helper()
	b := &reportTest{t, &devcluster.Cluster{Dir: t.TempDir(), Nodes: 1, Workers: []string{"a", "b"}}}
	for _, name := range b.d.Workers {
		if err := os.Mkdir(b.d.Path(name), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	return b
}

func (b *reportTest) write(file string, x any) {
	b.Helper()
	raw, err := json.Marshal(x)
	if err != nil {
		b.Fatal(err)
	}
	f, err := os.OpenFile(file, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		b.Fatal(err)
	}
	if _, err := f.Write(append(raw, '\n')); err != nil {
		b.Fatal(err)
	}
	if err := f.Close(); err != nil {
		b.Fatal(err)
	}
}

func (b *reportTest) writeStep(l StepRecord) {
	b.Helper()
	b.write(b.d.Path(l.Worker, countersFile), l)
}

// run writes the records of a completed run whose steps were all executed by the worker "a".
func (b *reportTest) run(id string, hard bool) {
	b.Helper()
	b.write(runsFile(b.d), runRecord{Run: id, Hard: hard})
	for n := 1; n <= Steps; n++ {
		b.writeStep(StepRecord{Run: id, Hard: hard, Step: n, Worker: "a", PID: 7})
	}
	b.write(runsFile(b.d), runRecord{Run: id, Hard: hard, Over: true})
}

func TestReportContainsErrors(t *testing.T) {
	for _, c := range []struct {
		name   string
		do     func(b *reportTest)
		ok     bool
		figure func(r *Report) int // returns the count in the report that must be 1
		wrong  string
	}{
		{"nothing", func(*reportTest) {}, true, func(r *Report) int { return r.Completed }, ""},
		{"a step done twice", func(b *reportTest) { b.writeStep(StepRecord{Run: "r", Step: 3, Worker: "b", PID: 8}) }, false, func(r *Report) int { return r.Doubled }, "step 3 was completed by a (process 7) and by b (process 8)"},
		{"a step asked for twice", func(b *reportTest) { b.writeStep(StepRecord{Run: "r", Step: 12, Worker: "a", PID: 7, Again: true}) }, false, func(r *Report) int { return r.Doubled }, "received step 12 again"},
		{"a step done twice as its worker was killed", func(b *reportTest) {
			b.writeStep(StepRecord{Run: "r", Step: 3, Worker: "b", PID: 8})
			b.write(b.d.Path("acts.jsonl"), devcluster.Act{Verb: "kill", Name: "a", PID: 7})
		}, true, func(r *Report) int { return r.Repeated }, ""},
		{"lost state", func(b *reportTest) {
			b.writeStep(StepRecord{Run: "s", Step: 3, Worker: "b", PID: 8, Lost: "the counter is 0"})
		}, false, func(r *Report) int { return r.Lost }, "run s on b, step 3: the counter is 0"},
		{"a run with a hole", func(b *reportTest) {
			b.write(runsFile(b.d), runRecord{Run: "s"})
			for n := 2; n <= Steps; n++ {
				b.writeStep(StepRecord{Run: "s", Step: n, Worker: "b", PID: 8})
			}
			b.write(runsFile(b.d), runRecord{Run: "s", Over: true})
		}, false, func(r *Report) int { return r.Lost }, "no worker has completed its step 1"},
		{"a run that failed", func(b *reportTest) {
			b.write(runsFile(b.d), runRecord{Run: "s"})
			b.write(runsFile(b.d), runRecord{Run: "s", Over: true, Error: "run s: a sentence"})
		}, false, func(r *Report) int { return r.Failed }, "run s: a sentence"},
		{"a HARD run that moved", func(b *reportTest) {
			b.writeStep(StepRecord{Run: "s", Hard: true, Step: 3, Worker: "b", PID: 8, From: "a"})
		}, false, func(r *Report) int { return r.HardMoved }, "moved from a to b at step 3"},
		{"a SOFT run that moved", func(b *reportTest) { b.writeStep(StepRecord{Run: "s", Step: 3, Worker: "b", PID: 8, From: "a"}) }, true, func(r *Report) int { return r.SoftMoved }, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := newReportTest(t)
			b.run("r", false)
			c.do(b)
			r, err := Read(b.d)
			if err != nil {
				t.Fatal(err)
			}
			var text strings.Builder
			r.Print(&text)
			if r.OK() != c.ok || c.figure(r) != 1 || !strings.Contains(text.String(), c.wrong) {
				t.Errorf("OK %t, %+v:\n%s", r.OK(), r, text.String())
			}
		})
	}
}

func TestAStepFailsWithoutTheStateOfItsRun(t *testing.T) {
	file := t.TempDir() + "/counters"
	open := func(name string) *counters {
		p, err := openCounters(file, name)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = p.file.Close() })
		return p
	}
	do := func(p *counters, step int, from string, hard bool) error {
		_, err := p.executeStep(t.Context(), StepRecord{Run: "r", Step: step, Hard: hard}, from, time.Nanosecond)
		return err
	}
	a := open("a")
	for step, from := range []string{"", "a", "a"} {
		if err := do(a, step+1, from, true); err != nil {
			t.Fatal(err)
		}
	}
	if err := do(open("a"), 4, "a", true); err != nil {
		t.Errorf("a later process of the worker does not find its state: %v", err)
	}
	for _, c := range []struct {
		name string
		p    *counters
		step int
		from string
		hard bool
		want string
	}{
		{"a step is missing", a, 5, "a", true, "the counter is 3"},
		{"another worker has it", a, 5, "b", true, "the state is on worker b"},
		{"another worker had it, SOFT", a, 5, "b", false, ""},
	} {
		err := do(c.p, c.step, c.from, c.hard)
		if (c.want == "" && err != nil) || (c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want))) {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}
