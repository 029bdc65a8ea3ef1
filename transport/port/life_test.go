//nolint:bodyclose // the fixture closes its connections at the end of the test
package port_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/port"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func (f *fixture) takes(shortest, longest time.Duration, step func()) {
	f.t.Helper()
	testkit.TakesBetween(f.t, shortest, longest, step)
}

func (w *worker) loadSlowly(d time.Duration) {
	w.change(func() { w.load = func() error { sleep(w.f.t.Context(), d); return nil } })
}

func TestManyRequestsAtTwoNodesLoadOnce(t *testing.T) {
	inCluster(t, func(f *fixture) {
		w, second := f.startWorker("w"), f.callerOf(f.cluster.Nodes[1])
		w.loadSlowly(5 * time.Second)
		f.takes(5*time.Second, 5*time.Second, func() {
			var all []*callerSide
			for i := range 100 {
				all = append(all, map[bool]*caller{true: f.caller, false: second}[i < 50].get("/"))
				synctest.Wait()
			}
			for _, c := range all {
				c.wantOK("w a")
			}
		})
		runs := 0
		for range f.cluster.View().Runs(false) {
			runs++
		}
		// Each request asks twice, and each node once more in each 100 ms.
		if w.loads.Load() != 1 || runs > 1 || w.dials.Load() > 320 {
			t.Errorf("got %d loads, %d runs and %d dials", w.loads.Load(), runs, w.dials.Load())
		}
		f.wantMetric("loads_total", 1)
		f.wantMetric(`requests_total{outcome="answered"}`, 50)
		f.wantMetric("connections", 0)
	})
}

func TestEachKeyGetsItsOwnInstance(t *testing.T) {
	inCluster(t, func(f *fixture) {
		f.startWorker("w")
		f.takes(0, 0, func() {
			conn := f.connect()
			for range 2 {
				conn.send("GET", "/api/v1/port/shop/a/web").wantOK("w a")
				conn.send("GET", "/api/v1/port/SHOP/a%2Fb/web/").wantOK("w a/b")
			}
		})
		f.wantMetric("loads_total", 2)
	})
}

func TestRequestPassesALongMethodThatHasLoadedTheInstance(t *testing.T) {
	inCluster(t, func(f *fixture) {
		w := f.startWorker("w")
		w.loadSlowly(2 * time.Second)
		w.change(func() { w.work = func() { sleep(f.t.Context(), time.Hour) } })
		w.client.Trigger(f.t, &compatv1.TriggerWorkflowRequest{Name: "shop.work", Input: `{"key":"a"}`})
		f.takes(2*time.Second, 2*time.Second+round, func() {
			for _, c := range []*callerSide{f.get("/"), f.get("/"), f.get("/"), f.get("/"), f.get("/")} {
				c.wantOK("w a")
			}
		})
	})
}

func TestWithoutAWorkerRequestsWaitAndShareOneCall(t *testing.T) {
	inCluster(t, func(f *fixture) {
		f.takes(port.MaxWait, port.MaxWait, func() {
			public := f.callerWith(f.node.Gateway, port.Request{IsPublic: true}).get("/")
			if got := f.get("/").want(503, "UNAVAILABLE", "limpet explain").Header.Get("Retry-After"); got != "5" {
				t.Errorf("Retry-After is %q", got)
			}
			if body, _ := io.ReadAll(public.want(503, "UNAVAILABLE", "").Body); strings.Contains(string(body), "worker") {
				t.Errorf("a ticket gets details: %s", body)
			}
		})
		time.Sleep(5 * time.Second)
		left, waiting := f.get("/"), f.get("/")
		time.Sleep(time.Second)
		_ = left.Close()
		f.wantMetric("connections", 1)
		f.takes(0, round, func() {
			f.startWorker("w")
			waiting.wantOK("w a")
		})
		f.wantMetric("loads_total", 1)
	})
}

