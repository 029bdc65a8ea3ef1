package cluster

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/history"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/node/runindex"
)

// HistoryConfig limits the history of finished runs on disk.
type HistoryConfig = history.Bounds

// openHistory opens the history of this node. If that fails, the history is kept in memory, so that the node can start.
func (n *Node) openHistory() {
	cfg := history.Config{Bounds: n.cfg.History, Logger: n.log.Named("history")}
	if n.cfg.DataDir != "" {
		cfg.Dir = filepath.Join(n.cfg.DataDir, history.Folder)
		cfg.DiskLimit = func() int64 { return n.currentHistoryLimit(n.DiskSpace()) }
	}
	n.history = history.OpenOrMemory(cfg)
	n.history.NoteGap(0) // the node may have lost files, or have stopped during a copy
}

// flushHistory waits until all finished runs that have left the replicated state are on disk, or until a write fails.
func (n *Node) flushHistory() {
	if err := n.history.Flush(); err != nil {
		n.log.Error("failed to write finished runs to the history before a snapshot; they are lost if this node stops before it can write them", "error", err)
	}
}

// Past returns a finished run that is no longer in the state. id is the id of the run or of one of its task runs. Past
// searches the history of this node first, and asks the other nodes if they may have a later record. If no node has
// the run, it returns nil without an error. If it finds no record and can't reach all nodes, the error is [ErrUnavailable].
func (n *Node) Past(ctx context.Context, who state.TenantID, id string) (*state.Archived, error) {
	ctx, end, err := n.beginHistoryRead(ctx, who, id)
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
	ctx, end, err := n.beginHistoryRead(ctx, who, id)
	defer end()
	if err != nil {
		return nil, err
	}
	return n.historySearch.FindLatest(ctx, who, id, n.View().Now())
}

// PastRows implements [clusterapi.Backend].
func (n *Node) PastRows(before state.RunEnd, wants runindex.TagFilter, visit runindex.Visitor) error {
	return n.explainHistoryError(n.history.VisitRows(before, wants, visit))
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
func (n *Node) IsHistoryComplete() bool {
	if n.history.IsComplete() {
		return true
	}
	isOnlyNode := len(n.nodes.Servers()) == 1 && copierHost{n}.IsMember()
	return isOnlyNode
}

// HistoryStats returns statistics about this node's history.
func (n *Node) HistoryStats() clusterapi.HistoryStats {
	stats := n.history.Stats()
	stats.IsIncomplete = !n.IsHistoryComplete()
	return stats
}

// copierHost implements [history.Host].
type copierHost struct{ node *Node }

func (h copierHost) Others() []history.Node { return h.node.nodeRequests.Others() }

func (h copierHost) IsMember() bool {
	return slices.ContainsFunc(h.node.nodes.Servers(), func(s raft.Server) bool { return string(s.ID) == h.node.cfg.Name })
}

func (h copierHost) AskCopy(ctx context.Context, to history.Node, r *limpetv1.HistoryCopyRequest) (*limpetv1.HistoryCopyAnswer, error) {
	return h.node.nodeRequests.AskCopy(ctx, to, r)
}

func (h copierHost) AwaitState(ctx context.Context, instant state.Instant) (history.Horizon, error) {
	if err := h.node.group.AwaitApplied(ctx, instant); err != nil {
		return history.Horizon{}, err
	}
	return history.HorizonOf(h.node.View()), nil
}

func (h copierHost) WithPermit(ctx context.Context, work func()) error {
	return h.node.withPermitForPeer(ctx, time.Minute, func(context.Context) { work() })
}
