package session_test

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/uuid"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/testing/protocmp"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/session"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// reportAttemptEnd reports the end of an attempt. The text is an output, or "!" and an error.
func (b *testNode) reportAttemptEnd(a *compat.AssignedAction, text string) {
	b.t.Helper()
	if why, bad := strings.CutPrefix(text, "!"); bad {
		b.propose(&limpetv1.Command{Kind: &limpetv1.Command_ReportFailed{ReportFailed: &limpetv1.ReportFailed{
			TenantId: b.tenant(), TaskRunId: a.GetTaskRunExternalId(), Attempt: a.GetRetryCount(), Error: why,
		}}})
		return
	}
	b.propose(&limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{
		TenantId: b.tenant(), TaskRunId: a.GetTaskRunExternalId(), Attempt: a.GetRetryCount(), Output: []byte(text),
	}}})
}

func (b *testNode) pushEvent(key, payload string) string {
	b.t.Helper()
	id := uuid.NewString()
	b.propose(&limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{
		TenantId: b.tenant(), Events: []*limpetv1.Event{{Id: id, Key: key, Payload: []byte(payload)}},
	}}})
	return id
}

// A task must get its input, the outputs of its parents, events and errors byte for byte, because decoding and encoding
// them would change large numbers.
func TestTaskPayload(t *testing.T) {
	task := func(name string, parents ...string) *limpetv1.TaskDefinition {
		return &limpetv1.TaskDefinition{Name: name, Action: "w:w", Parents: parents}
	}
	skips, told, last := task("s", "a"), task("t"), task("last", "a", "s")
	skips.Conditions = []*limpetv1.Condition{{
		Kind: limpetv1.ConditionKind_CONDITION_KIND_PARENT, Action: limpetv1.ConditionAction_CONDITION_ACTION_SKIP, Parent: "a", Expression: "true",
	}}
	for _, key := range []string{"go", "go", "stop"} {
		told.Conditions = append(told.Conditions, &limpetv1.Condition{Kind: limpetv1.ConditionKind_CONDITION_KIND_EVENT, EventKey: key, Key: key, Group: "any"})
	}
	words, object := task("a"), task("a")
	words.UserData, object.UserData = `fast "and" good`, `{"fast":true}`
	const head, noParents = `{"input":{},"triggered_by":"manual","parents":{`, `},"triggers":{"filter_payload":null`
	const tail = `},"user_data":null,"overrides":null`
	for _, c := range []struct {
		name  string
		def   *limpetv1.WorkflowDefinition
		input string
		do    func(b *testNode, s *stream)
		want  string
	}{
		{"an input", &limpetv1.WorkflowDefinition{Tasks: []*limpetv1.TaskDefinition{task("a")}}, `{"n": 12345678901234567890}`, nil, strings.Replace(head, "{}", `{"n": 12345678901234567890}`, 1) + noParents + tail + "}"},
		{"no input", &limpetv1.WorkflowDefinition{Tasks: []*limpetv1.TaskDefinition{task("a")}}, "", nil, head + noParents + tail + "}"},
		{"user data in JSON", &limpetv1.WorkflowDefinition{Tasks: []*limpetv1.TaskDefinition{object}}, "", nil, head + noParents + `},"user_data":{"fast":true},"overrides":null}`},
		{"user data as text", &limpetv1.WorkflowDefinition{Tasks: []*limpetv1.TaskDefinition{words}}, "", nil, head + noParents + `},"user_data":"fast \"and\" good","overrides":null}`},
		{
			"parents, one of them skipped", &limpetv1.WorkflowDefinition{Tasks: []*limpetv1.TaskDefinition{task("a"), skips, last}}, "",
			func(b *testNode, s *stream) { b.reportAttemptEnd(s.next(), `{"n": 1.0}`) }, head + `"a":{"n": 1.0},"s":{"skipped":true}` + noParents + tail + "}",
		},
		{
			"events", &limpetv1.WorkflowDefinition{Tasks: []*limpetv1.TaskDefinition{told}}, "",
			func(b *testNode, _ *stream) { b.pushEvent("go", `{"at": 1e3}`) }, head + noParents + `,"go":{"at": 1e3}` + tail + "}",
		},
		{
			"errors of failed tasks", &limpetv1.WorkflowDefinition{Tasks: []*limpetv1.TaskDefinition{task("a"), task("b", "a")}, OnFailure: task("f")}, "",
			func(b *testNode, s *stream) {
				b.reportAttemptEnd(s.next(), `{}`)
				b.reportAttemptEnd(s.next(), `!no "paper"`)
			}, head + noParents + tail + `,"step_run_errors":{"b":"no \"paper\""}}`,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				b := newTestNode(t, session.Config{})
				s := b.listen(b.registerWorker(&limpetv1.RegisterWorker{Sdk: "GO"}))
				def := proto.CloneOf(c.def)
				def.Name = "x"
				b.putWorkflow(def)
				b.startRunWith("a", &limpetv1.RunSpec{Workflow: "x", Input: []byte(c.input)})
				if c.do != nil {
					c.do(b, s)
				}
				if got := s.next().GetActionPayload(); got != c.want {
					t.Errorf("got payload\n%s, want\n%s", got, c.want)
				}
			})
		})
	}
}

