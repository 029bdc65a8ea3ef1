package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// These are separate tests, so that they can run in different slices of the release tests.

func TestDeletingKeysFreesAFullDisk_Release(t *testing.T) {
	fullDiskCase{nodes: 1, valuesMiB: 600, freeMiB: 80, isDeleted: everySecondKey}.check(t)
}

func TestDeletingKeysFreesAFullDiskInOnePiece_Release(t *testing.T) {
	fullDiskCase{nodes: 1, valuesMiB: 300, freeMiB: 80, isDeleted: secondHalfOfKeys}.check(t)
}

func TestDeletingKeysFreesAFollower_Release(t *testing.T) {
	fullDiskCase{nodes: 3, valuesMiB: 300, freeMiB: 80, isDeleted: everySecondKey}.check(t)
}

func TestDeletingKeysFreesAFollowerInOnePiece_Release(t *testing.T) {
	fullDiskCase{nodes: 3, valuesMiB: 300, freeMiB: 80, isDeleted: secondHalfOfKeys}.check(t)
}

func TestDeletingKeysFreesADiskWithLittleRoom_Release(t *testing.T) {
	fullDiskCase{nodes: 1, valuesMiB: 300, freeMiB: 20, isDeleted: everySecondKey}.check(t)
}

func everySecondKey(i, _ int) bool      { return i%2 == 0 }
func secondHalfOfKeys(i, keys int) bool { return i >= keys/2 }

// fullDiskCase describes a disk of 1 GiB that refuses calls. With three nodes, it belongs to a follower.
type fullDiskCase struct {
	nodes     int
	valuesMiB int
	freeMiB   uint64 // another file takes the rest
	isDeleted func(i, keys int) bool
}

// check fills the disk until the node can't free anything. Then it only follows the error's advice to delete keys.
func (c fullDiskCase) check(t *testing.T) {
	t.Helper()
	d := startOnSmallDisks(t, c.nodes)
	keys, full := d.importKeys(c.valuesMiB), d.followerOrOnlyNode()
	d.awaitFullDisk(full)
	d.fillDisk(full, c.freeMiB<<20)
	probe := keys
	testkit.WaitFor(t, "a refusal", func() bool { probe++; return !d.tryImport([]int{probe}, 10) })

	deletion := []string{"key", "delete", "--yes"}
	for i := range keys {
		if c.isDeleted(i, keys) {
			deletion = append(deletion, fmt.Sprintf("doc/%05d", i))
		}
	}
	before, began := d.freeBytes(full), time.Now()
	d.run(deletion...)
	for !d.tryImport([]int{probe}, 10) {
		if time.Sleep(100 * time.Millisecond); time.Since(began) > 2*time.Minute {
			t.Fatalf("calls are still refused: %s", d.run("cluster", "status", "-o", "json"))
		}
	}
	t.Logf("accepted after %s; %d MiB were free, and now %d MiB", time.Since(began).Round(time.Second), before>>20, d.freeBytes(full)>>20)
	testkit.WaitFor(t, "the space of all deleted keys", func() bool { return d.freeBytes(full) > before+uint64(c.valuesMiB)<<20*4/10 })
	if got := strings.Count(d.run("key", "export", "doc", "--prefix", "000"), "\n"); got < 50 {
		t.Errorf("only %d of the first 100 keys are left", got)
	}
}

// Without room for one slice, deletions are recorded but free nothing. The node must keep running, and say what helps.
func TestADiskWithoutAnySpaceNamesItsRemedy_Release(t *testing.T) {
	d := startOnSmallDisks(t, 1)
	d.importKeys(100)
	d.awaitFullDisk(0)
	removeFile := d.fillDisk(0, 1<<20)
	d.run("key", "delete", "--all", "doc", "--prefix", "00", "--yes")
	testkit.WaitFor(t, "the advice", func() bool { return strings.Contains(d.run("cluster", "status", "-o", "json"), "delete other files") })
	removeFile()
	testkit.WaitFor(t, "the space of the deleted keys", func() bool { return d.freeBytes(0) > 130<<20 && d.tryImport([]int{0}, 10) })
}

