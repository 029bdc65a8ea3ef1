package rpc_test

import (
	"bytes"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// withField adds a field with the value 0 to a message that doesn't declare it, as a newer SDK does.
func withField[M proto.Message](m M, number protowire.Number) M {
	m.ProtoReflect().SetUnknown(protowire.AppendVarint(protowire.AppendTag(nil, number, protowire.VarintType), 0))
	return m
}

// warningsOf makes a call that must succeed, and returns the warnings in its answer, one in each line.
func warningsOf(t *testing.T, client *transporttest.Client, method string, request proto.Message) string {
	t.Helper()
	var header metadata.MD
	if err := client.Conn.Invoke(transporttest.Context(t), method, request, &compat.HeartbeatResponse{}, grpc.Header(&header)); err != nil {
		t.Fatal(err)
	}
	return strings.Join(header.Get(limpetv1.HeaderWarning), "\n")
}

// wantWarning checks that got is a single warning that contains want, or that both are empty.
func wantWarning(t *testing.T, name, got, want string) {
	t.Helper()
	if !strings.Contains(got, want) || (got == "") != (want == "") || strings.Contains(got, "\n") {
		t.Errorf("%s: got the warnings %q, want %q", name, got, want)
	}
}

func workflowV0(change func(*compat.CreateWorkflowVersionOpts)) *compat.PutWorkflowRequest {
	o := &compat.CreateWorkflowVersionOpts{Name: "w", Jobs: []*compat.CreateWorkflowJobOpts{{Steps: []*compat.CreateWorkflowStepOpts{{ReadableId: "a", Action: "w:a"}}}}}
	change(o)
	return &compat.PutWorkflowRequest{Opts: o}
}

func workflowV1(name string, change func(*compatv1.CreateWorkflowVersionRequest)) *compatv1.CreateWorkflowVersionRequest {
	r := oneTaskWorkflow(name)
	change(r)
	return r
}

func registerMethod(request proto.Message) string {
	if _, ok := request.(*compat.PutWorkflowRequest); ok {
		return compat.WorkflowService_PutWorkflow_FullMethodName
	}
	return compatv1.AdminService_PutWorkflow_FullMethodName
}

// An unknown option may forbid something, for example to run a task twice. So its workflow must not run without it.
func TestWorkflowWithUnknownOptionDoesNotRun(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		type (
			v0 = *compat.CreateWorkflowVersionOpts
			v1 = *compatv1.CreateWorkflowVersionRequest
		)
		client := transporttest.New(t, transporttest.Config{}).Nodes[0].Client(t)
		for want, request := range map[string]proto.Message{
			"tasks[0].(field 77)": workflowV1("w", func(r v1) { withField(r.GetTasks()[0], 77) }),
			"requires_auth":       workflowV1("w", func(r v1) { withField(r, 16) }),
			"on_failure_task.(field 40)": workflowV1("w", func(r v1) {
				r.OnFailureTask = withField(&compatv1.CreateTaskOpts{ReadableId: "f", Action: "w:f"}, 40)
			}),
			`tasks[0].worker_labels["gpu"].(field 6)`: workflowV1("w", func(r v1) {
				r.Tasks[0].WorkerLabels = map[string]*compatv1.DesiredWorkerLabels{"gpu": withField(&compatv1.DesiredWorkerLabels{StrValue: new("a")}, 6)}
			}),
			"tasks[0].conditions.(field 4)":    workflowV1("w", func(r v1) { r.Tasks[0].Conditions = withField(&compatv1.TaskConditions{}, 4) }),
			"opts.jobs[0].steps[0].(field 30)": workflowV0(func(o v0) { withField(o.GetJobs()[0].GetSteps()[0], 30) }),
			"opts.kind = 9":                    workflowV0(func(o v0) { o.Kind = new(compat.WorkflowKind(9)) }),
			"opts.concurrency.limit_strategy = 256": workflowV0(func(o v0) {
				o.Concurrency = &compat.WorkflowConcurrencyOpts{Expression: new("input.a"), LimitStrategy: new(compat.ConcurrencyLimitStrategy(256))}
			}),
			"concurrency keys without an expression": workflowV0(func(o v0) { o.Concurrency = &compat.WorkflowConcurrencyOpts{Action: new("w:key")} }),
		} {
			const name = "w"
			wantWarning(t, want, warningsOf(t, client, registerMethod(request), request), want)
			_, err := client.Workflows.TriggerWorkflow(transporttest.Context(t), triggerRequest(name, "{}"))
			if status.Code(err) != codes.Unimplemented || !strings.Contains(status.Convert(err).Message(), want) {
				t.Errorf("%s: starting a run returned %v, want Unimplemented with the option", want, err)
			}
			client.PutWorkflow(t, oneTaskWorkflow(name))
			client.Trigger(t, triggerRequest(name, "{}")) // without the option, the workflow runs again
		}
	})
}

