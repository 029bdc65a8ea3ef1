package rpc_test

import (
	"encoding/json"
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestTriggerToResult(t *testing.T) {
	for _, c := range []struct {
		name string
		opts []grpc.DialOption
	}{
		{"plain", nil},
		{"gzip", []grpc.DialOption{grpc.WithDefaultCallOptions(grpc.UseCompressor("gzip"))}},
	} {
		t.Run(c.name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				cluster := transporttest.New(t, transporttest.Config{})
				client := cluster.Nodes[0].Client(t, c.opts...)
				version, err := client.Dispatcher.GetVersion(transporttest.Context(t), &compat.GetVersionRequest{})
				if err != nil || version.GetVersion() != "v0.200.0" {
					t.Fatal(version, err)
				}
				client.PutWorkflow(t, oneTaskWorkflow("greet"))
				id := client.Register(t, workerRequest("greet:greet"))
				stream := client.Listen(t, id)
				if _, err := client.Dispatcher.Heartbeat(transporttest.Context(t), &compat.HeartbeatRequest{WorkerId: string(id)}); err != nil {
					t.Fatal(err)
				}
				if cluster.Nodes[0].HeartbeatCount(id) < 2 {
					t.Error("the heartbeat was not recorded")
				}
				in := triggerRequest("Greet", `{"n": 12345678901234567890}`)
				in.AdditionalMetadata, in.Priority = new(`{"who":"me"}`), proto.Int32(3)
				run := client.Trigger(t, in)
				results1 := subscribe(t, client, run)

				a := stream.Next(t)
				wantStartMessage(t, cluster, a, run)
				stream.Started(t, a)
				stream.Completed(t, a, `{"text":"hello"}`)
				e := results1.next()
				if diff := cmp.Diff(map[string]string{"greet": `{"text":"hello"}`}, resultsByTask(e)); diff != "" {
					t.Error(diff)
				}
				if e.GetWorkflowRunId() != string(run) || e.GetResults()[0].GetTaskRunExternalId() != a.GetTaskRunExternalId() {
					t.Errorf("got event %v", e)
				}
				details, err := client.Admin.GetRunDetails(transporttest.Context(t), &compatv1.GetRunDetailsRequest{ExternalId: string(run)})
				if err != nil {
					t.Fatal(err)
				}
				d := details.GetTaskRuns()["greet"]
				if !details.GetDone() || details.GetStatus() != compatv1.RunStatus_COMPLETED || string(d.GetOutput()) != `{"text":"hello"}` ||
					d.Error != nil || d.GetStatus() != compatv1.RunStatus_COMPLETED || string(details.GetAdditionalMetadata()) != `{"who":"me"}` {
					t.Errorf("got details %v", details)
				}
				if n := transporttest.MetricValue(t, cluster.Nodes[0].Metrics, "limpet_dispatched_total"); n != 1 {
					t.Errorf("got %v sent orders in the metric, want 1", n)
				}
			})
		})
	}
}

func wantStartMessage(t *testing.T, cluster *transporttest.Cluster, a *compat.AssignedAction, run state.RunID) {
	t.Helper()
	r, ok := cluster.View().Run(run)
	if !ok {
		t.Fatal("the run is not in the state")
	}
	if a.GetActionType() != compat.ActionType_START_STEP_RUN || a.GetWorkflowRunId() != string(run) || a.GetTaskRunExternalId() != string(run) ||
		a.GetJobId() != a.GetJobRunId() || a.GetJobRunId() == string(run) || a.GetTaskId() != string(run) ||
		a.GetActionId() != "greet:greet" || a.GetTaskName() != "greet" || a.GetRetryCount() != 0 || a.GetPriority() != 3 ||
		a.GetAdditionalMetadata() != `{"who":"me"}` || a.GetTenantId() != string(cluster.Tenant) ||
		a.GetWorkflowId() != string(r.Workflow) || a.GetWorkflowVersionId() != string(r.Version) || a.ParentWorkflowRunId != nil ||
		a.ChildWorkflowIndex != nil {
		t.Errorf("got order %v", a)
	}
	const want = `{"input":{"n": 12345678901234567890},"triggered_by":"manual","parents":{},"triggers":{"filter_payload":null},"user_data":null,"overrides":null}`
	if a.GetActionPayload() != want {
		t.Errorf("got payload\n%s\nwant\n%s", a.GetActionPayload(), want)
	}
}

