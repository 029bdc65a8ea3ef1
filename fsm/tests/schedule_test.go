package fsm_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

func putSchedules(specs ...*limpetv1.ScheduleSpec) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_PutSchedules{PutSchedules: &limpetv1.PutSchedules{TenantId: testTenant, Schedules: specs, Actor: "ops"}}}
}

func fireSchedule(id string, due, at, next int64) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_FireSchedule{FireSchedule: &limpetv1.FireSchedule{
		ScheduleId: id, Due: due, Tick: at, Next: next, Metadata: []byte(`{"tick":1}`),
	}}}
}

func skipNoTenant(state.TenantID) bool { return false }

func enableCronCommand(id string, on bool) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_SetSchedules{SetSchedules: &limpetv1.SetSchedules{
		TenantId: testTenant, Changes: []*limpetv1.ScheduleChange{{Id: id, Enabled: &on}}, Actor: "ops",
	}}}
}

// Two nodes may start the same run of a schedule: the new leader, and the old one, which does not know yet that it was
// replaced.
func TestRepeatedTickStartsOneRun(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflow("w", 0, []taskSpec{{name: "a"}})
	id := b.nextID()
	b.apply(putSchedules(&limpetv1.ScheduleSpec{Id: id, Workflow: "W", Name: "nightly", Cron: "0 2 * * *", Input: []byte(`{"a":1}`), Priority: 3}))
	const noon, day = int64(43_200e9), int64(86_400e9)
	b.apply(fireSchedule(id, 0, 0, noon)) // the leader has computed the first time at which the schedule is due
	if b.m.Peek().Counts().Runs != 0 {
		t.Fatal("computing the next tick has started a run")
	}
	first := b.apply(fireSchedule(id, noon, noon, noon+day))
	if first.Refusal != nil || len(first.IDs) != 2 {
		t.Fatalf("the tick returns %+v, want the IDs of the schedule and its run", first)
	}
	if again := b.apply(fireSchedule(id, noon, noon, noon+day)); again.Refusal == nil || again.Refusal.Code != fsm.CodeStale {
		t.Errorf("the repeated tick returns %+v, want STALE", again)
	}
	// After its clock was set back, a leader finds that the schedule is due at the same time again.
	b.apply(fireSchedule(id, noon+day, 0, noon))
	b.apply(fireSchedule(id, noon, noon, noon+day))
	v := b.m.Peek()
	if n := v.Counts().Runs; n != 1 {
		t.Errorf("there are %d runs, want 1", n)
	}
	r, _ := v.Run(state.RunID(first.IDs[1]))
	if string(r.Input) != `{"a":1}` || string(r.Metadata) != `{"tick":1}` || r.Priority != 3 {
		t.Errorf("the run has input %s, metadata %s, priority %d; want the values of the schedule and the tick", r.Input, r.Metadata, r.Priority)
	}
	verifyReplay(t, b)
}

func TestFiredScheduleIsKept(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflow("w", 0, []taskSpec{{name: "a"}})
	id := b.nextID()
	b.apply(putSchedules(&limpetv1.ScheduleSpec{Id: id, Workflow: "w", Due: 100}))
	res := b.apply(fireSchedule(id, 100, 100, 0))
	x, ok := b.m.Peek().Schedule(state.ScheduleID(id))
	if !ok || x.Fired == 0 || x.LastResult != cause.Started || string(x.Run) != res.IDs[1] {
		t.Fatalf("after its run has started, the schedule is %+v, want it fired, with this run as its result", x)
	}
	later := &limpetv1.Command{Kind: &limpetv1.Command_SetSchedules{SetSchedules: &limpetv1.SetSchedules{
		TenantId: testTenant, Changes: []*limpetv1.ScheduleChange{{Id: id, Due: 200}},
	}}}
	b.expectRefusal(later, `INVALID trigger_at "`+id+`": SCHEDULE_HAS_FIRED`)
	b.skipsInvariantChecks = true
	for range 1000 {
		other := b.nextID()
		b.apply(putSchedules(&limpetv1.ScheduleSpec{Id: other, Workflow: "w", Due: 100}))
		b.apply(fireSchedule(other, 100, 100, 0))
	}
	if _, ok := b.m.Peek().Schedule(state.ScheduleID(id)); ok {
		t.Error("the oldest one-time schedule is still stored, although 1,000 others have fired")
	}
}

