package lab

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/faults/check"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/internal/dev/chart"
)

// Report is the result of a run of the lab.
type Report struct {
	Scenario string        `json:"scenario"`
	About    string        `json:"about"`
	Seed     uint64        `json:"seed"`
	Began    time.Time     `json:"began"`
	Took     time.Duration `json:"took"`
	Healed   time.Duration `json:"healed"`
	Version  string        `json:"version,omitempty"`
	Nodes    int           `json:"nodes"`
	Workers  int           `json:"workers"`
	Clients  int           `json:"clients"`
	// HasNamespaces is true if every host had its own network namespace. Otherwise, LeftOut contains the types of faults
	// that the lab could not inject.
	HasNamespaces bool     `json:"wired"`
	LeftOut       []string `json:"left_out,omitempty"`

	// Started is the number of runs in the history. Finished counts how often a run has finished, which can be more than
	// once if it is replayed. KeptRuns is the number of runs in the final state, and UnfinishedRuns is how many of them
	// have not ended.
	Started        int            `json:"started"`
	Finished       int            `json:"finished"`
	KeptRuns       int            `json:"kept"`
	UnfinishedRuns int            `json:"open"`
	Finals         map[string]int `json:"finals"`
	// Calls counts the calls of clients by operation and outcome. StartedTasks is the number of tasks that workers have
	// started.
	Calls        map[string]int `json:"calls"`
	StartedTasks int            `json:"bodies"`
	State        map[string]int `json:"state"`
	Entries      int            `json:"entries"`
	Terms        int            `json:"terms"`
	Faults       map[string]int `json:"faults"`
	TotalFaults  int            `json:"faults_total"`
	Packets      [2]uint64      `json:"packets_passed_and_dropped"`

	Late Lateness `json:"late"`

	// Figures contains the delays of a measured scenario.
	Figures string `json:"figures,omitempty"`
	// Classes contains the results of the scenario "classes" for each language.
	Classes []ClassResult `json:"classes,omitempty"`
	// Ports contains the results of the scenario "ports".
	Ports *PortResult `json:"ports,omitempty"`

	Violations []check.Violation `json:"violations"`
	// Errors contains errors of the scenario and of the lab.
	Errors []string `json:"broken,omitempty"`

	timeline chart.Chart
}

// OK reports whether there are no violations and no errors.
func (r *Report) OK() bool { return len(r.Violations) == 0 && len(r.Errors) == 0 }

// newReport creates a report from the history. It contains the numbers of events, and the timeline.
func (l *Lab) newReport(s Scenario, h history.History, violations []check.Violation) *Report {
	r := &Report{
		Scenario: s.Name, About: s.About, Seed: l.cfg.Seed, Began: l.history.Start(), Nodes: len(l.nodes), Workers: l.cfg.Workers, Clients: l.cfg.Clients,
		HasNamespaces: l.links != nil, LeftOut: l.leftOut, Finals: map[string]int{}, Calls: map[string]int{}, State: map[string]int{},
		Faults: faultCounts(h), Violations: violations,
	}
	if measuresWithoutClients := s.measure != nil && s.Name != classesScenario && s.Name != portsScenario; s.withoutClients || measuresWithoutClients {
		r.Clients = 0
	}
	if r.Violations == nil {
		r.Violations = []check.Violation{}
	}
	if l.links != nil {
		r.Packets = [2]uint64{l.links.passed.Load(), l.links.dropped.Load()}
	}
	for _, n := range r.Faults {
		r.TotalFaults += n
	}
	r.count(h)
	r.timeline = newTimeline(l, h, violations)
	return r
}

func (r *Report) count(h history.History) {
	terms := map[uint64]bool{}
	seen := map[string]bool{}
	for _, e := range h {
		first, second, _ := strings.Cut(string(e.Kind), ".")
		switch {
		case e.Kind == history.FaultsEnded:
			r.Healed = e.At
		case e.Kind == history.TestEnded:
			r.Took = e.At
		case e.Kind == history.Leader:
			terms[e.Term] = true
		case e.Kind == history.RunFinal:
			r.Finals[e.Detail]++
			r.Finished++
		case e.Kind == history.InFinalState:
		case first == "client" && e.Op != "":
			r.Calls[e.Op+" "+second]++
		case first == "client":
			r.Calls["result "+second]++
		case first == "state":
			r.State[second+eventCategory(e)]++
		case first == "worker":
			r.State["worker "+second]++
		}
		isFinalRun := e.Kind == history.InFinalState && e.Run != ""
		if (e.Kind == history.Assigned || isFinalRun) && !seen[e.Run] {
			seen[e.Run] = true
			r.Started++
		}
	}
	r.Terms = len(terms)
}

// eventCategory returns a text by which the report distinguishes events of the same kind, for example the status of a lease.
// The report counts events with different texts separately.
func eventCategory(e history.Event) string {
	switch e.Kind {
	case history.Lease:
		return " " + e.Status
	case history.Pinned:
		return ": " + e.Cause
	case history.Assigned:
		return ": " + e.Cause
	case history.DeadlineExpired:
		return ": " + e.Cause
	}
	return ""
}

// writeReport writes the report as JSON and HTML files, and the history as a file with a line for each event.
func (l *Lab) writeReport(r *Report, h history.History) error {
	out := l.cfg.Out
	if out == "" {
		out = filepath.Join(l.dir, "report")
	}
	raw, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return fmt.Errorf("report: %w", err)
	}
	f, err := os.Create(filepath.Join(l.dir, "history.jsonl"))
	if err != nil {
		return fmt.Errorf("history: %w", err)
	}
	defer func() { _ = f.Close() }()
	if err := history.Write(f, h); err != nil {
		return err
	}
	if err := os.WriteFile(out+".json", append(raw, '\n'), 0o600); err != nil {
		return fmt.Errorf("report: %w", err)
	}
	if err := os.WriteFile(out+".html", htmlPage(r), 0o600); err != nil {
		return fmt.Errorf("report: %w", err)
	}
	l.logf("%s", r)
	l.logf("report: %s.html", out)
	return nil
}

// String returns a summary of the report with the first violations.
func (r *Report) String() string {
	verdict := "KEPT"
	if !r.OK() {
		verdict = "BROKEN"
	}
	var b strings.Builder
	fmt.Fprintf(&b, "%s, seed %d: %s", r.Scenario, r.Seed, verdict)
	if r.Entries > 0 { // measured scenarios don't count entries
		fmt.Fprintf(&b, ": %d violations. %d runs started, %d finished, %d tasks started, %d faults, %d terms, %s",
			len(r.Violations), r.Started, r.Finished, r.StartedTasks, r.TotalFaults, r.Terms, r.Took.Round(time.Second))
	}
	if r.Figures != "" {
		fmt.Fprintf(&b, "\n    %s", r.Figures)
	}
	const most = 10
	for i, v := range r.Violations {
		if i == most {
			fmt.Fprintf(&b, "\n    and %d more", len(r.Violations)-most)
			break
		}
		fmt.Fprintf(&b, "\n    %s", v)
	}
	for _, text := range r.Errors {
		fmt.Fprintf(&b, "\n    %s", text)
	}
	if text := r.Late.String(); text != "" {
		fmt.Fprintf(&b, "\n    %s", text)
	}
	return b.String()
}
