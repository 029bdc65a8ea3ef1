package admin_test

import (
	"slices"
	"strconv"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// createSchedule creates a schedule, and returns it from the state.
func (b *testCluster) createSchedule(t *testing.T, r *limpetv1.CreateScheduleRequest) *state.Schedule {
	t.Helper()
	got, err := b.admin.CreateSchedule(b.ctx, r)
	if err != nil {
		t.Fatal(err)
	}
	x, _ := b.cluster.View().Schedule(state.ScheduleID(got.GetSchedule().GetId()))
	return x
}

func TestScheduleHasAllFields(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.putStickyWorkflows(t, b.cluster.Tenant)
		at := b.cluster.Wall().Add(time.Hour).UnixMilli()
		cron := b.createSchedule(t, &limpetv1.CreateScheduleRequest{Workflow: "soft", Name: "daily", Cron: "0 0 * * *", Input: `{"a":1}`, Metadata: `{"b":"c"}`, Priority: 3})
		once := b.createSchedule(t, &limpetv1.CreateScheduleRequest{Workflow: "hard", AtMs: at})
		if cron.Name != "daily" || cron.Cron != "0 0 * * *" || string(cron.Input) != `{"a":1}` || string(cron.Metadata) != `{"b":"c"}` || cron.Priority != 3 {
			t.Errorf("got cron %+v", cron)
		}
		if once.Cron != "" || once.Due != at*int64(time.Millisecond) {
			t.Errorf("got scheduled run %+v", once)
		}
		tick, next := b.cluster.Wall().Add(time.Minute).Truncate(time.Second), b.cluster.Wall().Add(time.Hour).Truncate(time.Second)
		fire := func(c *limpetv1.FireSchedule) string {
			t.Helper()
			res := b.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_FireSchedule{FireSchedule: c}})
			if res.Refusal != nil {
				t.Fatal(res.Refusal)
			}
			x, _ := b.cluster.View().Schedule(state.ScheduleID(c.GetScheduleId()))
			return string(x.Run)
		}
		list := func(r *limpetv1.ListSchedulesRequest, want ...*limpetv1.ScheduleInfo) {
			t.Helper()
			got, err := b.admin.ListSchedules(b.ctx, r)
			if err != nil {
				t.Fatal(err)
			}
			wantMessage(t, "the list", got, &limpetv1.ListSchedulesResponse{Schedules: want})
		}
		daily := &limpetv1.ScheduleInfo{Id: string(cron.ID), Workflow: "soft", Name: "daily", Cron: "0 0 * * *", Enabled: true, NextMs: cron.Due / int64(time.Millisecond)}
		later := &limpetv1.ScheduleInfo{Id: string(once.ID), Workflow: "hard", Enabled: true, NextMs: at}
		list(&limpetv1.ListSchedulesRequest{}, later, daily)
		daily.Run = fire(&limpetv1.FireSchedule{ScheduleId: string(cron.ID), Due: cron.Due, Tick: tick.UnixNano(), Next: next.UnixNano(), Missed: 2})
		daily.LastMs, daily.NextMs, daily.Missed = tick.UnixMilli(), next.UnixMilli(), 2
		later.Run = fire(&limpetv1.FireSchedule{ScheduleId: string(once.ID), Due: once.Due, Tick: once.Due})
		later.LastMs, later.NextMs = at, 0
		daily.LastResult, later.LastResult = "STARTED", "STARTED"
		list(&limpetv1.ListSchedulesRequest{Kind: "cron"}, daily)
		list(&limpetv1.ListSchedulesRequest{Kind: "once"}, later)
		if daily.GetRun() == "" || later.GetRun() == "" {
			t.Error("a schedule has not started a run")
		}
	})
}

func TestCronNameIsTakenOnlyInItsWorkflow(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.putStickyWorkflows(t, b.cluster.Tenant)
		for _, name := range []string{"dail", "daily", "daily2"} {
			b.createSchedule(t, &limpetv1.CreateScheduleRequest{Workflow: "soft", Name: name, Cron: "0 " + strconv.Itoa(len(name)) + " * * *"})
		}
		b.createSchedule(t, &limpetv1.CreateScheduleRequest{Workflow: "hard", Name: "daily", Cron: "0 9 * * *"})
		for _, cron := range []string{"0 1 * * *", "0 9 * * *"} {
			_, err := b.admin.CreateSchedule(b.ctx, &limpetv1.CreateScheduleRequest{Workflow: "soft", Name: "daily", Cron: cron})
			transporttest.WantError(t, err, refusal(codes.InvalidArgument, "name", "daily", "0 5 * * *"))
		}
	})
}

func TestFindSchedule(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.putStickyWorkflows(t, b.cluster.Tenant)
		at := b.cluster.Wall().Add(time.Hour).UnixMilli()
		cron := b.createSchedule(t, &limpetv1.CreateScheduleRequest{Workflow: "soft", Name: "daily", Cron: "0 0 * * *"})
		once := b.createSchedule(t, &limpetv1.CreateScheduleRequest{Workflow: "soft", AtMs: at})
		b.createSchedule(t, &limpetv1.CreateScheduleRequest{Workflow: "hard", Name: string(cron.ID), Cron: "0 0 * * *"}) // this schedule has the id of another one as its name; the id must still select the other one
		off, err := b.admin.SetSchedule(b.ctx, &limpetv1.SetScheduleRequest{Schedule: "daily", Enabled: new(false)})
		if err != nil || off.GetSchedule().GetId() != string(cron.ID) || off.GetSchedule().GetEnabled() || off.GetSchedule().GetNextMs() != 0 {
			t.Errorf("disabled cron: got %v, error %v", off, err)
		}
		moved, err := b.admin.SetSchedule(b.ctx, &limpetv1.SetScheduleRequest{Schedule: string(once.ID)[:35], AtMs: at + 1})
		if err != nil || moved.GetSchedule().GetId() != string(once.ID) || moved.GetSchedule().GetNextMs() != at+1 {
			t.Errorf("moved run: got %v, error %v", moved, err)
		}
		_, err = b.admin.SetSchedule(b.ctx, &limpetv1.SetScheduleRequest{Schedule: "0"}) // the ids of all schedules begin with 0
		transporttest.WantError(t, err, refusal(codes.InvalidArgument, "schedule", "0"))
		_, err = b.admin.SetSchedule(b.ctx, &limpetv1.SetScheduleRequest{Schedule: "none"})
		transporttest.WantError(t, err, refusal(codes.NotFound, "schedule", "none", "limpet schedule list"))
		_, err = b.admin.SetSchedule(b.ctx, &limpetv1.SetScheduleRequest{Schedule: string(once.ID), AtMs: -1})
		transporttest.WantError(t, err, refusal(codes.InvalidArgument, "at_ms", ""))
		_, err = b.admin.ListSchedules(b.ctx, &limpetv1.ListSchedulesRequest{Kind: "twice"})
		transporttest.WantError(t, err, refusal(codes.InvalidArgument, "kind", "twice"))
		gone, err := b.admin.DeleteSchedule(b.ctx, &limpetv1.DeleteScheduleRequest{Schedule: string(cron.ID)})
		if err != nil || gone.GetSchedule().GetName() != "daily" {
			t.Errorf("DeleteSchedule: got %v, error %v", gone, err)
		}
		left := slices.Collect(func(yield func(string) bool) {
			for _, x := range b.cluster.View().Schedules(b.cluster.Tenant) {
				yield(x.Name)
			}
		})
		if slices.Sort(left); !slices.Equal(left, []string{"", string(cron.ID)}) {
			t.Errorf("got remaining schedules %q", left)
		}
	})
}
