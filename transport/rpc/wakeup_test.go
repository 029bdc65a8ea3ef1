package rpc_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// The tests in this file make a change through one node, and expect its messages at another node before any time passes.
// So they fail if a message comes only with a timer or with the next change.

// rounds is how often a test repeats a change on the same streams.
const rounds = 3

// deliveries contains the ways in which a node learns of changes.
var deliveries = map[string]func(node *transporttest.Node, change func()){
	"entry by entry": func(_ *transporttest.Node, change func()) { change() },
	"all entries at once": func(node *transporttest.Node, change func()) {
		node.Lag()
		change()
		node.CatchUp()
	},
	"by a snapshot": func(node *transporttest.Node, change func()) {
		node.Lag()
		change()
		node.CatchUpBySnapshot()
	},
}

// twoNodes is a cluster in which a worker with two slots has its stream at the local node. All other calls go to the remote
// node.
type twoNodes struct {
	t             *testing.T
	cluster       *transporttest.Cluster
	local, remote *transporttest.Client
	worker        state.WorkerID
	tasks         *transporttest.Stream    // sends reports to the remote node
	held          []*compat.AssignedAction // attempts that the worker has received
}

func newTwoNodes(t *testing.T) *twoNodes {
	t.Helper()
	cluster := transporttest.New(t, transporttest.Config{Nodes: 2})
	e := &twoNodes{t: t, cluster: cluster, local: cluster.Nodes[0].Client(t), remote: cluster.Nodes[1].Client(t)}
	type flow = *compatv1.CreateWorkflowVersionRequest
	for _, r := range []flow{
		workflowV1("w", func(r flow) { r.EventTriggers = []string{"go"} }),
		retriedWorkflow("retried", 1),
		workflowV1("paused", func(r flow) { r.Tasks[0].Retries, r.Tasks[0].BackoffFactor = 1, new(float32(2)) }),
		workflowV1("awaits", func(r flow) {
			r.Tasks[0].Conditions = &compatv1.TaskConditions{UserEventConditions: []*compatv1.UserEventMatchCondition{{
				Base: &compatv1.BaseMatchCondition{ReadableDataKey: "paid", Action: compatv1.Action_QUEUE}, UserEventKey: "paid",
			}}}
		}),
		workflowV1("picky", func(r flow) {
			r.Tasks[0].WorkerLabels = map[string]*compatv1.DesiredWorkerLabels{"gpu": {StrValue: new("yes"), Required: new(true)}}
		}),
		oneTaskWorkflow("unserved"),
		workflowWithTasks("dag", "a", "b<a", "c<a"),
	} {
		e.remote.PutWorkflow(t, r)
	}
	r := workerRequest("w:w", "retried:retried", "paused:paused", "awaits:awaits", "picky:picky", "dag:a", "dag:b", "dag:c")
	r.SlotConfig["default"] = 2
	e.worker = e.local.Register(t, r)
	e.tasks = e.local.Listen(t, e.worker).ReportingTo(e.remote)
	return e
}

// must stops the test if a call has failed.
func (e *twoNodes) must(_ any, err error) {
	e.t.Helper()
	if err != nil {
		e.t.Fatal(err)
	}
}

func (e *twoNodes) trigger(workflow string) state.RunID {
	e.t.Helper()
	return e.remote.Trigger(e.t, &compatv1.TriggerWorkflowRequest{Name: workflow, AdditionalMetadata: new(`{"team":"red"}`)})
}

// start starts a run, and returns its first attempt, whose start the worker has reported.
func (e *twoNodes) start(workflow string) *compat.AssignedAction {
	e.t.Helper()
	e.trigger(workflow)
	a := e.tasks.Next(e.t)
	e.tasks.Started(e.t, a)
	e.held = append(e.held, a)
	return a
}

func (e *twoNodes) cancel(ids ...string) {
	e.t.Helper()
	e.must(e.remote.Admin.CancelTasks(e.t.Context(), &compatv1.CancelTasksRequest{ExternalIds: ids}))
}

func (e *twoNodes) setLabel(value string) {
	e.t.Helper()
	e.must(e.remote.Dispatcher.UpsertWorkerLabels(e.t.Context(), &compat.UpsertWorkerLabelsRequest{
		WorkerId: string(e.worker), Labels: map[string]*compat.WorkerLabels{"gpu": {StrValue: &value}},
	}))
}

