package group

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/internal/clusterapi"
)

const (
	// handOverCheckInterval is the interval at which HandOver checks whether this node is still the leader.
	handOverCheckInterval = 5 * time.Millisecond
	// handOverAttempts limits how often HandOver asks Raft to transfer the leadership. Raft gives an attempt up after
	// one election timeout, which is too short for a busy machine.
	handOverAttempts = 5

	errNoSuccessor = clusterapi.SentinelError("no other node became leader in time")
)

// HandOver transfers leadership to another node and waits until this node is no longer the leader. It does not wait for
// Raft's own future, because Raft never completes that future if it is shut down at the same time.
func (g *Group) HandOver(ctx context.Context) error {
	tick := time.NewTicker(handOverCheckInterval)
	defer tick.Stop()
	attempts := map[raft.ServerID]int{}
	for range handOverAttempts {
		successor, ok := g.chooseSuccessor(attempts)
		if !ok {
			break
		}
		attempts[successor.ID]++
		g.raft.LeadershipTransferToServer(successor.ID, successor.Address)
		attempt := time.NewTimer(g.cfg.Raft.Election + g.cfg.Raft.Heartbeat)
		defer attempt.Stop()
		for waiting := true; waiting; {
			if g.raft.State() != raft.Leader {
				return nil
			}
			select {
			case <-tick.C:
			case <-attempt.C:
				waiting = false
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		}
	}
	return errNoSuccessor
}

// chooseSuccessor returns the voter that should become the leader, or false if there is no other voter. It prefers voters
// that answer, then voters with few earlier attempts, then voters with a recent log. Raft's own choice considers only the
// log, so in an idle cluster it picks a dead node again and again.
func (g *Group) chooseSuccessor(attempts map[raft.ServerID]int) (raft.Server, bool) {
	type candidate struct {
		raft.Server
		silence int // 1 if the server doesn't answer
		missing uint64
	}
	var list []candidate
	last, since := g.raft.LastIndex(), time.Now().Add(-g.cfg.Raft.Heartbeat)
	for _, s := range g.otherServers() {
		if s.Suffrage != raft.Voter {
			continue
		}
		c := candidate{Server: s}
		if answers, _ := g.cfg.Acks.HasAnsweredSince(s.ID, since); !answers {
			c.silence = 1
		}
		c.missing, _ = g.cfg.Transport.Behind(s.ID, last)
		list = append(list, c)
	}
	if len(list) == 0 {
		return raft.Server{}, false
	}
	return slices.MinFunc(list, func(a, b candidate) int {
		return cmp.Or(cmp.Compare(a.silence, b.silence), cmp.Compare(attempts[a.ID], attempts[b.ID]), cmp.Compare(a.missing, b.missing))
	}).Server, true
}
