package admin_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/metrics"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func withGPU(units int64) *limpetv1.WorkerClass {
	return &limpetv1.WorkerClass{Resource: &limpetv1.ResourceOptions{Name: "gpu", Total: units * limpetv1.AmountsPerUnit}}
}

// claim starts a call, and claims an amount for its key on the worker that gets the call.
func (c *servedClass) claim(key string, units float64) {
	c.t.Helper()
	c.claimFor("chat", key, units)
}

func (c *servedClass) claimFor(class, key string, units float64) {
	c.t.Helper()
	c.client.Trigger(c.t, &compatv1.TriggerWorkflowRequest{Name: class + ".say", Input: fmt.Sprintf(`{"key":%q}`, key)})
	c.claimForBoundKey(class, key, units)
}

func (c *servedClass) claimForBoundKey(class, key string, units float64) {
	c.t.Helper()
	synctest.Wait()
	b, isBound := c.cluster.View().Binding(state.NewKeyID(c.cluster.Tenant, class, key))
	if !isBound {
		c.t.Fatalf("the key %s has no worker", key)
	}
	must(c.t)(limpetv1.NewMemberClient(c.client.Conn).ClaimResource(transporttest.Context(c.t), &limpetv1.ClaimResourceRequest{
		WorkerId: string(b.Worker), Key: &limpetv1.FencedKey{Space: class, Key: key, Fence: b.Fence}, Amount: int64(units * limpetv1.AmountsPerUnit),
	}))
	synctest.Wait()
}

// addIdleKey loads a key on w, which must have room and no other unfinished calls.
func (c *servedClass) addIdleKey(w *transporttest.Stream, key string, units float64) {
	c.t.Helper()
	c.claim(key, units)
	c.end(w, "1,1,0", "")
}

func (c *servedClass) getWorker(name string) *limpetv1.GetWorkerResponse {
	c.t.Helper()
	res, err := c.admin.GetWorker(c.ctx, &limpetv1.GetWorkerRequest{Worker: name})
	must(c.t)(res, err)
	return res
}

func (c *servedClass) describe(key string) *limpetv1.DescribeKeyResponse {
	c.t.Helper()
	res, err := c.admin.DescribeKey(c.ctx, &limpetv1.DescribeKeyRequest{Name: "chat/" + key})
	must(c.t)(res, err)
	return res
}

func (c *servedClass) wantClassMetrics(lines ...string) {
	c.t.Helper()
	page, err := metrics.Tenant(c.cluster.View(), c.cluster.Tenant, c.cluster.Wall())
	for _, line := range lines {
		if !strings.Contains(page, "\nlimpet_class_"+line+"\n") {
			c.t.Errorf("%s is missing (error: %v)", line, err)
		}
	}
}

