package fsm_test

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	verdicts "github.com/limpet-dev/limpet/internal/expr/triggerexpr"
	"github.com/limpet-dev/limpet/internal/testtools/tables"
	"github.com/limpet-dev/limpet/scheduler"
)

const testTenant = "11111111-1111-4111-8111-111111111111"

// testCluster runs the state machine together with the scheduler, without Raft. As on a leader, each log entry contains
// some commands and then the decisions of the scheduler about their outcome. Scenarios use names instead of IDs.
type testCluster struct {
	t                 testing.TB
	m                 *fsm.Machine
	now               state.Instant
	wallAhead         time.Duration // how far the wall clock has jumped
	createdIDs        int
	names             map[string]string // scenario name -> id
	last              fsm.Result
	effects           []fsm.Effect // of the latest entry
	fencedReportCount int
	entries           []*fsm.Entry
	history           []*state.Archived // the runs that have left the state, oldest first
	rows              parkedRows
	// If withoutScheduler is true, apply doesn't call the scheduler.
	withoutScheduler bool
	// If skipsInvariantChecks is true, apply doesn't check the invariants, which saves time.
	skipsInvariantChecks bool
	// If evaluatesKeys is true, the method trigger evaluates the limit keys of a run, as the node that receives a
	// request does. Otherwise, the leader evaluates them later.
	evaluatesKeys       bool
	expressionEvaluator verdicts.Evaluator
	// incarnation maps the name of a worker to the incarnation of its process.
	incarnation map[string]string
}

func newTestCluster(tb testing.TB) *testCluster {
	tb.Helper()
	return newTestClusterAt(tb, state.NewestLevel)
}

// newTestClusterAt returns a test cluster at the given level of the rules.
func newTestClusterAt(tb testing.TB, level int32) *testCluster {
	tb.Helper()
	b := &testCluster{t: tb, m: fsm.NewMachine(), names: map[string]string{}, incarnation: map[string]string{}}
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{
		TenantId: testTenant, TenantName: "default", ClusterId: "c1", KeyId: "k1", Key: []byte{1}, Level: level,
	}}})
	return b
}

// nextID returns a new ID. The IDs are the same each time a test runs.
func (b *testCluster) nextID() string {
	b.createdIDs++
	return fmt.Sprintf("00000000-0000-7000-8000-%012x", b.createdIDs)
}

func (b *testCluster) id(name string) string {
	if b.names[name] == "" {
		b.names[name] = b.nextID()
	}
	return b.names[name]
}

func (b *testCluster) nameOf(id string) string {
	for _, name := range slices.Sorted(maps.Keys(b.names)) {
		if b.names[name] == id {
			return name
		}
	}
	return id
}

// apply applies the commands and the decisions of the scheduler as one log entry. It returns the result of the first
// command.
func (b *testCluster) apply(cmds ...fsm.Command) fsm.Result {
	b.t.Helper()
	stamp := state.Stamp{Instant: b.now, Wall: int64(b.now) + int64(b.wallAhead) + 1} // not 0, because in the state a wall time of 0 means that something has not happened
	entry := &fsm.Entry{Stamp: stamp, Commands: slices.Clone(cmds)}
	b.effects = nil
	b.checkStep(func() fsm.Outcome { return b.m.Begin(stamp) })
	if results := b.applyStep(cmds); len(results) > 0 {
		b.last = results[0]
	}
	// scheduler.Plan would anticipate the runs of a stored key's timers, which only the next entry starts.
	due, isDue := b.m.Peek().Due(state.StoredKeyTimer)
	isKeyDue := isDue && due.Kind <= state.KeyDateTimer
	for round := 0; !b.withoutScheduler && !isKeyDue; round++ {
		if round > 100 {
			b.t.Fatal("the scheduler still makes decisions after 100 rounds")
		}
		more := scheduler.Plan(b.m.View())
		for i, r := range b.applyStep(more) {
			if r.Refusal != nil {
				b.t.Fatalf("the machine refused a decision of the scheduler: %v: %v", more[i], r.Refusal)
			}
		}
		entry.Commands = append(entry.Commands, more...)
		if len(more) < scheduler.MaxAssignments {
			break
		}
	}
	b.entries = append(b.entries, entry)
	if b.skipsInvariantChecks {
		return b.last
	}
	v := b.m.View()
	bad := v.Check()
	if !b.withoutScheduler {
		bad = append(bad, forgottenAssignments(v)...)
	}
	if len(bad) > 0 {
		b.t.Fatalf("invariants do not hold: %s", b.namesForIDs(strings.Join(bad, "; ")))
	}
	return b.last
}

