package devcluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/host/files"
	"github.com/limpet-dev/limpet/internal/worker/workerdisk"
)

// This file has the steps between two sessions of `limpet dev` with the same directory.

const lockFileName = "dev.lock"

// ownEntry describes entries that `limpet dev` creates in its directory. The user's files can have similar names, so a directory
// counts only if it contains the file mark. If mark is empty, the entries are files.
type ownEntry struct{ pattern, mark string }

// sessionEntries returns the entries that mean nothing after their session.
func sessionEntries() []ownEntry {
	return []ownEntry{{"token", ""}, {"env", ""}, {"addr", ""}, {"dev-agent-[0-9]*", "lock"}}
}

// dataEntries returns the other entries, including those of the demo, apart from the disk, the lock and dev.json.
func dataEntries() []ownEntry {
	return []ownEntry{
		{"cluster.key", ""},
		{"dev-key.json", ""},
		{"tls", "node-1.key"},
		{"node-[1-5]", "log"},
		{"node-[1-5]", "raft.db"},
		{"gpu-[1-4]", "log"},
		{"chat-[12]", "log"},
		{"node-[1-5].pid", ""},
		{"gpu-[1-4].pid", ""},
		{"chat-[12].pid", ""},
		{"runs.jsonl", ""},
		{"conversation-[0-9]", ""},
		{"conversation-1[01]", ""},
	}
}

// Lock keeps other processes from starting or clearing a cluster in the directory, which it creates if necessary.
func (d *Cluster) Lock() (unlock func() error, err error) {
	if err := d.check(); err != nil {
		return nil, err
	}
	if err := errors.Join(d.makeDirAbsolute(), files.CheckOwner(d.Dir)); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(d.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("create the data directory: %w", err)
	}
	if unlock, err = files.Lock(d.Path(lockFileName)); errors.Is(err, files.ErrLocked) {
		return nil, d.runningError()
	}
	return unlock, err
}

func (d *Cluster) runningError() error {
	return newErrorf(Conflict, "a development cluster already runs in %s; stop it, or use another --data-dir", d.Dir)
}

// Clear deletes the data and the folders of the stopped cluster in the directory, if there is one. It leaves all other files.
func (d *Cluster) Clear() error {
	old, err := readDescription(d.Dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil || old.Nodes == 0 { // the description is damaged, or is a file of the user
		if !exists(d.Path("node-1", "raft.db")) {
			return newErrorf(Conflict, "%s describes no development cluster, so nothing was deleted; use another --data-dir", d.Path("dev.json"))
		}
		old = &Cluster{Dir: d.Dir, Nodes: maxNodes}
	}
	if old.Running() {
		return d.runningError()
	}
	if err := errors.Join(old.removeDisk(), d.removeEntries(append(sessionEntries(), dataEntries()...))); err != nil {
		return err
	}
	return os.Remove(d.Path("dev.json")) // last, so that the user can repeat an interrupted deletion
}

// RemoveSessionFiles removes the token and the addresses, so that no client takes a stopped cluster for a running one, or reaches
// another project's cluster at the same ports. It also removes the directories of agents that were killed.
func (d *Cluster) RemoveSessionFiles() error {
	return d.removeEntries(sessionEntries())
}

func (d *Cluster) removeEntries(own []ownEntry) error {
	entries, err := os.ReadDir(d.Dir)
	for _, e := range entries {
		matches := func(o ownEntry) bool {
			hasName, _ := filepath.Match(o.pattern, e.Name())
			return hasName && e.IsDir() == (o.mark != "") && exists(d.Path(e.Name(), o.mark))
		}
		if slices.ContainsFunc(own, matches) {
			err = errors.Join(err, workerdisk.RemoveTree(d.Path(e.Name())))
		}
	}
	if err != nil {
		return fmt.Errorf("remove the data of the cluster: %w", err)
	}
	return nil
}

// EndEarlierLeases ends the leases of the workers that haven't connected again within a second. Nobody could report their end while
// the nodes were stopped, so their keys would wait until the leases expire. A worker that connects later gets a new lease.
func (d *Cluster) EndEarlierLeases(ctx context.Context, token string) error {
	const grace, patience, poll = time.Second, 5 * time.Second, 50 * time.Millisecond
	var absent []*limpetv1.WorkerInfo
	awaitNoneAbsent := func(limit time.Duration) error {
		for end := time.Now().Add(limit); ; time.Sleep(poll) {
			err := d.callAdmin(ctx, 0, token, func(ctx context.Context, c limpetv1.AdminClient) error {
				res, err := c.ListWorkers(ctx, &limpetv1.ListWorkersRequest{WithoutGone: true})
				absent = slices.DeleteFunc(res.GetWorkers(), func(w *limpetv1.WorkerInfo) bool { return w.GetLease() != "suspect" })
				return err
			})
			if err != nil || len(absent) == 0 || time.Now().After(end) {
				return err
			}
		}
	}
	setMode := func(w *limpetv1.WorkerInfo, mode limpetv1.WorkerMode, deadlineMs int64) error {
		return d.callAdmin(ctx, 0, token, func(ctx context.Context, c limpetv1.AdminClient) error {
			_, err := c.SetMode(ctx, &limpetv1.SetModeRequest{Worker: w.GetId(), Mode: mode, DeadlineMs: deadlineMs, Reason: "limpet dev has started again without this worker"})
			return err
		})
	}
	if err := awaitNoneAbsent(grace); err != nil || len(absent) == 0 {
		return err
	}
	// The deadline of a drain ends a lease. Then each worker gets its mode back, because it may return.
	workers := absent
	var errs []error
	for _, w := range workers {
		errs = append(errs, setMode(w, limpetv1.WorkerMode_WORKER_MODE_DRAINING, 1))
	}
	errs = append(errs, awaitNoneAbsent(patience))
	for _, w := range workers {
		mode := limpetv1.WorkerMode_WORKER_MODE_ACTIVE
		if w.GetMode() == "paused" {
			mode = limpetv1.WorkerMode_WORKER_MODE_PAUSED
		}
		errs = append(errs, setMode(w, mode, 0))
	}
	return errors.Join(errs...)
}
