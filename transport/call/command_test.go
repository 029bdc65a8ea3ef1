package call_test

import (
	"context"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/uuid"
	"github.com/hashicorp/go-hclog"
	"google.golang.org/protobuf/testing/protocmp"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/trigger"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/metrics"
	"github.com/limpet-dev/limpet/transport/webhooks"
)

// Each value that the caller passes must be in the right field of the command.
func TestChangesProposeRightCommand(t *testing.T) {
	const actor, id = "token t", "00000000-0000-7000-8000-000000000009"
	limits := &limpetv1.TenantLimits{LiveRuns: new(int64(1)), NewRuns: new(int64(2))}
	ctx := auth.WithClaims(context.Background(), &auth.Claims{Tenant: tenant})
	for name, c := range map[string]struct {
		do   func(*call.Cluster) error
		want *limpetv1.Command
	}{
		"new schedules": {
			func(d *call.Cluster) error {
				_, err := d.PutSchedules(ctx, tenant, actor, &limpetv1.ScheduleSpec{Workflow: "w", Cron: "c"}, &limpetv1.ScheduleSpec{Workflow: "v", Due: 7})
				return err
			},
			&limpetv1.Command{Kind: &limpetv1.Command_PutSchedules{PutSchedules: &limpetv1.PutSchedules{TenantId: tenant, Actor: actor, Schedules: []*limpetv1.ScheduleSpec{{Workflow: "w", Cron: "c"}, {Workflow: "v", Due: 7}}}}},
		},
		"changed schedules": {
			func(d *call.Cluster) error {
				return d.SetSchedules(ctx, tenant, actor, &limpetv1.ScheduleChange{Id: "a", Due: 7}, &limpetv1.ScheduleChange{Id: "b"})
			},
			&limpetv1.Command{Kind: &limpetv1.Command_SetSchedules{SetSchedules: &limpetv1.SetSchedules{TenantId: tenant, Actor: actor, Changes: []*limpetv1.ScheduleChange{{Id: "a", Due: 7}, {Id: "b"}}}}},
		},
		"no schedules": {
			func(d *call.Cluster) error { return d.DeleteSchedules(ctx, tenant, actor, "a", "b") },
			&limpetv1.Command{Kind: &limpetv1.Command_DeleteSchedules{DeleteSchedules: &limpetv1.DeleteSchedules{TenantId: tenant, Actor: actor, Ids: []string{"a", "b"}}}},
		},
		"a rate limit": {
			func(d *call.Cluster) error { return d.PutRateLimit(ctx, tenant, actor, "k", 5, time.Minute) },
			&limpetv1.Command{Kind: &limpetv1.Command_PutRateLimit{PutRateLimit: &limpetv1.PutRateLimit{TenantId: tenant, Actor: actor, Key: "k", Limit: 5, Window: int64(time.Minute)}}},
		},
		"a pause": {
			func(d *call.Cluster) error { _, err := d.PauseRateLimit(ctx, tenant, actor, "k", 7); return err },
			&limpetv1.Command{Kind: &limpetv1.Command_PauseRateLimit{PauseRateLimit: &limpetv1.PauseRateLimit{TenantId: tenant, Actor: actor, Key: "k", Until: 7}}},
		},
		"the end of a pause": {
			func(d *call.Cluster) error { return d.ResumeRateLimit(ctx, tenant, actor, "k") },
			&limpetv1.Command{Kind: &limpetv1.Command_ResumeRateLimit{ResumeRateLimit: &limpetv1.ResumeRateLimit{TenantId: tenant, Actor: actor, Key: "k"}}},
		},
		"a released key": {
			func(d *call.Cluster) error { _, err := d.ReleaseKey(ctx, tenant, actor, "k", id); return err },
			&limpetv1.Command{Kind: &limpetv1.Command_ReleaseKey{ReleaseKey: &limpetv1.ReleaseKey{TenantId: tenant, Actor: actor, Key: "k", RunId: id}}},
		},
		"a restored task": {
			func(d *call.Cluster) error { _, err := d.RestoreTask(ctx, tenant, actor, id); return err },
			&limpetv1.Command{Kind: &limpetv1.Command_RestoreTask{RestoreTask: &limpetv1.RestoreTask{TenantId: tenant, Actor: actor, TaskRunId: id}}},
		},
		"a paused workflow": {
			func(d *call.Cluster) error {
				_, err := d.PauseWorkflow(ctx, tenant, &limpetv1.PauseWorkflow{Workflow: "w", Paused: true})
				return err
			},
			&limpetv1.Command{Kind: &limpetv1.Command_PauseWorkflow{PauseWorkflow: &limpetv1.PauseWorkflow{TenantId: tenant, Workflow: "w", Paused: true}}},
		},
		"no rate limit": {
			func(d *call.Cluster) error { return d.DeleteRateLimit(ctx, tenant, actor, "k") },
			&limpetv1.Command{Kind: &limpetv1.Command_DeleteRateLimit{DeleteRateLimit: &limpetv1.DeleteRateLimit{TenantId: tenant, Actor: actor, Key: "k"}}},
		},
		"a filter": {
			func(d *call.Cluster) error {
				_, err := d.PutFilter(ctx, tenant, &limpetv1.PutFilter{FilterId: id, Workflow: "w", Scope: new("s"), Actor: actor})
				return err
			},
			&limpetv1.Command{Kind: &limpetv1.Command_PutFilter{PutFilter: &limpetv1.PutFilter{TenantId: tenant, FilterId: id, Workflow: "w", Scope: new("s"), Actor: actor}}},
		},
		"no filter": {
			func(d *call.Cluster) error { return d.DeleteFilter(ctx, tenant, actor, id) },
			&limpetv1.Command{Kind: &limpetv1.Command_DeleteFilter{DeleteFilter: &limpetv1.DeleteFilter{TenantId: tenant, Actor: actor, FilterId: id}}},
		},
		"a changed tenant": {
			func(d *call.Cluster) error { _, err := d.SetTenant(ctx, actor, "old", "new", limits); return err },
			&limpetv1.Command{Kind: &limpetv1.Command_PutTenant{PutTenant: &limpetv1.PutTenant{TenantId: "old", Name: "new", Limits: limits, Actor: actor, ActorTenantId: tenant}}},
		},
		"no tenant": {
			func(d *call.Cluster) error { _, err := d.DeleteTenant(ctx, actor, "old", true); return err },
			&limpetv1.Command{Kind: &limpetv1.Command_DeleteTenant{DeleteTenant: &limpetv1.DeleteTenant{TenantId: "old", CancelRuns: true, Actor: actor, ActorTenantId: tenant}}},
		},
	} {
		n, _, _ := newLaggingNode(t)
		n.result = fsm.Result{IDs: []string{id}}
		err := c.do(&call.Cluster{Backend: n})
		if len(n.proposed) != 1 {
			t.Fatalf("%s: got %d commands and error %v, want 1 command", name, len(n.proposed), err)
		}
		for _, x := range n.proposed[0].GetPutSchedules().GetSchedules() {
			if uuid.Validate(x.GetId()) != nil {
				t.Errorf("a new schedule has the id %q", x.GetId())
			}
			x.Id = ""
		}
		if diff := cmp.Diff(c.want, n.proposed[0], protocmp.Transform()); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}
}

