package boltfile_test

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/limpet-dev/limpet/cluster/boltfile"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// beginRead stores value in a new database, and returns the mapped copy from a transaction that stays open.
func beginRead(t *testing.T, path string, value []byte) []byte {
	t.Helper()
	db, err := boltfile.Open(path, &bbolt.Options{NoSync: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = db.Close() })
	name := []byte("name")
	if err := db.Update(func(tx *bbolt.Tx) error {
		b, err := tx.CreateBucket(name)
		if err != nil {
			return err
		}
		return b.Put(name, value)
	}); err != nil {
		t.Fatal(err)
	}
	tx, err := db.Begin(false)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = tx.Rollback() })
	return tx.Bucket(name).Get(name)
}

func TestPagesAreReleasedDuringARead(t *testing.T) {
	dir := t.TempDir()
	path, other, link := filepath.Join(dir, "with space.db"), filepath.Join(dir, "other.db"), filepath.Join(dir, "link")
	if err := os.Symlink(dir, link); err != nil {
		t.Fatal(err)
	}
	value := bytes.Repeat([]byte("value"), 20_000)
	mapped := beginRead(t, path, value)
	beginRead(t, other, value)
	if !testkit.IsResident(t, path) {
		t.Fatal("no page is resident after a read")
	}

	t.Chdir(dir)
	boltfile.ReleasePages("missing.db", "link/with space.db")
	if testkit.IsResident(t, path) {
		t.Error("pages are resident after their release")
	}
	if !testkit.IsResident(t, other) {
		t.Error("the pages of another file were released")
	}
	if !bytes.Equal(mapped, value) {
		t.Error("the value of an open transaction has changed")
	}
}
