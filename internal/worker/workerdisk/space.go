package workerdisk

// This file finds out whether the disk is full, and keeps it usable then.
//
// A disk is nearly full below its margin of free bytes or inodes, and cleanup.go then deletes SOFT folders. A disk of caches stays
// close to this margin, and is healthy. So it counts as full only below half of the margin, and until it has the whole margin again.
//
// The system's figures show neither the quota of a user nor a read-only mount. So a measurement also writes a small file.
//
// On a file system that copies on write, even a record that is overwritten in place needs space. Without that, no key could load and
// delete its files. So the disk has a reserve: files that are deleted when a record needs their space, and written again when there
// is room. They go one at a time, because a server that keeps writing soon takes all that is free.

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

const (
	// The margins are a tenth of the disk, up to these numbers.
	maxMarginBytes  = 2 << 30
	maxMarginInodes = 100_000

	reserveName = "reserve"
	probeName   = "probe"
	// The reserve has a hundredth of the disk, up to maxReserveBytes.
	maxReserveBytes = 1 << 20
	reserveFiles    = 8
	// probeBytes is more than any file system stores in the inode itself.
	probeBytes = 16 << 10
	// probeInterval is how long a successful probe counts, so that frequent loads don't pay for it.
	probeInterval = time.Second
)

// Usage contains the figures of a file system. A total is 0 if the file system doesn't report it.
type Usage struct {
	// FreeBytes leaves out the blocks that are reserved for root.
	FreeBytes, TotalBytes   int64
	FreeInodes, TotalInodes int64
}

// shortage returns what the disk lacks if it needs its margins, divided by divisor.
func (u Usage) shortage(divisor int64) limpetv1.DiskSpace_Shortage {
	switch {
	case u.FreeBytes < min(maxMarginBytes, u.TotalBytes/10)/divisor:
		return limpetv1.DiskSpace_BYTES
	case u.FreeInodes < min(maxMarginInodes, u.TotalInodes/10)/divisor:
		return limpetv1.DiskSpace_INODES
	}
	return limpetv1.DiskSpace_NONE
}

// measure returns the state of the disk for the cluster, and logs each change of its shortage.
func (d *Disk) measure(ctx context.Context) *limpetv1.DiskSpace {
	idErr := d.restoreID(ctx)
	d.space.Lock()
	defer d.space.Unlock()
	usage, divisor := d.cfg.Usage(), int64(2)
	if d.shortage != limpetv1.DiskSpace_NONE {
		divisor = 1
	}
	shortage := usage.shortage(divisor)
	var err error
	if shortage == limpetv1.DiskSpace_NONE {
		err = errors.Join(idErr, d.probe(usage))
	}
	switch {
	case errors.Is(idErr, errOtherID):
		shortage, err = limpetv1.DiskSpace_REPLACED, idErr
	case isOutOfSpace(err):
		shortage = limpetv1.DiskSpace_QUOTA
	case isUnwritable(err):
		shortage = limpetv1.DiskSpace_UNWRITABLE
	}
	switch {
	case shortage == d.shortage:
	case shortage == limpetv1.DiskSpace_NONE:
		d.cfg.Logger.Info("the disk has room for new folders again", "path", d.path)
	case err != nil:
		d.cfg.Logger.Warn("the disk refuses new files, so new folders go to other disks", "path", d.path, "error", err)
	default:
		d.cfg.Logger.Warn("the disk is full, so new folders go to other disks", "path", d.path, "free_bytes", usage.FreeBytes, "free_inodes", usage.FreeInodes)
	}
	d.shortage = shortage
	return &limpetv1.DiskSpace{FreeBytes: usage.FreeBytes, TotalBytes: usage.TotalBytes, Shortage: shortage}
}

// probe completes the reserve, and writes and deletes a file. After a shortage, this file is larger, so that a disk at its quota stays
// full until it has clearly more room. The caller must have d.space.
func (d *Disk) probe(usage Usage) error {
	if d.cfg.SkipsProbe || time.Since(d.probedAt) < probeInterval {
		return nil
	}
	reserveBytes := min(maxReserveBytes, cmp.Or(usage.TotalBytes/100, maxReserveBytes))
	size := int64(probeBytes)
	if d.shortage != limpetv1.DiskSpace_NONE {
		size = max(size, reserveBytes)
	}
	return d.change(func() error {
		if err := ensureDirectory(filepath.Join(d.path, reserveName)); err != nil {
			return err
		}
		for i := range reserveFiles {
			if _, missing := os.Lstat(d.reservePath(i)); missing != nil {
				if err := writeRandomFile(d.reservePath(i), reserveBytes/reserveFiles); err != nil {
					return err
				}
			}
		}
		path := filepath.Join(d.path, reserveName, probeName)
		if err := writeRandomFile(path, size); err != nil {
			return err
		}
		d.probedAt = time.Now()
		return removeIfExists(path)
	})
}

func (d *Disk) reservePath(i int) string { return filepath.Join(d.path, reserveName, strconv.Itoa(i)) }

// expireProbe makes the next measurement write its file.
func (d *Disk) expireProbe() {
	d.space.Lock()
	defer d.space.Unlock()
	d.probedAt = time.Time{}
}

// writeRandomFile writes bytes that no file system can compress. After an error, it removes the file.
func writeRandomFile(path string, size int64) error {
	data := make([]byte, size)
	_, _ = rand.Read(data) // it never fails
	err := os.WriteFile(path, data, 0o600)
	if err != nil {
		_ = os.Remove(path)
	}
	return err
}

// changeWithReserve is like [Disk.change], for a step that a key needs to load its folder or that frees space. While the disk has no
// space for the step, it deletes a file of the reserve, and tries again.
func (d *Disk) changeWithReserve(step func() error) error {
	err := d.change(step)
	if !isOutOfSpace(err) {
		return err
	}
	d.space.Lock() // no probe may take the space
	defer d.space.Unlock()
	return d.change(func() error {
		for i := 0; i < reserveFiles && isOutOfSpace(err); i++ {
			if os.Remove(d.reservePath(i)) == nil {
				err = step()
			}
		}
		return err
	})
}

// needsSpace reports whether deleting folders would help the disk.
func (d *Disk) needsSpace(ctx context.Context) bool {
	return d.cfg.Usage().shortage(1) != limpetv1.DiskSpace_NONE || d.measure(ctx).GetShortage() == limpetv1.DiskSpace_QUOTA
}

// restoreID is like [Disk.writeID], but doesn't bring back a directory that someone has removed.
func (d *Disk) restoreID(ctx context.Context) error {
	if _, err := os.Stat(d.path); errors.Is(err, fs.ErrNotExist) && !d.wasFullAtStart {
		return nil
	}
	return d.writeID(ctx)
}

// nearestDirectory returns path, or the closest directory above it that exists.
func nearestDirectory(path string) string {
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) && filepath.Dir(path) != path {
		return nearestDirectory(filepath.Dir(path))
	}
	return path
}

// writeID writes the disk's ID if its file is missing, because someone has emptied the disk, or because the disk was full at the
// start. Otherwise, the next worker would choose another ID, and the folders that are created until then would be stranded. For the
// same reason, writeID fails if the file has another ID.
func (d *Disk) writeID(ctx context.Context) error {
	id, err := d.readOrCreateID(ctx, d.id)
	if err == nil && id != d.id {
		return fmt.Errorf("%w: %s contains %s, but the worker has started with %s; restart the worker", errOtherID, filepath.Join(d.path, idFileName), id, d.id)
	}
	return err
}
