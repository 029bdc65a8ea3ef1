package admin_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// putDefinition stores a workflow with one task, without the conversions of a node.
func (b *testCluster) putDefinition(t *testing.T, tenant state.TenantID, name string, change func(*limpetv1.WorkflowDefinition)) {
	t.Helper()
	d := &limpetv1.WorkflowDefinition{Name: name, Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: name + ":a"}}}
	change(d)
	encoded, _ := proto.Marshal(d)
	res := b.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
		TenantId: string(tenant), WorkflowId: uuid.NewString(), VersionId: uuid.NewString(), Definition: encoded,
	}}})
	if res.Refusal != nil {
		t.Fatal(res.Refusal)
	}
}

func (b *testCluster) problems(t *testing.T) *limpetv1.GetClusterStatusResponse {
	t.Helper()
	st, err := b.admin.GetClusterStatus(b.ctx, &limpetv1.GetClusterStatusRequest{WithProblems: true})
	if err != nil {
		t.Fatal(err)
	}
	return &limpetv1.GetClusterStatusResponse{Problems: st.GetProblems(), MoreProblems: st.GetMoreProblems()}
}

func TestScheduleThatCannotStartRunsIsReportedUntilItIsFixed(t *testing.T) {
	for code, addFault := range map[string]func(*limpetv1.WorkflowDefinition){
		"NO_STICKY_KEY": func(d *limpetv1.WorkflowDefinition) {
			d.StickyKey = &limpetv1.StickyKeyDeclaration{Space: "chat", Expression: "input.chat"}
		},
		"NO_KEY": func(d *limpetv1.WorkflowDefinition) {
			d.Idempotency = &limpetv1.Idempotency{Expression: "input.chat", Ttl: int64(time.Hour)}
		},
		"UNSERVED": func(d *limpetv1.WorkflowDefinition) { d.Tasks[0].Unserved = []string{"the option input.chat"} },
	} {
		t.Run(code, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				b := newTestCluster(t)
				put := func(change func(*limpetv1.WorkflowDefinition)) {
					b.putDefinition(t, b.cluster.Tenant, "w", func(d *limpetv1.WorkflowDefinition) {
						d.CronTriggers = []string{"@daily"}
						change(d)
					})
				}
				put(addFault)
				tenant, _ := b.cluster.View().Tenant(b.cluster.Tenant)
				id := string(b.cluster.View().Schedules("")[0].ID)
				want := func(lastResult string, hasProblem, isReported bool) {
					t.Helper()
					list, err := b.admin.ListSchedules(b.ctx, &limpetv1.ListSchedulesRequest{})
					if err != nil {
						t.Fatal(err)
					}
					x := list.GetSchedules()[0]
					if x.GetLastResult() != lastResult || (x.GetProblem() != "") != hasProblem || strings.Contains(x.GetProblem(), "input.chat") != hasProblem {
						t.Errorf("got %v, want the last result %q, and a problem: %t", x, lastResult, hasProblem)
					}
					st := &limpetv1.GetClusterStatusResponse{}
					if isReported {
						st.Problems = []*limpetv1.WorkflowProblem{{Tenant: tenant.Name, Workflow: "w", Code: code, Schedule: id}}
					}
					wantMessage(t, "the status", b.problems(t), st)
				}
				want("", true, true)
				now := b.cluster.Wall()
				b.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_FireSchedule{
					FireSchedule: &limpetv1.FireSchedule{ScheduleId: id, Tick: now.UnixNano(), Next: now.Add(time.Hour).UnixNano()},
				}})
				want(code, true, true)
				for _, enabled := range []bool{false, true} {
					must(t)(b.admin.SetSchedule(b.ctx, &limpetv1.SetScheduleRequest{Schedule: id, Enabled: &enabled}))
					want(code, true, enabled)
				}
				put(func(*limpetv1.WorkflowDefinition) {})
				want(code, false, false)
			})
		})
	}
}

func TestKeyThatOldNodeHasIgnoredIsReportedUntilNextRegistration(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		tenant := b.cluster.AddTenant(t, "shop")
		put := func(n int, key *limpetv1.StickyKeyDeclaration) {
			b.putDefinition(t, tenant, fmt.Sprint("w", n), func(d *limpetv1.WorkflowDefinition) {
				d.Concurrency, d.StickyKey = []*limpetv1.Concurrency{{Name: "limpet.key.chat", TenantScoped: true, Expression: "input.chat", MaxRuns: 1}}, key
			})
		}
		for n := range 11 {
			put(n, nil)
		}
		if st := b.problems(t); len(st.GetProblems()) != 10 || !st.GetMoreProblems() {
			t.Errorf("got %v, want ten problems and more", st)
		}
		for n := range 10 {
			put(n, &limpetv1.StickyKeyDeclaration{Space: "chat", Expression: "input.chat"})
		}
		wantMessage(t, "the status", b.problems(t), &limpetv1.GetClusterStatusResponse{
			Problems: []*limpetv1.WorkflowProblem{{Tenant: "shop", Workflow: "w10", Code: limpetv1.ProblemPlainKeyLimit}},
		})
	})
}
