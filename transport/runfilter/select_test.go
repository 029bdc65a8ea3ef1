package runfilter_test

import (
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/runfilter"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// The sample's runs of the workflow soft have two tasks, and its runs of hard have one. Runs 0 to 5 are in the history
// if they have ended.
func TestFilterSelectsEachMatchingRunAndTaskRun(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := transporttest.New(t, transporttest.Config{})
		s := c.AddSample(t)
		view := c.View()
		name := func(id string) string {
			if state.RunID(id) == s.Durable.Run {
				return "durable"
			}
			return strconv.Itoa(slices.Index(s.Runs, state.RunID(id)))
		}
		names := func(ids []string, err error) string {
			if err != nil {
				t.Fatal(err)
			}
			for i := range ids {
				ids[i] = name(ids[i])
			}
			return strings.Join(ids, " ")
		}

		for _, x := range []struct {
			name                        string
			set                         func(*runfilter.Filter)
			runs, tasks, cancel, replay string
		}{
			{"worker", func(f *runfilter.Filter) { f.Worker = s.Workers[1] }, "11 10 9 4", "11a 10a 9a 4a", "11 9 4", "10"},
			{"pin and workflow", func(f *runfilter.Filter) { f.PinnedTo, f.WorkflowName = s.Workers[0], "SOFT" }, "7 1", "7a 7b 1a 1b", "1", "7"},
			{"status", func(f *runfilter.Filter) {
				f.Statuses, f.WorkflowName = []state.Status{state.Failed, state.Running}, "soft"
			}, "11 9 7 1", "11a 9a 7a 1a", "11 9 1", "11 9 7 1"},
			{"on a worker", func(f *runfilter.Filter) { f.Running, f.WorkflowName = runfilter.OnWorker, "soft" }, "11 9 1", "11a 9a 1a", "11 9 1", ""},
			{"evicted", func(f *runfilter.Filter) { f.Running = runfilter.Evicted }, "durable", "durableorder", "durable", ""},
		} {
			f := runfilter.New(c.Tenant)
			x.set(f)
			var runs, tasks []string
			for r := range f.Runs(t.Context(), view) {
				runs = append(runs, string(r.ID))
			}
			for r, task := range f.TaskRuns(t.Context(), view) {
				tasks = append(tasks, name(string(r.ID))+view.Task(task).Name)
			}
			got := []string{names(runs, nil), strings.Join(tasks, " "), names(f.ToCancel(t.Context(), view)), names(f.ToReplay(t.Context(), view))}
			if want := []string{x.runs, x.tasks, x.cancel, x.replay}; !slices.Equal(got, want) {
				t.Errorf("%s: got the runs, task runs, runs to cancel and runs to replay %q, want %q", x.name, got, want)
			}
		}
	})
}
