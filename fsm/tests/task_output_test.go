package fsm_test

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

func TestLinesAndEventsAreKeptWithinTheirLimits(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflow("w", 0, []taskSpec{{name: "a", opts: map[string]string{}}})
	b.registerNamedWorker("one", 1, nil, "w:a")
	b.attach("one", "node-1")
	b.names["r"] = b.trigger(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: "w"}).IDs[0]
	id := b.task("r.a").ID
	line := strings.Repeat("x", 1<<20)
	for range 20 {
		b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutLogs{PutLogs: &limpetv1.PutLogs{
			TenantId: testTenant, Lines: []*limpetv1.LogLine{{TaskRunId: string(id), Message: line}},
		}}})
	}
	kept := 0
	for l := range b.m.View().Logs(id) {
		kept += len(l.Message)
	}
	if kept == 0 || kept > state.MaxLineBytes {
		t.Errorf("%d bytes of lines are stored, want some, but not more than the limit", kept)
	}
	for range 20 {
		b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutChunks{PutChunks: &limpetv1.PutChunks{
			TenantId: testTenant, Chunks: []*limpetv1.Chunk{{TaskRunId: string(id), Index: -1, Message: bytes.Repeat([]byte("y"), 1<<20)}},
		}}})
	}
	if b.last.Refusal == nil || b.last.Refusal.Code != fsm.CodeExhausted {
		t.Errorf("a chunk beyond the limit returns %v, want EXHAUSTED", b.last.Refusal)
	}
	var first string
	for i := range 1100 {
		e := &limpetv1.Event{Id: b.nextID(), Key: "k", Payload: []byte(`{"n":1}`)}
		if i == 0 {
			first = e.GetId()
		}
		b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{TenantId: testTenant, Events: []*limpetv1.Event{e}}}})
	}
	if _, ok := b.m.View().Event(first); ok {
		t.Error("the oldest of 1,100 events is still stored")
	}
	verifyReplay(t, b)
}

// When a command was refused because of its second line, the first line used to be stored.
func TestRefusedLogsStoreNoLine(t *testing.T) {
	b := newTestCluster(t)
	b.registerOneWorker(1)
	run := b.nextID()
	b.apply(triggerCommand(&limpetv1.RunSpec{RunId: run, Workflow: "w"}))
	r, _ := b.m.Peek().Run(state.RunID(run))
	good, bad := string(r.Tasks[0]), b.nextID()
	for name, cmd := range map[string]fsm.Command{
		"logs":   {Kind: &limpetv1.Command_PutLogs{PutLogs: &limpetv1.PutLogs{TenantId: testTenant, Lines: []*limpetv1.LogLine{{TaskRunId: good, Message: "x"}, {TaskRunId: bad, Message: "x"}}}}},
		"chunks": {Kind: &limpetv1.Command_PutChunks{PutChunks: &limpetv1.PutChunks{TenantId: testTenant, Chunks: []*limpetv1.Chunk{{TaskRunId: good, Message: []byte("x")}, {TaskRunId: bad, Message: []byte("x")}}}}},
	} {
		if res := b.apply(cmd); res.Refusal == nil || res.Refusal.Code != fsm.CodeNotFound {
			t.Errorf("%s: %v, want NOT_FOUND", name, res.Refusal)
		}
		for l := range b.m.View().Logs(r.Tasks[0]) {
			t.Errorf("%s: the line %q of a refused command is stored", name, l.Message)
		}
		for c := range b.m.View().Chunks(r.Tasks[0], 0, 0) {
			t.Errorf("%s: the chunk %q of a refused command is stored", name, c.Message)
		}
	}
}

func putLogs(lines ...*limpetv1.LogLine) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_PutLogs{PutLogs: &limpetv1.PutLogs{TenantId: testTenant, Lines: lines}}}
}

func putChunks(chunks ...*limpetv1.Chunk) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_PutChunks{PutChunks: &limpetv1.PutChunks{TenantId: testTenant, Chunks: chunks}}}
}

