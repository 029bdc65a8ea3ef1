package transporttest

import (
	"context"
	"slices"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/node/runindex"
)

// latestRecords returns the latest record of each run in the history, beginning with the run that ended last.
func (c *Cluster) latestRecords() (list []*state.Archived) {
	c.mu.Lock()
	defer c.mu.Unlock()
	seen := map[state.RunID]bool{}
	for _, a := range slices.Backward(c.history) {
		if !seen[a.Run.ID] {
			seen[a.Run.ID], list = true, append(list, a)
		}
	}
	return list
}

// findArchived returns the latest record of a run, or nil if there is none. id names the run or one of its task runs.
func (c *Cluster) findArchived(id string) *state.Archived {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, a := range slices.Backward(c.history) {
		if string(a.Run.ID) == id || slices.ContainsFunc(a.Tasks, func(t *state.TaskRun) bool { return string(t.ID) == id }) {
			return a
		}
	}
	return nil
}

// Past implements [clusterapi.Backend].
func (n *Node) Past(_ context.Context, _ state.TenantID, id string) (*state.Archived, error) {
	a := n.cluster.findArchived(id)
	if down := n.cluster.cfg.HistoryNodeDown; a == nil && down != nil && down(id) {
		return nil, clusterapi.ErrOnlyOnSilentNodes
	}
	return a, nil
}

// LatestPast implements [clusterapi.Backend].
func (n *Node) LatestPast(ctx context.Context, caller state.TenantID, id string) (*state.Archived, error) {
	return n.Past(ctx, caller, id)
}

// PastRuns implements [tracing.Node].
func (n *Node) PastRuns(visit func(*state.Archived) bool) error {
	for _, a := range n.cluster.latestRecords() {
		if !visit(a) {
			break
		}
	}
	return nil
}

// PastRows implements [clusterapi.Backend].
func (n *Node) PastRows(before state.RunEnd, wants runindex.TagFilter, visit runindex.Visitor) error {
	return n.PastRuns(func(a *state.Archived) bool {
		if wants != nil && !wants(runindex.TagOf(a)) {
			return true
		}
		isTooNew := before != (state.RunEnd{}) && !state.EndOf(a.Run).Before(before)
		return isTooNew || VisitRow(a, visit)
	})
}

// VisitRow calls visit with the row of a record, as a history does.
func VisitRow(a *state.Archived, visit runindex.Visitor) bool {
	return visit(new(runindex.RowOfRecord(a)), func() (*state.Archived, error) { return a, nil })
}

// PastSummary implements [clusterapi.Backend].
func (n *Node) PastSummary(q runindex.Query) (*runindex.Summary, error) {
	out := &runindex.Summary{}
	for _, a := range n.cluster.latestRecords() {
		out.AddRun(q, a)
	}
	return out, nil
}

// IsHistoryComplete implements [clusterapi.Backend].
func (*Node) IsHistoryComplete() bool { return true }
