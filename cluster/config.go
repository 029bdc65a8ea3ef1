package cluster

import (
	"cmp"
	"context"
	"net"
	"regexp"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/memberlist"

	"github.com/limpet-dev/limpet/cluster/configcheck"
	"github.com/limpet-dev/limpet/cluster/group"
	"github.com/limpet-dev/limpet/cluster/lease"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/cluster/member"
	"github.com/limpet-dev/limpet/cluster/peer"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// Sink receives notifications about changes of the node's state, see [group.Sink].
type Sink = group.Sink

// RaftConfig configures Raft, see [group.RaftConfig].
type RaftConfig = group.RaftConfig

// Config configures a [Node].
type Config struct {
	// Name identifies the node in Raft and gossip. It must not change while the data directory is in use.
	Name string
	// DataDir contains the log, the snapshots, the stored values, the finished runs and the node's name. Only a development node may leave
	// it empty. Then everything stays in memory.
	DataDir string

	// PeerListen and GossipListen are the addresses to listen on, as host:port. With port 0, the system chooses a port.
	PeerListen, GossipListen string
	// PeerAdvertise and GossipAdvertise are the addresses that other nodes use, as host:port. If they are empty, other
	// nodes use the addresses above.
	PeerAdvertise, GossipAdvertise string
	// GRPCAddr and HTTPAddr are published to clients and dashboards. The node itself doesn't listen on them.
	GRPCAddr, HTTPAddr string
	// Ports returns how the ports of GRPCAddr and HTTPAddr are secured, for the status of the cluster. It may be nil.
	Ports func() clusterapi.Ports
	// LatestBackup returns the Unix time in seconds of the latest automatic backup, or 0. It may be nil.
	LatestBackup func() int64
	// BackupProblem returns why the latest automatic backup has failed, or "". It may be nil.
	BackupProblem func() string
	// Watchers returns the number of a key's watchers at this node. It may be nil.
	Watchers func(state.KeyID) int
	// ServeRelay serves a connection that another node has opened with [Node.DialRelay], and returns when it breaks. It may be nil.
	ServeRelay func(net.Conn)
	// Connections returns the number of connections to those ports that have a valid token, and its limit. It may be nil.
	Connections func() (used, limit int)

	// BootstrapExpect is the number of nodes that form a new cluster: 1, 3 or 5. A node with 0 only joins an existing
	// cluster. Nodes that already belong to a cluster ignore it.
	BootstrapExpect int
	// Join lists gossip addresses of other nodes, as host:port. The node tries them until it stops.
	Join []string
	// ClusterKey is the shared secret of the nodes, with 16, 24 or 32 bytes. It protects gossip and the peer port. Only
	// a development node may leave it empty.
	ClusterKey []byte
	// OldKeys are further keys that other nodes may have while an operator replaces the cluster key.
	OldKeys [][]byte
	// Dev marks a development node, which may have no key and no data directory.
	Dev bool
	// Version is the version of this build. The node publishes it to the other nodes.
	Version string

	// Decide adds commands to a draft, which is a log entry that the leader is building. For example, it assigns
	// waiting tasks to workers that have free slots after the commands already in the draft. Decide must be a pure
	// function and return quickly. If it can't finish at once, it returns a cursor, and the leader passes this cursor
	// to the next call as from. The zero cursor means that there is nothing left to decide. Decide may be nil.
	Decide func(draft *fsm.Draft, from state.Cursor) (next state.Cursor)
	// CheckSpeculation is for tests. Usually, the leader reuses the result that it computed before it proposed an
	// entry. With CheckSpeculation, it also applies the committed entry, and stops if the results differ. This is slow,
	// because it hashes the whole state for each entry.
	CheckSpeculation bool
	// Budget limits the processor time for expensive expressions of workflows. If it is nil, there is no limit.
	Budget *cpubudget.Budget
	// Sink receives notifications about changes of the node's state. It may be nil.
	Sink Sink
	// OnIsolated is called with true when the node has had no contact with a leader for IsolatedAfter, and with false
	// when it has contact again. It may be nil.
	OnIsolated func(isolated bool)
	// OnRepairing is called with true, repeatedly, while the node's stored values are damaged and another node can serve its
	// callers, and with false when that has ended. It may be nil.
	OnRepairing func(isRepairing bool)
	// BootstrapCommand returns the command that the first leader proposes while the state has no cluster id. It may be
	// nil.
	BootstrapCommand func() fsm.Command
	// Fatal is called when the node can't continue, with an error that tells the operator the reason. If Fatal is nil,
	// the node panics.
	Fatal func(error)

	Lease LeaseConfig
	Raft  RaftConfig
	Disk  logstore.DiskConfig
	// IsolatedAfter is the time without contact to a leader after which the node counts as isolated.
	IsolatedAfter time.Duration
	// VouchInterval is the time between two reports of this node to the leader about the heartbeats of its workers.
	VouchInterval time.Duration
	// ResendAfter is how long the node waits for the result of a command before it sends the command to the leader
	// again.
	ResendAfter time.Duration
	// MaxWaiting limits how many commands of this node may wait for their results. On the leader, it also limits how
	// many commands may wait for a log entry.
	MaxWaiting int

	// Memory returns how much memory the process may use, and how much it uses. stateBytes is the size of the
	// replicated state in memory. If Memory is nil, the node accepts work regardless of its memory.
	Memory func(stateBytes int) (limit, used uint64)

	// History limits the finished runs that the node keeps on disk.
	History HistoryConfig

	// ParkAfter replaces the time after which an unused stored key leaves the memory, in fault tests. It is usually 0.
	ParkAfter time.Duration
	// Network replaces TCP and UDP in simulations. It is usually nil.
	Network Network
	// Stores replaces the data directory in simulations. A restarted node can use it again. It is usually nil.
	Stores *logstore.Stores
	// ValuesFS replaces the file system for the values of stored keys in simulations. It is usually nil.
	ValuesFS vfs.FS
	// Wall replaces the wall clock in simulations of wrong clocks. It is usually nil.
	Wall func() time.Time
	// OnNews receives data for metrics after each entry: how long the newly assigned tasks have waited, and the changes
	// of leases, pins and sticky keys. See [group.Host].News. It may be nil.
	OnNews func(at state.Stamp, waited []time.Duration, news []fsm.News)
	// OnApplied is called after each applied entry, in order, by the goroutine that applies them. It is for simulations
	// and may be nil.
	OnApplied func(index, term uint64, entry *fsm.Entry, state state.View)
	// Level is the newest level of the cluster's rules that the node claims to support, see package levels. Simulations
	// of upgrades set it. If it is 0, the node uses the newest level of this build.
	Level int
	// OldestPeerLevel is the level that other nodes must support; the node refuses the connections of older ones. The
	// program sets it to [levels.OldestPeer]. Simulations leave it 0, so that they can mix all levels.
	OldestPeerLevel int
	// CommitTime receives how long each entry of this leader waits for its commit. ApplyTime receives how long each
	// entry takes to apply. Both may be nil.
	CommitTime, ApplyTime clusterapi.Observer
	// Logger receives the log of the node. If it is nil, nothing is logged.
	Logger hclog.Logger
}

// LeaseConfig sets how long workers may be silent, see [lease.Config].
type LeaseConfig = lease.Config

// DefaultConfig returns a configuration with the default times and limits, and with addresses that only this machine
// can reach. The caller must set at least Name, DataDir, ClusterKey, and BootstrapExpect or Join.
func DefaultConfig() Config {
	return Config{
		PeerListen:    "127.0.0.1:7078",
		GossipListen:  "127.0.0.1:7946",
		Lease:         LeaseConfig{TTL: 15 * time.Second, Grace: 5 * time.Second},
		Raft:          group.DefaultRaftConfig(),
		Disk:          logstore.DefaultDisk(),
		IsolatedAfter: 2 * time.Second,
		VouchInterval: 500 * time.Millisecond,
		ResendAfter:   2 * time.Second,
		MaxWaiting:    65536,
		History:       HistoryConfig{MaxAge: 7 * 24 * time.Hour, MaxBytes: 2 << 30},
	}
}

// SettingError describes an invalid setting, see [configcheck.Error].
type SettingError = configcheck.Error

// Validate returns a [SettingError] for the first invalid setting.
func (c *Config) Validate() error {
	if !regexp.MustCompile(`^[a-z0-9]([a-z0-9.-]{0,61}[a-z0-9])?$`).MatchString(c.Name) {
		return configcheck.Invalid("Name", c.Name, "must have 1 to 63 characters (a-z, 0-9, dot or hyphen), and start and end with a letter or digit")
	}
	if c.DataDir == "" && !c.Dev {
		return configcheck.Invalid("DataDir", c.DataDir, "must be a directory; only development nodes can run without one")
	}
	for _, check := range []func() error{c.validateAddresses, c.validateFormation, c.validateTimes, c.Raft.Validate} {
		if err := check(); err != nil {
			return err
		}
	}
	return nil
}

func (c *Config) validateAddresses() error {
	peers := configcheck.Address{Field: "PeerListen", Listen: c.PeerListen, AdvertiseField: "PeerAdvertise", Advertise: c.PeerAdvertise}
	gossip := configcheck.Address{Field: "GossipListen", Listen: c.GossipListen, AdvertiseField: "GossipAdvertise", Advertise: c.GossipAdvertise}
	return cmp.Or(peers.Check(), gossip.Check())
}

func (c *Config) validateFormation() error {
	if err := member.CheckFormation(c.BootstrapExpect, c.Join, c.Dev); err != nil {
		return err
	}
	return member.CheckKeys(c.ClusterKey, c.OldKeys, c.Dev)
}

func (c *Config) validateTimes() error {
	for _, d := range []struct {
		field string
		got   time.Duration
	}{
		{"IsolatedAfter", c.IsolatedAfter},
		{"VouchInterval", c.VouchInterval},
		{"ResendAfter", c.ResendAfter},
	} {
		if err := configcheck.CheckDuration(d.field, d.got); err != nil {
			return err
		}
	}
	if c.MaxWaiting < 1 {
		return configcheck.Invalid("MaxWaiting", c.MaxWaiting, "must be 1 or more")
	}
	return cmp.Or(c.Disk.Validate(), c.History.Validate(), c.Lease.Validate(c.VouchInterval))
}

// Network connects a node with other nodes. Simulations can replace it.
type Network interface {
	// Listen opens the peer port.
	Listen(addr string) (net.Listener, error)
	// Dial connects to the peer port of another node.
	Dial(ctx context.Context, addr string) (net.Conn, error)
	// Gossip returns the transport for memberlist, or nil to use TCP and UDP.
	Gossip() (memberlist.Transport, error)
}

// tcpNetwork is the Network of real nodes.
type tcpNetwork struct{ peer.TCP }

// Gossip implements Network.
func (tcpNetwork) Gossip() (memberlist.Transport, error) { return nil, nil }
