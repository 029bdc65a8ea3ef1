package runindex

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
)

const minute = int64(time.Minute)

func TestRowNamesTheFirstFailure(t *testing.T) {
	tasks := []*state.TaskRun{
		{Index: 0, Status: state.Completed, FinishedWall: 1},
		{Index: 1, Status: state.Failed, FinishedWall: 3, Error: "second"},
		{Index: 2, Status: state.Failed, FinishedWall: 2, Error: "first\nwith details"},
	}
	if row := RowOf(&state.Run{Status: state.Failed}, tasks); row.FailedTask != 2 || row.Error != "first" {
		t.Errorf("got task %d with the error %q", row.FailedTask, row.Error)
	}
	if row := RowOf(&state.Run{Status: state.Cancelled}, tasks); row.FailedTask != 0 || row.Error != "" {
		t.Errorf("got task %d with the error %q for a cancelled run", row.FailedTask, row.Error)
	}
}

func TestDuration(t *testing.T) {
	for row, want := range map[Row]int64{
		{CreatedWall: 1, StartedWall: 4, FinishedWall: 9}: 5,
		{CreatedWall: 1, FinishedWall: 9}:                 8,
		{CreatedWall: 9, FinishedWall: 1}:                 0, // the clock was set back
	} {
		if got := row.Duration(); got != want {
			t.Errorf("%+v: got %d, want %d", row, got, want)
		}
	}
}

func TestMinuteEndsAtAFullMinute(t *testing.T) {
	for wall, want := range map[int64]Minute{0: 0, 1: 1, minute: 1, minute + 1: 2} {
		if got := MinuteOf(wall); got != want || got.Wall() != int64(want)*minute {
			t.Errorf("%d: got minute %d, want %d", wall, got, want)
		}
	}
}

func TestPercentilesAreOffByLessThanAnEighth(t *testing.T) {
	var s Summary
	var all []time.Duration
	for d := time.Microsecond; d < 1000*time.Hour; d += (d / 50).Truncate(time.Microsecond) + time.Microsecond {
		all = append(all, d)
		s.AddEnd(&Row{Status: state.Completed, CreatedWall: 1, FinishedWall: 1 + int64(d)}, 1)
	}
	var total Counts
	for _, c := range s.Minutes {
		total.Add(c)
	}
	for percent := int64(1); percent <= 100; percent++ {
		got, want := total.Percentile(percent), all[(int64(len(all))*percent+99)/100-1]
		if (got - want).Abs() >= want/8 {
			t.Errorf("percentile %d: got %v, want %v", percent, got, want)
		}
	}
}

func TestEndCanBeTakenBack(t *testing.T) {
	var s Summary
	rows := []Row{{Status: state.Completed, FinishedWall: 2000}, {Status: state.Failed, FinishedWall: 9000}, {Status: state.Cancelled, FinishedWall: 1e9}}
	for i := range rows {
		s.AddEnd(&rows[i], 1)
	}
	c := s.At(1)
	if c.Completed != 1 || c.Failed != 1 || c.Cancelled != 1 || c.Percentile(100) != 9*time.Microsecond {
		t.Errorf("got %+v", c)
	}
	for i := range rows {
		s.AddEnd(&rows[i], -1)
	}
	if c.Completed != 0 || c.Failed != 0 || c.Cancelled != 0 || c.Percentile(50) != 0 {
		t.Errorf("got %+v after all ends were taken back", c)
	}
}

func TestActivity(t *testing.T) {
	held := func(from, to int64) *state.TaskRun {
		return &state.TaskRun{Status: state.Running, AssignedWall: from * minute, FinishedWall: to * minute}
	}
	for name, c := range map[string]struct {
		run             state.Run
		tasks           []*state.TaskRun
		active, running string // the number of runs at the minutes 0 to 7
	}{
		"within a minute":   {state.Run{CreatedWall: 1, FinishedWall: 2}, nil, "00000000", "00000000"},
		"overlapping tasks": {state.Run{CreatedWall: minute, FinishedWall: 7 * minute}, []*state.TaskRun{held(6, 7), held(3, 5), held(2, 4)}, "01111110", "00111010"},
		"unfinished":        {state.Run{CreatedWall: minute}, []*state.TaskRun{held(5, 0), {Status: state.Queued, AssignedWall: minute}}, "01111111", "00000111"},
		"replayed":          {state.Run{CreatedWall: minute, ReplayedWall: 4 * minute, FinishedWall: 6 * minute}, []*state.TaskRun{held(1, 2), held(5, 6)}, "00001100", "00000100"},
	} {
		var s Summary
		s.AddActivity(&c.run, c.tasks)
		var active, running []byte
		var sum Counts
		for m := range Minute(8) {
			sum.Add(s.At(m))
			active, running = append(active, '0'+byte(sum.Active)), append(running, '0'+byte(sum.Running))
		}
		if string(active) != c.active || string(running) != c.running {
			t.Errorf("%s: got active %s and running %s, want %s and %s", name, active, running, c.active, c.running)
		}
	}
}

func TestAddRunCountsOnlySelectedRuns(t *testing.T) {
	q := Query{Tenant: "t", Workflow: "w", Without: []state.RunEnd{{At: 3, Run: "returned"}}}
	var s Summary
	for i, r := range []state.Run{{Tenant: "t", Workflow: "w"}, {Tenant: "t", Workflow: "other"}, {ID: "returned", Tenant: "t", Workflow: "w"}, {Tenant: "other", Workflow: "w"}} {
		r.Status, r.FinishedAt, r.FinishedWall = state.Completed, state.Instant(i+1), int64(i+1)*minute
		r.CreatedWall = r.FinishedWall - 1
		s.AddRun(q, &state.Archived{Run: &r})
	}
	if minutes := slices.Collect(maps.Keys(s.Minutes)); !slices.Equal(minutes, []Minute{1}) || s.Last.At != 4 {
		t.Errorf("got the minutes %v and the last position %v", minutes, s.Last)
	}
}
