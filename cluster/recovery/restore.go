package recovery

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/cluster/backup"
	"github.com/limpet-dev/limpet/cluster/levels"
	"github.com/limpet-dev/limpet/cluster/member"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// CheckRestore returns an error that wraps [member.ErrRefused] if a backup must not replace the current state of a
// cluster with these servers.
func CheckRestore(b *backup.File, now state.View, servers []levels.Server, r clusterapi.Restore) error {
	switch {
	case b.Sum != r.Sum:
		return fmt.Errorf("%w: this node received another backup, with the checksum %x; upload the backup again", member.ErrRefused, b.Sum)
	case b.Level > now.Level() && b.Level > levels.CommonLevel(servers):
		return clusterapi.Mark(levels.Refuse(feature.BackupOf(b.Level), now.Level(), servers), member.ErrRefused)
	case !now.Has(feature.Restore):
		// Older builds know no eras, so they would accept reports that workers sent before the restore.
		return clusterapi.Mark(levels.Refuse(feature.Restore, now.Level(), servers), member.ErrRefused)
	}
	return checkDataLoss(now, b, r)
}

// newEraNumber returns a random era number that isn't in used. A cluster gets a new era when it continues from saved
// state. Because the number is random, two clusters that continue from the same backup get different ones.
func newEraNumber(used ...int64) int64 {
	for {
		if era := 2 + rand.Int64N(1<<31); !slices.Contains(used, era) { //nolint:gosec // the number isn't secret
			return era
		}
	}
}

// RestoredState is the state with which a restore replaces the current one.
type RestoredState struct {
	View state.View
	// Writes lead from SavedValues, the values in the backup, to the values of View.
	SavedValues state.ValuesID
	Writes      []state.ValueWrite
}

// NewRestoredState returns the state with which a restore replaces the current one. It checks once more whether data would be
// lost, because the cluster may have accepted more data while the leader prepared the restore.
func NewRestoredState(b *backup.File, now state.View, r clusterapi.Restore) (RestoredState, error) {
	if err := checkDataLoss(now, b, r); err != nil {
		return RestoredState{}, err
	}
	return adaptBackupState(b, now, r.Actor)
}

// checkDataLoss returns an error if the restore would delete data that the operator hasn't agreed to lose.
func checkDataLoss(now state.View, b *backup.File, r clusterapi.Restore) error {
	has, tokens := now.Counts(), 0
	for _, t := range now.Tokens("") {
		if !strings.HasPrefix(t.Creator, "node ") { // each node creates such a token for itself, so it is no data of users
			tokens++
		}
	}
	switch {
	case has.Runs+has.Workers+has.Workflows+tokens+now.StoredTotal().Keys == 0 && now.CountTenants() <= 1:
		return nil
	case !r.Replace:
		return fmt.Errorf("%w: this cluster has %d live runs, %d workers, %d workflows, %d stored keys, %d tokens and %d tenants; the restore deletes all data that is not in the backup: to continue, use --yes",
			member.ErrRefused, has.LiveRuns, has.Workers, has.Workflows, now.StoredTotal().Keys, tokens, now.CountTenants())
	case b.ClusterID != now.ClusterID() && !r.Foreign:
		return fmt.Errorf("%w: the backup is from cluster %s, but this is cluster %s: to replace the data of this cluster, use --other-cluster", member.ErrRefused, b.ClusterID, now.ClusterID())
	}
	return nil
}

// adaptBackupState adapts the state of a backup to this cluster, so that all nodes accept it as newer than their
// current state. actor is the operator whom the audit log names.
func adaptBackupState(b *backup.File, now state.View, actor string) (RestoredState, error) {
	s, err := b.State(state.Stamp{Instant: now.Now() + 1, Wall: now.Wall()}, now.Seq()+1)
	if err != nil {
		return RestoredState{}, err
	}
	m := fsm.Fork(s.View)
	writes := m.ContinueAfterRestore(fsm.RestoreOptions{
		ClusterID: now.ClusterID(), Former: now.FormerIDs(), Era: newEraNumber(now.Era(), s.Era()), Level: now.Level(), Actor: actor, Action: "snapshot restore",
		Wall: time.Now().UnixNano(), SavedWall: b.Taken.UnixNano(),
		Why: cause.Because(cause.ClusterRestored, b.Taken.UTC().Format(time.RFC3339)),
	})
	m.KeepRevoked(now)
	if b.ClusterID == now.ClusterID() || slices.Contains(now.FormerIDs(), b.ClusterID) {
		m.KeepKeys(now)
	}
	return RestoredState{View: m.View(), SavedValues: s.ValuesID(), Writes: writes}, nil
}
