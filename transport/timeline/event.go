package timeline

import (
	"fmt"
	"slices"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// Type is the topic of an event.
type Type string

// The types of events.
const (
	Elections Type = "election"
	Nodes     Type = "node"
	Leases    Type = "lease"
	Pins      Type = "pin"
	Keys      Type = "key"
)

// Codes of the events for a new leader. leaderElected means that the node was elected while this process was running,
// and leaderFound that it was already the leader when this process started.
const (
	leaderElected = "LEADER_ELECTED"
	leaderFound   = "LEADER_FOUND"
)

// Event is a change in the cluster, such as an election or a lost lease.
type Event struct {
	Type Type
	Seq  state.Seq
	Wall int64
	// Tenant is the owner of the worker, run or sticky key. It is empty if the event concerns the cluster.
	Tenant     state.TenantID
	Code, Text string
	// Kind is node, worker, run or key. Subject is the name of the node or key, or the ID of the worker or run.
	Kind, Subject string
}

func eventFromNews(n *fsm.News) Event {
	e := Event{Type: Leases, Seq: n.Seq, Wall: n.Wall, Tenant: n.Tenant, Kind: "worker", Subject: string(n.Worker)}
	worker := "worker " + n.Name
	why := say.Lease(n.Why)
	if why != "" {
		why = ": " + why
	}
	switch n.Kind {
	case fsm.LeaseLive:
		e.Code, e.Text = "LEASE_LIVE", fmt.Sprintf("%s connected to %s", worker, n.Lease.Node)
	case fsm.LeaseSuspect:
		e.Code, e.Text = "LEASE_SUSPECT", worker+" disconnected, and can reconnect until its lease ends"+why
		if n.Lease.Cause == cause.Unsubscribed {
			e.Text = worker + " disconnected on its own"
		}
	case fsm.LeaseLost:
		switch n.Status { //nolint:exhaustive // the other statuses have a lease
		case state.WorkerStopped:
			e.Code, e.Text = "WORKER_STOPPED", worker+" stopped"+why
		case state.WorkerDrained:
			e.Code, e.Text = "WORKER_DRAINED", worker+" accepts no more tasks"+why
		default:
			e.Code, e.Text = "LEASE_LOST", worker+" was lost"+why
		}
	case fsm.PinMoved:
		e.Type, e.Code, e.Kind, e.Subject = Pins, "PIN_MOVED", "run", string(n.Run)
		e.Text = fmt.Sprintf("a run moved from worker %s to worker %s", workerNameOrID(n.FromName, n.From), workerNameOrID(n.Name, n.Worker))
	case fsm.PinReleased:
		e.Type, e.Code, e.Kind, e.Subject = Pins, "PIN_RELEASED", "run", string(n.Run)
		e.Text = fmt.Sprintf("a run was released from worker %s; its next task can go to any worker", workerNameOrID(n.FromName, n.From))
	case fsm.KeyFreed:
		e.Type, e.Code, e.Kind, e.Subject = Keys, "KEY_NOT_SAVED", "key", n.Key.Name()
		e.Text = fmt.Sprintf("the key %q left worker %s without a completed free run (%s)", n.Key.Name(), workerNameOrID(n.Name, n.Worker), describeKeyEnd(n.KeyEnd))
	case fsm.KeyStuck:
		e.Type, e.Code, e.Kind, e.Subject = Keys, "KEY_STUCK", "key", n.Key.Name()
		e.Text = fmt.Sprintf("the key %q can't leave worker %s, because its free run %s keeps failing", n.Key.Name(), workerNameOrID(n.Name, n.Worker), n.Run)
	case fsm.KeyTaskAssigned, fsm.KeyStillStuck, fsm.FolderKept, fsm.FolderCreated, fsm.FolderMoved, fsm.FolderMissing: // see [Timeline.RecordEntry]
	}
	return e
}

// describeKeyEnd returns why a key has left its worker. [state.KeyLost] is also the end of keys whose worker was not lost.
func describeKeyEnd(end state.KeyEnd) string {
	if end == state.KeyLost {
		return "the worker was lost, had stopped, or had reached the deadline of its drain"
	}
	return end.String()
}

// workerNameOrID returns the name of a worker, or its ID if the name is no longer known.
func workerNameOrID(name string, id state.WorkerID) string {
	if name == "" {
		return string(id)
	}
	return name
}

// eventsBetweenStandings returns the events for everything that has changed between two observations of the cluster: the
// leader, and which nodes are reachable. At the first observation, old is empty, and the only event is about the
// current leader.
func eventsBetweenStandings(old, now *clusterapi.Standing) (out []Event) {
	if isReelected := now.Leader != "" && now.Term != old.Term; now.Leader != old.Leader || isReelected {
		e := Event{Type: Elections, Code: "LEADER_LOST", Text: "no leader: requests wait for an election", Kind: "node", Subject: string(old.Leader)}
		if now.Leader != "" {
			e.Code, e.Subject = leaderElected, string(now.Leader)
			e.Text = fmt.Sprintf("%s is the leader in term %d", now.Leader, now.Term)
		}
		out = append(out, e)
	}
	if len(old.Members) == 0 {
		return out
	}
	for _, m := range now.Members {
		was := slices.IndexFunc(old.Members, func(o clusterapi.Member) bool { return o.Name == m.Name })
		if was >= 0 && old.Members[was].State == m.State {
			continue
		}
		e := Event{Type: Nodes, Kind: "node", Subject: m.Name}
		switch m.State {
		case "alive":
			e.Code, e.Text = "NODE_ALIVE", m.Name+" is reachable"
		case "left":
			e.Code, e.Text = "NODE_LEFT", m.Name+" left the cluster"
		default:
			e.Code, e.Text = "NODE_DEAD", m.Name+" is not responding"
		}
		out = append(out, e)
	}
	return out
}
