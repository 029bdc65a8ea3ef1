package limpet_test

import (
	"runtime"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/testing/protocmp"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// If an option of a workflow was lost or sent in the wrong field, nobody would notice until the
// workflow runs.
func TestDefinitionIsSentCompletely(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newFakeCluster(t)
		fn := func(limpet.Context, testInput) (testOutput, error) { return testOutput{}, nil }
		dag := limpet.NewWorkflow[testInput](w.client, "Dag", limpet.WithSticky(limpet.Soft), limpet.WithEvents("a", "b"), limpet.WithEvents("c"), limpet.WithDefaultPriority(3), limpet.WithDescription("for people"))
		load, warm := limpet.NewTask(dag, "load", fn), limpet.NewTask(dag, "warm", fn)
		limpet.NewTask(dag, "Reply", fn, limpet.WithParents(load), limpet.WithParents(warm), limpet.WithRetries(4), limpet.WithBackoff(1.5, time.Minute),
			limpet.WithExecutionTimeout(7*time.Second), limpet.WithScheduleTimeout(time.Hour), limpet.WithTaskSlots(2), limpet.WithDesiredLabels(map[string]limpet.LabelWish{
				"card": {Value: "a100", Required: true}, "gb": {Value: 80, Weight: 7}, "zone": {Value: "x"},
			}))
		limpet.OnFailure(dag, fn, limpet.WithRetries(1))
		alone := limpet.NewStandaloneTask(w.client, "alone", fn, limpet.WithSticky(limpet.Hard), limpet.WithRetries(2), limpet.WithMaxReassignments(0))
		_, stop := w.startWorker(t, limpet.WithWorkflows(dag), limpet.WithWorkflows(alone))
		if err := stop(); err != nil {
			t.Error(err)
		}
		for _, c := range w.takeCalls("Register") {
			want := &compat.WorkerRegisterRequest{
				WorkerName: "w", Actions: []string{"alone:alone", "dag:load", "dag:on-failure", "dag:reply", "dag:warm"}, SlotConfig: map[string]int32{"default": 100},
				RuntimeInfo: &compat.RuntimeInfo{SdkVersion: new("limpet"), Language: new(compat.SDKS_GO), LanguageVersion: new(runtime.Version()), Os: new(runtime.GOOS)},
			}
			if diff := cmp.Diff(want, c.request, protocmp.Transform(), protocmp.SortRepeated(func(a, b string) bool { return a < b })); diff != "" {
				t.Errorf("got another registration (-want +got): %s", diff)
			}
		}
		one := map[string]int32{"default": 1}
		want := []*compatv1.CreateWorkflowVersionRequest{{
			Name: "Dag", Description: "for people", EventTriggers: []string{"a", "b", "c"}, DefaultPriority: new(int32(3)), Sticky: new(compatv1.StickyStrategy_SOFT),
			Tasks: []*compatv1.CreateTaskOpts{
				{ReadableId: "load", Action: "dag:load", Inputs: "{}", SlotRequests: one},
				{ReadableId: "warm", Action: "dag:warm", Inputs: "{}", SlotRequests: one},
				{
					ReadableId: "Reply", Action: "dag:reply", Inputs: "{}", Parents: []string{"load", "warm"}, Retries: 4, BackoffFactor: new(float32(1.5)), BackoffMaxSeconds: new(int32(60)),
					Timeout: "7s", ScheduleTimeout: new("1h0m0s"), SlotRequests: map[string]int32{"default": 2}, WorkerLabels: map[string]*compatv1.DesiredWorkerLabels{
						"card": {StrValue: new("a100"), Required: new(true)}, "gb": {IntValue: new(int32(80)), Required: new(false), Weight: new(int32(7))}, "zone": {StrValue: new("x"), Required: new(false)},
					},
				},
			},
			OnFailureTask: &compatv1.CreateTaskOpts{ReadableId: "on-failure", Action: "dag:on-failure", Inputs: "{}", Retries: 1, SlotRequests: one},
		}, {
			Name: "alone", Sticky: new(compatv1.StickyStrategy_HARD), Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "alone", Action: "alone:alone", Inputs: "{}", Retries: 2, MaxReassignmentsAllowed: new(int32(0)), SlotRequests: one}},
		}}
		var got []*compatv1.CreateWorkflowVersionRequest
		for _, c := range w.takeCalls("PutWorkflow") {
			got = append(got, c.request.(*compatv1.CreateWorkflowVersionRequest)) //nolint:forcetypeassert // requests of this method have this type
		}
		if diff := cmp.Diff(want, got, protocmp.Transform()); diff != "" {
			t.Error(diff)
		}
	})
}
