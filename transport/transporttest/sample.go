package transporttest

import (
	"bytes"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/google/uuid"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/auth"
)

// SampleRounds is the number of rounds in which [Cluster.AddSample] creates objects. They are a minute apart.
const SampleRounds = 12

// Sample describes a tenant with objects of every kind, for tests of lists.
//
// The workflow "hard" has one task, and "soft" has two. The events "paid" and "sent" start the workflows "bill" and
// "mail", which have no worker. Each round adds a run of "hard" or "soft", an event, a cron, a one-time schedule, an
// event filter, a rate limit, a topic, a webhook, a token, an entry in the audit log and a log line. Their fields repeat with
// different periods, so that the filters of a list select different rows.
type Sample struct {
	// Workers contains the two workers that execute tasks, "gpu-0" and "gpu-1". There are further workers in all other states.
	Workers [2]state.WorkerID
	// Parent is a run of "hard" in its second attempt. It has the log lines, and has started runs and schedules.
	Parent state.RunID
	// Runs and Events contain the IDs by round. The finished runs of the first half are in the history.
	Runs   []state.RunID
	Events []string
	// Durable is an evicted task with four steps.
	Durable *DurableTask

	cluster *Cluster
	tenant  state.TenantID
	client  *Client
	streams [2]*Stream
	start   time.Time
}

// AddSample fills the cluster's tenant with objects. It also adds the tenant "neighbour", whose objects have the same
// names and lie between them in all indexes.
func (c *Cluster) AddSample(tb testing.TB) *Sample {
	tb.Helper()
	c.setRetention(tb, SampleRounds/2*time.Minute-time.Second)
	neighbour, own := c.newSample(tb, c.AddTenant(tb, "neighbour")), c.newSample(tb, c.Tenant)
	for round := range SampleRounds {
		c.Advance(time.Minute)
		for _, s := range []*Sample{neighbour, own} {
			s.addRuns(tb, round)
			s.addEvent(tb, round)
			s.addSchedules(tb, round)
			s.addOtherObjects(tb, round)
		}
	}
	neighbour.addIdleWorkers(tb)
	own.addIdleWorkers(tb)

	own.Durable = c.StartDurableTask(tb, own.client)
	own.Durable.Remember(tb, "plan", `"ship"`)
	own.Durable.Wait(tb, "", Sleep(0, "a"))
	own.Durable.Spawn(tb, "{}")
	own.Durable.Wait(tb, "approval", Event("approved", "a"))
	own.Durable.Evict(tb)
	return own
}

// TimeOf returns the time of a round in the format of RFC 3339.
func (s *Sample) TimeOf(round int) string {
	return s.start.Add(time.Duration(round+1) * time.Minute).Format(time.RFC3339)
}

// FindRun returns a run with its task runs, and reports whether it is still in memory. The run must exist.
func (s *Sample) FindRun(id string) (run *state.Archived, inMemory bool) {
	view := s.cluster.View()
	r, ok := view.Run(state.RunID(id))
	if !ok {
		return s.cluster.findArchived(id), false
	}
	run = &state.Archived{Run: r}
	for _, id := range r.Tasks {
		t, _ := view.TaskRun(id)
		run.Tasks = append(run.Tasks, t)
	}
	return run, true
}

// ReloadSnapshot writes the state to a snapshot and continues with the state that it reads from there, as a node does
// after a restart. Unlike [Cluster.Restore], it builds all indexes again, and begins no new era.
func (c *Cluster) ReloadSnapshot(tb testing.TB) {
	tb.Helper()
	var snapshot bytes.Buffer
	if err := c.View().WriteSnapshot(&snapshot); err != nil {
		tb.Fatal(err)
	}
	machine, err := fsm.ReadSnapshot(&snapshot)
	if err != nil {
		tb.Fatal(err)
	}
	c.mu.Lock()
	c.machine = machine
	c.mu.Unlock()
	c.Notify(fsm.Effect{Kind: fsm.Reset})
}

