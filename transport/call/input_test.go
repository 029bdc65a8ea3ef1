package call_test

import (
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestInvalidWebhookIsNotProposed(t *testing.T) {
	type request = limpetv1.CreateWebhookRequest
	for i, c := range []struct {
		change *request
		field  string // empty if the webhook is valid
	}{
		{&request{}, ""},
		{&request{Name: " "}, "name"},
		{&request{Name: "."}, "name"},
		{&request{Name: ".."}, "name"},
		{&request{Source: "unspecified"}, "source"},
		{&request{AuthType: "none"}, "auth_type"},
		{&request{Secret: strings.Repeat("hush", 512)}, ""},
		{&request{Secret: strings.Repeat("hush", 512) + "!"}, "secret"},
		{&request{Source: "svix"}, "secret"},
		{&request{AuthType: "basic"}, "username"},
		{&request{AuthType: "basic", Username: "a:b"}, "username"},
		{&request{Algorithm: "crc"}, "algorithm"},
		{&request{Encoding: "morse"}, "encoding"},
		{&request{Header: "X Sign"}, "header"},
		{&request{AuthType: "api_key", Header: strings.Repeat("x", input.MaxName)}, ""},
		{&request{AuthType: "api_key", Header: strings.Repeat("x", input.MaxName+1)}, "header"},
		{&request{EventKey: "'open"}, "event_key"},
		{&request{Scope: "input."}, "scope"},
		{&request{Payload: "[]"}, "payload"},
	} {
		r := &request{Name: "hook", Source: "generic", AuthType: "hmac", Secret: "hush", Header: "X-Sign", Algorithm: "sha256", Encoding: "hex", EventKey: "'k'"}
		proto.Merge(r, c.change)
		n := &laggingNode{err: clusterapi.ErrOverloaded}
		_, err := (&call.Cluster{Backend: n}).CreateWebhook(t.Context(), nil, tenant, "", r)
		want := transporttest.Invalid(c.field)
		if c.field == "" {
			want.Code = codes.ResourceExhausted // the command has reached the node
		}
		if !transporttest.WantError(t, err, want) || (len(n.proposed) == 1) != (c.field == "") || strings.Contains(err.Error(), "hush") {
			t.Errorf("row %d: got %d commands and the error %v", i, len(n.proposed), err)
		}
	}
}

func TestChecksNameTheInvalidField(t *testing.T) {
	ctx, d := t.Context(), &call.Cluster{} // without a node, because no command may be proposed
	errorOf := func(_ any, err error) error { return err }
	for i, c := range []struct {
		err        error
		field, got string // empty if the value is valid
	}{
		{call.CheckCron("cron", "0 9 * * MON"), "", ""},
		{call.CheckCron("cron", "0 9 30 2 *"), "cron", "0 9 30 2 *"},
		{call.CheckDeclaredCron("cron", "0 9 30 2 *"), "", ""},
		{call.CheckDeclaredCron("cron", "daily"), "cron", "daily"},
		{errorOf(d.PutSchedules(ctx, tenant, "", &limpetv1.ScheduleSpec{}, &limpetv1.ScheduleSpec{Metadata: []byte(`{"limpet.missed":"some"}`)})), "metadata.limpet.missed", ""},
		{call.CheckNumberExpression(ctx, "units", "input.n + 1", ""), "", ""},
		{call.CheckNumberExpression(ctx, "units", "input.n +", ""), "units", "input.n +"},
		{errorOf(call.CheckFilter(ctx, "f.", "eu", "true", nil)), "", ""},
		{errorOf(call.CheckFilter(ctx, "f.", "", "true", nil)), "f.scope", ""},
		{errorOf(call.CheckFilter(ctx, "f.", "eu", "", nil)), "f.expression", ""},
		{errorOf(call.CheckFilter(ctx, "f.", "eu", "true", []byte("7"))), "f.payload", "7"},
		{errorOf(d.BranchTask(ctx, tenant, "", call.StepPosition{})), "node_id", "0"},
		{errorOf(d.BranchTask(ctx, tenant, "", call.StepPosition{Node: 1, Branch: -1})), "branch_id", "-1"},
		{errorOf(d.CreateTenant(ctx, "", "", nil)), "name", ""},
		{errorOf(d.SetTenant(ctx, "", "", "new", nil)), "tenant", ""},
		{errorOf(d.FindTenant(ctx, "owner", "")), "owner", ""},
		{errorOf(call.ParsePauseOption("crons", "skip")), "crons", "skip"},
	} {
		want := transporttest.Error{Field: c.field, Got: c.got}
		if c.field != "" {
			want.Code = codes.InvalidArgument
		}
		if !transporttest.WantError(t, c.err, want) {
			t.Logf("in row %d", i)
		}
	}
}

func TestPauseOptionsIgnoreCase(t *testing.T) {
	for word, want := range map[string]bool{"": false, "queue": false, "QUEUE": false, "drop": true, "DROP": true} {
		if drops, err := call.ParsePauseOption("crons", word); err != nil || drops != want {
			t.Errorf("%q: got %t and the error %v, want %t", word, drops, err, want)
		}
	}
}
