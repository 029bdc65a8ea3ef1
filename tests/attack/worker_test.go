package attack

import (
	"context"
	"strings"
	"testing"

	"github.com/google/uuid"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// victim is a worker with a running task. Tests try to disturb it with the tokens of other workers.
type victim struct {
	cluster      *cluster
	token        string
	id           string
	workflowName string
	stream       compat.Dispatcher_ListenV2Client
	assignment   *compat.AssignedAction
	ended        chan error // receives the error that ended the stream
}

// contextWithToken returns a context for calls with a token. The context ends after patience.
func contextWithToken(t *testing.T, token string) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(withToken(t.Context(), token), patience)
	t.Cleanup(cancel)
	return ctx
}

// startVictim registers a worker and starts a run, whose task the worker then executes.
func (c *cluster) startVictim(t *testing.T, token string) *victim {
	t.Helper()
	conn := c.conn(t, 0)
	w := &victim{cluster: c, token: token, workflowName: "w" + uuid.NewString(), ended: make(chan error, 1)}
	action := w.workflowName + ":task"
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	_, err := compatv1.NewAdminServiceClient(conn).PutWorkflow(contextWithToken(t, token), &compatv1.CreateWorkflowVersionRequest{
		Name: w.workflowName, Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "task", Action: action}},
	})
	must(err)
	res, err := compat.NewDispatcherClient(conn).Register(contextWithToken(t, token), &compat.WorkerRegisterRequest{
		WorkerName: w.workflowName, Actions: []string{action}, SlotConfig: map[string]int32{"default": 1},
	})
	must(err)
	w.id = res.GetWorkerId()
	w.stream, err = compat.NewDispatcherClient(conn).ListenV2(contextWithToken(t, token), &compat.WorkerListenRequest{WorkerId: w.id})
	must(err)
	_, err = compat.NewWorkflowServiceClient(conn).TriggerWorkflow(contextWithToken(t, token), &compatv1.TriggerWorkflowRequest{Name: w.workflowName, Input: `{"secret":1}`})
	must(err)
	w.assignment, err = w.stream.Recv()
	must(err)
	must(w.report(t, token, w.assignment, compat.StepActionEventType_STEP_EVENT_TYPE_STARTED, ""))
	go func() {
		_, err := w.stream.Recv()
		w.ended <- err
	}()
	return w
}

func (w *victim) report(t *testing.T, token string, a *compat.AssignedAction, kind compat.StepActionEventType, payload string) error {
	t.Helper()
	_, err := compat.NewDispatcherClient(w.cluster.conn(t, 1)).SendStepActionEvent(contextWithToken(t, token), &compat.StepActionEvent{
		WorkerId: w.id, JobId: a.GetJobId(), JobRunId: a.GetJobRunId(), TaskId: a.GetTaskId(), TaskRunExternalId: a.GetTaskRunExternalId(),
		ActionId: a.GetActionId(), EventType: kind, EventPayload: payload, RetryCount: new(a.GetRetryCount()),
	})
	return err
}

// mustFinish fails the test unless the worker is still connected and active, and can complete its task. The result of
// the run must come from this worker.
func (w *victim) mustFinish(t *testing.T) {
	t.Helper()
	select {
	case err := <-w.ended:
		t.Errorf("the worker's stream was ended: %v", err)
	default:
	}
	var info *limpetv1.WorkerInfo
	w.cluster.callAsAdmin(t, "tell of the worker", func(ctx context.Context, a limpetv1.AdminClient) error {
		res, err := a.GetWorker(ctx, &limpetv1.GetWorkerRequest{Worker: w.id})
		info = res.GetWorker()
		return err
	})
	if info.GetLease() != "live" || info.GetMode() != "active" {
		t.Errorf("the worker is %s and %s, want live and active", info.GetLease(), info.GetMode())
	}
	if err := w.report(t, w.token, w.assignment, compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED, `{"by":"its worker"}`); err != nil {
		t.Errorf("the worker's own report was refused: %v", err)
	}
	testkit.WaitFor(t, "the run's end", func() bool {
		run, err := compatv1.NewAdminServiceClient(w.cluster.conn(t, 0)).GetRunDetails(contextWithToken(t, w.token), &compatv1.GetRunDetailsRequest{ExternalId: w.assignment.GetWorkflowRunId()})
		if err != nil || !run.GetDone() {
			return false
		}
		if got := string(run.GetTaskRuns()["task"].GetOutput()); got != `{"by":"its worker"}` {
			t.Errorf("the run's output is %s", got)
		}
		return true
	})
}