func TestFailedLoadsAreReportedAndPaced(t *testing.T) {
	inCluster(t, func(f *fixture) {
		w := f.startWorker("w")
		w.change(func() { w.load = func() error { return errors.New("no such repository") } })
		f.takes(0, 0, func() { f.get("/").want(502, "LOAD_FAILED", "no such repository") })
		f.takes(time.Second, time.Second+round, func() {
			body, _ := io.ReadAll(f.callerWith(f.node.Gateway, port.Request{IsPublic: true}).get("/").want(502, "LOAD_FAILED", "").Body)
			if strings.Contains(string(body), "repository") {
				t.Errorf("a ticket gets details: %s", body)
			}
		})
		w.change(func() { w.load = nil })
		f.takes(time.Second, time.Second+round, func() { f.get("/").wantOK("w a") })
		f.wantMetric("loads_total", 3)
	})
}

func TestErrorsAlsoHaveTheFormOfOpenAI(t *testing.T) {
	inCluster(t, func(f *fixture) {
		w := f.startWorker("w")
		w.change(func() { w.load = func() error { return errors.New("no such model") } })
		var body struct {
			Error struct{ Message, Code string }
		}
		if err := json.NewDecoder(f.get("/").want(502, "LOAD_FAILED", "").Body).Decode(&body); err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(body.Error.Message, "no such model") || body.Error.Code != "LOAD_FAILED" {
			t.Errorf("error is %+v, want the load's error and LOAD_FAILED", body.Error)
		}
	})
}

func TestAnswersOfTheWorkerBecomeErrors(t *testing.T) {
	inCluster(t, func(f *fixture) {
		w := f.startWorker("w")
		f.putMethod("chat", "say")
		answerWith := func(a *limpetv1.PortAnswer) {
			w.change(func() { w.answer = func(context.Context) *limpetv1.PortAnswer { return a } })
		}
		f.takes(0, 0, func() {
			f.send("GET", "/api/v1/port/shop/a/wbe/").want(404, "NOT_FOUND", "one of: web")
			f.send("GET", "/api/v1/port/shpo/a/web/").want(404, "NOT_FOUND", "shop")
			f.send("GET", "/api/v1/port/chat/a/web/").want(404, "NOT_FOUND", "no ports")
			answerWith(&limpetv1.PortAnswer{Outcome: limpetv1.PortAnswer_FAILED, Error: "last output"})
			f.get("/").want(502, "SERVER_FAILED", "last output")
		})
		time.Sleep(time.Second)
		answerWith(&limpetv1.PortAnswer{Outcome: limpetv1.PortAnswer_NO_INSTANCE})
		f.takes(500*time.Millisecond, time.Second, func() { f.get("/").want(502, "LOAD_FAILED", "3 loads") })
		f.wantMetric("loads_total", 4)
	})
}

func TestAPageCostsTwoReports(t *testing.T) {
	inCluster(t, func(f *fixture) {
		w := f.startWorker("w")
		f.get("/").wantOK("w a")
		time.Sleep(20 * time.Second)
		f.wantTraffic("")
		before, dials, conn := f.cluster.View().Seq(), w.dials.Load(), f.connect()
		for range 200 {
			f.takes(0, 0, func() { conn.send("GET", prefix+"/file").wantOK("w a") })
			time.Sleep(15 * time.Millisecond)
			f.wantTraffic("n1 active")
		}
		time.Sleep(time.Second + round)
		f.wantTraffic("")
		time.Sleep(time.Minute)
		if commands := f.cluster.View().Seq() - before; commands != 2 || w.dials.Load() != dials+1 || w.openConns.Load() != 0 {
			t.Errorf("got %d commands, %d dials and %d open connections, want 2, 1 and 0", commands, w.dials.Load()-dials, w.openConns.Load())
		}
	})
}

func TestManyKeysShareTheirReports(t *testing.T) {
	inCluster(t, func(f *fixture) {
		const keys = 300 // more than fit into one report
		f.startWorker("w").setUsualServer()
		for i := range keys {
			f.send("GET", fmt.Sprintf("/api/v1/port/shop/k%d/web/never", i))
			time.Sleep(7 * time.Millisecond)
		}
		time.Sleep(5 * time.Second)
		before := f.cluster.View().Seq()
		time.Sleep(40 * time.Second)
		if commands := f.cluster.View().Seq() - before; commands > 10 {
			t.Errorf("the renewals took %d commands", commands)
		}
		for i := range keys {
			if b, _ := f.cluster.View().Binding(f.key(fmt.Sprint("k", i))); !b.Traffic.IsActive() {
				t.Fatalf("key %d isn't active", i)
			}
		}
	})
}

