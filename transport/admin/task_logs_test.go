package admin_test

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestLogLinesOfAllTasksAreSorted(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "w", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "a", Action: "w:w"}, {ReadableId: "b", Action: "w:w"}}})
		stream := client.Listen(t, b.registerWorker(t, "one"))
		run := string(client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "w"}))
		tasks := map[string]string{}
		for range 2 {
			order := stream.Next(t)
			stream.Started(t, order)
			tasks[order.GetTaskName()] = order.GetTaskRunExternalId()
		}
		var want []*limpetv1.LoggedLine
		for i, task := range []string{"a", "b", "a", "b"} {
			at := b.cluster.Wall().Add(time.Duration(-i) * time.Second) // the times are in reverse order, as if the clocks of the workers differed
			if _, err := client.Events.PutLog(transporttest.Context(t), &compat.PutLogRequest{
				TaskRunExternalId: tasks[task], Message: task + "!", Level: new("WARN"), CreatedAt: timestamppb.New(at), TaskRetryCount: new(int32(0)),
			}); err != nil {
				t.Fatal(err)
			}
			var seq state.Seq
			for l := range b.cluster.View().Logs(state.TaskRunID(tasks[task])) {
				seq = l.Seq
			}
			want = append(want, &limpetv1.LoggedLine{Seq: uint64(seq), AtMs: at.UnixMilli(), RunId: run, Task: task, TaskRunId: tasks[task], Level: "WARN", Message: task + "!"})
		}
		for limit, c := range map[int32]*limpetv1.ListLogsResponse{3: {Lines: want[1:], More: true}, 4: {Lines: want}, 5: {Lines: want}} {
			got, err := b.admin.ListLogs(b.ctx, &limpetv1.ListLogsRequest{Run: run, Limit: limit})
			if err != nil {
				t.Fatal(err)
			}
			wantMessage(t, "the log", got, c)
		}
		got, err := b.admin.ListLogs(b.ctx, &limpetv1.ListLogsRequest{Run: tasks["b"]})
		must(t)(got, err)
		wantMessage(t, "the log of one task run", got, &limpetv1.ListLogsResponse{Lines: []*limpetv1.LoggedLine{want[1], want[3]}})
	})
}