// orders returns the messages that the worker has received, sorted. Each has the form "start TASK RETRIES".
func (e *twoNodes) orders() (out []string) {
	e.t.Helper()
	for _, a := range e.tasks.Arrived(e.t) {
		word := "cancel"
		if a.GetActionType() == compat.ActionType_START_STEP_RUN {
			word, e.held = "start", append(e.held, a)
		}
		out = append(out, fmt.Sprint(word, " ", a.GetTaskName(), " ", a.GetRetryCount()))
	}
	slices.Sort(out)
	return out
}

// completeAll completes all attempts of the worker, so that its slots are free.
func (e *twoNodes) completeAll() {
	e.t.Helper()
	for e.orders(); len(e.held) > 0; e.orders() {
		a := e.held[0]
		e.held = e.held[1:]
		e.tasks.Completed(e.t, a, "{}")
	}
}

func TestWorkerIsToldAtOnce(t *testing.T) {
	for name, c := range map[string]struct {
		// prepare returns the change.
		prepare func(e *twoNodes) func()
		want    []string
	}{
		"a run": {func(e *twoNodes) func() { return func() { e.trigger("w") } }, []string{"start w 0"}},
		"two runs in one call": {func(e *twoNodes) func() {
			r := &compat.BulkTriggerWorkflowRequest{Workflows: []*compatv1.TriggerWorkflowRequest{{Name: "w"}, {Name: "retried"}}}
			return func() { e.must(e.remote.Workflows.BulkTriggerWorkflow(e.t.Context(), r)) }
		}, []string{"start retried 0", "start w 0"}},
		"two events in one call": {func(e *twoNodes) func() {
			e.trigger("awaits")
			r := &compat.BulkPushEventRequest{Events: []*compat.PushEventRequest{{Key: "go"}, {Key: "paid"}}}
			return func() { e.must(e.remote.Events.BulkPush(e.t.Context(), r)) }
		}, []string{"start awaits 0", "start w 0"}},
		"a parent completes": {func(e *twoNodes) func() {
			a := e.start("dag")
			return func() { e.tasks.Completed(e.t, a, "{}") }
		}, []string{"start b 0", "start c 0"}},
		"a retry": {func(e *twoNodes) func() {
			a := e.start("retried")
			return func() { e.tasks.Failed(e.t, a, "no paper") }
		}, []string{"start retried 1"}},
		"the pause before a retry ends": {func(e *twoNodes) func() {
			e.tasks.Failed(e.t, e.start("paused"), "no paper")
			return func() { e.cluster.Advance(10 * time.Second) }
		}, []string{"start paused 1"}},
		"a replay": {func(e *twoNodes) func() {
			a := e.start("w")
			e.tasks.Completed(e.t, a, "{}")
			r := &compatv1.ReplayTasksRequest{ExternalIds: []string{a.GetWorkflowRunId()}}
			return func() { e.must(e.remote.Admin.ReplayTasks(e.t.Context(), r)) }
		}, []string{"start w 1"}},
		"a task frees its slot by completing": {func(e *twoNodes) func() {
			e.start("w")
			a := e.start("w")
			e.trigger("retried")
			return func() { e.tasks.Completed(e.t, a, "{}") }
		}, []string{"start retried 0"}},
		"a task releases its slot": {func(e *twoNodes) func() {
			e.start("w")
			r := &compat.ReleaseSlotRequest{TaskRunExternalId: e.start("w").GetTaskRunExternalId()}
			e.trigger("retried")
			return func() { e.must(e.remote.Dispatcher.ReleaseSlot(e.t.Context(), r)) }
		}, []string{"start retried 0"}},
		"the worker gets a label": {func(e *twoNodes) func() {
			e.setLabel("no")
			e.trigger("picky")
			return func() { e.setLabel("yes") }
		}, []string{"start picky 0"}},
		"two cancellations in one call": {func(e *twoNodes) func() {
			a, b := e.start("w"), e.start("retried")
			return func() { e.cancel(a.GetWorkflowRunId(), b.GetWorkflowRunId()) }
		}, []string{"cancel retried 0", "cancel w 0"}},
		"a cancellation after a completion": {func(e *twoNodes) func() {
			a, b := e.start("w"), e.start("retried")
			return func() {
				e.tasks.Completed(e.t, a, "{}")
				e.cancel(b.GetWorkflowRunId())
			}
		}, []string{"cancel retried 0"}},
		"two timeouts, one with a retry": {func(e *twoNodes) func() {
			e.start("w")
			e.start("retried")
			return func() { e.cluster.Advance(61 * time.Second) }
		}, []string{"cancel retried 0", "cancel w 0", "start retried 1"}},
	} {
		for how, deliver := range deliveries {
			t.Run(name+"/"+how, func(t *testing.T) {
				testkit.AtOnce(t, func(t *testing.T) {
					e := newTwoNodes(t)
					for round := range rounds {
						change := c.prepare(e)
						e.tasks.WantNothing(t)
						deliver(e.cluster.Nodes[0], change)
						if got := e.orders(); !slices.Equal(got, c.want) {
							t.Fatalf("round %d: the worker got %q, want %q", round+1, got, c.want)
						}
						e.completeAll()
					}
				})
			})
		}
	}
}

