package fsm

import (
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/settings"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/table"
	"github.com/limpet-dev/limpet/internal/testtools/tables"
)

func TestTheLinesOfAllRunsHaveALimit(t *testing.T) {
	s, line := state.New(), &state.LogLine{Run: "r"}
	*tables.Of[int](s.View, "outputBytes") = state.MaxAllLineBytes - 130
	line.Message = strings.Repeat("x", 3) // the message is one byte too long, because each line counts 128 bytes in addition to its text
	if s.AddLine(line) {
		t.Error("a line beyond the limit of all runs is stored")
	}
	line.Message = strings.Repeat("x", 2)
	if !s.AddLine(line) || s.OutputBytes() != state.MaxAllLineBytes {
		t.Errorf("a line within the limit is not stored; %d bytes are counted", s.OutputBytes())
	}
}

// addTaskRuns makes the state count n more task runs.
func addTaskRuns(s *state.State, n int) { *tables.Of[int](s.View, "taskRunCount") += n }

// The number of task runs is limited too. With only a limit for runs, two million runs could have 1,000 task runs each.
func TestTaskRunsHaveALimit(t *testing.T) {
	m := NewMachine()
	m.st.SetSettings(settings.Settings{MaxLiveRuns: 1000})
	addTaskRuns(m.st, maxTaskRuns(m.st.View)-10)
	plans := func(tasks int) []runPlan {
		return []runPlan{{spec: &limpetv1.RunSpec{}, version: &state.Version{Spec: definition.Spec{Tasks: make([]definition.Task, tasks)}}}}
	}
	if no := m.checkRoomForRuns("", plans(10)); no != nil {
		t.Errorf("a run within the limit is refused: %v", no)
	}
	if no := m.checkRoomForRuns("", plans(11)); no == nil || no.Code != CodeExhausted {
		t.Errorf("a run beyond the limit returns %v, want EXHAUSTED", no)
	}
}

// The limit for task runs depends on the limit for live runs, but has a high minimum, because one run may have a
// thousand task runs.
func TestMaxTaskRuns(t *testing.T) {
	for runs, want := range map[int64]int{1: 1_050_000, 500_000: 1_050_000, 500_001: 1_050_002, 2_000_000: 4_050_000} {
		s := state.New()
		s.SetSettings(settings.Settings{MaxLiveRuns: runs})
		if got := maxTaskRuns(s.View); got != want {
			t.Errorf("with a limit of %d live runs, the limit of task runs is %d, want %d", runs, got, want)
		}
	}
}

// When three quarters of any limit are used, finished runs are removed early, so that new runs are not refused.
func TestFinishedRunsAreRemovedEarly(t *testing.T) {
	for name, c := range map[string]struct{ fill, more func(s *state.State) }{
		"task runs": {func(s *state.State) { addTaskRuns(s, maxTaskRuns(s.View)/4*3) }, func(s *state.State) {
			addTaskRuns(s, 1)
		}},
		"task runs, of which a tenant has half": {func(s *state.State) {
			s.SetTenant(&state.Tenant{ID: "one"})
			s.SetTenant(&state.Tenant{ID: "two"})
			addTaskRuns(s, maxTaskRuns(s.View)/4*3/2)
		}, func(s *state.State) {
			addTaskRuns(s, 1)
		}},
		"payloads": {func(s *state.State) { *tables.Of[int](s.View, "payloadBytes") = s.MaxLiveBytes() / 4 * 3 }, func(s *state.State) { *tables.Of[int](s.View, "payloadBytes")++ }},
		"lines":    {func(s *state.State) { *tables.Of[int](s.View, "outputBytes") = state.MaxAllLineBytes / 4 * 3 }, func(s *state.State) { *tables.Of[int](s.View, "outputBytes")++ }},
	} {
		s := state.New()
		if c.fill(s); isMemoryLow(s.View) {
			t.Errorf("%s: the state counts as crowded with three quarters of the limit in use", name)
		}
		if c.more(s); !isMemoryLow(s.View) {
			t.Errorf("%s: the state does not count as crowded with more than three quarters of the limit in use", name)
		}
	}
}

// Conditions that the leader has not evaluated yet use memory on every node, and processor time on the leader. So their
// number is limited.
func TestOpenConditionsHaveALimit(t *testing.T) {
	m := NewMachine()
	for i := range maxPendingEvaluations - 1 {
		m.st.SetCase(&state.Case{Task: state.TaskRunID(itoa(i))})
	}
	m.st.SetVersion(&state.Version{ID: "v", Spec: definition.Spec{Tasks: []definition.Task{
		{Conditions: []definition.Condition{{Kind: definition.CondEvent, EventKey: "e"}}}, {Conditions: []definition.Condition{{Kind: definition.CondEvent, EventKey: "f"}}},
	}}})
	waits := func(id state.TaskRunID, tenant state.TenantID, index int) {
		m.st.SetTaskRun(&state.TaskRun{ID: id, Tenant: tenant, Version: "v", Index: index, Conds: make([]state.Cond, 1)})
	}
	room := func(key string) *Refusal {
		_, no := m.checkRoomForEvents("t", []*limpetv1.Event{{Key: key}}, false)
		return no
	}
	waits("another event", "t", 1)
	waits("another tenant", "u", 0)
	if waits("one", "t", 0); room("e") != nil {
		t.Error("an event that opens the last allowed condition is refused")
	}
	if waits("two", "t", 0); room("e") == nil {
		t.Error("an event that opens one condition too many is accepted")
	}
	m.st.SetCase(&state.Case{Task: "more"})
	m.st.SetCase(&state.Case{Task: "than may be"})
	if no := room("g"); no != nil {
		t.Errorf("an event that opens no condition is refused: %v", no)
	}
}