func (b *testCluster) applyStep(cmds []fsm.Command) []fsm.Result {
	b.t.Helper()
	if len(cmds) == 0 {
		return nil
	}
	return b.checkStep(func() fsm.Outcome { return b.m.ApplyCommands(cmds) })
}

// checkStep calls step, which applies a part of a log entry, and returns its results. It fails the test if the step
// leaves work for later, or changes something without the effect that wakes the readers.
func (b *testCluster) checkStep(step func() fsm.Outcome) []fsm.Result {
	b.t.Helper()
	var before state.View
	if !b.skipsInvariantChecks {
		before = b.m.View()
	}
	out := step()
	if writes := currentValueWrites(b.m); len(writes) > 0 {
		writtenValues.Add(writes)
		b.rows = b.rows.after(writes)
	}
	b.history = append(b.history, out.Forgotten...)
	b.fencedReportCount, b.effects = b.fencedReportCount+out.Fenced, append(b.effects, out.Effects...)
	if lists := unfinishedWork(b.m); len(lists) > 0 {
		b.t.Fatalf("work is left for the next command in %s", lists)
	}
	if b.skipsInvariantChecks || len(out.Results) == 0 && out.Timers == 0 {
		return out.Results
	}
	if late := (&stepCheck{before: before, after: b.m.Peek(), effects: out.Effects, news: currentNews(b.m), history: b.history}).run(); len(late) > 0 {
		b.t.Fatalf("too late: %s", b.namesForIDs(strings.Join(late, "; ")))
	}
	return out.Results
}

// expectRefusal fails the test unless the machine refuses the command as want says; see describeRefusal. In want, `...`
// stands for any text. A refused command must not change the state.
func (b *testCluster) expectRefusal(c fsm.Command, want string) {
	b.t.Helper()
	d := b.m.Draft(b.m.Stamp())
	before := d.View().Hash()
	no := d.Try(c)
	if no == nil {
		b.t.Fatalf("the command is accepted, want the refusal %s", want)
	}
	if got := describeRefusal(no); !matches(got, want) {
		b.t.Errorf("the refusal is\n%s, want\n%s", got, want)
	}
	if d.View().Hash() != before {
		b.t.Errorf("a refused command has changed the state: %v", no)
	}
}

// advance advances the cluster time by d. As the leader does, it applies an entry at each deadline.
func (b *testCluster) advance(d time.Duration) {
	end := b.now.Add(d)
	for {
		at, ok := b.m.Peek().NextTimer()
		if !ok || at > end {
			break
		}
		b.now = max(b.now, at)
		b.apply()
	}
	b.now = end
	b.apply()
}

// The following methods apply commands. They identify objects by the names of the scenario.

type taskSpec struct {
	name    string
	parents []string
	opts    map[string]string
}

