package lostdata

import (
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

const (
	// urgentInterval is the time between two reports to a node whose answer this node waits for, and reportInterval the
	// time between all others. A node that doesn't abstain sends a report only if it has made progress.
	urgentInterval = 100 * time.Millisecond
	reportInterval = time.Second
	// urgentDuration limits how long after its start a node sends reports at urgentInterval.
	urgentDuration = 30 * time.Second
	// reportTimeout limits the wait for an answer, which can include the commit of a barrier.
	reportTimeout = 5 * time.Second
	// markSaveInterval is how often a node writes the progress of other nodes to its disk. It writes their starts at once.
	markSaveInterval = 5 * time.Second
)

// peerState contains the latest exchange with another node.
type peerState struct {
	isAsking  bool
	askedAt   time.Time
	delivered *limpetv1.ProgressReport // the latest report that the node has answered
	answer    *limpetv1.ProgressAnswer // nil if the latest report got no answer
}

// Run sends reports to the other nodes, stores the record, and ends the abstention when this node has caught up. It
// returns when ctx ends.
func (v *Voter) Run(ctx context.Context) {
	var requests sync.WaitGroup
	defer requests.Wait()
	if !v.Abstains() {
		v.host.DataComplete()
	}
	// A ticker stays in step with the other tickers of the node, so an idle process wakes up once for all of them.
	tick := time.NewTicker(urgentInterval)
	defer tick.Stop()
	savedAt, logged := time.Now(), ""
	for {
		v.finishCatchingUp()
		logged = v.logReason(logged)
		v.mu.Lock()
		areMarksDue := v.hasNewMarks && time.Since(savedAt) >= markSaveInterval
		isDue := v.isUnsaved || areMarksDue
		v.mu.Unlock()
		var err error
		if isDue {
			err, savedAt = v.save(nil), time.Now()
		}
		if err == nil { // other nodes must not learn of a start that this node could forget
			for name, addr := range v.takeDuePeers() {
				requests.Go(func() { v.sendReport(ctx, name, addr) })
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// logReason logs why this node waits for a confirmation, if the reason differs from logged. The caller must pass the result
// to the next call.
func (v *Voter) logReason(logged string) string {
	v.mu.Lock()
	isWaiting := v.record.Abstains && v.confirmation == nil && time.Since(v.startedAt) >= reportInterval // by then, running nodes have answered
	v.mu.Unlock()
	if !isWaiting {
		return logged
	}
	why, next := v.Explain(false)
	if why != "" && why != logged {
		v.cfg.Log.Warn(why, "next_step", next)
	}
	return why
}

// takeDuePeers returns the addresses of the nodes that should get a report now, by name, and marks their requests as
// running. It forgets all nodes that this node no longer reports to.
func (v *Voter) takeDuePeers() map[string]string {
	addrs := map[string]string{}
	for _, s := range v.host.Servers() {
		addrs[string(s.ID)] = string(s.Address)
	}
	commit := v.host.Position().Commit
	var members map[string]string
	if v.Abstains() { // the configuration is missing or outdated
		members = v.host.Members()
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.record.Abstains && v.hasRecentCaller() {
		addrs[v.caller.name] = v.caller.addr
	}
	maps.Copy(addrs, members)
	delete(addrs, v.cfg.Name)
	maps.DeleteFunc(v.peers, func(name string, p *peerState) bool { return addrs[name] == "" && !p.isAsking })
	maps.DeleteFunc(v.uncompared, func(name string, _ bool) bool { return addrs[name] == "" })
	maps.DeleteFunc(addrs, func(name, _ string) bool {
		if v.peers[name] == nil {
			v.peers[name] = &peerState{}
		}
		p := v.peers[name]
		if !v.isReportDue(name, p, commit) {
			return true
		}
		p.isAsking, p.askedAt = true, time.Now()
		return false
	})
	return addrs
}

// isReportDue reports whether a node should get a report now. The caller must hold mu.
func (v *Voter) isReportDue(name string, p *peerState, commit uint64) bool {
	needsConfirmation := v.record.Abstains && v.confirmation == nil
	isWaiting := needsConfirmation || v.uncompared[name]
	switch {
	case p.isAsking:
		return false
	case isWaiting && time.Since(v.startedAt) < urgentDuration:
		return true
	case isWaiting && v.hasRecentCaller() && v.caller.name == name:
		return true
	case p.delivered.GetAbstains() && !v.record.Abstains && p.answer != nil:
		return true
	}
	hasNews := isWaiting || v.record.Abstains || p.delivered == nil || p.delivered.GetAbstains() || p.delivered.GetCommit() < commit
	return hasNews && time.Since(p.askedAt) >= reportInterval
}

// hasRecentCaller reports whether this node has recently refused a message of Raft. The caller must hold mu.
func (v *Voter) hasRecentCaller() bool {
	return v.caller.name != "" && time.Since(v.caller.at) < callerTimeout
}

// sendReport reports this node's progress to another node, and acts on the answer.
func (v *Voter) sendReport(ctx context.Context, name, addr string) {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	report := v.newReport()
	answer := v.ask(ctx, name, addr, report)
	switch {
	case v.recordAnswer(name, report, answer):
		v.updateCandidacy()
	case !report.GetNeedsConfirmation() || !v.Abstains():
	case answer.GetConfirmedIndex() > 0:
		if err := v.acceptConfirmation(name, confirmation{answer.GetTerm(), answer.GetConfirmedIndex()}); err != nil {
			v.cfg.Log.Warn("failed to store that this node is catching up, retrying", "error", err)
		}
	case v.isInNewCluster(answer) && v.cfg.LostFiles == "" && v.host.Position().Last == 0:
		v.startVoting(0, "this node takes part in the first election of a new cluster")
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.peers[name].isAsking = false
}

func (v *Voter) newReport() *limpetv1.ProgressReport {
	r := &limpetv1.ProgressReport{
		ClusterId: v.host.ClusterID(), PeerAddr: v.host.PeerAddr(), Incarnation: v.cfg.Incarnation, Commit: v.host.Position().Commit,
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	r.CaughtUpAt, r.Starts, r.StartIndex = v.record.CaughtUpAt, v.record.Starts, v.startIndex
	r.Abstains, r.NeedsConfirmation, r.Confirmed = v.record.Abstains, v.record.Abstains && v.confirmation == nil, v.isConfirmed
	return r
}

// ask sends a report to a node. It returns nil if the node doesn't answer.
func (v *Voter) ask(ctx context.Context, name, addr string, r *limpetv1.ProgressReport) *limpetv1.ProgressAnswer {
	f, _, err := v.host.Ask(ctx, name, addr, &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_ProgressReport{ProgressReport: r}})
	if err != nil {
		return nil
	}
	return f.GetProgressAnswer()
}

// recordAnswer stores the answer of a node, which is nil if the node didn't answer. It reports whether this node has
// begun to abstain because of the answer.
func (v *Voter) recordAnswer(name string, sent *limpetv1.ProgressReport, a *limpetv1.ProgressAnswer) (began bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	p := v.peers[name]
	if p.answer = a; a == nil {
		return false
	}
	p.delivered = sent
	if !sent.GetAbstains() {
		delete(v.uncompared, name)
	}
	if !a.GetRemembersMore() || v.record.Abstains || v.isConfirmed {
		return false
	}
	v.oldCopy, v.votedAsCopy = name, v.hasVoted
	v.beginAbstention()
	v.cfg.Log.Error(v.describeOldCopy(), "has_voted", v.hasVoted)
	return true
}

// isInNewCluster reports whether an answer shows that this node is a voter of a cluster that never had a leader.
func (v *Voter) isInNewCluster(a *limpetv1.ProgressAnswer) bool {
	return a.GetTerm() == firstTerm && !a.GetAbstains() && slices.Contains(a.GetVoters(), v.cfg.Name)
}

// isSameCluster reports whether two nodes can belong to one cluster. A node that doesn't know its cluster has the id "".
func isSameCluster(a, b string) bool { return a == "" || b == "" || a == b }

// Answer stores the report of the node from, and returns the answer. On a leader, it waits for the commit of a barrier
// if the node needs a confirmation.
func (v *Voter) Answer(ctx context.Context, from string, r *limpetv1.ProgressReport) *limpetv1.ProgressAnswer {
	if !isSameCluster(r.GetClusterId(), v.host.ClusterID()) {
		return &limpetv1.ProgressAnswer{}
	}
	at := v.host.Position()
	a := &limpetv1.ProgressAnswer{Term: at.Term, Abstains: v.Abstains()}
	servers := map[string]string{}
	for _, s := range v.host.Servers() {
		servers[string(s.ID)] = string(s.Address)
		if s.Suffrage == raft.Voter {
			a.Voters = append(a.Voters, string(s.ID))
		}
	}
	if servers[from] == "" {
		return a
	}
	a.RemembersMore = v.recordReport(from, r, servers)
	// A second process with the same name at another address gets no confirmation. The first one could acknowledge the
	// barrier and later entries, which the second one would never have to copy.
	if r.GetNeedsConfirmation() && at.IsLeader && servers[from] == r.GetPeerAddr() {
		ctx, cancel := context.WithTimeout(ctx, reportTimeout)
		defer cancel()
		if term, index, err := v.host.CommitBarrier(ctx); err == nil {
			a.Term, a.ConfirmedIndex = term, index
		}
	}
	return a
}

// recordReport stores the progress of one of the servers. It returns true, and keeps the earlier progress, if the server
// has started with less data than it had reported before.
func (v *Voter) recordReport(from string, r *limpetv1.ProgressReport, servers map[string]string) (remembersMore bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.commits[from] = r.GetCommit()
	if r.GetAbstains() {
		v.abstainers[from] = time.Now()
		return false
	}
	delete(v.abstainers, from)
	before := v.record.Marks[from]
	if before.isAheadOf(r) {
		v.cfg.Log.Warn("another node has started with an old copy of its data directory", "node", from)
		return true
	}
	after := before.updated(r)
	maps.DeleteFunc(v.record.Marks, func(name string, _ mark) bool { return servers[name] == "" })
	v.record.Marks[from] = after
	v.hasNewMarks = v.hasNewMarks || after != before
	v.isUnsaved = v.isUnsaved || after.Incarnation != before.Incarnation || after.CaughtUpAt != before.CaughtUpAt
	return false
}

// SlowestMember returns the lowest commit index that the other servers have reported. It is 0 if a server has never sent
// a report, and the highest possible index if there is no other server.
func (v *Voter) SlowestMember() uint64 {
	servers := v.host.Servers()
	v.mu.Lock()
	defer v.mu.Unlock()
	slowest := uint64(math.MaxUint64)
	for _, s := range servers {
		if name := string(s.ID); name != v.cfg.Name {
			commit, isKnown := v.commits[name]
			if !isKnown {
				commit = v.record.Marks[name].Commit
			}
			slowest = min(slowest, commit)
		}
	}
	return slowest
}