// If the registrations already exceed their limit, a worker can still register again with the same size or a smaller
// one.
func TestWorkerCanShrinkAtLimit(t *testing.T) {
	s := state.New()
	*tables.Of[int](s.View, "workerBytes") = MaxRegistrations + 100
	old := &state.Worker{Name: "four"}
	for name, refused := range map[string]bool{"a": false, "same": false, "longer": true} {
		if no := checkRoomForWorker(s.View, &state.Worker{Name: name}, old); (no != nil) != refused {
			t.Errorf("the name %q replaces %q: %v; want a refusal only for a longer name", name, old.Name, no)
		}
	}
}

// Unused versions are removed if there are more than 1,000 of them, or if all definitions use more than half of their
// limit.
func TestUnusedVersionsAreRemoved(t *testing.T) {
	for _, c := range []struct {
		idle, defined int
		gone          int
	}{
		{maxUnusedVersions, MaxDefinitions / 2, 0},
		{maxUnusedVersions + 1, 5000, 1},
		{1, MaxDefinitions/2 + 1, 1},
		{100, MaxDefinitions, minRemovedPerEntry},
	} {
		s := state.New()
		for i := range c.idle + 1 { // new runs use the last version
			v := state.VersionID(itoa(i))
			s.SetVersion(&state.Version{ID: v, Workflow: "w"})
			s.SetWorkflow(&state.Workflow{ID: "w", Latest: v})
		}
		*tables.Of[int](s.View, "definitionBytes") = c.defined
		removeUnusedVersions(s)
		if left, _ := s.VersionsOf("w"); len(left) != c.idle+1-c.gone {
			t.Errorf("%+v: %d unused versions are left; want the number of the test case", c, len(left)-1)
		}
	}
}

// Even if many tenants fill their share, every other tenant gets some room. The default tenant always has its full
// share.
func TestTokenLimitOfTenant(t *testing.T) {
	for _, c := range []struct {
		made      state.Seq
		all, want int
	}{
		{0, 0, 10_000}, {0, 1_000_000, 10_000}, {5, 0, 10_000}, {5, 89_999, 10_000}, {5, 95_000, 5000}, {5, 99_950, 100}, {5, 200_000, 100},
	} {
		if got := maxTokenRecords(&state.Tenant{CreatedSeq: c.made}, c.all); got != c.want {
			t.Errorf("with %d in total, a tenant created by command %d may have %d, want %d", c.all, c.made, got, c.want)
		}
	}
}

// One tenant could use all the room for workflows, workers or task runs. Then no other tenant could register or start
// anything.
func TestTenantLeavesRoomForOthers(t *testing.T) {
	const most = 1000
	for name, c := range map[string]struct {
		room  int
		may   int // how many more bytes or objects the tenant may use
		fill  func(s *state.State, own int)
		asks  func(m *Machine, tenant state.TenantID, more int) *Refusal
		share cause.Code
	}{
		"definitions": {
			MaxDefinitions, 2 * most,
			func(s *state.State, own int) {
				*tables.Of[int](s.View, "definitionBytes") = own
				setUsage(s, state.Usage{DefinitionBytes: own})
			},
			func(m *Machine, tenant state.TenantID, more int) *Refusal {
				v := &state.Version{Tenant: tenant}
				v.Definition = make([]byte, more-v.Cost())
				return checkRoomForVersion(m.st.View, v)
			}, cause.TenantShareOfDefinitions,
		},
		"workers": {
			MaxRegistrations, most,
			func(s *state.State, own int) {
				*tables.Of[int](s.View, "workerBytes") = own
				setUsage(s, state.Usage{WorkerBytes: own})
			},
			func(m *Machine, tenant state.TenantID, more int) *Refusal {
				w := &state.Worker{Tenant: tenant}
				w.Name = strings.Repeat("x", more-w.Cost())
				return checkRoomForWorker(m.st.View, w, nil)
			}, cause.TenantShareOfWorkers,
		},
		"task runs": {
			minTaskRunLimit + maxTaskRunsPerCommand, 2 * most,
			func(s *state.State, own int) {
				s.SetSettings(settings.Settings{MaxLiveRuns: 1})
				addTaskRuns(s, own)
				setUsage(s, state.Usage{Tasks: own})
			},
			func(m *Machine, tenant state.TenantID, more int) *Refusal {
				return m.checkTenantLimits(tenant, requestedRunCounts{field: "runs", roots: 1, tasks: more})
			}, cause.TenantShareOfTasks,
		},
	} {
		m := NewMachine()
		m.st.SetTenant(&state.Tenant{ID: "flood"})
		own := c.room/2 - most
		c.fill(m.st, own)
		if no := c.asks(m, "flood", 3*most); no != nil {
			t.Errorf("%s: a request of the only tenant is refused: %v", name, no)
		}
		m.st.SetTenant(&state.Tenant{ID: "other"})
		if no := c.asks(m, "flood", c.may); no != nil {
			t.Errorf("%s: a request that leaves enough room for others is refused: %v", name, no)
		}
		if no := c.asks(m, "flood", c.may+2); no == nil || no.Why.Code != c.share {
			t.Errorf("%s: a request that leaves too little room for others returns %v, want a refusal because of the tenant's share", name, no)
		}
		if no := c.asks(m, "other", 200*most); no != nil {
			t.Errorf("%s: another tenant is refused: %v", name, no)
		}
	}
}

// setUsage sets the usage of the tenant "flood" to u.
func setUsage(s *state.State, u state.Usage) {
	tables.Of[table.Map[state.TenantID, state.Usage]](s.View, "usage").Set("flood", u)
}
