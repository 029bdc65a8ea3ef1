package lab

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/faults/check"
	"github.com/limpet-dev/limpet/faults/history"
)

// ClassResult contains the results of the scenario "classes" for one language.
type ClassResult struct {
	Language string `json:"language"`
	Kind     string `json:"kind"`
	Keys     int    `json:"keys"`
	// Calls includes the calls that methods have made, and the reads of stored lists at nodes. Uncertain is the number of calls
	// that failed or got no answer.
	Calls     int `json:"calls"`
	Uncertain int `json:"uncertain"`
	// Timers counts the timers that completed calls have set.
	Timers int `json:"timers,omitempty"`
	// Shared counts the completed shared calls, and Overlapping the shared calls that have read the list while an ordinary method
	// was changing it. Fences counts the fences of all keys, so it shows how often instances were loaded.
	Shared      int `json:"shared,omitempty"`
	Overlapping int `json:"overlapping,omitempty"`
	Fences      int `json:"fences,omitempty"`
	// Steps is nil if the class takes no steps.
	Steps *StepCounts `json:"steps,omitempty"`
	// Lists is nil if the class has no stored lists.
	Lists *ItemCounts `json:"lists,omitempty"`
	// Parking is nil unless the nodes park keys soon.
	Parking *ParkingResult `json:"parking,omitempty"`
	// Faults counts all faults, except for faults that hit only the workers of other languages.
	Faults int `json:"faults"`
	// Anomalies counts the violations by their kind, such as [check.Lost].
	Anomalies map[string]int `json:"anomalies"`
	// LongestWait is the longest time in which a key had a call, and completed none. SlowestKey is this key, and
	// WaitBegan the beginning of this time.
	LongestWait time.Duration `json:"longest_wait"`
	SlowestKey  string        `json:"slowest_key"`
	WaitBegan   time.Duration `json:"wait_began"`
}

// String returns the results in one line.
func (c *ClassResult) String() string {
	var anomalies []string
	for _, kind := range keysByCount(c.Anomalies) {
		anomalies = append(anomalies, fmt.Sprintf("%d %s", c.Anomalies[kind], kind))
	}
	details := ""
	if c.Kind == storedKind {
		details = fmt.Sprintf(" %d shared calls, %d of them beside a running method; %d fences;", c.Shared, c.Overlapping, c.Fences)
	}
	if c.Lists != nil {
		details += fmt.Sprintf(" %v;", c.Lists)
	}
	if p := c.Parking; p != nil {
		details += fmt.Sprintf(" %v (during the random faults: %v);", &p.Total, &p.InFaults)
	}
	if s := c.Steps; s != nil {
		details += fmt.Sprintf(" %d steps, %d of them from an earlier attempt and %d interrupted; %d attempts stopped at a step;", s.Returned, s.FromEarlierAttempt, s.Interrupted, s.Stopped)
		if s.Inner.Returned > 0 {
			details += fmt.Sprintf(" inner steps: %v; yielding steps: %v;", s.Inner, s.Yielding)
		}
	}
	return fmt.Sprintf("%s (%s): %d calls of %d keys, %d of them failed or unanswered; %d timers;%s %d faults; anomalies: %s; longest wait %.1f s (key %s, from %.1f s).",
		c.Language, c.Kind, c.Calls, c.Keys, c.Uncertain, c.Timers, details, c.Faults, cmp.Or(strings.Join(anomalies, ", "), "none"),
		c.LongestWait.Seconds(), c.SlowestKey, c.WaitBegan.Seconds())
}

