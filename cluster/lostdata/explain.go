package lostdata

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// abstainerTimeout is how long another node counts as abstaining after its latest report.
const abstainerTimeout = 3 * reportInterval

// recoveryAdvice tells the operator what to do if so many voters abstain that the others can't elect a leader.
const recoveryAdvice = "mount or put back the lost data, and restart these nodes; if it is lost for good, " +
	"stop all nodes and run `limpet recover` on the complete data directories"

// OtherAbstains reports whether another node has recently reported that it abstains.
func (v *Voter) OtherAbstains(name string) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	at, ok := v.abstainers[name]
	return ok && time.Since(at) < abstainerTimeout
}

// FormationObstacle returns why this node must not take part in forming a new cluster now, or "". A node that has just
// started waits until a leader or a candidate would usually have called it, because a running cluster may have it in its
// configuration.
func (v *Voter) FormationObstacle() string {
	v.mu.Lock()
	defer v.mu.Unlock()
	switch {
	case v.hasRecentCaller():
		return fmt.Sprintf("node %q counts this node as a member of its cluster: waiting for the data of that cluster", v.caller.name)
	case time.Since(v.startedAt) < 2*v.cfg.Election:
		return "looking for a running cluster"
	}
	return ""
}

// Explain returns why this node abstains, and the next step for the operator. why is "" if the node doesn't abstain, or
// if nothing shows that it has belonged to a cluster.
func (v *Voter) Explain(hasLeader bool) (why, next string) {
	const wait = "wait until this node has caught up; `limpet cluster status` shows its progress"
	if !v.Abstains() {
		return "", wait
	}
	at := v.host.Position()
	v.mu.Lock()
	defer v.mu.Unlock()
	if c := v.confirmation; c != nil && hasLeader {
		return fmt.Sprintf("this node is copying the data of the cluster, and has %d of %d log entries", min(at.Applied, c.index), c.index), wait
	}
	voters, incomplete, silent := v.groupVoters()
	switch {
	case v.oldCopy != "":
		why = v.describeOldCopy()
	case v.cfg.LostFiles != "":
		why = v.cfg.LostFiles
	case at.Last > 0:
		why = "this node has only a part of the data of its cluster"
	case len(voters) > 0:
		why = "this node is a member of a cluster, but its data directory is empty"
	default:
		return "", wait
	}
	why += "; it does not vote until a leader has brought it up to date"
	switch {
	case len(voters) == 0 && at.Last > 0:
		return why + "; no node with complete data answers",
			"start the other nodes; if none of them has its data, stop all nodes and run `limpet recover` on this data directory"
	case len(voters) == 0:
		return why + "; no node with complete data answers",
			"start the other nodes; if none of them has its data, start all nodes with empty data directories and run `limpet snapshot restore`"
	case !canElect(len(voters), len(incomplete)):
		return fmt.Sprintf("%s; no leader can be elected, because %s", why, describeIncomplete(incomplete, len(voters))), recoveryAdvice
	case !canElect(len(voters), len(incomplete)+len(silent)):
		names := strings.Join(silent, ", ")
		return fmt.Sprintf("%s; waiting for %s, which may have confirmed runs that the other nodes lack", why, names),
			fmt.Sprintf("start %s; if that is impossible, stop all nodes and run `limpet recover` on the complete data directories", names)
	}
	return why, "wait until the other nodes have elected a leader"
}

// groupVoters returns the voters of this node's cluster, according to the node with complete data and the newest term.
// It also returns the voters that abstain, including this node, and the voters that don't answer. The caller must hold mu.
func (v *Voter) groupVoters() (voters, incomplete, silent []string) {
	newest := uint64(firstTerm)
	for _, name := range slices.Sorted(maps.Keys(v.peers)) {
		if a := v.peers[name].answer; a.GetTerm() > newest && !a.GetAbstains() && slices.Contains(a.GetVoters(), v.cfg.Name) {
			newest, voters = a.GetTerm(), slices.Sorted(slices.Values(a.GetVoters()))
		}
	}
	for _, name := range voters {
		switch p := v.peers[name]; {
		case name == v.cfg.Name:
			incomplete = append(incomplete, name)
		case p == nil || p.answer == nil:
			silent = append(silent, name)
		case p.answer.GetAbstains():
			incomplete = append(incomplete, name)
		}
	}
	return voters, incomplete, silent
}

// ExplainNoLeader returns the part that abstaining voters play in the lack of a leader, and the next step for the
// operator. why is "" if no voter abstains. next is "" if the other voters are enough to elect a leader.
func (v *Voter) ExplainNoLeader(voters []string) (why, next string) {
	incomplete := slices.DeleteFunc(slices.Sorted(slices.Values(voters)), func(name string) bool { return !v.OtherAbstains(name) })
	if len(incomplete) == 0 {
		return "", ""
	}
	if !canElect(len(voters), len(incomplete)) {
		next = recoveryAdvice
	}
	return describeIncomplete(incomplete, len(voters)), next
}

// canElect reports whether the voters are still a majority without the absent ones.
func canElect(voters, absent int) bool { return voters-absent > voters/2 }

func describeIncomplete(names []string, voters int) string {
	return fmt.Sprintf("%d of %d nodes have incomplete data and can't vote: %s", len(names), voters, strings.Join(names, ", "))
}

// Warning returns a lasting warning if this process took part in an election with an old copy of its data, or "". The
// text follows the name of the node.
func (v *Voter) Warning() string {
	v.mu.Lock()
	defer v.mu.Unlock()
	if !v.votedAsCopy {
		return ""
	}
	return "voted with an old copy of its data directory, so confirmed runs may be lost; check them, then restart the node to clear this warning"
}

// describeOldCopy returns how this node knows that its data is an old copy. The caller must hold mu.
func (v *Voter) describeOldCopy() string {
	return fmt.Sprintf("the data directory is an old copy, because node %q remembers later data of this node", v.oldCopy)
}
