package cluster

import (
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/cluster/propose"
	"github.com/limpet-dev/limpet/fsm"
)

// Limits returns how close this node is to the limits on its memory and its connections. It leaves out limits that are
// unknown.
func (n *Node) Limits() (out []fsm.LimitUse) {
	if m := n.memoryUse(); m.Limit > 0 {
		out = append(out, fsm.LimitUse{Name: "memory-bytes", Node: n.cfg.Name, Used: int(m.Used), Max: int(propose.MaxMemoryForNewWork(m.Limit))})
	}
	if n.cfg.Connections != nil {
		used, limit := n.cfg.Connections()
		out = append(out, fsm.LimitUse{Name: "max-connections", Node: n.cfg.Name, Used: used, Max: limit})
	}
	return out
}

// DiskSpace returns the free bytes and the size of the data directory's file system. Both are 0 if they are unknown.
func (n *Node) DiskSpace() (free, size uint64) { return logstore.DiskSpace(n.cfg.DataDir) }