func TestWorkflowWithIneffectiveOptionRunsWithWarning(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		type (
			v0 = *compat.CreateWorkflowVersionOpts
			v1 = *compatv1.CreateWorkflowVersionRequest
		)
		client := transporttest.New(t, transporttest.Config{}).Nodes[0].Client(t)
		for _, c := range []struct {
			want    string
			request proto.Message
		}{
			{"", workflowV1("w", func(r v1) {
				r.Tasks[0].Inputs, r.Tasks[0].Conditions, r.InputJsonSchema = "{}", &compatv1.TaskConditions{}, []byte("{}")
			})},
			{"", workflowV0(func(o v0) { withField(o.GetJobs()[0], 3).Steps[0].Inputs = "null" })},
			{"inputs", workflowV1("w", func(r v1) { r.Tasks[0].Inputs = `{"a":1}` })},
			{"backoff_max_seconds", workflowV1("w", func(r v1) { r.Tasks[0].BackoffMaxSeconds = new(int32(5)) })},
			{"event_triggers[1]", workflowV1("w", func(r v1) { r.EventTriggers = []string{"a", strings.Repeat("x", 2000)} })},
			{"limpet.identity", workflowV1("w", func(r v1) {
				r.Tasks[0].WorkerLabels = map[string]*compatv1.DesiredWorkerLabels{"limpet.identity": {StrValue: new("a")}}
			})},
			{`"f"`, workflowV1("w", func(r v1) {
				r.OnFailureTask = &compatv1.CreateTaskOpts{ReadableId: "f", Action: "w:f", Inputs: `{"a":1}`}
			})},
			{"", workflowV1("w", func(r v1) {
				r.EventTriggers, r.Tasks[0].BackoffFactor, r.Tasks[0].BackoffMaxSeconds = []string{""}, new(float32(2)), new(int32(5))
			})},
			{"inputs", workflowV0(func(o v0) { o.Jobs[0].Steps[0].Inputs = `{"a":1}` })},
			{"event_triggers[0]", workflowV0(func(o v0) { o.EventTriggers = []string{strings.Repeat("x", 2000)} })},
			{"scheduled_triggers", workflowV0(func(o v0) { o.ScheduledTriggers = []*timestamppb.Timestamp{{Seconds: 1}} })},
		} {
			wantWarning(t, c.want, warningsOf(t, client, registerMethod(c.request), c.request), c.want)
			client.Trigger(t, triggerRequest("w", "{}"))
		}
	})
}

// lockedBuffer collects the log of a node.
type lockedBuffer struct {
	sync.Mutex
	bytes.Buffer
}

func TestEveryWayToStartRunsWarnsAboutMetadata(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		var log lockedBuffer
		f := newFixtureWith(t, transporttest.Config{Logger: hclog.New(&hclog.LoggerOptions{Output: &log.Buffer, Mutex: &log.Mutex})}, hardWorkflow("w"))
		for text, want := range map[string]string{
			`{"limpet_on_lost":"fail"}`:                   "limpet.on_lost?",
			`{"limpet.missed":"skip"}`:                    "crons",
			`{"limpet.on_lost":"fail"}`:                   "",
			`{"limpets":"3","note":"limpet.onlost is 1"}`: "",
		} {
			run, event := &compatv1.TriggerWorkflowRequest{Name: "w", AdditionalMetadata: &text}, &compat.PushEventRequest{Key: "e", AdditionalMetadata: &text}
			for method, request := range map[string]proto.Message{
				compat.WorkflowService_TriggerWorkflow_FullMethodName:     run,
				compat.WorkflowService_BulkTriggerWorkflow_FullMethodName: &compat.BulkTriggerWorkflowRequest{Workflows: []*compatv1.TriggerWorkflowRequest{run, run}},
				compatv1.AdminService_TriggerWorkflowRun_FullMethodName:   &compatv1.TriggerWorkflowRunRequest{WorkflowName: "w", AdditionalMetadata: []byte(text)},
				compat.EventsService_Push_FullMethodName:                  event,
				compat.EventsService_BulkPush_FullMethodName:              &compat.BulkPushEventRequest{Events: []*compat.PushEventRequest{event, event}},
				compat.WorkflowService_ScheduleWorkflow_FullMethodName: &compat.ScheduleWorkflowRequest{
					Name: "w", AdditionalMetadata: &text, Schedules: []*timestamppb.Timestamp{timestamppb.New(f.cluster.Wall().Add(time.Hour))},
				},
			} {
				wantWarning(t, method+" "+text, warningsOf(t, f.client, method, request), want)
			}
		}
		f.client.PutWorkflow(t, oneTaskWorkflow("loose"))
		loose := &compatv1.TriggerWorkflowRequest{Name: "loose", AdditionalMetadata: new(`{"limpet.on_lost":"fail"}`)}
		wantWarning(t, "not HARD", warningsOf(t, f.client, compat.WorkflowService_TriggerWorkflow_FullMethodName, loose), "HARD")
		log.Lock()
		defer log.Unlock()
		if !strings.Contains(log.String(), "limpet_on_lost") {
			t.Errorf("the log has no warning:\n%s", log.String())
		}
	})
}

