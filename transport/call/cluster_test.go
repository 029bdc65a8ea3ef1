package call_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/node/runindex"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

const tenant = "11111111-1111-4111-8111-111111111111"

// laggingNode is a node that has not applied the latest changes yet. Barrier applies them.
type laggingNode struct {
	clusterapi.Backend
	applied, committed *fsm.Machine
	barrierErr         error
	result             fsm.Result
	err                error
	proposed           []fsm.Command
	timeout            time.Duration
	archived           *state.Archived
}

func (n *laggingNode) View() state.View { return n.applied.View() }

func (n *laggingNode) Barrier(context.Context) error {
	if n.barrierErr == nil {
		n.applied = n.committed
	}
	return n.barrierErr
}

func (n *laggingNode) ProposeWithin(_ context.Context, hold time.Duration, cmd fsm.Command) (fsm.Result, error) {
	n.proposed, n.timeout = append(n.proposed, cmd), hold
	return n.result, n.err
}

func (n *laggingNode) Past(context.Context, state.TenantID, string) (*state.Archived, error) {
	return n.archived, nil
}

func (n *laggingNode) LatestPast(context.Context, state.TenantID, string) (*state.Archived, error) {
	return n.archived, nil
}

func (*laggingNode) PastRows(state.RunEnd, runindex.TagFilter, runindex.Visitor) error { return nil }

func (*laggingNode) IsHistoryComplete() bool { return true }

// newLaggingNode returns a node that has not yet applied the registration of a worker and the start of a run.
func newLaggingNode(t *testing.T) (n *laggingNode, worker, run string) {
	t.Helper()
	worker, run = "00000000-0000-7000-8000-000000000001", "00000000-0000-7000-8000-000000000002"
	early, late := fsm.NewMachine(), fsm.NewMachine()
	apply := func(m *fsm.Machine, cmds ...fsm.Command) {
		for _, r := range m.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: 1}, Commands: cmds}).Results {
			if r.Refusal != nil {
				t.Fatal(r.Refusal)
			}
		}
	}
	form := &limpetv1.Command{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{TenantId: tenant, ClusterId: "c", KeyId: "k", Key: []byte{1}}}}
	apply(early, form)
	apply(late, form,
		&limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{TenantId: tenant, WorkerId: worker, Name: "w", Actions: []string{"w:a"}}}},
		&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
			TenantId: tenant, WorkflowId: "00000000-0000-7000-8000-000000000003", VersionId: "00000000-0000-7000-8000-000000000004",
			Definition: definition(t),
		}}},
		&limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: tenant, Runs: []*limpetv1.RunSpec{{RunId: run, Workflow: "w"}}}}},
	)
	return &laggingNode{applied: early, committed: late}, worker, run
}

// An SDK stops for good if it is told that its worker doesn't exist. So a node that has not applied the latest changes
// must wait for them before it answers that an object doesn't exist.
func TestLaggingNodeWaitsBeforeNotFound(t *testing.T) {
	for name, find := range map[string]func(*call.Cluster, state.TenantID, string, string) error{
		"worker": func(d *call.Cluster, t state.TenantID, worker, _ string) error {
			_, err := d.Worker(context.Background(), t, "worker_id", state.WorkerID(worker))
			return err
		},
		"run": func(d *call.Cluster, t state.TenantID, _, run string) error {
			view, r, err := d.Run(context.Background(), t, "run_id", state.RunID(run))
			if err == nil {
				if in, ok := view.Run(r.ID); !ok || in != r {
					return errors.New("the run is not in the view that came with it")
				}
			}
			return err
		},
		"task run": func(d *call.Cluster, t state.TenantID, _, run string) error {
			view, task, err := d.TaskRun(context.Background(), t, "task_run_id", state.TaskRunID(run))
			if err == nil && view.Task(task).Name != "a" {
				return errors.New("the task run cannot be read in the view that came with it")
			}
			return err
		},
	} {
		n, worker, run := newLaggingNode(t)
		d := &call.Cluster{Backend: n}
		n.barrierErr = errors.New("no leader")
		err := find(d, tenant, worker, run)
		if _, denied := apierror.RefusalOf(err); !errors.Is(err, call.ErrNotUpToDate) || denied {
			t.Errorf("%s: a node that can't check returned %v, want no refusal", name, err)
		}
		n.barrierErr = nil
		if err := find(d, tenant, worker, run); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		no, denied := apierror.RefusalOf(find(d, "22222222-2222-4222-8222-222222222222", worker, run))
		if !denied || no.Code != fsm.CodeNotFound || no.Field == "" {
			t.Errorf("%s: another tenant got %v, want not found", name, no)
		}
	}
}