// accept applies a command that must not be refused.
func (c *Cluster) accept(tb testing.TB, cmd fsm.Command) {
	tb.Helper()
	if res := c.Propose(tb, cmd); res.Refusal != nil {
		tb.Fatalf("%v is refused: %v", cmd, res.Refusal)
	}
}

// cycle returns the value for a round. The values repeat.
func cycle[T any](round int, values ...T) T { return values[round%len(values)] }

func sampleMetadata(round int) string {
	return fmt.Sprintf(`{"team":%q,"size":%q}`, cycle(round, "red", "blue", "green"), cycle(round/2, "small", "large"))
}

func (c *Cluster) newSample(tb testing.TB, tenant state.TenantID) *Sample {
	tb.Helper()
	node := c.Nodes[0]
	s := &Sample{cluster: c, tenant: tenant, client: node.ClientWith(tb, node.TokenOf(tb, tenant, auth.RoleSDK)), start: c.Wall()}
	unserved := []*compatv1.CreateTaskOpts{{ReadableId: "wait", Action: "none:none"}}
	for _, workflow := range []*compatv1.CreateWorkflowVersionRequest{
		{Name: "hard", Sticky: new(compatv1.StickyStrategy_HARD), Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "a", Action: "w:w", Retries: 1}}},
		{Name: "soft", Sticky: new(compatv1.StickyStrategy_SOFT), Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "a", Action: "w:w"}, {ReadableId: "b", Action: "w:w", Parents: []string{"a"}}}},
		{Name: "bill", EventTriggers: []string{"paid"}, Tasks: unserved, Idempotency: &compatv1.IdempotencyConfig{Expression: "input.id", TtlMs: time.Hour.Milliseconds()}},
		{Name: "mail", EventTriggers: []string{"sent"}, Tasks: unserved},
	} {
		s.client.PutWorkflow(tb, workflow)
	}
	for i := range s.Workers {
		s.Workers[i] = s.client.Register(tb, &compat.WorkerRegisterRequest{WorkerName: fmt.Sprint("gpu-", i), Actions: []string{"w:w"}, SlotConfig: map[string]int32{"default": 20}})
		s.streams[i] = s.client.Listen(tb, s.Workers[i])
	}
	s.Parent = s.client.Trigger(tb, &compatv1.TriggerWorkflowRequest{Name: "hard", DesiredWorkerId: new(string(s.Workers[0]))})
	s.streams[0].Failed(tb, s.nextTask(tb, s.streams[0], s.Parent), "first attempt")
	s.streams[0].Started(tb, s.nextTask(tb, s.streams[0], s.Parent))
	return s
}

// nextTask reads a worker's stream up to the next assignment for a run. It returns nil if no worker has a task of the run.
func (s *Sample) nextTask(tb testing.TB, stream *Stream, id state.RunID) *compat.AssignedAction {
	tb.Helper()
	if run, _ := s.FindRun(string(id)); !slices.ContainsFunc(run.Tasks, func(t *state.TaskRun) bool { return t.Status.Held() }) {
		return nil
	}
	for {
		if action := stream.Next(tb); action.GetWorkflowRunId() == string(id) { // skip the cancellations of earlier runs
			return action
		}
	}
}

func (s *Sample) cancel(tb testing.TB, run state.RunID) {
	tb.Helper()
	s.cluster.accept(tb, &limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: string(s.tenant), Ids: []string{string(run)}}}})
}

func (s *Sample) addRuns(tb testing.TB, round int) {
	tb.Helper()
	worker := cycle(round/3, 0, 1)
	request := &compatv1.TriggerWorkflowRequest{
		Name: cycle(round, "hard", "soft"), AdditionalMetadata: new(sampleMetadata(round)), DesiredWorkerId: new(string(s.Workers[worker])),
	}
	if cycle(round, true, true, false) {
		request.ParentId, request.ParentTaskRunExternalId, request.ChildIndex = new(string(s.Parent)), new(string(s.Parent)), new(int32(round))
	}
	run, stream := s.client.Trigger(tb, request), s.streams[worker]
	s.Runs = append(s.Runs, run)

	outcome := cycle(round, state.Completed, state.Running, state.Failed, state.Cancelled, state.Running)
	for task := s.nextTask(tb, stream, run); task != nil; task = s.nextTask(tb, stream, run) {
		stream.Started(tb, task)
		switch outcome { //nolint:exhaustive // the other statuses are no outcomes
		case state.Completed:
			stream.Completed(tb, task, `{"done":true}`)
		case state.Failed:
			stream.Failed(tb, task, "no paper")
		case state.Cancelled:
			s.cancel(tb, run)
		default:
			return
		}
	}
}