// If several filters select an event, it starts a run for each of them, with the payload of that filter.
func TestTaskGetsFilterPayload(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestNode(t, session.Config{})
		s := b.listen(b.registerWorker(&limpetv1.RegisterWorker{}))
		b.putWorkflow(&limpetv1.WorkflowDefinition{
			Name: "heard", EventTriggers: []string{"go"}, Tasks: []*limpetv1.TaskDefinition{{Name: "h", Action: "w:w"}},
			DefaultFilters: []*limpetv1.DefaultFilter{
				{Scope: "eu", Expression: "input.n > payload.least", Payload: []byte(`{"least": 1}`)},
				{Scope: "eu", Expression: "input.n > 1"},
				{Scope: "eu", Expression: "input.n > 2"},
			},
		})
		b.propose(&limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{
			TenantId: b.tenant(), Events: []*limpetv1.Event{{Id: uuid.NewString(), Key: "go", Scope: "eu", Payload: []byte(`{"n":2}`)}},
		}}})
		got := map[string]bool{}
		for range 2 {
			_, rest, _ := strings.Cut(s.next().GetActionPayload(), `"triggers":`)
			triggers, _, _ := strings.Cut(rest, `,"user_data"`)
			got[triggers] = true
		}
		if !got[`{"filter_payload":{"least": 1}}`] || !got[`{"filter_payload":{}}`] || b.cluster.View().Counts().Runs != 2 {
			t.Errorf("got triggers %v", got)
		}
	})
}

// The message that starts a task contains the origin of its run: a caller, an event or a parent.
func TestStartMessageContainsOriginOfRun(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestNode(t, session.Config{})
		s := b.listen(b.registerWorker(&limpetv1.RegisterWorker{}))
		b.putWorkflow(&limpetv1.WorkflowDefinition{Name: "heard", EventTriggers: []string{"order:made"}, Tasks: []*limpetv1.TaskDefinition{{Name: "h", Action: "w:w"}}})
		b.startRunWith("parent", &limpetv1.RunSpec{Workflow: "w", Metadata: []byte("{}"), Priority: 3})
		parent := s.next()
		child := func(name string, spec *limpetv1.RunSpec) *compat.AssignedAction {
			spec.Workflow, spec.ParentRunId, spec.ParentTaskRunId = "w", b.runs["parent"], parent.GetTaskRunExternalId()
			b.startRunWith(name, spec)
			return s.next()
		}
		id := uuid.NewString()
		event := b.pushEvent("order:made", `{}`)
		of := func(change func(*compat.AssignedAction)) *compat.AssignedAction {
			a := &compat.AssignedAction{TenantId: b.tenant(), ActionType: compat.ActionType_START_STEP_RUN, JobName: "w", TaskName: "w", ActionId: "w:w", Priority: 1}
			change(a)
			return a
		}
		ofParent := func(index int32, key *string, metadata *string) *compat.AssignedAction {
			return of(func(a *compat.AssignedAction) {
				a.ParentWorkflowRunId, a.ChildWorkflowIndex, a.ChildWorkflowKey, a.AdditionalMetadata = new(b.runs["parent"]), new(index), key, metadata
			})
		}
		for _, c := range []struct {
			name      string
			got, want *compat.AssignedAction
		}{
			{"a caller", parent, of(func(a *compat.AssignedAction) { a.Priority = 3 })},
			{"an event", s.next(), of(func(a *compat.AssignedAction) {
				a.JobName, a.TaskName = "h", "h"
				a.TriggeringEventExternalId, a.TriggeringEventKey = new(event), new("order:made")
			})},
			{"a parent, by a key", child("key", &limpetv1.RunSpec{ChildKey: "left", ChildIndex: 3, Metadata: []byte(`{"by":"me"}`)}), ofParent(3, new("left"), new(`{"by":"me"}`))},
			{"a parent, by a number", child("number", &limpetv1.RunSpec{ChildIndex: 4}), ofParent(4, nil, nil)},
			{"a parent, without a name", child("none", &limpetv1.RunSpec{RunId: id, ChildKey: id}), ofParent(0, nil, nil)},
		} {
			run, _ := b.cluster.View().Run(state.RunID(c.got.GetWorkflowRunId()))
			if run == nil {
				t.Fatalf("%s: got order %v, want one of a known run", c.name, c.got)
			}
			w := c.want
			w.WorkflowRunId, w.TaskId, w.TaskRunExternalId = string(run.ID), string(run.Tasks[0]), string(run.Tasks[0])
			w.WorkflowId, w.WorkflowVersionId = new(string(run.Workflow)), new(string(run.Version))
			w.TaskInsertedAt = timestamppb.New(time.Unix(0, run.CreatedWall))
			if diff := cmp.Diff(w, c.got, protocmp.Transform(), protocmp.IgnoreFields(w, "job_id", "job_run_id", "action_payload")); diff != "" {
				t.Errorf("%s: %s", c.name, diff)
			}
			if proof := c.got.GetJobId(); proof == "" || proof == w.GetTaskRunExternalId() || c.got.GetJobRunId() != proof {
				t.Errorf("%s: got proofs %q and %q, want equal ones that differ from the task run id", c.name, proof, c.got.GetJobRunId())
			}
		}
		b.cancelRun("key")
		a := s.next()
		if a.GetJobId() != a.GetTaskRunExternalId() || a.GetActionPayload() != "" || a.GetChildWorkflowKey() != "left" {
			t.Errorf("got order %v, want one to cancel the child", a)
		}
	})
}

