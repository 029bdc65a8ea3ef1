package lab

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
)

// The scenario "keys" counts the runs of each sticky key in the memory of its worker. Only a free run writes a count to
// the store, so a count is lost if a key ever starts elsewhere before it was saved.
const (
	countingSpace   = "count"
	runsPerKey      = 10
	keysPerTime     = 100
	countingWorkers = 3
	countingSlots   = 100
	countingCallers = 200
)

type countInput struct {
	Key string `json:"key"`
	// Turn makes a repeated attempt of the same run harmless.
	Turn int `json:"turn"`
}

// keyCount is the state of one key: the turns that it has seen, and the fence of the worker that has loaded it.
type keyCount struct {
	turns [runsPerKey]bool
	fence int64
}

// countStore is the users' database. It also knows which worker has each key in memory, and so notices a second one.
type countStore struct {
	mu       sync.Mutex
	saved    map[string]keyCount
	loadedBy map[string]string
	loads    int
	problems []error
}

func (s *countStore) load(worker string, key limpet.StickyKey) *keyCount {
	s.mu.Lock()
	defer s.mu.Unlock()
	count := s.saved[key.Key]
	if other := s.loadedBy[key.Key]; other != "" || key.State != limpet.KeyCold || key.Fence <= count.fence {
		s.problems = append(s.problems, fmt.Errorf("%s loads %+v, which had the fence %d and is in the memory of %q", worker, key, count.fence, other))
	}
	s.loads++
	s.loadedBy[key.Key], count.fence = worker, key.Fence
	return &count
}

func (s *countStore) save(key string, count *keyCount) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.saved[key] = *count
	delete(s.loadedBy, key)
}

// check returns an error if a key was on two workers, or if one of its runs is not in the store.
func (s *countStore) check(keys int) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for key := range keys {
		for turn, isCounted := range s.saved[strconv.Itoa(key)].turns {
			if !isCounted {
				s.problems = append(s.problems, fmt.Errorf("run %d of key %d is not counted", turn, key))
			}
		}
	}
	const shown = 10
	return errors.Join(s.problems[:min(len(s.problems), shown)]...)
}

// countingWorker is a worker in the lab's own process, with a memory of its own.
type countingWorker struct {
	*limpet.Worker
	ended chan error
}

// newCountTask returns the task that counts a run in memory. Callers that only start runs pass nil for the store.
func newCountTask(sdk *limpet.Client, worker string, store *countStore, memory *sync.Map) *limpet.StandaloneTask[countInput, struct{}] {
	return limpet.NewStandaloneTask(sdk, "count", func(ctx limpet.Context, in countInput) (struct{}, error) {
		key, _ := limpet.StickyKeyOf(ctx)
		stored, _ := memory.Load(key.Key)
		count, ok := stored.(*keyCount)
		if !ok || count.fence != key.Fence {
			count = store.load(worker, key)
			memory.Store(key.Key, count)
		}
		count.turns[in.Turn] = true
		return struct{}{}, nil
	}, limpet.WithStickyKey(countingSpace, "input.key"))
}

func startCountingWorker(ctx context.Context, l *Lab, name string, store *countStore) (*countingWorker, error) {
	c, err := l.newScenarioClient()
	if err != nil {
		return nil, err
	}
	memory := new(sync.Map)
	free := func(_ context.Context, key limpet.FreedKey) error {
		stored, _ := memory.LoadAndDelete(key.Key)
		if count, ok := stored.(*keyCount); ok {
			store.save(key.Key, count)
		}
		return nil
	}
	worker, err := limpet.NewWorker(c.sdk, name, limpet.WithWorkflows(newCountTask(c.sdk, name, store, memory)),
		limpet.WithSlots(countingSlots), limpet.WithKeySpace(countingSpace, limpet.KeySpace{Idle: time.Hour, Free: free}))
	if err != nil {
		return nil, err
	}
	w := &countingWorker{worker, make(chan error, 1)}
	go func() { w.ended <- worker.Run(ctx) }()
	return w, waitUntil(ctx, time.Minute, "worker "+name+" to register", func() bool { return worker.ID() != "" })
}