func (b *testCluster) registerWorkflow(name string, sticky limpetv1.Strategy, tasks []taskSpec) fsm.Result {
	b.t.Helper()
	def := &limpetv1.WorkflowDefinition{Name: name, Sticky: sticky}
	for _, t := range tasks {
		td := &limpetv1.TaskDefinition{
			Name: t.name, Action: name + ":" + t.name, Parents: t.parents,
			Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}},
		}
		if v := t.opts["retries"]; v != "" {
			td.Retries = int32(atoi(b.t, v))
		}
		td.Durable = t.opts["durable"] != ""
		if v := t.opts["reassignments"]; v != "" {
			td.MaxReassignments, td.Unserved = new(int32(atoi(b.t, v))), []string{definition.ReassignmentsOption}
		}
		if v := t.opts["schedule"]; v != "" {
			td.ScheduleTimeout = int64(parseDuration(b.t, v))
		}
		if v := t.opts["timeout"]; v != "" {
			td.ExecutionTimeout = int64(parseDuration(b.t, v))
		}
		if v := t.opts["backoff"]; v != "" {
			td.BackoffFactorMilli = int64(atoi(b.t, v)) * 1000
		}
		if v := t.opts["label"]; v != "" {
			key, val, _ := strings.Cut(v, "=")
			td.Labels = []*limpetv1.LabelWish{{Label: &limpetv1.Label{Key: key, Text: val}, Required: t.opts["required"] != "", Weight: 100}}
		}
		td.Conditions = append(td.Conditions, parseConditions(b.t, "wait", limpetv1.ConditionAction_CONDITION_ACTION_QUEUE, t.opts["wait"])...)
		td.Conditions = append(td.Conditions, parseConditions(b.t, "skip", limpetv1.ConditionAction_CONDITION_ACTION_SKIP, t.opts["skip"])...)
		td.Conditions = append(td.Conditions, parseConditions(b.t, "cancel", limpetv1.ConditionAction_CONDITION_ACTION_CANCEL, t.opts["cancel"])...)
		if v := t.opts["limit"]; v != "" {
			td.Concurrency = parseLimit(b.t, v)
		}
		if v := t.opts["runlimit"]; v != "" {
			def.Concurrency = parseLimit(b.t, v)
		}
		if v := t.opts["key"]; v != "" {
			def.StickyKey = &limpetv1.StickyKeyDeclaration{Space: cmp.Or(t.opts["space"], "c"), Expression: v}
		}
		if t.opts["turns"] != "" { // the runs of a key take turns with those of other workflows
			limit := concurrencyLimit(definition.GroupRoundRobin, 1, "string("+t.opts["key"]+")")
			limit.Name, limit.TenantScoped = limpetv1.StickyKeyPrefix+cmp.Or(t.opts["space"], "c"), true
			if t.opts["turns"] == "other" { // the same limit, but the state machine doesn't recognize it by its name
				limit.Name = "other"
			}
			def.Concurrency = []*limpetv1.Concurrency{limit}
		}
		if where := t.opts["plain"]; where != "" { // the limit of the key c/1 as release 0.0.3 stores it, without a key
			limit := concurrencyLimit(definition.GroupRoundRobin, 1, "'1'")
			limit.Name, limit.TenantScoped = limpetv1.StickyKeyPrefix+"c", true
			if where == "task" {
				td.Concurrency = []*limpetv1.Concurrency{limit}
			} else {
				def.Concurrency = []*limpetv1.Concurrency{limit}
			}
		}
		if t.opts["stored"]+t.opts["unrecorded"]+t.opts["shared"] != "" {
			def.ClassOptions = &limpetv1.ClassOptions{Stored: t.opts["stored"] != "", Unrecorded: t.opts["unrecorded"] != "", Shared: t.opts["shared"] != ""}
			def.ClassOptions.TimerOnly = t.opts["timeronly"] != ""
		}
		if def.GetClassOptions().GetShared() {
			td.Slots[0].Type = limpetv1.SharedSlotType
		}
		if def.GetClassOptions().GetStored() {
			td.Action += limpetv1.StoredActionSuffix
		}
		if v := t.opts["rate"]; v != "" {
			td.RateLimits = []*limpetv1.RateLimit{{Key: v, Units: 1}}
		}
		if size, interval, ok := strings.Cut(t.opts["batch"], "/"); ok {
			td.Batch = &limpetv1.Batch{MaxSize: int32(atoi(b.t, size)), MaxInterval: int64(parseDuration(b.t, interval))}
		}
		if v := t.opts["slots"]; v != "" {
			td.Slots[0].Units = int32(atoi(b.t, v))
		}
		if t.opts["onfailure"] != "" {
			def.OnFailure = td
		} else {
			def.Tasks = append(def.Tasks, td)
		}
	}
	raw := marshal(b.t, def)
	return b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
		TenantId: testTenant, WorkflowId: b.nextID(), VersionId: b.nextID(), Definition: raw,
	}}})
}

func marshal(tb testing.TB, m proto.Message) []byte {
	tb.Helper()
	raw, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	if err != nil {
		tb.Fatal(err)
	}
	return raw
}

// parseLimit parses MAX or MAX/STRATEGY, and returns one concurrency limit with the same key for all runs.
func parseLimit(tb testing.TB, text string) []*limpetv1.Concurrency {
	tb.Helper()
	most, name, _ := strings.Cut(text, "/")
	strategy, ok := map[string]definition.LimitStrategy{
		"": definition.GroupRoundRobin, "in-progress": definition.CancelInProgress, "newest": definition.CancelNewest,
		"keep-newest": definition.CancelQueuedExceptNewest, "keep-oldest": definition.CancelQueuedExceptOldest,
	}[name]
	if !ok {
		tb.Fatalf("unknown strategy %q", name)
	}
	return []*limpetv1.Concurrency{concurrencyLimit(strategy, int32(atoi(tb, most)), "'all'")}
}

