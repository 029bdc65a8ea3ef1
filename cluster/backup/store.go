package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/internal/host/files"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// Store stores backups by name. Several nodes may use the same store at the same time.
type Store interface {
	// Names returns the names of the backups that begin with prefix.
	Names(ctx context.Context, prefix string) ([]string, error)
	// Create writes a backup like the function [Create]. The backup appears in the store only when it is complete.
	Create(ctx context.Context, name string, fill func(io.Writer) (clusterapi.Snapshot, error)) (clusterapi.Snapshot, error)
	// Remove removes a backup, unless another node has removed it already.
	Remove(ctx context.Context, name string) error
	// Clean removes incomplete backups whose names begin with prefix. It keeps a backup that has grown within the time
	// idle, however old it is, because another node may still be writing it.
	Clean(ctx context.Context, prefix string, idle time.Duration) error
	// String returns the location of the store, without credentials.
	String() string
}

// Directory is a [Store] that consists of files in a directory. Several nodes may share it.
type Directory string

// String implements [Store].
func (d Directory) String() string { return string(d) }

// Names implements [Store].
func (d Directory) Names(_ context.Context, prefix string) (names []string, err error) {
	if err := os.MkdirAll(string(d), 0o700); err != nil {
		return nil, fmt.Errorf("create the directory for backups: %w", err)
	}
	files, err := os.ReadDir(string(d))
	if err != nil {
		return nil, fmt.Errorf("list the backups: %w", err)
	}
	for _, f := range files {
		if strings.HasPrefix(f.Name(), prefix) {
			names = append(names, f.Name())
		}
	}
	return names, nil
}

// Create implements [Store].
func (d Directory) Create(_ context.Context, name string, fill func(io.Writer) (clusterapi.Snapshot, error)) (clusterapi.Snapshot, error) {
	return Create(filepath.Join(string(d), name), fill)
}

// Remove implements [Store].
func (d Directory) Remove(_ context.Context, name string) error {
	if err := os.Remove(filepath.Join(string(d), name)); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// Clean implements [Store].
func (d Directory) Clean(_ context.Context, prefix string, idle time.Duration) (err error) {
	parts, _ := filepath.Glob(filepath.Join(string(d), "."+prefix+"*"+Suffix+".*"+files.TemporarySuffix)) // the only possible error is an invalid pattern in d; then nothing is removed
	for _, path := range parts {
		if f, gone := os.Stat(path); gone == nil && time.Since(f.ModTime()) >= idle {
			err = errors.Join(err, os.Remove(path))
		}
	}
	return err
}

// SharedDirectory is a [Directory] that may be on the disk of a node's data. A backup then fails before it fills the disk,
// which would stop the node. On another disk, backups can use all the room. Only one goroutine at a time may call Create.
type SharedDirectory struct {
	Directory

	DataDir string
	Log     hclog.Logger

	// After a backup that didn't fit, the next one waits until retryAt, or until retryFree bytes are free.
	retryAt   time.Time
	retryFree uint64
}

// pauseAfterLack is the pause after a backup that didn't fit. Each try makes the cluster refuse calls for a moment.
const pauseAfterLack = time.Hour

// Create implements [Store].
func (d *SharedDirectory) Create(ctx context.Context, name string, fill func(io.Writer) (clusterapi.Snapshot, error)) (clusterapi.Snapshot, error) {
	if !files.AreOnSameDisk(string(d.Directory), d.DataDir) {
		return d.Directory.Create(ctx, name, fill)
	}
	freeBefore, size := logstore.DiskSpace(d.DataDir)
	advice := fmt.Sprintf("delete old backups in %s and lower backup-keep, or set backup-dir to another disk", d)
	errLack := fmt.Errorf("%w: the backup would fill the disk of the data directory; %s", clusterapi.ErrNoRoom, advice)
	if time.Now().Before(d.retryAt) && freeBefore < d.retryFree {
		return clusterapi.Snapshot{}, errLack
	}
	d.retryAt = time.Time{}
	info, err := d.Directory.Create(ctx, name, func(file io.Writer) (clusterapi.Snapshot, error) {
		return fill(writerFunc(func(p []byte) (int, error) {
			if free, _ := logstore.DiskSpace(d.DataDir); size > 0 && free < logstore.LogReserve(size)+uint64(len(p)) {
				d.retryAt, d.retryFree = time.Now().Add(pauseAfterLack), freeBefore+logstore.LogReserve(size)
				return 0, errLack
			}
			return file.Write(p)
		}))
	})
	if free, _ := logstore.DiskSpace(d.DataDir); err == nil && free < logstore.Reserve(size) {
		d.Log.Warn("the disk of the data directory is nearly full after a backup, so calls that store more fail; "+advice, "free", free)
	}
	return info, err
}

const (
	// Suffix is the end of the names of automatic backups.
	Suffix     = ".backup"
	namePrefix = "limpet-"
	timeLayout = "20060102T150405Z"
)

// clusterPrefix returns the beginning of the names of a cluster's automatic backups.
func clusterPrefix(cluster string) string {
	return namePrefix + strings.Map(replaceUnsafeRune, cluster) + "-"
}

// replaceUnsafeRune replaces characters of a cluster's id that might be invalid in a file name. Ids are UUIDs, except
// in tests.
func replaceUnsafeRune(c rune) rune {
	if c == '-' || (c >= '0' && c <= '9') || (c >= 'a' && c <= 'z') {
		return c
	}
	return '_'
}

// parseName returns the prefix and the time in the name of an automatic backup. ok is false for other names.
func parseName(name string) (prefix string, at time.Time, ok bool) {
	name, ok = strings.CutSuffix(name, Suffix)
	cut := max(0, len(name)-len(timeLayout))
	at, err := time.Parse(timeLayout, name[cut:])
	return name[:cut], at, ok && err == nil && strings.HasPrefix(name, namePrefix)
}

// Errors of Newest.
const (
	ErrNoneFound       = clusterapi.SentinelError("no backups found")
	ErrSeveralClusters = clusterapi.SentinelError("found backups of several clusters")
)

// Newest returns the name of the newest automatic backup. It returns an error if there is none, or if the backups
// belong to several clusters.
func Newest(names []string) (string, error) {
	newest, last := "", time.Time{}
	var clusters []string
	for _, name := range names {
		prefix, at, ok := parseName(name)
		if !ok {
			continue
		}
		if !slices.Contains(clusters, prefix) {
			clusters = append(clusters, prefix)
		}
		if newest == "" || at.After(last) {
			newest, last = name, at
		}
	}
	switch len(clusters) {
	case 0:
		return "", ErrNoneFound
	case 1:
		return newest, nil
	}
	slices.Sort(clusters)
	return "", clusterapi.Mark(fmt.Errorf("found backups of %d clusters, %s*: choose one", len(clusters), strings.Join(clusters, "*, ")), ErrSeveralClusters)
}
