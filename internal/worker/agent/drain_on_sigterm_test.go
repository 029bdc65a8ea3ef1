package agent

import (
	"context"
	"os"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/worker/nodetest"
)

// If the cluster no longer knows a worker, the worker has no tasks left. If no node answers, the worker may still have
// some.
func TestIsDrainedAfterErrors(t *testing.T) {
	for _, c := range []struct {
		name    string
		fails   []error
		drained bool
		calls   int
	}{
		{"it has nothing left", nil, true, 1},
		{"a node without a leader is asked first", []error{nodetest.UnavailableError(), nodetest.UnavailableError()}, true, 3},
		{"it is gone", []error{status.Error(codes.NotFound, "no such worker")}, true, 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			testkit.Within(t, (1+2)*firstPause, func(t *testing.T) {
				node, set := startNode(t)
				node.FailCalls("DrainWorker", c.fails...)
				a := &Agent{log: discardLogger(), nodes: set}
				if got := a.isDrained(t.Context(), "w", "life-1", map[string]drainProgress{}); got != c.drained || len(node.Calls) != c.calls {
					t.Errorf("got %v after %d calls, want %v after %d", got, len(node.Calls), c.drained, c.calls)
				}
				ended, cancel := context.WithCancel(t.Context())
				if cancel(); a.isDrained(ended, "w", "life-1", map[string]drainProgress{}) {
					t.Error("a worker counts as drained when the time is over")
				}
			})
		})
	}
}

// Runs that only wait for an event must not delay a drain, unless the state of the worker is in memory.
func TestRunsThatDelayDrain(t *testing.T) {
	task, pinned := &limpetv1.DrainBlocker{RunId: "r", TaskRunId: "t", Status: "RUNNING"}, &limpetv1.DrainBlocker{RunId: "r", Status: "RUNNING"}
	assigned := &limpetv1.DrainBlocker{RunId: "r", TaskRunId: "t", Status: "ASSIGNED"}
	for _, c := range []struct {
		name  string
		state State
		// left contains the unfinished runs that the cluster reports at first, and after contains those that it reports once
		// the worker has unsubscribed.
		left, after []*limpetv1.DrainBlocker
		drained     bool
		goodbyes    int
	}{
		{"a task runs", StateDisk, []*limpetv1.DrainBlocker{task, pinned}, nil, false, 0},
		{"a task is on its way", StateDisk, []*limpetv1.DrainBlocker{assigned}, nil, false, 0},
		{"pinned runs have no task", StateDisk, []*limpetv1.DrainBlocker{pinned, pinned}, []*limpetv1.DrainBlocker{pinned, pinned}, true, 1},
		{"a task came at the last moment", StateDisk, []*limpetv1.DrainBlocker{pinned}, []*limpetv1.DrainBlocker{task}, false, 1},
		{"a task came, but the program has not got it", StateDisk, []*limpetv1.DrainBlocker{pinned}, []*limpetv1.DrainBlocker{assigned}, true, 1},
		{"the state of pinned runs is in memory", StateMemory, []*limpetv1.DrainBlocker{pinned}, nil, false, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				goodbyes := 0
				set := nodetest.AnsweringNodes(t, func(_ string, request, reply any) error {
					switch r := reply.(type) {
					case *limpetv1.DrainWorkerResponse:
						r.Drain = &limpetv1.DrainInfo{Blockers: c.left}
						if goodbyes > 0 {
							r.Drain.Blockers = c.after
						}
					case *compat.WorkerUnsubscribeResponse:
						goodbyes++
					default:
						t.Errorf("unexpected call with %T", request)
					}
					return nil
				}, "a:1")
				defer set.Close()
				a := &Agent{cfg: Config{State: c.state}, log: discardLogger(), nodes: set}
				if got := a.isDrained(t.Context(), "w", "life-1", map[string]drainProgress{}); got != c.drained || goodbyes != c.goodbyes {
					t.Errorf("the worker can stop: %v, after it has unsubscribed %d times; want %v and %d", got, goodbyes, c.drained, c.goodbyes)
				}
			})
		})
	}
}

