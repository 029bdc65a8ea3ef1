package main

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

type number struct{ N int }

// startWorkers runs workers with the given names until the end of the test.
func startWorkers(t *testing.T, c *limpet.Client, workflows []limpet.Definition, names ...string) {
	t.Helper()
	for _, name := range names {
		w, err := limpet.NewWorker(c, name, limpet.WithWorkflows(workflows...), limpet.WithIdentity(name), limpet.WithDrainTimeout(0))
		if err != nil {
			t.Fatal(err)
		}
		ended := make(chan error, 1)
		go func() { ended <- w.Run(context.WithoutCancel(t.Context())) }()
		t.Cleanup(func() {
			w.Stop()
			if err := <-ended; err != nil {
				t.Error(err)
			}
		})
	}
}

// startRun starts a run as soon as a worker has registered the task.
func startRun[In, Out any](ctx context.Context, t *testing.T, task *limpet.StandaloneTask[In, Out], in In) *limpet.TypedRef[Out] {
	t.Helper()
	var ref *limpet.TypedRef[Out]
	testkit.WaitFor(t, "a worker to register the task", func() bool {
		ref, _ = task.RunNoWait(ctx, in)
		return ref != nil
	})
	return ref
}

// A durable task starts child runs and waits for an event that names its run. It is evicted in the meantime, and continues on
// its worker without repeating its steps.
func TestDurableTaskContinuesOnItsWorker(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Patience)
	defer cancel()
	_, c := startThreeNodes(t)
	type attempt struct {
		worker  string
		resumed limpet.Resumed
		evicted bool
		// waited is true if the attempt has reached the wait for the event.
		waited bool
	}
	type result struct{ Sum, Approved, Memo int }
	attempts, children, memos := make(chan attempt, 100), atomic.Int32{}, atomic.Int32{}
	double := limpet.NewStandaloneTask(c, "double", func(_ limpet.Context, in number) (number, error) {
		children.Add(1)
		return number{2 * in.N}, nil
	})
	agent := limpet.NewStandaloneDurableTask(c, "agent", func(ctx limpet.DurableContext, _ struct{}) (out result, err error) {
		waited := false
		defer func() {
			attempts <- attempt{ctx.Worker().ID(), ctx.Resumed(), errors.Is(err, limpet.ErrEvicted), waited}
		}()
		if out.Memo, err = limpet.Memo(ctx, "count", func() (int, error) { return int(memos.Add(1)), nil }); err != nil {
			return out, err
		}
		refs, err := double.RunMany(ctx, []number{{1}, {2}, {3}})
		if err != nil {
			return out, err
		}
		for _, r := range refs {
			n, err := r.Result(ctx)
			if err != nil {
				return out, err
			}
			out.Sum += n.N
		}
		var approval number
		waited = ctx.Err() == nil
		err = ctx.WaitForEvent("approved", &approval, limpet.WithScope(ctx.RunID()), limpet.WithExpression("input.N > 1"))
		out.Approved = approval.N
		return out, err
	}, limpet.WithSticky(limpet.Soft), limpet.WithEvictAfter(time.Second))
	startWorkers(t, c, []limpet.Definition{agent, double}, "gpu-1", "gpu-2")
	r := startRun(ctx, t, agent, struct{}{})
	first := <-attempts
	if !first.evicted || first.resumed != limpet.NotResumed {
		t.Errorf("the first attempt is %+v, want an evicted one", first)
	}
	for latest := first; !latest.waited; { // on a slow machine, the task is also evicted while it waits for its children
		latest = <-attempts
	}
	for _, e := range []struct {
		n     int
		scope string
	}{{7, "another run"}, {1, r.ID()}, {8, r.ID()}} {
		if err := c.PushWith(ctx, "approved", number{e.n}, limpet.WithScope(e.scope)); err != nil {
			t.Fatal(err)
		}
	}
	got, err := r.Result(ctx)
	if want := (result{12, 8, 1}); err != nil || got != want {
		t.Errorf("the agent returns %+v, %v; want %+v", got, err, want)
	}
	last := <-attempts
	for last.evicted {
		last = <-attempts
	}
	if last != (attempt{first.worker, limpet.ResumedWarm, false, true}) {
		t.Errorf("after the event, the attempt is %+v, want a warm one on worker %s", last, first.worker)
	}
	if children.Load() != 3 || memos.Load() != 1 {
		t.Errorf("%d child runs and %d memos were computed, want 3 and 1", children.Load(), memos.Load())
	}
}

