package admin_test

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/apierror"
)

// putChat registers the method chat.say of a class.
func putChat(t *testing.T, conn grpc.ClientConnInterface, options *limpetv1.ClassOptions) {
	t.Helper()
	action := "chat.say:say"
	if options.GetStored() {
		action += limpetv1.StoredActionSuffix
	}
	method, _ := proto.Marshal(&compatv1.CreateWorkflowVersionRequest{
		Name: "chat.say", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "say", Action: action}},
		Concurrency: &compatv1.Concurrency{
			Name: new("limpet.key.chat"), IsTenantScoped: new(true), Expression: "input.key", MaxRuns: new(int32(1)),
			LimitStrategy: new(compatv1.ConcurrencyLimitStrategy_GROUP_ROUND_ROBIN),
		},
	})
	register := &limpetv1.PutClassWorkflowRequest{Workflow: method, Options: options}
	must(t)(limpetv1.NewMemberClient(conn).PutClassWorkflow(t.Context(), register))
}

func TestImportRefusesTheWrongCaseOfAClassThatIsNotStoredYet(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newBilling(t, newTestCluster(t))
		putChat(t, b.client.Conn, &limpetv1.ClassOptions{})
		for class, want := range map[string]codes.Code{"Chat": codes.InvalidArgument, "chat": codes.OK} {
			commit := &limpetv1.Commit{Changes: []*limpetv1.FieldChange{{Name: "n", Operation: limpetv1.FieldChange_SET, Value: "1"}}}
			request := &limpetv1.ImportStoredKeysRequest{Keys: []*limpetv1.ImportedKey{{Space: class, Key: "a", Commit: commit}}}
			if _, err := b.admin.ImportStoredKeys(b.ctx, request); status.Code(apierror.Status(err)) != want {
				t.Errorf("%s: got %v, want %v", class, err, want)
			}
		}
	})
}

func TestTimersThatFailOrHaveNoWorkerAreProblems(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newBilling(t, newTestCluster(t))
		putChat(t, b.client.Conn, &limpetv1.ClassOptions{Stored: true})
		timers := []*limpetv1.TimerSetting{{Name: "a", Method: "say"}, {Name: "b", Method: "unknown", AfterMs: 40_000}}
		keys := []*limpetv1.ImportedKey{{Space: "chat", Key: "k", Commit: &limpetv1.Commit{Timers: timers}}}
		must(t)(b.admin.ImportStoredKeys(b.ctx, &limpetv1.ImportStoredKeysRequest{Keys: keys}))
		want := func(after time.Duration, want string) {
			t.Helper()
			for range after / time.Second {
				b.cluster.Advance(time.Second)
			}
			var got []string
			for _, p := range b.problems(t).GetProblems() {
				got = append(got, p.GetWorkflow()+" "+p.GetCode())
			}
			if strings.Join(got, ", ") != want {
				t.Errorf("got the problems %q, want %q", got, want)
			}
		}
		want(41*time.Second, "chat CLASS_WITHOUT_WORKER")
		want(18*time.Second, "chat CLASS_WITHOUT_WORKER, chat.unknown TIMER_FAILS")
		want(2*time.Second, "chat CLASS_WITHOUT_WORKER, chat.say TIMER_WAITS, chat.unknown TIMER_FAILS")

		runs, err := b.admin.ListRuns(b.ctx, &limpetv1.ListRunsRequest{Workflow: "chat.say"})
		if err != nil || len(runs.GetRuns()) != 1 || !runs.GetRuns()[0].GetRefusesRetry() {
			t.Errorf("got %v and %v, want the call of the timer, which refuses a retry", runs, err)
		}
	})
}
