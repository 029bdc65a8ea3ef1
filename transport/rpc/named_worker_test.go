package rpc_test

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

const onGPU = `{"limpet.worker":"gpu","team":"red"}`

// newGPUFixture is like newChatFixture, with a second worker that has the name "gpu". f.stream belongs to this worker.
func newGPUFixture(t *testing.T) (f *fixture, first *transporttest.Stream) {
	t.Helper()
	f = newChatFixture(t)
	first = f.stream
	r := workerRequest("say:say", "plain:plain")
	r.WorkerName = "gpu"
	f.worker = f.client.Register(t, r)
	f.stream = f.client.Listen(t, f.worker)
	return f, first
}

func TestRunStartsOnNamedWorkerHoweverItStarts(t *testing.T) {
	for way, start := range waysToStart {
		t.Run(way, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				f, first := newGPUFixture(t)
				for _, metadata := range []string{onGPU, jsonObject(limpetv1.MetadataWorker, f.worker), `{"limpet.w\u006frker":"gpu"}`} {
					f.must(nil, start(f, "plain", "{}", metadata))
					if got := f.finishTask(); got[limpetv1.MetadataWorker] != "" {
						t.Errorf("the task got %q, and SDKs would copy it to children", got)
					}
				}
				for _, value := range []any{17, nil, "", []string{"gpu"}, "a\x00", strings.Repeat("w", 1025)} {
					err := start(f, "plain", "{}", jsonObject(limpetv1.MetadataWorker, value))
					transporttest.WantError(t, err, transporttest.Invalid("", "additional_metadata.limpet.worker"))
				}
				want := transporttest.Error{Code: codes.InvalidArgument, Cause: cause.NamedWorkerUnknown, Got: "tpu", Names: []string{"limpet.worker"}}
				switch way {
				case "event":
					want.Cause = cause.EventWithoutRun
				case "schedule": // the worker may start later
					want = transporttest.Error{}
				}
				transporttest.WantError(t, start(f, "plain", "{}", `{"limpet.worker":"tpu"}`), want)
				f.stream.WantNothing(t)
				first.WantNothing(t)
			})
		})
	}
}

func TestEventsAndSchedulesRecordAMissingWorker(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newChatFixture(t)
		f.must(nil, waysToStart["schedule"](f, "plain", "{}", onGPU))
		gpu := workerRequest(f.putListeningWorkflow("plain")) // it can't run the workflow "plain"
		gpu.WorkerName = "gpu"
		f.client.Listen(t, f.client.Register(t, gpu))
		pushed, err := f.client.Events.Push(t.Context(), &compat.PushEventRequest{Key: "plain", Payload: "{}", AdditionalMetadata: new(onGPU)})
		f.must(nil, err)
		view := f.cluster.View()
		e, _ := view.Event(pushed.GetEventId())
		if text := call.DescribeEventStart(view, &e.Starts[0]); e.Starts[0].Cause != cause.NoWorker || strings.Contains(text, e.Starts[0].Fault) {
			t.Errorf("got %+v with the text %q", e.Starts, text)
		}
		w, _ := view.Workflow(f.cluster.Tenant, "plain")
		if x := view.SchedulesOf(w.ID, 1)[0]; x.LastResult != cause.NoWorker || !x.HasFailed() {
			t.Errorf("got the schedule %+v", x)
		}
	})
}

func TestChildInheritsNoNamedWorker(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f, _ := newGPUFixture(t)
		f.must(nil, waysToStart["trigger"](f, "plain", "{}", onGPU))
		parent := f.stream.Next(t)
		for metadata, want := range map[string]string{"": "", parent.GetAdditionalMetadata(): "", onGPU: "gpu"} {
			id := f.client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "plain", ParentTaskRunExternalId: &parent.TaskRunExternalId, AdditionalMetadata: &metadata})
			if r := f.cluster.View().MustRun(id); r.NamedWorker != want || !strings.Contains(string(r.Metadata), "red") {
				t.Errorf("with %s, the child has the worker %q and the metadata %s", metadata, r.NamedWorker, r.Metadata)
			}
		}
	})
}

func TestStickyKeyDecidesOverNamedWorker(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newChatFixture(t)
		start := func(worker state.WorkerID) error {
			return waysToStart["trigger"](f, "plain", "{}", `{"limpet.key":"chat/17","limpet.worker":"`+string(worker)+`"}`)
		}
		refused := transporttest.Error{Code: codes.InvalidArgument, Cause: cause.NamedWorkerLacksKey, Names: []string{"limpet.worker", "chat/17"}}
		transporttest.WantError(t, start(f.worker), refused)
		f.client.Trigger(t, triggerRequest("say", `{"chat":"17"}`))
		f.finishTask()
		transporttest.WantError(t, start(f.client.Register(t, workerRequest("plain:plain"))), refused)
		f.must(nil, start(f.worker))
		if got := f.finishTask(); got[limpetv1.MetadataPinState] != "warm" {
			t.Errorf("got %q", got)
		}
	})
}

func TestBulkTriggerWithUnknownWorkerStartsNoRun(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f, _ := newGPUFixture(t)
		_, err := f.client.Workflows.BulkTriggerWorkflow(t.Context(), &compat.BulkTriggerWorkflowRequest{Workflows: []*compatv1.TriggerWorkflowRequest{
			{Name: "plain", AdditionalMetadata: new(onGPU)}, {Name: "plain", AdditionalMetadata: new(`{"limpet.worker":"tpu"}`)},
		}})
		transporttest.WantError(t, err, transporttest.Error{Code: codes.InvalidArgument, Cause: cause.NamedWorkerUnknown, Field: "workflows[1].additional_metadata.limpet.worker"})
		f.stream.WantNothing(t)
	})
}

func TestReplayByFilterSkipsRunsWhoseWorkerIsGone(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f, first := newGPUFixture(t)
		named := f.client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "plain", AdditionalMetadata: new(onGPU)})
		f.finishTask()
		f.must(f.client.Dispatcher.Unsubscribe(t.Context(), &compat.WorkerUnsubscribeRequest{WorkerId: string(f.worker)}))
		other := f.trigger("plain")
		first.Completed(t, first.Next(t), "{}")

		all := &compatv1.ReplayTasksRequest{Filter: &compatv1.TasksFilter{Since: timestamppb.New(time.Unix(0, 0))}}
		wantWarning(t, "replay", warningsOf(t, f.client, compatv1.AdminService_ReplayTasks_FullMethodName, all), string(named))
		if got := first.Next(t).GetWorkflowRunId(); got != string(other) {
			t.Errorf("the run %s was replayed, want %s", got, other)
		}
		_, err := f.client.Admin.ReplayTasks(t.Context(), &compatv1.ReplayTasksRequest{ExternalIds: []string{string(named)}})
		transporttest.WantError(t, err, transporttest.Error{Code: codes.FailedPrecondition, Cause: cause.ReplayLacksWorker})
	})
}

func TestNamedWorkerOfAnotherTenantIsUnknown(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newChatFixture(t)
		f.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{
			TenantId: string(f.cluster.AddTenant(t, "other")), WorkerId: noSuchID, Name: "gpu", Actions: []string{"plain:plain"},
			Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}},
		}}})
		f.cluster.View().MustWorker(noSuchID)
		for _, value := range []string{"gpu", noSuchID} {
			err := waysToStart["trigger"](f, "plain", "{}", jsonObject(limpetv1.MetadataWorker, value))
			transporttest.WantError(t, err, transporttest.Error{Code: codes.InvalidArgument, Cause: cause.NamedWorkerUnknown, Got: value})
		}
	})
}