func TestTrafficOfOpenConnections(t *testing.T) {
	inCluster(t, func(f *fixture) {
		f.startWorker("w").setUsualServer()
		socket := f.openSocket()
		time.Sleep(4 * time.Second)
		f.wantTraffic("n1 active")
		time.Sleep(time.Second + round)
		f.wantTraffic("")
		socket.wantEcho("\x81\x00")
		time.Sleep(20 * time.Millisecond)
		f.wantTraffic("n1 active")

		f.openEvents()
		time.Sleep(2 * time.Minute) // longer than a report counts, and than the timeouts of the HTTP port
		f.wantTraffic("n1 quiet")
		unanswered := f.get("/never")
		time.Sleep(2 * time.Minute)
		f.wantTraffic("n1 active")
		_ = unanswered.Close()
		time.Sleep(round)
		f.wantTraffic("n1 quiet")
		socket.wantEcho("\x81\x00")
	})
}

func TestStartingServerKeepsItsKeyActive(t *testing.T) {
	inCluster(t, func(f *fixture) {
		w := f.startWorker("w")
		f.get("/").wantOK("w a")
		time.Sleep(5 * time.Second)
		w.change(func() {
			w.answer = func(ctx context.Context) *limpetv1.PortAnswer { sleep(ctx, 20*time.Second); return nil }
		})
		conn := f.get("/")
		time.Sleep(time.Second)
		f.wantTraffic("n1 active")
		conn.wantOK("w a")
	})
}

func TestIdleKeyLeavesDespiteOpenTabs(t *testing.T) {
	inCluster(t, func(f *fixture) {
		w := f.startWorker("w", "idle=10s")
		w.setUsualServer()
		socket, events := f.openSocket(), f.openEvents()
		for range 10 {
			time.Sleep(4 * time.Second)
			socket.wantEcho("\x81\x01x")
		}
		f.takes(14*time.Second, 15*time.Second+2*round, func() { // each entry advances the test cluster's clock a little
			wantBytes(f.t, socket.reader, goingAway)
			wantBroken(f.t, events)
		})
		f.get("/").wantOK("w")
		if w.loads.Load() != 2 {
			t.Errorf("got %d loads, want 2", w.loads.Load())
		}
	})
}

func TestDrainClosesSocketsAndGivesRequestsTheirGrace(t *testing.T) {
	for _, c := range []struct{ drain, wantGrace time.Duration }{{time.Minute, grace}, {6 * time.Second, 3 * time.Second}} {
		inCluster(t, func(f *fixture) {
			old := f.startWorker("old")
			old.setUsualServer()
			socket, inFrame, events := f.openSocket(), f.openSocket(), f.openEvents()
			socket.wantEcho("\x82\x7e\x01\x00" + strings.Repeat("x", 256))
			inFrame.wantEcho("\x82\x7e\x01\x00" + strings.Repeat("x", 255))
			late, never := f.get("/late"), f.get("/never")
			time.Sleep(round)
			f.startWorker("new").setUsualServer()
			f.drain(old, c.drain)
			var next *callerSide
			f.takes(c.wantGrace-round, c.wantGrace+round, func() {
				next = f.send("POST", prefix+"/", "Content-Length: 0")
				f.takes(0, round, func() {
					wantBytes(f.t, socket.reader, goingAway)
					if rest, _ := io.ReadAll(inFrame.reader); len(rest) > 0 {
						t.Errorf("an unfinished frame ends with %q", rest)
					}
				})
				late.wantOK("old")
				never.want(502, "CUT", "")
				wantBroken(f.t, events)
			})
			f.takes(0, round, func() { next.wantOK("new") })
			f.wantMetric("cuts_total", 3)
			if old.openConns.Load() != 0 {
				t.Errorf("the old server keeps %d connections", old.openConns.Load())
			}
		})
	}
}

