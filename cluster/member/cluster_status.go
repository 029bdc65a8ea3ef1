package member

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// statusTimeout limits how long Status tries to get all nodes' hashes at the same log position.
const statusTimeout = 500 * time.Millisecond

// OwnStatus returns the status of this node.
type OwnStatus func(context.Context, *limpetv1.NodeStatusRequest) *limpetv1.NodeStatusAnswer

// Status requests the status of every known node. For up to statusTimeout, it retries until the state hashes of all
// nodes are from the same log position, so that they can be compared. If another node doesn't compute its hash in time,
// its status has no hash. Status always waits for the hash of this node.
func (n *Nodes) Status(ctx context.Context, own OwnStatus) []clusterapi.NodeStatus {
	list := n.knownNodes()
	withoutHashes := make(chan []nodeAnswer, 1)
	go func() { withoutHashes <- n.askAllStatuses(ctx, list, &limpetv1.NodeStatusRequest{}, own) }()
	answers := n.askForHashes(ctx, list, own)
	for i, quick := range <-withoutHashes {
		if errors.Is(answers[i].err, context.DeadlineExceeded) {
			answers[i] = quick
		}
	}
	return n.fillStatuses(list, answers)
}

// askForHashes requests the status of the listed nodes with their hashes, until all answers are from the same log
// position or statusTimeout has passed.
func (n *Nodes) askForHashes(ctx context.Context, list []clusterapi.NodeStatus, own OwnStatus) []nodeAnswer {
	end := time.Now().Add(statusTimeout)
	var until state.Instant
	for {
		answers := n.askAllStatuses(ctx, list, &limpetv1.NodeStatusRequest{WaitInstant: int64(until), WithHash: true}, own)
		equal, newest := haveSameInstant(answers)
		if equal || !time.Now().Before(end) || ctx.Err() != nil {
			return answers
		}
		until = newest
	}
}

// QuickStatus requests the status of every known node once. It requests no state hashes, because computing them is
// expensive for a large state.
func (n *Nodes) QuickStatus(ctx context.Context, own OwnStatus) []clusterapi.NodeStatus {
	list := n.knownNodes()
	return n.fillStatuses(list, n.askAllStatuses(ctx, list, &limpetv1.NodeStatusRequest{}, own))
}

// CountWatchers adds up the watchers of a key at all known nodes. isIncomplete is true if a node doesn't answer, or is too
// old to count them.
func (n *Nodes) CountWatchers(ctx context.Context, key state.KeyID, own OwnStatus) (watchers int64, isIncomplete bool) {
	for _, a := range n.askAllStatuses(ctx, n.knownNodes(), &limpetv1.NodeStatusRequest{WatchedKey: string(key)}, own) {
		if a.status == nil || a.status.Watchers == nil {
			isIncomplete = true
		}
		watchers += a.status.GetWatchers()
	}
	return watchers, isIncomplete
}

func (n *Nodes) fillStatuses(list []clusterapi.NodeStatus, answers []nodeAnswer) []clusterapi.NodeStatus {
	servers := n.Servers()
	health := serverHealthByName(answers)
	for i := range list {
		fillStatus(&list[i], answers[i])
		if h := health[string(list[i].Name)]; h != nil {
			list[i].Healthy, list[i].Health = describeHealth(h, list[i].Voter, hasQuorumWithNewVoter(list, health))
		}
		switch s, status := &list[i], answers[i].status; {
		case s.Error != "" || !IsServer(string(s.Name), servers):
		case !s.Voter:
			s.State = "joining"
		case status.GetAbstains():
			s.State, s.Healthy, s.Health = clusterapi.StateAbstaining, false, "has incomplete data, and can't vote until a leader has brought it up to date"
		case status.GetDataWarning() != "":
			s.Healthy, s.Health = false, status.GetDataWarning()
		case s.Storage.GetHasWrongValues():
			s.Healthy, s.Health = false, "has damaged stored state"
		}
		if s := &list[i]; s.Storage.GetExpectedBytes() > 0 {
			s.Health = fmt.Sprintf("is receiving stored state: %s of %s",
				clusterapi.Size(uint64(s.Storage.GetReceivedBytes())), clusterapi.Size(uint64(s.Storage.GetExpectedBytes())))
		}
	}
	return list
}

