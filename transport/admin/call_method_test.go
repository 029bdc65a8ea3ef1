package admin_test

import (
	"slices"
	"testing"

	"google.golang.org/grpc/codes"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// wantCallRecords checks the targets of the audit records of calls of the method say, oldest first.
func (b *testCluster) wantCallRecords(t *testing.T, want ...string) {
	t.Helper()
	var got []string
	for _, a := range slices.Backward(b.cluster.View().Audits(b.cluster.Tenant, 0)) {
		if a.Action != "key call" {
			continue
		}
		if got = append(got, a.Target); a.Actor != "token t-1" || a.Reason != "method say" || a.From+a.To != "" {
			t.Errorf("got the audit record %+v", a)
		}
	}
	if runs := b.cluster.View().Counts().Runs; !slices.Equal(got, want) || runs != len(want) {
		t.Errorf("got %d runs and audit records for %q, want %q", runs, got, want)
	}
}

func TestCallMethodStartsOneRunForEachRecord(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		putChat(t, b.node.Client(t).Conn, &limpetv1.ClassOptions{})
		var runs []string
		for _, c := range []struct{ requestID, name, method, argument, input string }{
			{"1", "Chat/a/B", "SAY", ` "secret" `, `{"key":"a/B","input":"secret"}`},
			{"1", "chat/a/B", "say", `"secret"`, `{"key":"a/B","input":"secret"}`},
			{"1", "chat/other", "say", "", `{"key":"other"}`},
			{"", "chat/other", "say", "null", `{"key":"other","input":null}`},
		} {
			res, err := b.admin.CallMethod(b.withRequestID("CallMethod", c.requestID), &limpetv1.CallMethodRequest{Name: c.name, Method: c.method, Argument: c.argument})
			must(t)(res, err)
			if r := b.cluster.View().MustRun(state.RunID(res.GetRunId())); string(r.Input) != c.input || r.Sticky.ID.Space() != "chat" {
				t.Errorf("%+v has started a run with the input %s and the key %s", c, r.Input, r.Sticky.ID)
			}
			runs = append(runs, res.GetRunId())
		}
		if runs[0] != runs[1] {
			t.Errorf("the repeated request has returned run %s, want %s", runs[1], runs[0])
		}
		b.wantCallRecords(t, "chat/a/B", "chat/other", "chat/other")
	})
}

func TestRefusedCallOfAMethodLeavesNoRecord(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		putChat(t, b.node.Client(t).Conn, &limpetv1.ClassOptions{})
		callMethod := func(requestID, name, method, argument string) error {
			return errorOf(b.admin.CallMethod(b.withRequestID("CallMethod", requestID), &limpetv1.CallMethodRequest{Name: name, Method: method, Argument: argument}))
		}
		transporttest.WantError(t, callMethod("", "chat", "say", ""), refusal(codes.InvalidArgument, "name", "chat"))
		transporttest.WantError(t, callMethod("", "chat/1", "", ""), transporttest.Invalid("method"))
		transporttest.WantError(t, callMethod("", "chat/1", "say", "hello"), refusal(codes.InvalidArgument, "argument", "hello"))
		transporttest.WantError(t, callMethod("", "chats/1", "say", ""), refusal(codes.NotFound, "class", "chats", `"chat"`))
		transporttest.WantError(t, callMethod("", "chat/1", "tell", ""), refusal(codes.NotFound, "method", "tell", "say"))
		b.wantCallRecords(t)

		b.propose(t, &limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{Settings: &limpetv1.Settings{MaxLiveRuns: 1}}}})
		for range 2 { // the repeat succeeds, although the first try has taken the last room
			must(t)(nil, callMethod("1", "chat/1", "say", ""))
		}
		transporttest.WantError(t, callMethod("2", "chat/2", "say", ""), transporttest.Error{Code: codes.ResourceExhausted})
		b.wantCallRecords(t, "chat/1")
	})
}

func TestOperatorsTriggerOfAMethodIsRecordedOnce(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		putChat(t, b.node.Client(t).Conn, &limpetv1.ClassOptions{})
		r := &limpetv1.TriggerRunRequest{Workflow: "chat.say", Input: `{"key":"a/B","KEY":"other","input":"secret"}`}
		for _, requestID := range []string{"1", "1", "2"} {
			must(t)(b.admin.TriggerRun(b.withRequestID("TriggerRun", requestID), r))
		}
		_, err := b.admin.TriggerRun(b.ctx, &limpetv1.TriggerRunRequest{Workflow: "chat.say", Input: "{"})
		transporttest.WantError(t, err, transporttest.Invalid("input"))
		b.wantCallRecords(t, "chat/a/B", "chat/a/B")

		before := len(b.cluster.View().Audits(b.cluster.Tenant, 0))
		must(t)(b.admin.TriggerRun(auth.WithClaims(t.Context(), &auth.Claims{Tenant: b.cluster.Tenant, Role: auth.RoleClient}), r))
		if len(b.cluster.View().Audits(b.cluster.Tenant, 0)) != before {
			t.Error("a token without the role operate has added a record, so it could displace the audit log")
		}
	})
}
