package lab

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/check"
	"github.com/limpet-dev/limpet/faults/history"
)

const (
	// runsEndTimeout limits how long the lab waits for all runs to end. It is longer than all timeouts of a task that
	// starts after the last fault, one after the other.
	runsEndTimeout = scheduleTimeout + executionTimeout + 105*time.Second
	// unchangedTimeout limits how long the lab waits for runs to end while the state doesn't change. It is longer than
	// the sum of all timeouts, because a timeout may change neither the sequence number nor the number of live runs.
	unchangedTimeout = deliveryTimeout + executionTimeout + scheduleTimeout + 15*time.Second
	// allResultsTimeout limits how long the lab waits for clients to receive their results after all runs have ended.
	allResultsTimeout = 45 * time.Second
)

// checkHistory waits until all runs have ended, and stops all processes. Then it collects all records in one history,
// and calls the checkers. The parameter broken is the error of the scenario.
func (l *Lab) checkHistory(ctx context.Context, s Scenario, broken error) (*Report, error) {
	ended := l.awaitEndOfRuns(ctx)
	if ended != nil {
		l.logf("%v", ended)
	}
	_ = waitUntil(ctx, allResultsTimeout, "the results of all runs", func() bool { return l.loadClients.waiting.Load() == 0 })
	rest := l.history.Since(time.Now())
	seq, equal := l.awaitSameState(ctx)
	late := l.lateness()
	for _, c := range l.workerProcesses {
		l.stopWorkerProcess(c, syscall.SIGKILL)
	}
	for _, n := range l.nodes {
		n.kill()
	}
	bodies := l.recordedTasks.addTo(l.history)
	l.readNodeLogs()
	log, hashes, torn := readJournals(l.journalDir())
	r := newReplayer(l.history)
	r.finalSeq = seq
	r.indexRecords(l.history.History(), hashes)
	if err := r.replayLog(log); err != nil {
		return nil, err
	}
	if r.latestHash != "" {
		l.history.Add(history.Event{Kind: history.Hash, Node: replayNodeName, Seq: seq, Hash: r.matchingHash(equal)})
	}
	r.appliedAt = l.history.Start().Add(rest)
	l.history.AddAt(r.appliedAt, history.Event{Kind: history.TestEnded})
	kept, open := r.recordFinalState()
	h := l.history.History()
	h.Sort()
	addRunIDs(h, r.calls)
	report := l.newReport(s, h, check.Run(h))
	report.StartedTasks, report.KeptRuns, report.UnfinishedRuns, report.Entries, report.Late = bodies, kept, open, len(log), late
	var after error
	if s.checkEvents != nil {
		after = s.checkEvents(h)
	}
	for _, e := range []error{broken, torn, after, unexpectedExits(h)} {
		if e != nil {
			report.Errors = append(report.Errors, e.Error())
		}
	}
	return report, l.writeReport(report, h)
}

// addRunIDs adds the id of the run to the events of each trigger that started a run, even if the client received no
// answer. The map calls contains the ids of the runs by call.
func addRunIDs(h history.History, calls map[string]string) {
	for i, e := range h {
		if e.Op == history.OpTrigger && e.Run == "" && calls[e.Call] != "" {
			h[i].Run = calls[e.Call]
		}
	}
}

// unexpectedExits returns an error for each node that exited by itself, without a fault of its disk.
func unexpectedExits(h history.History) (err error) {
	for _, e := range h {
		if e.Kind != history.NodeStop || exitReason(h, e) != unexpectedExit {
			continue
		}
		err = errors.Join(err, fmt.Errorf("%s ended by itself at %v: %s", e.Node, e.At, e.Detail))
	}
	return err
}

// wasStoppedByLab reports whether the node ended because the lab stopped it. After SIGTERM, exit code 1 is also
// accepted, because a node may not be able to close everything in time.
func wasStoppedByLab(stop history.Event) bool {
	switch stop.Cause {
	case syscall.SIGKILL.String():
		return true
	case syscall.SIGTERM.String():
		return stop.Detail == describeExit(0) || stop.Detail == describeExit(failureExitCode)
	}
	return false
}

// unexpectedExit is the result of exitReason if a node exited by itself, without a fault of its disk.
const unexpectedExit = "by itself"

// exitReason returns a text that says why a node ended.
func exitReason(h history.History, stop history.Event) string {
	switch {
	case wasStoppedByLab(stop):
		return "stopped by the lab"
	case stop.Detail == describeExit(diskExitCode) && hadDiskFault(h, stop):
		return "because of its disk"
	}
	return unexpectedExit
}

