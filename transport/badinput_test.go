package transport_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/testtools/badinput"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/scheduler/explain"
	"github.com/limpet-dev/limpet/transport/admin"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/grpcserver"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// tenantEnv is a test cluster, with connections that send valid and invalid calls of one tenant. Two workers belong to
// the tenant: the witness must continue to work whatever the callers send, and the victim is the worker that the calls
// can change.
type tenantEnv struct {
	t                   testing.TB
	cluster             *transporttest.Cluster
	node                *transporttest.Node
	rawConn             *grpc.ClientConn // sends encoded messages, with the token of an admin
	rawConnWithoutToken *grpc.ClientConn // sends encoded messages without a token
	admin               limpetv1.AdminClient
	client              *transporttest.Client
	victimWorkerID      string // id of a worker that calls can drain, remove and so on
	victimAssignment    *compat.AssignedAction
	stream              *transporttest.Stream
	testContext         context.Context //nolint:containedctx // the context of the whole test
	streamError         chan error      // receives the error that has ended the stream of the witness

	finishedRunID, eventID, workflowID string // ids of a finished run, an event and a workflow
	taskNameCount                      int    // number of task names that were generated so far
	tenant                             state.TenantID
	namePrefix                         string // prefix of this tenant's names; empty if there is only one tenant
}

// nodeThatCannotLeave is an operator whose node can't leave its cluster.
type nodeThatCannotLeave struct{}

var errCannotLeave = errors.New("the test cluster cannot be left")

// Leave implements [admin.Leaver].
func (nodeThatCannotLeave) Leave(context.Context) error {
	return errCannotLeave
}

const victimIncarnation = "start-1"

// withVictimIncarnation adds the victim's incarnation to a call, so that nodes accept the call as one of the victim's
// own process.
func withVictimIncarnation(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, limpetv1.HeaderIncarnation, victimIncarnation)
}

func newClusterEnv(t testing.TB) *tenantEnv { //nolint:thelper // the parameter has the name t, as in the tests
	t.Helper()
	budget := cpubudget.New(cpubudget.Config{})
	c := transporttest.New(t, transporttest.Config{
		RegisterTimeout: time.Millisecond, Budget: budget,
		Services: func(n *transporttest.Node, to grpc.ServiceRegistrar) {
			limpetv1.RegisterAdminServer(to, admin.New(admin.Config{Backend: n, Hub: n.Hub, Now: time.Now, Leaver: nodeThatCannotLeave{}, Explainer: explain.Explainer{}}))
			if s, ok := to.(*grpcserver.Server); ok {
				s.RegisterHealth(n.Ready)
			}
		},
	})
	t.Cleanup(func() {
		synctest.Wait()
		if s := budget.Stats(); s.Running != 0 || s.Waiting != 0 {
			t.Errorf("after the last call, %d permits are taken and %d calls wait for one", s.Running, s.Waiting)
		}
	})
	return newTenantEnv(t, c, c.Tenant, "")
}

// newTenantEnv returns a test environment for one tenant of the cluster. The names of the tenant's objects begin with
// prefix.
func newTenantEnv(t testing.TB, c *transporttest.Cluster, tenant state.TenantID, prefix string) *tenantEnv { //nolint:thelper // the parameter has the name t, as in the tests
	t.Helper()
	n := c.Nodes[0]
	token := n.TokenOf(t, tenant, auth.RoleAdmin)
	d := &tenantEnv{
		tenant: tenant, namePrefix: prefix,
		t: t, cluster: c, node: n, rawConn: n.Dial(t, token, grpc.WithDefaultCallOptions(grpc.ForceCodec(rawCodec{}))),
		rawConnWithoutToken: n.Dial(t, "", grpc.WithDefaultCallOptions(grpc.ForceCodec(rawCodec{}))),
		admin:               limpetv1.NewAdminClient(n.Dial(t, token)), client: n.ClientWith(t, token), streamError: make(chan error, 1), testContext: t.Context(),
	}
	for _, name := range []string{prefix + "witness", prefix + "victim"} {
		d.putWorkflow(name)
	}
	d.startWitnessWorker()
	run := d.client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: prefix + "witness"})
	event, err := d.client.Events.Push(transporttest.Context(t), &compat.PushEventRequest{Key: "e"})
	if err != nil {
		t.Fatal(err)
	}
	if _, err = d.admin.WaitRun(transporttest.Context(t), &limpetv1.GetRunRequest{Id: string(run)}); err != nil {
		t.Fatal(err)
	}
	for w := range c.View().Workflows(tenant) {
		d.workflowID = string(w.ID)
	}
	d.finishedRunID, d.eventID = string(run), event.GetEventId()
	return d
}