// followRun subscribes to the events of a run, and returns when the node serves the stream.
func followRun(tb testing.TB, c *transporttest.Client, run string) *transporttest.Inbox[*compat.WorkflowEvent] {
	tb.Helper()
	stream, err := c.Dispatcher.SubscribeToWorkflowEvents(transporttest.Context(tb), &compat.SubscribeToWorkflowEventsRequest{WorkflowRunId: &run})
	if err != nil {
		tb.Fatal(err)
	}
	synctest.Wait()
	return transporttest.NewInbox(stream.Recv)
}

// followTeam subscribes to the events of all runs whose metadata names the team. It waits for the headers, which the
// node sends when the subscription is active.
func followTeam(tb testing.TB, c *transporttest.Client, team string) *transporttest.Inbox[*compat.WorkflowEvent] {
	tb.Helper()
	stream, err := c.Dispatcher.SubscribeToWorkflowEvents(transporttest.Context(tb), &compat.SubscribeToWorkflowEventsRequest{
		AdditionalMetaKey: new("team"), AdditionalMetaValue: &team,
	})
	if err == nil {
		_, err = stream.Header()
	}
	if err != nil {
		tb.Fatal(err)
	}
	synctest.Wait()
	return transporttest.NewInbox(stream.Recv)
}

// eventTypes returns the types of events. The type of an event that ends a run begins with "run".
func eventTypes(events []*compat.WorkflowEvent) (out []string) {
	for _, e := range events {
		word := strings.TrimPrefix(e.GetEventType().String(), "RESOURCE_EVENT_TYPE_")
		if e.GetHangup() {
			word = "run " + word
		}
		out = append(out, word)
	}
	return out
}

// runChange is a change of a run that its subscribers must see.
type runChange struct {
	// prepare starts a run, and returns its ID and the change.
	prepare func(e *twoNodes) (run string, change func())
	want    []string // types of the events
}

func runChanges() map[string]runChange {
	ofAttempt := func(workflow string, change func(e *twoNodes, a *compat.AssignedAction), want ...string) runChange {
		return runChange{func(e *twoNodes) (string, func()) {
			a := e.start(workflow)
			return a.GetWorkflowRunId(), func() { change(e, a) }
		}, want}
	}
	return map[string]runChange{
		"a start": {func(e *twoNodes) (string, func()) {
			run, a := e.trigger("w"), e.tasks.Next(e.t)
			e.held = append(e.held, a)
			return string(run), func() { e.tasks.Started(e.t, a) }
		}, []string{"STARTED"}},
		"two chunks": ofAttempt("w", func(e *twoNodes, a *compat.AssignedAction) {
			for range 2 {
				e.must(e.remote.Events.PutStreamEvent(e.t.Context(), &compat.PutStreamEventRequest{TaskRunExternalId: a.GetTaskRunExternalId(), Message: []byte("x")}))
			}
		}, "STREAM", "STREAM"),
		"the first task completes": ofAttempt("dag", func(e *twoNodes, a *compat.AssignedAction) { e.tasks.Completed(e.t, a, "{}") }, "COMPLETED"),
		"the run completes":        ofAttempt("w", func(e *twoNodes, a *compat.AssignedAction) { e.tasks.Completed(e.t, a, "{}") }, "COMPLETED", "run COMPLETED"),
		"the run fails":            ofAttempt("w", func(e *twoNodes, a *compat.AssignedAction) { e.tasks.Failed(e.t, a, "no paper") }, "FAILED", "run FAILED"),
		"a parent fails": ofAttempt("dag", func(e *twoNodes, a *compat.AssignedAction) { e.tasks.Failed(e.t, a, "no paper") },
			"FAILED", "CANCELLED", "CANCELLED", "run FAILED"),
		"a client cancels": ofAttempt("w", func(e *twoNodes, a *compat.AssignedAction) { e.cancel(a.GetWorkflowRunId()) }, "CANCELLED", "run CANCELLED"),
		"the worker cancels": ofAttempt("w", func(e *twoNodes, a *compat.AssignedAction) {
			e.tasks.Report(e.t, a, compat.StepActionEventType_STEP_EVENT_TYPE_CANCELLED, "")
		}, "CANCELLED", "run CANCELLED"),
		"an execution timeout": ofAttempt("w", func(e *twoNodes, _ *compat.AssignedAction) { e.cluster.Advance(61 * time.Second) }, "TIMED_OUT", "run FAILED"),
		"a schedule timeout": {func(e *twoNodes) (string, func()) {
			return string(e.trigger("unserved")), func() { e.cluster.Advance(6 * time.Minute) }
		}, []string{"TIMED_OUT", "run FAILED"}},
	}
}