// waysToLeave makes the key a leave its worker, which has room for one key, and keeps a key for at most 20 s.
func waysToLeave() map[string]func(*fixture, *worker) {
	return map[string]func(*fixture, *worker){
		"drain": func(f *fixture, w *worker) { f.drain(w, time.Minute) },
		"age":   func(*fixture, *worker) {},
		"eviction": func(f *fixture, w *worker) {
			w.client.Trigger(f.t, &compatv1.TriggerWorkflowRequest{Name: "shop.limpet-load", Input: `{"key":"b"}`})
		},
		"release": func(f *fixture, _ *worker) {
			f.propose(&limpetv1.Command{Kind: &limpetv1.Command_ReleaseStickyKey{ReleaseStickyKey: &limpetv1.ReleaseStickyKey{
				TenantId: string(f.cluster.Tenant), Space: "shop", Key: "a", Actor: "test",
			}}})
		},
	}
}

func (f *fixture) awaitLeaving() {
	for found, _ := fsm.FindInstance(f.cluster.View(), f.key("a")); !found.IsLeaving; found, _ = fsm.FindInstance(f.cluster.View(), f.key("a")) {
		time.Sleep(100 * time.Millisecond)
	}
	time.Sleep(round)
}

func TestServerOfALeavingKeyReachesItsMethodsAndItsOtherPort(t *testing.T) {
	for name, leave := range waysToLeave() {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(f *fixture) {
				w, hasWorked, isDone := f.startWorker("old", "max=1", "age=20s"), make(chan struct{}), make(chan struct{})
				w.hasAPI.Store(true)
				w.change(func() { w.work = func() { close(hasWorked) } })
				w.setServer(func(c *serverSide) {
					if c.URL.Path == "/order" {
						<-isDone
					}
					c.answer("old")
				})
				order := f.get("/order")
				time.Sleep(round)
				leave(f, w)
				f.awaitLeaving()
				next := f.get("/")
				f.takes(0, 0, func() {
					w.client.Trigger(f.t, &compatv1.TriggerWorkflowRequest{Name: "shop.work", Input: `{"key":"a"}`})
					<-hasWorked
					f.callerOf(f.cluster.Nodes[1]).send("GET", "/api/v1/port/shop/a/api/").wantOK("old")
				})
				time.Sleep(time.Second)
				f.wantMetric("loads_total", 1) // a load for the next request would only reach the old instance
				f.startWorker("new")
				close(isDone)
				order.wantOK("old")
				f.takes(0, 2*round, func() { next.wantOK("") })
			})
		})
	}
}

func TestLateRequestsDoNotKeepALeavingKey(t *testing.T) {
	inCluster(t, func(f *fixture) {
		const api = "/api/v1/port/shop/a/api"
		old := f.startWorker("old")
		old.hasAPI.Store(true)
		old.setUsualServer()
		early := f.get("/never")
		time.Sleep(round)
		f.startWorker("new").hasAPI.Store(true)
		f.drain(old, time.Minute)
		late := f.send("GET", api+"/late")
		socket := f.send("GET", api+"/", "Connection: Upgrade", "Upgrade: websocket")
		time.Sleep(round)
		stranger := f.callerWith(f.node.Gateway, port.Request{IsPublic: true}).get("/")
		time.Sleep(round)
		_ = early.Close()
		time.Sleep(round)
		f.wantTraffic("n1 quiet")
		next := f.get("/")
		late.wantOK("old")
		f.takes(0, 2*round, func() {
			for _, c := range []*callerSide{next, socket, stranger} {
				c.wantOK("new a")
			}
		})
	})
}

func TestSlowKeysWithRoomForOneAreBothServed(t *testing.T) {
	// The first load ends just after its request has timed out, or just before the caller returns, or after that.
	for _, load := range []time.Duration{port.MaxWait + 500*time.Millisecond, 64 * time.Second, 70 * time.Second} {
		inCluster(t, func(f *fixture) {
			w := f.startWorker("w", "max=1")
			w.loadSlowly(load)
			var callers sync.WaitGroup
			for _, key := range []string{"a", "b"} {
				callers.Go(func() {
					for range 4 {
						answer := f.send("GET", "/api/v1/port/shop/"+key+"/web/").head()
						if answer.StatusCode == http.StatusOK {
							return
						}
						seconds, _ := strconv.Atoi(answer.Header.Get("Retry-After"))
						time.Sleep(time.Duration(seconds) * time.Second)
					}
					f.t.Errorf("with loads of %v, the key %s was never served", load, key)
				})
				synctest.Wait()
			}
			callers.Wait()
			if n := w.loads.Load(); n != 2 {
				f.t.Errorf("got %d loads of %v, want one for each key", n, load)
			}
			time.Sleep(20 * time.Second)
			f.wantTraffic("")
		})
	}
}

