package sim

import (
	"context"
	"encoding/json"
	"flag"
	"math"
	"net"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/cluster"
	"github.com/limpet-dev/limpet/internal/testtools/nettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

var rewriteCosts = flag.Bool("rewrite-costs", false, "write the measured allocations per run into "+costsFile)

const (
	costsFile = "testdata/costs.json"
	// maxCostGrowth limits by which share the allocations for a run may exceed the number in costsFile. Repeated
	// measurements of the same code differ by less than 0.007.
	maxCostGrowth = 0.02
)

// runCost contains the number and size of the allocations for one run, in the three nodes and their client together.
type runCost struct {
	InFlight    int     `json:"runs_in_flight"`
	Allocations float64 `json:"allocations_per_run"`
	Bytes       float64 `json:"bytes_per_run"`
}

// The test counts allocations because their number doesn't depend on the load of the machine. Time measurements can't
// show that a run became one percent slower.
func TestARunAllocatesNoMoreThanRecorded(t *testing.T) {
	testkit.SkipSlow(t) // the race detector changes the number of allocations
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // a garbage collection empties pools, whose objects are then allocated again
	var measured, recorded []runCost
	for _, load := range []struct{ inFlight, steps int }{{1, 400}, {32, 25}} {
		synctest.Test(t, func(t *testing.T) { measured = append(measured, measureRunCost(t, load.inFlight, load.steps)) })
	}
	if *rewriteCosts {
		data, err := json.MarshalIndent(measured, "", "  ")
		if err == nil {
			err = os.WriteFile(costsFile, append(data, '\n'), 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
		return
	}
	data, err := os.ReadFile(costsFile)
	if err == nil {
		err = json.Unmarshal(data, &recorded)
	}
	if err != nil || len(recorded) != len(measured) {
		t.Fatalf("%s has %d loads, want %d (%v): write it with -rewrite-costs", costsFile, len(recorded), len(measured), err)
	}
	for i, now := range measured {
		before := recorded[i]
		more := 100 * (now.Allocations/before.Allocations - 1)
		t.Logf("%d in flight: %.0f allocations per run (%+.1f %%), %.0f bytes (recorded: %.0f)", now.InFlight, now.Allocations, more, now.Bytes, before.Bytes)
		if more > 100*maxCostGrowth {
			t.Errorf("with %d in flight, a run makes %.0f allocations: %.1f %% more than the %.0f in %s. contributing/speed.md says how to find them. "+
				"If the change is worth them, record them: go test ./faults/sim -run %s -rewrite-costs",
				now.InFlight, now.Allocations, more, before.Allocations, costsFile, t.Name())
		}
	}
}

// measureRunCost measures the allocations for each run in a cluster of three nodes in virtual time. This includes gRPC,
// sessions, the proposer, Raft and the state machine. The client is connected to a follower, so that its commands are
// forwarded to the leader.
func measureRunCost(t *testing.T, inFlight, steps int) runCost {
	t.Helper()
	const client = "c1"
	w := newWorld(&Plan{Nodes: 3, FastRaft: true, SDKClients: map[string]string{client: "go"}}, nil)
	defer w.shutDown()
	w.adjustConfig = func(c *cluster.Config) {
		c.OnApplied, c.CheckSpeculation, c.Raft = nil, false, cluster.DefaultConfig().Raft
	}
	hosts := append(slices.Clone(w.initialNodes), client)
	w.net.SetQuality(nettest.Links(hosts, hosts), &nettest.Quality{Delay: 200 * time.Microsecond}) // without jitter
	for _, name := range w.initialNodes {
		w.startNode(name)
	}
	if !w.formCluster() {
		t.Fatal(w.fatalErrors)
	}
	w.startSDKClients()
	endpoint := w.net.NewClientEndpoint(client)
	conn, err := grpc.NewClient("passthrough:///"+w.otherNodes(w.leader())[0], grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithPerRPCCredentials(bearer(w.token)),
		grpc.WithContextDialer(func(ctx context.Context, node string) (net.Conn, error) {
			return endpoint.Dial(ctx, w.net.AddrOf(node, callPort))
		}))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close() //nolint:errcheck // the measurement has ended
	c := newMeasuredRuns(t, conn, inFlight)
	const warmUp = 20
	c.run(warmUp)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	c.run(steps)
	runtime.ReadMemStats(&after)
	runs := float64(steps * inFlight)
	return runCost{inFlight, math.Round(float64(after.Mallocs-before.Mallocs) / runs), math.Round(float64(after.TotalAlloc-before.TotalAlloc) / runs)}
}

// measuredRuns triggers HARD runs and executes them, over one connection to a node.
type measuredRuns struct {
	t          *testing.T
	dispatcher compat.DispatcherClient
	workflows  compat.WorkflowServiceClient
	worker     string
	stream     grpc.ServerStreamingClient[compat.AssignedAction]
	results    grpc.BidiStreamingClient[compat.SubscribeToWorkflowRunsRequest, compat.WorkflowRunEvent]
	// ids and assignments contain the ids of the current runs, and the assignments of their tasks.
	ids         []string
	assignments []*compat.AssignedAction
}

func newMeasuredRuns(t *testing.T, conn *grpc.ClientConn, inFlight int) *measuredRuns {
	t.Helper()
	c := &measuredRuns{
		t: t, dispatcher: compat.NewDispatcherClient(conn), workflows: compat.NewWorkflowServiceClient(conn),
		ids: make([]string, inFlight), assignments: make([]*compat.AssignedAction, inFlight),
	}
	ctx := t.Context()
	_, err := compatv1.NewAdminServiceClient(conn).PutWorkflow(ctx, &compatv1.CreateWorkflowVersionRequest{
		Name: "counted", Sticky: compatv1.StickyStrategy_HARD.Enum(), Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "task", Action: "counted:task", Inputs: "{}"}},
	})
	c.must(err)
	worker, err := c.dispatcher.Register(ctx, &compat.WorkerRegisterRequest{WorkerName: "counted", Actions: []string{"counted:task"}, SlotConfig: map[string]int32{"default": int32(inFlight)}})
	c.must(err)
	c.worker = worker.GetWorkerId()
	c.stream, err = c.dispatcher.ListenV2(ctx, &compat.WorkerListenRequest{WorkerId: c.worker})
	c.must(err)
	c.results, err = c.dispatcher.SubscribeToWorkflowRuns(ctx)
	c.must(err)
	return c
}

func (c *measuredRuns) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// run triggers a run for each slot of the worker, executes the runs and waits for their results. It repeats this as
// often as times says.
func (c *measuredRuns) run(times int) {
	c.t.Helper()
	ctx := c.t.Context()
	_, err := c.dispatcher.Heartbeat(ctx, &compat.HeartbeatRequest{WorkerId: c.worker})
	c.must(err)
	for range times {
		c.callAll(func(i int) error {
			run, err := c.workflows.TriggerWorkflow(ctx, &compatv1.TriggerWorkflowRequest{Name: "counted", Input: "{}"})
			c.ids[i] = run.GetWorkflowRunId()
			return err
		})
		for i, id := range c.ids {
			c.must(c.results.Send(&compat.SubscribeToWorkflowRunsRequest{WorkflowRunId: id}))
			c.assignments[i], err = c.stream.Recv()
			c.must(err)
		}
		for _, kind := range []compat.StepActionEventType{compat.StepActionEventType_STEP_EVENT_TYPE_STARTED, compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED} {
			c.callAll(func(i int) error { return c.report(ctx, c.assignments[i], kind) })
		}
		for range c.ids {
			_, err = c.results.Recv()
			c.must(err)
		}
	}
}

func (c *measuredRuns) report(ctx context.Context, a *compat.AssignedAction, kind compat.StepActionEventType) error {
	_, err := c.dispatcher.SendStepActionEvent(ctx, &compat.StepActionEvent{
		WorkerId: c.worker, JobId: a.GetJobId(), JobRunId: a.GetJobRunId(), TaskId: a.GetTaskId(), TaskRunExternalId: a.GetTaskRunExternalId(),
		ActionId: a.GetActionId(), EventType: kind, EventPayload: "{}", RetryCount: new(a.GetRetryCount()),
	})
	return err
}

// callAll makes one call for each run in flight, and waits for all answers.
func (c *measuredRuns) callAll(call func(i int) error) {
	c.t.Helper()
	var calls sync.WaitGroup
	errs := make([]error, len(c.ids))
	for i := range c.ids {
		calls.Go(func() { errs[i] = call(i) })
	}
	calls.Wait()
	for _, err := range errs {
		c.must(err)
	}
}