func TestUnknownInstructionsInMetadataAreRefused(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newChatFixture(t)
		for _, start := range waysToStart {
			for key, advice := range map[string]string{"limpet.kye": "limpet.key", "Limpet.On_Lost": "limpet.on_lost", "limpet.größe": "limpet.worker"} {
				transporttest.WantError(t, start(f, "plain", "{}", jsonObject(key, "chat/1")),
					transporttest.Error{Code: codes.InvalidArgument, Got: key, Names: []string{advice}})
			}
			transporttest.WantError(t, start(f, "plain", "{}", `{"l\u0069mpet.kye":"chat/1"}`), transporttest.Error{Code: codes.InvalidArgument, Got: "limpet.kye"})
		}
		f.stream.WantNothing(t)
	})
}

// Earlier releases have accepted such keys, and the children of their runs can't avoid them.
func TestChildMayCopyAnUnknownInstruction(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newChatFixture(t)
		f.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{
			TenantId: string(f.cluster.Tenant),
			Runs:     []*limpetv1.RunSpec{{RunId: "0190a5c2-7b1e-7c3a-9d4e-000000000001", Workflow: "plain", Input: []byte("{}"), Metadata: []byte(`{"limpet.team":"a"}`)}},
		}}})
		parent := f.stream.Next(t)
		for key, want := range map[string]transporttest.Error{"limpet.team": {}, "limpet.kye": {Code: codes.InvalidArgument, Got: "limpet.kye"}} {
			_, err := f.client.Workflows.TriggerWorkflow(t.Context(), &compatv1.TriggerWorkflowRequest{
				Name: "plain", AdditionalMetadata: new(jsonObject(key, "a")), ParentId: new(parent.GetWorkflowRunId()), ParentTaskRunExternalId: new(parent.GetTaskRunExternalId()),
			})
			transporttest.WantError(t, err, want)
			_, err = f.client.Workflows.ScheduleWorkflow(t.Context(), &compat.ScheduleWorkflowRequest{
				Name: "plain", AdditionalMetadata: new(jsonObject(key, "a")), ParentTaskRunExternalId: new(parent.GetTaskRunExternalId()),
				Schedules: []*timestamppb.Timestamp{timestamppb.New(f.cluster.Wall().AddDate(0, 0, 1))},
			})
			transporttest.WantError(t, err, want)
		}
	})
}

func TestLimitThatOnlyResemblesAStickyKeyIsRefused(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		client := newFixture(t).client
		for _, name := range []string{"limpet.key-browser", "limpet.keys.chat", "limpet.key", "Limpet_key_chat"} {
			onTask, onWorkflow := oneTaskWorkflow("w"), workflowWithTasks("w", "a", "b<a")
			onTask.Tasks[0].Concurrency, onWorkflow.ConcurrencyArr = keyLimits(name), keyLimits(name)
			for _, r := range []*compatv1.CreateWorkflowVersionRequest{onTask, onWorkflow} {
				_, err := client.Admin.PutWorkflow(t.Context(), r)
				transporttest.WantError(t, err, transporttest.Error{Code: codes.InvalidArgument, Got: name, Names: []string{"limpet.key.SPACE"}})
			}
		}
		plain := oneTaskWorkflow("w")
		plain.Tasks[0].Concurrency = keyLimits("limpet-builds")
		client.PutWorkflow(t, plain)
	})
}