func TestBrokenAnswerHasTheServersLastLines(t *testing.T) {
	inCluster(t, func(f *fixture) {
		w := f.startWorker("w")
		w.setServer(func(c *serverSide) {
			_ = c.conn.Close()
			time.Sleep(10 * time.Millisecond)
			w.output.Store(new("first line\n" + strings.Repeat("a line in between\n", 1000) + "TypeError: no cart\n"))
		})
		for _, caller := range []*caller{f.caller, f.callerOf(f.cluster.Nodes[1])} {
			body, _ := io.ReadAll(caller.get("/").want(502, "SERVER_FAILED", `a line in between\nTypeError: no cart"`).Body)
			if !strings.Contains(string(body), `output:\na line`) {
				t.Errorf("the error lacks the last whole lines: %.200s", body)
			}
		}
		body, _ := io.ReadAll(f.callerWith(f.node.Gateway, port.Request{IsPublic: true}).get("/").want(502, "SERVER_FAILED", "").Body)
		if strings.Contains(string(body), "line") {
			t.Errorf("a ticket gets the output: %.200s", body)
		}
		time.Sleep(time.Second)
	})
}

// Raft's heartbeats must get their turn between the ends.
func TestConnectionsThatEndTogetherTakeTurns(t *testing.T) {
	const conns, atOnce = 150, 50
	for name, open := range map[string]func(*fixture) *callerSide{
		"WebSockets": func(f *fixture) *callerSide { return f.openSocket() },
		"events":     func(f *fixture) *callerSide { c := f.get("/events"); wantBytes(f.t, c.head().Body, "hi"); return c },
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(f *fixture) {
				f.startWorker("w").setUsualServer()
				var all []*callerSide
				for range conns {
					all = append(all, open(f))
				}
				for _, c := range all {
					_ = c.Close()
				}
				for left := conns - atOnce; left >= 0; left -= atOnce {
					f.wantMetric("connections", float64(left))
					time.Sleep(10 * time.Millisecond)
				}
			})
		})
	}
}

func TestLastReportDoesNotWaitForTheTurnsOfCuts(t *testing.T) {
	inCluster(t, func(f *fixture) {
		f.startWorker("w").setUsualServer()
		var all []*callerSide
		for range 150 {
			all = append(all, f.openSocket())
		}
		time.Sleep(round)
		f.wantTraffic("n1 active")
		go f.node.Gateway.Stop()
		for f.traffic() != "" {
			time.Sleep(time.Millisecond)
		}
		f.takes(19*time.Millisecond, 20*time.Millisecond, func() {
			for _, c := range all {
				wantBytes(f.t, c.reader, goingAway)
			}
		})
	})
}

func TestCloseFramesTakeTurns(t *testing.T) {
	inCluster(t, func(f *fixture) {
		f.startWorker("w").setUsualServer()
		var all []*callerSide
		for range 150 {
			all = append(all, f.openSocket())
		}
		f.takes(20*time.Millisecond, 20*time.Millisecond, func() {
			for _, c := range all {
				c.write(goingAway)
			}
			for _, c := range all {
				wantBytes(f.t, c.reader, goingAway)
			}
		})
	})
}

func TestOpenTabDoesNotDelayADrain(t *testing.T) {
	inCluster(t, func(f *fixture) {
		old := f.startWorker("old")
		old.setUsualServer()
		f.openSocket()
		f.get("/").wantOK("old")
		f.startWorker("new")
		f.drain(old, time.Minute)
		f.takes(0, round, func() { f.get("/").wantOK("new a") })
	})
}

