package recovery

import (
	"errors"
	"io"
	"path/filepath"
	"slices"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/backup"
	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/levels"
	"github.com/limpet-dev/limpet/cluster/member"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

func newMachine(t *testing.T, cmds ...fsm.Command) *fsm.Machine {
	t.Helper()
	m := fsm.NewMachine()
	mustApply(t, m, time.Millisecond, cmds...)
	return m
}

// newBackup returns a backup that was taken at 03:04:05 UTC on 2 January 2030.
func newBackup(t *testing.T, view state.View) *backup.File {
	t.Helper()
	path := filepath.Join(t.TempDir(), "backup")
	_, err := backup.Create(path, func(w io.Writer) (clusterapi.Snapshot, error) {
		return backup.Write(w, view, nil, time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC))
	})
	must(t, err)
	b, err := backup.Open(path)
	must(t, err)
	t.Cleanup(func() { must(t, b.Close()) })
	return b
}

func TestRestoreNeedsLevelsThatAllNodesSupport(t *testing.T) {
	for name, c := range map[string]struct {
		backup, cluster int
		server          levels.Server
		want            cause.Code
	}{
		"a newer backup that all nodes support": {6, 5, levels.Server{Level: 6, IsAlive: true}, ""},
		"a backup that is too new for a node":   {7, 5, levels.Server{Level: 6, IsAlive: true}, cause.NodesTooOld},
		"the same level while a node is down":   {6, 6, levels.Server{Level: 6}, ""},
		"a newer backup while a node is down":   {6, 5, levels.Server{Level: 6}, cause.NodesTooOld},
		"a backup without eras":                 {4, 5, levels.Server{Level: 5, IsAlive: true}, ""},
		"a cluster without eras":                {4, 4, levels.Server{Level: 5, IsAlive: true}, cause.LevelRisesSoon},
	} {
		b := &backup.File{Snapshot: clusterapi.Snapshot{Level: c.backup}}
		now := newMachine(t, bootstrap(firstID, int32(c.cluster))).View()
		err := CheckRestore(b, now, []levels.Server{c.server}, clusterapi.Restore{})
		no, ok := errors.AsType[*fsm.Refusal](err)
		isRefused := ok && no.Why.Code == c.want && errors.Is(err, member.ErrRefused)
		if (c.want == "" && err != nil) || (c.want != "" && !isRefused) {
			t.Errorf("%s: got %v, want the reason %q", name, err, c.want)
		}
	}
}

func TestRestoreNeedsConsentOnlyToDeleteDataOfUsers(t *testing.T) {
	token := func(creator string) fsm.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_KeepToken{KeepToken: &limpetv1.KeepToken{TenantId: tenant, TokenId: someID, Role: "sdk", Ttl: int64(time.Hour), Actor: creator}}}
	}
	for name, c := range map[string]struct {
		cmd         fsm.Command
		isUsersData bool
	}{
		"the token of a node":      {token("node a"), false},
		"the token of an operator": {token("nodes-admin"), true},
		"a worker":                 {clustertest.RegisterWorker(1), true},
		"a workflow":               {putWorkflow(t), true},
		"a second tenant":          {&limpetv1.Command{Kind: &limpetv1.Command_PutTenant{PutTenant: &limpetv1.PutTenant{TenantId: someID, Name: "second", Create: true}}}, true},
	} {
		now := newMachine(t, bootstrap(firstID, state.NewestLevel), c.cmd).View()
		for _, r := range []struct {
			backupOf string
			options  clusterapi.Restore
			consents bool
		}{
			{firstID, clusterapi.Restore{}, false},
			{firstID, clusterapi.Restore{Replace: true}, true},
			{"another cluster", clusterapi.Restore{Replace: true}, false},
			{"another cluster", clusterapi.Restore{Foreign: true}, false},
			{"another cluster", clusterapi.Restore{Replace: true, Foreign: true}, true},
		} {
			var want error
			if c.isUsersData && !r.consents {
				want = member.ErrRefused
			}
			if err := CheckRestore(&backup.File{Snapshot: clusterapi.Snapshot{ClusterID: r.backupOf}}, now, nil, r.options); !errors.Is(err, want) {
				t.Errorf("%s, backup of %s, replace %t, foreign %t: got %v, want %v", name, r.backupOf, r.options.Replace, r.options.Foreign, err, want)
			}
		}
	}
}

// The restored state continues the cluster. Its signing keys come from the backup only if another cluster has saved it,
// because the tokens of that cluster must stay valid.
func TestRestoredStateContinuesTheCluster(t *testing.T) {
	m := newMachine(t, bootstrap(firstID, state.NewestLevel))
	m.ContinueAfterRestore(fsm.RestoreOptions{ClusterID: "recovered", Former: []string{firstID}, Era: 2})
	mustApply(t, m, time.Hour, clustertest.RegisterWorker(1), clustertest.RegisterWorker(2))
	now := m.View()
	for backupOf, wantKey := range map[string]string{"recovered": "key-1", firstID: "key-1", "another cluster": "saved key"} {
		first := bootstrap(backupOf, 5)
		first.GetBootstrap().KeyId = "saved key"
		restored, err := NewRestoredState(newBackup(t, newMachine(t, first).View()), now, clusterapi.Restore{Replace: true, Foreign: true, Actor: "ops"})
		must(t, err)
		got := restored.View
		if keys := got.Keys(); len(keys) != 1 || keys[0].ID != wantKey {
			t.Errorf("backup of %s: got the keys %+v, want only %s", backupOf, keys, wantKey)
		}
		if got.ClusterID() != "recovered" || !slices.Equal(got.FormerIDs(), []string{firstID}) || got.Level() != state.NewestLevel {
			t.Errorf("backup of %s: got cluster %q after %q at level %d, want the ids and the level of the cluster", backupOf, got.ClusterID(), got.FormerIDs(), got.Level())
		}
		if got.Era() <= 2 || got.Now() <= now.Now() || got.Seq() <= now.Seq() {
			t.Errorf("backup of %s: got era %d, time %d and seq %d; want a new era, and more than %d and %d", backupOf, got.Era(), got.Now(), got.Seq(), now.Now(), now.Seq())
		}
		if audit := got.Audits(tenant, 1); len(audit) != 1 || audit[0].Actor != "ops" || audit[0].Action != "snapshot restore" ||
			audit[0].Why.Code != cause.ClusterRestored || !slices.Equal(audit[0].Why.Args, []string{"2030-01-02T03:04:05Z"}) {
			t.Errorf("backup of %s: got the audit records %+v, want a restore by ops with the time of the backup", backupOf, audit)
		}
	}
}

func TestDamagedBackupIsNotRestored(t *testing.T) {
	now := newMachine(t, bootstrap(firstID, state.NewestLevel)).View()
	b := newBackup(t, now)
	b.Sum[0]++
	if _, err := NewRestoredState(b, now, clusterapi.Restore{}); !errors.Is(err, backup.ErrDamaged) {
		t.Errorf("got %v, want ErrDamaged", err)
	}
}
