package group

import (
	"errors"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/cluster/configcheck"
)

// Each setting is valid at its limit, and invalid just beyond it.
func TestRaftConfigValidate(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		set   func(r *RaftConfig)
		wrong string // the invalid setting, or "" if all are valid
	}{
		{func(*RaftConfig) {}, ""},
		{func(r *RaftConfig) { r.Heartbeat, r.Election, r.Lease, r.CommitTimeout = 10*ms, 10*ms, 5*ms, ms }, ""},
		{func(r *RaftConfig) { r.Heartbeat, r.Election, r.Lease, r.CommitTimeout = 10*ms-1, 10*ms, 5*ms, ms }, "Raft.Heartbeat"},
		{func(r *RaftConfig) { r.Election = r.Heartbeat - 1 }, "Raft.Election"},
		{func(r *RaftConfig) { r.Lease = 5*ms - 1 }, "Raft.Lease"},
		{func(r *RaftConfig) { r.Lease = r.Heartbeat }, ""},
		{func(r *RaftConfig) { r.Lease = r.Heartbeat + 1 }, "Raft.Lease"},
		{func(r *RaftConfig) { r.CommitTimeout = ms - 1 }, "Raft.CommitTimeout"},
		{func(r *RaftConfig) { r.CommitTimeout = r.Heartbeat - 1 }, ""},
		{func(r *RaftConfig) { r.CommitTimeout = r.Heartbeat }, "Raft.CommitTimeout"},
		{func(r *RaftConfig) { r.TrailingLogs = 64 }, ""},
		{func(r *RaftConfig) { r.TrailingLogs = 63 }, "Raft.TrailingLogs"},
		{func(r *RaftConfig) { r.TrailingBytes = 1 << 20 }, ""},
		{func(r *RaftConfig) { r.TrailingBytes = 1<<20 - 1 }, "Raft.TrailingBytes"},
		{func(r *RaftConfig) { r.SnapshotThreshold = 16 }, ""},
		{func(r *RaftConfig) { r.SnapshotThreshold = 15 }, "Raft.SnapshotThreshold"},
		{func(r *RaftConfig) { r.SnapshotBytes = 1 << 20 }, ""},
		{func(r *RaftConfig) { r.SnapshotBytes = 1<<20 - 1 }, "Raft.SnapshotBytes"},
		{func(r *RaftConfig) { r.SnapshotRetain = 1 }, ""},
		{func(r *RaftConfig) { r.SnapshotRetain = 0 }, "Raft.SnapshotRetain"},
		{func(r *RaftConfig) { r.SnapshotInterval = 10*ms - 1 }, "Raft.SnapshotInterval"},
	} {
		r := DefaultRaftConfig()
		c.set(&r)
		var wrong *configcheck.Error
		if err := r.Validate(); errors.As(err, &wrong) != (c.wrong != "") || (wrong != nil && wrong.Field != c.wrong) {
			t.Errorf("%+v: got %v, want an error for %q", r, err, c.wrong)
		}
	}
}
