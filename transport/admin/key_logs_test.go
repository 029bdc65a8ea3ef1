package admin_test

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/node/runindex"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/admin"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// logLine logs a line for a run with one task.
func (k *keyCluster) logLine(run, message string) {
	k.t.Helper()
	must(k.t)(k.client.Events.PutLog(transporttest.Context(k.t), &compat.PutLogRequest{TaskRunExternalId: run, Message: message}))
}

// loggedMessages returns the messages of an answer, after "..." if there are earlier lines.
func loggedMessages(res *limpetv1.ListLogsResponse) string {
	var words []string
	if res.GetMore() {
		words = append(words, "...")
	}
	for _, l := range res.GetLines() {
		words = append(words, l.GetMessage())
	}
	return strings.Join(words, " ")
}

func TestLogOfAKeyHasTheLinesOfAllItsRuns(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		k := newKeyCluster(t)
		_, worker := k.addWorker("a", "free=forget")
		complete := func(message string) string {
			task := worker.Next(t)
			worker.Started(t, task)
			k.logLine(task.GetTaskRunExternalId(), message)
			worker.Completed(t, task, "{}")
			return task.GetTaskRunExternalId()
		}
		k.say("chat/1")
		first := complete("a")
		k.say("chat/2")
		complete("other")
		k.say("chat/1")
		second := complete("b")
		k.call("ReleaseStickyKey", "name=chat/1")
		free := complete("c")
		k.logLine(first, "d") // the run that ended first has the latest line
		list := func(after uint64, limit int32) *limpetv1.ListLogsResponse {
			res, err := k.admin.ListLogs(k.ctx, &limpetv1.ListLogsRequest{StickyKey: "chat/1", After: after, Limit: limit})
			must(t)(res, err)
			return res
		}
		check := func(where string, want ...string) {
			all := list(0, 0)
			if got := loggedMessages(all); got != strings.Join(want, " ") {
				t.Fatalf("%s: got the log %q, want %q", where, got, want)
			}
			for i, run := range []string{first + " say", second + " say", free + " forget", first + " say"} {
				if l := all.GetLines()[i]; l.GetRunId()+" "+l.GetTask() != run {
					t.Errorf("%s: got the line %v, want one of %s", where, l, run)
				}
			}
			for i, l := range all.GetLines() {
				for limit := 1; limit <= len(want); limit++ {
					rest := want[i+1:]
					if len(rest) > limit {
						rest = slices.Concat([]string{"..."}, rest[len(rest)-limit:])
					}
					if got := loggedMessages(list(l.GetSeq(), int32(limit))); got != strings.Join(rest, " ") {
						t.Errorf("%s: got %q after %s with the limit %d, want %q", where, got, want[i], limit, rest)
					}
				}
			}
			wantMessage(t, "the log after the highest number", list(math.MaxUint64, 0), &limpetv1.ListLogsResponse{})
		}
		check("in memory", "a", "b", "c", "d")
		k.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{Settings: &limpetv1.Settings{RetentionAge: 1}}}})
		k.cluster.Advance(16 * time.Second)
		if n := k.cluster.View().Counts().Runs; n != 0 {
			t.Fatalf("%d runs are still in memory", n)
		}
		check("in the history", "a", "b", "c", "d")
		k.logLine(k.say("chat/1"), "e")
		check("in both", "a", "b", "c", "d", "e")

		_, err := k.admin.ListLogs(k.ctx, &limpetv1.ListLogsRequest{})
		transporttest.WantError(t, err, transporttest.Invalid("run", "sticky_key"))
		_, err = k.admin.ListLogs(k.ctx, &limpetv1.ListLogsRequest{Run: first, StickyKey: "chat/1"})
		transporttest.WantError(t, err, transporttest.Invalid("sticky_key", "run"))
		_, err = k.admin.ListLogs(k.ctx, &limpetv1.ListLogsRequest{StickyKey: "chat"})
		transporttest.WantError(t, err, transporttest.Invalid("sticky_key", "chat/17"))
	})
}

// loggingHistory is a node whose history has calls with one log line each. It skips no rows, and counts the read records.
type loggingHistory struct {
	clusterapi.Backend

	calls, reads int
	keyOf        func(n int) state.KeyID
	tagOf        func(*state.Archived) runindex.KeyTag
	padding      string // follows each message
}

