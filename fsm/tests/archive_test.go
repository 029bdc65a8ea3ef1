package fsm_test

import (
	"bytes"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/tables"
)

// settingsCommand returns a command that replaces the settings.
func settingsCommand(s *limpetv1.Settings) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{Settings: s}}}
}

// completeRun lets a worker complete a run of one task. If withOutput is true, the task also writes a log line and a
// chunk of output.
func (b *testCluster) completeRun(run string, withOutput bool) {
	b.t.Helper()
	b.trigger(&limpetv1.RunSpec{RunId: b.id(run), Workflow: "w", Input: []byte(`{"in":1}`)})
	b.reportTaskRun("started", run, 0, "")
	if withOutput {
		id := string(b.task(run).ID)
		b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutLogs{PutLogs: &limpetv1.PutLogs{
			TenantId: testTenant, Lines: []*limpetv1.LogLine{{TaskRunId: id, Message: "hello"}},
		}}}, &limpetv1.Command{Kind: &limpetv1.Command_PutChunks{PutChunks: &limpetv1.PutChunks{
			TenantId: testTenant, Chunks: []*limpetv1.Chunk{{TaskRunId: id, Message: []byte("piece"), Index: -1}},
		}}})
	}
	b.reportTaskRun("completed", run, 0, `{"out":1}`)
}

func (b *testCluster) registerOneWorker(slots int32) {
	b.t.Helper()
	b.registerWorkflow("w", limpetv1.Strategy_STRATEGY_HARD, []taskSpec{{name: "a"}})
	b.registerNamedWorker("one", slots, nil, "w:a")
	b.attach("one", "node-1")
}

// purgeRuns applies empty entries until no more finished runs are removed from the state. It returns the removed runs.
func (b *testCluster) purgeRuns() []*state.Archived {
	b.t.Helper()
	var out []*state.Archived
	for {
		b.now = b.now.Add(time.Millisecond)
		gone := b.m.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: b.now, Wall: int64(b.now)}}).Forgotten
		if len(gone) == 0 {
			return out
		}
		out = append(out, gone...)
	}
}

func TestRemovedRunIsReturnedForHistory(t *testing.T) {
	b := newTestCluster(t)
	b.registerOneWorker(10)
	b.completeRun("r1", true)
	before := b.m.View()
	b.now = b.now.Add(14 * time.Second)
	if gone := b.purgeRuns(); len(gone) != 0 {
		t.Fatalf("a run was forgotten within 15 s of its end: %v", gone)
	}
	b.apply(settingsCommand(&limpetv1.Settings{RetentionAge: int64(2 * time.Minute)}))
	b.now = b.now.Add(2 * time.Minute)
	gone := b.purgeRuns()
	if len(gone) != 1 {
		t.Fatalf("%d runs were forgotten, want 1", len(gone))
	}
	if c := b.m.View().Counts(); c.Runs != 0 || c.TaskRuns != 0 || c.Pins != 0 {
		t.Fatalf("the state still contains %+v", c)
	}
	read, err := state.DecodeArchived(gone[0].Encode(nil))
	if err != nil {
		t.Fatal(err)
	}
	past := b.m.View().Past(read)
	for _, v := range []state.View{before, past} {
		id := state.RunID(b.id("r1"))
		r, ok := v.Run(id)
		if !ok || r.Status != state.Completed || string(r.Input) != `{"in":1}` {
			t.Fatalf("the run is %+v, want it completed with its input", r)
		}
		x, ok := v.TaskRun(r.Tasks[0])
		if !ok || string(x.Output) != `{"out":1}` || v.Task(x).Name != "a" {
			t.Fatalf("the task run is %+v, want it with its output and its definition", x)
		}
		if p, ok := v.Pin(id); !ok || string(p.Worker) != b.id("one") {
			t.Fatalf("the pin is %+v, want a pin to worker one", p)
		}
		var said strings.Builder
		for l := range v.Logs(x.ID) {
			said.WriteString(l.Message)
		}
		for c := range v.Chunks(x.ID, 0, 0) {
			said.Write(c.Message)
		}
		if said.String() != "hellopiece" {
			t.Fatalf("the log and the streamed output are %q, want hellopiece", said.String())
		}
	}
	if !bytes.Equal(read.Encode(nil), gone[0].Encode(nil)) {
		t.Fatal("a record changes when it is decoded and encoded again")
	}
}