func TestLabelsWithoutEffectAreRefused(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		client := transporttest.New(t, transporttest.Config{}).Nodes[0].Client(t)
		labels := func(key, value string) map[string]*compat.WorkerLabels {
			return map[string]*compat.WorkerLabels{key: {StrValue: &value}}
		}
		r := workerRequest("w:w")
		r.Labels = labels("limpet.identiy", "a")
		_, err := client.Dispatcher.Register(t.Context(), r)
		transporttest.WantError(t, err, transporttest.Error{Code: codes.InvalidArgument, Got: "limpet.identiy", Names: []string{"limpet.identity?"}})
		r.Labels = labels("limpet.identity", "a")
		id := client.Register(t, r)
		for _, c := range []struct {
			key, value string
			want       transporttest.Error
		}{
			{"limpet.identity", "a", transporttest.Error{}},
			{"gpu", "b", transporttest.Error{}},
			{"limpet.identity", "b", transporttest.Invalid("labels.limpet.identity")},
			{"limpet.generation", "2", transporttest.Invalid("labels.limpet.generation")},
			{"limpet.generations", "2", transporttest.Invalid("labels")},
		} {
			_, err := client.Dispatcher.UpsertWorkerLabels(t.Context(), &compat.UpsertWorkerLabelsRequest{WorkerId: string(id), Labels: labels(c.key, c.value)})
			transporttest.WantError(t, err, c.want)
		}
	})
}

func TestUnknownFieldsOfOtherRequestsCauseWarnings(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		client := transporttest.New(t, transporttest.Config{}).Nodes[0].Client(t)
		client.PutWorkflow(t, oneTaskWorkflow("w"))
		bulk := &compat.BulkTriggerWorkflowRequest{Workflows: []*compatv1.TriggerWorkflowRequest{triggerRequest("w", "{}"), withField(triggerRequest("w", "{}"), 50)}}
		wantWarning(t, "runs", warningsOf(t, client, compat.WorkflowService_BulkTriggerWorkflow_FullMethodName, bulk), "workflows[1].(field 50)")
		wantWarning(t, "event", warningsOf(t, client, compat.EventsService_Push_FullMethodName, withField(&compat.PushEventRequest{Key: "e"}, 50)), "(field 50)")
		wantWarning(t, "worker", warningsOf(t, client, compat.Dispatcher_Register_FullMethodName, withField(workerRequest("w:w"), 50)), "(field 50)")
	})
}

// If the unknown condition were ignored, the call would cancel all runs.
func TestFilterWithUnknownConditionIsRefused(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w"))
		id := f.trigger("w")
		_, err := f.client.Admin.CancelTasks(transporttest.Context(t), &compatv1.CancelTasksRequest{Filter: withField(&compatv1.TasksFilter{}, 9)})
		if r, _ := f.cluster.View().Run(id); status.Code(err) != codes.InvalidArgument || r.Status.Final() {
			t.Errorf("got %v and a run that is %s, want InvalidArgument and an unfinished run", err, r.Status)
		}
	})
}

func TestReplayedEventKeepsItsPriority(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		for level, want := range map[int32][]int32{6: {1, 3}, 7: {3, 3}} {
			cluster := transporttest.New(t, transporttest.Config{Level: level})
			client, ctx := cluster.Nodes[0].Client(t), transporttest.Context(t)
			client.PutWorkflow(t, workflowV1("w", func(r *compatv1.CreateWorkflowVersionRequest) { r.EventTriggers = []string{"e"} }))
			event, err := client.Events.Push(ctx, &compat.PushEventRequest{Key: "e", Priority: new(int32(3))})
			if err == nil {
				_, err = client.Events.ReplaySingleEvent(ctx, &compat.ReplayEventRequest{EventId: event.GetEventId()})
			}
			var got []int32
			for r := range cluster.View().Runs(true) {
				got = append(got, r.Priority)
			}
			if slices.Sort(got); err != nil || !slices.Equal(got, want) {
				t.Errorf("level %d: got the priorities %v and %v, want %v", level, got, err, want)
			}
		}
	})
}