// Runs that a cron would have started during its pause are not caught up when it is enabled again.
func TestDisabledCronDoesNotFire(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflow("w", 0, []taskSpec{{name: "a"}})
	id := b.nextID()
	b.apply(putSchedules(&limpetv1.ScheduleSpec{Id: id, Workflow: "w", Cron: "@daily"}))
	b.apply(fireSchedule(id, 0, 0, 100))
	b.apply(enableCronCommand(id, false))
	if due := b.m.Peek().DueSchedules(1<<62, 10, "", skipNoTenant); len(due) != 0 {
		t.Errorf("the due schedules are %+v, want none", due)
	}
	b.expectRefusal(fireSchedule(id, 100, 100, 200), `STALE schedule_id "`+id+`": SCHEDULE_MOVED_ON`)
	b.apply(enableCronCommand(id, true))
	if x, _ := b.m.Peek().Schedule(state.ScheduleID(id)); x.Due != 0 || x.Disabled {
		t.Errorf("the enabled cron is %+v, want no due time yet", x)
	}
}

func (b *testCluster) registerWorkflowWithCrons(crons ...string) {
	const name = "w"
	b.t.Helper()
	res := b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
		TenantId: testTenant, WorkflowId: b.nextID(), VersionId: b.nextID(), Definition: marshal(b.t, &limpetv1.WorkflowDefinition{
			Name: name, CronTriggers: crons, CronInput: `{"by":"cron"}`,
			Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: name + ":a", Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}}}},
		}),
	}}})
	if res.Refusal != nil {
		b.t.Fatal(res.Refusal)
	}
}

// pauseCrons pauses the crons with the given expressions, which a workflow has declared.
func (b *testCluster) pauseCrons(crons ...string) {
	for _, x := range b.m.Peek().Schedules(testTenant) {
		if slices.Contains(crons, x.Cron) {
			b.apply(enableCronCommand(string(x.ID), false))
		}
	}
}

// A new version of a workflow used to enable a paused cron again.
func TestAPausedCronStaysPaused(t *testing.T) {
	const a, b2, c, d = "0 1 * * *", "0 2 * * *", "0 3 * * *", "0 4 * * *"
	for name, x := range map[string]struct{ before, paused, after, want []string }{
		"the same expression":               {[]string{a}, []string{a}, []string{a, b2}, []string{a}},
		"another expression":                {[]string{a}, []string{a}, []string{b2}, []string{b2}},
		"one of two":                        {[]string{b2, a}, []string{a}, []string{b2, c}, []string{c}},
		"both, and one was paused":          {[]string{b2, a}, []string{a}, []string{c, d}, []string{d}},
		"one more":                          {[]string{a}, []string{a}, []string{b2, c}, []string{b2, c}},
		"one less, and one was paused":      {[]string{a, b2}, []string{a}, []string{c}, nil},
		"a new one beside a paused one":     {[]string{a}, []string{a}, []string{a, c}, []string{a}},
		"the same expression twice":         {[]string{a}, []string{a}, []string{c, c}, []string{c}},
		"none was paused":                   {[]string{a}, nil, []string{b2}, nil},
		"a date that does not exist, fixed": {[]string{"0 0 31 2 *"}, nil, []string{"0 0 28 2 *"}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			cluster := newTestCluster(t)
			cluster.registerWorkflowWithCrons(x.before...)
			for _, s := range cluster.m.Peek().Schedules(testTenant) {
				next := int64(100)
				if s.Cron == "0 0 31 2 *" {
					next = 0
				}
				cluster.apply(fireSchedule(string(s.ID), 0, 0, next))
			}
			cluster.pauseCrons(x.paused...)
			cluster.registerWorkflowWithCrons(x.after...)
			var got []string
			for _, s := range cluster.m.Peek().Schedules(testTenant) {
				if s.Disabled {
					got = append(got, s.Cron)
				}
			}
			if slices.Sort(got); !slices.Equal(got, x.want) {
				t.Errorf("the paused crons are %q, want %q", got, x.want)
			}
			verifyReplay(t, cluster)
		})
	}
}

