package port

import (
	"cmp"
	"slices"
	"time"
)

// An idle connection holds no buffer, but one whose receiver has stopped reading holds a buffer and the window of its stream. The limits
// on connections assume idle ones, so a stranger with one ticket could fill the memory of a small node. Pausing a download is normal,
// so there is no timeout. Instead, the node has room for a number of stalled connections, and beyond it cuts the longest stalled ones.

const (
	// stallTime is the time after which bytes that wait for their receiver count as stalled.
	stallTime = time.Second
	// memoryPerStall gives stalled connections about an eighth of the node's memory, at 1 MiB each.
	memoryPerStall = 8 << 20
	// minStalled applies to a small node, and defaultMaxStalled if the memory is unknown.
	minStalled, defaultMaxStalled = 16, 1024
)

var errTooManyStalled = cutError("the receiver has stopped reading, and this node has too many such connections")

func maxStalledFor(memory uint64) int {
	if memory == 0 {
		return defaultMaxStalled
	}
	return int(min(max(minStalled, memory/memoryPerStall), MaxPerNode))
}

// stalledExchange is an exchange whose bytes have waited for the caller or the server since a time.
type stalledExchange struct {
	x     *exchange
	since time.Duration
}

// appendIfStalled appends x to stalled if its bytes have waited for stallTime in either direction.
func appendIfStalled(stalled []stalledExchange, x *exchange, now time.Duration) []stalledExchange {
	conn := x.conn.Load()
	read, write := conn.readEnded.Load(), conn.writeBegan.Load()
	if since := time.Duration(min(cmp.Or(read, write), cmp.Or(write, read))); since != 0 && now-since >= stallTime {
		return append(stalled, stalledExchange{x, since})
	}
	return stalled
}

// cutStalled cuts the exchanges that have stalled longest, until the node has room for the rest.
func (g *Gateway) cutStalled(stalled []stalledExchange) {
	excess := len(stalled) - maxStalledFor(g.cfg.Memory)
	if excess <= 0 {
		return
	}
	slices.SortFunc(stalled, func(a, b stalledExchange) int { return cmp.Compare(a.since, b.since) })
	for _, s := range stalled[:excess] {
		s.x.cut(errTooManyStalled)
	}
}
