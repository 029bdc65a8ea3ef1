package gcpace

import (
	"runtime"
	"testing"
)

func TestPercentOfSmallAndLargeHeaps(t *testing.T) {
	const mib = 1 << 20
	for _, c := range []struct {
		live     uint64
		from, to int
	}{
		{0, maxPercent, maxPercent},
		{1 * mib, maxPercent, maxPercent},
		{20 * mib, maxPercent, maxPercent},
		{60 * mib, 240, 320},
		{96 * mib, 140, 200},
		{192 * mib, minPercent, minPercent},
		{4096 * mib, minPercent, minPercent},
	} {
		if got := gcPercent(c.live, 0); got < c.from || got > c.to {
			t.Errorf("percent(%d MiB): got %d, want %d to %d", c.live/mib, got, c.from, c.to)
		}
	}
}

func TestLiveHeapMetricExists(t *testing.T) {
	runtime.GC()
	if liveHeap() == 0 {
		t.Error("got a live heap of 0 bytes after a collection")
	}
}

func TestLargeHeapGrowsMoreWithEnoughMemory(t *testing.T) {
	const gib = 1 << 30
	for _, c := range []struct {
		live, memory uint64
		want         int
	}{
		{2 * gib, 24 * gib, freeMemoryPercent},
		{3 * gib, 24 * gib, minPercent},
		{2 * gib, 16 * gib, minPercent},
		{2 * gib, 0, minPercent},
	} {
		if got := gcPercent(c.live, c.memory); got != c.want {
			t.Errorf("percent(%d GiB, %d GiB): got %d, want %d", c.live/gib, c.memory/gib, got, c.want)
		}
	}
}

func TestSmallHeapGrowsToTheSameSizeOnLargeMachines(t *testing.T) {
	const mib, gib = 1 << 20, 1 << 30
	for _, memory := range []uint64{8 * gib, 512 * gib} {
		for _, live := range []uint64{75 * mib, 100 * mib, 145 * mib} {
			size := live + live*uint64(gcPercent(live, memory))/100
			if size > maxSmallHeap || size < maxSmallHeap-8*mib {
				t.Errorf("%d MiB in %d GiB grow to %d MiB, want about %d", live/mib, memory/gib, size/mib, maxSmallHeap/mib)
			}
		}
	}
}

func TestSlackDependsOnMemory(t *testing.T) {
	const mib, gib = 1 << 20, 1 << 30
	for memory, want := range map[uint64]uint64{0: defaultHeapGrowth, 1 * gib: minHeapGrowth, 12 * gib: 768 * mib} {
		if got := smallHeapGrowth(memory); got != want {
			t.Errorf("slackFor(%d MiB): got %d MiB, want %d MiB", memory/mib, got/mib, want/mib)
		}
	}
}

// An idle process must return its free memory to the system, which can be most of its heap after a load.
func TestIdleness(t *testing.T) {
	var i idleDetector
	total, began := uint64(0), 0
	play := func(ticks int, bytes uint64) {
		for range ticks {
			total += bytes
			if i.tick(total) {
				began++
			}
		}
	}
	play(100, idleBytes)
	play(idleTicks-1, idleBytes-1)
	if i.isIdle() || began != 0 {
		t.Errorf("idle after %d ticks with few allocations, want %d", idleTicks-1, idleTicks)
	}
	play(10, 0)
	if !i.isIdle() || began != 1 {
		t.Errorf("got idle %t, and %d changes to idle; want true and 1", i.isIdle(), began)
	}
	play(1, idleBytes)
	if i.isIdle() {
		t.Error("still idle after many allocations")
	}
}
