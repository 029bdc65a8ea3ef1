//go:build unix

package devcluster

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func createFiles(t *testing.T, dir string, names ...string) {
	t.Helper()
	for _, name := range names {
		path := filepath.Join(dir, name)
		must(t, errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, nil, 0o600)))
	}
}

// useNewHome sets a home directory that is suitable for disks, and returns the place of the disks.
func useNewHome(t *testing.T) string {
	t.Helper()
	home := t.TempDir()
	t.Setenv("HOME", home)
	if !isSuitable(home, t.TempDir()) {
		t.Fatalf("the temporary directory %s is hidden, or in a Git checkout", home)
	}
	return filepath.Join(home, disksDirName)
}

func projectCluster(t *testing.T, project string) *Cluster {
	t.Helper()
	return &Cluster{Dir: filepath.Join(project, DefaultDir), Project: project, Base: testkit.FreePorts(t), Nodes: 1}
}

// prepareProject prepares the cluster of a project, and returns it with its notes.
func prepareProject(t *testing.T, project string) (*Cluster, string) {
	t.Helper()
	d := projectCluster(t, project)
	notes, err := d.Prepare(true)
	must(t, err)
	return d, strings.Join(notes, "\n")
}

func TestEachProjectKeepsItsDisk(t *testing.T) {
	place, first, second := useNewHome(t), filepath.Join(t.TempDir(), ".My App"), filepath.Join(t.TempDir(), ".My App")
	a, _ := prepareProject(t, first)
	b, _ := prepareProject(t, second)
	if filepath.Dir(a.Disk) != place || !strings.HasPrefix(filepath.Base(a.Disk), "myapp-") || a.Disk == b.Disk || !IsClusterDisk(a.Disk) {
		t.Fatalf("got the disks %s and %s", a.Disk, b.Disk)
	}
	createFiles(t, a.Disk, diskIDName)
	must(t, errors.Join(a.ReleaseUnusedDisk(), b.ReleaseUnusedDisk()))
	if entries, _ := os.ReadDir(place); len(entries) != 1 {
		t.Errorf("got the disks %v, want only the used disk", entries)
	}

	moved := first + " moved"
	must(t, os.Rename(first, moved))
	successor, notes := prepareProject(t, first)
	if successor.Disk == a.Disk || !strings.Contains(notes, "moved or deleted projects") {
		t.Errorf("a new project at the old path got the disk %s and the notes %q", successor.Disk, notes)
	}
	must(t, successor.Clear())
	if d, _ := prepareProject(t, moved); d.Disk != a.Disk || !exists(filepath.Join(d.Disk, diskIDName)) {
		t.Errorf("the moved project got the disk %s, want %s with its files", d.Disk, a.Disk)
	}

	copied := projectCluster(t, t.TempDir())
	must(t, os.CopyFS(copied.Dir, os.DirFS(filepath.Join(moved, DefaultDir))))
	if _, err := copied.Prepare(true); err == nil || !strings.Contains(err.Error(), "--fresh") {
		t.Errorf("a copy of the project: got %v", err)
	}
	if must(t, copied.Clear()); !exists(filepath.Join(a.Disk, diskIDName)) {
		t.Error("clearing the copy has deleted the folders of the original")
	}
	if must(t, projectCluster(t, moved).Clear()); exists(place) {
		t.Errorf("%s is left after all projects were cleared", place)
	}
}

func TestFoldersOfAnEarlierReleaseStayInTheirPlace(t *testing.T) {
	place, project := useNewHome(t), t.TempDir()
	createFiles(t, filepath.Join(project, DefaultDir), "disk/"+diskIDName)
	if d, _ := prepareProject(t, project); d.DiskPath() != d.Path("disk") || exists(place) {
		t.Errorf("got the disk %s", d.DiskPath())
	}
}

func TestDisksAvoidProjectsCheckoutsAndHiddenDirectories(t *testing.T) {
	root := t.TempDir()
	createFiles(t, root, "plain/file", "dotfiles/.git/HEAD", ".hidden/home/file", "project/file")
	for _, c := range []struct {
		home, project string
		isInHome      bool
	}{{"plain", "project", true}, {"plain", "plain", false}, {"plain", ".", false}, {"dotfiles", "project", false}, {".hidden/home", "project", false}} {
		home := filepath.Join(root, c.home)
		t.Setenv("HOME", home)
		if got := placesForDisks(filepath.Join(root, c.project))[0]; (filepath.Dir(got) == home) != c.isInHome {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

func TestClearDeletesOnlyTheFilesOfTheCluster(t *testing.T) {
	d, elsewhere := &Cluster{Dir: t.TempDir(), Nodes: 1}, t.TempDir()
	own := []string{"cluster.key", "token", "node-1/log", "node-1/raft.db", "gpu-2/log", "dev-agent-17/lock", "runs.jsonl"}
	foreign := []string{"env/bin/python", "tls/site.key", "disk/image", "agent-2/lock", "node-2/index.js", "main.py"}
	createFiles(t, d.Dir, append(own, foreign...)...)
	if must(t, d.Clear()); !exists(d.Path("token")) {
		t.Error("a file was deleted from a directory without a cluster")
	}
	stranger := &Cluster{Dir: t.TempDir()}
	createFiles(t, stranger.Dir, "dev.json", "token")
	if stranger.Clear() == nil || !exists(stranger.Path("token")) || !exists(stranger.Path("dev.json")) {
		t.Error("the user's own dev.json was taken for a cluster")
	}
	createFiles(t, elsewhere, diskIDName)
	d.Disk = elsewhere
	must(t, errors.Join(os.WriteFile(filepath.Join(elsewhere, ownerFileName), []byte(d.Dir), 0o600), d.saveDescription(), d.Clear()))
	for _, name := range append(own, "dev.json") {
		if exists(d.Path(name)) {
			t.Errorf("%s is left", name)
		}
	}
	for _, name := range foreign {
		if !exists(d.Path(name)) {
			t.Errorf("%s was deleted", name)
		}
	}
	if !exists(filepath.Join(elsewhere, diskIDName)) {
		t.Error("a directory that limpet dev hasn't created was deleted")
	}
}