func cronsOf(v state.View) (out []string) {
	for _, x := range v.Schedules(testTenant) {
		out = append(out, fmt.Sprint(x.Cron, " ", x.Due))
	}
	slices.Sort(out)
	return out
}

// Registering a workflow without one of its crons used to leave the cron in place.
func TestDeclaredCronsFollowTheLatestDefinition(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflowWithCrons("@daily", "@hourly")
	for _, x := range b.m.Peek().Schedules(testTenant) {
		b.apply(fireSchedule(string(x.ID), 0, 0, 500))
	}
	b.registerWorkflowWithCrons("@hourly", "@weekly")
	if got, want := cronsOf(b.m.Peek()), []string{"@hourly 500", "@weekly 0"}; !slices.Equal(got, want) {
		t.Errorf("after the second definition the crons are %q, want %q", got, want)
	}
	hourly := state.ScheduleID("")
	for _, x := range b.m.Peek().Schedules(testTenant) {
		if x.Cron == "@hourly" {
			hourly = x.ID
		}
	}
	b.expectRefusal(&limpetv1.Command{Kind: &limpetv1.Command_DeleteSchedules{DeleteSchedules: &limpetv1.DeleteSchedules{TenantId: testTenant, Ids: []string{string(hourly)}}}},
		`DENIED id "`+string(hourly)+`": CRON_IS_DECLARED`)
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_DeleteWorkflow{DeleteWorkflow: &limpetv1.DeleteWorkflow{TenantId: testTenant, Workflow: "w"}}})
	if got := cronsOf(b.m.Peek()); len(got) != 0 {
		t.Errorf("after the workflow was deleted the crons are %q, want none", got)
	}
	verifyReplay(t, b)
}

// Registering an earlier definition again used to keep the crons of the newer one.
func TestEarlierDefinitionRestoresItsCrons(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflowWithCrons("@daily", "@hourly")
	b.registerWorkflowWithCrons("@hourly", "@weekly")
	b.registerWorkflowWithCrons("@daily", "@hourly")
	if got, want := cronsOf(b.m.Peek()), []string{"@daily 0", "@hourly 0"}; !slices.Equal(got, want) {
		t.Errorf("with the first definition again the crons are %q, want %q", got, want)
	}
	b.registerWorkflowWithCrons()
	b.registerWorkflowWithCrons("@hourly", "@weekly")
	if got, want := cronsOf(b.m.Peek()), []string{"@hourly 0", "@weekly 0"}; !slices.Equal(got, want) {
		t.Errorf("with the second definition again the crons are %q, want %q", got, want)
	}
	verifyReplay(t, b)
}

// Older nodes do not know schedules. Workflows that were already registered get their crons when the level is raised.
func TestCronsStartWhenLevelIsRaised(t *testing.T) {
	b := newTestClusterAt(t, state.FirstLevel)
	b.registerWorkflowWithCrons("@daily")
	if got := cronsOf(b.m.Peek()); len(got) != 0 {
		t.Fatalf("at the first level there are the crons %q, want none", got)
	}
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_RaiseLevel{RaiseLevel: &limpetv1.RaiseLevel{Level: 5}}})
	if got := cronsOf(b.m.Peek()); len(got) != 1 {
		t.Errorf("at level 5 there are the crons %q, want one", got)
	}
}