func TestLostWorkerCannotAnswer(t *testing.T) {
	inCluster(t, func(f *fixture) {
		old, thawed := f.startWorker("old"), make(chan struct{})
		old.setServer(func(c *serverSide) {
			if c.URL.Path == "/events" {
				c.write(eventsAnswer + "2\r\nhi\r\n")
			}
			<-thawed
			switch c.URL.Path {
			case "/events":
				c.write("5\r\nstale\r\n0\r\n\r\n")
			case "/stale":
				c.answer("stale")
			}
			c.awaitEnd()
		})
		events, stale, silent := f.openEvents(), f.get("/stale"), f.get("/silent")
		synctest.Wait()
		old.change(func() { old.answer = func(ctx context.Context) *limpetv1.PortAnswer { <-ctx.Done(); return nil } })
		unsent := f.send("POST", prefix+"/", "Content-Length: 4")
		unsent.write("body")
		f.startWorker("new").setServer(func(c *serverSide) {
			body, _ := io.ReadAll(c.Body)
			c.answer("new " + string(body))
		})
		time.Sleep(time.Second + 50*time.Millisecond)
		f.cluster.LoseLease(f.t, old.id, "frozen")
		f.takes(0, 0, func() { // before the gateway's next round
			close(thawed)
			stale.want(502, "CUT", "")
			wantBroken(f.t, events)
		})
		f.takes(0, 2*round, func() {
			silent.want(502, "CUT", "")
			unsent.wantOK("new body")
		})
	})
}

func TestElectionBreaksNothing(t *testing.T) {
	inCluster(t, func(f *fixture) {
		f.startWorker("w").setUsualServer()
		socket := f.openSocket()
		time.Sleep(30 * time.Second)
		f.cluster.SetLeader(false)
		f.node.Hub.SetIsolated(true)
		cold := f.send("GET", "/api/v1/port/shop/b/web/")
		for range 7 {
			time.Sleep(time.Second)
			f.takes(0, 0, func() {
				socket.wantEcho("\x81\x00")
				f.get("/").wantOK("w")
			})
		}
		f.cluster.SetLeader(true)
		f.node.Hub.SetIsolated(false)
		f.takes(0, round, func() { cold.wantOK("w") })
		time.Sleep(round)
		f.wantTraffic("n1 active")
		time.Sleep(time.Minute)
		socket.wantEcho("\x81\x00")
	})
}

func TestElectionAfterAPauseBreaksNothing(t *testing.T) {
	inCluster(t, func(f *fixture) {
		f.startWorker("w").setUsualServer()
		f.get("/").wantOK("w")
		time.Sleep(port.MaxStaleness) // the node's last barrier is almost too old
		f.cluster.SetLeader(false)
		late := f.get("/late")
		time.Sleep(3 * time.Second)
		f.cluster.SetLeader(true)
		late.wantOK("w")
	})
}

func TestCutOffNodeStopsAfterTenSeconds(t *testing.T) {
	inCluster(t, func(f *fixture) {
		f.startWorker("w").setUsualServer()
		socket, events, never := f.openSocket(), f.openEvents(), f.get("/never")
		time.Sleep(20 * time.Second)
		f.cluster.SetLeader(false)
		f.takes(port.MaxStaleness-time.Second-round, port.MaxStaleness+round, func() {
			wantBytes(f.t, socket.reader, goingAway)
			wantBroken(f.t, events)
			never.want(502, "CUT", "leader")
		})
		f.takes(call.LeaderTimeout, call.LeaderTimeout, func() { f.get("/").want(503, "UNAVAILABLE", "leader") })
		waiting := f.get("/")
		time.Sleep(5 * time.Second)
		f.cluster.SetLeader(true)
		f.takes(0, round, func() { waiting.wantOK("w") })
		time.Sleep(5 * time.Second)
		f.wantTraffic("")
	})
}

func TestNodeThatLagsCatchesUpBeforeItsFirstRequest(t *testing.T) {
	inCluster(t, func(f *fixture) {
		old := f.startWorker("old")
		f.get("/").wantOK("old a")
		f.startWorker("new")
		time.Sleep(time.Minute)
		f.node.Lag()
		f.cluster.LoseLease(f.t, old.id, "frozen")
		f.takes(0, 0, func() { f.get("/").wantOK("new a") })
	})
}