// output returns the log lines and the output chunks of a task run, with their attempts.
func (b *testCluster) output(path string) string {
	b.t.Helper()
	var out []string
	id := b.task(path).ID
	for l := range b.m.View().Logs(id) {
		out = append(out, fmt.Sprintf("%d:%s", l.Attempt, l.Message))
	}
	for attempt := range b.task(path).Attempt + 1 {
		for c := range b.m.View().Chunks(id, attempt, 0) {
			if c.Attempt == attempt {
				out = append(out, fmt.Sprintf("%d/%d:%s", c.Attempt, c.Index, c.Message))
			}
		}
	}
	return strings.Join(out, " ")
}

// Two task runs write output in turns, the first one in two attempts. Their IDs are neighbours in the tables, so a
// wrong search would mix their lines.
func TestEachTaskRunHasItsOwnLines(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w NONE a:retries=1 b", "worker one 5 w", "trigger r w")
	a, b := string(p.task("r.a").ID), string(p.task("r.b").ID)
	p.apply(putLogs(&limpetv1.LogLine{TaskRunId: b, Attempt: -1, Message: "b1"}, &limpetv1.LogLine{TaskRunId: a, Attempt: -1, Message: "a1"}, &limpetv1.LogLine{TaskRunId: a, Attempt: -1, Message: "a2"}))
	p.apply(putChunks(&limpetv1.Chunk{TaskRunId: a, Index: -1, Message: []byte("x")}, &limpetv1.Chunk{TaskRunId: b, Index: -1, Message: []byte("y")}, &limpetv1.Chunk{TaskRunId: a, Index: -1, Message: []byte("z")}))
	p.playLines("fail r.a")
	p.apply(putLogs(&limpetv1.LogLine{TaskRunId: a, Attempt: -1, Message: "a3"}, &limpetv1.LogLine{TaskRunId: a, Attempt: 0, Message: "late"}))
	p.apply(putChunks(&limpetv1.Chunk{TaskRunId: a, Index: -1, Message: []byte("anew")}))
	if got, want := p.output("r.a"), "0:a1 0:a2 1:a3 0:late 0/0:x 0/1:z 1/0:anew"; got != want {
		t.Errorf("the output of the first task run is %s, want %s", got, want)
	}
	if got, want := p.output("r.b"), "0:b1 0/0:y"; got != want {
		t.Errorf("the output of the second task run is %s, want %s", got, want)
	}
	verifyReplay(t, p.testCluster)
}

// A sender that numbers its chunks may send them again. Chunks without a number are appended.
func TestRepeatedChunkIsStoredOnce(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w NONE a", "worker one 5 w", "trigger r w")
	id := string(p.task("r.a").ID)
	for _, c := range []struct {
		index int64
		text  string
	}{{0, "a"}, {2, "c"}, {0, "again"}, {1, "b"}, {-1, "d"}, {2, "again"}, {17, "r"}, {-1, "s"}} {
		if res := p.apply(putChunks(&limpetv1.Chunk{TaskRunId: id, Index: c.index, Message: []byte(c.text), Wall: 7})); res.Refusal != nil {
			t.Fatal(res.Refusal)
		}
	}
	if got, want := p.output("r.a"), "0/0:a 0/1:b 0/2:c 0/3:d 0/17:r 0/18:s"; got != want {
		t.Errorf("the chunks are %s, want %s", got, want)
	}
	var from []string
	for c := range p.m.View().Chunks(state.TaskRunID(id), 0, 2) {
		if from = append(from, string(c.Message)); len(from) == 3 {
			break
		}
	}
	if !slices.Equal(from, []string{"c", "d", "r"}) {
		t.Errorf("three chunks from index 2 on are %q, want c, d and r", from)
	}
	for range p.m.View().Chunks(state.TaskRunID(id), 1, 0) {
		t.Error("an attempt that has not started has a chunk")
	}
}