func TestCronsStartWhenOldBackupIsRestored(t *testing.T) {
	b := newTestClusterAt(t, state.FirstLevel)
	b.registerWorkflowWithCrons("@daily")
	b.m.ContinueAfterRestore(fsm.RestoreOptions{ClusterID: "c2", Era: 2, Level: state.NewestLevel})
	if got := cronsOf(b.m.Peek()); len(got) != 1 {
		t.Errorf("after the restore there are the crons %q, want one", got)
	}
}

func TestInvalidScheduleIsRefused(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflow("w", 0, []taskSpec{{name: "a"}})
	id := b.nextID()
	b.apply(putSchedules(&limpetv1.ScheduleSpec{Id: id, Workflow: "w", Cron: "@daily", Name: "x"}))
	for want, spec := range map[string]*limpetv1.ScheduleSpec{
		`INVALID id "x": MUST_BE_UUID`:                         {Id: "x", Workflow: "w", Due: 1},
		`NOT_FOUND workflow "other": WORKFLOW_UNKNOWN/TRIGGER`: {Id: b.nextID(), Workflow: "other", Due: 1},
		`INVALID priority "4": PRIORITY_OUT_OF_RANGE`:          {Id: b.nextID(), Workflow: "w", Due: 1, Priority: 4},
		`INVALID trigger_at "0": MUST_NOT_BE_EMPTY/TIME`:       {Id: b.nextID(), Workflow: "w"},
		`INVALID cron_name "x": NAME_TAKEN/CRON(@daily)`:       {Id: b.nextID(), Workflow: "w", Cron: "@daily", Name: "x"},
	} {
		b.expectRefusal(putSchedules(spec), want)
	}
	// If one schedule in a command is invalid, the whole command is refused.
	b.expectRefusal(putSchedules(&limpetv1.ScheduleSpec{Id: b.nextID(), Workflow: "w", Due: 1}, &limpetv1.ScheduleSpec{Id: b.nextID(), Workflow: "w"}), `INVALID schedules[1].trigger_at "0": MUST_NOT_BE_EMPTY/TIME`)
	off := false
	once := b.nextID()
	b.apply(putSchedules(&limpetv1.ScheduleSpec{Id: once, Workflow: "w", Due: 1}))
	for want, change := range map[string]*limpetv1.ScheduleChange{
		`NOT_FOUND id "y": SCHEDULE_UNKNOWN`:                {Id: "y"},
		`INVALID enabled "` + once + `": NOT_A_CRON`:        {Id: once, Enabled: &off},
		`INVALID trigger_at "` + id + `": CRON_HAS_NO_TIME`: {Id: id, Due: 5},
	} {
		b.expectRefusal(&limpetv1.Command{Kind: &limpetv1.Command_SetSchedules{SetSchedules: &limpetv1.SetSchedules{TenantId: testTenant, Changes: []*limpetv1.ScheduleChange{change}}}}, want)
	}
	b.expectRefusal(&limpetv1.Command{Kind: &limpetv1.Command_DeleteSchedules{DeleteSchedules: &limpetv1.DeleteSchedules{TenantId: "22222222-2222-4222-8222-222222222222", Ids: []string{id}}}},
		`NOT_FOUND id "`+id+`": SCHEDULE_UNKNOWN`)
}

// If there is no room for its run, a schedule stays due, and nothing changes.
func TestTickStaysDueWithoutRoomForRun(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflow("w", 0, []taskSpec{{name: "a"}})
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{Settings: &limpetv1.Settings{MaxLiveRuns: 1}}}})
	first, second := b.nextID(), b.nextID()
	b.apply(putSchedules(&limpetv1.ScheduleSpec{Id: first, Workflow: "w", Due: 1}, &limpetv1.ScheduleSpec{Id: second, Workflow: "w", Due: 2}))
	b.apply(fireSchedule(first, 1, 1, 0))
	b.expectRefusal(fireSchedule(second, 2, 2, 0), `EXHAUSTED runs "1": NO_ROOM/RUNS(1, 1, 1, ...)`)
	if due := b.m.Peek().DueSchedules(int64(time.Minute), 10, "", skipNoTenant); len(due) != 1 || string(due[0].ID) != second {
		t.Errorf("the due schedules are %+v, want the second", due)
	}
}

