package bench

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
)

func TestOneCollectionChangesOnlyMeanOfIdleCPU(t *testing.T) {
	var samples []processorUsage
	for i, total := range []float64{10, 10.25, 10.5, 12, 12.25, 12.5} {
		samples = append(samples, processorUsage{at: time.Unix(int64(i), 0), nodeSeconds: total})
	}
	if usual, mean := nodesCPUPercent(samples); usual != 25 || mean != 50 {
		t.Errorf("the median is %v %% and the mean %v %%, want 25 and 50", usual, mean)
	}
}

func TestRepeatedAssignmentOccupiesNoGoroutine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, steps := &worker{}, &stepStream{pending: map[string]*pendingStep{}}
		z := &sleepers{streams: map[*worker]*stepStream{w: steps}}
		a := &compat.AssignedAction{
			TaskRunExternalId: "task", DurableTaskInvocationCount: new(int32(1)),
			ActionPayload: fmt.Sprintf(`{"input":{"due":%d}}`, time.Now().Add(time.Hour).UnixNano()),
		}
		ended := make(chan bool, 2)
		for range 2 {
			go func() { ended <- z.execute(t.Context(), w, a) }()
			synctest.Wait()
		}
		steps.handle(&compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_WaitForAck{
			WaitForAck: &compatv1.DurableTaskEventWaitForAckResponse{
				Ref: &compatv1.DurableEventLogEntryRef{DurableTaskExternalId: "task", InvocationCount: 1},
			},
		}})
		synctest.Wait()
		steps.handle(&compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_EvictionAck{
			EvictionAck: &compatv1.DurableTaskEvictionAckResponse{DurableTaskExternalId: "task", InvocationCount: 1},
		}})
		synctest.Wait()
		if len(ended) != 2 || z.evicted.Load() != 1 {
			t.Errorf("%d calls have returned and %d tasks sleep, want 2 and 1", len(ended), z.evicted.Load())
		}
	})
}

func TestLastingRefusalOfTriggersIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		refusal := status.Error(codes.ResourceExhausted, "max-live-runs")
		err := repeatWhileTemporary(ctx, func() error { return refusal })
		if !errors.Is(err, errStillRefused) || !errors.Is(err, refusal) {
			t.Errorf("got the error %v, want the target's refusal", err)
		}
	})
}