func TestStoppingNodeReleasesItsKeys(t *testing.T) {
	inCluster(t, func(f *fixture) {
		w := f.startWorkerWithoutTunnel("w")
		opened := w.mustOpenTunnel(f.node)
		w.setUsualServer()
		socket, events, late := f.openSocket(), f.openEvents(), f.get("/late")
		time.Sleep(grace/2 - 500*time.Millisecond)
		w.loadSlowly(time.Hour)
		waiting := f.send("GET", "/api/v1/port/shop/b/web/")
		synctest.Wait()
		f.takes(time.Second, time.Second+2*round, func() {
			go f.node.Stop()
			f.takes(0, round, func() {
				waiting.want(503, "UNAVAILABLE", "shutting down")
				f.get("/").want(503, "UNAVAILABLE", "shutting down")
				wantBytes(f.t, socket.reader, goingAway)
				_ = socket.Close()
			})
			late.wantOK("w")
			wantBroken(f.t, events)
			<-opened.Done()
		})
		f.wantTraffic("")
	})
}

func TestConnectionsEndWithTheirToken(t *testing.T) {
	inCluster(t, func(f *fixture) {
		w := f.startWorker("w")
		w.setUsualServer()
		socket, events, never := f.openSocket(), f.openEvents(), f.get("/never")
		w.loadSlowly(time.Hour)
		waiting := f.send("GET", "/api/v1/port/shop/b/web/")
		synctest.Wait()
		f.revoke(f.token)
		f.takes(0, time.Second+round, func() {
			wantBytes(f.t, socket.reader, goingAway)
			wantBroken(f.t, events)
			never.want(http.StatusUnauthorized, "REFUSED", "")
			waiting.want(http.StatusUnauthorized, "REFUSED", "")
		})
	})
}

func TestLimits(t *testing.T) {
	inCluster(t, func(f *fixture) {
		const room = port.MaxPerUser + 2
		g := port.New(port.Config{Backend: f.node, Hub: f.node.Hub, Metrics: f.node.Metrics, Logger: hclog.NewNullLogger(), Peers: f.node, Memory: room * 128 << 10})
		f.t.Cleanup(g.Stop)
		w := f.startWorkerWithoutTunnel("w")
		w.mustOpenTunnel(f.cluster.Nodes[1])
		w.setUsualServer()
		ada, bob := f.callerWith(g, port.Request{User: "ada", Prefix: prefix}), f.callerWith(g, port.Request{User: "bob", Prefix: prefix})
		f.takes(0, 0, func() {
			var last *callerSide
			for range port.MaxPerUser {
				last = ada.openSocket()
			}
			ada.get("/").want(429, "TOO_MANY", "512")
			bob.openSocket()
			bob.openSocket()
			bob.get("/").want(503, "TOO_MANY", "514")
			_ = last.Close()
			f.wantMetric("connections", room-1)
			ada.get("/").wantOK("w")
		})
	})
}

func TestWaitingRequestsCountForTheirKey(t *testing.T) {
	inCluster(t, func(f *fixture) {
		forward := func(key string) int {
			w := httptest.NewRecorder()
			f.node.Gateway.Forward(w, httptest.NewRequestWithContext(f.t.Context(), "GET", "/", nil), port.Request{Key: f.key(key), Port: "web", Path: "/"})
			return w.Code
		}
		r := (&http.Request{URL: &url.URL{}}).WithContext(f.t.Context())
		for range port.MaxPerKey {
			go f.node.Gateway.Forward(httptest.NewRecorder(), r, port.Request{Key: f.key("a"), Port: "web", Path: "/"})
		}
		synctest.Wait()
		if status := forward("a"); status != http.StatusTooManyRequests {
			t.Errorf("got the status %d, want 429", status)
		}
		transporttest.Start(func() (int, error) { return forward("b"), nil }).WantWaiting(f.t)
	})
}

func TestDescribeLoadsNothingAndIsNoTraffic(t *testing.T) {
	inCluster(t, func(f *fixture) {
		w := f.startWorker("w")
		other := f.cluster.Nodes[1].Gateway
		if ports, err := other.Describe(f.t.Context(), f.key("a"), false); ports != nil || err != nil || w.loads.Load() != 0 {
			t.Fatalf("without an instance: got %v and the error %v", ports, err)
		}
		f.get("/").wantOK("w a")
		time.Sleep(5 * time.Second)
		if ports, err := other.Describe(f.t.Context(), f.key("a"), false); len(ports) != 1 || err != nil {
			t.Fatalf("got %v and the error %v", ports, err)
		}
		time.Sleep(round)
		f.wantTraffic("")
	})
}