// While its clock was ahead by an hour, the leader has started all scheduled runs of that hour. After the clock is set
// back, the schedules are due at the same times again. They must not start second runs, although the first ones are no
// longer in memory.
func TestTicksAreNotRepeatedAfterClockIsSetBack(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflow("w", 0, []taskSpec{{name: "a"}})
	id := b.nextID()
	b.apply(putSchedules(&limpetv1.ScheduleSpec{Id: id, Workflow: "w", Cron: "* * * * *"}))
	b.apply(fireSchedule(id, 0, 0, 1e9))
	for at := int64(1e9); at < 10e9; at += 1e9 {
		b.apply(fireSchedule(id, at, at, at+1e9))
	}
	b.apply(fireSchedule(id, 10e9, 0, 3e9)) // the clock is set back
	before := b.m.Peek().Counts().Runs
	for at := int64(3e9); at < 12e9; at += 1e9 {
		b.apply(fireSchedule(id, at, at, at+1e9))
	}
	if n := b.m.Peek().Counts().Runs; before != 9 || n != 11 {
		t.Errorf("9 ticks have started %d runs; after repeating them, with two more, there are %d, want 11", before, n)
	}
}

// Due schedules used to be ordered only by time, so a tenant with thousands of them delayed all other tenants.
func TestTenantsShareDueSchedules(t *testing.T) {
	b := newTestCluster(t)
	tenants, of := []string{testTenant}, map[state.ScheduleID]string{}
	for _, letter := range []string{"a", "b", "c"} {
		id := strings.Repeat(letter, 8) + "-0000-4000-8000-000000000000"
		b.apply(putTenant(&limpetv1.PutTenant{TenantId: id, Name: letter, Create: true, ActorTenantId: testTenant}))
		tenants = append(tenants, id)
	}
	for i, due := range [][]int64{{3, 1, 2, 4, 5, 6, 7, 8}, {20, 10}, {15}, {100}} {
		b.apply(b.tenantWorkflowCommand(tenants[i]))
		for _, at := range due {
			id := b.nextID()
			of[state.ScheduleID(id)] = fmt.Sprint(string("1abc"[i]), at)
			b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutSchedules{PutSchedules: &limpetv1.PutSchedules{
				TenantId: tenants[i], Schedules: []*limpetv1.ScheduleSpec{{Id: id, Workflow: "w", Due: at}},
			}}})
		}
	}
	for _, c := range []struct {
		most   int
		behind string
		want   string
	}{
		{100, "", "11 12 13 14 15 16 17 18 a10 a20 b15"},
		{6, "", "11 12 a10 a20 b15 13"},
		{7, tenants[1], "b15 11 12 a10 a20 13 14"},
		{2, "", "11 a10"},
		{2, tenants[1], "b15 11"},
		{2, tenants[3], "11 a10"},
		{0, "", ""},
	} {
		var got []string
		for _, x := range b.m.Peek().DueSchedules(50, c.most, state.TenantID(c.behind), skipNoTenant) {
			got = append(got, of[x.ID])
		}
		if got := strings.Join(got, " "); got != c.want {
			t.Errorf("the first %d due schedules after tenant %q are %q, want %q", c.most, c.behind, got, c.want)
		}
	}
	without := func(id state.TenantID) bool { return string(id) == testTenant }
	if due := b.m.Peek().DueSchedules(50, 2, "", without); len(due) != 2 || of[due[0].ID] != "a10" || of[due[1].ID] != "b15" {
		t.Errorf("without the first tenant the due schedules are %v", due)
	}
}