// If the node sent a task that is too large for a message, the worker's stream would break each time.
func TestTooLargeTaskFails(t *testing.T) {
	input := `{"x":"` + strings.Repeat("x", 2000) + `"}`
	give := func(t *testing.T, limit int, backend *failingNode) (*testNode, *stream) {
		t.Helper()
		cfg := session.Config{MaxMessage: limit}
		if backend != nil {
			cfg.Backend = backend
		}
		b := newTestNode(t, cfg)
		s := b.listen(b.registerWorker(&limpetv1.RegisterWorker{}))
		b.startRunWith("a", &limpetv1.RunSpec{Workflow: "w", Input: []byte(input)})
		return b, s
	}
	size := 0
	testkit.AtOnce(t, func(t *testing.T) {
		_, s := give(t, 0, nil)
		size = proto.Size(s.next())
	})
	for limit, fits := range map[int]bool{size: true, size - 1: false, len(input): false, len(input) - 1: false} {
		testkit.AtOnce(t, func(t *testing.T) {
			b, s := give(t, limit, nil)
			if a := s.next(); (a != nil) != fits {
				t.Errorf("with an order of %d bytes and a limit of %d, the worker got %v", size, limit, a)
			}
			task := b.firstTask("a")
			if failed := task.Status == state.Failed && strings.Contains(task.Error, strconv.Itoa(limit)); failed == fits || b.metric("limpet_oversized_total")+b.metric("limpet_dispatched_total") != 1 {
				t.Errorf("with a limit of %d, the task run is %s: %s", limit, task.Status, task.Error)
			}
			b.startRun("b", "w") // the stream must still be open, and the worker gets the next task
			s.wantMessages("start b 0")
		})
	}
	testkit.AtOnce(t, func(t *testing.T) { // if the cluster can't store that the task has failed, the stream ends, so that the next stream tries again
		_, s := give(t, len(input), &failingNode{maxFailures: 1, shouldFail: func(c fsm.Command) bool { return c.GetReportFailed() != nil }})
		transporttest.WantError(t, s.endError(), transporttest.Unavailable(errNoQuorum))
	})
}

// Older versions accepted texts that are not valid UTF-8. Such texts can't be sent.
func TestTaskWithInvalidUTF8Fails(t *testing.T) {
	for what, spec := range map[string]*limpetv1.RunSpec{
		"input": {Input: []byte("{\"n\":\"J\xfcrg\"}")}, "metadata": {Input: []byte("{}"), Metadata: []byte("{\"n\":\"J\xfcrg\"}")},
	} {
		testkit.AtOnce(t, func(t *testing.T) {
			b := newTestNode(t, session.Config{})
			s := b.listen(b.registerWorker(&limpetv1.RegisterWorker{}))
			spec.Workflow = "again"
			b.startRunWith("a", spec)
			s.wantMessages()
			if task := b.firstTask("a"); task.Status != state.Failed || !strings.Contains(task.Error, what) || task.Attempt != 0 {
				t.Errorf("the task run is %s at attempt %d: %s", task.Status, task.Attempt, task.Error)
			}
		})
	}
}
