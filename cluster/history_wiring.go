package cluster

import (
	"context"
	"fmt"
	"path/filepath"

	"github.com/limpet-dev/limpet/cluster/history"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/clusterapi"
	"github.com/limpet-dev/limpet/internal/runindex"
)

// HistoryConfig limits the history of finished runs on disk.
type HistoryConfig = history.Bounds

// openHistory opens the history of this node. If that fails, the history is kept in memory, so that the node can start.
func (n *Node) openHistory() {
	cfg := history.Config{Bounds: n.cfg.History, Logger: n.log.Named("history")}
	if n.cfg.DataDir != "" {
		cfg.Dir = filepath.Join(n.cfg.DataDir, history.Folder)
	}
	n.history = history.OpenOrMemory(cfg)
}

// flushHistory waits until all finished runs that have left the replicated state are on disk, or until a write fails.
func (n *Node) flushHistory() {
	if err := n.history.Flush(); err != nil {
		n.log.Error("failed to write finished runs to the history before a snapshot; they are lost if this node stops before it can write them", "error", err)
	}
}

// Past returns a finished run that is no longer in the state. id is the id of the run or of one of its task runs. Past
// searches the history of this node first, then those of the other nodes. If no node has the run, it returns nil
// without an error. If a node that may have it can't be reached, the error is [ErrUnavailable].
func (n *Node) Past(ctx context.Context, who state.TenantID, id string) (*state.Archived, error) {
	end, err := n.beginHistoryRead(ctx, who, id)
	defer end()
	if err != nil {
		return nil, err
	}
	return n.historySearch.Find(ctx, who, id)
}

// PastRuns calls visit for the finished runs in this node's history, the newest first, until visit returns false. visit
// may block.
func (n *Node) PastRuns(visit func(*state.Archived) bool) error {
	return n.explainHistoryError(n.history.VisitNewestFirst(visit))
}

// LatestPast implements [clusterapi.Backend].
func (n *Node) LatestPast(ctx context.Context, who state.TenantID, id string) (*state.Archived, error) {
	return n.Past(ctx, who, id)
}

// PastRows implements [clusterapi.Backend].
func (n *Node) PastRows(before state.RunEnd, visit runindex.Visitor) error {
	return n.explainHistoryError(n.history.VisitRows(before, visit))
}

// PastSummary implements [clusterapi.Backend].
func (n *Node) PastSummary(q runindex.Query) (*runindex.Summary, error) {
	summary, err := n.history.Summary(q)
	return summary, n.explainHistoryError(err)
}

func (n *Node) explainHistoryError(err error) error {
	if err != nil {
		return fmt.Errorf("read the history of node %q: %w", n.cfg.Name, err)
	}
	return nil
}

// IsHistoryComplete implements [clusterapi.Backend].
func (*Node) IsHistoryComplete() bool { return true }

// HistoryStats returns statistics about this node's history.
func (n *Node) HistoryStats() clusterapi.HistoryStats { return n.history.Stats() }
