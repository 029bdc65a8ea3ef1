package lab

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
)

// During an upgrade, each key of a stored class gets numbered calls, one after the other. Each call adds its number to the
// state, publishes it as an event, and sets a timer that adds it to a second list. At the end, each number must be in
// all three places once.
const (
	tallyClass      = "tally"
	tallyKeys       = 16
	tallyWorkers    = 2
	tallyPause      = 200 * time.Millisecond // between two calls of a key
	tallyTimerDelay = time.Second
	distantTimer    = "distant" // it is set by the first call, and must not fire
	timerPatience   = time.Minute
)

type tallyState struct {
	Calls []int `json:"calls"`
	Rings []int `json:"rings"`
}

type tally struct{ limpet.Stored[tallyState] }

// declareTally returns the class, and its method that takes the number of a call.
func declareTally(sdk *limpet.Client) (class limpet.AnyClass, add *limpet.Method[int, int]) {
	// Keys often leave their workers, so that their state is also loaded from old and new nodes.
	c := limpet.NewClass(sdk, tallyClass, func() *tally { return &tally{} }, limpet.ClassOptions{Age: 3 * time.Second})
	ring := limpet.NewMethod(c, "ring", func(t *tally, _ limpet.Context, n int) (int, error) {
		t.State.Rings = append(t.State.Rings, n)
		return n, nil
	})
	return c, limpet.NewMethod(c, "add", func(t *tally, ctx limpet.Context, n int) (int, error) {
		t.State.Calls = append(t.State.Calls, n)
		err := errors.Join(t.Publish(ctx, n), ring.SetTimer(ctx, strconv.Itoa(n), tallyTimerDelay, n))
		if n == 0 {
			err = errors.Join(err, ring.SetTimer(ctx, distantTimer, 24*time.Hour, -1))
		}
		return len(t.State.Calls), err
	})
}

// tallyLoad calls and watches the keys of the class.
type tallyLoad struct {
	lab      *Lab
	sdk      *limpet.Client
	add      *limpet.Method[int, int]
	stopping chan struct{}
	running  sync.WaitGroup
	// The goroutine of each key writes its own element.
	calls [tallyKeys]int
	errs  [tallyKeys]error
}

// startTallies starts the workers of the class in this process, and the calls of its keys. The workers end with ctx.
func (l *Lab) startTallies(ctx context.Context, c *client) (*tallyLoad, error) {
	class, add := declareTally(c.sdk)
	for i := range tallyWorkers {
		w, err := limpet.NewWorker(c.sdk, numberedWorkerName(tallyClass, i), limpet.WithClasses(class), limpet.WithoutGossip())
		if err != nil {
			return nil, err
		}
		go func() { _ = w.Run(ctx) }() // without workers, the calls fail
		if err := waitUntil(ctx, time.Minute, "a worker of the stored class to register", func() bool { return w.ID() != "" }); err != nil {
			return nil, err
		}
	}
	load := &tallyLoad{lab: l, sdk: c.sdk, add: add, stopping: make(chan struct{})}
	for i := range tallyKeys {
		load.running.Go(func() {
			if load.calls[i], load.errs[i] = load.useKey(ctx, strconv.Itoa(i)); load.errs[i] != nil {
				load.errs[i] = fmt.Errorf("key %s/%d: %w", tallyClass, i, load.errs[i])
			}
		})
	}
	return load, nil
}

// stop ends the calls after one more for each key, and checks the keys. It returns the number of calls.
func (t *tallyLoad) stop() (calls int, err error) {
	close(t.stopping)
	t.running.Wait()
	for _, n := range t.calls {
		calls += n
	}
	return calls, errors.Join(t.errs[:]...)
}

// useKey calls a key until the load stops, and then checks its state and timers. It checks each event after its call.
func (t *tallyLoad) useKey(ctx context.Context, key string) (calls int, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stalled := time.AfterFunc(resultTimeout, cancel)
	defer stalled.Stop()
	updates, err := t.sdk.Watch(ctx, tallyClass, key, limpet.WatchOptions{})
	if err == nil {
		err = t.call(ctx, key, 0)
	}
	if err != nil {
		return 0, err
	}
	isLast := false
	for update, err := range updates {
		if err != nil || update.JSON != strconv.Itoa(calls) {
			return calls, errors.Join(fmt.Errorf("the watcher got %+v instead of the event %d", update, calls), err)
		}
		stalled.Reset(resultTimeout)
		if calls++; isLast {
			break
		}
		select {
		case <-t.stopping:
			isLast = true
		case <-time.After(tallyPause):
		}
		if err := t.call(ctx, key, calls); err != nil {
			return calls, err
		}
	}
	return calls, t.checkKey(ctx, key, calls)
}

// call makes the call with the number n. It returns an error unless the state has exactly the earlier calls.
func (t *tallyLoad) call(ctx context.Context, key string, n int) error {
	count, err := t.add.Call(ctx, key, n)
	if err != nil || count != n+1 {
		return errors.Join(fmt.Errorf("call %d has counted %d calls", n, count), err)
	}
	return nil
}

// checkKey waits until only the distant timer of a key is left. Then each call and each other timer must be in the state once.
func (t *tallyLoad) checkKey(ctx context.Context, key string, calls int) error {
	var timers []*limpetv1.TimerInfo
	err := waitUntil(ctx, timerPatience, "the timers to fire", func() bool {
		res, err := limpetv1.NewMemberClient(t.lab.nodes[0].conn).GetState(t.lab.asAdmin(ctx), &limpetv1.GetStateRequest{Space: tallyClass, Key: key})
		timers = res.GetStored().GetTimers()
		return err == nil && len(timers) <= 1
	})
	if err != nil || len(timers) != 1 || timers[0].GetName() != distantTimer {
		return errors.Join(fmt.Errorf("the timers are %v, want only %q", timers, distantTimer), err)
	}
	state, _, err := limpet.ReadState[tallyState](ctx, t.sdk, tallyClass, key)
	if err != nil {
		return err
	}
	want := make([]int, calls)
	for n := range want {
		want[n] = n
	}
	if slices.Sort(state.Rings); !slices.Equal(state.Calls, want) || !slices.Equal(state.Rings, want) {
		return fmt.Errorf("the state is %+v after %d calls", state, calls)
	}
	return nil
}