// The program executes the free runs of its keys, so it must not stop between two of them. With state on a disk, this
// matters if an operator has begun the drain.
func TestDrainWaitsForStickyKeys(t *testing.T) {
	for state, want := range map[State]limpetv1.DrainKeys{StateDisk: limpetv1.DrainKeys_DRAIN_KEYS_KEEP, StateMemory: limpetv1.DrainKeys_DRAIN_KEYS_HAND_OVER} {
		testkit.AtOnce(t, func(t *testing.T) {
			progress := &limpetv1.DrainInfo{Keys: 1}
			set := nodetest.AnsweringNodes(t, func(_ string, request, reply any) error {
				if r, ok := request.(*limpetv1.DrainWorkerRequest); !ok || r.GetKeys() != want {
					t.Errorf("state %s: got the request %v, want a drain with %v", state, request, want)
					return nil
				}
				reply.(*limpetv1.DrainWorkerResponse).Drain = progress //nolint:forcetypeassert // the reply to this request has this type
				return nil
			}, "a:1")
			defer set.Close()
			a := &Agent{cfg: Config{State: state}, log: discardLogger(), nodes: set}
			if a.isDrained(t.Context(), "w", "life-1", map[string]drainProgress{}) {
				t.Errorf("state %s: the program can stop before it has handed over its last key", state)
			}
			if progress = (&limpetv1.DrainInfo{Drained: true}); !a.isDrained(t.Context(), "w", "life-1", map[string]drainProgress{}) {
				t.Errorf("state %s: the program can't stop after its last key", state)
			}
		})
	}
}

// If one report fails, the agent must still report the exit of the other workers.
func TestExitOfEachWorkerIsReported(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		node, set := startNode(t)
		node.FailCalls("ReportExit", status.Error(codes.NotFound, "no such worker"), status.Error(codes.InvalidArgument, "no"))
		ended, cancel := context.WithCancel(t.Context())
		cancel() // the reports must be sent even if the agent is stopping
		(&Agent{cfg: Config{Token: "t"}, log: discardLogger(), nodes: set}).reportExit(ended, startRecord{Incarnation: "life-1", Workers: []string{"w1", "w2", "w3"}}, "it ended")
		for _, id := range []string{"w1", "w2", "w3"} {
			c := node.Next(t, "ReportExit")
			want := &limpetv1.ReportExitRequest{WorkerId: id, Incarnation: "life-1", Reason: "it ended"}
			if !proto.Equal(c.Request.(*limpetv1.ReportExitRequest), want) || !slices.Equal(c.Header.Get("authorization"), []string{"bearer t"}) { //nolint:forcetypeassert // requests of ReportExit have this type
				t.Errorf("the cluster received %v with %v, want %v", c.Request, c.Header, want)
			}
		}
	})
}