func TestTaskGetsParentOutputs(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, workflowWithTasks("sum", "a", "b", "c<a,b")).withWorker("sum:a", "sum:b", "sum:c")
		run := f.client.Trigger(t, triggerRequest("sum", ""))
		s := subscribe(t, f.client, run)
		for range 2 {
			a := f.stream.Next(t)
			if a.AdditionalMetadata != nil {
				t.Errorf("got metadata %q in the order, want none", a.GetAdditionalMetadata())
			}
			f.stream.Started(t, a)
			f.stream.Completed(t, a, `{"from":"`+a.GetTaskName()+`"}`)
		}
		c := f.stream.Next(t)
		var payload struct {
			Input   json.RawMessage
			Parents map[string]json.RawMessage
		}
		if err := json.Unmarshal([]byte(c.GetActionPayload()), &payload); err != nil {
			t.Fatal(err)
		}
		if c.GetTaskName() != "c" || string(payload.Input) != "{}" || len(payload.Parents) != 2 ||
			string(payload.Parents["a"]) != `{"from":"a"}` || string(payload.Parents["b"]) != `{"from":"b"}` {
			t.Errorf("task %s got payload %s", c.GetTaskName(), c.GetActionPayload())
		}
		f.stream.Completed(t, c, `{"sum":3}`)
		s.wantNext(map[string]string{"a": `{"from":"a"}`, "b": `{"from":"b"}`, "c": `{"sum":3}`})
	})
}

func TestRepeatedAndReorderedReports(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w")).withWorker("w:w")
		run := f.trigger("w")
		a := f.stream.Next(t)
		f.stream.Report(t, a, compat.StepActionEventType_STEP_EVENT_TYPE_ACKNOWLEDGED, "")
		f.stream.Completed(t, a, `{"n":1}`)
		f.stream.Started(t, a)
		f.stream.Completed(t, a, `{"n":1}`)
		f.stream.Failed(t, a, "too late")
		s := subscribe(t, f.client, run, run)
		s.wantNext(map[string]string{"w": `{"n":1}`})
		s.sendRunID(run) // the client already has the answer, so this request gets another one
		if err := s.stream.CloseSend(); err != nil {
			t.Fatal(err)
		}
		n := 0
		for {
			if _, err := s.stream.Recv(); err != nil {
				if !errors.Is(err, io.EOF) {
					t.Error(err)
				}
				break
			}
			n++
		}
		if n < 1 || n > 2 {
			t.Errorf("got %d more answers, want 1 or 2", n)
		}
	})
}

func TestFencedReportIsCounted(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, retriedWorkflow("w", 1)).withWorker("w:w")
		run := f.trigger("w")
		first := f.stream.Next(t)
		f.stream.Started(t, first)
		f.stream.Failed(t, first, "again")
		second := f.stream.Next(t)
		if second.GetRetryCount() <= first.GetRetryCount() {
			t.Errorf("the second attempt has number %d, want a higher one than the first", second.GetRetryCount())
		}
		f.stream.Completed(t, first, `{"zombie":true}`)
		if n := transporttest.MetricValue(t, f.node.Metrics, "limpet_fenced_reports_total"); n != 1 {
			t.Errorf("got %v fenced reports in the metric, want 1", n)
		}
		f.stream.Completed(t, second, `{"n":2}`)
		subscribe(t, f.client, run).wantNext(map[string]string{"w": `{"n":2}`})
	})
}