// This test tries to report the end of a task that another worker executes. Its reports contain the ids of the task run
// that every client can read.
func TestReportForOtherWorkersTaskIsRefused(t *testing.T) {
	c := sharedCluster(t)
	fleet := c.token(t)
	w := c.startVictim(t, fleet)
	id := w.assignment.GetTaskRunExternalId()
	forged := &compat.AssignedAction{TaskRunExternalId: id, JobId: id, JobRunId: id, TaskId: id}
	for name, token := range map[string]string{"the same token": fleet, "another token": c.token(t), "an operator's token": c.adminToken} {
		for _, kind := range []compat.StepActionEventType{
			compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED, compat.StepActionEventType_STEP_EVENT_TYPE_FAILED, compat.StepActionEventType_STEP_EVENT_TYPE_CANCELLED,
		} {
			if err := w.report(t, token, forged, kind, `{"by":"a stranger"}`); status.Code(err) != codes.PermissionDenied {
				t.Errorf("%s with %s returned %v, want PermissionDenied", kind, name, err)
			}
		}
	}
	w.mustFinish(t)
}

// This test tries to write logs and stream events, extend the timeout and release the slot for a task that belongs to
// another token.
func TestCallsForOtherTokensTaskAreRefused(t *testing.T) {
	c := sharedCluster(t)
	w := c.startVictim(t, c.token(t))
	id, conn, token := w.assignment.GetTaskRunExternalId(), c.conn(t, 2), c.token(t)
	events, dispatcher := compat.NewEventsServiceClient(conn), compat.NewDispatcherClient(conn)
	_, log := events.PutLog(contextWithToken(t, token), &compat.PutLogRequest{TaskRunExternalId: id, Message: "x"})
	_, chunk := events.PutStreamEvent(contextWithToken(t, token), &compat.PutStreamEventRequest{TaskRunExternalId: id, Message: []byte("x")})
	_, refresh := dispatcher.RefreshTimeout(contextWithToken(t, token), &compat.RefreshTimeoutRequest{TaskRunExternalId: id, IncrementTimeoutBy: "1h"})
	_, release := dispatcher.ReleaseSlot(contextWithToken(t, token), &compat.ReleaseSlotRequest{TaskRunExternalId: id})
	for name, err := range map[string]error{"PutLog": log, "PutStreamEvent": chunk, "RefreshTimeout": refresh, "ReleaseSlot": release} {
		if status.Code(err) != codes.PermissionDenied {
			t.Errorf("%s returned %v, want PermissionDenied", name, err)
		}
	}
	w.mustFinish(t)
}

// This test tries to end and drain a worker for which it only knows the id. Everybody with a token can list these ids.
func TestWorkerIDDoesNotAuthorizeExitOrDrain(t *testing.T) {
	c := sharedCluster(t)
	fleet := c.token(t)
	w := c.startVictim(t, fleet)
	members := limpetv1.NewMemberClient(c.conn(t, 1))
	for _, token := range []string{fleet, c.token(t)} {
		if res, err := members.ReportExit(contextWithToken(t, token), &limpetv1.ReportExitRequest{WorkerId: w.id, Incarnation: w.id}); res.GetRequeued() != 0 {
			t.Errorf("the worker was ended: %v, %v", res, err)
		}
		owned := metadata.AppendToOutgoingContext(contextWithToken(t, token), limpetv1.HeaderIncarnation, w.id)
		if _, err := members.DrainWorker(owned, &limpetv1.DrainWorkerRequest{WorkerId: w.id}); err == nil {
			t.Error("the worker was drained")
		}
	}
	w.mustFinish(t)
}

// This test opens a stream in the name of another worker, to read the input of its run.
func TestStreamOfOtherTokensWorkerIsRefused(t *testing.T) {
	c := sharedCluster(t)
	w := c.startVictim(t, c.token(t))
	for node := range nodeCount {
		stream, err := compat.NewDispatcherClient(c.conn(t, node)).ListenV2(contextWithToken(t, c.token(t)), &compat.WorkerListenRequest{WorkerId: w.id})
		if err != nil {
			t.Fatal(err)
		}
		if a, err := stream.Recv(); status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), "neither its incarnation nor its token") {
			t.Errorf("%s returned the assignment %v and the error %v, want a refusal", nodeName(node), a, err)
		}
	}
	w.mustFinish(t)
}

// This test tries to unsubscribe a worker that belongs to another token, to send heartbeats for it, and to change its
// labels.
func TestOtherTokenCannotUnsubscribeWorker(t *testing.T) {
	c := sharedCluster(t)
	w := c.startVictim(t, c.token(t))
	api, token := compat.NewDispatcherClient(c.conn(t, 2)), c.token(t)
	_, leave := api.Unsubscribe(contextWithToken(t, token), &compat.WorkerUnsubscribeRequest{WorkerId: w.id})
	_, beat := api.Heartbeat(contextWithToken(t, token), &compat.HeartbeatRequest{WorkerId: w.id})
	_, label := api.UpsertWorkerLabels(contextWithToken(t, token), &compat.UpsertWorkerLabelsRequest{WorkerId: w.id})
	for name, err := range map[string]error{"Unsubscribe": leave, "Heartbeat": beat, "UpsertWorkerLabels": label} {
		if status.Code(err) != codes.PermissionDenied {
			t.Errorf("%s returned %v, want PermissionDenied", name, err)
		}
	}
	w.mustFinish(t)
}