// A program can have several workers. The drain must wait for all of them.
func TestDrainDuration(t *testing.T) {
	const s = time.Second
	for name, c := range map[string]struct {
		left          map[string]time.Duration // how long each worker still has tasks
		limit         time.Duration
		ends, signals time.Duration // when the program ends, and when the agent receives a second signal
		want          time.Duration
	}{
		"there is no worker":          {nil, 9 * s, 0, 0, 0},
		"nothing is left":             {map[string]time.Duration{"w1": 0, "w2": 0}, 9 * s, 0, 0, 0},
		"the first takes longer":      {map[string]time.Duration{"w1": 4 * s, "w2": 2 * s}, 9 * s, 0, 0, 4 * s},
		"the second takes longer":     {map[string]time.Duration{"w1": 2 * s, "w2": 4 * s}, 9 * s, 0, 0, 4 * s},
		"there is no time for it":     {map[string]time.Duration{"w1": 4 * s}, 0, 0, 0, 0},
		"it takes too long":           {map[string]time.Duration{"w1": 0, "w2": time.Hour}, 9 * s, 0, 0, 10 * s},
		"the program ends":            {map[string]time.Duration{"w1": time.Hour}, 9 * s, 3 * s, 0, 3 * s},
		"the user has waited enough":  {map[string]time.Duration{"w1": time.Hour}, 9 * s, 0, 3 * s, 3 * s},
		"a worker has left by itself": {map[string]time.Duration{"w1": time.Hour, "gone": time.Hour, "w2": 2 * s}, 3 * s, 0, 0, 4 * s},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began, p, signals := time.Now(), &process{ended: make(chan struct{})}, make(chan os.Signal, 1)
				set := nodetest.AnsweringNodes(t, func(_ string, request, reply any) error {
					r := request.(*limpetv1.DrainWorkerRequest) //nolint:forcetypeassert // the agent calls only DrainWorker here
					if r.GetWorkerId() == "gone" {
						t.Error("the agent drained a worker that has unsubscribed")
					}
					reply.(*limpetv1.DrainWorkerResponse).Drain = &limpetv1.DrainInfo{Drained: time.Since(began) >= c.left[r.GetWorkerId()], Blockers: []*limpetv1.DrainBlocker{{TaskRunId: "t"}}} //nolint:forcetypeassert // the agent calls only DrainWorker here
					return nil
				}, "a:1")
				defer set.Close()
				a := &Agent{cfg: Config{DrainTimeout: c.limit, Signals: signals}, log: discardLogger(), nodes: set, proxy: newProxy(set, nil, "t", nil, discardLogger())}
				for id := range c.left {
					a.proxy.workers[id] = &localWorker{id: id, unsubscribed: id == "gone"}
				}
				if c.ends > 0 {
					time.AfterFunc(c.ends, func() { close(p.ended) })
				}
				if c.signals > 0 {
					time.AfterFunc(c.signals, func() { signals <- syscall.SIGTERM })
				}
				if a.drain(t.Context(), p); time.Since(began) != c.want {
					t.Errorf("the drain took %v, want %v", time.Since(began), c.want)
				}
				if _, err := a.resultOfStop(0); (err != nil) != (c.want > c.limit) {
					t.Errorf("got the error %v after %v, with a limit of %v", err, c.want, c.limit)
				}
			})
		})
	}
}

func TestThePausesBetweenTriesGrow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b backoff
		for _, ms := range []int{20, 40, 80, 160, 320, 500, 500} {
			began, most := time.Now(), time.Duration(ms)*time.Millisecond
			if went := b.wait(t.Context()); !went || time.Since(began) < most/2 || time.Since(began) > most {
				t.Errorf("wait returned %v after %v, want true after at most %v", went, time.Since(began), most)
			}
		}
		ctx, cancel := context.WithCancel(t.Context())
		if cancel(); b.wait(ctx) {
			t.Error("wait returned true for a cancelled context")
		}
	})
}

// The agent must forward the headers of the program's call to the node, except for headers about the connection.
func TestForwardedHeaders(t *testing.T) {
	in := metadata.Pairs("user-agent", "sdk/1", "content-type", "application/grpc", ":authority", "localhost", "grpc-timeout", "1S", "authorization", "bearer t", "x", "1", "x", "2")
	out, _ := metadata.FromOutgoingContext(outgoingContext(metadata.NewIncomingContext(t.Context(), in), "a", "b", "empty", ""))
	want := metadata.Pairs("authorization", "bearer t", "x", "1", "x", "2", limpetv1.HeaderUserAgent, "sdk/1", "a", "b")
	if len(out) != len(want) {
		t.Errorf("the node received %v, want %v", out, want)
	}
	for k, v := range want {
		if got := out.Get(k); len(got) != len(v) || got[0] != v[0] {
			t.Errorf("header %s is %q, want %q", k, got, v)
		}
	}
}