func TestErrorReachesCallerAndOnFailureTask(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := oneTaskWorkflow("w")
		w.OnFailureTask = &compatv1.CreateTaskOpts{ReadableId: "on_failure", Action: "w:on_failure"}
		f := newFixture(t, w).withWorker("w:w", "w:on_failure")
		s := subscribe(t, f.client, f.trigger("w"))
		const text = `{"message":"no \"luck\"","stack":""}`
		f.stream.Failed(t, f.stream.Next(t), text)
		a := f.stream.Next(t)
		var payload struct {
			Errors map[string]string `json:"step_run_errors"`
		}
		if err := json.Unmarshal([]byte(a.GetActionPayload()), &payload); err != nil {
			t.Fatal(err)
		}
		if a.GetTaskName() != "on_failure" || payload.Errors["w"] != text {
			t.Errorf("task %s got payload %s", a.GetTaskName(), a.GetActionPayload())
		}
		f.stream.Completed(t, a, "{}")
		s.wantNext(map[string]string{"w": "!" + text, "on_failure": "{}"})
	})
}

func TestSkippedOnFailureTaskHasNoResult(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := oneTaskWorkflow("w")
		w.OnFailureTask = &compatv1.CreateTaskOpts{ReadableId: "on_failure", Action: "w:on_failure"}
		f := newFixture(t, w).withWorker("w:w", "w:on_failure")
		s := subscribe(t, f.client, f.trigger("w"))
		f.stream.Completed(t, f.stream.Next(t), "")
		s.wantNext(map[string]string{"w": "{}"})
	})
}

func TestInvalidOutputFailsTask(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w")).withWorker("w:w")
		s := subscribe(t, f.client, f.trigger("w"))
		f.stream.Completed(t, f.stream.Next(t), `{"n":`)
		const want = `!the task completed, but its output cannot be used: output "{\"n\":": must be valid JSON: unexpected end of JSON input at byte 5`
		s.wantNext(map[string]string{"w": want})
	})
}

func TestBatchReport(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w")).withWorker("w:w")
		resp, err := f.client.Workflows.BulkTriggerWorkflow(transporttest.Context(t), &compat.BulkTriggerWorkflowRequest{
			Workflows: []*compatv1.TriggerWorkflowRequest{triggerRequest("w", `{"n":0}`), triggerRequest("w", `{"n":1}`)},
		})
		if err != nil || len(resp.GetWorkflowRunIds()) != 2 {
			t.Fatal(resp, err)
		}
		batch := &compat.BatchActionEvent{WorkerId: string(f.worker)}
		var orders []string
		for range 2 {
			a := f.stream.Next(t)
			orders = append(orders, a.GetJobId())
			batch.Items = append(batch.Items, &compat.BatchActionEventItem{
				TaskRunExternalId: a.GetTaskRunExternalId(), EventPayload: `{"run":"` + a.GetWorkflowRunId() + `"}`,
			})
		}
		batch.JobId = strings.Join(orders, ",")
		for _, kind := range []compat.StepActionEventType{
			compat.StepActionEventType_STEP_EVENT_TYPE_STARTED, compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED,
		} {
			batch.EventType = kind
			if _, err := f.client.Dispatcher.SendBatchActionEvent(transporttest.Context(t), batch); err != nil {
				t.Fatal(err)
			}
			want := map[bool]state.Status{true: state.Running, false: state.Completed}[kind == compat.StepActionEventType_STEP_EVENT_TYPE_STARTED]
			for _, item := range batch.GetItems() {
				if got, _ := f.cluster.View().TaskRun(state.TaskRunID(item.GetTaskRunExternalId())); got.Status != want {
					t.Errorf("after %s, a task run is %s, want %s", kind, got.Status, want)
				}
			}
		}
		batch.Items[1].TaskRunExternalId = "00000000-0000-7000-8000-000000000000"
		if _, err := f.client.Dispatcher.SendBatchActionEvent(transporttest.Context(t), batch); status.Code(err) != codes.InvalidArgument {
			t.Errorf("reporting on an unknown task run returned %v", err)
		}
		for i, run := range resp.GetWorkflowRunIds() {
			r, _ := f.cluster.View().Run(state.RunID(run))
			if string(r.Input) != []string{`{"n":0}`, `{"n":1}`}[i] {
				t.Errorf("run %d has input %s", i, r.Input)
			}
			subscribe(t, f.client, state.RunID(run)).wantNext(map[string]string{"w": `{"run":"` + run + `"}`})
		}
	})
}

