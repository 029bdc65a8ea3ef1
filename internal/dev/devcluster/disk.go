package devcluster

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"github.com/limpet-dev/limpet/internal/host/files"
	"github.com/limpet-dev/limpet/internal/worker/workerdisk"
)

// The folders of a project's cluster are on a disk outside the project, because git and other tools in a folder search the
// directories above it. The disk's path has no hidden directory, because Express sends no file from such a path.
//
// The file dev.json names the disk, and the disk's owner file names the cluster's directory. So a moved project finds its
// disk, a copy of the project is noticed, and no file in a project can make Limpet delete a directory that it hasn't created.

const (
	disksDirName  = "limpet-dev"
	ownerFileName = "owner"
	diskIDName    = "disk-id" // the first worker with a folder creates it
	// maxProjectNameBytes keeps paths short, because the path of a socket can have only about 100 bytes.
	maxProjectNameBytes = 12
)

// DiskPath returns the directory for the folders of keys.
func (d *Cluster) DiskPath() string { return cmp.Or(d.Disk, d.Path("disk")) }

// IsClusterDisk reports whether path is the disk of a development cluster, and so can be deleted with that cluster.
// A shell keeps such a path in LIMPET_DISK after it has read the file env.
func IsClusterDisk(path string) bool {
	dir := filepath.Dir(path)
	isPlace := slices.Contains([]string{disksDirName, disksDirName + "-" + strconv.Itoa(os.Geteuid())}, filepath.Base(dir))
	if isPlace && (exists(filepath.Join(path, ownerFileName)) || !exists(path)) {
		return true
	}
	return filepath.Base(path) == "disk" && (exists(filepath.Join(dir, "dev.json")) || filepath.Base(dir) == DefaultDir)
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

func ownerOf(disk string) string { return readValue(filepath.Join(disk, ownerFileName)) }

// otherOwner returns the directory of another cluster that uses the disk of d, or "". Then d is a copy of that cluster.
func (d *Cluster) otherOwner() string {
	owner := ownerOf(d.Disk)
	if d.Disk == "" || owner == "" || isSameFile(owner, d.Dir) {
		return ""
	}
	if other, err := readDescription(owner); err != nil || other.Disk != d.Disk {
		return "" // the project has moved
	}
	return owner
}

func isSameFile(a, b string) bool {
	infoA, errA := os.Stat(a)
	infoB, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(infoA, infoB)
}

// prepareDisk makes d the owner of its disk. If d belongs to a project and has no disk yet, it creates one outside the project.
func (d *Cluster) prepareDisk() (notes []string, err error) {
	if owner := d.otherOwner(); owner != "" {
		return nil, newErrorf(Conflict, "%s is a copy of %s, and two clusters can't share the folders in %s; "+
			"to start this copy empty, use `limpet dev --fresh`, which leaves the original as it is", d.Dir, owner, d.Disk)
	}
	if d.Disk != "" && (ownerOf(d.Disk) == "" || !IsClusterDisk(d.Disk)) {
		notes, d.Disk = []string{"the folders in " + d.Disk + " are gone; to start empty, use --fresh"}, ""
	}
	if d.Disk == "" {
		if d.Project == "" || exists(d.Path("disk", diskIDName)) {
			return notes, nil
		}
		if d.Disk, err = createDisk(d.Project); err != nil {
			return nil, err
		}
	}
	if err := files.WriteAtomically(filepath.Join(d.Disk, ownerFileName), []byte(d.Dir+"\n")); err != nil {
		return nil, fmt.Errorf("record the project of the folders: %w", err)
	}
	return append(notes, d.describeAbandonedDisks()...), nil
}

// createDisk creates a directory in the best place that this user can write to. Its path is usually the same after --fresh, because
// shells keep it in LIMPET_DISK.
func createDisk(project string) (string, error) {
	name := strings.Map(func(r rune) rune {
		if strings.ContainsRune("abcdefghijklmnopqrstuvwxyz0123456789-_", r) {
			return r
		}
		return -1
	}, strings.ToLower(filepath.Base(project)))
	name = cmp.Or(name[:min(len(name), maxProjectNameBytes)], "project")
	sum := sha256.Sum256([]byte(project))
	name += "-" + hex.EncodeToString(sum[:2])
	var errs []error
	for _, place := range placesForDisks(project) {
		err := files.CheckOwner(place)
		if err == nil {
			err = os.MkdirAll(place, 0o700)
		}
		if err == nil {
			disk := filepath.Join(place, name)
			for n := 2; ownerOf(disk) != ""; n++ { // a project that has moved away from this path may still need its disk
				disk = filepath.Join(place, name+"-"+strconv.Itoa(n))
			}
			if err = os.MkdirAll(disk, 0o700); err == nil {
				return disk, nil
			}
		}
		errs = append(errs, err)
	}
	return "", newErrorf(Conflict, "found no place for the folders of keys: %v; choose one with `limpet dev --data-dir DIR`", errors.Join(errs...))
}

// placesForDisks returns the directories that can contain the disk of a project, the best first. Both survive a reboot. The home
// directory is better unless it is unsuitable, because some systems delete old files in /var/tmp.
func placesForDisks(project string) (places []string) {
	if home, err := os.UserHomeDir(); err == nil && filepath.IsAbs(home) {
		places = append(places, filepath.Join(home, disksDirName))
	}
	if runtime.GOOS != "windows" {
		places = append(places, filepath.Join("/var/tmp", disksDirName+"-"+strconv.Itoa(os.Geteuid())))
	}
	if len(places) == 2 && !isSuitable(places[0], project) && isSuitable(places[1], project) {
		slices.Reverse(places)
	}
	return places
}

// isSuitable reports whether place is outside the project and outside all Git checkouts, and has no hidden directory.
func isSuitable(place, project string) bool {
	if parent, err := filepath.EvalSymlinks(filepath.Dir(place)); err == nil {
		place = filepath.Join(parent, filepath.Base(place))
	}
	for dir := place; ; dir = filepath.Dir(dir) {
		if strings.HasPrefix(filepath.Base(dir), ".") || exists(filepath.Join(dir, ".git")) || isSameFile(dir, project) {
			return false
		}
		if dir == filepath.Dir(dir) {
			return true
		}
	}
}

// describeAbandonedDisks returns a note if the disks beside the disk of d include some whose projects are gone. Limpet never
// deletes them, because a project that was moved or unmounted looks the same.
func (d *Cluster) describeAbandonedDisks() []string {
	place := filepath.Dir(d.Disk)
	entries, _ := os.ReadDir(place) // only a note depends on it
	var names []string
	for _, e := range entries {
		disk := filepath.Join(place, e.Name())
		if owner := ownerOf(disk); owner != "" && disk != d.Disk && exists(filepath.Join(disk, diskIDName)) {
			if other, err := readDescription(owner); err != nil || other.Disk != disk {
				names = append(names, e.Name())
			}
		}
	}
	if len(names) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("%s has folders of moved or deleted projects, which you can delete if you don't need them: %s", place, strings.Join(names, ", "))}
}

