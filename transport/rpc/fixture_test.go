package rpc_test

import (
	"testing"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// fixture is a cluster with a client of its first node.
type fixture struct {
	t       *testing.T
	cluster *transporttest.Cluster
	node    *transporttest.Node
	client  *transporttest.Client

	// worker and stream are set by withWorker.
	worker state.WorkerID
	stream *transporttest.Stream
}

// newFixture starts a cluster with one node, and registers the workflows.
func newFixture(t *testing.T, workflows ...*compatv1.CreateWorkflowVersionRequest) *fixture {
	t.Helper()
	return newFixtureWith(t, transporttest.Config{}, workflows...)
}

func newFixtureWith(t *testing.T, cfg transporttest.Config, workflows ...*compatv1.CreateWorkflowVersionRequest) *fixture {
	t.Helper()
	cluster := transporttest.New(t, cfg)
	f := &fixture{t: t, cluster: cluster, node: cluster.Nodes[0], client: cluster.Nodes[0].Client(t)}
	for _, r := range workflows {
		f.client.PutWorkflow(t, r)
	}
	return f
}

// withWorker registers a worker for the actions, opens its stream, and returns f.
func (f *fixture) withWorker(actions ...string) *fixture {
	f.t.Helper()
	f.worker = f.client.Register(f.t, workerRequest(actions...))
	f.stream = f.client.Listen(f.t, f.worker)
	return f
}

// trigger starts a run with an empty input.
func (f *fixture) trigger(workflow string) state.RunID {
	f.t.Helper()
	return f.client.Trigger(f.t, triggerRequest(workflow, "{}"))
}

// assignTask starts a run of the workflow "w", and returns the next message to the worker.
func (f *fixture) assignTask() *compat.AssignedAction {
	f.t.Helper()
	f.trigger("w")
	return f.stream.Next(f.t)
}

// cancel cancels a run or a task run.
func (f *fixture) cancel(id string) {
	f.t.Helper()
	f.must(f.client.Admin.CancelTasks(transporttest.Context(f.t), &compatv1.CancelTasksRequest{ExternalIds: []string{id}}))
}

// replay repeats a run or a task run.
func (f *fixture) replay(id string) {
	f.t.Helper()
	f.must(f.client.Admin.ReplayTasks(transporttest.Context(f.t), &compatv1.ReplayTasksRequest{ExternalIds: []string{id}}))
}

// must stops the test if a call has failed.
func (f *fixture) must(_ any, err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}
