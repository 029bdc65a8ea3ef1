package fsm

import (
	"cmp"
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Requests for the ports of an instance never enter the log. But the cluster decides when a key leaves its worker, so each node
// reports which instances it has traffic for ([state.Traffic]):
//
//	report   the open key                      the leaving key
//	active   is busy, and doesn't expire       waits for the report's end, at most until [PortDeadline]
//	quiet    can become idle, and be evicted   waits in the same way, unless it leaves as idle
//
// The nodes report, and not the worker, because only they can tell a request that awaits its answer from a pooled connection.
// A report ends by itself after [TrafficLease], so a dead node keeps no key.
//
// A leaving key waits here, before its free run, because the free run needs a slot and has a timeout. A drain would otherwise wait
// for the graces of its keys one after the other. A node doesn't wait for its report before it forwards a request, so a key can
// close just ahead of that report. The worker covers this moment: its free run first waits for the open connections.
//
// A server may call its key before it answers, directly or through other keys. Nothing links such a call to its request, so a
// leaving key admits all runs in their order until its last report ends ([state.View.AdmitsRunsInGrace]). It then defers those
// that haven't started, as any closing key does. So calls delay the key by at most one call beyond the grace. A key admits
// none after a deletion, an import or a call that releases it, because its instance has data that later calls must not see.
//
// A node loads a key with an ordinary call of the method [limpetv1.LoadMethod]. The end of this call counts as a short report.
// Otherwise, two keys that compete for one place would evict each other before either request had been forwarded.

// These constants are part of the log's meaning, so a change needs a new level.
const (
	// TrafficLease is how long a node's report about traffic counts.
	TrafficLease = 30 * time.Second
	// MaxKeysPerTrafficReport limits the work of one command. Further keys are ignored.
	MaxKeysPerTrafficReport = 256
	// firstRequestPatience is how long a key that was loaded for a request waits for the report about it.
	firstRequestPatience = 3 * time.Second
)

// Instance describes the instance that the requests for a key must reach.
type Instance struct {
	Worker state.WorkerID
	Fence  int64
	// IsLeaving is true if new requests must wait for the next instance. End is 0 unless the key has begun to close.
	IsLeaving bool
	End       state.KeyEnd
	// IsInGrace is true if the key waits for its open requests, and no call can undo its leaving. A load would only reach this instance.
	IsInGrace bool
	// HasActiveTraffic is true if any node has reported active traffic.
	HasActiveTraffic bool
	// HasPorts is false if the worker's version of the class declares no port.
	HasPorts bool
}

// FindInstance returns false unless the current process of a worker with a lease has the key.
func FindInstance(v state.View, id state.KeyID) (Instance, bool) {
	b, isBound := v.Binding(id)
	if !isBound {
		return Instance{}, false
	}
	w, isKnown := v.Worker(b.Worker)
	if !isKnown || !hasCurrentFence(v, b, w) {
		return Instance{}, false
	}
	space := id.Space()
	host := keyHostFor(w, space)
	return Instance{
		Worker: w.ID, Fence: b.Fence, IsLeaving: isLeaving(b, host), End: b.End, HasPorts: w.Class(space).Ports != nil,
		IsInGrace: v.AdmitsRunsInGrace(b) && (!reopensForRuns(b, host) || !host.admitsRuns()), HasActiveTraffic: b.Traffic.IsActive(),
	}, true
}

func isLeaving(b *state.Binding, host keyHost) bool { return b.End != 0 || !host.admitsRuns() }

// PortDeadline returns the time at which the open requests of a leaving key are cut, if their port has this grace. They get at
// most half of the time that a drain has left, because the free run must end before the drain does.
func PortDeadline(v state.View, id state.KeyID, grace time.Duration) state.Instant {
	b, isBound := v.Binding(id)
	if !isBound {
		return v.Now()
	}
	return portDeadline(v, b, grace)
}

// GraceLeft returns the longest time for which a key with traffic still waits for its open requests. It returns false unless
// the key is leaving.
func GraceLeft(v state.View, b *state.Binding) (left time.Duration, isLeaving bool) {
	if b.Traffic == nil || b.LeavingSince == 0 {
		return 0, false
	}
	for _, n := range b.Traffic.Nodes {
		left = max(left, portDeadline(v, b, n.Grace).Sub(v.Now()))
	}
	return left, true
}

func portDeadline(v state.View, b *state.Binding, grace time.Duration) state.Instant {
	since := cmp.Or(b.LeavingSince, v.Now()) // an idle key of a draining worker isn't settled before a report arrives
	if w, isKnown := v.Worker(b.Worker); isKnown && w.DrainBy != 0 {
		grace = min(grace, max(0, w.DrainBy.Sub(since)/2))
	}
	return since.Add(grace)
}

// reportTraffic applies a node's report. It is never refused, because a key that has left needs no report.
func (m *Machine) reportTraffic(c *limpetv1.ReportTraffic) (Result, *Refusal) {
	s, node, keys := m.st, state.NodeID(c.GetNode()), c.GetKeys()
	res := Result{Ignored: true}
	for _, k := range keys[:min(len(keys), MaxKeysPerTrafficReport)] {
		id := state.NewKeyID(state.TenantID(k.GetTenantId()), k.GetSpace(), k.GetKey())
		if instance, ok := FindInstance(s.View, id); !ok || !instance.HasPorts || instance.Fence != k.GetFence() || node == "" {
			continue
		}
		b, _ := s.Binding(id)
		isStarting := k.GetState() == limpetv1.KeyTraffic_STATE_STARTING && s.Has(feature.SlowLoads)
		if isStarting {
			b = protectStart(s.View, b)
		}
		report := state.NodeTraffic{
			Node: node, IsActive: isStarting || k.GetState() == limpetv1.KeyTraffic_STATE_ACTIVE, Until: s.Now().Add(TrafficLease),
			Grace: time.Duration(min(max(k.GetGraceMs(), 0), limpetv1.MaxPortGrace.Milliseconds())) * time.Millisecond,
		}
		if k.GetState() == limpetv1.KeyTraffic_STATE_NONE {
			report.Until = s.Now() // settling the key removes it
		}
		if report.IsActive || b.Traffic.IsActive() {
			m.renewKeep(b)
		}
		m.setNodeTraffic(b, report)
		res.Ignored = false
	}
	return res, nil
}

// protectStart returns a copy of b that no key can displace before the node has renewed its report. A server that never listens
// keeps its room only for as long as a load could.
func protectStart(s state.View, b *state.Binding) *state.Binding {
	next := *b
	if b.ProtectedUntil != 0 { // otherwise, its first call still protects the key
		next.ProtectedUntil = max(b.ProtectedUntil, min(s.Now().Add(TrafficLease), b.Since.Add(maxLateLoad)))
	}
	return &next
}

// setNodeTraffic stores a binding with a report, which replaces the earlier report of its node, and the report of a load.
func (m *Machine) setNodeTraffic(b *state.Binding, report state.NodeTraffic) {
	next := *b
	next.Traffic = &state.Traffic{Fence: b.Fence}
	if b.Traffic != nil && b.Traffic.Fence == b.Fence {
		next.Traffic.Nodes = slices.DeleteFunc(slices.Clone(b.Traffic.Nodes), func(n state.NodeTraffic) bool { return n.Node == report.Node || n.Node == "" })
	}
	next.Traffic.Nodes = append(next.Traffic.Nodes, report)
	m.st.SetBinding(&next)
	m.noteKey(b.ID)
}

// awaitFirstRequest is called when the run r of a key has ended.
func (m *Machine) awaitFirstRequest(r *state.Run) {
	s := m.st
	if v := s.MustVersion(r.Version); r.Status != state.Completed || !v.IsMethod() || v.Tasks[0].Name != limpetv1.LoadMethod {
		return
	}
	if instance, ok := FindInstance(s.View, r.Sticky.ID); ok && instance.HasPorts && !instance.IsLeaving {
		b, _ := s.Binding(r.Sticky.ID)
		m.setNodeTraffic(b, state.NodeTraffic{IsActive: true, Until: s.Now().Add(firstRequestPatience)})
	}
}

// renewKeep lets a stored key expire as if a call had just ended. It returns false if the key or its class has no expiry.
func (m *Machine) renewKeep(b *state.Binding) bool {
	s := m.st
	k, isStored := s.StoredKey(b.ID)
	w, isKnown := s.Worker(b.Worker)
	if !isStored || k.ExpiresAt == 0 || !isKnown {
		return false
	}
	ports := w.Class(b.ID.Space()).Ports
	if ports == nil || ports.Keep <= 0 {
		return false
	}
	renewed := *k
	renewed.IsOverdue = false
	setExpiry(s.View, &renewed, max(k.ExpiresAt, s.Now().Add(ports.Keep)))
	s.SetStoredKey(&renewed)
	return true
}

// renewKeepForTraffic is called when a key has expired. That can happen between two reports, if its class has a short keep.
func (m *Machine) renewKeepForTraffic(id state.KeyID) bool {
	b, isBound := m.st.Binding(id)
	return isBound && b.Traffic.IsActive() && m.renewKeep(b)
}

// dropEndedTraffic removes the reports that no longer count from a binding, which the caller owns.
func dropEndedTraffic(s state.View, b *state.Binding, host keyHost) {
	if !isLeaving(b, host) {
		b.LeavingSince = 0 // an idle key isn't settled when its worker's drain is called off
	}
	if b.Traffic == nil {
		return
	}
	hasEnded := func(n state.NodeTraffic) bool {
		return host.isLost || b.Traffic.Fence != b.Fence || trafficEnd(s, b, n) <= s.Now() || (b.End == state.KeyIdle && !n.IsActive)
	}
	if !slices.ContainsFunc(b.Traffic.Nodes, hasEnded) {
		return
	}
	rest := slices.DeleteFunc(slices.Clone(b.Traffic.Nodes), hasEnded)
	if b.Traffic = nil; len(rest) > 0 {
		b.Traffic = &state.Traffic{Fence: b.Fence, Nodes: rest}
	}
}

// trafficEnd returns the time at which a report stops counting.
func trafficEnd(s state.View, b *state.Binding, n state.NodeTraffic) state.Instant {
	if b.LeavingSince == 0 {
		return n.Until
	}
	return min(n.Until, portDeadline(s, b, n.Grace))
}

// followLeaving is called when a binding, which the caller owns, may have opened or closed. It begins or ends the grace of its requests.
func followLeaving(s state.View, b *state.Binding, w *state.Worker, host keyHost) {
	if isLeaving(b, host) && b.LeavingSince == 0 && w != nil && w.Class(b.ID.Space()).Ports != nil {
		b.LeavingSince = s.Now()
	}
	dropEndedTraffic(s, b, host)
}

// wakeForTraffic moves the timer of a binding, which the caller owns, so that it fires no later than the first report ends.
func wakeForTraffic(s state.View, b *state.Binding) {
	if b.Traffic == nil {
		return
	}
	for _, n := range b.Traffic.Nodes {
		if end := trafficEnd(s, b, n); b.WakeAt == 0 || end < b.WakeAt {
			b.WakeAt = end
		}
	}
}

// openKeysWithTraffic returns the keys of a worker that have a report, and aren't closing.
func openKeysWithTraffic(v state.View, w *state.Worker) (keys []*state.Binding) {
	if !w.HasPorts() {
		return nil
	}
	for b := range v.BindingsOn(w.ID, state.BindingIdle) {
		if b.Traffic != nil && b.End == 0 {
			keys = append(keys, b)
		}
	}
	return keys
}