// ReleaseUnusedDisk removes a disk outside the project if no worker has used it. So a project without folders leaves nothing there.
func (d *Cluster) ReleaseUnusedDisk() error {
	if entries, err := os.ReadDir(d.Disk); d.Disk == "" || err != nil || len(entries) > 1 {
		return nil //nolint:nilerr // the next start reports a missing disk
	}
	if err := d.removeDisk(); err != nil {
		return err
	}
	d.Disk = ""
	return d.saveDescription()
}

// removeDisk removes the disks of d. It leaves a disk that names another owner, even one that seems to be gone, because d may be a
// copy of a project that was moved or unmounted.
func (d *Cluster) removeDisk() error {
	if exists(d.Path("disk", diskIDName)) {
		if err := workerdisk.RemoveTree(d.Path("disk")); err != nil {
			return fmt.Errorf("remove the folders: %w", err)
		}
	}
	if d.Disk == "" || !IsClusterDisk(d.Disk) || !isSameFile(ownerOf(d.Disk), d.Dir) {
		return nil
	}
	if err := workerdisk.RemoveTree(d.Disk); err != nil {
		return fmt.Errorf("remove the folders: %w", err)
	}
	_ = os.Remove(filepath.Dir(d.Disk)) // fails if other projects have disks there
	return nil
}