func TestAdviceOnResources(t *testing.T) {
	busyWorker := func(c *servedClass) {
		c.addWorker("a", 0, 10, withGPU(24))
		c.claim("busy", 20)
	}
	pause := func(c *servedClass) {
		must(c.t)(c.admin.SetMode(c.ctx, &limpetv1.SetModeRequest{Worker: "a", Mode: limpetv1.WorkerMode_WORKER_MODE_PAUSED}))
	}
	for name, test := range map[string]struct {
		prepare       func(c *servedClass)
		code, text    string
		resource      *limpetv1.ClassResource
		workersNeeded string
	}{
		"an empty worker": {
			func(c *servedClass) { c.addWorker("a", 0, 10, withGPU(24)) },
			"ENOUGH", "hold 0 of 24 gpu", &limpetv1.ClassResource{Total: 24, LargestTotal: 24}, "0",
		},
		"one of two workers is in use": {
			func(c *servedClass) { busyWorker(c); c.claim("small", 0.5); c.addWorker("b", 0, 10, withGPU(8)) },
			"ENOUGH", "hold 20.5 of 32 gpu", &limpetv1.ClassResource{Total: 32, LargestTotal: 24, Held: 20.5}, "1",
		},
		"a worker without the resource": {
			func(c *servedClass) { c.addWorker("a", 0, 10, withGPU(0)); c.say("1") },
			"NO_WORKER", "that has gpu", &limpetv1.ClassResource{}, "1",
		},
		"a paused worker, and a key of known size": {
			func(c *servedClass) { busyWorker(c); c.claim("1", 30); pause(c) },
			"NO_WORKER", "at least 30 gpu", &limpetv1.ClassResource{Waiting: 30, WaitingKeys: 1}, "1",
		},
		"keys that can't share a worker": {
			func(c *servedClass) { busyWorker(c); c.claim("1", 13); c.claim("2", 13); c.claim("3", 13) },
			"NO_ROOM", "Add 3 workers with 24 gpu", &limpetv1.ClassResource{Total: 24, LargestTotal: 24, Held: 20, Waiting: 39, WaitingKeys: 3, MissingWorkers: 3}, "4",
		},
		"keys that fill two workers exactly": {
			func(c *servedClass) {
				busyWorker(c)
				c.claim("1", 10)
				c.claim("2", 10)
				c.claim("3", 14)
				c.claim("4", 14)
			},
			"NO_ROOM", "Add 2 workers", &limpetv1.ClassResource{Total: 24, LargestTotal: 24, Held: 20, Waiting: 48, WaitingKeys: 4, MissingWorkers: 2}, "3",
		},
		"the missing worker has started": {
			func(c *servedClass) { busyWorker(c); c.claim("1", 13); c.addWorker("b", 0, 10, withGPU(24)) },
			"ENOUGH", "hold 33 of 48 gpu", &limpetv1.ClassResource{Total: 48, LargestTotal: 24, Held: 33}, "2",
		},
		"an eviction under way": {
			func(c *servedClass) { c.addIdleKey(c.addWorker("a", 0, 10, withGPU(24)), "idle", 20); c.claim("1", 13) },
			"ENOUGH", "evicting idle keys", &limpetv1.ClassResource{Total: 24, LargestTotal: 24, Held: 20, Waiting: 13, WaitingKeys: 1}, "1",
		},
		"an idle key that is never evicted": {
			func(c *servedClass) {
				options := withGPU(24)
				options.NeverEvicts = true
				c.addIdleKey(c.addWorker("a", 0, 10, options), "idle", 20)
				c.claim("1", 13)
			},
			"NO_ROOM", "Add 1 worker with", &limpetv1.ClassResource{Total: 24, LargestTotal: 24, Held: 20, Waiting: 13, WaitingKeys: 1, MissingWorkers: 1}, "2",
		},
		"max_keys is the limit": {
			func(c *servedClass) { c.addWorker("a", 1, 10, withGPU(24)); c.claim("busy", 1); c.claim("1", 2) },
			"NO_ROOM", "raise max_keys", &limpetv1.ClassResource{Total: 24, LargestTotal: 24, Held: 1, Waiting: 2, WaitingKeys: 1}, "2",
		},
		"a key that fits no worker": {
			func(c *servedClass) { c.addWorker("a", 1, 10, withGPU(24)); c.claim("1", 40); c.claim("busy", 1) },
			"TOO_LARGE", "at least 40 gpu, or correct the amount, and restart all workers.", &limpetv1.ClassResource{Total: 24, LargestTotal: 24, Held: 1, TooLargeKeys: 1}, "1",
		},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				c := newServedClass(t)
				test.prepare(c)
				synctest.Wait()
				got := c.get()
				if advice := got.GetAdvice(); advice.GetCode() != test.code || !strings.Contains(advice.GetText(), test.text) {
					t.Errorf("got the advice %v, want %s with %q", advice, test.code, test.text)
				}
				test.resource.Name = "gpu"
				wantMessage(t, "the resource", got.GetInfo().GetRoom().GetResource(), test.resource)
				c.wantClassMetrics(`workers_needed{class="chat"} ` + test.workersNeeded)
			})
		})
	}
}

