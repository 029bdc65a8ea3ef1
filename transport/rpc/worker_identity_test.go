package rpc_test

import (
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestGetPlace(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster := transporttest.New(t, transporttest.Config{})
		p := workerProcess{t, cluster.Nodes[0].Client(t), "p1"}
		member := limpetv1.NewMemberClient(p.client.Conn)
		ask := func(r *limpetv1.GetPlaceRequest) *limpetv1.GetPlaceResponse {
			t.Helper()
			got, err := member.GetPlace(transporttest.Context(t), r)
			if err != nil {
				t.Fatal(err)
			}
			return got
		}
		if got := ask(&limpetv1.GetPlaceRequest{Identity: "gpu-1"}); got.GetHeld() || got.GetWorkerId() != "" {
			t.Errorf("got %v for an unused identity", got)
		}
		id := p.requireWorkerID(p.register("gpu-1", ""))
		if got := ask(&limpetv1.GetPlaceRequest{Identity: "gpu-1"}); got.GetHeld() {
			t.Errorf("got %v for a worker that never opened a stream", got)
		}
		p.listen(id)
		cluster.Advance(3 * time.Second)
		both := []*limpetv1.GetPlaceRequest{{Identity: "gpu-1"}, {WorkerId: string(id)}}
		for _, r := range both {
			got := ask(r)
			if !got.GetHeld() || got.GetWorkerId() != string(id) || got.GetIdentity() != "gpu-1" || got.GetLease() != "live" || got.GetNode() != string(cluster.Nodes[0].Name()) ||
				got.GetWorkerName() != "worker" || int(got.GetLeaseSeconds()) != 3 {
				t.Errorf("%v returned %v", r, got)
			}
		}
		stranger := limpetv1.NewMemberClient(cluster.Nodes[0].Dial(t, cluster.Nodes[0].TokenOf(t, cluster.AddTenant(t, "other"), auth.RoleSDK)))
		for _, r := range both {
			if got, err := stranger.GetPlace(transporttest.Context(t), r); err != nil || got.GetHeld() || got.GetWorkerId() != "" {
				t.Errorf("another tenant got %v, %v", got, err)
			}
		}
		p.reportExit(id)
		for _, r := range both {
			if got := ask(r); got.GetHeld() || got.GetLease() != "lost" {
				t.Errorf("after the end of the worker, %v returned %v", r, got)
			}
		}
		for _, r := range []*limpetv1.GetPlaceRequest{{}, {Identity: "gpu-1", WorkerId: string(id)}} {
			_, err := member.GetPlace(transporttest.Context(t), r)
			transporttest.WantError(t, err, transporttest.Invalid("worker_id"))
		}
	})
}
