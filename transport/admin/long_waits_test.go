package admin_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/metrics"
)

// wantLongWait checks that the only problem is a wait of the class chat.
func (c *servedClass) wantLongWait(code, reason string, wait time.Duration) {
	c.t.Helper()
	got := c.check().GetProblems()
	if len(got) != 1 || got[0].GetRun() == "" {
		c.t.Fatalf("got %v, want one problem with a run", got)
	}
	wantMessage(c.t, "the problem", got[0], &limpetv1.WorkflowProblem{Tenant: "default", Workflow: "chat", Code: code, Run: got[0].GetRun(), Reason: reason, WaitMs: wait.Milliseconds()})
}

func TestCallsThatWaitForAMinuteAreAProblem(t *testing.T) {
	for reason, c := range map[string]struct {
		maxKeys, slots int32
		secondKey      string
	}{
		"SLOTS_FULL":      {0, 1, "bob"},
		"NO_ROOM_FOR_KEY": {1, 2, "bob"},
		"CALLS_IN_LINE":   {0, 2, "ann"},
	} {
		t.Run(reason, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				class := newServedClass(t)
				w := class.addWorker("a", c.maxKeys, c.slots, &limpetv1.WorkerClass{})
				class.say("ann", c.secondKey)
				w.Next(t)
				class.cluster.Advance(59 * time.Second)
				wantMessages(t, "after 59 s", class.check().GetProblems())
				class.cluster.Advance(time.Second)
				class.wantLongWait(limpetv1.ProblemCallsWait, reason, time.Minute)
			})
		})
	}
}

func TestATaskWithALongScheduleTimeoutMayWaitLonger(t *testing.T) {
	for timeout, limit := range map[time.Duration]time.Duration{0: 2 * time.Minute, 5 * time.Minute: 2 * time.Minute, 10 * time.Hour: 8 * time.Hour} {
		t.Run(timeout.String(), func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				b := newTestCluster(t)
				b.putDefinition(t, b.cluster.Tenant, "batch", func(d *limpetv1.WorkflowDefinition) { d.Tasks[0].ScheduleTimeout = int64(timeout) })
				run := b.startRuns(t, "batch", 1, "{}")[0]
				b.cluster.Advance(limit - time.Second)
				wantMessages(t, "before the limit", b.problems(t).GetProblems())
				b.cluster.Advance(time.Second)
				wantMessages(t, "at the limit", b.problems(t).GetProblems(), &limpetv1.WorkflowProblem{
					Tenant: "default", Workflow: "batch", Code: limpetv1.ProblemTasksWait, Run: run, Reason: "NO_WORKER_REGISTERED", WaitMs: limit.Milliseconds(),
				})
			})
		})
	}
}

// The worker has one slot, and never ends a call. The timers that find no room have no run.
func TestTimersWithoutARunCountAsQueuedCalls(t *testing.T) {
	for _, isParked := range []bool{false, true} {
		t.Run(fmt.Sprint("parked: ", isParked), func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				c := newServedClass(t)
				c.client.Listen(t, c.registerStoringWorker())
				var parked []string
				for i := range 300 {
					c.store(c.ctx, fmt.Sprint("chat/", i), 1)
					if i >= 10 {
						parked = append(parked, fmt.Sprint("chat/", i))
					}
				}
				if isParked {
					c.cluster.Park(t, parked...)
				}
				c.cluster.Advance(time.Hour)
				c.cluster.Advance(40 * time.Second)
				c.wantLongWait(limpetv1.ProblemTimersLate, "SLOTS_FULL", 40*time.Second)
				node, m := c.cluster.Nodes[0], metrics.New("")
				m.AddNodeMetrics(node, node.Connections)
				page := httptest.NewRecorder()
				m.Handler().ServeHTTP(page, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", nil))
				for _, line := range []string{
					`limpet_queue_depth{reason="SLOTS_FULL",workflow="chat.say"} 299`,
					`limpet_queue_oldest_wait_seconds{reason="SLOTS_FULL",workflow="chat.say"} 40`,
					`limpet_timer_lateness_seconds{class="chat"} 40`,
					`limpet_class_keys{class="chat",state="waiting"} 299`,
				} {
					if !regexp.MustCompile(regexp.QuoteMeta(line) + `(\.\d+)?\n`).MatchString(page.Body.String()) { // each import has taken a millisecond
						t.Errorf("%s is missing", line)
					}
				}
			})
		})
	}
}