// drain lets the worker hand over its keys, and stops it. If killsLeader is true, the leader dies during the hand-over.
func (w *countingWorker) drain(ctx context.Context, l *Lab, killsLeader bool) error {
	if err := l.setMode(ctx, w.ID(), limpetv1.WorkerMode_WORKER_MODE_DRAINING, resultTimeout); err != nil {
		return err
	}
	if killsLeader {
		leader, err := l.leader(ctx)
		if err != nil {
			return err
		}
		leader.signal(syscall.SIGKILL)
		if err := errors.Join(l.awaitOtherLeader(ctx, leader), l.restartNode(ctx, leader)); err != nil {
			return err
		}
	}
	err := waitUntil(ctx, resultTimeout, "a worker to drain", func() bool {
		all, _ := l.workers(ctx) // after an error, the wait continues
		for _, info := range all {
			if info.GetId() == w.ID() {
				return info.GetDrained()
			}
		}
		return false
	})
	w.Stop()
	return errors.Join(err, <-w.ended)
}

// countRuns starts some runs for each key, one turn of each key after the other, and waits for their results.
func countRuns(ctx context.Context, c *client, keys, turns int, started *atomic.Int64) error {
	task := newCountTask(c.sdk, "", nil, nil)
	errs := make([]error, countingCallers)
	var callers sync.WaitGroup
	for i := range errs {
		callers.Go(func() {
			for errs[i] == nil {
				n := int(started.Add(1)) - 1
				if n >= keys*turns {
					return
				}
				in := countInput{Key: strconv.Itoa(n % keys), Turn: n / keys}
				if _, errs[i] = task.Run(ctx, in); errs[i] != nil {
					errs[i] = fmt.Errorf("run %+v: %w", in, errs[i])
				}
			}
		})
	}
	callers.Wait()
	return errors.Join(errs...)
}

// countWhileWorkersAreReplaced replaces each worker twice by a drain while the runs continue, and kills the leader during
// each of these drains. At the end, it drains the last workers, and checks the store.
func countWhileWorkersAreReplaced(ctx context.Context, l *Lab, c *client) (string, error) {
	const replacements = 2 * countingWorkers
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	keys, began := keysPerTime*l.cfg.Times, time.Now()
	store := &countStore{saved: map[string]keyCount{}, loadedBy: map[string]string{}}
	var started atomic.Int64
	var workers []*countingWorker
	counted := make(chan error, 1)
	for i := range countingWorkers + replacements {
		replaced := i - countingWorkers
		if replaced == 0 {
			go func() { counted <- countRuns(ctx, c, keys, runsPerKey, &started) }()
		}
		isDue := func() bool {
			return int(started.Load()) >= (replaced+1)*keys*runsPerKey/(replacements+1) || len(counted) > 0
		}
		if err := waitUntil(ctx, resultTimeout, "more runs", isDue); err != nil {
			return "", err
		}
		w, err := startCountingWorker(ctx, l, "counter-"+strconv.Itoa(i), store)
		if workers = append(workers, w); err == nil && replaced >= 0 {
			err = workers[replaced].drain(ctx, l, true)
		}
		if err != nil {
			return "", err
		}
	}
	err := <-counted
	for _, w := range workers[replacements:] {
		err = errors.Join(err, w.drain(ctx, l, false))
	}
	err = errors.Join(err, store.check(keys))
	return fmt.Sprintf("%d runs over %d keys in %s, with %d loads; %d workers replaced and as many leaders killed",
		keys*runsPerKey, keys, time.Since(began).Round(time.Second), store.loads, replacements), err
}

// killLeadersWithIdleKeys binds many keys, and measures how long a run of one of them takes after the leader has died,
// and how long the killed node needs to answer again. No key may be loaded twice.
func killLeadersWithIdleKeys(ctx context.Context, l *Lab, c *client) (string, error) {
	const idleKeysPerTime, kills = 10_000, 5
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	keys := idleKeysPerTime * l.cfg.Times
	store := &countStore{saved: map[string]keyCount{}, loadedBy: map[string]string{}}
	for i := range countingWorkers {
		if _, err := startCountingWorker(ctx, l, "counter-"+strconv.Itoa(i), store); err != nil {
			return "", err
		}
	}
	if err := countRuns(ctx, c, keys, 1, new(atomic.Int64)); err != nil {
		return "", err
	}
	var answered, restarted delaySamples
	for range kills {
		leader, err := l.leader(ctx)
		if err != nil {
			return "", err
		}
		killed := time.Now()
		leader.signal(syscall.SIGKILL)
		if err := countRuns(ctx, c, 1, 1, new(atomic.Int64)); err != nil {
			return "", err
		}
		answered.add(time.Since(killed))
		began := time.Now()
		if err := l.restartNode(ctx, leader); err != nil {
			return "", err
		}
		restarted.add(time.Since(began))
	}
	return fmt.Sprintf("%d idle keys: result of a run after the leader's death %s; restart of the node %s", keys, &answered, &restarted), store.check(0)
}