// The number of crons that workflows declare is limited. Otherwise, one tenant could use all the room for schedules.
func TestDeclaredCronsAreLimited(t *testing.T) {
	b := newTestCluster(t)
	crons := make([]string, 101)
	for i := range crons {
		crons[i] = fmt.Sprint(i%60, " ", i/60, " * * *")
	}
	put := &limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
		TenantId: testTenant, WorkflowId: b.nextID(), VersionId: b.nextID(), Definition: marshal(t, &limpetv1.WorkflowDefinition{
			Name: "w", CronTriggers: crons, Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: "w:a"}},
		}),
	}}}
	b.expectRefusal(put, `INVALID cron_triggers.length "101": TOO_LARGE/CRONS(100)`)
	b.registerWorkflowWithCrons(crons[:100]...)
	if n := len(b.m.Peek().Schedules(testTenant)); n != 100 {
		t.Errorf("there are %d schedules, want 100", n)
	}
}

// A caller that got no answer repeats its request. The second request must find the schedules of the first.
func TestRepeatedRequestCreatesOneSchedule(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflow("w", 0, []taskSpec{{name: "a"}})
	cron, once := &limpetv1.ScheduleSpec{Id: b.nextID(), Workflow: "w", Cron: "@daily", Name: "x"}, &limpetv1.ScheduleSpec{Id: b.nextID(), Workflow: "w", Due: 100}
	for i := range 2 {
		res := b.apply(putSchedules(cron, once))
		if v := b.m.Peek(); res.Refusal != nil || res.Ignored != (i > 0) || !slices.Equal(res.IDs, []string{cron.GetId(), once.GetId()}) || len(v.Schedules(testTenant)) != 2 {
			t.Errorf("request %d returns %+v, and there are %d schedules, want 2", i+1, res, len(v.Schedules(testTenant)))
		}
	}
	same := func() *limpetv1.ScheduleSpec {
		return &limpetv1.ScheduleSpec{Id: b.nextID(), Workflow: "w", Cron: "@hourly"}
	}
	b.expectRefusal(putSchedules(same(), same()), `INVALID schedules[1].cron_name "": NAME_TAKEN/CRON(@hourly)`)
	// A command may contain the ID of a schedule twice. The schedule is deleted once.
	gone := b.apply(&limpetv1.Command{Kind: &limpetv1.Command_DeleteSchedules{DeleteSchedules: &limpetv1.DeleteSchedules{TenantId: testTenant, Ids: []string{once.GetId(), once.GetId()}}}})
	if n, _ := b.m.Peek().CountSchedules(); gone.Refusal != nil || n != 1 {
		t.Errorf("deleting a schedule that is named twice returns %+v, and %d are left, want 1", gone, n)
	}
}

// While the cluster can't process a schedule, some of its times are skipped. If the clock is set back later, the
// skipped times are due again, and start their runs then. Times that have already started a run don't start another
// one.
func TestMissedTicksCanFireLater(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflow("w", 0, []taskSpec{{name: "a"}})
	id := b.nextID()
	b.apply(putSchedules(&limpetv1.ScheduleSpec{Id: id, Workflow: "w", Cron: "* * * * *"}))
	fire := func(at, next, missed int64, runs int) {
		t.Helper()
		x, _ := b.m.Peek().Schedule(state.ScheduleID(id))
		cmd := fireSchedule(id, x.Due, at*1e9, next*1e9)
		cmd.GetFireSchedule().Missed = missed
		b.apply(cmd)
		if n := b.m.Peek().Counts().Runs; n != runs {
			t.Errorf("after the tick at %d there are %d runs, want %d", at, n, runs)
		}
	}
	fire(0, 1, 0, 0)
	fire(1, 2, 0, 1)
	fire(2, 3, 0, 2)
	fire(0, 6, 3, 2) // the times 3 to 5, at which the schedule was due, are skipped
	fire(6, 7, 0, 3)
	fire(9, 10, 2, 4) // the times 7 and 8 are skipped, and only the latest one, 9, starts a run
	fire(0, 4, 0, 4)  // the clock is set back
	fire(4, 6, 0, 5)
	fire(6, 8, 0, 5)
	fire(8, 9, 0, 6)
	fire(9, 10, 0, 6)
	if x, _ := b.m.Peek().Schedule(state.ScheduleID(id)); x.Missed != 5 {
		t.Errorf("%d ticks count as skipped, want 5", x.Missed)
	}
	fire(10, 0, 0, 7) // the schedule is never due again
	if x, _ := b.m.Peek().Schedule(state.ScheduleID(id)); !x.Disabled {
		t.Errorf("a cron that never fires again is %+v, want it disabled", x)
	}
}

