package fsm

import (
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/trigger"
)

// These constants limit the stored events. Events are stored so that users can look at them and push them again, and so
// that durable tasks can look back for events with a scope.
const (
	maxEvents     = 1000
	maxEventBytes = 64 << 20
	// maxScopedEventBytes is the separate room for events with a scope, since level 7. Their number has no limit.
	maxScopedEventBytes = 64 << 20
)

// deleteOldEvents deletes the events that exceed the limits.
func (m *Machine) deleteOldEvents() {
	if !m.st.Has(feature.ScopedEventRoom) {
		m.st.DeleteOldEvents(maxEvents, maxEventBytes)
		return
	}
	m.st.DeleteOldUnscopedEvents(maxEvents, maxEventBytes)
	m.st.DropScopedEvents(maxScopedEventBytes)
}

const (
	// maxEventPatterns limits how many event triggers of a tenant contain a *. Each event is compared with all of them.
	maxEventPatterns = 1000
	// maxEventPatternMatches limits how many comparisons one command can cause between its events and the event
	// triggers that contain a *.
	maxEventPatternMatches = 50_000
)

// checkRoomForPatterns refuses a version if its tenant would have too many event triggers with a *.
func checkRoomForPatterns(s state.View, v *state.Version, w state.WorkflowID) *Refusal {
	n := 0
	for _, key := range v.EventTriggers {
		if trigger.IsKeyPattern(key) {
			n++
		}
	}
	if n == 0 {
		return nil
	}
	return checkSizeLimits(cause.PatternsTooMany, sizeLimit{"event_triggers with a *, of all workflows", n + s.CountPatterns(v.Tenant, w, maxEventPatterns), maxEventPatterns})
}

// checkRoomForEvents refuses events if they would start too many runs, or if too many task runs wait for them. An event
// that starts no run is accepted even at the limit for runs, because tasks may wait for it.
//
// If tasks wait for an event, but there is no room for the runs that the event would start, runsWithheld is true: the
// event is accepted, and its runs don't start. Otherwise, tasks that fill the memory could wait forever for an event.
// resent means that the sender repeats refused events. Then the event is refused instead, and its runs start when the
// sender repeats it.
func (m *Machine) checkRoomForEvents(tenant state.TenantID, events []*limpetv1.Event, resent bool) (runsWithheld bool, refusal *Refusal) {
	s := m.st
	if n := len(events); n > 1 && n*s.CountPatterns(tenant, "", maxEventPatterns) > maxEventPatternMatches {
		return false, refuse(CodeInvalid, "events", itoa(n), cause.EventsOnPatterns)
	}
	starts, idle, tasks, reached, size, heard := 0, 0, 0, 0, 0, 0
	for _, e := range events {
		started, told := starts, reached
		s.TriggeredBy(tenant, e.GetKey(), func(v *state.Version) bool {
			for _, x := range m.applyFilters(v, e.GetScope(), m.findVerdict(v, e.GetVerdicts())) {
				if x.Cause != cause.Started {
					idle++
					continue
				}
				if f, ok := s.Filter(x.Filter); ok {
					size += len(f.Payload)
				}
				starts++
				tasks += len(v.Tasks)
			}
			return tasks <= maxTaskRunsPerCommand && idle <= maxTaskRunsPerCommand
		})
		for range s.Listeners(tenant, e.GetKey()) {
			if reached++; reached > maxTaskRunsPerCommand {
				break
			}
		}
		reached += len(s.StepListeners(tenant, e.GetKey(), e.GetScope()))
		bytes := len(e.GetKey()) + len(e.GetPayload()) + len(e.GetMetadata())
		size, heard = size+(starts-started)*bytes, heard+(reached-told)*bytes
		mustBeSplit := tasks+idle+reached > maxTaskRunsPerCommand && len(events) > 1
		if tasks > maxTaskRunsPerCommand || mustBeSplit {
			return false, refuse(CodeInvalid, "events", itoa(len(events)), cause.EventsReachTooMany, itoa(maxTaskRunsPerCommand))
		}
	}
	if cases := s.Counts().Cases; reached > 0 && cases+reached > maxPendingEvaluations {
		return false, refuse(CodeExhausted, "events", itoa(len(events)), cause.NoRoomForConditions, itoa(cases), itoa(maxPendingEvaluations))
	}
	if beyond := s.MaxPayloadBytes() / awaitedEventMemoryDivisor; heard > 0 && s.PayloadBytes()+heard > s.MaxPayloadBytes()+beyond {
		return false, refuse(CodeExhausted, "events", itoa(heard)+" bytes", cause.NoRoomForEvents)
	}
	refusal = m.checkRoomForStarts(tenant, starts, tasks, size+heard)
	if refusal != nil && reached > 0 && !resent && s.Has(feature.AwaitedEventsWhenFull) {
		return true, nil
	}
	return false, refusal
}

// awaitedEventMemoryDivisor determines the extra memory for events that tasks wait for: one eighth of the limit for
// payloads. These events are accepted even at the limit, because the waiting tasks may be the reason why it was
// reached.
const awaitedEventMemoryDivisor = 8

// checkRoomForStarts refuses events if there is no room for the runs that they would start, or for the data that these
// runs and waiting tasks would store.
func (m *Machine) checkRoomForStarts(tenant state.TenantID, starts, tasks, size int) *Refusal {
	switch s := m.st; {
	case size > 0 && s.PayloadBytes()+size > s.MaxPayloadBytes():
		return refuse(CodeExhausted, "events", itoa(size)+" bytes", cause.NoRoomForEvents)
	case starts == 0:
		return nil
	case !hasRoomForRuns(s.View, starts, tasks):
		return noRoomForRuns(s.View, "events", starts)
	}
	return m.checkTenantLimits(tenant, requestedRunCounts{"events", starts, starts, tasks, size})
}