// startWitnessWorker starts a worker for the actions of the witness and victim workflows. It completes every task that it
// receives.
func (d *tenantEnv) startWitnessWorker() {
	id := d.client.Register(d.t, &compat.WorkerRegisterRequest{
		WorkerName: d.namePrefix + "witness", Actions: []string{d.namePrefix + "witness:t", d.namePrefix + "victim:other"}, SlotConfig: map[string]int32{"default": 1000},
	})
	ctx := d.t.Context()
	stream, err := d.client.Dispatcher.ListenV2(ctx, &compat.WorkerListenRequest{WorkerId: string(id)})
	if err != nil {
		d.t.Fatal(err)
	}
	go func() {
		for {
			a, err := stream.Recv()
			if err != nil {
				d.streamError <- err
				return
			}
			if a.GetActionType() != compat.ActionType_START_STEP_RUN {
				continue
			}
			_, _ = d.client.Dispatcher.SendStepActionEvent(ctx, &compat.StepActionEvent{
				JobRunId: a.GetJobRunId(), TaskRunExternalId: a.GetTaskRunExternalId(), RetryCount: new(a.GetRetryCount()),
				EventType: compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED, EventPayload: "{}",
			})
		}
	}()
}

func (d *tenantEnv) putWorkflow(workflow string) {
	d.client.PutWorkflow(d.t, &compatv1.CreateWorkflowVersionRequest{
		Name: workflow, Sticky: compatv1.StickyStrategy_HARD.Enum(), Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "t", Action: workflow + ":t", Timeout: "1h"}},
	})
}

// restoreVictimWorker restores the victim after a call: its workflow exists and is not paused, and its worker is registered
// and holds a task run.
func (d *tenantEnv) restoreVictimWorker() {
	name := d.namePrefix + "victim"
	if w, ok := d.cluster.View().Workflow(d.tenant, name); !ok {
		d.putWorkflow(name)
	} else if w.Pause != nil {
		if _, err := d.admin.UnpauseWorkflow(transporttest.Context(d.t), &limpetv1.UnpauseWorkflowRequest{Workflow: name}); err != nil {
			d.t.Fatal(err)
		}
	}
	if d.victimAssignment != nil {
		view := d.cluster.View()
		if t, ok := view.TaskRun(state.TaskRunID(d.victimAssignment.GetTaskRunExternalId())); ok && t.Status.Held() {
			return
		}
	}
	if d.stream != nil {
		d.stream.Close()
	}
	r, err := d.client.Dispatcher.Register(withVictimIncarnation(transporttest.Context(d.t)), &compat.WorkerRegisterRequest{WorkerName: d.namePrefix + "victim", Actions: []string{d.namePrefix + "victim:t"}})
	if err != nil {
		d.t.Fatal(err)
	}
	d.victimWorkerID = r.GetWorkerId()
	d.stream = d.client.ListenWithContext(withVictimIncarnation(d.testContext), d.t, state.WorkerID(d.victimWorkerID))
	run := d.client.Trigger(d.t, &compatv1.TriggerWorkflowRequest{Name: d.namePrefix + "victim", DesiredWorkerId: &d.victimWorkerID})
	for d.victimAssignment = d.stream.Next(d.t); d.victimAssignment.GetTaskRunExternalId() != string(run); {
		d.victimAssignment = d.stream.Next(d.t)
	}
}

