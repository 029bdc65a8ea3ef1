package check

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
)

// The anomalies of ports. [Ports] returns them in [Violation.Invariant].
const (
	// WrongKey means that the server of another key has answered.
	WrongKey = "wrong key"
	// WrongRequest means that a client got the answer to another request or message.
	WrongRequest = "wrong request"
	// OldInstance means that an instance has answered after its successor.
	OldInstance = "old instance"
)

// CutOffLimit is how long a node that is cut off may still forward to an old instance.
const CutOffLimit = 10 * time.Second

// Ports returns the anomalies in the answers of the keys' servers. It reports each kind of anomaly once for an instance and a
// node. excused contains the answers of old instances that the promise allows, because their node was cut off.
//
// An answer is old only if it was sent after the answer of a later instance had arrived. The order in which two answers
// arrive proves nothing, because the first instance's answer may have been on its way for any time.
func Ports(answers []history.PortAnswer, cuts []history.NodeCut) (violations []Violation, excused []history.PortAnswer) {
	type anomaly struct {
		kind, node string
		from       history.PortInstance
	}
	isReported := map[anomaly]bool{}
	report := func(kind string, a history.PortAnswer, problem string) {
		if id := (anomaly{kind, a.Node, a.From}); !isReported[id] {
			isReported[id] = true
			text := fmt.Sprintf("%s through %s (%s %d, sent at %v): %s", a.Key, a.Node, a.Kind, a.Request, a.Sent, problem)
			violations = append(violations, Violation{Invariant: kind, At: a.Arrived, Text: text})
		}
	}
	byArrival := slices.SortedFunc(slices.Values(answers), func(a, b history.PortAnswer) int { return cmp.Compare(a.Arrived, b.Arrived) })
	// For each key, successions has the first answer of each instance that was later than all instances before it.
	successions := map[string][]history.PortAnswer{}
	for _, a := range byArrival {
		if a.From.Key != a.Key {
			report(WrongKey, a, fmt.Sprintf("the server of %s at %s has answered", a.From.Key, a.From.Worker))
			continue
		}
		if a.Echo != a.Request {
			report(WrongRequest, a, fmt.Sprintf("the answer belongs to the request %d", a.Echo))
		}
		firsts := successions[a.Key]
		i := slices.IndexFunc(firsts, func(first history.PortAnswer) bool { return first.From.IsLaterThan(a.From) })
		switch {
		case i < 0:
			if len(firsts) == 0 || a.From.IsLaterThan(firsts[len(firsts)-1].From) {
				successions[a.Key] = append(firsts, a)
			}
		case a.Sent <= firsts[i].Arrived: // concurrent
		case isExcused(a, cuts):
			excused = append(excused, a)
		default:
			next := firsts[i]
			report(OldInstance, a, fmt.Sprintf("fence %d at %s has answered, although fence %d at %s had answered through %s at %v",
				a.From.Fence, a.From.Worker, next.From.Fence, next.From.Worker, next.Node, next.Arrived))
		}
	}
	return violations, excused
}

// isExcused reports whether the answer was sent within [CutOffLimit] after its node was cut off. The fault may have ended by
// then, because a node needs time to find the leader again. A second fault doesn't extend the limit of a fault that lasts.
func isExcused(a history.PortAnswer, cuts []history.NodeCut) bool {
	isWithinLimit := false
	for _, c := range cuts {
		switch {
		case c.Node != a.Node || a.Sent < c.Began:
		case a.Sent <= c.Began+CutOffLimit:
			isWithinLimit = true
		case a.Sent <= c.Ended && !c.IsPartial:
			return false
		}
	}
	return isWithinLimit
}
