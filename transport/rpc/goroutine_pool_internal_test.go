package rpc

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// The test ends without a call of empty, so synctest fails it if the pool keeps a goroutine.
func TestPoolRunsJobsAtOnceAndEndsItsGoroutines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var pool goroutinePool
		var started atomic.Int64
		for round, pause := range []time.Duration{0, 0, poolLifetime, 0} {
			release := make(chan struct{})
			for range 10 {
				pool.run(func() { started.Add(1); <-release })
			}
			synctest.Wait()
			if got, want := started.Load(), int64(10*(round+1)); got != want {
				t.Errorf("round %d: %d jobs have started, want %d", round, got, want)
			}
			time.Sleep(pause) // the pool expires while its jobs run
			close(release)
			synctest.Wait()
		}
		time.Sleep(poolLifetime)
	})
}

func TestPoolKeepsAGoroutineForTheNextJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var pool goroutinePool
		defer pool.empty()
		pool.run(func() {})
		synctest.Wait()
		select {
		case pool.jobs <- func() {}:
		default:
			t.Error("no goroutine waits for a job after the first job has ended")
		}
	})
}
