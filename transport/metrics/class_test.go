package metrics

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/internal/node/classstats"
)

func endedRun(tenant state.TenantID, class string, status state.Status, age time.Duration) *state.Run {
	return &state.Run{Tenant: tenant, Status: status, FinishedWall: time.Now().Add(-age).UnixNano(), Sticky: &state.RunKey{ID: state.NewKeyID(tenant, class, "k")}}
}

func timedCall(method string, load, inMethod, save time.Duration) classstats.Call {
	return classstats.Call{Method: method, HasTimes: true, Times: state.CallTimes{Load: load, Method: inMethod, Save: save}}
}

func TestCallsAreCountedByMethodAndStep(t *testing.T) {
	m := New("v")
	m.CountCall(endedRun("t", "chat", state.Completed, 0), timedCall("say", 1, 1, 0))
	m.CountCall(endedRun("t", "chat", state.Failed, 0), timedCall("say", 1, 0, 0))
	m.CountCall(endedRun("t", "chat", state.Cancelled, 0), classstats.Call{Method: "say"})
	m.CountCall(endedRun("t", "chat", state.Completed, 0), timedCall("", 0, 0, 1))
	m.CountCall(endedRun("t", "chat", state.Completed, time.Hour), timedCall("say", 1, 1, 1))
	expectSeries(t, m, "limpet_method_calls_total", map[string]float64{"chat.say completed": 1, "chat.say failed": 1, "chat.say cancelled": 1})
	expectSeries(t, m, "limpet_method_duration_seconds", map[string]float64{"chat.say": 1})
	m.CountUnusedSteps("t", "chat", "say", 2)
	expectSeries(t, m, "limpet_unused_steps_total", map[string]float64{"chat.say": 2})
	expectSeries(t, m, "limpet_class_step_duration_seconds", map[string]float64{"chat wait": 3, "chat load": 2, "chat save": 1})
}

func TestMethodsWithSeriesAreLimited(t *testing.T) {
	m, want := New("v"), map[string]float64{}
	for tenant := range 4 {
		for i := range maxMethodsOfTenant + 1 {
			class, method := fmt.Sprint("c", tenant), fmt.Sprint("m", i)
			m.CountCall(endedRun(state.TenantID(class), class, state.Completed, 0), timedCall(method, 0, 1, 0))
			if tenant*maxMethodsOfTenant >= maxMethods || i == maxMethodsOfTenant {
				want[otherLabel]++
			} else {
				want[class+"."+method]++
			}
		}
	}
	expectSeries(t, m, "limpet_method_duration_seconds", want)
}

func TestHiddenClassesAreMerged(t *testing.T) {
	m := New("v")
	m.AddNodeMetrics(newNodeWithKeys(), netlimit.New(netlimit.Config{}))
	m.CountCall(endedRun("second", "secret", state.Completed, 0), timedCall("a", 0, time.Second, 0))
	m.CountCall(endedRun("second", "vault", state.Completed, 0), timedCall("secret", 0, 2*time.Second, 0))
	page := requestPage(t, m.Page(NamesFounding, allowNone), "/metrics").Body.String()
	for _, line := range []string{
		`limpet_method_calls_total{method="other",status="completed"} 2`, `limpet_method_duration_seconds_sum{method="other"} 3`,
		`limpet_method_duration_seconds_bucket{method="other",le="1"} 1`, `limpet_method_duration_seconds_bucket{method="other",le="2.5"} 2`,
		`limpet_class_step_duration_seconds_count{class="other",step="wait"} 2`,
	} {
		if !strings.Contains(page, "\n"+line+"\n") {
			t.Errorf("%s is missing", line)
		}
	}
	if strings.Contains(page, "secret") || strings.Contains(page, "vault") {
		t.Error("the page contains a hidden name")
	}
}