func TestCreateWebhookKeepsAllFields(t *testing.T) {
	secret := "whsec_MDEyMzQ1Njc4OWFiY2RlZg=="
	for name, c := range map[string]struct {
		in   *limpetv1.CreateWebhookRequest
		text string
		auth *limpetv1.WebhookAuth
	}{
		"a password":                          {&limpetv1.CreateWebhookRequest{Source: "generic", AuthType: "basic", Username: "ada", Secret: "x", Header: "No"}, "ada:x", &limpetv1.WebhookAuth{Type: limpetv1.WebhookAuthType_WEBHOOK_AUTH_TYPE_BASIC}},
		"a key":                               {&limpetv1.CreateWebhookRequest{Source: "Generic", AuthType: "API_KEY", Header: "X-Key", Secret: "x"}, "x", &limpetv1.WebhookAuth{Type: limpetv1.WebhookAuthType_WEBHOOK_AUTH_TYPE_API_KEY, Header: "X-Key"}},
		"a signature":                         {&limpetv1.CreateWebhookRequest{Source: "GENERIC", AuthType: "HMAC", Header: "X-Sign", Secret: "x", Algorithm: "SHA512", Encoding: "BASE64"}, "x", &limpetv1.WebhookAuth{Type: limpetv1.WebhookAuthType_WEBHOOK_AUTH_TYPE_HMAC, Header: "X-Sign", Algorithm: limpetv1.WebhookAlgorithm_WEBHOOK_ALGORITHM_SHA512, Encoding: limpetv1.WebhookEncoding_WEBHOOK_ENCODING_BASE64}},
		"a signature with headers of its own": {&limpetv1.CreateWebhookRequest{Source: "SVIX", AuthType: "HMAC", Secret: secret, Algorithm: "SHA256", Encoding: "HEX"}, secret, &limpetv1.WebhookAuth{Type: limpetv1.WebhookAuthType_WEBHOOK_AUTH_TYPE_HMAC, Algorithm: limpetv1.WebhookAlgorithm_WEBHOOK_ALGORITHM_SHA256, Encoding: limpetv1.WebhookEncoding_WEBHOOK_ENCODING_HEX}},
	} {
		n, _, _ := newLaggingNode(t)
		c.in.Name, c.in.EventKey, c.in.Scope, c.in.Payload, c.in.Quiet = "hook", "'k'", "'s'", `{"a":1}`, true
		_, err := (&call.Cluster{Backend: n}).CreateWebhook(context.Background(), nil, tenant, "token t", c.in)
		if len(n.proposed) != 1 {
			t.Fatalf("%s: got %d commands and error %v, want 1 command", name, len(n.proposed), err)
		}
		got := n.proposed[0].GetPutWebhook()
		if text, _, err := webhooks.DecryptSecret(nil, &trigger.Webhook{ID: got.GetWebhookId(), Auth: trigger.WebhookAuth{Secret: got.GetAuth().GetSecret()}}); string(text) != c.text || err != nil {
			t.Errorf("%s: got secret %q, %v", name, text, err)
		}
		want := &limpetv1.PutWebhook{
			TenantId: tenant, Name: "hook", WebhookId: got.GetWebhookId(), Source: got.GetSource(), EventKey: new("'k'"), Scope: new("'s'"), Payload: []byte(`{"a":1}`), Quiet: new(true), Actor: "token t", Auth: c.auth,
		}
		c.auth.Secret = got.GetAuth().GetSecret()
		if diff := cmp.Diff(want, got, protocmp.Transform()); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}
}

