package peers

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/bench/measure/testbed"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

const fakeLatency = 100 * time.Millisecond

// fakeSystem counts the calls of each key. Its function answer turns the new count into the result of a call.
type fakeSystem struct {
	answer func(count int) (int, error)
	mu     sync.Mutex
	counts map[string]int
}

func newFakeSystem(answer func(count int) (int, error)) *fakeSystem {
	return &fakeSystem{answer: answer, counts: map[string]int{}}
}

func (f *fakeSystem) call(_ context.Context, _ int, key string) (int, error) {
	time.Sleep(fakeLatency)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.counts[key]++
	return f.answer(f.counts[key])
}

func countCorrectly(count int) (int, error) { return count, nil }

func TestTheWarmUpCallsEachKeyAndTakesItsTime(t *testing.T) {
	for minimum, want := range map[time.Duration]time.Duration{0: time.Second, 3 * time.Second: 3 * time.Second} {
		testkit.Within(t, want, func(t *testing.T) {
			system := newFakeSystem(countCorrectly)
			testkit.Takes(t, want, func() {
				if err := newCallers(system.call, 40, true).warmUp(t.Context(), 4, minimum); err != nil {
					t.Error(err)
				}
			})
			if len(system.counts) != 40 {
				t.Errorf("got calls of %d keys, want 40", len(system.counts))
			}
		})
	}
}

func TestASampleHasOnlyTheCallsOfItsDuration(t *testing.T) {
	testkit.Within(t, rampUp+2*time.Second, func(t *testing.T) {
		// With two keys, the calls of a key overlap.
		got, err := newCallers(newFakeSystem(countCorrectly).call, 2, true).measure(t.Context(), 8, 2*time.Second)
		if want := (sample{rate: 80, p50: fakeLatency, p99: fakeLatency}); err != nil || got != want {
			t.Errorf("got %v and the error %v, want %v", got, err, want)
		}
	})
}

func TestWrongAnswersEndTheLoad(t *testing.T) {
	for name, c := range map[string]struct {
		isCounter bool
		answer    func(count int) (int, error)
	}{
		"a lost call":          {true, func(count int) (int, error) { return min(count, 2), nil }},
		"a call counted twice": {true, func(count int) (int, error) { return count + count/3, nil }},
		"a wrong echo":         {false, countCorrectly},
	} {
		testkit.Within(t, 3*fakeLatency, func(t *testing.T) {
			_, err := newCallers(newFakeSystem(c.answer).call, 1, c.isCounter).measure(t.Context(), 1, time.Hour)
			if !errors.Is(err, testbed.ErrWrongAnswer) {
				t.Errorf("%s: got %v, want a wrong answer", name, err)
			}
		})
	}
}

func TestFailedCallsAreCountedOnce(t *testing.T) {
	testkit.Within(t, 4*time.Second, func(t *testing.T) {
		refused := errors.New("refused")
		system := newFakeSystem(func(count int) (int, error) {
			if count == 1 || count == 9 { // in the warm-up, and in the first measurement
				return 0, refused
			}
			return count, nil
		})
		c := newCallers(system.call, 1, true)
		if err := c.warmUp(t.Context(), 1, 0); err != nil {
			t.Fatal(err)
		}
		// The failed call and the pause after it cost the first measurement two calls.
		for _, want := range []sample{{rate: 8, failures: failures{2, refused}}, {rate: 10}} {
			if got, err := c.measure(t.Context(), 1, time.Second); err != nil || got.rate != want.rate || got.failures != want.failures {
				t.Errorf("got %v and the error %v, want %v", got, err, want)
			}
		}
	})
}