func TestTenantLeavesRoomForOtherTenants(t *testing.T) {
	inCluster(t, func(f *fixture) {
		g := port.New(port.Config{Backend: f.node, Hub: f.node.Hub, Metrics: f.node.Metrics, Logger: hclog.NewNullLogger(), Peers: f.node, Memory: 4 * 128 << 10})
		f.t.Cleanup(g.Stop)
		w := f.startWorkerWithoutTunnel("w")
		w.mustOpenTunnel(f.cluster.Nodes[1])
		w.setUsualServer()
		ada := f.callerWith(g, port.Request{Prefix: prefix})
		first := ada.openSocket()
		ada.openSocket()
		ada.get("/").wantOK("w")
		f.cluster.AddTenant(f.t, "second")
		ada.get("/").want(429, "TOO_MANY", "the tenant")
		_ = first.Close()
		f.wantMetric("connections", 1)
		ada.get("/").wantOK("w")
	})
}

func TestBodyOfATicketsRequestIsTheLastOnItsConnection(t *testing.T) {
	inCluster(t, func(f *fixture) {
		var seen []string
		var last net.Conn
		f.startWorker("w").setServer(func(c *serverSide) {
			seen, last = append(seen, fmt.Sprintf("%s reused=%t close=%t", c.Method, c.conn == last, c.Close)), c.conn
			_, _ = io.Copy(io.Discard, c.Body)
			c.answer("ok")
		})
		stranger := f.callerWith(f.node.Gateway, port.Request{User: "ada", Prefix: prefix, IsPublic: true})
		stranger.get("/").wantOK("ok")
		synctest.Wait()
		post := stranger.send("POST", prefix, "Content-Length: 1")
		post.write("x")
		post.wantOK("ok")
		synctest.Wait()
		stranger.get("/").wantOK("ok")
		if want := []string{"GET reused=false close=false", "POST reused=true close=true", "GET reused=false close=false"}; !slices.Equal(seen, want) {
			t.Errorf("the server has got %q, want %q", seen, want)
		}
	})
}

func TestErrorNamesTheServerThatEndsDuringEachLoad(t *testing.T) {
	inCluster(t, func(f *fixture) {
		w := f.startWorker("w")
		w.change(func() {
			w.answer = func(context.Context) *limpetv1.PortAnswer {
				return &limpetv1.PortAnswer{Outcome: limpetv1.PortAnswer_NO_INSTANCE, Ports: []*limpetv1.PortStatus{{Name: "web", Problem: "out of memory"}}}
			}
		})
		f.get("/").want(502, "LOAD_FAILED", "port web: out of memory")
	})
}

func TestTimeoutNamesTheServerThatDoesNotListen(t *testing.T) {
	inCluster(t, func(f *fixture) {
		w := f.startWorker("w")
		w.loadSlowly(2 * port.MaxWait)
		w.change(func() {
			w.answer = func(context.Context) *limpetv1.PortAnswer {
				return &limpetv1.PortAnswer{Outcome: limpetv1.PortAnswer_NO_INSTANCE, Ports: []*limpetv1.PortStatus{{Name: "web", Problem: "it is deaf"}}}
			}
		})
		page := f.callerWith(f.node.Gateway, port.Request{IsPublic: true, IsPage: true}).get("/", "Sec-Fetch-Mode: navigate")
		f.takes(port.MaxWait, port.MaxWait, func() { f.get("/").want(503, "UNAVAILABLE", "port web: it is deaf") })
		answer := page.head()
		if body, _ := io.ReadAll(answer.Body); !strings.HasPrefix(answer.Header.Get("Content-Type"), "text/plain") || !strings.HasSuffix(string(body), "60 seconds.\n") {
			t.Errorf("a browser gets %q with the headers %v, want a text without details", body, answer.Header)
		}
	})
}