// validValue returns a valid value for a field, so that a call gets past the checks of its input.
func (d *tenantEnv) validValue(f protoreflect.FieldDescriptor) any {
	name, of := string(f.Name()), string(f.Parent().Name())
	switch {
	case slices.Contains([]string{"webhook_id", "slots", "int_value", "consider_events_since", "force", "parents", "parent_override_conditions", "retry_count", "cron_triggers"}, name):
		return nil // a value is refused in these fields, or excludes a value in another field
	case f.Message() != nil:
		return ""
	case name == "mode":
		return limpetv1.WorkerMode_WORKER_MODE_DRAINING.Number()
	case f.Kind() == protoreflect.EnumKind:
		return f.Enum().Values().Get(min(1, f.Enum().Values().Len()-1)).Number()
	case f.Kind() == protoreflect.BytesKind:
		return []byte("{}")
	case f.Kind() != protoreflect.StringKind:
		return validNumber(f)
	case name == "readable_id":
		d.taskNameCount++
		return fmt.Sprint("t", d.taskNameCount)
	case name == "name" && strings.Contains(of, "Version"):
		return "put"
	}
	held := d.victimAssignment.GetTaskRunExternalId()
	if value, ok := map[string]string{
		"worker_id": d.victimWorkerID, "worker": d.victimWorkerID, "desired_worker": d.victimWorkerID, "desired_worker_id": d.victimWorkerID,
		"task_run_external_id": held, "durable_task_external_id": held, "run_id": held, "parent_task_run_external_id": held, "parent_id": held, "external_ids": held,
		"workflow_run_id": d.finishedRunID, "id": d.finishedRunID, "external_id": d.finishedRunID, "job_run_id": d.victimAssignment.GetJobRunId(), "job_id": d.victimAssignment.GetJobRunId(),
		"event_id": d.eventID, "workflow_ids": d.workflowID, "name": d.namePrefix + "victim", "workflow_name": d.namePrefix + "victim", "workflow": d.namePrefix + "victim", "action": d.namePrefix + "victim:other",
		"payload": "{}", "event_payload": "{}", "input": "{}", "inputs": "{}", "metadata": "{}", "additional_metadata": "{}",
		"timeout": "60s", "schedule_timeout": "60s", "increment_timeout_by": "60s", "sleep_for": "60s", "expression": "true",
		"on_lost": "wait", "role": "sdk", "incarnation": victimIncarnation, "status": "completed", "statuses": "completed", "kind": "once", "cron": "@yearly",
	}[name]; ok {
		if name == "additional_metadata" && of == "TasksFilter" {
			return "a:b"
		}
		return value
	}
	return "t"
}

func validNumber(f protoreflect.FieldDescriptor) any {
	switch f.Kind() {
	case protoreflect.BoolKind:
		return true
	case protoreflect.Int32Kind:
		return int32(1)
	case protoreflect.FloatKind:
		return float32(1)
	case protoreflect.DoubleKind:
		return float64(1)
	case protoreflect.Uint64Kind:
		return uint64(1)
	}
	return int64(1)
}

// rawCodec is a codec for messages that are already encoded.
type rawCodec struct{}

// Marshal implements grpc's codec.
func (rawCodec) Marshal(v any) ([]byte, error) { return *v.(*[]byte), nil } //nolint:forcetypeassert // the tests send only this type

// Unmarshal implements grpc's codec.
func (rawCodec) Unmarshal(data []byte, v any) error { *v.(*[]byte) = slices.Clone(data); return nil } //nolint:forcetypeassert // the tests receive only this type

// Name implements grpc's codec.
func (rawCodec) Name() string { return "proto" }

// call makes one call as an admin, and returns its error.
func (d *tenantEnv) call(m protoreflect.MethodDescriptor, wire []byte) error {
	return callMethod(transporttest.Context(d.t), d.rawConn, m, wire)
}