func TestSubscribersAreToldAtOnce(t *testing.T) {
	for name, c := range runChanges() {
		for how, deliver := range deliveries {
			t.Run(name+"/"+how, func(t *testing.T) {
				testkit.AtOnce(t, func(t *testing.T) {
					e := newTwoNodes(t)
					streams := []*resultSubscription{subscribe(t, e.local), subscribe(t, e.local)}
					ends := strings.HasPrefix(c.want[len(c.want)-1], "run ")
					for round := range rounds {
						run, change := c.prepare(e)
						events := followRun(t, e.local, run)
						events.Arrived(t)
						for _, s := range streams {
							s.sendRunID(state.RunID(run))
							s.WantNothing(t)
						}
						deliver(e.cluster.Nodes[0], change)
						if got := eventTypes(events.Arrived(t)); !slices.Equal(got, c.want) {
							t.Fatalf("round %d: got the events %q, want %q", round+1, got, c.want)
						}
						if !ends {
							streams[0].WantNothing(t)
							e.completeAll()
						}
						for _, s := range streams {
							s.wantResults(run)
						}
						e.completeAll()
					}
				})
			})
		}
	}
}

func TestFollowersAreToldAtOnce(t *testing.T) {
	for name, c := range runChanges() {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				e := newTwoNodes(t)
				first, other, second := followTeam(t, e.local, "red"), followTeam(t, e.local, "green"), followTeam(t, e.local, "red")
				for round := range rounds {
					_, change := c.prepare(e)
					first.Arrived(t)
					second.Arrived(t)
					change()
					if a, b := eventTypes(first.Arrived(t)), eventTypes(second.Arrived(t)); !slices.Equal(a, c.want) || !slices.Equal(b, c.want) {
						t.Fatalf("round %d: the followers got %q and %q, want %q", round+1, a, b, c.want)
					}
					e.completeAll()
				}
				other.WantNothing(t)
			})
		})
	}
}

// One notification can name several runs, of which some have not ended.
func TestRunsThatChangeTogetherAreAllReported(t *testing.T) {
	for how, deliver := range deliveries {
		t.Run(how, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				e := newTwoNodes(t)
				results, follower := subscribe(t, e.local), followTeam(t, e.local, "red")
				var cancelled []string
				for i := range 20 {
					run := e.trigger("unserved")
					if results.sendRunID(run); i%2 == 0 {
						cancelled = append(cancelled, string(run))
					}
				}
				results.WantNothing(t)
				deliver(e.cluster.Nodes[0], func() { e.cancel(cancelled...) })
				results.wantResults(cancelled...)
				if got := eventTypes(follower.Arrived(t)); how != "by a snapshot" && len(got) != 2*len(cancelled) {
					t.Errorf("the follower got %q, want the ends of %d tasks and runs", got, len(cancelled))
				}
			})
		})
	}
}

