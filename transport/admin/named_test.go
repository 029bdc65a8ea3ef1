package admin_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// Ids begin with their time of creation, so ids from the same minute have a common prefix. A prefix that is too short
// must not select any object.
func TestAmbiguousPrefixIsRefused(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.node.Client(t).PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "w", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "w", Action: "w:w"}}})
		runs := b.startRuns(t, "w", 2, "")
		for _, name := range []string{"a", "b"} {
			if _, err := b.admin.CreateFilter(b.ctx, &limpetv1.CreateFilterRequest{Workflow: "w", Scope: name, Expression: "true"}); err != nil {
				t.Fatal(err)
			}
			if _, err := b.admin.CreateSchedule(b.ctx, &limpetv1.CreateScheduleRequest{Workflow: "w", Name: name, Cron: "0 0 * * *"}); err != nil {
				t.Fatal(err)
			}
		}
		before := b.cluster.View().Seq()
		for field, calls := range map[string][]func(id string) error{
			"id": {
				func(id string) error {
					_, err := b.admin.GetRun(b.ctx, &limpetv1.GetRunRequest{Id: id})
					return err
				},
				func(id string) error {
					_, err := b.admin.CancelRun(b.ctx, &limpetv1.CancelRunRequest{Id: id})
					return err
				},
				func(id string) error {
					_, err := b.admin.ReplayRun(b.ctx, &limpetv1.ReplayRunRequest{Id: id})
					return err
				},
				func(id string) error {
					_, err := b.admin.Explain(b.ctx, &limpetv1.ExplainRequest{Id: id})
					return err
				},
				func(id string) error {
					_, err := b.admin.Explain(b.ctx, &limpetv1.ExplainRequest{Id: id, Kind: "task"})
					return err
				},
			},
			"filter": {func(id string) error {
				_, err := b.admin.DeleteFilter(b.ctx, &limpetv1.DeleteFilterRequest{Filter: id})
				return err
			}},
			"schedule": {func(id string) error {
				_, err := b.admin.DeleteSchedule(b.ctx, &limpetv1.DeleteScheduleRequest{Schedule: id})
				return err
			}},
		} {
			for _, call := range calls {
				transporttest.WantError(t, call(runs[0][:2]), refusal(codes.InvalidArgument, field, runs[0][:2]))
			}
		}
		if after := b.cluster.View().Seq(); after != before {
			t.Errorf("got %d applied commands, want 0", after-before)
		}
	})
}

// While a stolen token is being revoked, an attacker could use it to create another token.
func TestRevokedTokenCantCreateTokens(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		id := b.createToken(t, "", "stolen", auth.RoleAdmin)
		if _, err := b.admin.RevokeToken(b.ctx, &limpetv1.RevokeTokenRequest{Token: id}); err != nil {
			t.Fatal(err)
		}
		thief := auth.WithClaims(t.Context(), &auth.Claims{Tenant: b.cluster.Tenant, Role: auth.RoleAdmin, TokenID: id}) // the claims of a call whose token was verified just before it was revoked
		if made, err := b.admin.CreateToken(thief, &limpetv1.CreateTokenRequest{}); err == nil {
			t.Errorf("a revoked token created the token %s", made.GetId())
		}
	})
}

// The overview must not count workers that can't take tasks: lost workers are not listed, and workers without a stream
// have no free slots.
func TestOverviewCountsSlotsOfLiveWorkers(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		var lost []state.WorkerID
		for i := range 4 { // register lost, live and suspect workers in turn, so that they are mixed in the list of workers
			lost = append(lost, b.registerWorker(t, fmt.Sprint("lost ", i)))
			client.Listen(t, b.registerWorker(t, fmt.Sprint("live ", i)))
			b.registerWorkers(t, b.cluster.Tenant, "suspect", 1)
		}
		for _, id := range lost {
			b.cluster.LoseLease(t, id, "not heard of")
		}
		got, err := b.admin.GetOverview(b.ctx, &limpetv1.GetOverviewRequest{})
		if err != nil {
			t.Fatal(err)
		}
		var names []string
		for _, n := range got.GetNodes() {
			for _, w := range n.GetWorkers() {
				name, _, _ := strings.Cut(w.GetName(), " ")
				names = append(names, name)
			}
		}
		slices.Sort(names)
		if want := slices.Concat(slices.Repeat([]string{"live"}, 4), slices.Repeat([]string{"suspect"}, 4)); !slices.Equal(names, want) || got.GetSlotsTotal() != 8 {
			t.Errorf("got workers %q with %d slots, want %q with 8", names, got.GetSlotsTotal(), want)
		}
	})
}
