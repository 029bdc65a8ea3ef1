package rpc_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// If the sender of a log line gives no attempt or time, the line gets the current attempt and the current time.
func TestLogLineAttemptAndTime(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, retriedWorkflow("w", 1)).withWorker("w:w")
		first := f.assignTask()
		f.stream.Started(t, first)
		f.stream.Failed(t, first, "again")
		f.stream.Started(t, f.stream.Next(t))
		at, before := time.Unix(1_000_000_000, 7), time.Now()
		for _, r := range []*compat.PutLogRequest{
			{Message: "late", TaskRetryCount: new(int32(0)), CreatedAt: timestamppb.New(at)},
			{Message: "now", Metadata: `{"n":1}`},
		} {
			r.TaskRunExternalId = first.GetTaskRunExternalId()
			if _, err := f.client.Events.PutLog(transporttest.Context(t), r); err != nil {
				t.Fatal(err)
			}
		}
		var got []string
		for line := range f.cluster.View().Logs(state.TaskRunID(first.GetTaskRunExternalId())) {
			when := "at another time"
			if line.Wall == at.UnixNano() {
				when = "then"
			} else if line.Wall >= before.UnixNano() {
				when = "just now"
			}
			got = append(got, fmt.Sprint(line.Message, " ", line.Attempt, " ", when, " ", string(line.Metadata)))
		}
		if want := []string{"late 0 then {}", `now 1 just now {"n":1}`}; !slices.Equal(got, want) {
			t.Errorf("got lines %q, want %q", got, want)
		}
	})
}

func TestLongLogLineIsCut(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w")).withWorker("w:w")
		id, text := f.assignTask().GetTaskRunExternalId(), strings.Repeat("x", 20_000)
		f.must(f.client.Events.PutLog(t.Context(), &compat.PutLogRequest{TaskRunExternalId: id, Message: "\x00" + text, Level: new("\x00" + text)}))
		lines := slices.Collect(f.cluster.View().Logs(state.TaskRunID(id)))
		if want := "?" + text; len(lines) != 1 || lines[0].Message != want[:16<<10] || lines[0].Level != want[:32] {
			t.Errorf("got %.50v, want one line of 16 KiB with a level of 32 bytes, both without the byte 0", lines)
		}
	})
}

func TestReplayUnknownEvent(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		client := transporttest.New(t, transporttest.Config{}).Nodes[0].Client(t)
		_, err := client.Events.ReplaySingleEvent(transporttest.Context(t), &compat.ReplayEventRequest{EventId: "0190d3a4-0000-7000-8000-00000000000a"})
		transporttest.WantError(t, err, transporttest.Error{Code: codes.NotFound, Field: "event_id"})
	})
}
