package cluster

import (
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/cluster/member"
	"github.com/limpet-dev/limpet/internal/clusterapi"
)

const (
	// ErrUnavailable means that a call got no answer in time, so its outcome is unknown. See [clusterapi.ErrUnavailable].
	ErrUnavailable = clusterapi.ErrUnavailable
	// ErrOverloaded means that too many commands are waiting. The call had no effect. See [clusterapi.ErrOverloaded].
	ErrOverloaded = clusterapi.ErrOverloaded
	// ErrNoNode means that the cluster has no node with the given name. See [clusterapi.ErrNoNode].
	ErrNoNode = clusterapi.ErrNoNode
	// ErrClosed means that the node is stopping. The call had no effect. See [clusterapi.ErrClosed].
	ErrClosed = clusterapi.ErrClosed
	// ErrDisk means that the node stopped because it could not write its log. See [logstore.ErrDisk].
	ErrDisk = logstore.ErrDisk
	// ErrDamaged means that the node has lost entries of its log and must not start again. See [logstore.ErrDamaged].
	ErrDamaged = logstore.ErrDamaged
	// ErrNewer means that a newer version of Limpet wrote the log. See [logstore.ErrNewer].
	ErrNewer = logstore.ErrNewer
	// ErrDirectory means that another node or process uses the data directory. See [logstore.ErrDirectory].
	ErrDirectory = logstore.ErrDirectory
	// ErrLeftBehind means that the cluster was recovered from other nodes and continues without this one. See
	// [member.ErrLeftBehind].
	ErrLeftBehind = member.ErrLeftBehind
	// ErrRefused means that a change of the cluster's nodes, a restore or a recovery would be unsafe. Nothing was
	// changed. See [member.ErrRefused].
	ErrRefused = member.ErrRefused
)