func TestPushKeepsAllEventFields(t *testing.T) {
	n, _, _ := newLaggingNode(t)
	e := &call.EventPusher{Cluster: &call.Cluster{Backend: n}, Metrics: metrics.New(""), Logger: hclog.NewNullLogger(), MaxMessage: 10}
	at := time.Unix(1_800_000_000, 7)
	x, err := e.NewEvent("", &compat.PushEventRequest{
		Key: "k", Payload: `{"a":"bc"}`, Scope: new("s"), AdditionalMetadata: new(`{"limpet.on_lost":"fail"}`), Priority: new(int32(3)), EventTimestamp: timestamppb.New(at),
	})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := e.Push(context.Background(), &limpetv1.PushEvents{TenantId: tenant, Events: []*limpetv1.Event{x}}); err != nil {
		t.Fatal(err)
	}
	want := &limpetv1.Event{
		Id: x.GetId(), Key: "k", Scope: "s", Wall: at.UnixNano(), Payload: []byte(`{"a":"bc"}`), Priority: 3, OnLost: limpetv1.OnLost_ON_LOST_FAIL,
		Metadata: []byte(`{"hatchet__event_id":"` + x.GetId() + `","hatchet__event_key":"k","limpet.on_lost":"fail"}`),
	}
	if diff := cmp.Diff(want, n.proposed[0].GetPushEvents().GetEvents()[0], protocmp.Transform()); diff != "" || x.GetId() == "" {
		t.Error(diff)
	}
	if _, err := e.NewEvent("", &compat.PushEventRequest{Key: "k", Payload: `{"a":"bcd"}`}); err == nil {
		t.Error("a payload that exceeds the limit was accepted")
	}
	before := time.Now().UnixNano()
	if x, err = e.NewEvent("", &compat.PushEventRequest{Key: "k"}); err != nil || x.GetWall() < before {
		t.Errorf("an event without a time got the time %d, %v", x.GetWall(), err)
	}
}