// parseConditions parses groups joined by &, of alternatives joined by |. An alternative is sleep/10s,
// event/KEY[/EXPRESSION] or parent/TASK/EXPRESSION.
func parseConditions(tb testing.TB, name string, action limpetv1.ConditionAction, text string) []*limpetv1.Condition {
	tb.Helper()
	var out []*limpetv1.Condition
	if text == "" {
		return nil
	}
	for g, group := range strings.Split(text, "&") {
		for alt := range strings.SplitSeq(group, "|") {
			f := append(strings.SplitN(alt, "/", 3), "", "")
			c := &limpetv1.Condition{Action: action, Group: fmt.Sprintf("%s-%d", name, g), Key: f[1], Expression: f[2]}
			switch f[0] {
			case "sleep":
				c.Kind, c.Sleep = limpetv1.ConditionKind_CONDITION_KIND_SLEEP, int64(parseDuration(tb, f[1]))
			case "event":
				c.Kind, c.EventKey = limpetv1.ConditionKind_CONDITION_KIND_EVENT, f[1]
			case "parent":
				c.Kind, c.Parent = limpetv1.ConditionKind_CONDITION_KIND_PARENT, f[1]
			default:
				tb.Fatalf("unknown condition %q", alt)
			}
			out = append(out, c)
		}
	}
	return out
}

func (b *testCluster) registerNamedWorker(name string, slots int32, labels []*limpetv1.Label, actions ...string) {
	b.t.Helper()
	slices.Sort(actions)
	b.registerWorker(&limpetv1.RegisterWorker{
		WorkerId: b.id(name), Name: name, Actions: actions, Labels: labels,
		Slots: []*limpetv1.SlotRequest{{Type: "default", Units: slots}},
	})
}

// registerWorker registers a worker, and stores its ID under its name. This can be the ID of an earlier worker with the
// same identity.
func (b *testCluster) registerWorker(c *limpetv1.RegisterWorker) fsm.Result {
	b.t.Helper()
	c.TenantId = testTenant
	res := b.apply(&limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: c}})
	if res.Refusal == nil {
		b.names[c.GetName()] = res.IDs[0]
		b.incarnation[c.GetName()] = c.GetIncarnation()
	}
	return res
}

func (b *testCluster) attach(name, node string) {
	b.t.Helper()
	b.createdIDs++
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_AttachSession{AttachSession: &limpetv1.AttachSession{
		WorkerId: b.id(name), Node: node, Session: fmt.Sprintf("s%d", b.createdIDs), Incarnation: b.incarnation[name],
	}}})
}

func (b *testCluster) worker(name string) *state.Worker {
	b.t.Helper()
	w, ok := b.m.Peek().Worker(state.WorkerID(b.id(name)))
	if !ok {
		b.t.Fatalf("no worker %q", name)
	}
	return w
}

func (b *testCluster) detach(name string) {
	b.t.Helper()
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_DetachSession{DetachSession: &limpetv1.DetachSession{
		WorkerId: b.id(name), Session: string(b.worker(name).Lease.Session), Reason: "stream broke", Why: fsm.ReasonToProto(cause.Quote("stream broke")),
	}}})
}

func (b *testCluster) loseWorker(name string) {
	b.t.Helper()
	w := b.worker(name)
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_LoseLease{LoseLease: &limpetv1.LoseLease{
		WorkerId: string(w.ID), Epoch: w.Lease.Epoch, Session: string(w.Lease.Session), Reason: "silence", Why: fsm.ReasonToProto(cause.Quote("silence")),
	}}})
}

func (b *testCluster) changeWorkerMode(name string, mode limpetv1.WorkerMode) {
	b.t.Helper()
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: &limpetv1.SetWorkerMode{
		TenantId: testTenant, WorkerId: b.id(name), Mode: mode,
	}}})
}

// drain starts to drain a worker. by is the duration until the deadline, or empty for no deadline.
func (b *testCluster) drain(name, by string) {
	b.t.Helper()
	c := &limpetv1.SetWorkerMode{TenantId: testTenant, WorkerId: b.id(name), Mode: limpetv1.WorkerMode_WORKER_MODE_DRAINING}
	if by != "" {
		c.Deadline = int64(parseDuration(b.t, by))
	}
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: c}})
}

func (b *testCluster) trigger(spec *limpetv1.RunSpec) fsm.Result {
	b.t.Helper()
	c := &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: testTenant, Runs: []*limpetv1.RunSpec{spec}}}}
	if b.evaluatesKeys {
		b.expressionEvaluator.Fill(b.m.Peek, c)
	}
	return b.apply(c)
}

