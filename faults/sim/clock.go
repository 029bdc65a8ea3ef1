package sim

import "time"

// clockError describes the error of a wrong wall clock: an offset, and a drift that began at startedAt.
type clockError struct {
	offset     time.Duration
	drift      float64 // how much the clock gains, in seconds per second
	startedAt  time.Time
	wallBefore time.Time // wall time immediately before the clock was set
}

// leaderChange describes the latest change of the leader.
type leaderChange struct {
	node       string
	at         time.Time
	wallBefore time.Time // the latest wall time that a previous leader had when it was replaced
}

// setClock makes the wall clock of a node wrong by an offset and a drift.
func (t *observer) setClock(node string, offset time.Duration, drift float64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	t.clocks[node] = clockError{offset, drift, now, t.wallTime(node, now)}
}

// wallTime returns the time that a node's wall clock shows. The caller must hold mu.
func (t *observer) wallTime(node string, now time.Time) time.Time {
	c := t.clocks[node]
	wall := now.Add(c.offset)
	if !c.startedAt.IsZero() {
		wall = wall.Add(time.Duration(c.drift * float64(now.Sub(c.startedAt))))
	}
	return wall
}

// tickEarliness returns how much too early a schedule fired. The parameter tick is the time for which the schedule was
// due. The leader, node, wrote the log entry at the true time stamped, when its wall clock showed the time wall. If
// tick is later than wall, the schedule fired too early.
//
// The clock of the leader may change while a command is waiting, and a new leader may write a command of the previous
// leader. Then the command may be based on an earlier wall time, and tickEarliness compares tick with the later one of
// both wall times.
func (t *observer) tickEarliness(tick int64, node string, wall int64, stamped time.Duration) time.Duration {
	const waits = 15 * time.Second // maximum time for which a command waits for its log entry, also at an isolated node
	if c, ok := t.clocks[node]; ok {
		if later := stamped - t.rec.Since(c.startedAt); later >= 0 && later < waits {
			wall = max(wall, c.wallBefore.UnixNano())
		}
	}
	if later := stamped - t.rec.Since(t.lastChange.at); later >= 0 && later < waits {
		wall = max(wall, t.lastChange.wallBefore.UnixNano())
	}
	return time.Duration(tick - wall)
}

// readWall returns the time of a node's wall clock, and stores the true time of this call.
func (t *observer) readWall(node string) time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	readWall := t.wallTime(node, now)
	t.wallReads[wallKey{node, readWall.UnixNano()}] = t.rec.Since(now)
	return readWall
}
