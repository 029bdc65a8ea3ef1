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
	"github.com/limpet-dev/limpet/internal/testkit"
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
				if err != nil || version.GetVersion() != "v0.80.0" {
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
				in.AdditionalMetadata, in.Priority = textPointer(`{"who":"me"}`), proto.Int32(3)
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
		cluster := transporttest.New(t, transporttest.Config{})
		client := cluster.Nodes[0].Client(t)
		client.PutWorkflow(t, workflowWithTasks("sum", "a", "b", "c<a,b"))
		stream := client.Listen(t, client.Register(t, workerRequest("sum:a", "sum:b", "sum:c")))
		run := client.Trigger(t, triggerRequest("sum", ""))
		s := subscribe(t, client, run)
		for range 2 {
			a := stream.Next(t)
			if a.AdditionalMetadata != nil {
				t.Errorf("got metadata %q in the order, want none", a.GetAdditionalMetadata())
			}
			stream.Started(t, a)
			stream.Completed(t, a, `{"from":"`+a.GetTaskName()+`"}`)
		}
		c := stream.Next(t)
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
		stream.Completed(t, c, `{"sum":3}`)
		want := map[string]string{"a": `{"from":"a"}`, "b": `{"from":"b"}`, "c": `{"sum":3}`}
		if diff := cmp.Diff(want, resultsByTask(s.next())); diff != "" {
			t.Error(diff)
		}
	})
}

func TestRepeatedAndReorderedReports(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster := transporttest.New(t, transporttest.Config{})
		client := cluster.Nodes[0].Client(t)
		client.PutWorkflow(t, oneTaskWorkflow("w"))
		stream := client.Listen(t, client.Register(t, workerRequest("w:w")))
		run := client.Trigger(t, triggerRequest("w", "{}"))
		a := stream.Next(t)
		stream.Report(t, a, compat.StepActionEventType_STEP_EVENT_TYPE_ACKNOWLEDGED, "")
		stream.Completed(t, a, `{"n":1}`)
		stream.Started(t, a)
		stream.Completed(t, a, `{"n":1}`)
		stream.Failed(t, a, "too late")
		s := subscribe(t, client, run, run)
		if diff := cmp.Diff(map[string]string{"w": `{"n":1}`}, resultsByTask(s.next())); diff != "" {
			t.Error(diff)
		}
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
		cluster := transporttest.New(t, transporttest.Config{})
		node := cluster.Nodes[0]
		client := node.Client(t)
		w := oneTaskWorkflow("w")
		w.Tasks[0].Retries = 1
		client.PutWorkflow(t, w)
		stream := client.Listen(t, client.Register(t, workerRequest("w:w")))
		run := client.Trigger(t, triggerRequest("w", "{}"))
		first := stream.Next(t)
		stream.Started(t, first)
		stream.Failed(t, first, "again")
		second := stream.Next(t)
		if second.GetRetryCount() <= first.GetRetryCount() {
			t.Errorf("the second attempt has number %d, want a higher one than the first", second.GetRetryCount())
		}
		stream.Completed(t, first, `{"zombie":true}`)
		if n := transporttest.MetricValue(t, node.Metrics, "limpet_fenced_reports_total"); n != 1 {
			t.Errorf("got %v fenced reports in the metric, want 1", n)
		}
		stream.Completed(t, second, `{"n":2}`)
		if diff := cmp.Diff(map[string]string{"w": `{"n":2}`}, resultsByTask(subscribe(t, client, run).next())); diff != "" {
			t.Error(diff)
		}
	})
}

func TestErrorReachesCallerAndOnFailureTask(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster := transporttest.New(t, transporttest.Config{})
		client := cluster.Nodes[0].Client(t)
		w := oneTaskWorkflow("w")
		w.OnFailureTask = &compatv1.CreateTaskOpts{ReadableId: "on_failure", Action: "w:on_failure"}
		client.PutWorkflow(t, w)
		stream := client.Listen(t, client.Register(t, workerRequest("w:w", "w:on_failure")))
		s := subscribe(t, client, client.Trigger(t, triggerRequest("w", "{}")))
		const text = `{"message":"no \"luck\"","stack":""}`
		stream.Failed(t, stream.Next(t), text)
		a := stream.Next(t)
		var payload struct {
			Errors map[string]string `json:"step_run_errors"`
		}
		if err := json.Unmarshal([]byte(a.GetActionPayload()), &payload); err != nil {
			t.Fatal(err)
		}
		if a.GetTaskName() != "on_failure" || payload.Errors["w"] != text {
			t.Errorf("task %s got payload %s", a.GetTaskName(), a.GetActionPayload())
		}
		stream.Completed(t, a, "{}")
		if diff := cmp.Diff(map[string]string{"w": "!" + text, "on_failure": "{}"}, resultsByTask(s.next())); diff != "" {
			t.Error(diff)
		}
	})
}