func TestPagesShowWhatIsHeldAndWhatWaits(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		c.addIdleKey(c.addWorker("a", 0, 10, withGPU(24)), "idle", 20.5)
		c.claim("too-large", 40)
		c.cluster.Advance(time.Second)
		c.claim("next", 14)

		worker := c.getWorker("a")
		tooLarge := &limpetv1.KeyResource{Key: "chat/too-large", Name: "gpu", Amount: 40, IsTooLarge: true}
		next := &limpetv1.KeyResource{Key: "chat/next", Name: "gpu", Amount: 14, ReservedWorker: worker.GetWorker().GetId(), ReservedWorkerName: "a"}
		wantMessages(t, "the worker's resources", worker.GetResources(), &limpetv1.WorkerResource{Name: "gpu", Total: 24, Held: 20.5})
		wantMessages(t, "the worker's reservations", worker.GetReservedFor(), next)
		wantMessages(t, "the waiting keys", c.get().GetWaitingForResource(), tooLarge, next)
		wantMessage(t, "the waiting key", c.describe("next").GetInUse().GetKey().GetResource(), next)
		if left := c.describe("next").GetLeft(); left != nil {
			t.Errorf("a key that was never loaded has left a worker: %v", left)
		}
		wantMessage(t, "the closing key", c.describe("idle").GetInUse().GetKey().GetResource(), &limpetv1.KeyResource{Key: "chat/idle", Name: "gpu", Amount: 20.5})
		c.wantClassMetrics(`resource_capacity{class="chat"} 24`, `resource_held{class="chat"} 20.5`, `resource_waiting{class="chat"} 14`)
	})
}

// deploy/keda/resources.yaml relies on these series.
func TestMetricsAskForAWorkerAfterTheLastOneIsGone(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		c.addIdleKey(c.addWorker("a", 0, 10, withGPU(24)), "1", 20)
		c.cluster.LoseLease(t, state.WorkerID(c.getWorker("a").GetWorker().GetId()), "stopped")
		c.wantClassMetrics(`workers_needed{class="chat"} 0`, `resource_capacity{class="chat"} 0`)
		c.say("2")
		c.wantClassMetrics(`workers_needed{class="chat"} 1`)

		c.cluster.Advance(48 * time.Hour)
		if resource := c.get().GetInfo().GetRoom().GetResource(); resource != nil {
			t.Fatalf("the cluster still knows the resource: %v", resource)
		}
		c.wantClassMetrics(`keys{class="chat",state="waiting"} 0`)
		c.say("1")
		c.wantClassMetrics(`keys{class="chat",state="waiting"} 1`)
	})
}

func TestATimerIsStillLateAfterARefusedClaim(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		putChat(t, c.client.Conn, &limpetv1.ClassOptions{Stored: true})
		c.addWorker("a", 0, 10, withGPU(24), "chat.say:say:stored")
		c.store(c.ctx, "chat/huge", 1)
		c.cluster.Advance(time.Hour)
		c.claimForBoundKey("chat", "huge", 40)
		c.cluster.Advance(40 * time.Second)
		node, m := c.cluster.Nodes[0], metrics.New("")
		m.AddNodeMetrics(node, node.Connections)
		page := httptest.NewRecorder()
		m.Handler().ServeHTTP(page, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", nil))
		if want := `limpet_timer_lateness_seconds{class="chat"} 40`; !strings.Contains(page.Body.String(), want) {
			t.Errorf("%s is missing", want)
		}
	})
}

func TestAKeyShowsWhereItsLoadHasFailed(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		w := c.addWorker("a", 0, 10, &limpetv1.WorkerClass{})
		c.say("1")
		synctest.Wait()
		c.addWorker("b", 0, 10, &limpetv1.WorkerClass{})
		c.end(w, "1,0,0", "out of memory")
		if got := c.describe("1").GetLoadFailedOn(); len(got) != 1 || got[0] != "a" {
			t.Errorf("the load has failed on %q, want a", got)
		}
		wantMessages(t, "the waiting keys", c.get().GetWaitingForResource())
	})
}

func TestAWorkerShowsThatItsLoadsFail(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		w := c.addWorker("a", 0, 10, &limpetv1.WorkerClass{})
		for i, key := range []string{"1", "2", "3"} {
			c.say(key)
			synctest.Wait()
			c.end(w, "1,0,0", "read-only file system")
			res, err := c.admin.ListWorkers(c.ctx, &limpetv1.ListWorkersRequest{})
			if err != nil {
				t.Fatal(err)
			}
			if got := res.GetWorkers()[0].GetWarnings(); (len(got) == 1) != (i == 2) {
				t.Errorf("got the warnings %q after %d failed keys, want one from the third key on", got, i+1)
			}
		}
	})
}

