package dashboard_test

import (
	"net/http"
	"slices"
	"testing"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
)

func TestActionsOnAKeyAreAuditedWithTheUser(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		node := b.cluster.Nodes[0]
		client := node.Client(t)
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{
			Name: "chat.say", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "say", Action: "chat.say:say"}},
			Concurrency: &compatv1.Concurrency{
				Name: new("limpet.key.chat"), IsTenantScoped: new(true), Expression: "input.key", MaxRuns: new(int32(1)),
				LimitStrategy: new(compatv1.ConcurrencyLimitStrategy_GROUP_ROUND_ROBIN),
			},
		})
		client.Listen(t, client.Register(t, &compat.WorkerRegisterRequest{WorkerName: "one", Actions: []string{"chat.say:say"}}))
		post := func(session *http.Cookie, method, body string, status int) {
			t.Helper()
			b.wantJSON(b.do(1, b.request(http.MethodPost, "/ui/call/"+method, body, session)), status)
		}
		token := node.Token(t, auth.RoleOperate)
		claims, err := node.Verifier.Verify(token)
		if err != nil {
			t.Fatal(err)
		}
		ada, actor := b.login(token), call.TokenActor(claims.TokenID)

		const say = `{"name":"chat/1","method":"say"}`
		post(b.session(auth.RoleClient), "CallMethod", say, http.StatusForbidden)
		post(ada, "CallMethod", say, http.StatusOK)
		post(ada, "ReleaseStickyKey", `{"name":"chat/1"}`, http.StatusOK)
		post(ada, "ImportStoredKeys", `{"keys":[{"space":"chat","key":"1","commit":{"changes":[{"name":"n","operation":"SET","value":"1"}]}}]}`, http.StatusOK)
		wantData(t, "the key's page", b.watch(b.session(auth.RoleRead), `[{"id":"a","call":"DescribeKey","request":{"name":"chat/1"}}]`)(), `"hidesStored":true`)
		post(ada, "DeleteStoredKeys", `{"space":"chat","keys":["1"]}`, http.StatusOK)

		var got []string
		for _, a := range b.cluster.View().Audits(b.cluster.Tenant, 4) {
			got = append(got, a.Actor+" "+a.Action+" "+a.Target)
		}
		if want := []string{actor + " key delete chat/1", actor + " key import chat/1", actor + " key release chat/1", actor + " key call chat/1"}; !slices.Equal(got, want) {
			t.Errorf("got the audit records %q, want %q", got, want)
		}
	})
}
