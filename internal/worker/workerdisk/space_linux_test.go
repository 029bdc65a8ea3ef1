package workerdisk

// These tests fill real file systems. They need root, and the programs that format them.

import (
	"crypto/rand"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

const mountsVariable = "LIMPET_TEST_OWN_MOUNTS"

// hasOwnMounts reports whether this process has a mount namespace of its own. Otherwise, it runs the test in a process that has.
func hasOwnMounts(t *testing.T) bool {
	t.Helper()
	if os.Getenv(mountsVariable) != "" {
		return true
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.run=^"+t.Name()+"$")
	cmd.Env, cmd.SysProcAttr = append(os.Environ(), mountsVariable+"=1"), &unix.SysProcAttr{Unshareflags: unix.CLONE_NEWNS}
	switch out, err := cmd.CombinedOutput(); {
	case cmd.ProcessState == nil:
		t.Skipf("a file system of its own needs root: %v", err)
	case err != nil:
		t.Errorf("%v:\n%s", err, out)
	case strings.Contains(string(out), "--- SKIP"):
		t.Skipf("%q", out)
	}
	return false
}

// mountVolume runs a script that mounts a file system at $DIR, and can use the file $IMAGE.
func mountVolume(t *testing.T, script string) string {
	t.Helper()
	dir := t.TempDir()
	cmd := exec.CommandContext(t.Context(), "sh", "-ec", script)
	cmd.Env = append(os.Environ(), "DIR="+dir, "IMAGE="+filepath.Join(t.TempDir(), "image"))
	out, err := cmd.CombinedOutput()
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	if err != nil {
		t.Skipf("this machine can't make the file system: %v: %s", err, out)
	}
	return dir
}

// fill creates files in dir until the disk refuses even an empty one or a byte, or until isEnough returns true.
func fill(t *testing.T, dir string, largest int, isEnough func() bool) {
	t.Helper()
	data := make([]byte, largest)
	_, _ = rand.Read(data)
	for size := largest; !isEnough(); {
		if err := os.WriteFile(filepath.Join(dir, "fill-"+rand.Text()), data[:size], 0o600); err != nil {
			if !isOutOfSpace(err) {
				t.Fatal(err)
			}
			if size /= 16; size == 0 {
				return
			}
		}
	}
}

func useRealSpace(cfg *Config) { cfg.Usage, cfg.SkipsProbe, cfg.SkipsSync = nil, false, false }

// fullVolume is one way in which a disk can be full.
type fullVolume struct {
	mount    string
	fileSize int
	shortage limpetv1.DiskSpace_Shortage
	// keepsRootsBlocks is true if the test, which runs as root, leaves the blocks that are reserved for root.
	keepsRootsBlocks bool
}

const (
	mountImage = "; mount -o loop $IMAGE $DIR"
	mountExt4  = "truncate -s 32M $IMAGE; mkfs.ext4 -q "
)

func TestDiskWithoutBytes(t *testing.T) {
	fullVolume{mount: "mount -t tmpfs -o size=8m test $DIR", fileSize: 1 << 20, shortage: limpetv1.DiskSpace_BYTES}.check(t)
}

func TestDiskWithoutInodes(t *testing.T) {
	fullVolume{mount: "mount -t tmpfs -o size=8m,nr_inodes=200 test $DIR", shortage: limpetv1.DiskSpace_INODES}.check(t)
}

func TestExt4WithoutBytes_Release(t *testing.T) {
	fullVolume{mount: mountExt4 + "-m 0 $IMAGE" + mountImage, fileSize: 1 << 20, shortage: limpetv1.DiskSpace_BYTES}.check(t)
}

func TestExt4WithoutInodes_Release(t *testing.T) {
	fullVolume{mount: mountExt4 + "-N 200 $IMAGE" + mountImage, shortage: limpetv1.DiskSpace_INODES}.check(t)
}

func TestExt4WithOnlyRootsBlocks_Release(t *testing.T) {
	fullVolume{mount: mountExt4 + "-m 30 $IMAGE" + mountImage, fileSize: 1 << 20, shortage: limpetv1.DiskSpace_BYTES, keepsRootsBlocks: true}.check(t)
}

// Btrfs refuses writes with EDQUOT while it shows free space, and needs new space to overwrite a record.
func TestBtrfsAtItsQuota_Release(t *testing.T) {
	const mount = "truncate -s 256M $IMAGE; mkfs.btrfs -q $IMAGE" + mountImage + "; btrfs quota enable $DIR; btrfs quota rescan -w $DIR; btrfs qgroup limit 16M $DIR"
	fullVolume{mount: mount, fileSize: 1 << 20, shortage: limpetv1.DiskSpace_QUOTA}.check(t)
}

func (v fullVolume) check(t *testing.T) {
	t.Helper()
	if !hasOwnMounts(t) {
		return
	}
	c, root := newCluster(), mountVolume(t, v.mount)
	c.hasOtherDisks = true
	w := c.start(t, root, useRealSpace)
	fillUp := func(dir string) {
		fill(t, dir, v.fileSize, func() bool { return v.keepsRootsBlocks && usageOf(root).FreeBytes == 0 })
		w.expireProbe()
	}
	wantDeclined := func(w *worker, space, key string) {
		t.Helper()
		_, err := w.tryOpen(space, key)
		if wantError(t, err, ErrStale); c.shortage != v.shortage {
			t.Fatalf("got the shortage %v, want %v", c.shortage, v.shortage)
		}
	}
	wantRoom := func(key string) {
		t.Helper()
		w.sweep()
		unix.Sync() // Btrfs frees space later
		w.wantShortage(limpetv1.DiskSpace_NONE)
		w.use(hard, key, "", "new")
	}

	// A small but empty volume keeps its SOFT folders.
	cache := w.use(soft, "cache", "", "cache")
	w.wantShortage(limpetv1.DiskSpace_NONE)
	w.use(soft, "cache", "cache", "cache")

	// The cleanup makes room by deleting a SOFT folder.
	fillUp(cache)
	wantDeclined(w, hard, "new")
	wantRoom("after the cache")

	// It removes the folder of a deleted key.
	fillUp(w.use(hard, "deleted", "", "deleted"))
	c.deleteKey(hard, "deleted")
	wantRoom("after the deletion")

	// A HARD key loads, also in a worker that starts on the full disk, and can delete its files.
	w.use(soft, "cache", "", "cache")
	fillUp(w.use(hard, "work", "", "work"))
	w.Kill()
	w = c.start(t, root, useRealSpace)
	w.open(hard, "work").Close()
	w.sweep()
	f := w.open(hard, "work")
	fillUp(f.Path)
	w.wantShortage(v.shortage)
	wantDeclined(w, soft, "cache")
	wantDeclined(c.start(t, filepath.Join(root, "new-disk"), useRealSpace), hard, "new")
	f.Close()
	f = w.open(hard, "work")
	wantText(t, f, "work")
	files, _ := filepath.Glob(filepath.Join(f.Path, "fill-*"))
	for _, file := range files {
		must(t, os.Remove(file))
	}
	wantRoom("after the key's own cleanup")
}

func TestReadOnlyDisk(t *testing.T) {
	if !hasOwnMounts(t) {
		return
	}
	c, root := newCluster(), mountVolume(t, "mount -t tmpfs -o size=8m test $DIR")
	c.hasOtherDisks = true
	running := c.start(t, root, useRealSpace)
	running.use(soft, "k", "", "1")
	running.use(hard, "k", "", "1")
	must(t, unix.Mount("", root, "", unix.MS_REMOUNT|unix.MS_RDONLY, ""))
	for _, w := range []*worker{running, c.start(t, root, useRealSpace)} {
		for _, name := range []keyName{{soft, "k"}, {hard, "new"}} {
			_, err := w.tryOpen(name.space, name.key)
			wantError(t, err, ErrStale)
		}
		_, err := w.tryOpen(hard, "k")
		wantError(t, err, unix.EROFS)
		w.wantShortage(limpetv1.DiskSpace_UNWRITABLE)
	}
	must(t, unix.Mount("", root, "", unix.MS_REMOUNT, ""))
	running.wantShortage(limpetv1.DiskSpace_NONE)
	running.use(hard, "k", "1", "2")
}

func TestSocketFitsIntoAFolder(t *testing.T) {
	const diskBytes, nameBytes = 50, 34     // with the folder and a final zero, they are the 104 bytes of macOS
	parent, err := os.MkdirTemp("/tmp", "") //nolint:usetesting // its path must be short
	must(t, err)
	t.Cleanup(func() { must(t, os.RemoveAll(parent)) })
	path := newCluster().start(t, fmt.Sprintf("%s/%0*d", parent, diskBytes-len(parent)-1, 0)).use(hard, "k", "", "1")
	resolved, err := filepath.EvalSymlinks(path)
	must(t, err)
	listener, err := new(net.ListenConfig).Listen(t.Context(), "unix", filepath.Join(resolved, strings.Repeat("s", nameBytes)))
	must(t, err)
	must(t, listener.Close())
}