// callMethod makes one call over the given connection, as the process of the victim, and returns its error. It closes a
// stream after the first response.
func callMethod(ctx context.Context, conn *grpc.ClientConn, m protoreflect.MethodDescriptor, wire []byte) error {
	name := methodName(m)
	ctx, cancel := context.WithCancel(withVictimIncarnation(ctx))
	defer cancel()
	var answer []byte
	if !m.IsStreamingClient() && !m.IsStreamingServer() {
		return conn.Invoke(ctx, name, &wire, &answer)
	}
	s, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, name)
	if err != nil {
		return err
	}
	if err := s.SendMsg(&wire); err != nil && !errors.Is(err, io.EOF) { // if the stream has ended, the code below reads its error
		return err
	}
	_ = s.CloseSend()
	if !m.IsStreamingClient() {
		if head, err := s.Header(); err != nil || head != nil {
			return err
		}
	}
	if err := s.RecvMsg(&answer); !errors.Is(err, io.EOF) {
		return err
	}
	return nil
}

// checkClusterWorks returns an error if the cluster no longer works for other callers.
func (d *tenantEnv) checkClusterWorks() error {
	select {
	case err := <-d.streamError:
		return fmt.Errorf("the stream of the witness has ended: %w", err)
	default:
	}
	ctx := transporttest.Context(d.t)
	run, err := d.admin.TriggerRun(ctx, &limpetv1.TriggerRunRequest{Workflow: d.namePrefix + "witness"})
	if err != nil {
		return fmt.Errorf("start a run: %w", err)
	}
	if end, err := d.admin.WaitRun(ctx, &limpetv1.GetRunRequest{Id: run.GetId()}); err != nil || end.GetRun().GetStatus() != "COMPLETED" && end.GetRun().GetStatus() != "CANCELLED" {
		return fmt.Errorf("the run of the witness ended as %v, error %w", end.GetRun(), err)
	}
	_, runs := d.admin.ListRuns(ctx, &limpetv1.ListRunsRequest{Limit: 10_000})
	_, workers := d.admin.ListWorkers(ctx, &limpetv1.ListWorkersRequest{})
	_, workflows := d.admin.ListWorkflows(ctx, &limpetv1.ListWorkflowsRequest{})
	_, pins := d.admin.ListPins(ctx, &limpetv1.ListPinsRequest{})
	_, acts := d.admin.ListAudit(ctx, &limpetv1.ListAuditRequest{Limit: 1000})
	return errors.Join(runs, workers, workflows, pins, acts)
}

// limpetMethods returns the gRPC methods of all services that this repository defines.
func limpetMethods() (out []protoreflect.MethodDescriptor) {
	protoregistry.GlobalFiles.RangeFiles(func(f protoreflect.FileDescriptor) bool {
		if strings.HasPrefix(f.Path(), "google/") || strings.HasPrefix(string(f.Package()), "grpc.") {
			return true
		}
		for i := range f.Services().Len() {
			s := f.Services().Get(i)
			for k := range s.Methods().Len() {
				out = append(out, s.Methods().Get(k))
			}
		}
		return true
	})
	slices.SortFunc(out, func(a, b protoreflect.MethodDescriptor) int {
		return strings.Compare(string(a.FullName()), string(b.FullName()))
	})
	return out
}

// fieldErrorPattern matches an error message that begins with the name of a field and its value.
var fieldErrorPattern = regexp.MustCompile(`^[A-Za-z_]\S*( key)? ".*": `)

// negativeCountPattern matches the names of requests in which the limit or the offset of a list is negative.
var negativeCountPattern = regexp.MustCompile(`^(limit|offset) is -`)

// payloadPattern matches the names of requests in which the bad value is a payload. Only the size of a message, or of a
// workflow's definition, limits these fields.
var payloadPattern = regexp.MustCompile(`(payload|message|inputs|user_data|input_json_schema) is `)

// checkNotStored calls send, which sends a request. It fails the test if the state afterwards contains a very long value of
// the request, unless the value is a payload.
func (d *tenantEnv) checkNotStored(r badinput.Request, send func()) {
	d.t.Helper()
	if len(r.Wire) < len(badinput.VeryLong()) || payloadPattern.MatchString(r.Name) {
		send()
		return
	}
	count := func(view state.View) int {
		n, err := badinput.CountVeryLong(view.WriteSnapshot)
		if err != nil {
			d.t.Fatal(err)
		}
		return n
	}
	before := d.cluster.View()
	send()
	if after := d.cluster.View(); after.Seq() != before.Seq() && count(after) > count(before) {
		d.t.Errorf("%s: the state contains the whole value", r.Name)
	}
}