func TestSkippedOnFailureTaskHasNoResult(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster := transporttest.New(t, transporttest.Config{})
		client := cluster.Nodes[0].Client(t)
		w := oneTaskWorkflow("w")
		w.OnFailureTask = &compatv1.CreateTaskOpts{ReadableId: "on_failure", Action: "w:on_failure"}
		client.PutWorkflow(t, w)
		stream := client.Listen(t, client.Register(t, workerRequest("w:w", "w:on_failure")))
		s := subscribe(t, client, client.Trigger(t, triggerRequest("w", "{}")))
		stream.Completed(t, stream.Next(t), "")
		if diff := cmp.Diff(map[string]string{"w": "{}"}, resultsByTask(s.next())); diff != "" {
			t.Error(diff)
		}
	})
}

func TestInvalidOutputFailsTask(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster := transporttest.New(t, transporttest.Config{})
		client := cluster.Nodes[0].Client(t)
		client.PutWorkflow(t, oneTaskWorkflow("w"))
		stream := client.Listen(t, client.Register(t, workerRequest("w:w")))
		s := subscribe(t, client, client.Trigger(t, triggerRequest("w", "{}")))
		stream.Completed(t, stream.Next(t), `{"n":`)
		const want = `!the task completed, but its output cannot be used: output "{\"n\":": must be valid JSON: unexpected end of JSON input at byte 5`
		if diff := cmp.Diff(map[string]string{"w": want}, resultsByTask(s.next())); diff != "" {
			t.Error(diff)
		}
	})
}

func TestBatchReport(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster := transporttest.New(t, transporttest.Config{})
		client := cluster.Nodes[0].Client(t)
		client.PutWorkflow(t, oneTaskWorkflow("w"))
		id := client.Register(t, workerRequest("w:w"))
		stream := client.Listen(t, id)
		resp, err := client.Workflows.BulkTriggerWorkflow(transporttest.Context(t), &compat.BulkTriggerWorkflowRequest{
			Workflows: []*compatv1.TriggerWorkflowRequest{triggerRequest("w", `{"n":0}`), triggerRequest("w", `{"n":1}`)},
		})
		if err != nil || len(resp.GetWorkflowRunIds()) != 2 {
			t.Fatal(resp, err)
		}
		batch := &compat.BatchActionEvent{WorkerId: string(id)}
		var orders []string
		for range 2 {
			a := stream.Next(t)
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
			if _, err := client.Dispatcher.SendBatchActionEvent(transporttest.Context(t), batch); err != nil {
				t.Fatal(err)
			}
			want := map[bool]state.Status{true: state.Running, false: state.Completed}[kind == compat.StepActionEventType_STEP_EVENT_TYPE_STARTED]
			for _, item := range batch.GetItems() {
				if got, _ := cluster.View().TaskRun(state.TaskRunID(item.GetTaskRunExternalId())); got.Status != want {
					t.Errorf("after %s, a task run is %s, want %s", kind, got.Status, want)
				}
			}
		}
		batch.Items[1].TaskRunExternalId = "00000000-0000-7000-8000-000000000000"
		if _, err := client.Dispatcher.SendBatchActionEvent(transporttest.Context(t), batch); status.Code(err) != codes.InvalidArgument {
			t.Errorf("reporting on an unknown task run returned %v", err)
		}
		for i, run := range resp.GetWorkflowRunIds() {
			r, _ := cluster.View().Run(state.RunID(run))
			if string(r.Input) != []string{`{"n":0}`, `{"n":1}`}[i] {
				t.Errorf("run %d has input %s", i, r.Input)
			}
			if diff := cmp.Diff(map[string]string{"w": `{"run":"` + run + `"}`}, resultsByTask(subscribe(t, client, state.RunID(run)).next())); diff != "" {
				t.Error(diff)
			}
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
				cluster := transporttest.New(t, transporttest.Config{})
				client := cluster.Nodes[0].Client(t)
				client.PutWorkflow(t, oneTaskWorkflow("w"))
				stream := client.Listen(t, client.Register(t, workerRequest("w:w")))
				in := triggerRequest("w", "{}")
				in.AdditionalMetadata = textPointer(`{"who":"me"}`)
				run := client.Trigger(t, in)
				a := stream.Next(t)
				stream.Started(t, a)
				other := client.Trigger(t, triggerRequest("w", "{}"))
				b := stream.Next(t)
				req := &compatv1.CancelTasksRequest{}
				c.change(req, run)
				resp, err := client.Admin.CancelTasks(transporttest.Context(t), req)
				if err != nil || len(resp.GetCancelledTasks()) != 1 {
					t.Fatal(resp, err)
				}
				order := stream.Next(t)
				if order.GetActionType() != compat.ActionType_CANCEL_STEP_RUN || order.GetTaskRunExternalId() != a.GetTaskRunExternalId() ||
					order.GetRetryCount() != a.GetRetryCount() {
					t.Errorf("got order %v, want one to cancel the task", order)
				}
				text := resultsByTask(subscribe(t, client, run).next())["w"]
				if text != "!" {
					t.Errorf("the caller got %q, want an empty error", text)
				}
				stream.Completed(t, b, "{}")
				if diff := cmp.Diff(map[string]string{"w": "{}"}, resultsByTask(subscribe(t, client, other).next())); diff != "" {
					t.Error(diff)
				}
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
				cluster := transporttest.New(t, transporttest.Config{})
				client := cluster.Nodes[0].Client(t)
				client.PutWorkflow(t, oneTaskWorkflow("w"))
				r := workerRequest("w:w")
				r.RuntimeInfo = &compat.RuntimeInfo{Language: &c.language}
				stream := client.Listen(t, client.Register(t, r))
				s := subscribe(t, client, client.Trigger(t, triggerRequest("w", "{}")))
				a := stream.Next(t)
				stream.Started(t, a)
				cluster.Advance(61 * time.Second)
				if text := resultsByTask(s.next())["w"]; len(text) < 2 || text[0] != '!' {
					t.Errorf("the caller got %q, want an error", text)
				}
				if c.cancels > 0 {
					if order := stream.Next(t); order.GetActionType() != compat.ActionType_CANCEL_STEP_RUN {
						t.Errorf("got order %v, want one to cancel the task", order)
					}
				}
				client.Trigger(t, triggerRequest("w", "{}"))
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
				cluster := transporttest.New(t, transporttest.Config{})
				client := cluster.Nodes[0].Client(t)
				w := oneTaskWorkflow("w")
				w.Tasks[0].Retries = retries
				client.PutWorkflow(t, w)
				stream := client.Listen(t, client.Register(t, workerRequest("w:w")))
				client.Trigger(t, triggerRequest("w", "{}"))
				a := stream.Next(t)
				stream.Started(t, a)
				cluster.Advance(61 * time.Second)
				client.Trigger(t, triggerRequest("w", "{}")) // otherwise, the test would wait forever if the node sends no cancellation
				if order := stream.Next(t); order.GetActionType() != compat.ActionType_CANCEL_STEP_RUN || order.GetTaskRunExternalId() != a.GetTaskRunExternalId() || order.GetRetryCount() != 0 {
					t.Errorf("got order %v after the timeout, want one to cancel the task", order)
				}
			})
		})
	}
}