// Nodes are killed while a durable task takes steps. The task must not notice this. A replay takes the same steps again, so it
// fails if a step was lost or applied twice.
func TestKilledNodesDontFailDurableTask(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Patience)
	defer cancel()
	d, c := startThreeNodes(t)
	// The task can't get further ahead of the test than maxLead steps, so each kill happens while it takes steps.
	const steps, kills, maxLead = 45, 3, 5
	taken, attempts := make(chan int, maxLead), atomic.Int32{}
	child := limpet.NewStandaloneTask(c, "child", func(_ limpet.Context, in number) (number, error) { return in, nil })
	counter := limpet.NewStandaloneDurableTask(c, "counter", func(ctx limpet.DurableContext, _ struct{}) (out number, err error) {
		isReplay := attempts.Add(1) > 1
		for i := range steps {
			n, err := limpet.Memo(ctx, "n", func() (int, error) { return i, nil })
			if err != nil {
				return out, err
			}
			one, err := child.Run(ctx, number{n})
			if err != nil {
				return out, err
			}
			if err := ctx.SleepFor(time.Duration(i) * time.Microsecond); err != nil {
				return out, err
			}
			out.N += one.N
			if !isReplay {
				select {
				case taken <- i:
				case <-ctx.Done():
				}
			}
		}
		return out, nil
	})
	startWorkers(t, c, []limpet.Definition{counter, child}, "gpu-1")
	r := startRun(ctx, t, counter, struct{}{})
	for i := range steps {
		select {
		case <-taken:
		case <-ctx.Done():
			t.Fatalf("the task has stopped after %d of %d steps", i, steps)
		}
		if i%(steps/kills) == steps/kills/2 {
			node := []string{"node-1", "node-2", "node-3"}[i/(steps/kills)]
			if _, err := d.Kill(ctx, node); err != nil {
				t.Fatal(err)
			}
			restartNode(t, d, node)
		}
	}
	const want = steps * (steps - 1) / 2
	if got, err := r.Result(ctx); err != nil || got.N != want || attempts.Load() != 1 {
		t.Errorf("the task returns %v, %v after %d attempts; want %d after one", got, err, attempts.Load(), want)
	}
	if err := c.Replay(ctx, r.ID()); err != nil {
		t.Fatal(err)
	}
	if got, err := r.Result(ctx); err != nil || got.N != want || attempts.Load() != 2 {
		t.Errorf("the replayed task returns %v, %v after %d attempts; want %d after two", got, err, attempts.Load(), want)
	}
}

// Only its worker can continue a HARD run, so a drain waits for it, also while it sleeps.
func TestDrainNamesTheSleepingRunThatItWaitsFor(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Patience)
	defer cancel()
	d, c := startThreeNodes(t)
	sleeper := limpet.NewStandaloneDurableTask(c, "sleeper", func(ctx limpet.DurableContext, _ struct{}) (struct{}, error) {
		_, err := ctx.WaitFor(limpet.After(time.Hour))
		return struct{}{}, err
	}, limpet.WithSticky(limpet.Hard), limpet.WithEvictAfter(time.Millisecond))
	startWorkers(t, c, []limpet.Definition{sleeper}, "gpu-1")
	r := startRun(ctx, t, sleeper, struct{}{})
	connection := []string{"--addr", d.GRPC(1), "--token-file", d.Path("node-1", "admin.token")}
	testkit.WaitFor(t, "the eviction", func() bool {
		_, out, _ := runCLI(t, append([]string{"run", "get", r.ID()}, connection...)...)
		return strings.Contains(out, "EVICTED")
	})
	code, out, progress := runCLI(t, append([]string{"worker", "drain", "gpu-1", "--wait", "--deadline", "3s"}, connection...)...)
	if want := "HARD run " + r.ID() + ` of "sleeper" has no task on the worker now`; code != exitFailure || !strings.Contains(progress, want) {
		t.Errorf("the command exits with %d and prints %q and %q, want %q", code, progress, out, want)
	}
	code, out, _ = runCLI(t, append([]string{"worker", "drain", "gpu-1", "--wait", "-o", "jsonl"}, connection...)...)
	if code != exitFailure || !strings.Contains(out, `"is_cut_off":true`) {
		t.Errorf("for programs, the command exits with %d and prints %q", code, out)
	}
	if checkEndOfDrain("w", &limpetv1.DrainInfo{Drained: true, UnsavedKeys: 1}) == nil {
		t.Error("a failed free run is no failure of the drain")
	}
}
