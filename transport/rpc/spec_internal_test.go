package rpc

import (
	"context"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/testing/protocmp"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

func TestConvertTrigger(t *testing.T) {
	const run, task, worker = "0190d3a4-0000-7000-8000-000000000001", "0190d3a4-0000-7000-8000-000000000002", "0190d3a4-0000-7000-8000-000000000003"
	got, _, err := runSpec("", &compatv1.TriggerWorkflowRequest{
		Name: "w", Input: `{"a":1}`, AdditionalMetadata: new(`{"b":"c","limpet.on_lost":"repin"}`), Priority: proto.Int32(2),
		ParentId: new(run), ParentTaskRunExternalId: new(task), ChildIndex: proto.Int32(4), ChildKey: new("k"), DesiredWorkerId: new(worker),
		DesiredWorkerLabels: map[string]*compatv1.DesiredWorkerLabels{"gpu": {StrValue: new("a100")}},
	}, 100)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(&limpetv1.RunSpec{
		RunId: got.GetRunId(), Workflow: "w", Input: []byte(`{"a":1}`), Metadata: []byte(`{"b":"c","limpet.on_lost":"repin"}`), OnLost: limpetv1.OnLost_ON_LOST_REPIN, Priority: 2,
		ParentRunId: run, ParentTaskRunId: task, ChildIndex: 4, ChildKey: "k", DesiredWorker: worker,
		Labels: []*limpetv1.LabelWish{{Label: &limpetv1.Label{Key: "gpu", Text: "a100"}, Weight: 100}},
	}, got, protocmp.Transform()); diff != "" || got.GetRunId() == "" {
		t.Error(diff)
	}
}

func TestConvertRegistration(t *testing.T) {
	got, err := convertRegistration("t", &compat.WorkerRegisterRequest{
		WorkerName: "gpu-1", Actions: []string{"w:a"}, Slots: proto.Int32(7),
		Labels: map[string]*compat.WorkerLabels{
			limpetv1.LabelIdentity: {StrValue: new("one")}, limpetv1.LabelGeneration: {IntValue: proto.Int32(7)}, "gpu": {StrValue: new("a100")},
		},
		RuntimeInfo: &compat.RuntimeInfo{SdkVersion: new("1.2"), Language: compat.SDKS_PYTHON.Enum(), LanguageVersion: new("3.13"), Os: new("linux")},
	})
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(&limpetv1.RegisterWorker{
		TenantId: "t", Name: "gpu-1", Actions: []string{"w:a"}, Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 7}}, Identity: "one", Generation: "7",
		Labels: []*limpetv1.Label{{Key: "gpu", Text: "a100"}, {Key: limpetv1.LabelGeneration, IsNumber: true, Number: 7}, {Key: limpetv1.LabelIdentity, Text: "one"}},
		Sdk:    "PYTHON", SdkVersion: "1.2", LanguageVersion: "3.13", Os: "linux",
	}, got, protocmp.Transform()); diff != "" {
		t.Error(diff)
	}
}

type emptyBackend struct{ clusterapi.Backend }

func (emptyBackend) View() state.View { return fsm.NewMachine().View() }

func TestGetNodes(t *testing.T) {
	for name, c := range map[string]struct {
		known func() clusterapi.Membership
		want  *limpetv1.GetNodesResponse
	}{
		"no gossip": {nil, &limpetv1.GetNodesResponse{}},
		"two nodes": {func() clusterapi.Membership {
			return clusterapi.Membership{ClusterID: "c", Label: "l", Keys: [][]byte{{1}, {2}}, LeaseTTL: 15 * time.Second, Nodes: []clusterapi.MemberNode{
				{Name: "a", GRPC: "a:1", HTTP: "a:2", Gossip: "a:3", Alive: true}, {Name: "b"},
			}}
		}, &limpetv1.GetNodesResponse{ClusterId: "c", GossipLabel: "l", GossipKeys: [][]byte{{1}, {2}}, LeaseTtlMs: 15_000, Nodes: []*limpetv1.MemberNode{
			{Name: "a", Grpc: "a:1", Http: "a:2", Gossip: "a:3", Alive: true}, {Name: "b"},
		}}},
	} {
		got, err := (&memberService{Services: &Services{cfg: Config{Backend: emptyBackend{}, Membership: c.known}}}).GetNodes(context.Background(), nil)
		if diff := cmp.Diff(c.want, got, protocmp.Transform()); err != nil || diff != "" {
			t.Errorf("%s: %v %s", name, err, diff)
		}
	}
}
