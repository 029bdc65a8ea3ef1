package cluster

import (
	"context"
	"time"

	"github.com/limpet-dev/limpet/cluster/forward"
	"github.com/limpet-dev/limpet/cluster/group"
	"github.com/limpet-dev/limpet/cluster/history"
	"github.com/limpet-dev/limpet/cluster/lease"
	"github.com/limpet-dev/limpet/cluster/levels"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/cluster/parking"
	"github.com/limpet-dev/limpet/cluster/propose"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// groupID identifies this node's only Raft group in messages between nodes.
const groupID = 0

// openStorage opens the log, the snapshots and their values.
func (n *Node) openStorage() (*logstore.Store, error) {
	cfg := &n.cfg
	return logstore.Open(logstore.Config{
		Dir: cfg.DataDir, Node: cfg.Name, Private: []string{history.Folder, "admin.token*"}, Snapshots: cfg.Raft.SnapshotRetain,
		MemberFile: "admin.token",
		SetAside:   len(cfg.Join) > 0, // a node that joins no others may be the only one, and has no source for its data
		Override:   cfg.Stores, Disk: cfg.Disk, OpenValues: n.openValues, Fatal: n.fatal, Log: n.log.Named("raft"),
	})
}

// openGroup starts Raft on this node.
func (n *Node) openGroup() (err error) {
	n.group, err = group.Open(group.Config{
		Name: n.cfg.Name, Raft: n.cfg.Raft, NoCandidacy: n.voter.Abstains(), WriteDeadline: n.cfg.Disk.WriteDeadline, Store: n.storage, Values: n.values, Transport: n.transport, Acks: &n.quorumAcks, Log: n.log,
		Now: n.awakeClock.Now, Wall: n.cfg.Wall, Contact: n.leaderContact, Closed: n.ctx.Done(),
		Decide: n.cfg.Decide, MaxWaiting: n.cfg.MaxWaiting, CommitTime: n.cfg.CommitTime, CheckSpeculation: n.cfg.CheckSpeculation, Sink: n.cfg.Sink,
		Host: group.Host{
			Answer: n.forwarder.Answer, Restored: n.forwarder.ResendAll,
			Restoring: n.history.NoteGap, Forgotten: n.history.AddUnexpired, Flush: n.flushHistory,
			Changed: func(effects []fsm.Effect) {
				if l := n.leader.Load(); l != nil {
					l.leaseWatch.HandleEffects(effects)
					l.parking.NoticeEntry()
				}
			},
			News: n.cfg.OnNews, Applied: n.cfg.OnApplied, ApplyTime: n.cfg.ApplyTime, Fatal: n.fatal,
			Memory: n.memoryUse, Saturated: n.forwarder.InheritsSaturation, Refused: func(runs int) { n.refusedRuns.Add(int64(runs)) },
			Lead: n.startLeading, LeadershipEnded: n.stopLeading, LeaderChanged: n.forwarder.Wake, AskReadIndex: n.askReadIndex, Go: n.wg.Go,
			SlowestMember: n.voter.SlowestMember,
		},
	})
	return err
}

// leader contains the parts of this node that exist only while it runs the leader's duties.
type leader struct {
	*propose.Proposer

	leaseWatch *lease.Watch
	disks      *diskReports
	parking    *parking.Duty
}

// Send implements forward.Route for commands on the leader itself.
func (l *leader) Send(batch []forward.Offer) ([]forward.Refusal, error) { return l.Enqueue(batch), nil }

// startLeading is called when the leader's duties start, also after a pause. It returns further duties: functions that
// check the leases of workers, manage the servers of the cluster, park and load keys, and adjust limits to the memory and the disks.
func (n *Node) startLeading(p *propose.Proposer) (duties []func(context.Context) error) {
	if n.View().ClusterID() == "" && n.cfg.BootstrapCommand != nil {
		first := n.cfg.BootstrapCommand()
		if b := first.GetBootstrap(); b != nil {
			b.Level = int32(levels.CommonLevel(n.nodes.Levels()))
		}
		p.Propose(first)
	}
	l := &leader{Proposer: p, leaseWatch: n.newLeaseWatch(p), disks: &diskReports{}}
	l.parking = parking.NewDuty(parking.Config{Node: n, SetNextDue: p.SetParkedDue, IdleTime: n.cfg.ParkAfter, Log: n.log.Named("state")})
	n.leader.Store(l)
	duties = []func(context.Context) error{l.leaseWatch.Run, n.nodes.ManageServers, l.parking.Run}
	if n.cfg.Memory != nil {
		duties = append(duties, func(ctx context.Context) error { return n.adjustMaxLiveBytes(ctx, p) },
			func(ctx context.Context) error { return n.adjustDiskSettings(ctx, l) })
	}
	return duties
}

// stopLeading is called when the leader's duties end or are paused. It tells the other nodes, which then send their
// unanswered commands again.
func (n *Node) stopLeading() {
	n.leader.Store(nil)
	n.askNodesToResendCommands()
}

// Leading reports whether this node is the leader and has started its duties.
func (n *Node) Leading() bool { return n.leader.Load() != nil }

// Barrier waits until this node has applied all entries that were committed when Barrier was called. A read of View
// after that is linearizable. If ctx ends first, the error wraps [ErrUnavailable].
func (n *Node) Barrier(ctx context.Context) error { return n.group.Barrier(ctx) }

// AwaitApplied blocks until this node has applied the entry with the cluster time until, or a later one. It returns an
// error if ctx ends first.
func (n *Node) AwaitApplied(ctx context.Context, until state.Instant) error {
	return n.group.AwaitApplied(ctx, until)
}

// CaughtUp waits until the node has applied all entries that were committed before it started, but only for a few
// seconds.
func (n *Node) CaughtUp(ctx context.Context) { n.group.CaughtUp(ctx) }

// askReadIndex asks the leader for the newest entry that a read must see, and returns the entry's cluster time.
func (n *Node) askReadIndex(ctx context.Context) (state.Instant, error) {
	conn := n.leaderConn(ctx)
	if conn == nil {
		return 0, clusterapi.ErrNotLeader
	}
	return group.AskReadIndex(ctx, groupID, conn.Call)
}

// View returns the current state of this node.
func (n *Node) View() state.View { return n.group.View() }

// Wall returns the leader's wall-clock time, estimated from the stamp of the newest entry. It can be compared with
// times in the state, even if the clock of this machine is wrong.
func (n *Node) Wall() time.Time { return n.group.Wall() }

// Load returns the load of the cluster, as this node sees it.
func (n *Node) Load() clusterapi.Load {
	node := n.forwarder.Load()
	i := clusterapi.Load{Saturated: node.Saturated, Refused: node.Refused + n.refusedRuns.Load(), Repeats: node.Repeats}
	if l := n.leader.Load(); l != nil {
		own := l.Load()
		own.Refused, own.Repeats = i.Refused, i.Repeats
		return own
	}
	return i
}