// Enabling a cron that is already enabled must not skip the next time at which it is due.
func TestEnablingEnabledCronChangesNothing(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflow("w", 0, []taskSpec{{name: "a"}})
	id := b.nextID()
	b.apply(putSchedules(&limpetv1.ScheduleSpec{Id: id, Workflow: "w", Cron: "@daily"}))
	b.apply(fireSchedule(id, 0, 0, 100))
	res := b.apply(enableCronCommand(id, true))
	if x, _ := b.m.Peek().Schedule(state.ScheduleID(id)); !res.Ignored || x.Due != 100 {
		t.Errorf("enabling it returns %+v, and the cron is due at %d, want 100", res, x.Due)
	}
}

func TestADeclaredCronHasTheInputOfTheLatestDefinition(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflowWithCrons("@daily")
	x := b.m.Peek().Schedules(testTenant)[0]
	b.apply(fireSchedule(string(x.ID), 0, 0, 100e9))
	res := b.apply(fireSchedule(string(x.ID), 100e9, 100e9, 200e9))
	if r, ok := b.m.Peek().Run(state.RunID(res.IDs[1])); !ok || string(r.Input) != `{"by":"cron"}` {
		t.Errorf("the run is %+v, want the input of the definition", r)
	}
}

// Every node keeps all schedules in memory, so their total size is limited.
func TestSchedulesAreBoundedInBytes(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflow("w", 0, []taskSpec{{name: "a"}})
	quarter := make([]byte, 64<<20)
	large := func() *limpetv1.ScheduleSpec {
		return &limpetv1.ScheduleSpec{Id: b.nextID(), Workflow: "w", Due: 100, Input: quarter}
	}
	b.expectRefusal(putSchedules(large(), large(), large(), large()), `EXHAUSTED schedules "4": NO_ROOM/SCHEDULES(0, 0)`)
	if res := b.apply(putSchedules(large(), large(), large())); res.Refusal != nil {
		t.Errorf("schedules with three quarters of the limit are refused: %v", res.Refusal)
	}
	b.expectRefusal(putSchedules(large()), `EXHAUSTED schedules "1": NO_ROOM/SCHEDULES(3, 201328128)`)
	many := make([]*limpetv1.ScheduleSpec, fsm.MaxSchedulesAtOnce+1)
	for i := range many {
		many[i] = &limpetv1.ScheduleSpec{Id: b.nextID(), Workflow: "w", Due: 100}
	}
	b.expectRefusal(putSchedules(many...), `INVALID schedules.length "501": TOO_LARGE/SCHEDULES(500)`)
	if res := b.apply(putSchedules(many[1:]...)); res.Refusal != nil || len(res.IDs) != fsm.MaxSchedulesAtOnce {
		t.Errorf("a command with the maximum number of schedules is refused: %v", res.Refusal)
	}
}

// When the clock of the leader is set back, a schedule is due at earlier times again. Only times that have already
// started a run must not start another one. Times that were skipped, or that passed while the cron was paused, are not
// among them.
func TestTicksWithoutRunCanFireAgain(t *testing.T) {
	for name, between := range map[string]func(b *testCluster, id string){
		"skipped": func(b *testCluster, id string) {
			c := fireSchedule(id, 20, 0, 50)
			c.GetFireSchedule().Missed = 2
			b.apply(c)
		},
		"paused": func(b *testCluster, id string) {
			b.apply(enableCronCommand(id, false), enableCronCommand(id, true), fireSchedule(id, 0, 0, 50))
		},
	} {
		b := newTestCluster(t)
		b.registerWorkflow("w", 0, []taskSpec{{name: "a"}})
		id := b.nextID()
		b.apply(putSchedules(&limpetv1.ScheduleSpec{Id: id, Workflow: "w", Cron: "@daily"}), fireSchedule(id, 0, 0, 10), fireSchedule(id, 10, 10, 20))
		between(b, id)
		b.apply(fireSchedule(id, 50, 50, 60))
		if x, _ := b.m.Peek().Schedule(state.ScheduleID(id)); x.Due != 60 || !x.HasRun(50) || x.HasRun(30) {
			t.Errorf("%s: the schedule is %+v; want only the latest tick to have a run", name, x)
		}
	}
}

