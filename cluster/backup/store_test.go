package backup_test

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/cluster/backup"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// A restore uses the newest backup if no name is given. If there are backups of several clusters, the operator must
// choose one, because they contain different states.
func TestNewest(t *testing.T) {
	const one, two = "limpet-c-1-", "limpet-c-2-"
	for _, c := range []struct {
		names []string
		want  string
		err   error
	}{
		{nil, "", backup.ErrNoneFound},
		{[]string{"mine", "mine.backup", one + "20000101T000000Z", one + "20001301T000000Z.backup", "limpet.backup", "other-c-1-20000101T000000Z.backup"}, "", backup.ErrNoneFound},
		{[]string{one + "20010101T000000Z.backup", one + "20260101T000000Z.backup", "zzz", one + "20000101T000000Z.backup"}, one + "20260101T000000Z.backup", nil},
		{[]string{two + "20260101T000000Z.backup", one + "20000101T000000Z.backup", two + "20000101T000000Z.backup"}, "", backup.ErrSeveralClusters},
	} {
		got, err := backup.Newest(c.names)
		if got != c.want || !errors.Is(err, c.err) || (errors.Is(err, backup.ErrSeveralClusters) && !strings.Contains(err.Error(), one+"*, "+two+"*")) {
			t.Errorf("names %q: got %q, %v; want %q, %v", c.names, got, err, c.want, c.err)
		}
	}
}

func TestDirectoryIsCreatedWithoutAccessForOthers(t *testing.T) {
	path := filepath.Join(t.TempDir(), "a", "b")
	d, view := backup.Directory(path), testState(t)
	if names, err := d.Names(t.Context(), "x"); err != nil || len(names) > 0 || d.String() != path {
		t.Errorf("got directory %s with %q, %v", d, names, err)
	}
	if stat, err := os.Stat(path); err != nil || stat.Mode().Perm() != 0o700 {
		t.Errorf("got mode %v, %v; want no access for others", stat, err)
	}
	for _, name := range []string{"x-1", "x-2", "y-1"} {
		if _, err := d.Create(t.Context(), name, func(w io.Writer) (clusterapi.Snapshot, error) { return backup.Write(w, view, nil, time.Now()) }); err != nil {
			t.Fatal(err)
		}
	}
	if err := d.Remove(t.Context(), "x-1"); err != nil {
		t.Fatal(err)
	}
	if names, err := d.Names(t.Context(), "x"); err != nil || !slices.Equal(names, []string{"x-2"}) {
		t.Errorf("got %q, %v", names, err)
	}
}

// Clean must remove only old unfinished files of its own cluster. A newer file may belong to a backup that another node
// is writing.
func TestCleanRemovesOnlyOldPartsOfTheCluster(t *testing.T) {
	dir, hour := t.TempDir(), time.Now().Add(-time.Hour)
	stay := []string{".a-1.backup.2.part", ".b-1.backup.1.part", "a-1.backup"}
	for _, name := range append(stay, ".a-1.backup.1.part") {
		made := hour
		if name == stay[0] {
			made = hour.Add(time.Minute)
		}
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Chtimes(path, made, made); err != nil {
			t.Fatal(err)
		}
	}
	if err := backup.Directory(dir).Clean(t.Context(), "a-", time.Hour); err != nil {
		t.Fatal(err)
	}
	if left, err := backup.Directory(dir).Names(t.Context(), ""); err != nil || !slices.Equal(left, stay) {
		t.Errorf("got remaining files %q, %v; want %q", left, err, stay)
	}
}