// hadDiskFault reports whether the disk of a node had a fault when the node stopped, or shortly before, because a node
// needs some time to stop.
func hadDiskFault(h history.History, stop history.Event) bool {
	const toStop = 15 * time.Second
	fault := false
	for _, e := range h {
		if e.Detail != stop.Node || !slices.Contains([]string{diskStalls, diskFails, diskIsSlow, diskFull}, e.Op) {
			continue
		}
		switch {
		case e.Kind == history.FaultBegin && e.Since <= stop.At:
			fault = true
		case e.Kind == history.FaultEnd && e.At+toStop < stop.At:
			fault = false
		}
	}
	return fault
}

// awaitEndOfRuns waits until all runs have ended. It returns an error if this takes too long, or if the state doesn't
// change any more.
func (l *Lab) awaitEndOfRuns(ctx context.Context) error {
	live, seq, moved := int64(-1), uint64(0), time.Now()
	stuck := false
	err := waitUntil(ctx, runsEndTimeout, "all runs to end", func() bool {
		one, cancel := context.WithTimeout(l.asAdmin(ctx), 3*time.Second)
		defer cancel()
		st, err := l.nodes[0].admin().GetClusterStatus(one, &limpetv1.GetClusterStatusRequest{WithoutHashes: true})
		if err != nil {
			return false
		}
		newest := uint64(0)
		for _, n := range st.GetNodes() {
			newest = max(newest, n.GetSeq())
		}
		if live != st.GetLiveRuns() || seq != newest {
			live, seq, moved = st.GetLiveRuns(), newest, time.Now()
		}
		time.Sleep(pollInterval)
		stuck = time.Since(moved) > unchangedTimeout
		isIdle := live == 0 && st.GetLeader() != ""
		return stuck || isIdle
	})
	switch {
	case err != nil:
		return fmt.Errorf("%w; %d are live", err, live)
	case stuck:
		return fmt.Errorf("the state has not changed for %s, and %d runs are live", unchangedTimeout, live)
	}
	return nil
}

// awaitSameState waits up to 30 seconds until all nodes have the same state. It adds the hashes of the nodes' states to
// the history. It returns these hashes, and the sequence number of the state.
func (l *Lab) awaitSameState(ctx context.Context) (seq uint64, hashes []string) {
	const patience = 30 * time.Second
	var nodes []*limpetv1.NodeInfo
	err := waitUntil(ctx, patience, "all nodes to be at one point of the log", func() bool {
		st := &limpetv1.GetClusterStatusResponse{}
		if l.callAnyNode(ctx, 3*time.Second, func(ctx context.Context, a limpetv1.AdminClient) (err error) {
			st, err = a.GetClusterStatus(ctx, &limpetv1.GetClusterStatusRequest{})
			return err
		}) != nil {
			return false
		}
		nodes = st.GetNodes()
		same := len(nodes) == len(l.nodes)
		for _, n := range nodes {
			same = same && n.GetError() == "" && n.GetSeq() == nodes[0].GetSeq() && n.GetStateHash() == nodes[0].GetStateHash()
		}
		time.Sleep(pollInterval)
		return same
	})
	if err != nil {
		l.logf("%v", err)
	}
	for _, n := range nodes {
		if n.GetStateHash() == "" {
			l.logf("%s does not answer at the end: %s", n.GetName(), cmp.Or(n.GetError(), "its hash came too late"))
			continue
		}
		seq = n.GetSeq()
		hashes = append(hashes, n.GetStateHash())
		l.history.Add(history.Event{Kind: history.Hash, Node: n.GetName(), Seq: n.GetSeq(), Hash: n.GetStateHash()})
	}
	return seq, hashes
}

// readNodeLogs reads from the logs of the nodes when they started and ended their duties as the leader, and adds these
// events to the history.
func (l *Lab) readNodeLogs() {
	for _, n := range l.nodes {
		f, err := os.Open(filepath.Join(l.dir, n.name+".log"))
		if err != nil {
			continue
		}
		lines := bufio.NewScanner(f)
		lines.Buffer(nil, 1<<20)
		for lines.Scan() {
			if !strings.Contains(lines.Text(), `"lead`) {
				continue
			}
			var line struct {
				At   string `json:"@timestamp"`
				Text string `json:"@message"`
				Term uint64 `json:"term"`
			}
			if json.Unmarshal(lines.Bytes(), &line) != nil {
				continue
			}
			at, err := time.Parse("2006-01-02T15:04:05.000000Z07:00", line.At)
			if err != nil {
				continue
			}
			switch line.Text {
			case "leading":
				l.history.AddAt(at, history.Event{Kind: history.Leader, Node: n.name, Term: line.Term})
			case "leader duties ended":
				l.history.AddAt(at, history.Event{Kind: leaderDutiesEnded, Node: n.name})
			}
		}
		_ = f.Close()
	}
}

// leaderDutiesEnded records that a node stopped its duties as the leader. Only the timeline uses it.
const leaderDutiesEnded history.Kind = "node.deposed"
