package fsm_test

import (
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// timedCall leaves the call r on its worker. Its method has one retry.
const timedCall = `
	workflow c.a NONE a:key=input.key;turns;retries=1
	workflow c-free NONE a
	worker one 5 c.a c-free keys.c=free=c-free,state=memory
	trigger r c.a sticky=c/1
`

var (
	sentTimes = &limpetv1.CallTimes{LoadUs: 1500, MethodUs: 320, SaveUs: 1}
	keptTimes = &state.CallTimes{Load: 1500 * time.Microsecond, Method: 320 * time.Microsecond, Save: time.Microsecond}
)

func (p *scenarioPlayer) completeWithTimes(attempt int32) {
	p.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{
		TenantId: testTenant, TaskRunId: string(p.task("r.a").ID), Attempt: attempt, Times: sentTimes,
	}}})
}

func (p *scenarioPlayer) failWithTimes(attempt int32) {
	p.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReportFailed{ReportFailed: &limpetv1.ReportFailed{
		TenantId: testTenant, TaskRunId: string(p.task("r.a").ID), Attempt: attempt, Error: "no", Times: sentTimes,
	}}})
}

// wantTimes checks the task run r.a, also after a restore from a snapshot.
func (p *scenarioPlayer) wantTimes(t *testing.T, status state.Status, want *state.CallTimes) {
	t.Helper()
	live := p.task("r.a")
	for _, task := range []*state.TaskRun{live, restoreFromSnapshot(t, p.m).View().MustTaskRun(live.ID)} {
		if got := task.Times; task.Status != status || (got == nil) != (want == nil) || got != nil && *got != *want {
			t.Errorf("the task run is %s with the times %v, want %s with %v", task.Status, got, status, want)
		}
	}
}

func TestTimesAreStoredOnlyForCallsAndFromTheirLevelOn(t *testing.T) {
	for name, c := range map[string]struct {
		level int
		given string
		want  *state.CallTimes
	}{
		"call":          {feature.CallTimes.Level(), timedCall, keptTimes},
		"earlier level": {feature.CallTimes.Level() - 1, timedCall, nil},
		"ordinary task": {feature.CallTimes.Level(), "workflow w NONE a\nworker one 1 w\ntrigger r w", nil},
	} {
		t.Run(name, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestClusterAt(t, int32(c.level))}
			p.playText(c.given)
			p.completeWithTimes(0)
			p.wantTimes(t, state.Completed, c.want)
		})
	}
}

func TestTimesBelongToTheLatestAttempt(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(timedCall)
	p.failWithTimes(0)
	p.wantTimes(t, state.Assigned, nil)
	p.completeWithTimes(0) // too late
	p.wantTimes(t, state.Assigned, nil)
	p.failWithTimes(1)
	p.wantTimes(t, state.Failed, keptTimes)
	p.playText("replay r")
	p.wantTimes(t, state.Assigned, nil)
}