// knownNodes returns the nodes from Raft's configuration and from gossip, sorted by name. It leaves out removed nodes,
// which gossip never forgets.
func (n *Nodes) knownNodes() []clusterapi.NodeStatus {
	byName, servers := map[string]*clusterapi.NodeStatus{}, n.Servers()
	for _, s := range servers {
		byName[string(s.ID)] = &clusterapi.NodeStatus{
			Name: state.NodeID(s.ID), Voter: s.Suffrage == raft.Voter, PeerAddr: n.PeerAddrOf(s), Gossip: "unknown",
		}
	}
	for _, m := range n.Members() {
		s := byName[m.Name]
		if s == nil {
			// Gossip needs seconds to notice that a removed node is dead. But only a node that was added knows the cluster's ID.
			waitsToJoin := m.State == Alive && m.Meta.GetClusterId() == ""
			wasRemoved := len(servers) > 0 && !waitsToJoin && m.Name != n.cfg.Name
			if m.State == Left || wasRemoved {
				continue
			}
			s = &clusterapi.NodeStatus{Name: state.NodeID(m.Name)}
			byName[m.Name] = s
		}
		s.Gossip, s.PeerAddr, s.GRPCAddr = m.State.String(), m.Meta.GetPeerAddr(), m.Meta.GetGrpcAddr()
		s.HTTPAddr, s.Version, s.Level = m.Meta.GetHttpAddr(), m.Meta.GetVersion(), SupportedLevel(m.Meta)
	}
	list := make([]clusterapi.NodeStatus, 0, len(byName))
	for _, s := range byName {
		list = append(list, *s)
	}
	slices.SortFunc(list, func(a, b clusterapi.NodeStatus) int { return strings.Compare(string(a.Name), string(b.Name)) })
	return list
}

// nodeAnswer is the answer of one node, or the error if there was none.
type nodeAnswer struct {
	status *limpetv1.NodeStatusAnswer
	err    error
}

// askAllStatuses requests the status of all listed nodes at the same time.
func (n *Nodes) askAllStatuses(ctx context.Context, list []clusterapi.NodeStatus, r *limpetv1.NodeStatusRequest, own OwnStatus) []nodeAnswer {
	answers := make([]nodeAnswer, len(list))
	var all sync.WaitGroup
	for i, s := range list {
		all.Go(func() {
			if string(s.Name) == n.cfg.Name {
				answers[i].status = own(ctx, r)
				return
			}
			ctx, cancel := context.WithTimeout(ctx, statusTimeout)
			defer cancel()
			status, err := n.askStatus(ctx, string(s.Name), s.PeerAddr, r)
			if status == nil && err == nil {
				err = errors.New("its version does not support this request")
			}
			answers[i] = nodeAnswer{status, err}
		})
	}
	all.Wait()
	return answers
}

// haveSameInstant reports whether all answers are from the same log position. It also returns the newest position.
func haveSameInstant(answers []nodeAnswer) (equal bool, newest state.Instant) {
	oldest, first := state.Instant(0), true
	for _, a := range answers {
		if a.status == nil {
			continue
		}
		at := state.Instant(a.status.GetInstant())
		if first {
			oldest, newest, first = at, at, false
		}
		oldest, newest = min(oldest, at), max(newest, at)
	}
	return oldest == newest, newest
}

// serverHealthByName returns the leader's view of each server, by name. It is empty if no leader has answered.
func serverHealthByName(answers []nodeAnswer) map[string]*limpetv1.ServerHealth {
	out := map[string]*limpetv1.ServerHealth{}
	term := uint64(0)
	for _, a := range answers {
		if len(a.status.GetHealth()) > 0 && a.status.GetTerm() >= term { // a former leader may not know yet that it lost an election
			term = a.status.GetTerm()
			clear(out)
			for _, h := range a.status.GetHealth() {
				out[h.GetName()] = h
			}
		}
	}
	return out
}