// A registration without the header must not remove a cleanup workflow, because an operator may have set it.
func TestHeaderOfRegistrationSetsCleanupWorkflow(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, hardWorkflow("free"), hardWorkflow("drop"))
		for _, c := range []struct {
			header, want string
			err          transporttest.Error
		}{
			{header: "free", want: "free"},
			{header: "", want: "free"},
			{header: "drop", want: "drop"},
			{strings.Repeat("x", 1025), "drop", transporttest.Invalid("header " + limpetv1.HeaderCleanup)},
		} {
			ctx := metadata.AppendToOutgoingContext(t.Context(), limpetv1.HeaderCleanup, c.header)
			transporttest.WantError(t, secondError(f.client.Admin.PutWorkflow(ctx, hardWorkflow("w"))), c.err)
			if w, _ := f.cluster.View().Workflow(f.cluster.Tenant, "w"); w.Cleanup != c.want {
				t.Errorf("after the header %.10q, the cleanup workflow is %q, want %q", c.header, w.Cleanup, c.want)
			}
		}
	})
}

func TestCleanupWorkflowsApplyAfterTheUpgrade(t *testing.T) {
	for _, election := range []time.Duration{0, 15 * time.Second} { // a command waits 8 s for a leader
		testkit.Within(t, time.Minute+election+time.Second, func(t *testing.T) {
			f := newFixtureWith(t, transporttest.Config{Level: 5})
			cleanups := map[string]string{"v": "free", "w": "drop", "x": "free"}
			for name, cleanup := range cleanups {
				f.client.PutWorkflow(t, hardWorkflow(cleanup))
				var header metadata.MD
				ctx := metadata.AppendToOutgoingContext(transporttest.Context(t), limpetv1.HeaderCleanup, cleanup)
				if _, err := f.client.Admin.PutWorkflow(ctx, hardWorkflow(name), grpc.Header(&header)); err != nil {
					t.Fatal(err)
				}
				wantWarning(t, "registration", strings.Join(header.Get(limpetv1.HeaderWarning), "\n"), strconv.Quote(cleanup))
			}
			time.Sleep(time.Minute)
			synctest.Wait()
			f.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_RaiseLevel{RaiseLevel: &limpetv1.RaiseLevel{Level: state.NewestLevel}}})
			f.cluster.SetLeader(false)
			time.Sleep(election)
			f.cluster.SetLeader(true)
			time.Sleep(time.Second)
			synctest.Wait()
			for name, want := range cleanups {
				if w, _ := f.cluster.View().Workflow(f.cluster.Tenant, name); w.Cleanup != want {
					t.Errorf("election of %v: the cleanup workflow of %s is %q, want %s", election, name, w.Cleanup, want)
				}
			}
		})
	}
}

// Clients end a stream whose headers are too large.
func TestWarningsOfStreamAreLimited(t *testing.T) {
	for fields, want := range map[int]int{1: 1, 150: 8} {
		testkit.Within(t, searchDelay, func(t *testing.T) {
			s := subscribe(t, transporttest.New(t, transporttest.Config{}).Nodes[0].Client(t))
			for i := range 150 {
				r := &compat.SubscribeToWorkflowRunsRequest{WorkflowRunId: "00000000-0000-4000-8000-000000000001"}
				if err := s.stream.Send(withField(r, protowire.Number(100+i%fields))); err != nil {
					t.Fatal(err)
				}
			}
			s.next()
			header, err := s.stream.Header()
			if got := header.Get(limpetv1.HeaderWarning); err != nil || len(got) != want {
				t.Errorf("%d unknown fields: got %d warnings and the error %v, want %d warnings", fields, len(got), err, want)
			}
		})
	}
}

func TestMaxReassignmentsAllowed(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		r := oneTaskWorkflow("w")
		r.Tasks[0].MaxReassignmentsAllowed = new(int32(0))
		f := newFixture(t, r).withWorker("w:w")
		task := state.TaskRunID(f.assignTask().GetTaskRunExternalId())
		f.cluster.LoseLease(t, f.worker, "silence")
		if got := f.cluster.View().MustTaskRun(task); got.Status != state.Failed {
			t.Errorf("after the loss of its worker, the task is %s", got.Status)
		}
		r.Tasks[0].MaxReassignmentsAllowed = new(int32(-1))
		f.client.PutWorkflow(t, r)
		_, err := f.client.Workflows.TriggerWorkflow(t.Context(), triggerRequest("w", "{}"))
		transporttest.WantError(t, err, transporttest.Error{Code: codes.Unimplemented, Cause: cause.WorkflowNotServed, Names: []string{"tasks[0].max_reassignments_allowed", "-1"}})
	})
}
