package lab

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/faults/check"
	"github.com/limpet-dev/limpet/faults/history"
)

// PortResult contains the results of the scenario "ports".
type PortResult struct {
	Keys      int `json:"keys"`
	Instances int `json:"instances"`
	// Requests counts plain requests, requests for streams, and WebSocket messages.
	Requests int64 `json:"requests"`
	// Answers counts the answers by the way of asking. Each line of a stream is an answer.
	Answers map[string]int `json:"answers"`
	// Relayed counts the answers through a node that the worker can never reach.
	Relayed int `json:"relayed"`
	// Failures counts the requests, streams and WebSockets that have failed or ended early, by their reason.
	Failures map[string]int `json:"failures"`
	// Excused counts the answers of old instances through a node that was cut off, within the limit.
	Excused int `json:"excused"`
	// LongestOutage is the longest time in which a key of the steady clients answered through no node.
	LongestOutage time.Duration `json:"longest_outage"`
	OutageKey     string        `json:"outage_key"`
	OutageBegan   time.Duration `json:"outage_began"`
}

// String returns the results in one line.
func (p *PortResult) String() string {
	list := func(counts map[string]int) string {
		var parts []string
		for _, name := range keysByCount(counts) {
			parts = append(parts, fmt.Sprintf("%s %d", name, counts[name]))
		}
		return cmp.Or(strings.Join(parts, ", "), "none")
	}
	return fmt.Sprintf("%d requests for %d keys with %d instances; answers: %s; %d of them relayed, and %d excused; failures: %s; longest outage %.1f s (%s, from %.1f s).",
		p.Requests, p.Keys, p.Instances, list(p.Answers), p.Relayed, p.Excused, list(p.Failures), p.LongestOutage.Seconds(), p.OutageKey, p.OutageBegan.Seconds())
}

// judge stores the violations and the results for the report, after the clients have ended. It returns an error for the first
// unexpected answers.
func (r *portRun) judge(answers []history.PortAnswer) error {
	l := r.lab
	var excused []history.PortAnswer
	l.violations, excused = check.Ports(answers, l.nodeCuts())
	result := &PortResult{Keys: r.keys, Requests: r.clients.lastRequest.Load(), Answers: map[string]int{}, Failures: r.clients.failures, Excused: len(excused)}
	instances := map[history.PortInstance]bool{}
	for _, a := range answers {
		instances[a.From] = true
		result.Answers[a.Kind]++
		if r.relayingNodes[a.From.Worker] == a.Node {
			result.Relayed++
		}
	}
	result.Instances = len(instances)
	for i := range steadyKeys {
		if began, outage := longestOutage(answers, portKey(i), r.steadyClientsEnded); outage > result.LongestOutage {
			result.LongestOutage, result.OutageKey, result.OutageBegan = outage, portKey(i), began
		}
	}
	l.portResult = result
	const shown = 3
	return errors.Join(r.clients.unexpected[:min(len(r.clients.unexpected), shown)]...)
}

// longestOutage returns the longest time without an answer for a key, from its first answer until end.
func longestOutage(answers []history.PortAnswer, key string, end time.Duration) (began, longest time.Duration) {
	arrivals := []time.Duration{end}
	for _, a := range answers {
		if a.Key == key && a.Arrived < end {
			arrivals = append(arrivals, a.Arrived)
		}
	}
	slices.Sort(arrivals)
	for i, next := range arrivals[1:] {
		if next-arrivals[i] > longest {
			began, longest = arrivals[i], next-arrivals[i]
		}
	}
	return began, longest
}

// nodeCuts returns the times at which faults have frozen nodes, or cut them off. All faults must have ended.
func (l *Lab) nodeCuts() (cuts []history.NodeCut) {
	began := map[string]time.Duration{} // by the ID of the fault
	for _, e := range l.history.History() {
		switch {
		case e.Op != nodeFreeze && e.Op != leaderFreeze:
		case e.Kind == history.FaultBegin:
			began[e.Call] = e.At
		case e.Kind == history.FaultEnd:
			cuts = append(cuts, history.NodeCut{Node: e.Detail, Began: began[e.Call], Ended: e.At})
		}
	}
	if l.links == nil {
		return cuts
	}
	var nodes []string
	for _, n := range l.nodes {
		nodes = append(nodes, n.name)
	}
	for _, p := range l.links.endedPartitions() {
		cutOff, isPartial := p.findCutOffNodes(nodes)
		for _, name := range cutOff {
			cuts = append(cuts, history.NodeCut{Node: name, Began: l.history.Since(p.began), Ended: l.history.Since(p.ended), IsPartial: isPartial})
		}
	}
	return cuts
}

// findCutOffNodes returns the nodes that a partition can have separated from the leader. If it divides all nodes, these are the
// nodes of the minority. If some node reaches both sides, the leader can be on either side, and isPartial is true.
func (p *partition) findCutOffNodes(nodes []string) (cutOff []string, isPartial bool) {
	nodesIn := func(side []string) []string {
		return slices.DeleteFunc(slices.Clone(side), func(host string) bool { return !slices.Contains(nodes, host) })
	}
	a, b := nodesIn(p.a), nodesIn(p.b)
	switch {
	case len(a) == 0 || len(b) == 0:
		return nil, false
	case len(a)+len(b) < len(nodes):
		return slices.Concat(a, b), true
	case len(a) < len(b):
		return a, false
	}
	return b, false
}