// definition returns the encoded definition of the workflow w with the task a.
func definition(t *testing.T) []byte {
	t.Helper()
	b, err := proto.Marshal(&limpetv1.WorkflowDefinition{Name: "w", Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: "w:a"}}})
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// If a client repeats a call with the same request id, the commands of the call must get the same ids again, at any
// node. Reports of workers get no ids, because the state machine ignores reports about attempts that have ended.
func TestRepeatedCallReusesCommandIDs(t *testing.T) {
	n := &laggingNode{}
	d := &call.Cluster{Backend: n}
	cancel := func() fsm.Command { return &limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{}} }
	report := func() fsm.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_ReportStarted{ReportStarted: &limpetv1.ReportStarted{}}}
	}
	for range 2 {
		ctx := request.WithID(context.Background(), http.MethodPost, &auth.Claims{Tenant: tenant}, "once")
		for _, cmd := range []fsm.Command{cancel(), cancel(), report()} {
			if _, err := d.Propose(ctx, "try", cmd); err != nil {
				t.Fatal(err)
			}
		}
	}
	first, second, again := n.proposed[0].GetRequestId(), n.proposed[1].GetRequestId(), n.proposed[3].GetRequestId()
	if len(first) == 0 || string(first) == string(second) || string(first) != string(again) || !n.proposed[0].GetRemember() {
		t.Errorf("got command ids %x and %x, and %x for the repeated call", first, second, again)
	}
	if id := n.proposed[2].GetRequestId(); len(id) != 0 {
		t.Errorf("a report got the command id %x", id)
	}
	if n.timeout != call.LeaderTimeout {
		t.Errorf("a change waited for a leader for %v, want %v", n.timeout, call.LeaderTimeout)
	}
}

func TestProposeReportsOutcome(t *testing.T) {
	refused := &fsm.Refusal{Code: fsm.CodeConflict, Field: "run_id", Why: cause.Because(cause.RunOver)}
	for _, c := range []struct {
		name   string
		answer fsm.Result
		err    error
		want   error
		code   fsm.Code // code of the refusal, if there is one
	}{
		{"done", fsm.Result{IDs: []string{"x"}}, nil, nil, fsm.CodeNone},
		{"refused", fsm.Result{Refusal: refused}, nil, refused, fsm.CodeConflict},
		{"unknown", fsm.Result{}, errors.New("no leader"), apierror.ErrUnknownOutcome, fsm.CodeNone},
		{"overloaded", fsm.Result{}, fmt.Errorf("full: %w", clusterapi.ErrOverloaded), nil, fsm.CodeExhausted},
	} {
		d := &call.Cluster{Backend: &laggingNode{result: c.answer, err: c.err}}
		res, err := d.Propose(context.Background(), "move the pin", &limpetv1.Command{})
		no, denied := apierror.RefusalOf(err)
		if denied != (c.code != fsm.CodeNone) || denied && no.Code != c.code || c.want != nil && !errors.Is(err, c.want) || c.name == "done" && (err != nil || len(res.IDs) != 1) {
			t.Errorf("%s: %v, %v", c.name, res, err)
		}
	}
}

func TestTenantNeedsToken(t *testing.T) {
	if _, err := call.Tenant(context.Background()); err == nil {
		t.Error("got no error for a call without a token")
	}
	got, err := call.Tenant(auth.WithClaims(context.Background(), &auth.Claims{Tenant: tenant}))
	if err != nil || got != tenant {
		t.Errorf("got tenant %q: %v", got, err)
	}
}

func TestRunInTheHistoryCanBeReadButNotRestored(t *testing.T) {
	const run, task = "00000000-0000-7000-8000-000000000011", "00000000-0000-7000-8000-000000000012"
	n, _, _ := newLaggingNode(t)
	n.archived = &state.Archived{Run: &state.Run{ID: run, Tenant: tenant}, Tasks: []*state.TaskRun{{ID: task, Run: run, Tenant: tenant}}}
	d, ctx := &call.Cluster{Backend: n}, t.Context()
	view, r, err := d.Run(ctx, tenant, "id", run)
	if _, ok := view.TaskRun(task); err != nil || r != n.archived.Run || !ok {
		t.Errorf("got the run %v, its task in the view: %t, and the error %v", r, ok, err)
	}
	if _, x, err := d.TaskRun(ctx, tenant, "id", task); err != nil || x != n.archived.Tasks[0] {
		t.Errorf("got the task run %v and the error %v", x, err)
	}
	_, _, err = d.Run(ctx, tenant, "id", task)
	transporttest.WantError(t, err, transporttest.Error{Code: codes.NotFound, Cause: cause.RunNotHere})

	n.result.Refusal = &fsm.Refusal{Code: fsm.CodeNotFound, Field: "id", Got: task}
	_, err = d.RestoreTask(ctx, tenant, "", task)
	transporttest.WantError(t, err, transporttest.Error{Code: codes.FailedPrecondition, Got: task, Names: []string{run}})
}