func (s *Sample) addEvent(tb testing.TB, round int) {
	tb.Helper()
	pushed, err := s.client.Events.Push(Context(tb), &compat.PushEventRequest{
		Key: cycle(round, "paid", "sent", "paid", "noise"), Scope: new(cycle(round/2, "eu", "us", "asia")), Payload: fmt.Sprintf(`{"id":"key-%d"}`, round),
		AdditionalMetadata: new(sampleMetadata(round)), EventTimestamp: timestamppb.New(s.cluster.Wall()),
	})
	if err != nil {
		tb.Fatal(err)
	}
	s.Events = append(s.Events, pushed.GetEventId())
	if event, _ := s.cluster.View().Event(pushed.GetEventId()); cycle(round, true, false, false) && len(event.Starts) > 0 {
		s.cancel(tb, event.RunOf(event.Starts[0].Workflow, event.Starts[0].Filter))
	}
}

func (s *Sample) addSchedules(tb testing.TB, round int) {
	tb.Helper()
	workflow, metadata := cycle(round/4, "mail", "hard", "soft"), []byte(sampleMetadata(round))
	cron := &limpetv1.ScheduleSpec{
		Id: uuid.NewString(), Workflow: workflow, Name: cycle(round, "nightly", "audit"), Cron: fmt.Sprint(round, " 0 * * *"), Metadata: metadata,
	}
	once := &limpetv1.ScheduleSpec{
		Id: uuid.NewString(), Workflow: workflow, Due: s.start.Add(time.Duration(1+round*5%SampleRounds) * time.Hour).UnixNano(), Metadata: metadata,
	}
	if cycle(round, true, false) {
		once.ParentRunId, once.ParentTaskRunId = string(s.Parent), string(s.Parent)
	}
	s.cluster.accept(tb, &limpetv1.Command{Kind: &limpetv1.Command_PutSchedules{PutSchedules: &limpetv1.PutSchedules{
		TenantId: string(s.tenant), Schedules: []*limpetv1.ScheduleSpec{cron, once},
	}}})
	if workflow == "mail" && round > 0 {
		s.cluster.accept(tb, &limpetv1.Command{Kind: &limpetv1.Command_FireSchedule{FireSchedule: &limpetv1.FireSchedule{ScheduleId: once.GetId(), Due: once.GetDue(), Tick: once.GetDue()}}})
	}
}