func TestCancelReachesWorkerAndCaller(t *testing.T) {
	for _, c := range []struct {
		name   string
		change func(*compatv1.CancelTasksRequest, state.RunID)
	}{
		{"by id", func(r *compatv1.CancelTasksRequest, run state.RunID) { r.ExternalIds = []string{string(run)} }},
		{"by filter", func(r *compatv1.CancelTasksRequest, _ state.RunID) {
			r.Filter = &compatv1.TasksFilter{Since: timestamppb.New(time.Unix(0, 0)), Statuses: []string{"QUEUED", "RUNNING"}, AdditionalMetadata: []string{"who:me"}}
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				f := newFixture(t, oneTaskWorkflow("w")).withWorker("w:w")
				in := triggerRequest("w", "{}")
				in.AdditionalMetadata = new(`{"who":"me"}`)
				run := f.client.Trigger(t, in)
				a := f.stream.Next(t)
				f.stream.Started(t, a)
				other := f.trigger("w")
				b := f.stream.Next(t)
				req := &compatv1.CancelTasksRequest{}
				c.change(req, run)
				resp, err := f.client.Admin.CancelTasks(transporttest.Context(t), req)
				if err != nil || len(resp.GetCancelledTasks()) != 1 {
					t.Fatal(resp, err)
				}
				order := f.stream.Next(t)
				if order.GetActionType() != compat.ActionType_CANCEL_STEP_RUN || order.GetTaskRunExternalId() != a.GetTaskRunExternalId() ||
					order.GetRetryCount() != a.GetRetryCount() {
					t.Errorf("got order %v, want one to cancel the task", order)
				}
				text := resultsByTask(subscribe(t, f.client, run).next())["w"]
				if !strings.HasPrefix(text, "!cancelled") {
					t.Errorf("the caller got %q, want an error", text)
				}
				f.stream.Completed(t, b, "{}")
				subscribe(t, f.client, other).wantNext(map[string]string{"w": "{}"})
			})
		})
	}
}

func TestTimeoutCancelsTaskExceptOnRuby(t *testing.T) {
	for _, c := range []struct {
		language compat.SDKS
		cancels  int64
	}{{compat.SDKS_GO, 1}, {compat.SDKS_RUBY, 0}} {
		t.Run(c.language.String(), func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				f := newFixture(t, oneTaskWorkflow("w"))
				r := workerRequest("w:w")
				r.RuntimeInfo = &compat.RuntimeInfo{Language: &c.language}
				stream := f.client.Listen(t, f.client.Register(t, r))
				s := subscribe(t, f.client, f.trigger("w"))
				a := stream.Next(t)
				stream.Started(t, a)
				f.cluster.Advance(61 * time.Second)
				if text := resultsByTask(s.next())["w"]; len(text) < 2 || text[0] != '!' {
					t.Errorf("the caller got %q, want an error", text)
				}
				if c.cancels > 0 {
					if order := stream.Next(t); order.GetActionType() != compat.ActionType_CANCEL_STEP_RUN {
						t.Errorf("got order %v, want one to cancel the task", order)
					}
				}
				f.trigger("w")
				for order := stream.Next(t); order.GetActionType() != compat.ActionType_START_STEP_RUN; order = stream.Next(t) {
					if c.cancels == 0 {
						t.Errorf("a Ruby worker got order %v", order)
					}
				}
			})
		})
	}
}

// In an earlier build, a session checked its worker's tasks only when a new task was assigned to the worker. So a
// worker without a new task was not told to cancel a task that had timed out.
func TestTimeoutIsSentToIdleStream(t *testing.T) {
	for name, retries := range map[string]int32{"it fails": 0, "it is retried": 1} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				f := newFixture(t, retriedWorkflow("w", retries)).withWorker("w:w")
				a := f.assignTask()
				f.stream.Started(t, a)
				f.cluster.Advance(61 * time.Second)
				f.trigger("w") // otherwise, the test would wait forever if the node sends no cancellation
				if order := f.stream.Next(t); order.GetActionType() != compat.ActionType_CANCEL_STEP_RUN || order.GetTaskRunExternalId() != a.GetTaskRunExternalId() || order.GetRetryCount() != 0 {
					t.Errorf("got order %v after the timeout, want one to cancel the task", order)
				}
			})
		})
	}
}