// If a command contains several lines, the refusal names the wrong one.
func TestOutputOfOtherTaskRunsIsRefused(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w NONE a", "worker one 5 w", "trigger r w")
	good, bad := string(p.task("r.a").ID), p.nextID()
	stranger := putLogs(&limpetv1.LogLine{TaskRunId: good})
	stranger.GetPutLogs().Incarnation = "another"
	abroad := putLogs(&limpetv1.LogLine{TaskRunId: good})
	abroad.GetPutLogs().TenantId = "another"
	for _, c := range []struct {
		cmd  fsm.Command
		want string
	}{
		{putLogs(&limpetv1.LogLine{TaskRunId: bad}), `NOT_FOUND task_run_external_id "` + bad + `": TASK_RUN_UNKNOWN`},
		{putLogs(&limpetv1.LogLine{TaskRunId: good}, &limpetv1.LogLine{TaskRunId: bad}), `NOT_FOUND [1].task_run_external_id "...": TASK_RUN_UNKNOWN`},
		{putChunks(&limpetv1.Chunk{TaskRunId: bad}, &limpetv1.Chunk{TaskRunId: good}), `NOT_FOUND task_run_external_id "...": TASK_RUN_UNKNOWN...`},
		{putChunks(&limpetv1.Chunk{TaskRunId: good}, &limpetv1.Chunk{TaskRunId: good}, &limpetv1.Chunk{TaskRunId: bad}), `NOT_FOUND [2].task_run_external_id "...": TASK_RUN_UNKNOWN`},
		{stranger, `DENIED task_run_external_id "...": NOT_THE_HOLDER`},
		{abroad, `NOT_FOUND task_run_external_id "...": TASK_RUN_UNKNOWN...`},
	} {
		p.expectRefusal(c.cmd, c.want)
	}
	if res := p.apply(putLogs(&limpetv1.LogLine{TaskRunId: good, Message: "x"})); res.Refusal != nil || p.output("r.a") != "0:x" {
		t.Errorf("a line for a task run of the caller returns %+v; the output is %q; want the line stored", res, p.output("r.a"))
	}
}

// The lines and chunks of a run have a size limit, which includes their overhead. Each run has its own limit.
func TestOutputOfRunIsLimited(t *testing.T) {
	const each = 128
	for _, c := range []struct {
		name string
		last fsm.Command // uses the rest of the limit, to the last byte
		kept string
	}{
		{"lines", putLogs(&limpetv1.LogLine{Level: "INFO", Metadata: []byte("{}"), Message: "x"}), "0:x"},
		{"chunks", putChunks(&limpetv1.Chunk{Index: -1, Message: []byte("1234567")}), "0/0:1234567"},
	} {
		for over := range 2 {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			p.playLines("workflow w NONE a", "worker one 5 w", "trigger r w", "trigger s w")
			id := string(p.task("r.a").ID)
			p.apply(putLogs(&limpetv1.LogLine{TaskRunId: id, Message: strings.Repeat("y", state.MaxLineBytes-2*each-7+over)}))
			for _, l := range c.last.GetPutLogs().GetLines() {
				l.TaskRunId = id
			}
			for _, x := range c.last.GetPutChunks().GetChunks() {
				x.TaskRunId = id
			}
			res := p.apply(c.last)
			kept := strings.HasSuffix(p.output("r.a"), c.kept)
			if kept != (over == 0) {
				t.Errorf("%s: with %d bytes over the limit the last one is stored: %t; want it stored only if it fits", c.name, over, kept)
			}
			if refused := res.Refusal != nil; refused != (over > 0 && c.name == "chunks") {
				t.Errorf("%s: with %d bytes over the limit the refusal is %v; want lines dropped, and chunks refused", c.name, over, res.Refusal)
			}
			if p.apply(putLogs(&limpetv1.LogLine{TaskRunId: string(p.task("s.a").ID), Message: "other"})); p.output("s.a") != "0:other" {
				t.Error("a line of another run is not stored")
			}
		}
	}
}
