package member

import (
	"context"
	"fmt"
	"sync"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
)

// maxCompareAttempts limits how often the servers are asked while their hashes are from different log positions.
const maxCompareAttempts = 10

// CompareTimeout limits the time for one call of CompareStates with the state v. Hashing takes about a second per GiB, first on
// the leader and then on the others. With a fixed limit, a large cluster could never raise its level.
func CompareTimeout(v state.View) time.Duration {
	const base, perGiB = 10 * time.Second, 5 * time.Second
	return base + perGiB*time.Duration((v.PayloadBytes()+v.TopicBytes()+v.StoredTotal().Bytes)>>30)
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