// judge stores the anomalies and the results of each language for the report, and returns the results as text. It
// returns an error if a method has never completed, because calls that all fail cause no anomalies.
func (r *classRun) judge(all []history.ListCall) (figures string, err error) {
	l := r.lab
	var lines []string
	for _, class := range r.languages {
		calls := slices.DeleteFunc(slices.Clone(all), func(c history.ListCall) bool { return c.Class != class })
		result := ClassResult{Language: class, Kind: r.kind.name, Calls: len(calls), Faults: countFaultsOf(class, l.history.History()), Anomalies: map[string]int{}}
		result.Parking = r.parking[class]
		violations := check.Lists(calls)
		if r.clients.isStored() {
			result.Lists, violations = countItems(calls), append(violations, check.ListItems(calls)...)
		}
		if class == goClassName {
			counts, ofSteps, unproven := r.judgeSteps()
			result.Steps, violations, err = counts, append(violations, ofSteps...), errors.Join(err, unproven)
		}
		for _, v := range violations {
			l.violations = append(l.violations, v)
			result.Anomalies[v.Invariant]++
		}
		for _, ofKey := range history.ByKey(calls) {
			result.Keys++
			result.countEvidence(ofKey)
			if began, wait := longestWait(ofKey); wait > result.LongestWait {
				result.LongestWait, result.SlowestKey, result.WaitBegan = wait, ofKey[0].Key, began
			}
		}
		hasCompleted, lastError := map[string]bool{}, map[string]string{}
		for _, c := range calls {
			switch {
			case c.OK:
				hasCompleted[c.Method] = true
			case c.Method == timerAppend: // no client waits for these two kinds
				if c.MustAppear {
					result.Timers++
				}
			case c.Method != childAppend:
				result.Uncertain++
				lastError[c.Method] = c.Error
			}
		}
		for _, method := range slices.Sorted(maps.Keys(lastError)) {
			if !hasCompleted[method] {
				err = errors.Join(err, fmt.Errorf("%s: no call of %s has completed: %s", class, method, lastError[method]))
			}
		}
		l.classResults = append(l.classResults, result)
		lines = append(lines, result.String())
	}
	if races := &r.clients.races; l.parksSoon() {
		l.violations = append(l.violations, races.violations...)
		lines = append(lines, fmt.Sprintf("operators: %d races of imports and %d of deletions; %d outdated reads refused; %d anomalies.",
			races.imports, races.deletions, r.parking.of(racedClass).Total.OutdatedReads, len(races.violations)))
	}
	return strings.Join(lines, "\n    "), err
}

// countEvidence adds the shared calls and the fences of one key. Only completed calls have such evidence.
func (c *ClassResult) countEvidence(ofKey []history.ListCall) {
	isKnown := map[int64]bool{0: true}
	for _, call := range ofKey {
		if len(call.Phases) > 0 {
			c.Shared++
		}
		if call.Running != 0 {
			c.Overlapping++
		}
		if !isKnown[call.Fence] {
			isKnown[call.Fence] = true
			c.Fences++
		}
	}
}

// markCallsInDrains sets MayOvertake for each call that a method has waited for while a worker of its class was draining.
func markCallsInDrains(calls []history.ListCall, h history.History) {
	began := map[string]time.Duration{} // by the ID of the fault
	for _, e := range h {
		switch {
		case e.Op != workersRestart && e.Op != workerDrain:
		case e.Kind == history.FaultBegin:
			began[e.Call] = e.Since
		case e.Kind == history.FaultEnd:
			for i, c := range calls {
				if c.Method == relayedAppend && strings.HasPrefix(e.Detail, c.Class+"-") && c.Began <= e.At && c.Ended >= began[e.Call] {
					calls[i].MayOvertake = true
				}
			}
		}
	}
}

// countFaultsOf returns the number of faults whose target contains a node, a worker of the language, or no worker.
func countFaultsOf(language string, h history.History) (n int) {
	for _, e := range h {
		hits := func(prefix string) bool { return strings.Contains(e.Detail, prefix+"-") }
		if e.Kind == history.FaultBegin && (hits(language) || hits("node") || !slices.ContainsFunc(Languages(), hits)) {
			n++
		}
	}
	return n
}

// longestWait returns the longest time in which a key had calls, and completed none. A wait continues after a failed
// call if a client makes another call after its usual pause.
func longestWait(ofKey []history.ListCall) (began, longest time.Duration) {
	calls := slices.SortedFunc(slices.Values(ofKey), func(a, b history.ListCall) int { return cmp.Compare(a.Began, b.Began) })
	for i, first := range calls {
		until, completed := first.Ended, time.Duration(math.MaxInt64)
		for _, c := range calls[i:] {
			if c.Began <= until+2*maxClientPause {
				until = max(until, c.Ended)
			}
		}
		for _, c := range calls {
			if c.OK && c.Ended >= first.Began {
				completed = min(completed, c.Ended)
			}
		}
		if wait := min(until, completed) - first.Began; wait > longest {
			began, longest = first.Began, wait
		}
	}
	return began, longest
}

// writeLines writes each record as a line of JSON.
func writeLines[T any](file string, records []T) error {
	var lines strings.Builder
	encoder := json.NewEncoder(&lines)
	for _, record := range records {
		if err := encoder.Encode(record); err != nil {
			return fmt.Errorf("write %s: %w", file, err)
		}
	}
	return writeFile(file, lines.String())
}
