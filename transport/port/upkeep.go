package port

import (
	"maps"
	"slices"
	"sync/atomic"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/transport/call"
)

// One loop does the work that would be too expensive for each request. It runs only while the node has requests or instances.
//
// Freshness. A node that is cut off keeps a state in which an old instance is current. So the loop runs a barrier every second, and the
// node forwards only for MaxStaleness after the beginning of a successful one. The beginning counts, because a barrier proves
// nothing about later changes. The hub's signal of isolation can't replace this: it says nothing about a node that was frozen, or
// is far behind.
//
// Reports. The cluster learns only changes of an instance's traffic, and a renewal now and then. With one report in flight, reports
// arrive in order, and a burst of keys shares a few entries. No request waits for a report.

const (
	// MaxStaleness is the time after which a node without a leader closes its connections. Several elections fit.
	MaxStaleness    = 10 * time.Second
	barrierInterval = time.Second

	// checkInterval is the time between two rounds of the loop, unless new traffic wakes it after at least minCheckInterval.
	checkInterval       = 200 * time.Millisecond
	minCheckInterval    = 10 * time.Millisecond
	callerCheckInterval = time.Second
	// pausePerExchange lengthens minCheckInterval, because a round looks at each open request and WebSocket.
	pausePerExchange = 40 * time.Microsecond

	// renewInterval lets two renewals fail before a report expires.
	renewInterval          = fsm.TrafficLease / 3
	pauseAfterFailedReport = time.Second
	// unknownTraffic stands for a report that may not have arrived. It differs from each state, so another report follows.
	unknownTraffic limpetv1.KeyTraffic_State = -1

	// When the node stops, open requests get stopGrace, and the last report gets stopReportTime more.
	stopGrace      = time.Second
	stopReportTime = time.Second
)

// upkeep is the state of the loop.
type upkeep struct {
	// done is closed when the loop ends. It is nil while no loop runs.
	done chan struct{}
	// refreshed is closed and replaced after each successful barrier.
	refreshed               chan struct{}
	isInBarrier, isInReport bool
	nextBarrier, nextReport time.Duration
	stopDeadline            atomic.Int64
}

// round is the state of one round of the loop.
type round struct {
	checksCallers bool
	exchanges     int
	stalled       []stalledExchange
	cuts          []plannedCut
}

// plannedCut is an exchange that must end with the error why.
type plannedCut struct {
	x   *exchange
	why error
}

// planCut adds x to the round's cuts. Later rounds ignore x.
func (r *round) planCut(x *exchange, why error) {
	x.hasPlannedCut = true
	r.cuts = append(r.cuts, plannedCut{x, why})
}

// cutInTurns runs beside the loop, because thousands of turns take seconds, and the barriers and reports must go on.
func cutInTurns(cuts []plannedCut) {
	for _, c := range cuts {
		c.x.awaitTurnToEnd()
		c.x.cut(c.why)
	}
}

func (g *Gateway) isFresh(now time.Duration) bool { return now < time.Duration(g.freshUntil.Load()) }

// startUpkeep makes sure that the loop runs. The caller must hold mu.
func (g *Gateway) startUpkeep() {
	if g.upkeep.done == nil {
		// The last barrier of an earlier loop may be almost too old. A request that relied on it could be cut a moment later.
		g.freshUntil.Store(0)
		g.upkeep.nextBarrier = 0
		g.upkeep.done = make(chan struct{})
		go g.runUpkeep()
	}
}

func (g *Gateway) wake() {
	select {
	case g.wakeUpkeep <- struct{}{}:
	default:
	}
}

func (g *Gateway) runUpkeep() {
	tick := time.NewTicker(checkInterval)
	defer tick.Stop()
	var nextCallerCheck time.Duration
	for {
		instances, isNeeded := g.beginRound()
		if !isNeeded {
			return
		}
		view := clusterapi.ViewNow(g.cfg.Backend) // after the list, so that it has all these instances
		current := &round{checksCallers: g.now() >= nextCallerCheck}
		if current.checksCallers {
			nextCallerCheck = g.now() + callerCheckInterval
		}
		var usage []instanceTraffic
		for _, inst := range instances {
			traffic, exists := g.checkInstance(inst, view, current)
			inst.isActive.Store(traffic == limpetv1.KeyTraffic_STATE_ACTIVE || traffic == limpetv1.KeyTraffic_STATE_STARTING)
			if exists {
				usage = append(usage, instanceTraffic{inst, traffic})
			}
		}
		g.cutStalled(current)
		if len(current.cuts) > 0 {
			go cutInTurns(current.cuts)
		}
		g.startReport(usage)
		g.sleep(min(checkInterval, max(minCheckInterval, time.Duration(current.exchanges)*pausePerExchange)))
		select {
		case <-tick.C:
		case <-g.wakeUpkeep:
		case <-g.stopped.Done():
		}
	}
}

