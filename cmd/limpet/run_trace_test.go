package main

import (
	"bytes"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// If a worker is lost, the timeline must show the attempt on it, and not only the attempt that completed the task.
func TestTraceShowsEarlierAttempts(t *testing.T) {
	t.Parallel()
	const begin = 1_000_000
	event := func(at int64, attempt int32, code, worker string) *limpetv1.TaskEventInfo {
		return &limpetv1.TaskEventInfo{AtMs: begin + at, Attempt: attempt, Code: code, Worker: worker, WorkerName: worker}
	}
	lost := event(6000, 0, "REASSIGNED", "agent-1")
	lost.Cause, lost.Error = "LEASE_LOST", "the worker was lost"
	var out bytes.Buffer
	c := &client{io: stdio{nil, &out, &out}, output: "table"}
	err := c.showTrace(&limpetv1.GetRunResponse{
		Run: &limpetv1.RunInfo{Id: "1", Workflow: "chat", Status: "COMPLETED", CreatedMs: begin, FinishedMs: begin + 12_000},
		Tasks: []*limpetv1.TaskRunInfo{{
			Name: "reply", Status: "COMPLETED", Attempt: 2, WorkerName: "agent-2", QueuedMs: begin + 8000, StartedMs: begin + 9000, FinishedMs: begin + 12_000,
			Events: []*limpetv1.TaskEventInfo{
				event(0, 0, "QUEUED", ""), event(2000, 0, "ASSIGNED", "agent-1"), event(2000, 0, "STARTED", "agent-1"), lost,
				event(6000, 1, "QUEUED", ""), event(8000, 1, "FAILED", ""), event(8500, 1, "REPLAYED", ""),
				event(8000, 2, "QUEUED", ""), event(9000, 2, "ASSIGNED", "agent-2"), event(9000, 2, "STARTED", "agent-2"), event(12_000, 2, "COMPLETED", ""),
			},
		}},
	}, begin)
	want := strings.TrimPrefix(`
run 1   workflow chat   COMPLETED   12s

TASK   ATTEMPT  STATUS      WORKER   WAITED  DURATION  TIMELINE
reply  1        REASSIGNED  agent-1  2s      4s        .....##########
reply  2        FAILED      -        2s      -                        .....
reply  3        COMPLETED   agent-2  1s      3s                            ..########

attempt 1 of task reply: the worker was lost
`, "\n")
	if err != nil || out.String() != want {
		t.Errorf("got %v:\n%s\nwant:\n%s", err, out.String(), want)
	}
}
