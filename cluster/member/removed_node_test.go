package member

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/awake"
)

func TestOutsideReason(t *testing.T) {
	with := []raft.Server{{ID: "node-1"}, {ID: "node-2"}}
	for _, c := range []struct {
		name     string
		servers  []raft.Server
		notified bool
		out      bool
	}{
		{"no cluster yet", nil, false, false},
		{"a member", with, false, false},
		{"removed", with[1:], false, true},
		{"notified, and without a leader since then", with, true, true},
	} {
		if got := notInClusterReason("node-1", c.servers, c.notified); (got != "") != c.out {
			t.Errorf("%s: got reason %q", c.name, got)
		}
	}
}

// A leader announces a removal before it changes the configuration. If it loses its leadership in between, the node is
// not removed, and must forget the announcement after a while. Time without a leader must not count.
func TestPendingRemovalExpiresOnlyUnderLeader(t *testing.T) {
	with := []raft.Server{{ID: "node-1"}, {ID: "node-2"}}
	c := NewContact(time.Now())
	now := c.startedAt.Add(time.Minute)
	c.recordLeader(now)
	var r pendingRemoval
	if r.expire(c, "node-1", with) {
		t.Error("a removal expired that was never announced")
	}
	r.begin(c, now)
	c.recordLeader(now.Add(awake.Stall))
	c.recordLeader(now.Add(awake.Stall + removalTimeout)) // a period without a leader
	if r.expire(c, "node-1", with) {
		t.Error("the removal expired while there was no leader")
	}
	for at := time.Duration(0); at <= removalTimeout; at += awake.Stall {
		c.recordLeader(now.Add(awake.Stall + removalTimeout + at))
	}
	if r.expire(c, "node-1", with[1:]) {
		t.Error("the removal expired although the node is no longer a server")
	}
	if !r.expire(c, "node-1", with) || r.announcedAt.Load() != nil {
		t.Error("the removal didn't expire although the node is still a server")
	}
}
