package rpc_test

import (
	"context"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestRegisterChecksTheResourcesOfAWorker(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		type options = limpetv1.ResourceOptions
		f, _ := newLiveFixture(t)
		for _, c := range []struct {
			resource *options
			field    string
		}{
			{resource: &options{Name: "gpu", Total: 24}},
			{resource: &options{Name: "GPU"}},
			{resource: &options{Name: strings.Repeat("a", 32), Total: limpetv1.MaxAmount}},
			{&options{Name: "gpu", Total: 25}, "resource.total"}, // the other class has 24
			{&options{Name: "ram", Total: -1}, "resource.total"},
			{&options{Name: "ram", Total: limpetv1.MaxAmount + 1}, "resource.total"},
			{&options{}, "resource.name"},
			{&options{Name: "größe"}, "resource.name"},
			{&options{Name: strings.Repeat("a", 33)}, "resource.name"},
			{transporttest.WithUnknownFields(&options{Name: "ram"}, 99), "space"},
		} {
			header, _ := proto.Marshal(&limpetv1.WorkerClasses{Classes: []*limpetv1.WorkerClass{
				{Space: "chat", Resource: c.resource}, {Space: "other", Resource: &options{Name: "gpu", Total: 24}},
			}})
			ctx := metadata.AppendToOutgoingContext(asProcess(t.Context()), limpetv1.HeaderClasses, string(header))
			label := &compat.WorkerLabels{StrValue: new("state=memory")}
			res, err := f.client.Dispatcher.Register(ctx, &compat.WorkerRegisterRequest{
				WorkerName: "w", Labels: map[string]*compat.WorkerLabels{"limpet.key.chat": label, "limpet.key.other": label},
			})
			if c.field != "" {
				transporttest.WantError(t, err, transporttest.Invalid("header "+limpetv1.HeaderClasses+": "+c.field))
				continue
			}
			if err != nil {
				t.Fatal(err)
			}
			want := state.ResourceOptions{Name: c.resource.GetName(), Total: state.Amount(c.resource.GetTotal())}
			if got := f.cluster.View().MustWorker(state.WorkerID(res.GetWorkerId())).Resource("chat"); *got != want {
				t.Errorf("got %v, want %v", got, want)
			}
		}
	})
}

func TestClaimResourceChecksItsInput(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f, worker := newLiveFixture(t)
		claim := func(fence, amount int64) error {
			key := &limpetv1.FencedKey{Space: "chat", Key: "a", Fence: fence}
			_, err := f.member.ClaimResource(asProcess(t.Context()), &limpetv1.ClaimResourceRequest{WorkerId: string(worker), Key: key, Amount: amount})
			return err
		}
		transporttest.WantError(t, claim(0, 1), transporttest.Invalid("key.fence"))
		transporttest.WantError(t, claim(1, 0), transporttest.Invalid("amount"))
		transporttest.WantError(t, claim(1, limpetv1.MaxAmount+1), transporttest.Invalid("amount"))
		transporttest.WantError(t, claim(1, 1), transporttest.Invalid("space")) // the class has no resource
	})
}

// A refusal because of the level would fail the key's load. The test's worker doesn't exist, so NotFound shows that the level was accepted.
func TestLaggingNodeLearnsTheLevelBeforeItRefusesAWorker(t *testing.T) {
	const worker = "00000000-0000-4000-8000-000000000001"
	key := &limpetv1.FencedKey{Space: "chat", Key: "a", Fence: 1}
	for name, send := range map[string]func(context.Context, limpetv1.MemberClient) error{
		"claim": func(ctx context.Context, c limpetv1.MemberClient) error {
			_, err := c.ClaimResource(ctx, &limpetv1.ClaimResourceRequest{WorkerId: worker, Key: key, Amount: 1})
			return err
		},
		"folders": func(ctx context.Context, c limpetv1.MemberClient) error {
			change := &limpetv1.FolderChange{Operation: limpetv1.FolderChange_WAIT}
			_, err := c.PutFolder(ctx, &limpetv1.PutFolderRequest{WorkerId: worker, Key: key, Change: change})
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				f := newFixtureWith(t, transporttest.Config{Level: 9})
				f.node.Lag()
				f.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_RaiseLevel{RaiseLevel: &limpetv1.RaiseLevel{Level: state.NewestLevel}}})
				err := send(asProcess(t.Context()), limpetv1.NewMemberClient(f.client.Conn))
				transporttest.WantError(t, err, transporttest.Error{Code: codes.NotFound, Field: "worker_id"})
			})
		})
	}
}