func TestDecodeDamagedArchivedRun(t *testing.T) {
	a := &state.Archived{Run: &state.Run{ID: "r"}, Tasks: []*state.TaskRun{{ID: "t", Output: []byte("0123456789")}}}
	b := a.Encode(nil)
	whole, cuts := len(b), 0
	for n := range whole {
		if _, err := state.DecodeArchived(b[:n]); err != nil {
			cuts++
		}
	}
	// If a record is cut between the run and its task run, it is a valid record of a run without task runs. All other
	// truncated records must return an error.
	if cuts != whole-1 {
		t.Fatalf("%d of %d truncated records return an error, want all but one", cuts, whole)
	}
	for _, c := range []struct {
		name string
		raw  []byte
		want string
	}{
		{"an invalid run", encodeFrames(frame{9, []byte{0xff}}), "archived run: decode"},
		{"an invalid task run", encodeFrames(frame{9, nil}, frame{10, []byte{0xff}}), "archived run: decode"},
		{"an invalid pin", encodeFrames(frame{9, nil}, frame{11, []byte{0xff}}), "archived run: decode"},
		{"no run", encodeFrames(frame{10, nil}), "archived run: there is no run in it: it is damaged"},
		{"a length that never ends", []byte{9, 0xff, 0xff}, "archived run: cut short: it is damaged"},
		{"a length beyond the end", []byte{9, 1}, "archived run: cut short: it is damaged"},
	} {
		if got, err := state.DecodeArchived(c.raw); err == nil || !strings.HasPrefix(err.Error(), c.want) {
			t.Errorf("%s: got %+v and the error %v, want %q", c.name, got, err, c.want)
		}
	}
}

// A node can read the history of a later build. It skips the parts that it does not know.
func TestArchivedRunOfNewerBuildIsRead(t *testing.T) {
	a := &state.Archived{Run: &state.Run{ID: "r", Input: []byte("in")}}
	got, err := state.DecodeArchived(append(encodeFrames(frame{99, []byte("news")}), a.Encode(nil)...))
	if err != nil || got.Run.ID != "r" || string(got.Run.Input) != "in" || got.Pin != nil || got.Tasks != nil {
		t.Errorf("the record is decoded as %+v (%v), want run r with its input, and no pin or task runs", got, err)
	}
}

// The size of the history is limited, so each record reports its size.
func TestArchivedRunSize(t *testing.T) {
	a := &state.Archived{
		Run:   &state.Run{Input: make([]byte, 1), Metadata: make([]byte, 20)},
		Tasks: []*state.TaskRun{{Output: make([]byte, 300)}, {Error: strings.Repeat("x", 4000)}},
		Logs:  []*state.LogLine{{Level: "INFO", Message: strings.Repeat("x", 50_000), Metadata: make([]byte, 600_000)}}, Chunks: []*state.Chunk{{Message: make([]byte, 7_000_000)}},
	}
	if got, want := a.Size(), 7_654_321+4+3*256+2*128; got != want {
		t.Errorf("the size is %d, want %d", got, want)
	}
}

// With View.Past, runs from the history can be read like live runs. The returned view contains no other runs.
func TestPastView(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w SOFT a b", "worker one 5 w", "trigger r w", "trigger s w", "complete r.a", "complete r.b", "complete s.a", "complete s.b", "trigger live w")
	b, _ := p.m.View().Run(state.RunID(p.id("r")))
	p.now = p.now.Add(10 * time.Minute)
	gone := p.purgeRuns()
	if len(gone) != 2 || gone[0].Run != b {
		t.Fatalf("%d runs are forgotten, want r and s", len(gone))
	}
	now := p.m.View()
	before, v := restoreView(t, now), now.Past(gone[1], gone[0])
	if diff := tables.Differences(before, now); len(diff) > 0 {
		t.Errorf("reading the history has changed the view: %s", diff)
	}
	if got := listNames(t, v.Runs(false), func(r *state.Run) string { return p.nameOf(string(r.ID)) }); got != "r s" {
		t.Errorf("the runs are %s, want r s in the order of their creation", got)
	}
	for _, a := range gone {
		for _, id := range a.Run.Tasks {
			if x, ok := v.TaskRun(id); !ok || x.Run != a.Run.ID || v.Task(x) == nil {
				t.Errorf("task run %s is %+v, want a task run of the archived run, with its definition", id, x)
			}
		}
		if pin, ok := v.Pin(a.Run.ID); !ok || pin != a.Pin {
			t.Errorf("the pin of run %s is %+v, want the archived pin", a.Run.ID, pin)
		}
	}
	if isFound(v.Run(state.RunID(p.id("live")))) || !isFound(p.m.View().Run(state.RunID(p.id("live")))) {
		t.Error("a live run is in the history, or is missing in the live view")
	}
}
