package clusterapi

import (
	"context"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/runindex"
)

// Backend is the node that transport serves. Package cluster implements it.
type Backend interface {
	// Name returns the name of this node.
	Name() state.NodeID
	// Incarnation returns a text that changes with each start of this node's process. The ids of worker streams begin with
	// it, so that they are unique.
	Incarnation() string

	// View returns the current state of this node, which contains all changes that the node has applied.
	// Its time is the time of the latest log entry; see [ViewNow].
	View() state.View
	// ReadValues returns the current state together with the values of its stored keys. The caller must close the result.
	ReadValues(ctx context.Context) (ValueReader, error)
	// Wall returns the present time of the leader's wall clock, as this node estimates it.
	Wall() time.Time

	// ProposeWithin sends a command to the leader, and waits until this node has applied it. So the caller can read its
	// own change. If the command has no request id, ProposeWithin sets one.
	//
	// ProposeWithin waits until ctx ends, but not longer than timeout, even if there is no leader. If several calls
	// have the same request id, they wait for the same command, and the longest timeout applies to all of them.
	//
	// If the state machine refuses the command, the Result contains the refusal. An error that wraps ErrOverloaded
	// means that the command had no effect. After any other error, the outcome is unknown.
	ProposeWithin(ctx context.Context, timeout time.Duration, cmd fsm.Command) (fsm.Result, error)

	// CheckFeature returns nil if the cluster has a feature. Otherwise it returns the refusal of
	// [RefuseFeature], which names the old nodes. ProposeWithin makes this check for each command.
	CheckFeature(f feature.Feature) *fsm.Refusal

	// RecordHeartbeat records a heartbeat of a worker. It never blocks and needs no leader.
	RecordHeartbeat(worker state.WorkerID)

	// Barrier waits until this node has applied all changes that were committed before the call. A later read of View
	// is linearizable.
	Barrier(ctx context.Context) error

	// Past returns a finished run that is no longer in the state. id is the id of the run or of one of its task runs.
	// Past searches the history of this node, then the histories of the other nodes. If no node has the run, it returns
	// nil. If no majority of the nodes can be reached, it returns an error. To read the result, pass it to
	// [state.View.Past].
	//
	// caller is the tenant that makes the call. The node processes concurrent searches of several tenants in turn. The
	// run may belong to another tenant, so the caller of Past must check this.
	Past(ctx context.Context, caller state.TenantID, id string) (*state.Archived, error)
	// LatestPast is like Past, for callers that start the run again. A run can end several times, and Past may return an
	// earlier end while this node copies the history. LatestPast returns an error if it can't rule that out.
	LatestPast(ctx context.Context, caller state.TenantID, id string) (*state.Archived, error)
	// PastRows calls visit for the finished runs in this node's history, beginning with the run that ended last, until
	// visit returns false. It visits only the latest end of each run. Unless before is zero, it begins with the last run
	// that ended before this position. Unless wants is nil, it may skip runs whose tags wants rejects. visit may block.
	PastRows(before state.RunEnd, wants runindex.TagFilter, visit runindex.Visitor) error
	// PastSummary returns the numbers of the runs in this node's history, by minute.
	PastSummary(q runindex.Query) (*runindex.Summary, error)
	// IsHistoryComplete reports whether this node has copied all finished runs that it has missed.
	IsHistoryComplete() bool

	// ClusterStatus collects the status of every node.
	ClusterStatus(ctx context.Context, detail StatusDetail) (ClusterStatus, error)
	// RemoveNode removes a node from the Raft configuration. It refuses if the remaining nodes would have no live
	// quorum, and if the node is alive, unless force is true. If there is no node with this name, the error wraps
	// ErrNoNode.
	RemoveNode(ctx context.Context, name state.NodeID, force bool) error
	// TransferLeadership makes another node the leader.
	TransferLeadership(ctx context.Context) error
}

// ValueReader is one state together with the values of its stored keys. Only one goroutine may use it.
type ValueReader interface {
	state.RowReader

	View() state.View
	// Load returns a copy of a key of View that contains its values. An error never means that the key has none.
	Load(k *state.StoredKey) (*state.StoredKey, error)
	// ReadItems returns items of a list of a key of View.
	ReadItems(id state.KeyID, l *state.StoredList, page state.ItemRange) ([]string, error)
	// PlanCut returns the size and the checksum of the first kept items of such a list.
	PlanCut(id state.KeyID, l *state.StoredList, kept int64) (*limpetv1.ListCut, error)
	Close()
}

// ViewNow returns the state of a node at the present time. Use it to read an expiry, an age or a remaining time, because
// the latest entry of an idle cluster can be old. Its time is an estimate, which must not get into a command.
func ViewNow(b Backend) state.View { return b.View().AtWall(b.Wall()) }

// Snapshot describes a backup of the state.
type Snapshot struct {
	// Level is the version of the rules that the cluster applied. ClusterID identifies the cluster.
	Level     int
	ClusterID string
	// Seq is the position of the state in the log. Taken is when the backup was made, by the
	// leader's clock.
	Seq   state.Seq
	Taken time.Time
	// Bytes is the length of the compressed content, and Sum is its SHA-256 hash.
	Bytes int64
	Sum   [32]byte
}

// Restore describes a request to replace the state with a backup.
type Restore struct {
	// Sum is the SHA-256 hash of the content; see [Snapshot].
	Sum [32]byte
	// Replace allows the restore although the cluster has data. Foreign also allows a backup of
	// another cluster.
	Replace, Foreign bool
	// Actor is the name of the caller, for the audit.
	Actor string
}