func (h *loggingHistory) PastRows(_ state.RunEnd, _ runindex.TagFilter, visit runindex.Visitor) error {
	for n := h.calls; n > 0; n-- {
		id, key := state.RunID(fmt.Sprintf("00000000-0000-7000-8000-%012d", n)), h.keyOf(n)
		task := &state.TaskRun{ID: state.TaskRunID(id), Run: id}
		a := &state.Archived{
			Run:   &state.Run{ID: id, Tenant: key.Tenant(), Status: state.Completed, Sticky: &state.RunKey{ID: key}, Tasks: []state.TaskRunID{task.ID}},
			Tasks: []*state.TaskRun{task},
			Logs:  []*state.LogLine{{Task: task.ID, Run: id, Seq: state.Seq(n), Message: fmt.Sprint(n, h.padding)}},
		}
		row := runindex.RowOf(a.Run, nil)
		row.Tag = h.tagOf(a)
		if !visit(&row, func() (*state.Archived, error) { h.reads++; return a, nil }) {
			break
		}
	}
	return nil
}

func TestSearchByKeyIsBoundedAndExact(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		own, other := state.NewKeyID(b.cluster.Tenant, "chat", "1"), state.NewKeyID(b.cluster.Tenant, "chat", "2")
		everyTenth := func(n int) state.KeyID {
			if n%10 == 0 {
				return own
			}
			return other
		}
		h := &loggingHistory{Backend: b.node, calls: 1000, keyOf: everyTenth, tagOf: runindex.TagOf}
		s := admin.New(admin.Config{Backend: h, Hub: b.node.Hub, Now: b.cluster.Wall})
		logs := func(after uint64, limit int32) *limpetv1.ListLogsResponse {
			h.reads = 0
			res, err := s.ListLogs(b.ctx, &limpetv1.ListLogsRequest{StickyKey: "chat/1", After: after, Limit: limit})
			must(t)(res, err)
			return res
		}
		if got := loggedMessages(logs(0, 2)); got != "... 990 1000" || h.reads != 3 {
			t.Errorf("with a limit, got %q from %d records", got, h.reads)
		}
		if got := loggedMessages(logs(980, 0)); got != "990 1000" || h.reads != 2 {
			t.Errorf("after a line, got %q from %d records", got, h.reads)
		}

		h.calls, h.padding = 100, strings.Repeat("x", 1<<20)
		if res := logs(0, 0); len(res.GetLines()) != 2 || res.GetLines()[1].GetSeq() != 100 || !res.GetMore() {
			t.Errorf("got %d lines of 1 MiB, and more is %t", len(res.GetLines()), res.GetMore())
		}

		h.calls, h.padding = 30, ""
		for name, tag := range map[string]runindex.KeyTag{"equal hashes": {Hash: runindex.HashKey(own), LastLine: 30}, "unknown keys": {}} {
			h.tagOf = func(*state.Archived) runindex.KeyTag { return tag }
			runs, err := s.ListRuns(b.ctx, &limpetv1.ListRunsRequest{StickyKey: "chat/1"})
			must(t)(runs, err)
			count, err := s.CountRuns(b.ctx, &limpetv1.ListRunsRequest{StickyKey: "chat/1"})
			must(t)(count, err)
			if got := loggedMessages(logs(0, 0)); got != "10 20 30" || len(runs.GetRuns()) != 3 || count.GetCount() != 3 {
				t.Errorf("with %s, got the log %q, %d runs and the count %d", name, got, len(runs.GetRuns()), count.GetCount())
			}
		}

		h.calls, h.keyOf = 50_001, func(int) state.KeyID { return other }
		h.tagOf = func(*state.Archived) runindex.KeyTag { return runindex.KeyTag{} }
		if got := loggedMessages(logs(0, 0)); got != "..." || h.reads == h.calls {
			t.Errorf("with too many unknown keys, got %q from %d records", got, h.reads)
		}
	})
}

func TestLogOfAKeyAcceptsItsClassInAnotherCase(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		k := newRoomCluster(t)
		_, worker := k.addRoomWorker("a")
		k.callRoom("1", "say")
		k.logLine(worker.Next(t).GetTaskRunExternalId(), "a")
		res, err := k.admin.ListLogs(k.ctx, &limpetv1.ListLogsRequest{StickyKey: "Room/1"})
		if must(t)(res, err); loggedMessages(res) != "a" {
			t.Errorf("got the log %q, want the line of room/1", loggedMessages(res))
		}
	})
}
