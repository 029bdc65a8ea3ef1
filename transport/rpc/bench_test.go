package rpc_test

import (
	"fmt"
	"testing"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// BenchmarkCall measures the minimal cost of a call: the network, the token check and the metrics.
func BenchmarkCall(b *testing.B) {
	client := transporttest.New(b, transporttest.Config{}).Nodes[0].Client(b)
	ctx := b.Context()
	b.ReportAllocs()
	for b.Loop() {
		if _, err := client.Dispatcher.GetVersion(ctx, &compat.GetVersionRequest{}); err != nil {
			b.Fatal(err)
		}
	}
}

// BenchmarkStepAfterManySteps measures a step of a durable task and its result. The time must not depend on the number
// of earlier steps. Run it with -benchtime 500x, because a task can take only 10,000 steps.
func BenchmarkStepAfterManySteps(b *testing.B) {
	for _, earlier := range []int{90, 900, 9000} {
		b.Run(fmt.Sprintf("steps=%d", earlier), func(b *testing.B) {
			w := newDurableWorker(b, compat.SDKS_GO)
			a := w.startTask()
			for range earlier {
				w.cluster.Propose(b, &limpetv1.Command{Kind: &limpetv1.Command_AddWait{AddWait: &limpetv1.AddWait{
					TenantId: string(w.cluster.Tenant), TaskRunId: a.GetTaskRunExternalId(), Conditions: []*limpetv1.StepCondition{transporttest.Sleep(0, "g")},
				}}})
			}
			w.connect()
			w.framesUntilNow()
			for b.Loop() {
				w.sleep(a, "0s")
				w.next()
			}
		})
	}
}

// framesUntilNow returns the frames that the node has due for the stream. A registration makes it send all due results, and
// the answer to a second one marks their end.
func (w *durableWorker) framesUntilNow() (frames []*compatv1.DurableTaskResponse) {
	w.t.Helper()
	for range 2 {
		w.send(&compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_RegisterWorker{
			RegisterWorker: &compatv1.DurableTaskRequestRegisterWorker{WorkerId: string(w.id)},
		}})
		for r := w.next(); r.GetRegisterWorker() == nil; r = w.next() {
			frames = append(frames, r)
		}
	}
	return frames
}