// smallDisks is a cluster in which each node has a disk of 1 GiB.
type smallDisks struct {
	*devcluster.Cluster

	t *testing.T
}

func startOnSmallDisks(t *testing.T, nodes int) smallDisks {
	t.Helper()
	d := smallDisks{prepareTestCluster(t, &devcluster.Cluster{Nodes: nodes, LogDir: t.TempDir()}), t}
	for n := range nodes {
		(&testNode{T: t, dir: d.Path(d.Name(n))}).mountDisk("1g")
	}
	t.Cleanup(func() {
		if d.Stop(); t.Failed() {
			for n := range nodes {
				log, _ := os.ReadFile(d.LogDir + "/" + d.Name(n) + ".log")
				t.Logf("%s: %s", d.Name(n), log[max(0, len(log)-6000):])
			}
		}
	})
	if _, err := d.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	d.run("settings", "set", "max-stored-bytes=1GiB")
	return d
}

func (d smallDisks) connect(args ...string) []string {
	return append(args, "--addr", d.GRPC(0), "--token-file", d.Path("node-1", "admin.token"))
}

func (d smallDisks) run(args ...string) string {
	d.t.Helper()
	return runSuccessfully(d.t, d.connect(args...)...)
}

// tryImport stores keys with values that don't compress. It returns false if a disk is nearly full.
func (d smallDisks) tryImport(keys []int, valueBytes int) bool {
	d.t.Helper()
	var lines, out bytes.Buffer
	for _, key := range keys {
		fmt.Fprintf(&lines, `{"class":"doc","key":"%05d","state":{"text":%q}}`+"\n", key, clustertest.RandomText(uint64(key), valueBytes))
	}
	code := run(d.t.Context(), d.connect("key", "import", "--replace", "--force"), stdio{&lines, &out, &out})
	if code != exitOK && !strings.Contains(out.String(), "nearly full") {
		d.t.Fatalf("the import has failed: %s", &out)
	}
	return code == exitOK
}

// importKeys stores values of the given total size, and returns the number of their keys.
func (d smallDisks) importKeys(mebibytes int) (keys int) {
	d.t.Helper()
	const keysPerMiB, keysPerImport = 16, 256
	keys = mebibytes * keysPerMiB
	// In this order, each new table overlaps all others, which makes compactions as large as possible.
	for batch := range slices.Chunk(rand.New(rand.NewPCG(1, 2)).Perm(keys), keysPerImport) {
		testkit.WaitFor(d.t, "room for more keys", func() bool { return d.tryImport(batch, 1<<20/keysPerMiB) })
	}
	return keys
}

// awaitFullDisk leaves 80 MiB free on the disk of a node, until the node has nothing left to free.
func (d smallDisks) awaitFullDisk(n int) {
	d.t.Helper()
	testkit.WaitFor(d.t, "the node to free all it can", func() bool {
		d.fillDisk(n, 80<<20)
		return strings.Contains(d.run("cluster", "status", "-o", "json"), "files outside the data directory")
	})
}

func (d smallDisks) followerOrOnlyNode() int {
	d.t.Helper()
	var status struct{ Leader string }
	if err := json.Unmarshal([]byte(d.run("cluster", "status", "-o", "json")), &status); err != nil {
		d.t.Fatal(err)
	}
	if status.Leader == d.Name(0) {
		return d.Nodes - 1
	}
	return 0
}

func (d smallDisks) freeBytes(n int) uint64 {
	free, _ := logstore.DiskSpace(d.Path(d.Name(n)))
	return free
}

// fillDisk adds a file without a name to the disk of a node, so that at most free bytes are left.
func (d smallDisks) fillDisk(n int, free uint64) (remove func()) {
	d.t.Helper()
	have := d.freeBytes(n)
	if have <= free {
		return func() {}
	}
	file, err := os.CreateTemp(d.Path(d.Name(n)), "")
	if err == nil {
		d.t.Cleanup(func() { _ = file.Close() })
		if err = os.Remove(file.Name()); err == nil {
			err = syscall.Fallocate(int(file.Fd()), 0, 0, int64(have-free))
		}
	}
	if err != nil {
		d.t.Fatal(err)
	}
	return func() { _ = file.Close() }
}