func (s *Sample) addOtherObjects(tb testing.TB, round int) {
	tb.Helper()
	tenant := string(s.tenant)
	for _, cmd := range []*limpetv1.Command{
		{Kind: &limpetv1.Command_PutFilter{PutFilter: &limpetv1.PutFilter{
			TenantId: tenant, FilterId: uuid.NewString(), Workflow: cycle(round, "hard", "soft"), Scope: new(cycle(round, "eu", "us", "asia")), Expression: new(fmt.Sprint("input.n == ", round)),
		}}},
		{Kind: &limpetv1.Command_PutRateLimit{PutRateLimit: &limpetv1.PutRateLimit{
			TenantId: tenant, Key: fmt.Sprint(cycle(round, "api-", "db-"), round), Limit: int64(10 + round*5%SampleRounds), Window: int64(time.Hour),
		}}},
		{Kind: &limpetv1.Command_PublishMessages{PublishMessages: &limpetv1.PublishMessages{
			TenantId: tenant, Namespace: cycle(round, "", "eu", "us"), Topic: fmt.Sprint(cycle(round, "chat-", "log-"), round), Messages: []*limpetv1.TopicMessage{{Payload: []byte("hello")}},
		}}},
		{Kind: &limpetv1.Command_PutWebhook{PutWebhook: &limpetv1.PutWebhook{
			TenantId: tenant, Name: fmt.Sprint("hook-", round), WebhookId: uuid.NewString(), EventKey: new("'k'"),
			Source: cycle(round, limpetv1.WebhookSource_WEBHOOK_SOURCE_GENERIC, limpetv1.WebhookSource_WEBHOOK_SOURCE_GITHUB, limpetv1.WebhookSource_WEBHOOK_SOURCE_LINEAR),
			Auth:   &limpetv1.WebhookAuth{Type: limpetv1.WebhookAuthType_WEBHOOK_AUTH_TYPE_API_KEY, Header: "X-Key", Secret: []byte("sealed")},
		}}},
		{Kind: &limpetv1.Command_KeepToken{KeepToken: &limpetv1.KeepToken{ // this also adds the entry to the audit log
			TenantId: tenant, TokenId: uuid.Must(uuid.NewV7()).String(), Name: fmt.Sprint("token-", round), Role: string(auth.RoleRead), Ttl: int64(time.Hour), ActorTenantId: tenant, Actor: "test",
		}}},
	} {
		s.cluster.accept(tb, cmd)
	}
	if _, err := s.client.Events.PutLog(Context(tb), &compat.PutLogRequest{
		TaskRunExternalId: string(s.Parent), CreatedAt: timestamppb.New(s.cluster.Wall()), TaskRetryCount: new(cycle[int32](round/6, 0, 1)),
		Level: new(cycle(round, "INFO", "WARN", "ERROR")), Message: fmt.Sprint(cycle(round, "Read ", "Wrote "), round),
	}); err != nil {
		tb.Fatal(err)
	}
}

// addIdleWorkers adds workers that are paused, draining, suspect and lost, two of each kind.
func (s *Sample) addIdleWorkers(tb testing.TB) {
	tb.Helper()
	for i := range 8 {
		id := s.client.Register(tb, &compat.WorkerRegisterRequest{
			WorkerName: fmt.Sprint(cycle(i/4, "gpu-idle-", "cpu-"), i), Actions: []string{"idle:idle"},
			Labels: map[string]*compat.WorkerLabels{"zone": {IntValue: new(cycle[int32](i, 0, 1))}, "disk": {StrValue: new(cycle(i, "ssd", "hdd", "ssd"))}},
		})
		if mode := cycle(i, limpetv1.WorkerMode_WORKER_MODE_PAUSED, limpetv1.WorkerMode_WORKER_MODE_DRAINING, 0, 0); mode != 0 {
			s.client.Listen(tb, id)
			s.cluster.accept(tb, &limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: &limpetv1.SetWorkerMode{TenantId: string(s.tenant), WorkerId: string(id), Mode: mode}}})
		} else if cycle(i, false, true) {
			s.cluster.LoseLease(tb, id, "silent")
		}
	}
}

// RestoreArchivedRuns moves all finished runs to the history, and then restores a backup in which some of them are
// still in memory. So these runs are in both places.
func (s *Sample) RestoreArchivedRuns(tb testing.TB) {
	tb.Helper()
	s.cluster.setRetention(tb, time.Hour)
	backup := s.cluster.View()
	s.cluster.setRetention(tb, time.Second)
	s.cluster.Advance(time.Minute)
	s.cluster.Restore(backup, backup.Era()+1)

	last := string(s.Runs[SampleRounds-2])
	if _, inMemory := s.FindRun(last); !inMemory || s.cluster.findArchived(last) == nil {
		tb.Fatalf("run %s is not both in memory and in the history", last)
	}
}

// setRetention sets how long finished runs stay in memory. It also makes all timeouts longer than a sample's age.
func (c *Cluster) setRetention(tb testing.TB, age time.Duration) {
	tb.Helper()
	const hour = int64(time.Hour)
	c.accept(tb, &limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{Settings: &limpetv1.Settings{
		RetentionAge: int64(age), ScheduleTimeout: hour, ExecutionTimeout: hour, DeliveryTimeout: hour,
	}}}})
}