// The ticks 100 and 101 have started runs while the clock was ahead. All earlier ticks must still start theirs.
func TestCronContinuesAfterGapAndClockThatWasSetBack(t *testing.T) {
	for name, gap := range map[string]func(b *testCluster, id string){
		"paused": func(b *testCluster, id string) {
			b.apply(enableCronCommand(id, false), enableCronCommand(id, true), fireSchedule(id, 0, 0, 10e9))
		},
		"missed": func(b *testCluster, id string) {
			skip := fireSchedule(id, 5e9, 0, 10e9)
			skip.GetFireSchedule().Missed = 5
			b.apply(fireSchedule(id, 102e9, 0, 5e9), skip)
		},
	} {
		b := newTestCluster(t)
		b.registerWorkflow("w", 0, []taskSpec{{name: "a"}})
		id := b.nextID()
		b.apply(putSchedules(&limpetv1.ScheduleSpec{Id: id, Workflow: "w", Cron: "* * * * * *"}), fireSchedule(id, 0, 0, 100e9))
		b.apply(fireSchedule(id, 100e9, 100e9, 101e9), fireSchedule(id, 101e9, 101e9, 102e9))
		gap(b, id)
		b.apply(fireSchedule(id, 10e9, 10e9, 11e9), fireSchedule(id, 11e9, 11e9, 12e9))
		x, _ := b.m.Peek().Schedule(state.ScheduleID(id))
		if n := b.m.Peek().Counts().Runs; n != 4 || !x.HasRun(100e9) || !x.HasRun(101e9) {
			t.Errorf("%s: got %d runs and the schedule %+v, want 4 runs and no second run for 100 and 101", name, n, x)
		}
	}
}

func TestOneTimeScheduleWaitsUntilItsRunCanStart(t *testing.T) {
	b := newTestCluster(t)
	v, id := b.registerWorkflowWithKeys("bill", time.Minute, 0), b.nextID()
	b.apply(putSchedules(&limpetv1.ScheduleSpec{Id: id, Workflow: "bill", Due: 100}))
	fire := func(key string) *state.Schedule {
		x, _ := b.m.Peek().Schedule(state.ScheduleID(id))
		c := fireSchedule(id, x.Due, x.Due, 0)
		c.GetFireSchedule().Verdict = &limpetv1.Verdict{VersionId: string(v.ID), Key: key}
		b.apply(c)
		x, _ = b.m.Peek().Schedule(x.ID)
		return x
	}
	for _, minutes := range []int64{1, 2, 4, 8, 16, 32, 60, 60} {
		b.advance(time.Hour)
		if x := fire(""); !x.WillFire() || x.LastResult != cause.NoKey || x.Due != b.m.Peek().Wall()+minutes*int64(time.Minute) {
			t.Fatalf("got %+v, want a schedule with NO_KEY that is due in %d minutes", x, minutes)
		}
	}
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_SetSchedules{SetSchedules: &limpetv1.SetSchedules{
		TenantId: testTenant, Changes: []*limpetv1.ScheduleChange{{Id: id, Due: 100}}, // a time that was tried before
	}}})
	if x := fire("k"); x.WillFire() || x.LastResult != cause.Started || b.m.Peek().Counts().Runs != 1 {
		t.Errorf("got %+v, want a fired schedule with one run", x)
	}
	verifyReplay(t, b)
}