func TestSubscribeToUnknownRun(t *testing.T) {
	testkit.Within(t, searchDelay, func(t *testing.T) {
		cluster := transporttest.New(t, transporttest.Config{})
		client := cluster.Nodes[0].Client(t)
		s := subscribe(t, client, "0190d3a4-0000-7000-8000-00000000000a", "nonsense")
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
		cluster := transporttest.New(t, transporttest.Config{})
		client := cluster.Nodes[0].Client(t)
		client.PutWorkflow(t, oneTaskWorkflow("parent"))
		client.PutWorkflow(t, oneTaskWorkflow("child"))
		stream := client.Listen(t, client.Register(t, workerRequest("parent:parent", "child:child")))
		parent := client.Trigger(t, triggerRequest("parent", "{}"))
		p := stream.Next(t)
		spawn := triggerRequest("child", "{}")
		spawn.ParentId, spawn.ParentTaskRunExternalId, spawn.ChildIndex = textPointer(string(parent)), textPointer(p.GetTaskRunExternalId()), proto.Int32(4)
		child := client.Trigger(t, spawn)
		if again := client.Trigger(t, spawn); again != child {
			t.Errorf("starting the same child twice created runs %s and %s", child, again)
		}
		a := stream.Next(t)
		if a.GetWorkflowRunId() != string(child) || a.GetParentWorkflowRunId() != string(parent) || a.GetChildWorkflowIndex() != 4 || a.ChildWorkflowKey != nil {
			t.Errorf("got order %v", a)
		}
		spawn.ChildKey = textPointer("key")
		if other := client.Trigger(t, spawn); other == child {
			t.Error("a child with a key is the same run as one without")
		}
		if b := stream.Next(t); b.GetChildWorkflowKey() != "key" {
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
			cluster := transporttest.New(t, transporttest.Config{})
			client := cluster.Nodes[0].Client(t)
			client.PutWorkflow(t, workflowWithTasks("w", "a", "b<a"))
			r := workerRequest("w:a", "w:b")
			r.RuntimeInfo = &compat.RuntimeInfo{Language: &c.sdk}
			stream := client.Listen(t, client.Register(t, r))
			client.Trigger(t, triggerRequest("w", `{"in":1}`))
			stream.Completed(t, stream.Next(t), c.output)
			if got := stream.Next(t).GetActionPayload(); !strings.Contains(got, `"parents":{"a":`+c.want+`}`) || !strings.Contains(got, `"input":{"in":1}`) {
				t.Errorf("an %s worker got for output %s: %s", c.sdk, c.output, got)
			}
		}
	})
}
