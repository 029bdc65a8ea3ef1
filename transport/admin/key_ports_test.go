package admin_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/scheduler/explain"
	"github.com/limpet-dev/limpet/transport/admin"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// portKey is the key chat/1, which the worker "a" has loaded for a request.
type portKey struct {
	*servedClass

	// answer stands in for the worker's answer about its ports.
	answer         func(context.Context) ([]*limpetv1.PortStatus, error)
	askedForOutput bool
}

func putLoadMethod(c *servedClass, class string) {
	c.t.Helper()
	name := class + "." + limpetv1.LoadMethod
	c.client.PutWorkflow(c.t, &compatv1.CreateWorkflowVersionRequest{
		Name: name, Tasks: []*compatv1.CreateTaskOpts{{ReadableId: limpetv1.LoadMethod, Action: name + ":" + limpetv1.LoadMethod}},
		Concurrency: &compatv1.Concurrency{
			Name: new("limpet.key." + class), IsTenantScoped: new(true), Expression: "input.key", MaxRuns: new(int32(1)),
			LimitStrategy: new(compatv1.ConcurrencyLimitStrategy_GROUP_ROUND_ROBIN),
		},
	})
}

func newPortKey(t *testing.T) *portKey {
	t.Helper()
	k := &portKey{servedClass: newServedClass(t)}
	k.answer = func(context.Context) ([]*limpetv1.PortStatus, error) { return nil, nil }
	n := k.cluster.Nodes[0]
	k.admin = admin.New(admin.Config{
		Backend: n, Hub: n.Hub, Now: k.cluster.Wall, Explainer: explain.Explainer{},
		DescribePorts: func(ctx context.Context, _ state.KeyID, withOutput bool) ([]*limpetv1.PortStatus, error) {
			k.askedForOutput = withOutput
			return k.answer(ctx)
		},
	})
	putLoadMethod(k.servedClass, "chat")
	header, _ := proto.Marshal(&limpetv1.WorkerClasses{Classes: []*limpetv1.WorkerClass{{Space: "chat", Ports: &limpetv1.PortOptions{}}}})
	res, err := k.client.Dispatcher.Register(metadata.AppendToOutgoingContext(transporttest.Context(t), limpetv1.HeaderClasses, string(header)), &compat.WorkerRegisterRequest{
		WorkerName: "a", Actions: []string{"chat.say:say", "chat.limpet-load:limpet-load", "chat-free:free"}, SlotConfig: map[string]int32{"default": 5},
		Labels: map[string]*compat.WorkerLabels{"limpet.key.chat": {StrValue: new("free=chat-free state=memory idle=24h")}},
	})
	must(t)(res, err)
	stream := k.client.Listen(t, state.WorkerID(res.GetWorkerId()))
	k.client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "chat." + limpetv1.LoadMethod, Input: `{"key":"1"}`})
	k.end(stream, "1,1,0", "")
	return k
}

func (k *portKey) page(name string) *limpetv1.DescribeKeyResponse {
	k.t.Helper()
	res, err := k.admin.DescribeKey(k.ctx, &limpetv1.DescribeKeyRequest{Name: name})
	must(k.t)(res, err)
	return res
}

func (k *portKey) report(traffic limpetv1.KeyTraffic_State) {
	k.t.Helper()
	b, _ := k.cluster.View().Binding(state.NewKeyID(k.cluster.Tenant, "chat", "1"))
	report := &limpetv1.ReportTraffic{Node: "node-7", Keys: []*limpetv1.KeyTraffic{
		{TenantId: string(k.cluster.Tenant), Space: "chat", Key: "1", Fence: b.Fence, State: traffic, GraceMs: 20_000},
	}}
	must(k.t)((&call.Cluster{Backend: k.cluster.Nodes[0]}).Propose(k.ctx, "report", &limpetv1.Command{Kind: &limpetv1.Command_ReportTraffic{ReportTraffic: report}}))
}

func TestPageOfAKeyHasItsPortsOrTheReasonWhyNot(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		k := newPortKey(t)
		web := &limpetv1.PortStatus{Name: "web", Number: 20_417}
		k.answer = func(context.Context) ([]*limpetv1.PortStatus, error) { return []*limpetv1.PortStatus{web}, nil }
		wantMessages(t, "ports", k.page("chat/1").GetPorts(), web)
		if unused := k.page("chat/2"); !unused.GetHasPorts() || len(unused.GetPorts()) > 0 || unused.GetPortsError() != "" {
			t.Errorf("a key without an instance: got %v, want only has_ports", unused)
		}
		for want, answer := range map[string]func(context.Context) ([]*limpetv1.PortStatus, error){
			"no loaded instance": func(context.Context) ([]*limpetv1.PortStatus, error) { return nil, nil },
			"no tunnel":          func(context.Context) ([]*limpetv1.PortStatus, error) { return nil, errors.New("no tunnel") },
			"within 1s":          func(ctx context.Context) ([]*limpetv1.PortStatus, error) { <-ctx.Done(); return nil, ctx.Err() },
		} {
			k.answer = answer
			page := k.page("chat/1")
			wantParts(t, page.GetPortsError(), want)
			if page.GetInUse().GetKey().GetWorkerName() != "a" {
				t.Errorf("%s: got %v, want the rest of the page", want, page)
			}
		}
	})
}

