package cluster

import (
	"context"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/awake"
	"github.com/limpet-dev/limpet/cluster/propose"
	"github.com/limpet-dev/limpet/fsm/settings"
)

// adjustMaxLiveBytes sets the setting max-live-bytes to a value that fits the memory of the smallest node, unless an
// operator has set it. It is one of the leader's duties, and returns when ctx ends.
func (n *Node) adjustMaxLiveBytes(ctx context.Context, p *propose.Proposer) error {
	for range awake.Ticks(ctx, time.Second) {
		var others []string
		for _, s := range n.nodes.Others() {
			others = append(others, string(s.ID))
		}
		smallest, all := p.SmallestMemory(others)
		if bytes := chooseMaxLiveBytes(n.View().Settings(), smallest, all); n.View().ClusterID() != "" && bytes != 0 {
			n.log.Info("set max-live-bytes by the memory of the smallest node", "bytes", bytes, "memory", smallest)
			p.Propose(&limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{
				Settings: &limpetv1.Settings{MaxLiveBytes: bytes}, Changed: []string{"max_live_bytes"},
			}}})
		}
	}
	return context.Cause(ctx)
}

// chooseMaxLiveBytes returns the new value for max-live-bytes, or 0 if it shouldn't change. allKnown reports whether
// every node has sent its memory limit. If a limit is missing, that node may be the smallest one, so the value can only
// decrease.
func chooseMaxLiveBytes(have settings.Settings, smallest uint64, allKnown bool) int64 {
	if smallest == 0 || !settings.Automatic(have.MaxLiveBytes) {
		return 0
	}
	bytes := settings.ForMemory(smallest)
	mayBeTooHigh := bytes > int64(have.LiveBytes()) && !allKnown
	if bytes == have.MaxLiveBytes || mayBeTooHigh {
		return 0
	}
	return bytes
}
