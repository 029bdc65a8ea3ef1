package admin_test

import (
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/apierror"
)

// putUnrecordedChat registers the method chat.say of a class that is neither stored nor recorded.
func putUnrecordedChat(t *testing.T, conn grpc.ClientConnInterface) {
	t.Helper()
	method, _ := proto.Marshal(&compatv1.CreateWorkflowVersionRequest{
		Name: "chat.say", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "say", Action: "chat.say:say"}},
		Concurrency: &compatv1.Concurrency{
			Name: new("limpet.key.chat"), IsTenantScoped: new(true), Expression: "input.key", MaxRuns: new(int32(1)),
			LimitStrategy: new(compatv1.ConcurrencyLimitStrategy_GROUP_ROUND_ROBIN),
		},
	})
	register := &limpetv1.PutClassWorkflowRequest{Workflow: method, Options: &limpetv1.ClassOptions{Unrecorded: true}}
	must(t)(limpetv1.NewMemberClient(conn).PutClassWorkflow(t.Context(), register))
}

func TestImportRefusesTheWrongCaseOfAClassThatIsNotStoredYet(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newBilling(t, newTestCluster(t))
		putUnrecordedChat(t, b.client.Conn)
		for class, want := range map[string]codes.Code{"Chat": codes.InvalidArgument, "chat": codes.OK} {
			commit := &limpetv1.Commit{Changes: []*limpetv1.FieldChange{{Name: "n", Operation: limpetv1.FieldChange_SET, Value: "1"}}}
			request := &limpetv1.ImportStoredKeysRequest{Keys: []*limpetv1.ImportedKey{{Space: class, Key: "a", Commit: commit}}}
			if _, err := b.admin.ImportStoredKeys(b.ctx, request); status.Code(apierror.Status(err)) != want {
				t.Errorf("%s: got %v, want %v", class, err, want)
			}
		}
	})
}
