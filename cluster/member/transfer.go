package member

import (
	"context"
	"fmt"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// Transfer transfers the leadership to another node that answers and has a recent log.
func (n *Nodes) Transfer(ctx context.Context) error {
	return n.askLeader(ctx, &limpetv1.MembershipRequest{Action: limpetv1.MembershipRequest_TRANSFER})
}

func (n *Nodes) transferLeadership(ctx context.Context) error {
	if CountVoters(n.Servers()) < 2 {
		return fmt.Errorf("%w: no other node can vote", ErrRefused)
	}
	if err := n.cfg.Leadership.HandOver(ctx); err != nil {
		return fmt.Errorf("transfer leadership: %w", err)
	}
	return nil
}
