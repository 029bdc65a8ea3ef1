// Package gcpace adjusts how often the garbage collector runs.
//
// The heap of a node is often small, but allocates a lot. With the default setting, the runtime
// would collect it many times a second, which needs a fifth of the processor time. So a small heap
// can grow by 400% before the next collection, up to a fixed size. So the memory of a busy node hardly
// depends on its rate of runs. A large heap can double, like by default, or grow by 150% while there is
// enough memory.
//
// The collector's time for each allocated byte is inversely proportional to this percentage, whatever
// the size of the heap. Only live heaps below a fifth of the fixed size get the full 400%.
package gcpace

import (
	"context"
	"os"
	"runtime/debug"
	"runtime/metrics"
	"time"

	"github.com/limpet-dev/limpet/internal/host/memlimit"
)

const (
	// maxSmallHeap is the size up to which a heap can grow by more than freeMemoryPercent.
	maxSmallHeap = 368 << 20
	// A small heap can grow by the memory of the process divided by heapGrowthDivisor, but at least by
	// minHeapGrowth. It can grow by defaultHeapGrowth if the size of the memory is unknown.
	heapGrowthDivisor = 16
	minHeapGrowth     = 64 << 20
	defaultHeapGrowth = 192 << 20
	// minPercent and maxPercent limit the value for debug.SetGCPercent. The minimum is the default of the runtime. The
	// value is at least freeMemoryPercent while the resulting heap is smaller than the memory divided by freeMemoryDivisor.
	minPercent, freeMemoryPercent, maxPercent = 100, 150, 400
	freeMemoryDivisor                         = 4

	interval = time.Second

	// A process that allocates less than idleBytes in each of idleTicks intervals is idle.
	idleBytes, idleTicks = 8 << 20, 30
)

// Run adjusts the garbage collector every second until ctx ends. It does nothing if the environment
// variable GOGC is set.
func Run(ctx context.Context) {
	if os.Getenv("GOGC") != "" {
		return
	}
	tick := time.NewTicker(interval)
	defer tick.Stop()
	last, size := 0, Memory()
	var idle idleDetector
	for {
		p := gcPercent(liveHeap(), size)
		began := idle.tick(readMetric("/gc/heap/allocs:bytes"))
		if idle.isIdle() { // otherwise, the runtime would keep much free memory for the next growth of the heap
			p = minPercent
		}
		if p != last {
			debug.SetGCPercent(p)
			last = p
		}
		if began {
			debug.FreeOSMemory()
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// idleDetector detects that the process allocates little memory for some time.
type idleDetector struct {
	allocated uint64 // bytes allocated until the last call of tick
	ticks     int    // number of consecutive intervals with few allocations
}

// tick must be called in each interval, with the number of bytes that the process has allocated
// since its start. It returns true when the process becomes idle.
func (i *idleDetector) tick(allocated uint64) (began bool) {
	if allocated-i.allocated < idleBytes {
		i.ticks++
	} else {
		i.ticks = 0
	}
	i.allocated = allocated
	return i.ticks == idleTicks
}

func (i *idleDetector) isIdle() bool { return i.ticks >= idleTicks }

// smallHeapGrowth returns by how many bytes a small heap can grow before the next collection. The parameter memory is
// the memory of the process in bytes, or 0 if it is unknown.
func smallHeapGrowth(memory uint64) uint64 {
	if memory == 0 {
		return defaultHeapGrowth
	}
	return max(memory/heapGrowthDivisor, minHeapGrowth)
}

// gcPercent returns the value for debug.SetGCPercent. The parameter live is the size of the live
// heap, and memory the memory of the process, both in bytes; 0 means unknown. The result is
// rounded, so that it does not change after each collection.
func gcPercent(live, memory uint64) int {
	if live == 0 {
		return maxPercent
	}
	growth := min(smallHeapGrowth(memory), maxSmallHeap-min(live, maxSmallHeap))
	p := int(min(maxPercent, growth*100/live))
	floor := minPercent
	if live/100*(100+freeMemoryPercent) < memory/freeMemoryDivisor {
		floor = freeMemoryPercent
	}
	return max(floor, p-p%(max(4, p)/4))
}

// liveHeap returns the size of the live heap after the last collection, in bytes.
func liveHeap() uint64 { return readMetric("/gc/heap/live:bytes") }

// readMetric returns a metric of the runtime, or 0 if the runtime doesn't have it.
func readMetric(name string) uint64 {
	s := []metrics.Sample{{Name: name}}
	metrics.Read(s)
	if s[0].Value.Kind() != metrics.KindUint64 {
		return 0
	}
	return s[0].Value.Uint64()
}

// Memory returns the number of bytes of memory that this process can use, or 0 if it is unknown.
func Memory() uint64 { return memlimit.Process().Bytes }