func (c *servedClass) wantExplanation(id, code string, want ...string) {
	c.t.Helper()
	e, err := c.admin.Explain(c.ctx, &limpetv1.ExplainRequest{Id: id})
	must(c.t)(e, err)
	var texts []string
	for _, f := range e.GetFacts() {
		texts = append(texts, f.GetText())
	}
	for _, r := range e.GetReasons() {
		texts = append(append(texts, r.GetSummary()), r.GetEvidence()...)
	}
	all := strings.Join(texts, "\n")
	if e.GetPrimary() != code || slices.ContainsFunc(want, func(text string) bool { return !strings.Contains(all, text) }) {
		c.t.Errorf("%s: got the reason %q, want %q with %q:\n%s", id, e.GetPrimary(), code, want, all)
	}
}

func TestExplanationsContainTheAmounts(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		c.addWorker("cpu", 0, 10, withGPU(0))
		c.say("first")
		c.wantExplanation("chat/first", "NO_WORKER_WITH_RESOURCE", "cpu has no gpu")

		c.addWorker("a", 0, 10, withGPU(24))
		c.claim("first", 20)
		c.claim("huge", 40)
		c.wantExplanation("chat/huge", "KEY_TOO_LARGE", "needs 40 gpu", "a has only 24 gpu in total")
		c.wantExplanation("a", "", "they hold 20 of 24 gpu")

		c.claim("next", 14)
		c.wantExplanation("chat/next", "NO_ROOM_FOR_KEY", "needs 14 gpu", "a has 4 of 24 gpu free")
	})
}

func TestDepartureAfterAFailedLoadAndAfterARefusedClaim(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		w := c.addWorker("a", 0, 10, withGPU(24))
		c.claim("broken", 1)
		c.end(w, "1,0,0", "out of memory")
		c.end(w, "0,0,1", "") // the free run
		if left := c.describe("broken").GetLeft(); left.GetReason() != "moved" || !strings.Contains(left.GetText(), "its load has failed") {
			t.Errorf("after a failed load, got the departure %v", left)
		}

		c.claim("huge", 40)
		wantNoDeparture := func(when string) {
			if left := c.describe("huge").GetLeft(); left != nil {
				t.Errorf("%s, a key that was never loaded has left a worker: %v", when, left)
			}
		}
		wantNoDeparture("while its call waits")
		must(t)(c.admin.CancelRun(c.ctx, &limpetv1.CancelRunRequest{Id: w.Next(t).GetWorkflowRunId()}))
		wantNoDeparture("after its call has ended")
	})
}

func TestAnEvictedKeyIsExplained(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		w := c.addWorker("a", 0, 10, withGPU(24))
		c.addIdleKey(w, "idle", 20)
		c.claim("next", 14)
		c.wantExplanation("chat/next", "NO_ROOM_FOR_KEY", `"a" is making room`, "closing keys hold 20")
		c.wantExplanation("chat/idle", "DISPATCHED_NOT_STARTED", "20 of the worker's 24 gpu", "to make room for another key")
		c.claim("last", 12)
		c.wantExplanation("chat/last", "NO_ROOM_FOR_KEY", "earlier keys have reserved 14")
	})
}

func TestThePlanOfADrainRespectsAmounts(t *testing.T) {
	for total, want := range map[int64]string{8: "times_out", 14: "moves"} {
		testkit.AtOnce(t, func(t *testing.T) {
			c := newServedClass(t)
			w := c.addWorker("a", 0, 1, withGPU(24))
			c.addIdleKey(w, "large", 14)
			c.claim("busy", 1)
			c.say("large") // waits for the slot
			c.addWorker("b", 0, 1, withGPU(total))
			plan, err := c.admin.PlanDrain(c.ctx, &limpetv1.PlanDrainRequest{Worker: "a"})
			must(t)(plan, err)
			if !slices.ContainsFunc(plan.GetRuns(), func(r *limpetv1.PlannedRun) bool { return r.GetStickyKey() == "chat/large" && r.GetOutcome() == want }) {
				t.Errorf("beside a worker with %d, got the plan %v, want %s", total, plan.GetRuns(), want)
			}
		})
	}
}