func TestSubscribeToUnknownRun(t *testing.T) {
	testkit.Within(t, searchDelay, func(t *testing.T) {
		f := newFixture(t)
		s := subscribe(t, f.client, "0190d3a4-0000-7000-8000-00000000000a", "nonsense")
		for range 2 {
			e := s.next()
			text := e.GetResults()[0].GetError()
			want := map[string]string{
				"0190d3a4-0000-7000-8000-00000000000a": `workflow run "0190d3a4-0000-7000-8000-00000000000a": no such run; check the ID: finished runs are stored for a limited time`,
				"nonsense":                             `workflow run "nonsense": must be a valid UUID`,
			}[e.GetWorkflowRunId()]
			if text != want {
				t.Errorf("got %q for run %q, want %q", e.GetWorkflowRunId(), text, want)
			}
		}
	})
}

func TestRetriedParentGetsSameChild(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("parent"), oneTaskWorkflow("child")).withWorker("parent:parent", "child:child")
		parent := f.trigger("parent")
		p := f.stream.Next(t)
		spawn := triggerRequest("child", "{}")
		spawn.ParentId, spawn.ParentTaskRunExternalId, spawn.ChildIndex = new(string(parent)), new(p.GetTaskRunExternalId()), proto.Int32(4)
		child := f.client.Trigger(t, spawn)
		if again := f.client.Trigger(t, spawn); again != child {
			t.Errorf("starting the same child twice created runs %s and %s", child, again)
		}
		a := f.stream.Next(t)
		if a.GetWorkflowRunId() != string(child) || a.GetParentWorkflowRunId() != string(parent) || a.GetChildWorkflowIndex() != 4 || a.ChildWorkflowKey != nil {
			t.Errorf("got order %v", a)
		}
		spawn.ChildKey = new("key")
		if other := f.client.Trigger(t, spawn); other == child {
			t.Error("a child with a key is the same run as one without")
		}
		if b := f.stream.Next(t); b.GetChildWorkflowKey() != "key" {
			t.Errorf("got order %v", b)
		}
	})
}

// SDKs expect objects as outputs. In an earlier build, a Python child lost its whole input if a parent's output was not
// an object, and a TypeScript child got no output.
func TestParentOutputIsAdaptedToSDK(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		const list = `[1,2]`
		for _, c := range []struct {
			sdk          compat.SDKS
			output, want string
		}{
			{compat.SDKS_PYTHON, `null`, `{}`},
			{compat.SDKS_PYTHON, list, `{}`},
			{compat.SDKS_PYTHON, `{"a":1}`, `{"a":1}`},
			{compat.SDKS_TYPESCRIPT, `false`, `{}`},
			{compat.SDKS_TYPESCRIPT, `0`, `{}`},
			{compat.SDKS_TYPESCRIPT, list, list},
			{compat.SDKS_GO, `null`, `null`},
			{compat.SDKS_GO, list, list},
		} {
			f := newFixture(t, workflowWithTasks("w", "a", "b<a"))
			r := workerRequest("w:a", "w:b")
			r.RuntimeInfo = &compat.RuntimeInfo{Language: &c.sdk}
			stream := f.client.Listen(t, f.client.Register(t, r))
			f.client.Trigger(t, triggerRequest("w", `{"in":1}`))
			stream.Completed(t, stream.Next(t), c.output)
			if got := stream.Next(t).GetActionPayload(); !strings.Contains(got, `"parents":{"a":`+c.want+`}`) || !strings.Contains(got, `"input":{"in":1}`) {
				t.Errorf("an %s worker got for output %s: %s", c.sdk, c.output, got)
			}
		}
	})
}