func (g *Gateway) sleep(d time.Duration) {
	select {
	case <-time.After(d):
	case <-g.stopped.Done():
	}
}

// beginRound removes unused keys and instances, starts a barrier if one is due, and returns the other instances. It returns
// false if the loop must end.
func (g *Gateway) beginRound() (instances []*instance, isNeeded bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	u, now := &g.upkeep, g.now()
	for id, key := range g.keys {
		switch {
		case key.open > 0 || key.loads.isPausing || g.expectsCaller(id, now):
		case key.loads.stop != nil:
			key.loads.stop()
		default:
			delete(g.keys, id) // its ticker needs no Stop
		}
	}
	for _, inst := range g.instances {
		isUnused := len(inst.exchanges) == 0 && len(inst.idle) == 0 && len(inst.dials) == 0 && !inst.isActive.Load() && !g.expectsCaller(inst.id.key, now)
		if isUnused && inst.reported == limpetv1.KeyTraffic_STATE_NONE && !u.isInReport {
			g.forget(inst)
		}
	}
	if len(g.keys)+len(g.instances) == 0 || g.stopped.Err() != nil {
		close(u.done)
		u.done = nil
		return nil, false
	}
	if !u.isInBarrier && now >= u.nextBarrier {
		u.isInBarrier = true
		go g.refresh(now)
	}
	return slices.Collect(maps.Values(g.instances)), true
}

// refresh runs a barrier that begins after the time began.
func (g *Gateway) refresh(began time.Duration) {
	err := g.cluster.WaitUpToDate(g.stopped)
	g.mu.Lock()
	defer g.mu.Unlock()
	u := &g.upkeep
	u.isInBarrier = false
	if err == nil {
		g.freshUntil.Store(int64(began + MaxStaleness))
		u.nextBarrier = began + barrierInterval
		close(u.refreshed)
		u.refreshed = make(chan struct{})
	}
}

// instanceTraffic is the present traffic of an instance.
type instanceTraffic struct {
	inst  *instance
	state limpetv1.KeyTraffic_State
}

// startReport reports the changes and the due renewals, unless a report is in flight.
func (g *Gateway) startReport(usage []instanceTraffic) {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := g.now()
	if g.upkeep.isInReport || now < g.upkeep.nextReport {
		return
	}
	var due, soon []instanceTraffic
	for _, x := range usage {
		switch age := now - x.inst.reportedAt; {
		case x.state != x.inst.reported:
			due = append(due, x)
		case x.state == limpetv1.KeyTraffic_STATE_NONE:
		case age >= renewInterval:
			due = append(due, x)
		case age >= renewInterval/2:
			soon = append(soon, x) // an early renewal saves an entry of its own
		}
	}
	if len(due) == 0 {
		return
	}
	hasMore := len(due) > fsm.MaxKeysPerTrafficReport
	due = append(due, soon...)
	due = due[:min(len(due), fsm.MaxKeysPerTrafficReport)]
	report := &limpetv1.ReportTraffic{Node: string(g.cfg.Backend.Name())}
	for _, x := range due {
		id := x.inst.id
		report.Keys = append(report.Keys, &limpetv1.KeyTraffic{
			TenantId: string(id.key.Tenant()), Space: id.key.Space(), Key: id.key.Key(), Fence: id.fence, State: x.state, GraceMs: x.inst.grace.Milliseconds(),
		})
		x.inst.reported, x.inst.reportedAt = x.state, now
	}
	g.upkeep.isInReport = true
	go g.sendReport(report, due, hasMore)
}

func (g *Gateway) sendReport(report *limpetv1.ReportTraffic, contents []instanceTraffic, hasMore bool) {
	_, err := g.cluster.ProposeFor(g.stopped, "report the traffic of ports", call.LeaderTimeout, &limpetv1.Command{Kind: &limpetv1.Command_ReportTraffic{ReportTraffic: report}})
	if err != nil {
		g.cfg.Logger.Debug("could not report the traffic of ports", "error", err)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.upkeep.isInReport = false
	if err != nil {
		g.upkeep.nextReport = g.now() + pauseAfterFailedReport
		for _, x := range contents {
			x.inst.reported = unknownTraffic
		}
	}
	if hasMore {
		g.wake()
	}
}

// Stop refuses new requests, closes the WebSockets, and cuts the requests that are still open after a second. Then it reports
// that the node has no traffic, so that no leaving key waits for it, and ends the tunnels. It can be called again.
func (g *Gateway) Stop() {
	defer g.endStop()
	g.mu.Lock()
	g.upkeep.stopDeadline.CompareAndSwap(0, int64(g.now()+stopGrace))
	g.beginStop()
	done := g.upkeep.done
	g.mu.Unlock()
	if done == nil {
		return
	}
	g.wake()
	select {
	case <-done:
	case <-time.After(stopGrace + stopReportTime):
	}
}
