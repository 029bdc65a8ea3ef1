package memlimit

import (
	"runtime/metrics"
	"sync"
	"time"
)

// sampleEvery is the time for which a sample of the runtime's metrics is reused.
const sampleEvery = 100 * time.Millisecond

// sample contains metrics of the runtime.
type sample struct {
	cycles uint64 // number of garbage collections so far
	live   uint64 // bytes of the heap that were in use at the last collection
	other  uint64 // bytes of stacks and of the runtime itself
}

// Meter estimates how much memory the process needs.
//
// The size of the heap is not a good estimate, because most of it can be garbage. So the meter
// takes the memory that was in use at the last garbage collection, and adds the growth of the
// caller's data since then. A Meter is safe for use by multiple goroutines.
type Meter struct {
	read func() sample

	mu               sync.Mutex
	at               time.Time // time of the last sample
	last             sample
	dataAtCollection int // size of the caller's data at the last collection
}

// NewMeter returns a meter for this process.
func NewMeter() *Meter { return &Meter{read: readRuntime} }

// Used returns the number of bytes that the process needs. The parameter data is the present size
// of the caller's data in memory, in bytes.
func (m *Meter) Used(data int) uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	if now := time.Now(); m.at.IsZero() || now.Sub(m.at) >= sampleEvery {
		s := m.read()
		if m.at.IsZero() || s.cycles != m.last.cycles {
			m.dataAtCollection = data
		}
		m.at, m.last = now, s
	}
	used := int64(m.last.live+m.last.other) + int64(data-m.dataAtCollection)
	return uint64(max(0, used))
}

func readRuntime() sample {
	s := []metrics.Sample{
		{Name: "/gc/cycles/total:gc-cycles"},
		{Name: "/gc/heap/live:bytes"},
		{Name: "/memory/classes/total:bytes"},
		// The following amounts are subtracted from the total, because they belong to the heap or
		// were returned to the system.
		{Name: "/memory/classes/heap/objects:bytes"},
		{Name: "/memory/classes/heap/unused:bytes"},
		{Name: "/memory/classes/heap/free:bytes"},
		{Name: "/memory/classes/heap/released:bytes"},
	}
	metrics.Read(s)
	value := func(i int) uint64 {
		if s[i].Value.Kind() != metrics.KindUint64 {
			return 0
		}
		return s[i].Value.Uint64()
	}
	out := sample{cycles: value(0), live: value(1), other: value(2)}
	for i := 3; i < len(s); i++ {
		out.other -= min(out.other, value(i))
	}
	return out
}
