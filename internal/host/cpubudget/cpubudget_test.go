package cpubudget_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/internal/host/cpubudget"
)

// simulateWork simulates work of the given length, which yields every millisecond. It sleeps instead of
// computing, because synctest has virtual time.
func simulateWork(ctx context.Context, b *cpubudget.Budget, c cpubudget.Caller, length time.Duration) error {
	ctx, end := b.Begin(ctx, c)
	defer end()
	if err := cpubudget.Acquire(ctx); err != nil {
		return err
	}
	const step = time.Millisecond
	for ; length > 0; length -= step {
		time.Sleep(min(step, length))
		if err := cpubudget.Yield(ctx); err != nil {
			return err
		}
	}
	return nil
}

func TestExpensiveWorkLeavesProcessorsIdle(t *testing.T) {
	for _, processors := range []int{1, 2, 8} {
		synctest.Test(t, func(t *testing.T) {
			b := cpubudget.New(cpubudget.Config{Processors: processors, MaxWait: time.Hour})
			ctx, stop := context.WithCancel(t.Context())
			var all sync.WaitGroup
			for i := range 64 {
				all.Go(func() {
					for ctx.Err() == nil {
						_ = simulateWork(ctx, b, cpubudget.Caller{Tenant: "t", Token: fmt.Sprint(i)}, 19*time.Millisecond)
					}
				})
			}
			const long = 100 * time.Second
			time.Sleep(long)
			s := b.Stats()
			stop()
			all.Wait()
			if most := max(1, processors/2); s.MostRunning != most {
				t.Errorf("%d processors: got %d running at once, want %d", processors, s.MostRunning, most)
			}
			if share := float64(s.Used) / float64(long) / float64(processors); share < .2 || share > .26 {
				t.Errorf("%d processors: got a share of %.2f of the time, want 0.25", processors, share)
			}
			if s = b.Stats(); s.Running != 0 || s.Waiting != 0 {
				t.Errorf("got %+v after all callers have gone, want no running or waiting work", s)
			}
		})
	}
}

// Many callers always have more expensive work, and one caller has little. The one caller must not
// wait for all the others.
func TestCallersWithLittleUsageGoFirst(t *testing.T) {
	type caller = cpubudget.Caller
	for name, c := range map[string]struct{ many, one caller }{
		"another tenant":                         {caller{Tenant: "a", Token: "%d"}, caller{Tenant: "b", Token: "x"}},
		"another token":                          {caller{Tenant: "a", Token: "x"}, caller{Tenant: "a", Token: "y"}},
		"another address":                        {caller{Address: "192.0.2.0"}, caller{Address: "198.51.100.0"}},
		"tenant among callers without a token":   {caller{Address: "192.0.2.%d"}, caller{Tenant: "a", Token: "x"}},
		"caller without a token beside a tenant": {caller{Tenant: "a", Token: "%d"}, caller{Address: "192.0.2.0"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := cpubudget.New(cpubudget.Config{Processors: 2, MaxWait: time.Hour})
				ctx, stop := context.WithCancel(t.Context())
				var all sync.WaitGroup
				for i := range 64 {
					c := c.many
					for _, part := range []*string{&c.Token, &c.Address} {
						if len(*part) > 1 && (*part)[len(*part)-1] == 'd' {
							*part = fmt.Sprintf(*part, i)
						}
					}
					all.Go(func() {
						for ctx.Err() == nil {
							_ = simulateWork(ctx, b, c, 250*time.Millisecond)
						}
					})
				}
				for range 20 {
					time.Sleep(time.Second)
					began := time.Now()
					if err := simulateWork(ctx, b, c.one, 5*time.Millisecond); err != nil {
						t.Error(err)
					}
					// The work waits for one time slice of another caller, and until the average use of the processors
					// is low enough.
					if took := time.Since(began); took > 50*time.Millisecond {
						t.Errorf("a call of 5 ms took %v, want at most 50ms", took)
					}
				}
				stop()
				all.Wait()
			})
		})
	}
}

func TestTenantsShareTimeEquallyWhateverTheirNumberOfTokens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := cpubudget.New(cpubudget.Config{Processors: 2, MaxWait: time.Hour})
		ctx, stop := context.WithCancel(t.Context())
		var all sync.WaitGroup
		var mu sync.Mutex
		done := map[string]int{}
		for i := range 60 {
			c := cpubudget.Caller{Tenant: "many", Token: fmt.Sprint(i)}
			if i < 3 {
				c = cpubudget.Caller{Tenant: "few", Token: "x"}
			}
			all.Go(func() {
				for simulateWork(ctx, b, c, 10*time.Millisecond) == nil {
					mu.Lock()
					done[c.Tenant]++
					mu.Unlock()
				}
			})
		}
		time.Sleep(time.Minute)
		stop()
		all.Wait()
		if a, b := done["few"], done["many"]; a == 0 || a < b*9/10 || b < a*9/10 {
			t.Errorf("got %d finished pieces of one tenant and %d of the other, want about the same", a, b)
		}
	})
}

func TestNumberAndDurationOfWaitsAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := cpubudget.New(cpubudget.Config{Processors: 1, MaxWaiting: 10, MaxWait: 5 * time.Second})
		holder, end := b.Begin(t.Context(), cpubudget.Caller{Tenant: "holder"})
		if err := cpubudget.Acquire(holder); err != nil {
			t.Fatal(err)
		}
		began, ends := time.Now(), make(chan error, 100)
		for i := range 30 {
			go func() {
				ends <- simulateWork(t.Context(), b, cpubudget.Caller{Tenant: "greedy", Token: fmt.Sprint(i)}, time.Millisecond)
			}()
		}
		synctest.Wait()
		if s := b.Stats(); s.Waiting != 10 || s.Refused != 20 || len(ends) != 20 {
			t.Errorf("got %+v after 30 calls, want 10 waiting and 20 refused calls", s)
		}
		for range 30 {
			err := <-ends
			if busy, ok := errors.AsType[*cpubudget.BusyError](err); !ok || busy.After <= 0 {
				t.Errorf("got error %v, want a BusyError", err)
			}
		}
		if took := time.Since(began); took != 5*time.Second {
			t.Errorf("last call was rejected after %v, want 5s", took)
		}
		end()
		if s := b.Stats(); s.Running != 0 || s.Waiting != 0 || s.Refused != 30 {
			t.Errorf("got %+v at the end, want no running or waiting work, and 30 refused calls", s)
		}
	})
}

func TestWaitingWorkEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := cpubudget.New(cpubudget.Config{Processors: 1})
		holder, end := b.Begin(t.Context(), cpubudget.Caller{Tenant: "holder"})
		if err := cpubudget.Acquire(holder); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error)
		go func() { ended <- simulateWork(ctx, b, cpubudget.Caller{}, time.Millisecond) }()
		synctest.Wait()
		cancel()
		if err := <-ended; !errors.Is(err, context.Canceled) {
			t.Errorf("got error %v, want context.Canceled", err)
		}
		if s := b.Stats(); s.Running != 1 || s.Waiting != 0 {
			t.Errorf("got %+v after the cancellation, want 1 running call and no waiting one", s)
		}
		end()
	})
}

func TestOthersRunAfterRelease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := cpubudget.New(cpubudget.Config{Processors: 1})
		ctx, end := b.Begin(t.Context(), cpubudget.Caller{Tenant: "a"})
		for range 3 {
			if err := errors.Join(cpubudget.Acquire(ctx), cpubudget.Acquire(ctx)); err != nil {
				t.Fatal(err)
			}
			cpubudget.Release(ctx)
			cpubudget.Release(ctx)
			time.Sleep(time.Hour) // the work waits for the network, for example, and needs no processor
			if err := simulateWork(t.Context(), b, cpubudget.Caller{Tenant: "b"}, time.Millisecond); err != nil {
				t.Fatal(err)
			}
		}
		within, inner := b.Begin(ctx, cpubudget.Caller{Tenant: "other"})
		if err := errors.Join(cpubudget.Acquire(ctx), cpubudget.Acquire(within)); err != nil {
			t.Fatal(err)
		}
		if inner(); b.Stats().Running != 1 {
			t.Error("the end of the inner call has ended the work of the outer call")
		}
		end()
		if s := b.Stats(); s.Running != 0 || s.MostRunning != 1 || s.Used != 3*time.Millisecond {
			t.Errorf("got %+v at the end, want no running work, 1 as the maximum, and 3 ms of used time", s)
		}
		if err := errors.Join(cpubudget.Acquire(ctx), cpubudget.Yield(ctx), cpubudget.Acquire(t.Context()), cpubudget.Yield(t.Context())); err != nil || b.Stats().Running != 0 {
			t.Errorf("got error %v without work", err)
		}
	})
}

// The oldest call of a caller must go first. If its long calls took turns, all of them would end late.
func TestLongCallsOfOneCallerFinishInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := cpubudget.New(cpubudget.Config{Processors: 2, MaxWait: time.Hour})
		began, ends := time.Now(), make(chan time.Duration, 20)
		for range cap(ends) {
			go func() {
				if err := simulateWork(t.Context(), b, cpubudget.Caller{Tenant: "t"}, time.Second); err != nil {
					t.Error(err)
				}
				ends <- time.Since(began)
			}()
			time.Sleep(time.Nanosecond)
		}
		for i := range cap(ends) {
			if took, most := <-ends, time.Duration(i+1)*2*time.Second+100*time.Millisecond; took > most {
				t.Errorf("%d calls finished after %v, want at most %v", i+1, took, most)
			}
		}
	})
}

func TestCallerWithOnlyATenantIsChargedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := cpubudget.New(cpubudget.Config{Processors: 2})
		schedule, call := cpubudget.Caller{Tenant: "a"}, cpubudget.Caller{Tenant: "b", Token: "x"}
		if err := errors.Join(simulateWork(t.Context(), b, schedule, 20*time.Millisecond), simulateWork(t.Context(), b, call, 30*time.Millisecond)); err != nil {
			t.Fatal(err)
		}
		holder, end := b.Begin(t.Context(), cpubudget.Caller{Tenant: "holder"})
		if err := cpubudget.Acquire(holder); err != nil {
			t.Fatal(err)
		}
		order := make(chan string, 2)
		for _, c := range []cpubudget.Caller{call, schedule} {
			go func() {
				ctx, end := b.Begin(t.Context(), c)
				defer end()
				if err := cpubudget.Acquire(ctx); err != nil {
					t.Error(err)
				}
				order <- c.Tenant
			}()
			synctest.Wait()
		}
		end()
		if first := <-order; first != schedule.Tenant {
			t.Errorf("tenant %q went first after 30 ms of usage, want tenant %q with 20 ms", first, schedule.Tenant)
		}
		<-order
	})
}

func TestPatientWorkIsNeverRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := cpubudget.New(cpubudget.Config{Processors: 2, MaxWaiting: 1, MaxWait: time.Second})
		stream, end := b.BeginPatient(t.Context(), cpubudget.Caller{Tenant: "worker"})
		defer end()
		message := func(length time.Duration) {
			ctx, end := cpubudget.Fork(stream)
			defer end()
			if err := simulateWork(ctx, b, cpubudget.Caller{}, length); err != nil {
				t.Error(err)
			}
		}
		var all sync.WaitGroup
		for range 64 {
			all.Go(func() { message(time.Second) })
		}
		time.Sleep(10 * time.Second)
		began := time.Now()
		for _, c := range []cpubudget.Caller{{Tenant: "worker"}, {Tenant: "other"}} {
			if err := simulateWork(t.Context(), b, c, time.Millisecond); err != nil {
				t.Errorf("a call of %v is refused because of patient work: %v", c, err)
			}
		}
		if message(time.Millisecond); time.Since(began) > 2*time.Second {
			t.Errorf("short work took %v, want it to take turns with the long work", time.Since(began))
		}
		all.Wait()
		if s := b.Stats(); s.MostRunning != 1 || s.Used < 64*time.Second || s.Waiting != 0 || s.Refused != 0 {
			t.Errorf("got %+v, want all work done, one piece at a time", s)
		}
	})
}

func TestQuota(t *testing.T) {
	const v2, v1 = "32 23 0:29 / /cg rw - cgroup2 cgroup2 rw\n", "33 32 0:30 / /cg rw - cgroup cgroup rw,cpu,cpuacct\n"
	for name, c := range map[string]struct {
		group, mounts string
		files         map[string]string
		want          float64
	}{
		"no control groups": {},
		"no quota":          {"0::/a\n", v2, map[string]string{"cg/a/cpu.max": "max 100000\n"}, 0},
		"half a processor":  {"0::/a\n", v2, map[string]string{"cg/a/cpu.max": "50000 100000\n"}, 0.5},
		"a lower parent":    {"0::/a/b\n", v2, map[string]string{"cg/a/b/cpu.max": "300000 100000\n", "cg/a/cpu.max": "25000 100000\n"}, 0.25},
		"version 1": {"1:cpu,cpuacct:/a\n", v1, map[string]string{
			"cg/a/cpu.cfs_quota_us": "150000\n", "cg/a/cpu.cfs_period_us": "100000\n", "cg/cpu.cfs_quota_us": "-1\n", "cg/cpu.cfs_period_us": "100000\n",
		}, 1.5},
	} {
		root := fstest.MapFS{"proc/self/cgroup": {Data: []byte(c.group)}, "proc/self/mountinfo": {Data: []byte(c.mounts)}}
		for file, text := range c.files {
			root[file] = &fstest.MapFile{Data: []byte(text)}
		}
		if got := cpubudget.Quota(root); got != c.want {
			t.Errorf("%s: got %v processors, want %v", name, got, c.want)
		}
	}
}

func TestBudgetIsQuarterOfQuota(t *testing.T) {
	for _, quota := range []float64{0.25, 0.5, 1, 1.5} {
		synctest.Test(t, func(t *testing.T) {
			b, began := cpubudget.New(cpubudget.Config{Processors: 2, Quota: quota}), time.Now()
			const work = 10 * time.Second
			if err := simulateWork(t.Context(), b, cpubudget.Caller{}, work); err != nil {
				t.Fatal(err)
			}
			if share := work.Seconds() / time.Since(began).Seconds() / quota; share < 0.24 || share > 0.26 {
				t.Errorf("%v processors: the work used %.2f of the quota, want 0.25", quota, share)
			}
		})
	}
}
