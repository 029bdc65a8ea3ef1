package port

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"
)

// An idle connection holds no buffer, but one whose receiver has stopped reading holds a buffer and the window of its stream. The limits
// on connections assume idle ones, so a stranger with one ticket could fill the memory of a small node. Pausing a download is normal,
// so there is no timeout. Instead, the node has room for a number of stalled connections, and cuts some beyond it.
// A large upload whose sender has stopped counts too, because it keeps its buffer.

const (
	// stallTime is the time after which bytes that wait for their receiver count as stalled.
	stallTime = time.Second
	// memoryPerStall gives stalled connections about a sixth of the node's memory, at up to 1.25 MiB each.
	memoryPerStall = 8 << 20
	// minStalled applies to a small node, and defaultMaxStalled if the memory is unknown.
	minStalled, defaultMaxStalled = 16, 1024
)

var errTooManyStalled = cutError("the transfer has stalled, and this node has too many such connections")

func maxStalledFor(memory uint64) int {
	if memory == 0 {
		return defaultMaxStalled
	}
	return int(min(max(minStalled, memory/memoryPerStall), MaxPerNode))
}

// stalledExchange is an exchange that has held its memory without progress since a time.
type stalledExchange struct {
	x     *exchange
	since time.Duration
	// rank is the number of stalled exchanges of the same user or tenant that should outlast this one.
	rank int
}

// stallClock has the time since which one direction of an exchange has held memory without progress, or 0.
type stallClock struct{ since atomic.Int64 }

func (c *stallClock) start(now time.Duration) { c.since.Store(int64(max(now, 1))) }
func (c *stallClock) stop()                   { c.since.Store(0) }

// appendIfStalled appends x to stalled if either of its directions has made no progress for stallTime.
func appendIfStalled(stalled []stalledExchange, x *exchange, now time.Duration) []stalledExchange {
	down, up := x.toCaller.since.Load(), x.toServer.since.Load()
	since := min(cmp.Or(down, up), cmp.Or(up, down))
	if since != 0 && now-time.Duration(since) >= stallTime {
		return append(stalled, stalledExchange{x: x, since: time.Duration(since)})
	}
	return stalled
}

// cutStalled cuts exchanges until the node has room for the rest. It begins with the tenant that has the most, with its user that
// has the most, and with that user's longest stalled one. So nobody's stalled connections can displace those of others.
func (g *Gateway) cutStalled(current *round) {
	stalled, room := current.stalled, maxStalledFor(g.cfg.Memory)
	if len(stalled) <= room {
		return
	}
	slices.SortFunc(stalled, func(a, b stalledExchange) int { return cmp.Compare(b.since, a.since) })
	sortByRank(stalled, func(to *Request) string { return string(to.Key.Tenant()) + "/" + to.User })
	sortByRank(stalled, func(to *Request) string { return string(to.Key.Tenant()) })
	for _, s := range stalled[room:] {
		current.planCut(s.x, errTooManyStalled)
	}
}

// sortByRank moves the first exchange of each holder to the front, then the second of each, and so on.
func sortByRank(stalled []stalledExchange, holderOf func(*Request) string) {
	counts := map[string]int{}
	for i := range stalled {
		holder := holderOf(stalled[i].x.to)
		stalled[i].rank = counts[holder]
		counts[holder]++
	}
	slices.SortStableFunc(stalled, func(a, b stalledExchange) int { return cmp.Compare(a.rank, b.rank) })
}

// Thousands of connections can end together: when a key leaves, a worker dies, or a proxy restarts. Each end costs system calls and
// wakes goroutines, and Go has no priorities. While goroutines are runnable, it also polls the network only every 10 ms, and for only
// 128 sockets. So Raft's heartbeats would wait behind all these ends, for longer than the leader's lease.
const (
	endsAtOnce  = 50
	endInterval = 10 * time.Millisecond
)

// awaitTurnToEnd must be called before the work of ending a WebSocket, or of cutting an exchange. Only its first call waits.
// A goroutine frees each turn, so on a busy machine the ends slow down with everything else.
func (x *exchange) awaitTurnToEnd() {
	if x.isEnding.Swap(true) {
		return
	}
	g := x.g
	select {
	case g.recentEnds <- struct{}{}:
		time.AfterFunc(endInterval, func() { <-g.recentEnds })
	case <-g.stopped.Done():
	}
}