// task returns the task run that scenarios call RUN.TASK. A path without a task means the first task run of the run.
func (b *testCluster) task(path string) *state.TaskRun {
	b.t.Helper()
	run, task, _ := strings.Cut(path, ".")
	v := b.m.Peek()
	r, ok := v.Run(state.RunID(b.id(run)))
	if !ok {
		b.t.Fatalf("no run %q", run)
	}
	for _, id := range r.Tasks {
		if t, ok := v.TaskRun(id); ok && (v.Task(t).Name == task || task == "") {
			return t
		}
	}
	b.t.Fatalf("no task %q", path)
	return nil
}

func (b *testCluster) reportTaskRun(verb, path string, attempt int32, text string) {
	b.t.Helper()
	t := b.task(path)
	b.apply(withEmptyCommit(b.m.Peek(), t, reportCommand(verb, string(t.ID), attempt, text)))
}

func reportCommand(verb, task string, attempt int32, text string) fsm.Command {
	switch verb {
	case "started":
		return &limpetv1.Command{Kind: &limpetv1.Command_ReportStarted{ReportStarted: &limpetv1.ReportStarted{
			TenantId: testTenant, TaskRunId: task, Attempt: attempt,
		}}}
	case "cancelled":
		return &limpetv1.Command{Kind: &limpetv1.Command_ReportCancelled{ReportCancelled: &limpetv1.ReportCancelled{
			TenantId: testTenant, TaskRunId: task, Attempt: attempt,
		}}}
	case "failed":
		return &limpetv1.Command{Kind: &limpetv1.Command_ReportFailed{ReportFailed: &limpetv1.ReportFailed{
			TenantId: testTenant, TaskRunId: task, Attempt: attempt, Error: text,
		}}}
	default:
		return &limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{
			TenantId: testTenant, TaskRunId: task, Attempt: attempt, Output: []byte(cmp.Or(text, `{}`)),
		}}}
	}
}

func atoi(tb testing.TB, s string) int {
	tb.Helper()
	var n int
	if _, err := fmt.Sscanf(s, "%d", &n); err != nil {
		tb.Fatalf("not a number: %q", s)
	}
	return n
}

func parseDuration(tb testing.TB, s string) time.Duration {
	tb.Helper()
	d, err := time.ParseDuration(s)
	if err != nil {
		tb.Fatal(err)
	}
	return d
}

// verifyReplay applies the recorded log to three more machines. The second of them is restored from snapshots in the
// middle and at the end, and the third keeps its views. All must reach the state of the original machine.
func verifyReplay(tb testing.TB, b *testCluster) {
	tb.Helper()
	plain, through, viewed := fsm.NewMachine(), fsm.NewMachine(), fsm.NewMachine()
	type seen struct {
		view state.View
		hash uint64
	}
	var views []seen
	for i, e := range b.entries {
		raw, err := e.Encode()
		if err != nil {
			tb.Fatal(err)
		}
		for _, m := range []*fsm.Machine{plain, through, viewed} {
			d, err := fsm.DecodeEntry(raw)
			if err != nil {
				tb.Fatal(err)
			}
			m.Apply(d)
		}
		if i < 200 { // compare only the first 200 views, because more would take too long
			v := viewed.View()
			views = append(views, seen{v, v.Hash()})
		}
		if i == len(b.entries)/2 || i == len(b.entries)-1 {
			live := through.View()
			through = restoreFromSnapshot(tb, through)
			if bad := through.View().Check(); len(bad) > 0 {
				tb.Fatalf("invariants do not hold after a restore: %v", bad)
			}
			if diff := tables.Differences(live, through.View()); len(diff) > 0 {
				tb.Fatalf("a restored state differs from the live one (-live +restored): %s", strings.Join(diff, "\n"))
			}
		}
	}
	want := b.m.View().Hash()
	if got := plain.View().Hash(); got != want {
		tb.Errorf("after a replay of the log the state hash is %x, want %x", got, want)
	}
	if bad := plain.Peek().Check(); len(bad) > 0 {
		tb.Errorf("invariants do not hold after a replay without views: %v", bad)
	}
	if got := viewed.View().Hash(); got != want {
		tb.Errorf("after a replay with views the state hash is %x, want %x", got, want)
	}
	for i, s := range views {
		if s.view.Hash() != s.hash {
			tb.Fatalf("the view after entry %d changed later", i)
		}
	}
	if got := through.View().Hash(); got != want {
		tb.Errorf("after a replay through a snapshot the state hash is %x, want %x", got, want)
	}
	if got, want := through.Peek().Counts(), b.m.Peek().Counts(); got != want {
		tb.Errorf("after a replay through a snapshot the counts are %+v, want %+v", got, want)
	}
}
