package rpc_test

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestReportCountsWithValidAndInvalidTimes(t *testing.T) {
	for text, want := range map[string]*state.CallTimes{
		"1500,320,0": {Load: 1500 * time.Microsecond, Method: 320 * time.Microsecond},
		"0,0,7":      {Save: 7 * time.Microsecond},
		"":           nil, "1,2": nil, "1,2,3,": nil, "1,2,3,4": nil, "1,,3": nil, "1,-2,3": nil, "1,2.5,3": nil, "1,2,9223372036854775807": nil,
	} {
		t.Run(text, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				f := newClassFixture(t)
				check := func(way string, a *compat.AssignedAction, warnings []string) {
					task := f.cluster.View().MustTaskRun(state.TaskRunID(a.GetTaskRunExternalId()))
					if task.Status != state.Completed || !cmp.Equal(task.Times, want) {
						t.Errorf("%s: the task run is %s with the times %v, want it completed with %v", way, task.Status, task.Times, want)
					}
					if hasWarned := strings.Contains(strings.Join(warnings, ""), limpetv1.HeaderCallTimes); hasWarned != (want == nil && text != "") {
						t.Errorf("%s: got the warnings %q", way, warnings)
					}
				}

				a := f.begin("a")
				var header metadata.MD
				ctx := metadata.AppendToOutgoingContext(transporttest.Context(t), limpetv1.HeaderCallTimes, text)
				f.must(f.client.Dispatcher.SendStepActionEvent(ctx, completionOfCall(a), grpc.Header(&header)))
				check("separate call", a, header.Get(limpetv1.HeaderWarning))

				b, stream := f.begin("b"), openCallStream(t, f.client)
				call := streamedCall(1, limpetv1.StreamedCall_REPORT, completionOfCall(b))
				call.CallTimes = text
				stream.send(call)
				check("stream", b, stream.answer(codes.OK).GetWarnings())
			})
		})
	}
}

func completionOfCall(a *compat.AssignedAction) *compat.StepActionEvent {
	return &compat.StepActionEvent{
		JobRunId: a.GetJobRunId(), TaskRunExternalId: a.GetTaskRunExternalId(), RetryCount: new(a.GetRetryCount()),
		EventType: compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED, EventPayload: "{}",
	}
}