// A bad value can break more than its own call. For example, Latin-1 text in one field once ended the streams of all
// workers. So this test sends every bad value in every field of every call. Each call must succeed or return an error
// that names the field, and other callers must not be affected.
func TestEveryCallHandlesBadInput_Long(t *testing.T) {
	testkit.SkipSlow(t)
	testkit.Within(t, 10*time.Millisecond, func(t *testing.T) { // the node waits this long for an unknown run
		d := newClusterEnv(t)
		calls := 0
		for _, m := range limpetMethods() {
			transporttest.Case(t, string(m.FullName()), func() {
				d.restoreVictimWorker()
				kind, err := protoregistry.GlobalTypes.FindMessageByName(m.Input().FullName())
				if err != nil {
					t.Fatal(err)
				}
				msg := kind.New()
				badinput.Fill(msg, d.validValue)
				for i, r := range badinput.Requests(msg.Interface()) {
					var err error
					d.checkNotStored(r, func() { err = d.call(m, r.Wire) })
					calls++
					code := status.Code(err)
					if negativeCountPattern.MatchString(r.Name) && code != codes.InvalidArgument {
						t.Errorf("%s: got %v, want InvalidArgument", r.Name, err)
					}
					if i == 0 && err != nil {
						t.Logf("error with valid input: %v", err)
					}
					if code == codes.Unimplemented && i == 0 && transporttest.ErrorInfo(err) == nil {
						return
					}
					if fault := findErrorFault(err); fault != "" {
						t.Errorf("%s: %s", r.Name, fault)
					}
				}
				if err := d.checkClusterWorks(); err != nil {
					t.Fatalf("the cluster is broken after these calls: %v", err)
				}
			})
		}
		t.Logf("%d calls", calls)
		if calls < 1000 {
			t.Errorf("got %d calls, want at least 1000", calls)
		}
	})
}

// findErrorFault returns what is wrong with the error of a call that may have had invalid input, or "" if the error is
// acceptable.
func findErrorFault(err error) string {
	code := status.Code(err)
	switch {
	case err != nil && badinput.RepeatsLongText(err.Error()):
		return fmt.Sprintf("the error repeats a long value: %.80s", err)
	case slices.Contains([]codes.Code{codes.Internal, codes.Unknown, codes.DataLoss, codes.DeadlineExceeded}, code),
		code == codes.Unavailable && !transporttest.Unavailable(errCannotLeave).Matches(err):
		return err.Error()
	case code == codes.InvalidArgument && !fieldErrorPattern.MatchString(status.Convert(err).Message()):
		return "the error doesn't begin with the field and its value: " + err.Error()
	}
	return ""
}

// The fuzzer's bytes are the whole request, or follow a valid request. Then their fields replace the valid ones.
func FuzzCalls(f *testing.F) {
	all := limpetMethods()
	for i := range all {
		f.Add(uint8(i), true, []byte{})
	}
	f.Fuzz(func(t *testing.T, method uint8, afterValid bool, wire []byte) {
		synctest.Test(t, func(t *testing.T) {
			d, m := newClusterEnv(t), all[int(method)%len(all)]
			d.restoreVictimWorker()
			if afterValid {
				wire = append(validWire(t, m, d.validValue), wire...)
			}
			if fault := findErrorFault(d.call(m, wire)); fault != "" {
				t.Errorf("%s: %s", m.FullName(), fault)
			}
		})
	})
}

// validWire returns an encoded request for a method, with the given values.
func validWire(tb testing.TB, m protoreflect.MethodDescriptor, value badinput.ValidValue) []byte {
	tb.Helper()
	kind, err := protoregistry.GlobalTypes.FindMessageByName(m.Input().FullName())
	if err != nil {
		tb.Fatal(err)
	}
	msg := kind.New()
	badinput.Fill(msg, value)
	wire, err := proto.Marshal(msg.Interface())
	if err != nil {
		tb.Fatal(err)
	}
	return wire
}