func TestTrafficExplainsABusyOrClosingKey(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		k := newPortKey(t)
		check := func(wantState string, want *limpetv1.TrafficInfo, explained string) {
			t.Helper()
			if got := k.page("chat/1").GetInUse().GetKey(); got.GetState() != wantState || !proto.Equal(got.GetTraffic(), want) {
				t.Errorf("got the state %s with traffic %v, want %s with %v", got.GetState(), got.GetTraffic(), wantState, want)
			}
			wantParts(t, k.explainAsText("chat/1"), explained)
		}
		check("busy", &limpetv1.TrafficInfo{Active: true}, "just loaded")
		k.report(limpetv1.KeyTraffic_STATE_NONE)
		check("idle", nil, "without calls or traffic")
		k.report(limpetv1.KeyTraffic_STATE_QUIET)
		check("idle", &limpetv1.TrafficInfo{}, "silent")
		k.report(limpetv1.KeyTraffic_STATE_ACTIVE)
		check("busy", &limpetv1.TrafficInfo{Active: true}, "(through node-7) keep it busy")

		// The requests get half of the drain's time, which is less than their grace.
		drain, err := k.admin.SetMode(k.ctx, &limpetv1.SetModeRequest{Worker: "a", Mode: limpetv1.WorkerMode_WORKER_MODE_DRAINING, DeadlineMs: 30_000})
		must(t)(drain, err)
		leaving := &limpetv1.TrafficInfo{Active: true, Leaving: true, GraceSeconds: 15}
		check("closing", leaving, "cut in 15s")
		wantMessages(t, "keys of the drain", drain.GetDrain().GetKeyBlockers(), &limpetv1.DrainKey{Name: "chat/1", State: "closing", Traffic: leaving})
		wantParts(t, k.explainAsText("a"), `chat/1\": open requests`)
		k.say("1") // an open request may wait for this call
		wantParts(t, k.explainAsText("chat/1"), "`say` has run", "cut in 15s")
	})
}

func TestLoadMethodIsNotOffered(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		k := newPortKey(t)
		putLoadMethod(k.servedClass, "site")
		for _, got := range [][]string{k.page("chat/1").GetMethods(), k.get().GetInfo().GetMethods()} {
			if !slices.Equal(got, []string{"say"}) {
				t.Errorf("got the methods %q, want only say", got)
			}
		}
		if got := k.get().GetMethods(); len(got) != 2 {
			t.Errorf("got the statistics %v, want both methods", got)
		}
		for name, want := range map[string]string{"chat/1": "use one of: say", "site/1": "only ports"} {
			_, err := k.admin.CallMethod(k.ctx, &limpetv1.CallMethodRequest{Name: name, Method: "load"})
			wantParts(t, fmt.Sprint(err), want)
		}
	})
}

func TestOutputOfAServerNeedsTheRightToReadState(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		k := newPortKey(t)
		k.answer = func(context.Context) ([]*limpetv1.PortStatus, error) {
			return []*limpetv1.PortStatus{{Name: "web", Problem: "its last output"}}, nil
		}
		for role, want := range map[auth.Role]string{auth.RoleRead: "", auth.RoleOperate: "its last output"} {
			ctx := auth.WithClaims(t.Context(), &auth.Claims{Tenant: k.cluster.Tenant, Role: role})
			k.askedForOutput = false
			_, err := k.admin.DescribeKey(ctx, &limpetv1.DescribeKeyRequest{Name: "chat/1", WithPortOutput: true})
			if mayRead := want != ""; k.askedForOutput != mayRead || (err == nil) != mayRead {
				t.Errorf("the role %s gets the error %v, and the worker was asked for output: %v", role, err, k.askedForOutput)
			}
			page, err := k.admin.DescribeKey(ctx, &limpetv1.DescribeKeyRequest{Name: "chat/1"})
			if must(t)(page, err); k.askedForOutput {
				t.Error("the worker was asked for output that the caller didn't request")
			}
			if got := page.GetPorts(); len(got) != 1 || got[0].GetProblem() != want {
				t.Errorf("the role %s gets the ports %v, want one with the problem %q", role, got, want)
			}
		}
	})
}