// A node that lags must catch up before it answers that it doesn't know an object, and needs no timer for that.
func TestLaggingNodeServesCallsAtOnce(t *testing.T) {
	for name, call := range map[string]func(e *twoNodes, a *compat.AssignedAction){
		"a heartbeat": func(e *twoNodes, _ *compat.AssignedAction) {
			e.must(e.local.Dispatcher.Heartbeat(e.t.Context(), &compat.HeartbeatRequest{WorkerId: string(e.worker)}))
			if n := e.cluster.Nodes[0].HeartbeatCount(e.worker); n != 1 {
				e.t.Errorf("the node has recorded %d heartbeats, want 1", n)
			}
		},
		"a new stream": func(e *twoNodes, _ *compat.AssignedAction) { e.local.Listen(e.t, e.worker).WantNothing(e.t) },
		"the details of a run": func(e *twoNodes, a *compat.AssignedAction) {
			e.must(e.local.Admin.GetRunDetails(e.t.Context(), &compatv1.GetRunDetailsRequest{ExternalId: a.GetWorkflowRunId()}))
		},
		"the events of a run": func(e *twoNodes, a *compat.AssignedAction) {
			followRun(e.t, e.local, a.GetWorkflowRunId()).Next(e.t)
		},
		"a report": func(e *twoNodes, a *compat.AssignedAction) {
			e.tasks.ReportingTo(e.local).Completed(e.t, a, "{}")
			wantTaskStatus(e.t, e.cluster, a, state.Completed)
		},
		"a report without a retry count": func(e *twoNodes, a *compat.AssignedAction) {
			e.must(e.local.Dispatcher.SendStepActionEvent(e.t.Context(), &compat.StepActionEvent{
				TaskRunExternalId: a.GetTaskRunExternalId(), JobRunId: a.GetJobRunId(), EventType: compat.StepActionEventType_STEP_EVENT_TYPE_FAILED,
			}))
			wantTaskStatus(e.t, e.cluster, a, state.Failed)
		},
		"a cancellation by a filter": func(e *twoNodes, a *compat.AssignedAction) {
			e.must(e.local.Admin.CancelTasks(e.t.Context(), &compatv1.CancelTasksRequest{Filter: &compatv1.TasksFilter{AdditionalMetadata: []string{"team:red"}}}))
			wantTaskStatus(e.t, e.cluster, a, state.Cancelled)
		},
		"a child run": func(e *twoNodes, a *compat.AssignedAction) {
			child := e.local.Trigger(e.t, &compatv1.TriggerWorkflowRequest{Name: "unserved", ParentTaskRunExternalId: new(a.GetTaskRunExternalId())})
			if r, _ := e.cluster.View().Run(child); !strings.Contains(string(r.Metadata), `"team":"red"`) {
				e.t.Errorf("the child has the metadata %s, want the team of its parent", r.Metadata)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				e := newTwoNodes(t)
				e.remote.PutWorkflow(t, oneTaskWorkflow("new"))
				e.cluster.Nodes[0].Lag()
				e.worker = e.remote.Register(t, workerRequest("new:new"))
				e.tasks = e.remote.Listen(t, e.worker)
				call(e, e.start("new"))
			})
		})
	}
}

// The node knows the object of each call, but in an older state, in which the caller had no right to it.
func TestLaggingNodeRefusesNothingBecauseOfOldState(t *testing.T) {
	for name, test := range map[string]func(e *twoNodes, lag func()){
		"a child of a task that was queued": func(e *twoNodes, lag func()) {
			e.setLabel("no")
			task := string(e.trigger("picky")) // the only task run of a run has the run's ID
			lag()
			e.setLabel("yes")
			e.local.Trigger(e.t, &compatv1.TriggerWorkflowRequest{Name: "unserved", ParentTaskRunExternalId: &task})
		},
		"a heartbeat of a restarted worker": func(e *twoNodes, lag func()) {
			one, two := workerProcess{e.t, e.remote, "p1"}, workerProcess{e.t, e.remote, "p2"}
			id := one.requireWorkerID(one.register("gpu-1", "g1"))
			lag()
			one.reportExit(id)
			two.requireWorkerID(two.register("gpu-1", "g1"))
			e.must(e.local.Dispatcher.Heartbeat(two.ctx(), &compat.HeartbeatRequest{WorkerId: string(id)}))
		},
		"a report about a batch that was not full": func(e *twoNodes, lag func()) {
			e.remote.PutWorkflow(e.t, workflowV1("many", func(r *compatv1.CreateWorkflowVersionRequest) {
				r.Tasks[0].Batch = &compatv1.TaskBatchConfig{BatchMaxSize: 2}
			}))
			stream := e.remote.Listen(e.t, e.remote.Register(e.t, workerRequest("many:many")))
			first := e.trigger("many")
			lag()
			second, a := e.trigger("many"), stream.Next(e.t)
			e.must(e.local.Dispatcher.SendBatchActionEvent(e.t.Context(), &compat.BatchActionEvent{
				JobId: a.GetJobId(), BatchId: a.BatchId, EventType: compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED,
				Items: []*compat.BatchActionEventItem{{TaskRunExternalId: string(first), EventPayload: "{}"}, {TaskRunExternalId: string(second), EventPayload: "{}"}},
			}))
			subscribe(e.t, e.remote, first, second).wantResults(string(first), string(second))
		},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				e := newTwoNodes(t)
				test(e, e.cluster.Nodes[0].Lag)
			})
		})
	}
}

func wantTaskStatus(tb testing.TB, cluster *transporttest.Cluster, a *compat.AssignedAction, want state.Status) {
	tb.Helper()
	if task, _ := cluster.View().TaskRun(state.TaskRunID(a.GetTaskRunExternalId())); task.Status != want {
		tb.Errorf("the task %s is %s, want %s", a.GetTaskName(), task.Status, want)
	}
}
