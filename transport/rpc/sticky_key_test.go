package rpc_test

import (
	"encoding/json"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func keyLimits(names ...string) (out []*compatv1.Concurrency) {
	for _, name := range names {
		out = append(out, &compatv1.Concurrency{
			Name: &name, IsTenantScoped: new(true), Expression: "input.chat", LimitStrategy: new(compatv1.ConcurrencyLimitStrategy_GROUP_ROUND_ROBIN),
		})
	}
	return out
}

// chatTask returns a standalone task with a key in the space "chat", as SDKs send it. The event with its name starts it.
func chatTask(name string) *compatv1.CreateWorkflowVersionRequest {
	r := oneTaskWorkflow(name)
	r.Tasks[0].Concurrency, r.EventTriggers = keyLimits("limpet.key.chat"), []string{name}
	return r
}

func jsonObject(name string, value any) string {
	b, _ := json.Marshal(map[string]any{name: value})
	return string(b)
}

// finishTask completes the next task of the worker, and returns its metadata.
func (f *fixture) finishTask() map[string]string {
	f.t.Helper()
	a := f.stream.Next(f.t)
	f.stream.Completed(f.t, a, "{}")
	return metadataOfTask(f.t, a)
}

func metadataOfTask(t *testing.T, a *compat.AssignedAction) (out map[string]string) {
	t.Helper()
	if a.AdditionalMetadata != nil {
		if err := json.Unmarshal([]byte(a.GetAdditionalMetadata()), &out); err != nil {
			t.Fatal(err)
		}
	}
	return out
}

func (f *fixture) schedule(workflow, input, metadata string) (*compat.WorkflowVersion, error) {
	return f.client.Workflows.ScheduleWorkflow(f.t.Context(), &compat.ScheduleWorkflowRequest{
		Name: workflow, Input: input, AdditionalMetadata: &metadata, Schedules: []*timestamppb.Timestamp{timestamppb.New(f.cluster.Wall().Add(time.Hour))},
	})
}

// waysToStart contains the calls that start a run of a workflow, which must also be triggered by the event with its name.
var waysToStart = map[string]func(f *fixture, workflow, input, metadata string) error{
	"trigger": func(f *fixture, workflow, input, metadata string) error {
		return secondError(f.client.Workflows.TriggerWorkflow(f.t.Context(), &compatv1.TriggerWorkflowRequest{Name: workflow, Input: input, AdditionalMetadata: &metadata}))
	},
	"bulk": func(f *fixture, workflow, input, metadata string) error {
		return secondError(f.client.Workflows.BulkTriggerWorkflow(f.t.Context(), &compat.BulkTriggerWorkflowRequest{
			Workflows: []*compatv1.TriggerWorkflowRequest{{Name: workflow, Input: input, AdditionalMetadata: &metadata}},
		}))
	},
	"run": func(f *fixture, workflow, input, metadata string) error {
		return secondError(f.client.Admin.TriggerWorkflowRun(f.t.Context(), &compatv1.TriggerWorkflowRunRequest{
			WorkflowName: workflow, Input: []byte(input), AdditionalMetadata: []byte(metadata),
		}))
	},
	"event": func(f *fixture, workflow, input, metadata string) error {
		return secondError(f.client.Events.Push(f.t.Context(), &compat.PushEventRequest{Key: workflow, Payload: input, AdditionalMetadata: &metadata}))
	},
	"schedule": func(f *fixture, workflow, input, metadata string) error {
		made, err := f.schedule(workflow, input, metadata)
		if err == nil {
			x, _ := f.cluster.View().Schedule(state.ScheduleID(made.GetScheduledWorkflows()[0].GetId()))
			f.cluster.Propose(f.t, &limpetv1.Command{Kind: &limpetv1.Command_FireSchedule{
				FireSchedule: &limpetv1.FireSchedule{ScheduleId: string(x.ID), Due: x.Due, Tick: x.Due, Metadata: x.Metadata},
			}})
		}
		return err
	},
}

func newChatFixture(t *testing.T) *fixture {
	t.Helper()
	plain := oneTaskWorkflow("plain")
	plain.EventTriggers = []string{"plain"}
	return newFixture(t, chatTask("say"), plain).withWorker("say:say", "plain:plain")
}

// The first run gets its key from the input, and the second the same key from its metadata.
func TestTaskReceivesItsStickyKeyHoweverItsRunStarts(t *testing.T) {
	for way, start := range waysToStart {
		t.Run(way, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				f := newChatFixture(t)
				for _, key := range []string{
					"17", "a/b/", " ", `","limpet.pin.fence":"9`, `\u0041\`, "<script>$(id)'%s{1}", "line\nbreak\x1b[2J\u2028", "Kö🐚", strings.Repeat("k", definition.MaxStickyKeyBytes),
				} {
					f.must(nil, start(f, "say", jsonObject("chat", key), `{"limpet.pin.state":"warm","limpet.pin.fence":"1","team":"red"}`))
					first := f.finishTask()
					f.must(nil, start(f, "plain", "{}", jsonObject(limpetv1.MetadataKey, "chat/"+key)))
					second := f.finishTask()
					fence, _ := strconv.ParseInt(first[limpetv1.MetadataPinFence], 10, 64)
					if first[limpetv1.MetadataPinKey] != key || first[limpetv1.MetadataPinState] != "cold" || fence <= 1 || first["team"] != "red" {
						t.Errorf("the first task of the key %q got %q", key, first)
					}
					if second[limpetv1.MetadataPinKey] != key || second[limpetv1.MetadataPinState] != "warm" ||
						second[limpetv1.MetadataPinFence] != first[limpetv1.MetadataPinFence] || second[limpetv1.MetadataKey] != "" {
						t.Errorf("the second task of the key %q got %q", key, second)
					}
				}
			})
		})
	}
}

func TestWholeNumberIsStickyKey(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newChatFixture(t)
		for number, want := range map[string]string{
			"0": "0", "-17": "-17", "18.0": "18", "1234567": "1234567", "9007199254740993": "9007199254740993", "123456789012345678901234": "123456789012345678901234",
		} {
			f.client.Trigger(t, triggerRequest("say", `{"chat":`+number+`}`))
			if got := f.finishTask()[limpetv1.MetadataPinKey]; got != want {
				t.Errorf("the number %s is the key %q, want %q", number, got, want)
			}
		}
	})
}

func TestRunWithoutValidStickyKeyDoesNotStart(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newChatFixture(t)
		long := strings.Repeat("k", definition.MaxStickyKeyBytes+1)
		for way, start := range waysToStart {
			for input, why := range map[string]cause.Code{
				`{}`: cause.StickyKeyBroken, `{"chat":null}`: cause.StickyKeyBroken, `{"chat":true}`: cause.StickyKeyBroken, `{"chat":1.5}`: cause.StickyKeyBroken,
				`{"chat":1e300}`: cause.StickyKeyBroken, `{"chat":[1]}`: cause.StickyKeyBroken, `{"chat":{}}`: cause.StickyKeyBroken, `{"chat":""}`: cause.StickyKeyEmpty,
				`{"chat":"a\u0000"}`: cause.StickyKeyNotText, jsonObject("chat", long): cause.StickyKeyTooLong, jsonObject("chat", strings.Repeat(long, 50)): cause.StickyKeyBroken,
			} {
				transporttest.Case(t, way+" with "+input[:min(len(input), 30)], func() {
					want := transporttest.Error{Code: codes.InvalidArgument, Cause: why, Names: []string{"input.chat"}}
					if way == "event" {
						want.Cause = cause.EventWithoutRun
					}
					transporttest.WantError(t, start(f, "say", input, ""), want)
				})
			}
			for name, values := range map[string][]any{
				limpetv1.MetadataKey:     {17, nil, "", "chat", "/17", "chat/", "a b/17", "chat/a\x00", "chat/" + long},
				limpetv1.MetadataRelease: {1, nil, "yes"},
			} {
				for _, value := range values {
					transporttest.WantError(t, start(f, "plain", "{}", jsonObject(name, value)), transporttest.Invalid("", "additional_metadata."+name))
				}
			}
		}
		f.stream.WantNothing(t)
	})
}

// putListeningWorkflow registers a workflow without a key that the event starts, and returns its action.
func (f *fixture) putListeningWorkflow(event string) string {
	r := oneTaskWorkflow("track")
	r.EventTriggers = []string{event}
	f.client.PutWorkflow(f.t, r)
	return "track:track"
}

func TestEventReportsMissingStickyKey(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newChatFixture(t)
		event := &compat.PushEventRequest{Key: "say", Payload: "{}"}
		_, err := f.client.Events.Push(t.Context(), event)
		transporttest.WantError(t, err, transporttest.Error{Code: codes.InvalidArgument, Got: "input.chat", Names: []string{`"say"`}})
		f.putListeningWorkflow("say")
		pushed, err := f.client.Events.Push(t.Context(), event)
		f.must(nil, err)
		e, _ := f.cluster.View().Event(pushed.GetEventId())
		if text := call.DescribeEventStart(f.cluster.View(), &e.Starts[0]); e.Starts[0].Cause != cause.NoStickyKey || !strings.Contains(text, "sticky key") ||
			!strings.Contains(text, `"input.chat"`) {
			t.Errorf("got %+v with the text %q", e.Starts, text)
		}
	})
}

// The Python SDK sends the metadata of the parent's task with each child. Other SDKs rely on the node.
func TestChildInheritsNoStickyKey(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newChatFixture(t)
		f.must(nil, waysToStart["trigger"](f, "plain", "{}", `{"limpet.key":"chat/17","limpet.release":"true","team":"red"}`))
		parent := f.stream.Next(t)
		for _, metadata := range []*string{nil, parent.AdditionalMetadata} {
			id := f.client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "plain", ParentTaskRunExternalId: &parent.TaskRunExternalId, AdditionalMetadata: metadata})
			if r, _ := f.cluster.View().Run(id); r.Sticky != nil || strings.Contains(string(r.Metadata), "limpet.") || f.finishTask()["team"] != "red" {
				t.Errorf("the child has the key %v and the metadata %s", r.Sticky, r.Metadata)
			}
		}
		f.client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "say", Input: `{"chat":"18"}`, ParentTaskRunExternalId: &parent.TaskRunExternalId})
		if got := f.finishTask(); got[limpetv1.MetadataPinKey] != "18" {
			t.Errorf("a child with its own key got %q", got)
		}
		f.stream.Completed(t, parent, "{}")
		view := f.cluster.View()
		if view.HasStickyKey(state.NewKeyID(f.cluster.Tenant, "chat", "17")) || !view.HasStickyKey(state.NewKeyID(f.cluster.Tenant, "chat", "18")) {
			t.Error("limpet.release must free the key of the parent, and no other")
		}
	})
}

func TestStickyKeyMetadataWithoutEffectCausesWarning(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newChatFixture(t)
		for _, c := range []struct{ workflow, metadata, want string }{
			{"plain", `{"limpet.release":"true"}`, `"limpet.release"`},
			{"plain", `{"limpet_key":"chat/1"}`, "limpet.key?"},
			{"say", `{"limpet.release":true,"limpet.on_lost":"fail"}`, ""},
			{"plain", `{"limpet.key":"chat/1","limpet.release":"false","limpet.on_lost":"fail"}`, ""},
		} {
			const input = `{"chat":"1"}`
			wantWarning(t, "trigger with "+c.metadata, warningsOf(t, f.client, compat.WorkflowService_TriggerWorkflow_FullMethodName,
				&compatv1.TriggerWorkflowRequest{Name: c.workflow, Input: input, AdditionalMetadata: &c.metadata}), c.want)
			wantWarning(t, "event with "+c.metadata, warningsOf(t, f.client, compat.EventsService_Push_FullMethodName,
				&compat.PushEventRequest{Key: c.workflow, Payload: input, AdditionalMetadata: &c.metadata}), c.want)
		}
	})
}

func TestMetadataCannotContradictTheKeyOfAWorkflow(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newChatFixture(t)
		for way, start := range waysToStart {
			for key, differs := range map[string]bool{"chat/1": false, "chat/2": true, "other/1": true} {
				var want transporttest.Error
				if differs && way != "event" { // the key of an event can be meant for another workflow
					want = transporttest.Error{Code: codes.InvalidArgument, Names: []string{"limpet.key", key, "chat/1"}}
				}
				transporttest.WantError(t, start(f, "say", `{"chat":"1"}`, jsonObject("limpet.key", key)), want)
			}
		}
	})
}

func TestDeclarationOfStickyKey(t *testing.T) {
	const name = "limpet.key.chat"
	type workflow = compatv1.CreateWorkflowVersionRequest
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t)
		whole, repeated, commented := workflowWithTasks("whole", "a", "b<a"), chatTask("repeated"), chatTask("commented")
		whole.ConcurrencyArr, repeated.Concurrency = keyLimits(name), keyLimits(name)[0]
		commented.Tasks[0].Concurrency[0].Expression += " // the conversation"
		for _, r := range []*workflow{chatTask("alone"), whole, repeated, commented} {
			f.client.PutWorkflow(t, r)
			view := f.cluster.View()
			w, _ := view.Workflow(f.cluster.Tenant, r.GetName())
			v := view.MustVersion(w.Latest)
			if v.KeySpace != "chat" || !strings.HasPrefix(v.KeyExpression, "input.chat") || len(v.Limits) != 1 || len(v.Shared()) != 1 || len(view.Unserved(v)) > 0 {
				t.Errorf("%s has the space %q, the expression %q, and the limits %+v", v.Name, v.KeySpace, v.KeyExpression, v.Shared())
			}
		}
		for _, c := range []struct {
			field  string
			change func(*workflow)
		}{
			{"tasks[0].concurrency[0]", func(r *workflow) { r.Tasks = append(r.Tasks, oneTaskWorkflow("b").GetTasks()...) }},
			{"tasks[0].concurrency[0]", func(r *workflow) { r.Tasks[0].Concurrency[0].IsTenantScoped = nil }},
			{"tasks[0].concurrency[0]", func(r *workflow) { r.Tasks[0].Concurrency = keyLimits("limpet.key.") }},
			{"tasks[0].concurrency[0]", func(r *workflow) { r.Tasks[0].Concurrency = keyLimits("limpet.key.a/b") }},
			{"tasks[0].concurrency[0]", func(r *workflow) { r.Tasks[0].Batch = &compatv1.TaskBatchConfig{BatchMaxSize: 2} }},
			{"tasks[0].concurrency[0]", func(r *workflow) { r.ConcurrencyArr = keyLimits("limpet.key.user") }},
			{"tasks[0].concurrency[1]", func(r *workflow) { r.Tasks[0].Concurrency = keyLimits(name, name) }},
			{"on_failure_task.concurrency[0]", func(r *workflow) { r.OnFailureTask = chatTask("b").GetTasks()[0] }},
		} {
			r := chatTask("wrong")
			c.change(r)
			transporttest.WantError(t, secondError(f.client.Admin.PutWorkflow(t.Context(), r)), transporttest.Invalid(c.field+".name", "limpet.key."))
		}
	})
}

// A workflow with a key must not keep an event from starting other workflows.
func TestEventStartsWorkflowsWithoutStickyKeyDuringUpgrade(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		plain := oneTaskWorkflow("plain")
		plain.EventTriggers = []string{"say"}
		f := newFixtureWith(t, transporttest.Config{Level: int32(feature.StickyKeys.Level() - 1)}, chatTask("say"), plain)
		pushed, err := f.client.Events.Push(t.Context(), &compat.PushEventRequest{Key: "say", Payload: `{"chat":"1"}`})
		f.must(nil, err)
		e, _ := f.cluster.View().Event(pushed.GetEventId())
		for _, want := range []cause.Start{cause.Started, cause.Unserved} {
			if !slices.ContainsFunc(e.Starts, func(x state.EventStart) bool { return x.Cause == want }) {
				t.Errorf("got %+v, want the outcome %s", e.Starts, want)
			}
		}
		wantWarning(t, "label", warningsOf(t, f.client, compat.Dispatcher_Register_FullMethodName, workerWithKeyLabel("free=unknown")), "limpet.key.chat")
	})
}

func workerWithKeyLabel(text string) *compat.WorkerRegisterRequest {
	r := workerRequest("say:say", "forget:forget")
	r.Labels = map[string]*compat.WorkerLabels{"limpet.key.chat": {StrValue: &text}}
	return r
}

func TestLabelMustNameUsableFreeWorkflow(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, chatTask("say"), oneTaskWorkflow("forget"), oneTaskWorkflow("elsewhere"))
		good := workerWithKeyLabel("max=2 free=forget")
		wantWarning(t, "label", warningsOf(t, f.client, compat.Dispatcher_Register_FullMethodName, good), "")
		id := string(f.client.Register(t, good))
		for text, want := range map[string]transporttest.Error{
			"idle=1m":        {},
			"free=forget":    {},
			"free=unknown":   transporttest.Invalid("labels.limpet.key.chat.free", "unknown"),
			"free=elsewhere": transporttest.Invalid("labels.limpet.key.chat.free", "elsewhere"),
			"free=say":       transporttest.Invalid("labels.limpet.key.chat.free", "say"),
			"max=0":          transporttest.Invalid("labels.limpet.key.chat", "max=0"),
		} {
			r := workerWithKeyLabel(text)
			transporttest.WantError(t, secondError(f.client.Dispatcher.Register(t.Context(), r)), want)
			transporttest.WantError(t, secondError(f.client.Dispatcher.UpsertWorkerLabels(t.Context(), &compat.UpsertWorkerLabelsRequest{WorkerId: id, Labels: r.GetLabels()})), want)
		}
	})
}

// putAsOldNode registers a standalone task in the way of an older release, which leaves the limit of the key on the task.
func (f *fixture) putAsOldNode(name string) {
	f.t.Helper()
	d, _ := proto.Marshal(&limpetv1.WorkflowDefinition{Name: name, Tasks: []*limpetv1.TaskDefinition{{
		Name: name, Action: name + ":" + name, Concurrency: []*limpetv1.Concurrency{{
			Name: "limpet.key.chat", TenantScoped: true, Expression: "input.chat", MaxRuns: 1, Strategy: int32(definition.GroupRoundRobin),
		}},
	}}})
	res := f.cluster.Propose(f.t, &limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
		TenantId: string(f.cluster.Tenant), WorkflowId: uuid.NewString(), VersionId: uuid.NewString(), Definition: d,
	}}})
	if res.Refusal != nil {
		f.t.Fatal(res.Refusal)
	}
}

func TestTasksFromOldNodeGetTheirKeyOneByOne(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t)
		f.putAsOldNode("say")
		f.putAsOldNode("hear")
		f.withWorker("say:say", "hear:hear")
		f.client.PutWorkflow(t, chatTask("say"))
		f.client.Trigger(t, triggerRequest("hear", `{"chat":"1"}`))
		plain := f.stream.Next(t)
		f.client.Trigger(t, triggerRequest("say", `{"chat":"1"}`))
		f.stream.WantNothing(t) // both forms share the limit
		f.stream.Completed(t, plain, "{}")
		first := f.finishTask()
		f.client.PutWorkflow(t, chatTask("hear"))
		f.client.Trigger(t, triggerRequest("hear", `{"chat":"1"}`))
		if second := f.finishTask(); first[limpetv1.MetadataPinState] != "cold" || second[limpetv1.MetadataPinState] != "warm" {
			t.Errorf("the tasks got %q and %q", first, second)
		}
	})
}