// hasQuorumWithNewVoter reports whether a majority of the voters would answer the leader if one more node, which
// answers, got a vote.
func hasQuorumWithNewVoter(list []clusterapi.NodeStatus, health map[string]*limpetv1.ServerHealth) bool {
	all, answer := 0, 0
	for _, s := range list {
		if s.Voter {
			all++
			if health[string(s.Name)].GetAnswers() {
				answer++
			}
		}
	}
	return answer+1 > (all+1)/2
}

func fillStatus(s *clusterapi.NodeStatus, a nodeAnswer) {
	if a.status == nil {
		s.State, s.Workers, s.Error = "unreachable", -1, a.err.Error()
		return
	}
	s.State, s.Term, s.Commit, s.Applied = a.status.GetState(), a.status.GetTerm(), a.status.GetCommit(), a.status.GetApplied()
	s.Seq, s.StateHash, s.Workers = state.Seq(a.status.GetSeq()), a.status.GetStateHash(), int(a.status.GetWorkers())
	s.Since, s.Version = time.Duration(a.status.GetUptimeNanos()), a.status.GetVersion()
	s.PeerAddr, s.GRPCAddr, s.HTTPAddr = a.status.GetPeerAddr(), a.status.GetGrpcAddr(), a.status.GetHttpAddr()
	s.LatestBackup, s.Storage = a.status.GetLatestBackup(), a.status.GetStorage()
	s.Ports.Insecure = a.status.GetInsecure()
	s.DiskFree, s.DiskSize, s.DiskFails = a.status.GetDiskFree(), a.status.GetDiskSize(), a.status.GetDiskFails()
	for _, l := range a.status.GetLimits() {
		s.Limits = append(s.Limits, fsm.LimitUse{Name: l.GetName(), Node: string(s.Name), Used: int(l.GetUsed()), Max: int(l.GetMax())})
	}
	if end := a.status.GetCertificateEnds(); end != 0 {
		s.Ports.CertificateEnds = time.Unix(end, 0)
	}
}

// maxCompareAttempts limits how often the servers are asked while their hashes are from different log positions.
const maxCompareAttempts = 10

// CompareTimeout limits the time for one call of CompareStates with the state v. Hashing takes about a second per GiB, first on
// the leader and then on the others. With a fixed limit, a large cluster could never raise its level.
func CompareTimeout(v state.View) time.Duration {
	const base, perGiB = 10 * time.Second, 5 * time.Second
	return base + perGiB*time.Duration((v.PayloadBytes()+v.TopicBytes()+v.StoredTotal().MemoryBytes)>>30)
}

// Comparison is the result of comparing the states of all servers at the same log position.
type Comparison int

// Results of a comparison.
const (
	// NotCompared means that a server didn't answer in time, or that the log advanced between the answers.
	NotCompared Comparison = iota
	AllEqual
	SomeDiffer
)

// CompareStates compares the hash of this leader's state with the hashes of all other servers at the same log position.
// It retries while servers are at different positions, so the caller should stop new proposals first.
func (n *Nodes) CompareStates(ctx context.Context) Comparison {
	ctx, cancel := context.WithTimeout(ctx, CompareTimeout(n.cfg.View()))
	defer cancel()
	for range maxCompareAttempts {
		own := n.cfg.View()
		hash := fmt.Sprintf("%016x", own.Hash())
		others := n.Others()
		answers := make([]*limpetv1.NodeStatusAnswer, len(others))
		var all sync.WaitGroup
		for i, s := range others {
			all.Go(func() {
				answers[i], _ = n.askStatus(ctx, string(s.ID), n.PeerAddrOf(s), &limpetv1.NodeStatusRequest{WaitInstant: int64(own.Now()), WithHash: true})
			})
		}
		all.Wait()
		result := AllEqual
		for _, a := range answers {
			switch {
			case a == nil:
				return NotCompared
			case state.Instant(a.GetInstant()) != own.Now():
				result = NotCompared
			case a.GetStateHash() != hash:
				return SomeDiffer
			}
		}
		if result != NotCompared {
			return result
		}
	}
	return NotCompared
}
